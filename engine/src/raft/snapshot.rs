//! Snapshots, which replace the purged beginning of the log (§7).
//!
//! Owns a snapshot's metadata; its bytes are opaque to Raft. The log is kept from the end of the previous snapshot,
//! which is the fallback if the newest is damaged. A follower gets these entries by normal replication. Earlier entries
//! are archived only while they hold live bodies; a member that is missing them fetches them (`engine::repair`).
//!
//! ```text
//!      last of the one before = base        last
//!  -----------------|------------------------|------------------>  log
//!   bodies, if any  |  to fall back on       |  to be applied
//!  <------------ in the snapshot's state --->|
//! ```
//!
//! Next: `install` for how a snapshot is installed, `replicate` for how it is sent.

use super::Raft;
use super::membership::Membership;
use super::message::LogPosition;
use crate::hlc::Hlc;
use crate::ids::{LogIndex, Term};
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// Which state a snapshot holds, and where the log continues.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub struct SnapshotMeta {
    /// The last entry that the state has applied.
    pub last: LogPosition,
    /// That entry's stamp.
    pub stamp: Hlc,
    /// The log is needed from the entry after this one on; at or before `last`.
    pub base: LogPosition,
    /// First index and term of each run of entries with equal terms, covering `base` to `last`.
    pub term_runs: Vec<(LogIndex, Term)>,
    /// The membership at `last`, and the entry that made it (0: the founding one).
    pub membership: (LogIndex, Membership),
    /// The size of the state, in bytes.
    pub bytes: u64,
    /// XXH3-64 of the state.
    pub checksum: u64,
}

impl SnapshotMeta {
    /// The term of an entry between `base` and `last`, both included.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index < self.base.index || index > self.last.index {
            return None;
        }
        let after = self.term_runs.partition_point(|(first, _)| *first <= index);
        Some(after.checked_sub(1).map_or(Term::ZERO, |run| self.term_runs[run].1))
    }

    /// Moves the base forward to `base`, if that is later and within the snapshot.
    pub(super) fn with_base(mut self, base: LogPosition) -> Self {
        if base.index > self.base.index && base.index <= self.last.index {
            let runs = self.term_runs.partition_point(|(first, _)| *first <= base.index);
            self.term_runs.drain(..runs.saturating_sub(1));
            self.base = base;
        }
        self
    }

    /// Whether the metadata is consistent.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.base.index <= self.last.index
            && self.last.index > LogIndex::ZERO
            && self.term_runs.is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1)
            && self.term_at(self.base.index) == Some(self.base.term)
            && self.term_at(self.last.index) == Some(self.last.term)
            && self.membership.0 <= self.last.index
            && self.membership.1.is_sound()
    }
}

/// A serialised state with its metadata.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Snapshot {
    /// Describes the state and its position in the log.
    pub meta: SnapshotMeta,
    /// The state: sessions and state machine, in their own encoding.
    pub bytes: Bytes,
}

/// The part of a persist that empties the log.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Reset {
    /// The last index of the snapshot that replaces the log. That snapshot was submitted for saving earlier, and
    /// becomes durable first.
    pub snapshot: LogIndex,
    /// The log is empty, and its next entry is the one after this.
    pub base: LogPosition,
}

impl Raft {
    /// A snapshot of the state that has applied everything up to `last`. The log is kept from the previous snapshot on,
    /// so that there is always a fallback.
    ///
    /// # Panics
    /// If `last` is not in the log.
    #[must_use]
    pub fn make_snapshot(&self, last: LogIndex, stamp: Hlc, bytes: Vec<u8>) -> Snapshot {
        let checksum = xxh3_64(&bytes);
        self.make_summed_snapshot(last, stamp, bytes, checksum)
    }

    /// Like [`make_snapshot`](Self::make_snapshot), with a precomputed XXH3-64: hashing gigabytes at once is slow.
    ///
    /// # Panics
    /// If `last` is not in the log.
    #[must_use]
    pub fn make_summed_snapshot(
        &self,
        last: LogIndex,
        stamp: Hlc,
        bytes: Vec<u8>,
        checksum: u64,
    ) -> Snapshot {
        let position = |index| {
            let term = self.log.term_at(index).expect("applied entries are in the log");
            LogPosition { term, index }
        };
        let before = self.snapshot.as_ref().map_or(self.log.base().index, |own| own.last.index);
        let base = position(before.min(last));
        let meta = SnapshotMeta {
            last: position(last),
            stamp,
            base,
            term_runs: self.log.term_runs_between(base.index, last),
            membership: self.log.memberships().at(last).clone(),
            bytes: bytes.len() as u64,
            checksum,
        };
        Snapshot { meta, bytes: Bytes::from(bytes) }
    }

    /// A local snapshot is durable: purges the log up to the previous snapshot, and returns its new first index.
    pub fn on_snapshot_saved(&mut self, meta: SnapshotMeta) -> LogIndex {
        let is_newer = self.snapshot.as_ref().is_none_or(|own| own.last < meta.last);
        if is_newer {
            self.log.purge(meta.base.index.next());
            self.snapshot = Some(meta);
        }
        self.log.base().index.next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn a_snapshot_tells_of_the_log_as_it_is_and_not_as_it_was() {
        let position = |term, index| LogPosition { term: Term(term), index: LogIndex(index) };
        let meta = SnapshotMeta {
            last: position(3, 64),
            stamp: Hlc(1),
            base: LogPosition::default(),
            term_runs: vec![
                (LogIndex(1), Term(1)),
                (LogIndex(30), Term(2)),
                (LogIndex(50), Term(3)),
            ],
            membership: (LogIndex::ZERO, Membership::default()),
            bytes: 0,
            checksum: 0,
        };
        let later = meta.clone().with_base(position(2, 36));
        assert_eq!(later.base, position(2, 36));
        assert_eq!(later.term_runs, [(LogIndex(30), Term(2)), (LogIndex(50), Term(3))]);
        assert_eq!(later.term_at(LogIndex(36)), Some(Term(2)));
        assert_eq!(
            later.clone().with_base(position(1, 5)),
            later,
            "the base never moves backwards"
        );
        assert_eq!(meta.with_base(position(3, 64)).term_runs, [(LogIndex(50), Term(3))]);
    }
}
