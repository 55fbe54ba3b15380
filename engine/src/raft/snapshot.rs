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
//! Next: `compact` for how a snapshot is made, `install` for how it is installed, `replicate` for how it is sent.

use super::log_outline::LogOutline;
use super::membership::Membership;
use crate::hlc::Hlc;
use crate::ids::{LogIndex, LogPosition, Term, term_in_runs};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use bytes::Bytes;

/// Which state a snapshot holds, and where the log continues.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub struct SnapshotMeta {
    /// The last entry that the state has applied.
    pub last: LogPosition,
    /// That entry's stamp.
    pub stamp: Hlc,
    /// The log is needed from the entry after this one on; at or before `last`.
    pub base: LogPosition,
    /// First index and term of each run of entries with equal terms, covering at least `base` to `last`.
    pub term_runs: Vec<(LogIndex, Term)>,
    /// The membership at `last`, and the entry that made it (0: the founding one, which is empty if its author did not
    /// know it).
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
        Some(term_in_runs(&self.term_runs, index))
    }

    /// The outline of the committed log that the snapshot stands for.
    pub(crate) fn outline(&self) -> LogOutline {
        let mut outline = LogOutline::default();
        outline.insert_runs(&self.term_runs, self.last.index);
        outline.note_committed(self.last.index);
        outline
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

/// A step in writing a snapshot's file, whether the state is this member's own or comes from the leader.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum SnapshotWrite {
    /// Begins a file; none is unfinished. Size and checksum of the description do not count.
    Begin(Box<SnapshotMeta>),
    /// The next bytes of the state.
    Append(Bytes),
    /// The state is complete: make the file durable.
    Finish { checksum: u64 },
    /// Drops the unfinished file.
    Abandon,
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
