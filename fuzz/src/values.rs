//! Fuzzes the decoder of a replicated map: the bound on nesting, and the copy of values without their types.
//!
//! Properties checked: a value is admitted exactly if it is MessagePack within the limit. Whatever is admitted can be
//! applied, saved, restored and read. No request panics.

use embed::{ReplicatedMap, apply_and_restore};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

const INSERT: &[u8] = b"\x01\x81\xa6Insert\x82\xa3key\x07\xa5value";

/// Accepts every value.
#[derive(Clone, PartialEq, Debug, Serialize)]
struct Any;

impl<'de> Deserialize<'de> for Any {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        IgnoredAny::deserialize(from).map(|_| Self)
    }
}

fn is_value(mut bytes: &[u8], depth_max: usize) -> bool {
    let mut decoder = rmp_serde::Deserializer::new(&mut bytes);
    decoder.set_max_depth(depth_max + 1);
    Any::deserialize(&mut decoder).is_ok() && bytes.is_empty()
}

/// Runs this fuzz target on one input.
///
/// # Panics
/// If a checked property is violated.
pub fn run(bytes: &[u8]) {
    let has_key = |map: &ReplicatedMap<u8, Any>| map.get(&7).expect("it can be read").is_some();
    let is_stored =
        apply_and_restore(&[&[INSERT, bytes].concat()], has_key).expect("it is applied");
    // The command takes two of the 128 levels. `rmp_serde` counts one more for an extension type.
    assert!(if is_stored { is_value(bytes, 127) } else { !is_value(bytes, 126) });
    // MessagePack has no marker 0xc1.
    let requests = Vec::from_iter(bytes.split(|it| *it == 0xc1).take(16));
    apply_and_restore(&requests, has_key).expect("they are applied");
}
