//! An incremental checksum, for data that arrives in chunks.

use alloc::boxed::Box;
use core::fmt;
use core::hash::{Hash, Hasher};
use xxhash_rust::xxh3::Xxh3;

/// The XXH3-64 hash of all chunks added so far.
#[derive(Clone, Default)]
pub struct RunningChecksum(Box<Xxh3>);

impl RunningChecksum {
    /// Adds the next bytes.
    pub fn update(&mut self, piece: &[u8]) {
        self.0.update(piece);
    }

    /// The checksum of all bytes so far.
    pub fn value(&self) -> u64 {
        self.0.digest()
    }
}

impl fmt::Debug for RunningChecksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value().fmt(f)
    }
}

impl Hash for RunningChecksum {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.value().hash(state);
    }
}
