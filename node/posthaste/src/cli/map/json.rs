//! MessagePack as JSON. Binary data becomes `{"$hex": …}`, and a map with other keys than text `{"$pairs": …}`.

use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use serde_json::{Value, json};
use std::fmt;

const HEX: &str = "$hex";
const PAIRS: &str = "$pairs";

pub(super) fn encode(tag: &[u8], value: &Value) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    let mut bytes = tag.to_vec();
    rmp_serde::encode::write(&mut bytes, &Outgoing(value)).map(|()| bytes)
}

pub(super) fn decode(bytes: &[u8]) -> Result<Value, rmp_serde::decode::Error> {
    rmp_serde::from_slice(bytes).map(|Incoming(value)| value)
}

struct Outgoing<'a>(&'a Value);

impl Serialize for Outgoing<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match (self.0, &self.0[HEX], &self.0[PAIRS]) {
            (_, Value::String(text), _) => {
                to.serialize_bytes(&hex::decode(text).map_err(ser::Error::custom)?)
            }
            (.., Value::Array(pairs)) => {
                to.collect_map(pairs.iter().map(|it| (Self(&it[0]), Self(&it[1]))))
            }
            (Value::Object(fields), ..) => {
                to.collect_map(fields.iter().map(|(name, it)| (name, Self(it))))
            }
            (Value::Array(items), ..) => to.collect_seq(items.iter().map(Self)),
            (scalar, ..) => scalar.serialize(to),
        }
    }
}

struct Incoming(Value);

impl<'de> Deserialize<'de> for Incoming {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(ToJson).map(Self)
    }
}

struct ToJson;

macro_rules! scalars {
    ($($method:ident: $type:ty),*) => {$(
        fn $method<E: de::Error>(self, value: $type) -> Result<Value, E> {
            Ok(value.into())
        }
    )*};
}

impl<'de> Visitor<'de> for ToJson {
    type Value = Value;

    scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a MessagePack value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Value, E> {
        Ok(json!({HEX: hex::encode(bytes)}))
    }

    /// An extension type, as its tag and data.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        from.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose())
            .map(|it| it.map(|Incoming(it)| it))
            .collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut pairs = Vec::new();
        while let Some((Incoming(key), Incoming(value))) = entries.next_entry()? {
            pairs.push([key, value]);
        }
        let name =
            |key: &Value| key.as_str().filter(|it| ![HEX, PAIRS].contains(it)).map(str::to_owned);
        Ok(match pairs.iter().map(|[key, _]| name(key)).collect::<Option<Vec<_>>>() {
            Some(names) => {
                names.into_iter().zip(pairs.into_iter().map(|[_, value]| value)).collect()
            }
            None => Value::from_iter([(PAIRS, pairs)]),
        })
    }
}
