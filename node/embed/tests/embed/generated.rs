//! Seeded keys and values of every serde shape, through admission, the log and a snapshot.

use embed::{ListCommand, MapCommand, ReplicatedList, ReplicatedMap, apply_and_restore};
use serde::{Deserialize, Serialize};
use sim::streams::Stream;
use std::collections::BTreeMap;
use std::ffi::CString;

macro_rules! data {
    ($($item:item)*) => {$(
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
        $item
    )*};
}

data! {
    enum Any {
        Unit,
        Scalars((), bool, char, i8, i16, i32, i64, u8, u16, u32, u64),
        Text(String, CString),
        Optional(Option<Box<Any>>),
        Newtype(Newtype),
        Tuple(u8, Box<Any>),
        Struct { inner: Box<Any> },
        TupleStruct(Pair),
        Sequence(Vec<Any>),
        Map(BTreeMap<Any, Any>),
        Internal(Internal),
        Adjacent(Adjacent),
        Untagged(Untagged),
        Flattened(Flattened),
    }
    struct Unit;
    struct Newtype(Box<Any>);
    struct Pair(u8, Box<Any>);
    #[serde(tag = "kind")]
    enum Internal { Only { inner: Box<Any> } }
    #[serde(tag = "kind", content = "content")]
    enum Adjacent { Only(Box<Any>) }
    #[serde(untagged)]
    enum Untagged { Number(u8), Other(Box<Any>) }
    struct Flattened { #[serde(flatten)] fields: BTreeMap<String, Any> }
}

/// Returns a value, and how deeply MessagePack nests it.
fn draw(stream: &mut Stream) -> (Any, usize) {
    let bits = stream.next_u64() >> stream.below(64);
    let text = "ä".repeat(stream.skewed(0, 40_000) as usize);
    let (mut value, mut depth) = match stream.below(3) {
        0 => (Any::Unit, 0),
        1 => (Any::Text(text.clone(), CString::new(text).unwrap()), 2),
        _ => (
            Any::Scalars(
                (),
                true,
                '€',
                bits as _,
                bits as _,
                bits as _,
                !bits as _,
                bits as _,
                bits as _,
                bits as _,
                bits,
            ),
            2,
        ),
    };
    for _ in 0..stream.below(90) {
        let (inner, kind) = (Box::new(value), stream.below(12));
        depth += if matches!(kind, 0 | 1 | 11) { 1 } else { 2 };
        value = match kind {
            0 => Any::Optional(Some(inner)),
            1 => Any::Newtype(Newtype(inner)),
            2 => Any::Tuple(0, inner),
            3 => Any::Struct { inner },
            4 => Any::TupleStruct(Pair(0, inner)),
            5 => Any::Sequence([vec![Any::Unit; stream.below(20)], vec![*inner]].concat()),
            6 => Any::Map([(*inner, Any::Unit)].into()),
            7 => Any::Map([(Any::Unit, *inner)].into()),
            8 => Any::Internal(Internal::Only { inner }),
            9 => Any::Adjacent(Adjacent::Only(inner)),
            10 => Any::Flattened(Flattened { fields: [(String::new(), *inner)].into() }),
            _ => Any::Untagged(Untagged::Other(inner)),
        };
    }
    (value, depth)
}

fn encode(command: &impl Serialize) -> Vec<u8> {
    [vec![1], rmp_serde::to_vec_named(command).unwrap()].concat()
}

#[test]
fn all_that_is_within_the_limit_comes_back_and_no_corrupt_request_stops_a_node() {
    // Serde cannot read the last three back within a tagged, untagged or flattened type.
    type Value = (Any, f32, f64, i128, u128, Unit);
    let mut stored = 0;
    for seed in 0..300 {
        let stream = &mut Stream::new(seed, "values");
        let [(key, key_depth), (any, depth)] = [draw(stream), draw(stream)];
        let value: Value =
            (any, seed as f32 / 7.0, f64::MIN_POSITIVE, i128::MIN, seed.into(), Unit);
        let mut insert =
            encode(&MapCommand::Insert { key: &key, value: &value, ttl_millis: Some(9) });
        let get = |map: &ReplicatedMap<Any, Value>| map.get(&key).unwrap().map(|it| it.value);
        let fits = key_depth.max(depth + 1) + 2 <= 128;
        assert!(
            apply_and_restore(&[&insert], get).unwrap().as_ref() == fits.then_some(&value),
            "seed {seed}"
        );
        stored += usize::from(fits);

        let first = |list: &ReplicatedList<Value>| list.iter().next().map(Result::unwrap);
        let found = apply_and_restore(&[&encode(&ListCommand::PushBack(&value))], first).unwrap();
        assert!(found == (depth + 2 <= 128).then_some(value), "seed {seed}");

        let at = stream.below(insert.len());
        insert[at] = stream.next_u64() as u8;
        apply_and_restore(&[&insert, &insert[..at]], get).unwrap();
    }
    assert!((100..280).contains(&stored), "{stored}");
}
