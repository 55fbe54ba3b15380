//! The parameters of a request, in the shape of the JSON protocol. Next: `form`, which gives Query requests that shape.
//!
//! Unlike `serde_json::Value` the tree borrows from the request and has a bounded number of nodes, so it cannot be many
//! times larger than the request. Numbers are kept as text, since clients send them as JSON numbers or as strings.

use super::error::{Error, Result};
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use std::borrow::Cow;
use std::cell::Cell;
use std::fmt;
use std::ops::RangeInclusive;

/// The maximum number of names and values in a request; the largest valid batch has about 1,600. A long poll keeps its
/// parsed request in memory, and this bounds it to about the size of a connection's buffer.
pub(crate) const NAMES_AND_VALUES_MAX: usize = 2_048;

pub(crate) type Member<'a> = (Cow<'a, str>, Value<'a>);

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Value<'a> {
    Null,
    Text(Cow<'a, str>),
    List(Vec<Value<'a>>),
    Map(Vec<Member<'a>>),
}

impl<'a> Value<'a> {
    pub(crate) fn from_json(json: &'a [u8]) -> Result<Self> {
        let json = str::from_utf8(json).map_err(Error::malformed)?;
        // PHP encodes an empty map as a list.
        let json = if matches!(json, "" | "[]") { "{}" } else { json };
        let mut parser = serde_json::Deserializer::from_str(json);
        let value = NodeCountingVisitor(&Cell::new(0)).deserialize(&mut parser);
        match value.and_then(|value| parser.end().map(|()| value)).map_err(Error::malformed)? {
            object @ Self::Map(_) => Ok(object),
            Self::Null | Self::Text(_) | Self::List(_) => {
                Err(wrong_type_error("the body", "an object"))
            }
        }
    }

    pub(crate) fn member(&self, name: &str) -> &Self {
        let Self::Map(members) = self else { return &Value::Null };
        members.iter().find(|(key, _)| key == name).map_or(&Value::Null, |(_, value)| value)
    }

    fn as_text(&self, name: &str) -> Result<Option<&str>> {
        match self {
            Self::Null => Ok(None),
            Self::Text(text) => Ok(Some(text)),
            Self::List(_) | Self::Map(_) => Err(wrong_type_error(name, "a string")),
        }
    }

    pub(crate) fn text(&self, name: &str) -> Result<Option<&str>> {
        self.member(name).as_text(name)
    }

    /// The string parameter `name`; an error if it is absent or empty.
    pub(crate) fn required(&self, name: &str) -> Result<&str> {
        self.text(name)?.filter(|text| !text.is_empty()).ok_or_else(|| Error::missing(name))
    }

    pub(crate) fn number(&self, name: &str, range: RangeInclusive<u32>) -> Result<Option<u32>> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let number = text.parse().ok().filter(|number| range.contains(number));
        number.map(Some).ok_or_else(|| {
            let rule = match range.into_inner() {
                (0, max) => format!("Must be >= 0 and <= {max}, if provided."),
                (min, max) => format!("Must be between {min} and {max}, if provided."),
            };
            Error::invalid_parameter_value(name, text, &rule)
        })
    }

    pub(crate) fn list(&self, name: &str) -> Result<&[Self]> {
        match self.member(name) {
            Self::Null => Ok(&[]),
            Self::List(items) => Ok(items),
            Self::Text(_) | Self::Map(_) => Err(wrong_type_error(name, "a list")),
        }
    }

    pub(crate) fn text_list(&self, name: &str) -> Result<Vec<&str>> {
        self.list(name)?.iter().filter_map(|item| item.as_text(name).transpose()).collect()
    }

    pub(crate) fn map(&self, name: &str) -> Result<&[Member<'a>]> {
        match self.member(name) {
            Self::Map(members) => Ok(members),
            Self::Null => Ok(&[]),
            Self::List(items) if items.is_empty() => Ok(&[]),
            Self::Text(_) | Self::List(_) => Err(wrong_type_error(name, "a map")),
        }
    }

    /// The parameter `name` as a map from strings to strings.
    pub(crate) fn pairs(&self, name: &str) -> Result<Vec<(&str, &str)>> {
        let members = self.map(name)?.iter();
        members.map(|(key, value)| Ok((&**key, value.as_text(key)?.unwrap_or_default()))).collect()
    }
}

fn wrong_type_error(name: &str, kind: &str) -> Error {
    Error::malformed(format_args!("{name:.256} must be {kind}"))
}

/// Builds a [`Value`], and counts the nodes of the whole tree.
#[derive(Clone, Copy)]
struct NodeCountingVisitor<'c>(&'c Cell<usize>);

impl<'a> DeserializeSeed<'a> for NodeCountingVisitor<'_> {
    type Value = Value<'a>;

    fn deserialize<D: de::Deserializer<'a>>(self, parser: D) -> Result<Value<'a>, D::Error> {
        if self.0.replace(self.0.get() + 1) == NAMES_AND_VALUES_MAX {
            return Err(de::Error::custom(format_args!(
                "more than {NAMES_AND_VALUES_MAX} names and values"
            )));
        }
        parser.deserialize_any(self)
    }
}

impl<'a> Visitor<'a> for NodeCountingVisitor<'_> {
    type Value = Value<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value<'a>, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value<'a>, E> {
        Ok(Value::Text(value.to_string().into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value<'a>, E> {
        Ok(Value::Text(value.to_string().into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value<'a>, E> {
        Ok(Value::Text(value.to_string().into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value<'a>, E> {
        Ok(Value::Text(value.to_string().into()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value<'a>, E> {
        Ok(Value::Text(value.to_owned().into()))
    }

    fn visit_borrowed_str<E>(self, value: &'a str) -> Result<Value<'a>, E> {
        Ok(Value::Text(value.into()))
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut list: A) -> Result<Value<'a>, A::Error> {
        let items = std::iter::from_fn(|| list.next_element_seed(self).transpose());
        items.collect::<Result<_, _>>().map(Value::List)
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Value<'a>, A::Error> {
        let mut members = Vec::new();
        while let Some((Value::Text(name), value)) = map.next_entry_seed(self, self)? {
            members.push((name, value));
        }
        Ok(Value::Map(members))
    }
}
