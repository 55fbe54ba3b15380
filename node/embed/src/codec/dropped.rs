//! Finds data in a snapshot that a type would skip without an error.

use super::{STATE_DEPTH_MAX, encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::{self, Read};

/// A field of an encoded state that is lost by decoding it as `T`. One that `T` writes and never reads does not count.
/// Nor does an empty one, which a later build may have added before it was rolled back.
pub(crate) fn dropped_field<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<String> {
    let (state, skipped) =
        decode::<T>(bytes, has_data).filter(|(_, skipped)| !skipped.is_empty())?;
    let (_, own) = decode::<T>(&encode(&state, Vec::new()).ok()?, |_| true)?;
    skipped.difference(&own).next().cloned()
}

/// The value, and the paths of those skipped fields whose bytes `count`.
fn decode<T: DeserializeOwned>(
    bytes: &[u8],
    count: fn(&[u8]) -> bool,
) -> Option<(T, BTreeSet<String>)> {
    let (rest, mut skipped) = (Cell::new(bytes), BTreeSet::new());
    let mut decoder = rmp_serde::Deserializer::new(Cursor(&rest));
    decoder.set_max_depth(STATE_DEPTH_MAX);
    // This is called before the field's value is read.
    let note = |path: serde_ignored::Path<'_>| {
        if count(rest.get()) {
            skipped.insert(path.to_string());
        }
    };
    let value = serde_ignored::deserialize(&mut decoder, note).ok()?;
    Some((value, skipped))
}

/// Whether `bytes` begin with a value other than an empty one.
fn has_data(bytes: &[u8]) -> bool {
    !Value::deserialize(&mut rmp_serde::Deserializer::new(bytes)).is_ok_and(|it| is_empty(&it))
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(it) => !it,
        Value::Number(it) => it.as_f64() == Some(0.0),
        Value::String(it) => it.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
    }
}

/// Reads bytes, and lets another see the rest meanwhile.
struct Cursor<'c, 'b>(&'c Cell<&'b [u8]>);

impl Read for Cursor<'_, '_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let mut rest = self.0.get();
        let len = rest.read(out);
        self.0.set(rest);
        len
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[derive(Serialize, Deserialize)]
    struct State {
        #[serde(skip_deserializing)]
        cache: u8,
    }

    fn dropped(state: &Value) -> Option<String> {
        dropped_field::<State>(&encode(state, Vec::new()).expect("it is JSON"))
    }

    #[test]
    fn a_field_counts_if_it_has_data_and_the_type_does_not_write_it() {
        for empty in [json!(null), json!(0), json!(""), json!([]), json!({ "count": 0 })] {
            assert_eq!(dropped(&json!({ "cache": 7, "new": empty })), None);
        }
        for data in [json!(1), json!("a"), json!([0]), json!({ "a": 5 })] {
            assert_eq!(dropped(&json!({ "cache": 7, "old": data })).as_deref(), Some("old"));
        }
    }
}
