//! Finds data in a snapshot that a type has skipped without an error, by counting names before and after.
//!
//! Counts need no order, which hash sets lack, and see into what serde buffers for `flatten` and `tag`.

use super::STATE_DEPTH_MAX;
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use std::collections::BTreeMap;
use std::fmt;

/// The outermost field that holds data in the encoded state `stored`, and that `kept` has less often. An empty field does
/// not count: a later build may have added it before it was rolled back.
pub(crate) fn dropped_field(stored: &[u8], kept: &[u8]) -> Option<String> {
    if stored == kept {
        return None;
    }
    let (stored, kept) = (count_names(stored)?, count_names(kept)?);
    let dropped =
        stored.iter().filter(|(name, it)| it.with_data > kept.get(*name).map_or(0, |it| it.all));
    dropped.min_by_key(|(_, it)| it.depth).map(|(name, _)| (*name).to_owned())
}

/// How often a text is the key of a struct or a map, and the least depth of that.
struct Uses {
    all: usize,
    with_data: usize,
    depth: usize,
}

fn count_names(bytes: &[u8]) -> Option<BTreeMap<&str, Uses>> {
    let (mut decoder, mut names) = (rmp_serde::Deserializer::from_read_ref(bytes), BTreeMap::new());
    decoder.set_max_depth(STATE_DEPTH_MAX);
    Walk { names: &mut names, depth: 0 }.deserialize(&mut decoder).ok()?;
    Some(names)
}

struct Walk<'w, 'de> {
    names: &'w mut BTreeMap<&'de str, Uses>,
    depth: usize,
}

/// A value, as far as its parent cares.
struct Seen<'de> {
    has_data: bool,
    text: Option<&'de str>,
}

fn seen<'de, E>(has_data: bool) -> Result<Seen<'de>, E> {
    Ok(Seen { has_data, text: None })
}

impl<'de> Walk<'_, 'de> {
    fn child(&mut self) -> Walk<'_, 'de> {
        Walk { names: self.names, depth: self.depth + 1 }
    }
}

impl<'de> DeserializeSeed<'de> for Walk<'_, 'de> {
    type Value = Seen<'de>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Seen<'de>, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Walk<'_, 'de> {
    type Value = Seen<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<Seen<'de>, E> {
        seen(false)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Seen<'de>, E> {
        seen(value)
    }

    fn visit_u64<E>(self, value: u64) -> Result<Seen<'de>, E> {
        seen(value != 0)
    }

    fn visit_i64<E>(self, value: i64) -> Result<Seen<'de>, E> {
        seen(value != 0)
    }

    fn visit_f64<E>(self, value: f64) -> Result<Seen<'de>, E> {
        seen(value != 0.0)
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Seen<'de>, E> {
        seen(!bytes.is_empty())
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Seen<'de>, E> {
        Ok(Seen { has_data: !text.is_empty(), text: Some(text) })
    }

    /// An extension type of MessagePack.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, it: D) -> Result<Seen<'de>, D::Error> {
        IgnoredAny::deserialize(it).and_then(|_| seen(true))
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Seen<'de>, A::Error> {
        let mut has_data = false;
        while items.next_element_seed(self.child())?.is_some() {
            has_data = true;
        }
        seen(has_data)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Seen<'de>, A::Error> {
        let mut has_data = false;
        while let Some(key) = entries.next_key_seed(self.child())? {
            let (value, depth) = (entries.next_value_seed(self.child())?, self.depth);
            has_data = true;
            if let Some(name) = key.text {
                let uses = self.names.entry(name).or_insert(Uses { all: 0, with_data: 0, depth });
                uses.all += 1;
                uses.with_data += usize::from(value.has_data);
                uses.depth = uses.depth.min(depth);
            }
        }
        seen(has_data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;
    use serde_json::{Value, json};

    fn dropped(stored: &Value, kept: &Value) -> Option<String> {
        let [stored, kept] = [stored, kept].map(|it| encode(it, Vec::new()).expect("it is JSON"));
        dropped_field(&stored, &kept)
    }

    #[test]
    fn a_field_counts_if_it_has_data() {
        for empty in [json!(null), json!(0), json!(""), json!([]), json!({})] {
            assert_eq!(dropped(&json!({ "kept": 7, "new": empty }), &json!({ "kept": 0 })), None);
        }
        for data in
            [json!(-1), json!(0.5), json!("a"), json!([0]), json!({ "a": 0 }), json!({ "a": 5 })]
        {
            assert_eq!(
                dropped(&json!({ "old": data }), &json!({ "new": 0 })).as_deref(),
                Some("old")
            );
        }
    }

    #[test]
    fn a_field_is_missed_in_one_of_many_items_in_any_order() {
        let (a, b) = (json!({ "type": "A", "cents": 5 }), json!({ "type": "B", "cents": 7 }));
        assert_eq!(dropped(&json!([a, b]), &json!([b, a])), None);
        let renamed = json!({ "type": "A", "amount": 0 });
        assert_eq!(dropped(&json!([a, b]), &json!([b, renamed])).as_deref(), Some("cents"));
    }
}
