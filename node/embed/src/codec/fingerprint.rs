//! A hash of a value's meaning, which equal values share even if their bytes differ.
//!
//! The order of maps, sets and struct fields does not count. Nor does a field that is zero, empty or `None`, so a build
//! that adds one with `#[serde(default)]` agrees with the older builds until it is used.

use serde::Serialize;
use serde::de::value::Error;
use serde::ser::{self, Serializer};
use std::any::type_name;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// What a string or collection is taken to occupy besides its contents.
const HEADER_BYTES: u64 = 24;

#[derive(Clone, Copy, Default, Debug)]
pub struct Fingerprint {
    pub(crate) hash: u64,
    /// An estimate of the value's size in memory.
    pub(crate) bytes: u64,
    /// Whether MessagePack writes the value as nil.
    is_nil: bool,
    /// The type of a `Some` within the value that would be read back as `None`.
    lossy_type: Option<&'static str>,
}

impl Fingerprint {
    pub(crate) fn new(hash: u64, bytes: u64) -> Self {
        Self { hash, bytes, ..Self::default() }
    }

    pub(crate) fn of<T: Serialize + ?Sized>(value: &T) -> Result<Self, Error> {
        value.serialize(Hasher { type_name: type_name::<T>() })
    }

    fn tagged(self, tag: &str) -> Self {
        Self { hash: xxh3_64_with_seed(tag.as_bytes(), self.hash), is_nil: false, ..self }
    }
}

/// Checks that a value can be serialised, and that MessagePack loses nothing of it. Returns its estimated size.
pub(crate) fn check_lossless(value: &impl Serialize) -> Result<u64, String> {
    let Fingerprint { lossy_type, bytes, .. } =
        Fingerprint::of(value).map_err(|error| error.to_string())?;
    lossy_type.map_or(Ok(bytes), |name| {
        Err(format!("a `Some` of `{name}` would be read back as `None`; use an enum"))
    })
}

/// Folds `next` into a hash for which order counts.
pub(crate) fn chain(hash: u64, next: u64) -> u64 {
    xxh3_64_with_seed(&next.to_le_bytes(), hash)
}

/// Serde writes a set as a sequence, so only the name of its type tells it from a list.
fn is_unordered(type_name: &str) -> bool {
    let outer = type_name.split('<').next().unwrap_or_default();
    outer.ends_with("Set") || outer.ends_with("Heap") || outer.starts_with("std::collections::hash")
}

struct Hasher {
    type_name: &'static str,
}

struct Compound {
    sum: Fingerprint,
    is_unordered: bool,
    variant: Option<&'static str>,
    key: u64,
}

impl Compound {
    fn new(bytes: u64, is_unordered: bool, variant: Option<&'static str>) -> Result<Self, Error> {
        Ok(Self { sum: Fingerprint::new(0, bytes), is_unordered, variant, key: 0 })
    }

    fn hash_of<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<u64, Error> {
        let part = Fingerprint::of(part)?;
        self.sum.bytes += part.bytes;
        self.sum.lossy_type = self.sum.lossy_type.or(part.lossy_type);
        Ok(part.hash)
    }

    fn add<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<(), Error> {
        let hash = self.hash_of(part)?;
        self.sum.hash = match self.is_unordered {
            true => self.sum.hash.wrapping_add(chain(self.key, hash)),
            false => chain(self.sum.hash, hash),
        };
        Ok(())
    }

    fn add_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Error> {
        if let hash @ 1.. = self.hash_of(value)? {
            self.sum.hash = self.sum.hash.wrapping_add(xxh3_64_with_seed(name.as_bytes(), hash));
        }
        Ok(())
    }

    fn finish(self) -> Hashed {
        Ok(self.variant.map_or(self.sum, |name| self.sum.tagged(name)))
    }
}

type Hashed = Result<Fingerprint, Error>;

macro_rules! scalars {
    ($($method:ident: $type:ty),*) => {$(
        fn $method(self, value: $type) -> Hashed {
            Ok(Fingerprint::new(value as u64, size_of::<$type>() as u64))
        }
    )*};
}

impl Serializer for Hasher {
    type Ok = Fingerprint;
    type Error = Error;
    type SerializeSeq = Compound;
    type SerializeTuple = Compound;
    type SerializeTupleStruct = Compound;
    type SerializeTupleVariant = Compound;
    type SerializeMap = Compound;
    type SerializeStruct = Compound;
    type SerializeStructVariant = Compound;

