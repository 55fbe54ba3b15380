//! Encodes a large struct one item at a time, and decodes each item once to verify it.

use super::{STATE_DEPTH_MAX, decode, encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::iter::{once, once_with};

pub(crate) type Part = Result<Vec<u8>, String>;
/// An encoding that is computed as it is read.
pub(crate) type Parts = Box<dyn Iterator<Item = Part> + Send>;

pub(crate) trait Item: Serialize + DeserializeOwned + Send + 'static {}

impl<T: Serialize + DeserializeOwned + Send + 'static> Item for T {}

pub(crate) fn verified<T: Item>(item: &T) -> Part {
    let bytes = encode(item, Vec::with_capacity(128))?;
    decode::<T>(&bytes, STATE_DEPTH_MAX).map(|_| bytes)
}

fn header<T, E: ToString>(len: usize, write: fn(&mut Vec<u8>, u32) -> Result<T, E>) -> Part {
    let (mut bytes, len) = (Vec::new(), u32::try_from(len).map_err(|it| it.to_string())?);
    write(&mut bytes, len).map(|_| bytes).map_err(|it| it.to_string())
}

pub(crate) fn map_header(len: usize) -> Part {
    header(len, rmp::encode::write_map_len)
}

pub(crate) fn sequence_header(len: usize) -> Part {
    header(len, rmp::encode::write_array_len)
}

pub(crate) fn named(name: &str, value: impl Iterator<Item = Part> + Send + 'static) -> Parts {
    Box::new(once(encode(&name, Vec::new())).chain(value))
}

pub(crate) fn field(name: &str, value: impl Item) -> Parts {
    named(name, once_with(move || verified(&value)))
}

pub(crate) fn sequence_field(
    name: &str,
    items: impl ExactSizeIterator<Item: Item> + Send + 'static,
) -> Parts {
    named(name, once(sequence_header(items.len())).chain(items.map(|it| verified(&it))))
}

pub(crate) fn map_field(name: &str, map: BTreeMap<impl Item, impl Item>) -> Parts {
    let header = once(map_header(map.len()));
    named(
        name,
        header.chain(map.into_iter().flat_map(|(key, value)| [verified(&key), verified(&value)])),
    )
}

/// A struct with these fields.
pub(crate) fn fields(all: Vec<Parts>) -> Parts {
    Box::new(once(map_header(all.len())).chain(all.into_iter().flatten()))
}
