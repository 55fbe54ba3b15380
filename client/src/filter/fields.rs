//! Reads from a message the values of the keys that policies name, in one pass. Builds no tree of its body.

use super::rule::{Scalar, Values, rank};
use super::{ATTRIBUTE_TYPE_PREFIX, PATH_BYTES_MAX};
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use std::fmt;

/// The values at each path that a policy names, sorted by path.
pub(super) struct Fields<'p>(Vec<(&'p str, Values)>);

impl<'p> Fields<'p> {
    /// `None` if no policy can pass the message, because it has no attribute.
    pub(super) fn of_attributes(paths: Vec<&'p str>, headers: &[(String, String)]) -> Option<Self> {
        // Posthaste and its gateways describe a message in headers with a colon, which no attribute of SNS has.
        headers.iter().find(|(name, _)| !name.contains(':'))?;
        let mut fields = Self::new(paths)?;
        for (name, text) in headers {
            let Some(at) = fields.find(name) else { continue };
            let is_type = |key: &str| key.strip_prefix(ATTRIBUTE_TYPE_PREFIX) == Some(name);
            let kind = headers.iter().find(|(key, _)| is_type(key)).map_or("String", |it| &it.1);
            fields.add_attribute(at, kind, text);
        }
        Some(fields)
    }

    /// `None` if no policy can pass the message, because its body is no JSON object.
    pub(super) fn of_body(paths: Vec<&'p str>, body: &[u8]) -> Option<Self> {
        let mut fields = Self::new(paths).filter(|_| body.trim_ascii_start().starts_with(b"{"))?;
        fields.read(body).ok().map(|()| fields)
    }

    pub(super) fn at(&self, path: &str) -> &Values {
        &self.0[self.find(path).expect("the paths of all policies were read")].1
    }

    fn new(mut paths: Vec<&'p str>) -> Option<Self> {
        paths.first()?;
        paths.sort_unstable();
        paths.dedup();
        Some(Self(paths.into_iter().map(|path| (path, Values::default())).collect()))
    }

    fn find(&self, path: &str) -> Option<usize> {
        self.0.binary_search_by_key(&path, |(path, _)| path).ok()
    }

    fn add_attribute(&mut self, at: usize, kind: &str, text: &str) {
        let values = &mut self.0[at].1;
        match kind.split('.').next() {
            Some("Binary") => {}
            // The parser of policies comes first, so that equal digits are rounded alike.
            Some("Number") => match serde_json::from_str(text).or_else(|_| text.parse()) {
                Ok(number) => values.insert(Scalar::Number(rank(number))),
                Err(_) => values.insert(Scalar::Text(text.to_owned())),
            },
            _ if kind == "String.Array" => {
                values.exists = true;
                match serde_json::from_str::<Vec<serde_json::Value>>(text) {
                    Ok(items) => {
                        items.iter().filter_map(Scalar::of).for_each(|it| values.insert(it))
                    }
                    Err(_) => values.insert(Scalar::Text(text.to_owned())),
                }
            }
            _ => values.insert(Scalar::Text(text.to_owned())),
        }
    }

    fn read(&mut self, json: &[u8]) -> serde_json::Result<()> {
        let mut parser = serde_json::Deserializer::from_slice(json);
        Reader { fields: self, path: &mut String::new(), at: None }.deserialize(&mut parser)?;
        parser.end()
    }
}

/// Reads one value of JSON. It skips nothing, so that what counts as malformed does not depend on the policies.
struct Reader<'a, 'p> {
    fields: &'a mut Fields<'p>,
    /// The keys that lead here, each with a dot after it.
    path: &'a mut String,
    /// Where this value's scalars are kept, if a policy names its path.
    at: Option<usize>,
}

impl<'p> Reader<'_, 'p> {
    fn keep<E>(self, value: impl FnOnce() -> Scalar) -> Result<(), E> {
        if let Some(at) = self.at {
            self.fields.0[at].1.insert(value());
        }
        Ok(())
    }

    fn part(&mut self, at: Option<usize>) -> Reader<'_, 'p> {
        Reader { fields: self.fields, path: self.path, at }
    }
}

impl<'de> DeserializeSeed<'de> for Reader<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Reader<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.keep(|| Scalar::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.keep(|| Scalar::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.keep(|| Scalar::Number(rank(value as f64)))
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.keep(|| Scalar::Number(rank(value as f64)))
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.keep(|| Scalar::Number(rank(value)))
    }

    fn visit_str<E>(self, value: &str) -> Result<(), E> {
        self.keep(|| Scalar::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self.part(self.at))?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<(), A::Error> {
        let outer_bytes = self.path.len();
        while let Some(key) = members.next_key::<String>()? {
            self.path.push_str(&key);
            let at = (self.path.len() <= PATH_BYTES_MAX).then(|| self.fields.find(self.path));
            self.path.push('.');
            members.next_value_seed(self.part(at.flatten()))?;
            self.path.truncate(outer_bytes);
        }
        Ok(())
    }
}