    scalars!(serialize_bool: bool, serialize_char: char);
    scalars!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64);
    scalars!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64);

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_i128(self, value: i128) -> Hashed {
        self.serialize_u128(value as u128)
    }

    fn serialize_u128(self, value: u128) -> Hashed {
        Ok(Fingerprint::new(if value == 0 { 0 } else { xxh3_64(&value.to_le_bytes()) }, 16))
    }

    fn serialize_f32(self, value: f32) -> Hashed {
        self.serialize_f64(value.into())
    }

    /// Processors differ in the bits of a NaN.
    fn serialize_f64(self, value: f64) -> Hashed {
        self.serialize_u64(if value.is_nan() { u64::MAX } else { value.to_bits() })
    }

    fn serialize_str(self, text: &str) -> Hashed {
        self.serialize_bytes(text.as_bytes())
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Hashed {
        Ok(Fingerprint::new(
            if bytes.is_empty() { 0 } else { xxh3_64(bytes) },
            HEADER_BYTES + bytes.len() as u64,
        ))
    }

    fn serialize_none(self) -> Hashed {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Hashed {
        let inner = Fingerprint::of(value)?;
        Ok(if inner.is_nil {
            Fingerprint { lossy_type: Some(self.type_name), ..inner }
        } else {
            inner.tagged("Some")
        })
    }

    fn serialize_unit(self) -> Hashed {
        Ok(Fingerprint { is_nil: true, ..Fingerprint::new(0, 1) })
    }

    fn serialize_unit_struct(self, _: &str) -> Hashed {
        self.serialize_u8(0)
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Hashed {
        Ok(self.serialize_unit()?.tagged(variant))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Hashed {
        Fingerprint::of(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Hashed {
        Ok(Fingerprint::of(value)?.tagged(variant))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Hashed {
        let mut all = Compound::new(HEADER_BYTES, is_unordered(type_name::<I>()), None)?;
        items.into_iter().try_for_each(|item| all.add(&item))?;
        all.finish()
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound, Error> {
        Compound::new(HEADER_BYTES, is_unordered(self.type_name), None)
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound, Error> {
        Compound::new(0, false, None)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Compound, Error> {
        Compound::new(0, false, None)
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound, Error> {
        Compound::new(0, false, Some(variant))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Compound, Error> {
        Compound::new(HEADER_BYTES, true, None)
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Compound, Error> {
        Compound::new(0, true, None)
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound, Error> {
        Compound::new(0, true, Some(variant))
    }
}

macro_rules! compounds {
    ($($trait:ident: $method:ident($($name:ident)?) => $add:ident;)*) => {$(
        impl ser::$trait for Compound {
            type Ok = Fingerprint;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &str,)? value: &T) -> Result<(), Error> {
                self.$add($($name,)? value)
            }

            fn end(self) -> Hashed {
                self.finish()
            }
        }
    )*};
}

compounds! {
    SerializeSeq: serialize_element() => add;
    SerializeTuple: serialize_element() => add;
    SerializeTupleStruct: serialize_field() => add;
    SerializeTupleVariant: serialize_field() => add;
    SerializeStruct: serialize_field(name) => add_field;
    SerializeStructVariant: serialize_field(name) => add_field;
}

impl ser::SerializeMap for Compound {
    type Ok = Fingerprint;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.hash_of(key).map(|hash| self.key = hash)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(value)
    }

    fn end(self) -> Hashed {
        self.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::{BTreeSet, BinaryHeap, HashMap, HashSet};

    fn hash(value: impl Serialize) -> u64 {
        Fingerprint::of(&value).expect("it is serialisable").hash
    }

    #[derive(Serialize)]
    struct Old {
        a: u8,
        b: u8,
    }

    #[derive(Default, Serialize)]
    struct New {
        b: u8,
        a: u8,
        note: Option<String>,
        tags: Vec<u8>,
    }

    #[test]
    fn hash_order_and_unused_fields_do_not_count() {
        let nested = || -> HashMap<u8, Box<HashSet<u8>>> {
            (0..20).map(|key| (key, Box::new((0..key).collect()))).collect()
        };
        assert_eq!(hash(nested()), hash(nested()));
        assert_eq!(hash(BinaryHeap::from([3, 1, 2])), hash(BinaryHeap::from([3, 2, 1])));
        assert_eq!(hash(Old { a: 1, b: 2 }), hash(New { a: 1, b: 2, ..New::default() }));
    }

    #[test]
    fn everything_else_counts() {
        let set = |item: u8| HashSet::from([item]);
        let hashes = [
            hash(vec![set(1), set(2)]),
            hash(vec![set(2), set(1)]),
            hash(HashMap::from([(1, 2), (3, 4)])),
            hash(HashMap::from([(1, 4), (3, 2)])),
            hash(Old { a: 1, b: 0 }),
            hash(Old { a: 0, b: 1 }),
            hash(New::default()),
            hash(New { note: Some(String::new()), ..New::default() }),
            hash(New { tags: vec![0], ..New::default() }),
            hash(Ok::<u8, u8>(0)),
            hash(Err::<u8, u8>(0)),
        ];
        assert_eq!(BTreeSet::from(hashes).len(), hashes.len());
    }
}
