//! Log compaction (§7): describes a snapshot of this member's own state, and purges the log once it is saved.
//!
//! Next: `snapshot` for what is kept, `engine::snapshots` for when.

use super::Raft;
use super::progress::Flow;
use super::role::Role;
use super::sending::Sending;
use super::snapshot::{Snapshot, SnapshotMeta};
use crate::hlc::Hlc;
use crate::ids::{LogIndex, LogPosition, Term};
use crate::time::Micros;
use alloc::vec::Vec;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// Nothing is kept for a follower that has been silent for this long.
const JOINER_PATIENCE: Micros = Micros::from_secs(60);

/// The most terms that a snapshot lists up to its base.
const EARLIER_TERMS_MAX: usize = 64;

/// What a follower needs until it has caught up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Joiner {
    /// The entries after this one.
    pub(crate) needs_after: LogIndex,
    /// The snapshot that it is getting.
    pub(crate) snapshot: Option<LogIndex>,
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
        let meta = self.describe_snapshot(last, stamp);
        let meta = SnapshotMeta { bytes: bytes.len() as u64, checksum, ..meta };
        Snapshot { meta, bytes: Bytes::from(bytes) }
    }

    /// The description of such a snapshot, without size and checksum.
    pub(crate) fn describe_snapshot(&self, last: LogIndex, stamp: Hlc) -> SnapshotMeta {
        let before = self.snapshot.as_ref().map_or(self.log.base().index, |own| own.last.index);
        let base = self.position(before.min(last));
        crate::probes::Probe("a node takes a snapshot without knowing the initial members")
            .hit_if(self.log.memberships().at(last).1.members().is_empty());
        SnapshotMeta {
            last: self.position(last),
            stamp,
            base,
            term_runs: self.term_history(base, last),
            membership: self.log.memberships().at(last).clone(),
            bytes: 0,
            checksum: 0,
        }
    }

    /// The term runs from `base` to `last`, after those of the previous snapshot. The earlier ones show which stranded
    /// records are committed.
    fn term_history(&self, base: LogPosition, last: LogIndex) -> Vec<(LogIndex, Term)> {
        let runs = self.log.term_runs_between(base.index, last);
        let Some(previous) = self.snapshot.as_ref().filter(|it| it.last == base) else {
            return runs;
        };
        let earlier = previous.term_runs.iter().copied().rev().take(EARLIER_TERMS_MAX).rev();
        earlier.chain(runs.into_iter().filter(|(_, term)| *term > base.term)).collect()
    }

    /// A local snapshot is durable: purges the log up to the previous snapshot, and returns its new first index.
    pub fn on_snapshot_saved(&mut self, meta: SnapshotMeta) -> LogIndex {
        self.adopt_snapshot(meta);
        self.purge(None)
    }

    /// A local snapshot is durable. The log is to be [purged](Self::purge) next.
    pub(crate) fn adopt_snapshot(&mut self, meta: SnapshotMeta) {
        if self.snapshot.as_ref().is_none_or(|own| own.last < meta.last) {
            self.deferred_base = Some(meta.base.index);
            self.snapshot = Some(meta);
        }
    }

    /// Purges the log up to the previous snapshot, but keeps the entries after `kept_after`. Returns its first index.
    pub(crate) fn purge(&mut self, kept_after: Option<LogIndex>) -> LogIndex {
        if let Some(base) = self.deferred_base {
            self.log.purge(kept_after.map_or(base, |kept| kept.min(base)).next());
            self.deferred_base.take_if(|base| *base <= self.log.base().index);
        }
        self.log.base().index.next()
    }

    /// Where the log would begin if no entries had been kept for a follower.
    pub(crate) fn deferred_base(&self) -> Option<LogIndex> {
        self.deferred_base
    }

    /// The followers that are getting a snapshot or the entries after one, and have not fallen silent.
    pub(crate) fn joiners(&self, now: Micros) -> impl Iterator<Item = Joiner> {
        let followers = match &self.role {
            Role::Leader(role) => &role.followers[..],
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => &[],
        };
        let all = followers.iter().map(|(_, progress)| progress);
        all.filter(move |it| it.is_joining && it.is_near(JOINER_PATIENCE, now)).map(|progress| {
            match &progress.flow {
                Flow::Snapshot(Sending { meta, .. }) => {
                    Joiner { needs_after: meta.base.index, snapshot: Some(meta.last.index) }
                }
                Flow::Probe | Flow::Replicate(_) => {
                    Joiner { needs_after: progress.match_index, snapshot: None }
                }
            }
        })
    }
}
