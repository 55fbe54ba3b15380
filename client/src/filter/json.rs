//! Splits JSON into keys and scalars, and fails on nothing that RFC 8259 allows.
//!
//! serde_json checks the syntax. It cannot also decode the text, because it rejects unpaired surrogates, numbers beyond
//! `f64` and deep nesting, and any field of a message may have those.

use super::rule::{Scalar, parse_rank};
use serde::de::{Deserializer, IgnoredAny, Visitor};
use std::borrow::Cow;
use std::fmt;

/// A piece of JSON, not decoded yet. Arrays leave no token: policies look through them.
pub(super) enum Token<'a> {
    ObjectStart,
    ObjectEnd,
    Key(&'a [u8]),
    Scalar(&'a [u8]),
}

/// UTF-8 without the invisible mark that some programs put at its start.
#[must_use]
pub fn without_byte_order_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

/// The tokens of a text that begins with `opening`; `None` if it is not such JSON.
pub(super) fn tokens(json: &[u8], opening: u8) -> Option<impl Iterator<Item = Token<'_>>> {
    let mut rest = without_byte_order_mark(json).trim_ascii_start();
    rest.first().filter(|first| **first == opening)?;
    serde_json::from_slice::<IgnoredAny>(rest).ok()?;
    let is_separator = |byte: &u8| byte.is_ascii_whitespace() || b"[],:".contains(byte);
    Some(std::iter::from_fn(move || {
        rest = &rest[rest.iter().position(|byte| !is_separator(byte))?..];
        let len = match rest[0] {
            b'{' | b'}' => 1,
            b'"' => string_len(rest),
            _ => rest.iter().position(|byte| is_separator(byte) || *byte == b'}')?,
        };
        Some(match rest.split_off(..len)? {
            b"{" => Token::ObjectStart,
            b"}" => Token::ObjectEnd,
            key if rest.trim_ascii_start().starts_with(b":") => Token::Key(key),
            scalar => Token::Scalar(scalar),
        })
    }))
}

fn string_len(valid: &[u8]) -> usize {
    let mut at = 1;
    while valid[at] != b'"' {
        at += 1 + usize::from(valid[at] == b'\\');
    }
    at + 1
}

pub(super) fn decode_scalar(token: &[u8]) -> Option<Scalar> {
    Some(match token {
        b"null" => Scalar::Null,
        b"true" | b"false" => Scalar::Bool(token == b"true"),
        [b'"', ..] => Scalar::Text(decode_string(token).into_owned()),
        number => Scalar::Number(parse_rank(str::from_utf8(number).ok()?)?),
    })
}

/// What is not Unicode becomes U+FFFD.
pub(super) fn decode_string(token: &[u8]) -> Cow<'_, str> {
    if !token.contains(&b'\\') {
        return String::from_utf8_lossy(&token[1..token.len() - 1]);
    }
    serde_json::Deserializer::from_slice(token)
        .deserialize_bytes(LossyString)
        .unwrap_or_default()
        .into()
}

struct LossyString;

impl Visitor<'_> for LossyString {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<String, E> {
        Ok(String::from_utf8_lossy(bytes).into_owned())
    }
}
