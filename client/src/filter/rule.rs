//! The rules of a policy, and the sorted values of one key among which they look.

use super::scalar_set::ScalarSet;
use super::wildcard::Wildcard;
use ipnet::IpNet;
use serde_json::{Number, Value};
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Bound::{Included, Unbounded};
use std::ops::RangeInclusive;

/// A value of JSON that has no parts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Scalar {
    Null,
    Bool(bool),
    /// The [`rank`] of a number.
    Number(i128),
    Text(String),
}

/// Each holds if one of the values of its key satisfies it, except `Exists`.
#[derive(Debug)]
pub(super) enum Rule {
    Equals(Scalar),
    Exists(bool),
    Prefix(String),
    /// The suffix, [`reversed`].
    Suffix(String),
    /// The text in lower case.
    EqualsIgnoringCase(String),
    Network(IpNet),
    /// The [`rank`]s of the numbers; not empty.
    Numeric(RangeInclusive<i128>),
    AnythingBut(ScalarSet),
    AnythingButPrefix(String),
    /// The suffix, [`reversed`].
    AnythingButSuffix(String),
    Wildcard(Wildcard),
    AnythingButWildcard(Wildcard),
}

/// The values that a message has under one key. The other orders of its texts are built when a rule first needs them.
#[derive(Default, Debug)]
pub(super) struct Values {
    pub(super) exists: bool,
    scalars: BTreeSet<Scalar>,
    /// The [`rank`]s of untyped headers that spell a number. Rules about numbers take them too.
    pub(super) numerals: BTreeSet<i128>,
    reversed: OnceCell<BTreeSet<String>>,
    lower_case: OnceCell<BTreeSet<String>>,
    addresses: OnceCell<BTreeSet<IpAddr>>,
}

/// An integer that sorts as the number does. Its low bits leave room for the 64-bit integers between two floats.
pub(super) fn rank(number: f64) -> i128 {
    let magnitude = i128::from(number.abs().to_bits()) << 16;
    if number < 0.0 { -magnitude } else { magnitude }
}

pub(super) fn exact_rank(number: &Number) -> Option<i128> {
    let rounded = number.as_f64()?;
    Some(rank(rounded) + number.as_i128().map_or(0, |exact| exact - rounded as i128))
}

/// The parser of policies comes first, so that equal digits are rounded alike.
pub(super) fn parse_rank(text: &str) -> Option<i128> {
    let other =
        || text.parse().ok().filter(|_| text.contains(|it: char| it.is_ascii_digit())).map(rank);
    text.parse().map_or_else(|_| other(), |number| exact_rank(&number))
}

pub(super) fn reversed(text: &str) -> String {
    text.chars().rev().collect()
}

impl Scalar {
    pub(super) fn of(value: &Value) -> Option<Self> {
        match value {
            Value::Null => Some(Self::Null),
            Value::Bool(value) => Some(Self::Bool(*value)),
            Value::Number(number) => exact_rank(number).map(Self::Number),
            Value::String(text) => Some(Self::Text(text.clone())),
            Value::Array(_) | Value::Object(_) => None,
        }
    }

    fn text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    fn has_prefix(&self, prefix: &str) -> bool {
        self.text().is_some_and(|text| text.starts_with(prefix))
    }
}

impl Values {
    pub(super) fn insert(&mut self, value: Scalar) {
        self.exists = true;
        self.scalars.insert(value);
    }

    fn texts(&self) -> impl Iterator<Item = &str> {
        self.scalars.iter().filter_map(Scalar::text)
    }

    fn reversed_texts(&self) -> &BTreeSet<String> {
        self.reversed.get_or_init(|| self.texts().map(reversed).collect())
    }
}

impl Rule {
    pub(super) fn wildcard_count(&self) -> usize {
        let (Self::Wildcard(pattern) | Self::AnythingButWildcard(pattern)) = self else { return 0 };
        // Even a pattern without one may be tried on every value.
        pattern.wildcard_count().max(1)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Equals(value) => value.text().map_or(0, str::len),
                Self::Prefix(text)
                | Self::Suffix(text)
                | Self::EqualsIgnoringCase(text)
                | Self::AnythingButPrefix(text)
                | Self::AnythingButSuffix(text) => text.capacity(),
                Self::Wildcard(pattern) | Self::AnythingButWildcard(pattern) => {
                    pattern.memory_bytes()
                }
                Self::AnythingBut(excluded) => excluded.memory_bytes(),
                Self::Exists(_) | Self::Network(_) | Self::Numeric(_) => 0,
            }
    }

    pub(super) fn holds(&self, values: &Values) -> bool {
        let scalars = &values.scalars;
        match self {
            Self::Equals(Scalar::Number(rank)) if values.numerals.contains(rank) => true,
            Self::Equals(value) => scalars.contains(value),
            Self::Exists(exists) => values.exists == *exists,
            Self::Prefix(prefix) => {
                let first = scalars.range(Scalar::Text(prefix.clone())..).next();
                first.is_some_and(|value| value.has_prefix(prefix))
            }
            Self::Suffix(suffix) => {
                let all = values.reversed_texts();
                let first = all.range::<String, _>((Included(suffix), Unbounded)).next();
                first.is_some_and(|text| text.starts_with(suffix))
            }
            Self::EqualsIgnoringCase(text) => {
                let lower_case = || values.texts().map(str::to_lowercase).collect();
                values.lower_case.get_or_init(lower_case).contains(text)
            }
            Self::Network(network) => {
                let parse = || values.texts().filter_map(|text| text.parse().ok()).collect();
                let all = values.addresses.get_or_init(parse);
                all.range(network.network()..=network.broadcast()).next().is_some()
            }
            Self::Numeric(ranks) => {
                let (low, high) = (Scalar::Number(*ranks.start()), Scalar::Number(*ranks.end()));
                scalars.range(low..=high).next().is_some()
                    || values.numerals.range(ranks.clone()).next().is_some()
            }
            // The values are distinct, so this looks at no more of them than the rule lists, and one.
            Self::AnythingBut(excluded) => scalars.iter().any(|value| !excluded.contains(value)),
            // Values with one prefix are neighbours, so any other is at one of the ends.
            Self::AnythingButPrefix(prefix) => {
                let mut ends = scalars.first().into_iter().chain(scalars.last());
                ends.any(|value| !value.has_prefix(prefix))
            }
            Self::AnythingButSuffix(suffix) => {
                let texts = values.reversed_texts();
                let mut ends = texts.first().into_iter().chain(texts.last());
                texts.len() < scalars.len() || ends.any(|text| !text.starts_with(suffix))
            }
            Self::Wildcard(pattern) => scalars
                .range(Scalar::Text(pattern.prefix().to_owned())..)
                .map_while(|value| value.text().filter(|text| text.starts_with(pattern.prefix())))
                .any(|text| pattern.matches(text)),
            Self::AnythingButWildcard(pattern) => {
                scalars.iter().any(|value| value.text().is_none_or(|text| !pattern.matches(text)))
            }
        }
    }
}
