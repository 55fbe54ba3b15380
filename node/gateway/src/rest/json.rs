//! Reads JSON bodies straight into their types, without an intermediate JSON tree whose size the caller would control.

use super::answer::bad_request;
use crate::exchange::Rejection;
use serde::de::{
    self, Deserialize, DeserializeSeed, Deserializer, IgnoredAny, SeqAccess, Unexpected, Visitor,
};
use std::fmt;
use std::marker::PhantomData;

/// Reads a whole body. An empty one counts as `{}`. An error names its field.
pub(super) fn read<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Rejection> {
    parse(body, PhantomData).map_err(|error| {
        // Keeping track of the path would slow every request down.
        let tracked = serde_path_to_error::deserialize::<_, T>(&mut parser_of(body)).err();
        let path = tracked.filter(|_| error.is_data()).map(|it| it.path().to_string());
        match path.filter(|it| it != ".") {
            Some(path) if path.contains("].headers") => {
                bad_request(format!(r#"{path}: {error}; write headers like [["name", "value"]]"#))
            }
            Some(path) => refusal(format_args!("{path}: {error}")),
            None => refusal(error),
        }
    })
}

/// Like [`read`], for a seed whose own errors name their fields.
pub(super) fn read_with<'a, S: DeserializeSeed<'a>>(
    body: &'a [u8],
    seed: S,
) -> Result<S::Value, Rejection> {
    parse(body, seed).map_err(refusal)
}

fn parse<'a, S: DeserializeSeed<'a>>(body: &'a [u8], seed: S) -> serde_json::Result<S::Value> {
    let mut parser = parser_of(body);
    seed.deserialize(&mut parser).and_then(|value| parser.end().map(|()| value))
}

fn parser_of(body: &[u8]) -> serde_json::Deserializer<serde_json::de::SliceRead<'_>> {
    let body = client::filter::without_byte_order_mark(body);
    serde_json::Deserializer::from_slice(if body.trim_ascii().is_empty() { b"{}" } else { body })
}

fn refusal(error: impl fmt::Display) -> Rejection {
    bad_request(format!("{error}; the body must be the JSON that /openapi.json describes"))
}

/// A list of which only the first `MAX` items are kept, and the others counted.
pub(super) struct BoundedList<T, const MAX: usize> {
    items: Vec<T>,
    count: usize,
}

impl<T, const MAX: usize> BoundedList<T, MAX> {
    /// Returns all items, or their count as an error if there are more than `MAX`.
    pub(super) fn into_items(self) -> Result<Vec<T>, usize> {
        if self.count > MAX { Err(self.count) } else { Ok(self.items) }
    }
}

impl<'a, T: Deserialize<'a>, const MAX: usize> Deserialize<'a> for BoundedList<T, MAX> {
    fn deserialize<D: Deserializer<'a>>(parser: D) -> Result<Self, D::Error> {
        parser.deserialize_seq(ListVisitor(PhantomData))
    }
}

struct ListVisitor<T, const MAX: usize>(PhantomData<T>);

impl<'a, T: Deserialize<'a>, const MAX: usize> Visitor<'a> for ListVisitor<T, MAX> {
    type Value = BoundedList<T, MAX>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while items.len() < MAX {
            let Some(item) = list.next_element()? else {
                return Ok(BoundedList { count: items.len(), items });
            };
            items.push(item);
        }
        let mut count = MAX;
        while list.next_element::<IgnoredAny>()?.is_some() {
            count += 1;
        }
        Ok(BoundedList { items, count })
    }
}

/// An integer as JSON Schema means it: `172800000.0` and `1.728e8` are whole numbers too.
pub(super) struct JsonInteger<T>(pub(super) T);

impl<'a, T: TryFrom<u64>> Deserialize<'a> for JsonInteger<T> {
    fn deserialize<D: Deserializer<'a>>(parser: D) -> Result<Self, D::Error> {
        /// Above this value, a float may differ from the integer that was written.
        const EXACT_FLOAT_INTEGER_MAX: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;
        let number = serde_json::Number::deserialize(parser)?;
        let float = number
            .as_f64()
            .filter(|it| it.fract() == 0.0 && (0.0..=EXACT_FLOAT_INTEGER_MAX).contains(it));
        let whole = number.as_u64().or(float.map(|it| it as u64)).and_then(|it| it.try_into().ok());
        let expected = "a whole number that is neither negative nor too large";
        whole.map(Self).ok_or_else(|| {
            de::Error::invalid_value(Unexpected::Other(&number.to_string()), &expected)
        })
    }
}
