//! The query string. An unknown parameter or a second value is refused, so that no option is ignored.

use super::answer::bad_request;
use crate::exchange::{Rejection, Request};
use serde::{Deserialize, Deserializer};
use server::quantities::{Span, deserialize_string_or_number};
use std::borrow::Cow;
use std::ops::{Deref, RangeInclusive};

/// The parameters that may be given many times.
const REPEATABLE_PARAMETERS: [&str; 2] = ["header", "handle"];
/// The maximum number of query parameters: the handles of the largest ack, nack or extend, plus two options.
const PARAMETERS_MAX: usize = engine::limits::MESSAGES_PER_RECEIVE_MAX + 2;

/// A request's parameters, decoded and in order.
pub(crate) struct Parameters<'a>(Vec<(Cow<'a, str>, Cow<'a, str>)>);

impl<'a> Parameters<'a> {
    pub(crate) fn of(request: &'a Request, known: &[&str]) -> Result<Self, Rejection> {
        let query = request.uri().query().unwrap_or_default();
        // Lossy decoding would make different keys equal.
        if percent_encoding::percent_decode_str(query).decode_utf8().is_err() {
            return Err(bad_request("the query string is not UTF-8"));
        }
        let mut pairs: Vec<(Cow<'a, str>, Cow<'a, str>)> = Vec::new();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            if !known.contains(&&*name) {
                let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
                return Err(bad_request(format!(
                    "unknown parameter `{name}`; this route has {known}"
                )));
            }
            if !REPEATABLE_PARAMETERS.contains(&&*name)
                && let Some((_, earlier)) = pairs.iter().find(|it| it.0 == name)
            {
                if *earlier == value {
                    continue;
                }
                return Err(bad_request(format!("parameter `{name}` has two values; give one")));
            }
            pairs.push((name, value));
            if pairs.len() > PARAMETERS_MAX {
                return Err(bad_request(format!(
                    "more than {PARAMETERS_MAX} parameters; split the request"
                )));
            }
        }
        Ok(Self(pairs))
    }

    pub(crate) fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| &**value)
    }

    pub(crate) fn text(&self, name: &'static str) -> Option<&str> {
        self.all(name).last()
    }

    pub(crate) fn flag(&self, name: &'static str) -> Result<bool, Rejection> {
        match self.text(name) {
            None | Some("false" | "False" | "0") => Ok(false),
            Some("" | "true" | "True" | "1") => Ok(true),
            Some(text) => Err(bad_request(format!("{name}: `{text}` is neither true nor false"))),
        }
    }

    pub(crate) fn number(
        &self,
        name: &'static str,
        range: RangeInclusive<u32>,
    ) -> Result<Option<u32>, Rejection> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let (min, max) = (range.start(), range.end());
        let wrong = || bad_request(format!("{name}: `{text}` is not a number from {min} to {max}"));
        text.parse().ok().filter(|number| range.contains(number)).map(Some).ok_or_else(wrong)
    }

    pub(super) fn millis(&self, name: &'static str) -> Result<Option<u64>, Rejection> {
        parse_duration_millis(name, self.text(name))
    }
}

/// A duration in JSON. A number is kept as its text, so that [`parse_duration_millis`] refuses it with the field's name.
pub(super) struct DurationText(pub(super) String);

impl<'a> Deserialize<'a> for DurationText {
    fn deserialize<D: Deserializer<'a>>(parser: D) -> Result<Self, D::Error> {
        deserialize_string_or_number(parser, "a duration, like \"1.5s\"").map(Self)
    }
}

impl Deref for DurationText {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

/// Parses a duration such as `30s`, as the command line does.
pub(super) fn parse_duration_millis(
    name: &str,
    text: Option<&str>,
) -> Result<Option<u64>, Rejection> {
    let span = text.map(str::parse::<Span>).transpose();
    Ok(span.map_err(|why| bad_request(format!("{name}: {why}")))?.map(|span| span.0.as_millis()))
}
