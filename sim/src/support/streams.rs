//! Seeded randomness, split into named streams.
//!
//! Owns this crate's source of random numbers. A stream is derived from the scenario's seed and a name, so drawing more
//! from one (another fault, say) does not affect the others. Frequent decisions each have their own stream, so removing
//! one message does not change which other messages are lost or delayed. Never touches the system's entropy. Next:
//! `scenario` draws a whole run from one seed.

use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, RngExt, SeedableRng};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The denominator of probabilities, which are given in parts per million.
pub const MILLION: u32 = 1_000_000;

/// A stream of random numbers.
#[derive(Clone, Debug)]
pub struct Stream {
    rng: Xoshiro256PlusPlus,
}

impl Stream {
    /// The random stream derived from `seed` and `name`.
    #[must_use]
    pub fn new(seed: u64, name: &str) -> Self {
        let seed = xxh3_64_with_seed(name.as_bytes(), seed);
        Self { rng: Xoshiro256PlusPlus::seed_from_u64(seed) }
    }

    /// The random stream derived from `seed`, `name` and the `number` of a node, client or the like.
    #[must_use]
    pub fn of(seed: u64, name: &str, number: u64) -> Self {
        Self::new(xxh3_64_with_seed(&number.to_le_bytes(), seed), name)
    }

    /// The random stream for a single decision, such as whether one message is lost. It depends only on the seed, the
    /// kind of decision and the numbers that identify it, and not on any other decision.
    #[must_use]
    pub fn decision<const N: usize>(seed: u64, kind: &str, numbers: [u64; N]) -> Self {
        let kind = xxh3_64_with_seed(kind.as_bytes(), seed);
        let seed = numbers.into_iter().fold(kind, |name, number| mix(name ^ number));
        Self { rng: Xoshiro256PlusPlus::seed_from_u64(seed) }
    }

    /// The underlying generator.
    pub fn rng(&mut self) -> &mut Xoshiro256PlusPlus {
        &mut self.rng
    }

    /// A uniformly distributed number.
    pub fn next_u64(&mut self) -> u64 {
        self.rng.next_u64()
    }

    /// A number from `low` up to and including `high`.
    ///
    /// # Panics
    /// If `low > high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        assert!(low <= high, "an empty range: {low} to {high}");
        self.rng.random_range(low..=high)
    }

    /// A random index below `count`.
    ///
    /// # Panics
    /// If `count` is 0.
    pub fn below(&mut self, count: usize) -> usize {
        assert!(count > 0, "nothing to choose from");
        self.rng.random_range(0..count)
    }

    /// Returns true with a probability of `ppm` parts per million.
    pub fn chance(&mut self, ppm: u32) -> bool {
        // Consume no random number for probability 0, which is common because scenarios turn many faults off.
        ppm > 0 && self.rng.random_range(0..MILLION) < ppm
    }

    /// Returns true with a probability of 1 in `n`.
    pub fn one_in(&mut self, n: u32) -> bool {
        self.rng.random_range(0..n.max(1)) == 0
    }

    /// A uniformly random element of `choices`.
    ///
    /// # Panics
    /// If `choices` is empty.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// With probability 1 in `n`, replaces `value` with one of `choices`.
    pub(crate) fn maybe_pick<T: Copy>(&mut self, n: u32, value: &mut T, choices: &[T]) {
        if self.one_in(n) {
            *value = self.pick(choices);
        }
    }

    /// An index, drawn in proportion to `weights`.
    ///
    /// # Panics
    /// If all weights are 0.
    pub fn weighted(&mut self, weights: &[u32]) -> usize {
        let total: u64 = weights.iter().map(|weight| u64::from(*weight)).sum();
        assert!(total > 0, "all weights are 0");
        let mut at = self.between(0, total - 1);
        for (ordinal, weight) in weights.iter().enumerate() {
            match at.checked_sub(u64::from(*weight)) {
                Some(rest) => at = rest,
                None => return ordinal,
            }
        }
        unreachable!("`at` is below the sum of the weights")
    }

    /// A random number from `low` to `high`, roughly log-uniform, so that small values are far more likely.
    pub fn skewed(&mut self, low: u64, high: u64) -> u64 {
        assert!(low <= high, "an empty range: {low} to {high}");
        let spread = high - low;
        let bits = self.between(0, u64::from(u64::BITS - spread.leading_zeros()));
        let bound = if bits >= 64 { spread } else { spread.min((1 << bits) - 1) };
        low + self.between(0, bound)
    }

    /// Like [`skewed`](Self::skewed), with a random sign.
    pub(crate) fn skewed_signed(&mut self, low: u64, high: u64) -> i64 {
        let size = self.skewed(low, high).cast_signed();
        if self.one_in(2) { size } else { -size }
    }
}

/// A bit mixer: the finalizer of SplitMix64 (Steele et al., "Fast Splittable Pseudorandom Number Generators", OOPSLA
/// 2014).
const fn mix(number: u64) -> u64 {
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn equal_names_give_equal_streams_and_others_differ() {
        let mut first = Stream::new(7, "network");
        let mut same = Stream::new(7, "network");
        let mut other = Stream::new(7, "faults");
        let mut numbered = Stream::of(7, "network", 1);
        let drawn = first.next_u64();
        assert_eq!(drawn, same.next_u64());
        assert_ne!(drawn, other.next_u64());
        assert_ne!(drawn, numbered.next_u64());
    }

    #[test]
    fn each_decision_has_numbers_of_its_own() {
        let mut drawn = BTreeSet::new();
        for (one, other) in (0..100).flat_map(|one| (0..100).map(move |other| (one, other))) {
            drawn.insert(Stream::decision(7, "message", [one, other]).next_u64());
        }
        drawn.insert(Stream::decision(7, "disk", [1, 2]).next_u64());
        drawn.insert(Stream::decision(8, "message", [1, 2]).next_u64());
        assert_eq!(drawn.len(), 10_002);
        let again = Stream::decision(7, "message", [1, 2]).next_u64();
        assert_eq!(again, Stream::decision(7, "message", [1, 2]).next_u64());
    }

    #[test]
    fn weights_of_zero_are_never_drawn() {
        let mut stream = Stream::new(1, "test");
        for _ in 0..1_000 {
            assert_eq!(stream.weighted(&[0, 3, 0]), 1);
        }
    }

    #[test]
    fn skewed_numbers_stay_in_their_range_and_reach_both_halves() {
        let mut stream = Stream::new(1, "test");
        let drawn: Vec<u64> = (0..1_000).map(|_| stream.skewed(3, 1_000)).collect();
        assert!(drawn.iter().all(|number| (3..=1_000).contains(number)));
        assert!(drawn.iter().any(|number| *number > 500));
        assert!(drawn.iter().filter(|number| **number < 100).count() > 400);
    }
}
