//! Snapshot installation on a follower that needs purged entries or has a damaged log: collects the chunks, and resets
//! the log when the snapshot is complete (§7).
//!
//! The bytes stay in memory until then. Snapshots at the same entry are identical on every member, so a new leader can
//! resume the transfer.
//! Next: `replicate` for the sender, `snapshot` for the effect on the log.

use super::message::{AppendOutcome, Body, LogPosition};
use super::role::Role;
use super::snapshot::{Snapshot, SnapshotMeta};
use super::{Output, Raft};
use crate::ids::{LogIndex, NodeId};
use crate::limits;
use crate::time::Micros;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// A partly received snapshot.
#[derive(Clone, Hash, Debug)]
pub(super) struct Incoming {
    meta: SnapshotMeta,
    bytes: Vec<u8>,
}

impl Incoming {
    fn new(meta: SnapshotMeta) -> Self {
        Self { meta, bytes: Vec::new() }
    }

    /// Whether `meta` describes this snapshot. The base is ignored: it may differ between leaders.
    fn is_of(&self, meta: &SnapshotMeta) -> bool {
        let identity = |meta: &SnapshotMeta| (meta.last, meta.bytes, meta.checksum);
        identity(&self.meta) == identity(meta)
    }

    /// Appends a chunk if it is the next one.
    fn take(&mut self, offset: u64, chunk: &[u8]) {
        let fits = (self.bytes.len() + chunk.len()) as u64 <= self.meta.bytes;
        if offset == self.bytes.len() as u64 && fits {
            self.bytes.extend_from_slice(chunk);
        }
    }
}

impl Raft {
    #[allow(clippy::too_many_arguments, reason = "the fields of one message, taken apart")]
    pub(super) fn on_snapshot(
        &mut self,
        from: NodeId,
        round: u64,
        meta: &SnapshotMeta,
        offset: u64,
        chunk: &Bytes,
        now: Micros,
        out: &mut Vec<Output>,
    ) {
        if !self.hear_leader(from, round, now, out) {
            return;
        }
        if !meta.is_sound() {
            return;
        }
        if meta.bytes > limits::SNAPSHOT_BYTES_MAX {
            return out
                .push(Output::SnapshotTooLarge { index: meta.last.index, bytes: meta.bytes });
        }
        if !self.needs(meta) {
            return self.catch_up_with(from, meta, out);
        }
        let mut incoming = match self.incoming.take() {
            Some(mut incoming) if incoming.is_of(meta) => {
                incoming.meta = meta.clone();
                incoming
            }
            Some(_) | None => Incoming::new(meta.clone()),
        };
        incoming.take(offset, chunk);
        if incoming.bytes.len() as u64 == meta.bytes {
            if xxh3_64(&incoming.bytes) == meta.checksum {
                return self.install(incoming, out);
            }
            // The leader's disk would return the same damaged bytes again, so ask for a newer snapshot.
            let at_least = meta.last.index.next();
            return self.respond_to_append(from, AppendOutcome::WantsSnapshot { at_least }, out);
        }
        let (standing, last) = (self.standing(), meta.last);
        let next_offset = incoming.bytes.len() as u64;
        self.incoming = Some(incoming);
        let body = Body::SnapshotResponse { round, standing, last, next_offset };
        self.send_after_hard_state(from, body, out);
    }

    /// Whether this member must install the snapshot.
    fn needs(&self, meta: &SnapshotMeta) -> bool {
        if let Some(at_least) = self.damaged_to {
            return meta.last.index >= at_least;
        }
        // Acknowledgements of this term must stay true: resetting the log to an earlier position would drop entries
        // that the leader counts on.
        if self.validated_index >= meta.base.index && self.log.last_index() >= meta.base.index {
            return false;
        }
        let is_newer = meta.last.index > self.commit_index;
        // Even an older snapshot is needed if the leader has purged the entries that our log needs next.
        let bridges_a_gap = self.log.last_index() < meta.base.index;
        (is_newer || bridges_a_gap) && !self.log.matches(meta.last)
    }

    /// §7: answers a snapshot that is not needed. If the log holds its last entry, that entry is committed.
    fn catch_up_with(&mut self, from: NodeId, meta: &SnapshotMeta, out: &mut Vec<Output>) {
        if self.damaged_to.is_none() && self.log.matches(meta.last) {
            self.commit_index = self.commit_index.max(meta.last.index);
            self.validated_index = self.validated_index.max(meta.last.index);
        }
        self.incoming = None;
        self.answer_append(from, out);
    }

    /// Resets the log to the snapshot's base. This member does not campaign until the log reaches the snapshot's last
    /// entry: see `vouched_position`.
    fn install(&mut self, incoming: Incoming, out: &mut Vec<Output>) {
        let Incoming { meta, bytes } = incoming;
        let base = meta.base;
        self.damaged_to = None;
        self.validated_index = base.index;
        if let Role::Follower(role) = &mut self.role {
            role.reported_index = LogIndex::ZERO;
        }
        match &self.snapshot {
            Some(own) if own.last >= meta.last => self.log.reset(&meta, own),
            Some(_) | None => {
                self.log.reset(&meta, &meta);
                self.commit_index = self.commit_index.max(meta.last.index);
                self.snapshot = Some(meta.clone());
                let bytes = Bytes::from(bytes);
                out.push(Output::Install(Box::new(Snapshot { meta, bytes })));
            }
        }
        self.note_growth();
    }

    /// Whether entries that this member vouched for are still missing after disk damage.
    ///
    /// A healing member accepts entries like any follower. It votes as if its log were intact and does not campaign, so
    /// any new leader has every entry that it helped to commit (Alagappan et al., "Protocol-Aware Recovery for
    /// Consensus-Based Storage", FAST 2018).
    #[must_use]
    pub fn is_healing(&self) -> bool {
        self.vouched > LogPosition::default()
    }

    /// The position that the log must reach to finish healing; 0 if this member is not healing.
    #[must_use]
    pub fn vouched(&self) -> LogPosition {
        self.vouched
    }

    /// Ends healing once the log is as up to date (§5.4.1) as before the damage. No committed entry is missing then:
    /// the last entry came from the leader of its term, and so, by log matching, did all of that leader's earlier
    /// entries. If the old log ended in the same term, this log is no shorter; if in an earlier term, that leader was
    /// elected with every entry committed by then.
    pub(super) fn note_growth(&mut self) {
        if self.log.last() >= self.vouched {
            self.vouched = LogPosition::default();
        }
    }

    /// Marks the log as damaged. This member requests a snapshot that covers all it vouched for, and neither leads nor
    /// accepts entries until it is installed.
    pub fn request_snapshot(&mut self) {
        self.damaged_to = Some(self.log.last_index());
    }
}
