//! A MessagePack value that a node stores without knowing its type, so that it loses nothing of a newer client's.
//!
//! `rmpv::Value` would do the same with 32 bytes for each byte of a `Vec<u8>`.

use crate::error::{DecodeError, Error};
use rmp::{Marker, decode, encode};
use serde::de::{self, DeserializeOwned, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use std::any::type_name;
use std::cell::Cell;
use std::fmt;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Opaque(Arc<[u8]>);

impl Opaque {
    pub(crate) fn of<T: Serialize>(value: &T) -> Result<Self, Error> {
        super::transcode(value).map_err(|error| super::unencodable::<T>(error.reason))
    }

    pub(crate) fn decode<T: DeserializeOwned>(&self) -> Result<T, DecodeError> {
        super::decode(&self.0, super::STATE_DEPTH_MAX)
            .map_err(|reason| DecodeError { type_name: type_name::<T>(), reason })
    }

    /// Decodes what a command has returned. The state may no longer have it, so the error does.
    pub(crate) fn decode_result<T: DeserializeOwned>(&self) -> Result<T, Error> {
        self.decode().map_err(|error| Error::UndecodableReply { bytes: self.0.to_vec(), error })
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.len() as u64
    }

    pub(crate) fn checksum(&self) -> u64 {
        xxh3_64(&self.0)
    }
}

impl fmt::Debug for Opaque {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match serde_json::to_string(self) {
            Ok(json) => f.write_str(&json),
            Err(_) => write!(f, "{:02x?}", self.0),
        }
    }
}

impl Serialize for Opaque {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Cursor(Cell::new(&self.0)).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Opaque {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut bytes = Vec::with_capacity(512);
        Copier(&mut bytes).deserialize(deserializer).map(|()| Self(bytes.into()))
    }
}

/// Serialises as the next value of well-formed bytes, and moves past it.
struct Cursor<'a>(Cell<&'a [u8]>);

struct Binary<'a>(&'a [u8]);

impl Serialize for Binary<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

impl<'a> Cursor<'a> {
    fn read<T, E: fmt::Debug>(&self, read: impl FnOnce(&mut &'a [u8]) -> Result<T, E>) -> T {
        let mut rest = self.0.get();
        let value = read(&mut rest).expect("`Copier` has written these bytes");
        self.0.set(rest);
        value
    }

    fn take(&self, len: u32) -> &'a [u8] {
        self.read(|rest| rest.split_off(..len as usize).ok_or(()))
    }
}

impl Serialize for Cursor<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        use Marker::*;
        match Marker::from_u8(self.0.get()[0]) {
            Null | Reserved => {
                self.take(1);
                to.serialize_unit()
            }
            True | False => to.serialize_bool(self.read(decode::read_bool)),
            FixPos(_) | U8 | U16 | U32 | U64 => to.serialize_u64(self.read(decode::read_int)),
            FixNeg(_) | I8 | I16 | I32 | I64 => to.serialize_i64(self.read(decode::read_int)),
            F32 => to.serialize_f32(self.read(decode::read_f32)),
            F64 => to.serialize_f64(self.read(decode::read_f64)),
            FixStr(_) | Str8 | Str16 | Str32 => to.serialize_str(
                str::from_utf8(self.take(self.read(decode::read_str_len)))
                    .map_err(ser::Error::custom)?,
            ),
            Bin8 | Bin16 | Bin32 => to.serialize_bytes(self.take(self.read(decode::read_bin_len))),
            FixArray(_) | Array16 | Array32 => {
                to.collect_seq((0..self.read(decode::read_array_len)).map(|_| self))
            }
            FixMap(_) | Map16 | Map32 => {
                to.collect_map((0..self.read(decode::read_map_len)).map(|_| (self, self)))
            }
            FixExt1 | FixExt2 | FixExt4 | FixExt8 | FixExt16 | Ext8 | Ext16 | Ext32 => {
                let meta = self.read(decode::read_ext_meta);
                to.serialize_newtype_struct(
                    rmp_serde::MSGPACK_EXT_STRUCT_NAME,
                    &(meta.typeid, Binary(self.take(meta.size))),
                )
            }
        }
    }
}

/// Appends the value that it visits.
struct Copier<'a>(&'a mut Vec<u8>);

impl<'de> DeserializeSeed<'de> for Copier<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

fn written<T, E: de::Error>(result: Result<T, impl fmt::Display>) -> Result<(), E> {
    result.map(drop).map_err(E::custom)
}

fn length<E: de::Error>(len: Option<usize>) -> Result<u32, E> {
    len.and_then(|len| len.try_into().ok()).ok_or_else(|| E::custom("a collection has no length"))
}

macro_rules! scalars {
    ($($method:ident: $type:ty => $write:ident;)*) => {$(
        fn $method<E: de::Error>(self, value: $type) -> Result<(), E> {
            written(encode::$write(self.0, value))
        }
    )*};
}

impl<'de> Visitor<'de> for Copier<'_> {
    type Value = ();

    scalars! {
        visit_bool: bool => write_bool;
        visit_i64: i64 => write_sint;
        visit_u64: u64 => write_uint;
        visit_f32: f32 => write_f32;
        visit_f64: f64 => write_f64;
        visit_str: &str => write_str;
        visit_bytes: &[u8] => write_bin;
    }

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a MessagePack value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        written(encode::write_nil(self.0))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        written(encode::write_array_len(self.0, length(items.size_hint())?))?;
        while items.next_element_seed(Copier(self.0))?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        written(encode::write_map_len(self.0, length(entries.size_hint())?))?;
        while entries.next_key_seed(Copier(self.0))?.is_some() {
            entries.next_value_seed(Copier(self.0))?;
        }
        Ok(())
    }

    /// How `rmp_serde` presents an extension type.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, extension: D) -> Result<(), D::Error> {
        let (tag, data) = <(i8, Opaque)>::deserialize(extension)?;
        let mut data = &data.0[..];
        let len = decode::read_bin_len(&mut data).map_err(de::Error::custom)?;
        written(encode::write_ext_meta(self.0, len, tag)).map(|()| self.0.extend(data))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};
    use std::collections::BTreeMap;

    #[test]
    fn every_kind_of_value_keeps_its_bytes_and_a_truncated_one_is_an_error() {
        let numbers = (u64::MAX, i64::MIN, -1, 200, 0.5_f32, f64::NAN, u128::MAX);
        let value = (
            numbers,
            (),
            true,
            "größer",
            vec![7_u8; 40],
            BTreeMap::from([((1, 2), Ok::<_, ()>('x'))]),
        );
        for bytes in
            [encode(&value, Vec::new()).unwrap(), b"\x92\xc7\x03\x05abc\xd4\xff\x01".to_vec()]
        {
            assert_eq!(encode(&decode::<Opaque>(&bytes, 64).unwrap(), Vec::new()).unwrap(), bytes);
            assert!((0..bytes.len()).all(|len| decode::<Opaque>(&bytes[..len], 64).is_err()));
        }
    }
}
