//! Ranges of keys.

use crate::codec::fingerprint::Fingerprint;
use serde::Serialize;
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

pub(super) type KeyRange<K> = (Bound<K>, Bound<K>);

/// What an item in a tree is taken to occupy besides its key and value.
const ITEM_BYTES: u64 = 96;

/// The range of all strings that begin with `prefix`.
#[must_use]
pub fn prefix(prefix: &str) -> (Bound<String>, Bound<String>) {
    let mut end = prefix.trim_end_matches(char::MAX).to_owned();
    let next = end.pop().and_then(|last| (last..=char::MAX).nth(1));
    (
        Bound::Included(prefix.to_owned()),
        next.map_or(Bound::Unbounded, |next| Bound::Excluded(format!("{end}{next}"))),
    )
}

pub(super) fn owned_range<K: Clone>(keys: impl RangeBounds<K>) -> KeyRange<K> {
    (keys.start_bound().cloned(), keys.end_bound().cloned())
}

/// Unlike `BTreeMap::range`, this takes reversed bounds as an empty range.
pub(super) fn in_range<K: Ord, T>(
    map: &BTreeMap<K, T>,
    keys: impl Borrow<KeyRange<K>>,
) -> impl Iterator<Item = (&K, &T)> {
    map.range((keys.borrow().0.as_ref(), Bound::Unbounded))
        .take_while(move |(key, _)| keys.borrow().contains(key))
}

/// The memory that a key is charged with, equally on all members.
pub(super) fn key_bytes(key: &impl Serialize) -> u64 {
    ITEM_BYTES + Fingerprint::of(key).unwrap_or_default().bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_covers_exactly_the_strings_that_begin_with_it() {
        let texts = [
            "",
            "a",
            "a/",
            "a/b",
            "a0",
            "a\u{10ffff}",
            "a\u{10ffff}z",
            "b",
            "\u{d7ff}",
            "\u{e000}",
            "\u{10ffff}",
        ];
        for (start, text) in texts.iter().flat_map(|start| texts.map(|text| (start, text))) {
            assert_eq!(
                prefix(start).contains(&text.to_owned()),
                text.starts_with(start),
                "{start} {text}"
            );
        }
    }
}
