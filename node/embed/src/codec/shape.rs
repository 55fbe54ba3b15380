//! The enums within a type, with their variants, so that one build can tell what another can decode.
//!
//! `serde-reflection` gives up on a whole type if one part, such as a UUID, rejects its sample value. This traces each
//! part separately.

use serde::de::value::{Error, MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Error as _, IntoDeserializer, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::iter::once;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A recursive type is traced only this far.
const DEPTH_MAX: usize = 8;
const PARTS_MAX: usize = 4_096;

type Names = &'static [&'static str];

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Shape {
    /// Has no enum that is known.
    Any,
    Enum(BTreeMap<String, Shape>),
    Struct(BTreeMap<String, Shape>),
    Tuple(Vec<Shape>),
    Sequence(Box<Shape>),
}

impl Shape {
    pub(crate) fn of<T: DeserializeOwned>() -> Self {
        Self::at(&[], &mut 0, |tracer| drop(T::deserialize(tracer)))
    }

    fn at(path: &[usize], parts: &mut usize, trace: fn(Tracer<'_>)) -> Self {
        let found = &Cell::new(None);
        *parts += 1;
        if *parts <= PARTS_MAX {
            // A type may panic at a sample value.
            drop(catch_unwind(AssertUnwindSafe(|| {
                trace(Tracer { path: Some(path), depth: 0, found })
            })));
        }
        let mut part = |at| Self::at(&[path, &[at]].concat(), parts, trace);
        let mut named = |names: Names| {
            names.iter().enumerate().map(|(at, it)| (it.to_string(), part(at))).collect()
        };
        let shape = match found.get() {
            Some(Kind::Enum([])) | None => Self::Any,
            Some(Kind::Enum(variants)) => Self::Enum(named(variants)),
            Some(Kind::Struct(fields)) => Self::Struct(named(fields)),
            Some(Kind::Tuple(len)) => Self::Tuple((0..len).map(part).collect()),
            Some(Kind::Sequence) => Self::Sequence(part(0).into()),
        };
        match shape {
            Self::Struct(all) if all.values().all(|it| *it == Self::Any) => Self::Any,
            Self::Tuple(all) if all.iter().all(|it| *it == Self::Any) => Self::Any,
            Self::Sequence(item) if *item == Self::Any => Self::Any,
            shape => shape,
        }
    }

    /// A variant in `value` that the type does not have.
    pub(crate) fn unknown_variant<'v>(&self, value: &'v Value) -> Option<&'v str> {
        match (self, value) {
            (Self::Enum(variants), Value::String(name)) => {
                (!variants.contains_key(name)).then_some(name)
            }
            (Self::Enum(variants), Value::Object(one)) => one.iter().find_map(|(name, inner)| {
                variants.get(name).map_or(Some(name.as_str()), |it| it.unknown_variant(inner))
            }),
            (Self::Struct(fields), _) => {
                fields.iter().find_map(|(name, it)| it.unknown_variant(value.get(name)?))
            }
            (Self::Tuple(parts), Value::Array(all)) => {
                parts.iter().zip(all).find_map(|(it, part)| it.unknown_variant(part))
            }
            (Self::Sequence(item), Value::Array(all)) => {
                all.iter().find_map(|it| item.unknown_variant(it))
            }
            _ => None,
        }
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Enum(Names),
    Struct(Names),
    Tuple(usize),
    Sequence,
}

/// Leads a type's decoder along `path`, and notes what it asks for at the end. Beside the path it gives sample values.
#[derive(Clone, Copy)]
struct Tracer<'a> {
    path: Option<&'a [usize]>,
    depth: usize,
    found: &'a Cell<Option<Kind>>,
}

fn stop<T>() -> Result<T, Error> {
    Err(Error::custom("the trace ends here"))
}

impl Tracer<'_> {
    /// The part of a container through which the path goes on, if it does.
    fn enter(self, kind: Kind) -> Result<Option<usize>, Error> {
        match self.path {
            _ if self.depth >= DEPTH_MAX => stop(),
            Some([]) => {
                self.found.set(Some(kind));
                stop()
            }
            path => Ok(path.map(|it| it[0])),
        }
    }

    fn part(self, at: usize) -> Self {
        Self {
            path: self.path.and_then(|it| it.strip_prefix(&[at])),
            depth: self.depth + 1,
            ..self
        }
    }

    fn visit_parts<'de, V: Visitor<'de>>(
        self,
        count: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(SeqDeserializer::new((0..count).map(|at| self.part(at))))
    }
}

macro_rules! samples {
    ($($($method:ident)* => $visit:ident $sample:tt;)*) => {$($(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            if self.path.is_some() { stop() } else { visitor.$visit $sample }
        }
    )*)*};
}

impl<'de> Deserializer<'de> for Tracer<'_> {
    type Error = Error;

    samples! {
        deserialize_any => visit_u8(1);
        deserialize_unit => visit_unit();
        deserialize_bool => visit_bool(false);
        deserialize_char deserialize_str deserialize_string => visit_str("a");
        deserialize_bytes deserialize_byte_buf => visit_bytes(&[0; 16]);
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 unit_struct map identifier ignored_any
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.path.is_some() && self.depth < DEPTH_MAX {
            true => visitor.visit_some(Self { depth: self.depth + 1, ..self }),
            false => visitor.visit_none(),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.visit_parts(self.enter(Kind::Sequence)?.is_some().into(), visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.enter(Kind::Tuple(len)).and_then(|_| self.visit_parts(len, visitor))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.enter(Kind::Struct(fields))? {
            Some(at) => visitor.visit_map(MapDeserializer::new(once((fields[at], self.part(at))))),
            None => self.visit_parts(fields.len(), visitor),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let at = self.enter(Kind::Enum(variants))?.unwrap_or(0);
        variants.get(at).map_or_else(stop, |name| visitor.visit_enum(Variant(name, self.part(at))))
    }
}

impl IntoDeserializer<'_> for Tracer<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

struct Variant<'a>(&'static str, Tracer<'a>);

impl<'de> de::EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        seed.deserialize(self.0.into_deserializer()).map(|name| (name, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.1)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.1.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        self.1.deserialize_struct("", fields, visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::net::IpAddr;

    #[derive(Serialize, Deserialize)]
    enum Key {
        Below(Box<Key>),
        Root,
        Host(String, IpAddr, Option<Box<Key>>),
        Group { members: Vec<Key> },
    }

    #[test]
    fn an_unknown_variant_is_found_wherever_it_is_nested() {
        let shape = Shape::of::<Key>();
        for (inner, unknown) in
            [(json!("Root"), None), (json!("New"), Some("New")), (json!({"New": 1}), Some("New"))]
        {
            let host = json!({"Host": ["New", {"V4": [10, 0, 0, 1]}, inner]});
            for key in [
                host,
                json!({"Below": inner}),
                json!({"Group": {"members": ["Root", inner]}}),
                inner,
            ] {
                assert_eq!(shape.unknown_variant(&key), unknown, "{key}");
            }
        }
        assert_eq!(Shape::of::<(String, Vec<Option<std::time::Duration>>)>(), Shape::Any);
    }
}
