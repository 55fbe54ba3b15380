//! A set of JSON values that takes about as much memory as their text. A tree of them takes ten times that.

use super::rule::Scalar;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// The type of a value, and the length of its key.
type Shape = (u8, usize);

/// For each shape, the sorted keys without gaps.
#[derive(Debug)]
pub(super) struct ScalarSet(Box<[(Shape, Box<[u8]>)]>);

fn with_key<T>(value: &Scalar, use_key: impl FnOnce(Shape, &[u8]) -> T) -> T {
    match value {
        Scalar::Null => use_key((0, 0), &[]),
        Scalar::Bool(value) => use_key((1 + u8::from(*value), 0), &[]),
        Scalar::Text(text) => use_key((3, text.len()), text.as_bytes()),
        Scalar::Number(rank) => {
            // A rank has 80 bits, and that of a short number ends with zeros.
            let key = &rank.to_be_bytes()[6..(16 - rank.trailing_zeros() as usize / 8).max(6)];
            use_key((4, key.len()), key)
        }
    }
}

impl FromIterator<Scalar> for ScalarSet {
    fn from_iter<I: IntoIterator<Item = Scalar>>(values: I) -> Self {
        let mut shapes = BTreeMap::<Shape, BTreeSet<Vec<u8>>>::new();
        for value in values {
            with_key(&value, |shape, key| shapes.entry(shape).or_default().insert(key.to_vec()));
        }
        Self(
            shapes
                .into_iter()
                .map(|(shape, keys)| (shape, Vec::from_iter(keys).concat().into()))
                .collect(),
        )
    }
}

impl ScalarSet {
    pub(super) fn contains(&self, value: &Scalar) -> bool {
        with_key(value, |shape, key| {
            let Ok(at) = self.0.binary_search_by_key(&shape, |it| it.0) else { return false };
            let keys = &self.0[at].1;
            let (mut low, mut high) = (0, keys.len().checked_div(key.len()).unwrap_or(1));
            while low < high {
                let middle = usize::midpoint(low, high);
                match keys[middle * key.len()..][..key.len()].cmp(key) {
                    Ordering::Less => low = middle + 1,
                    Ordering::Equal => return true,
                    Ordering::Greater => high = middle,
                }
            }
            false
        })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.0.iter().map(|it| size_of_val(it) + it.1.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_set_contains_exactly_its_values_and_is_no_larger_than_their_text() {
        let odd = [
            json!(null),
            json!(true),
            json!(false),
            json!(""),
            json!("1"),
            json!(0.1),
            json!(u64::MAX),
            json!(u64::MAX - 1),
            json!(f64::MAX),
            json!(f64::MIN),
        ];
        let values = Vec::from_iter(odd.into_iter().chain((-3_000..3_000).map(|it| json!(it))));
        let scalars = || values.iter().filter_map(Scalar::of);
        for first in 0..3 {
            let set = ScalarSet::from_iter(scalars().skip(first).step_by(3));
            scalars()
                .enumerate()
                .for_each(|(at, it)| assert_eq!(set.contains(&it), at % 3 == first, "{it:?}"));
            assert!(set.memory_bytes() < json!(values).to_string().len() / 3);
        }
    }
}
