//! Reads from a message the values of the keys that policies name, in one pass. Builds no tree of its body.

use super::json::{self, Token};
use super::rule::{Scalar, Values, parse_rank};
use super::{ATTRIBUTE_TYPE_PREFIX, PATH_BYTES_MAX, TOPIC_ARN_HEADER};

/// The values at each path that a policy names, sorted by path.
pub(super) struct Fields<'p>(Vec<(&'p str, Values)>);

impl<'p> Fields<'p> {
    /// `None` if no policy can pass the message, because it has no attribute.
    pub(super) fn of_attributes(paths: Vec<&'p str>, headers: &[(String, String)]) -> Option<Self> {
        // Posthaste and its gateways describe a message in headers with a colon, which no attribute of SNS has.
        headers.iter().find(|(name, _)| !name.contains(':'))?;
        let mut fields = Self::new(paths)?;
        let has_types = headers.iter().any(|(name, _)| name == TOPIC_ARN_HEADER);
        for (name, text) in headers {
            let Some(at) = fields.find(name) else { continue };
            let is_type = |key: &str| key.strip_prefix(ATTRIBUTE_TYPE_PREFIX) == Some(name);
            let kind = headers.iter().find(|(key, _)| is_type(key));
            fields.add_attribute(at, kind.map_or("String", |it| &it.1), text);
            if kind.is_none() && !has_types {
                fields.0[at].1.numerals.extend(parse_rank(text));
            }
        }
        Some(fields)
    }

    /// `None` if no policy can pass the message, because its body is no JSON object.
    pub(super) fn of_body(paths: Vec<&'p str>, body: &[u8]) -> Option<Self> {
        let mut fields = Self::new(paths)?;
        fields.read(json::tokens(body, b'{')?);
        Some(fields)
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
            Some("Number") => values.insert(
                parse_rank(text).map_or_else(|| Scalar::Text(text.to_owned()), Scalar::Number),
            ),
            _ if kind == "String.Array" => {
                values.exists = true;
                match json::tokens(text.as_bytes(), b'[') {
                    Some(tokens) => add_items(values, tokens),
                    None => values.insert(Scalar::Text(text.to_owned())),
                }
            }
            _ => values.insert(Scalar::Text(text.to_owned())),
        }
    }

    fn read<'a>(&mut self, tokens: impl Iterator<Item = Token<'a>>) {
        // For each open object: the length of the path before and after its dot, and the field that it is a value of.
        let mut open = Vec::<(usize, usize, Option<usize>)>::new();
        let (mut path, mut field, mut skipped_depth) = (String::new(), None, 0_usize);
        for token in tokens {
            match token {
                Token::ObjectStart if skipped_depth > 0 || path.len() > PATH_BYTES_MAX => {
                    skipped_depth += 1
                }
                Token::ObjectEnd if skipped_depth > 0 => skipped_depth -= 1,
                Token::Key(_) | Token::Scalar(_) if skipped_depth > 0 => {}
                Token::ObjectStart => {
                    let outer_len = path.len();
                    path.extend((!open.is_empty()).then_some('.'));
                    open.push((outer_len, path.len(), field));
                }
                Token::ObjectEnd => {
                    let (outer_len, _, outer_field) = open.pop().unwrap_or_default();
                    path.truncate(outer_len);
                    field = outer_field;
                }
                Token::Key(key) => {
                    path.truncate(open.last().map_or(0, |it| it.1));
                    path.push_str(&json::decode_string(key));
                    field = self.find(&path);
                }
                Token::Scalar(scalar) => {
                    if let Some(at) = field {
                        json::decode_scalar(scalar)
                            .into_iter()
                            .for_each(|it| self.0[at].1.insert(it));
                    }
                }
            }
        }
    }
}

/// Adds the items of an array, except those within objects.
fn add_items<'a>(values: &mut Values, tokens: impl Iterator<Item = Token<'a>>) {
    let mut depth = 0_usize;
    for token in tokens {
        match token {
            Token::ObjectStart => depth += 1,
            Token::ObjectEnd => depth -= 1,
            Token::Scalar(it) if depth == 0 => {
                json::decode_scalar(it).into_iter().for_each(|it| values.insert(it))
            }
            Token::Scalar(_) | Token::Key(_) => {}
        }
    }
}
