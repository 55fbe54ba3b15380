//! Log compaction (§7): describes a snapshot of this member's own state, and purges the log once it is saved.
//!
//! Next: `snapshot` for what is kept, `engine::snapshots` for when.

use super::Raft;
use super::snapshot::{Snapshot, SnapshotMeta};
use crate::hlc::Hlc;
use crate::ids::LogIndex;
use alloc::vec::Vec;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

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
        let before = self.snapshot.as_ref().map_or(self.log.base().index, |own| own.last.index);
        let base = self.position(before.min(last));
        let meta = SnapshotMeta {
            last: self.position(last),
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
