//! A deterministic hasher for hash maps: it has no random seed.
//!
//! No result depends on the iteration order of a map that uses this hasher.

use std::hash::{BuildHasherDefault, Hasher};

/// A fast, unseeded `BuildHasher`, so that hash maps behave the same in every run.
pub(crate) type DeterministicHash = BuildHasherDefault<UnseededHasher>;

/// A fast hasher, good enough for ids that no attacker chooses.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct UnseededHasher(u64);

impl Hasher for UnseededHasher {
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        words.iter().for_each(|word| self.write_u64(u64::from_le_bytes(*word)));
        rest.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(u64::from(word));
    }

    fn write_u64(&mut self, word: u64) {
        let product = u128::from(self.0 ^ word) * 0x9e37_79b9_7f4a_7c15;
        self.0 = product as u64 ^ (product >> 64) as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
