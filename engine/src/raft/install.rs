//! Snapshot installation on a follower that needs purged entries or has a damaged log: collects the chunks, and resets
//! the log when the snapshot is complete (§7).
//!
//! The bytes stay in memory until then. Snapshots at the same entry are identical on every member, so a new leader can
//! resume the transfer.
//! Next: `replicate` for the sender, `snapshot` for the effect on the log.

use super::message::{AppendOutcome, Body};
use super::role::Role;
use super::snapshot::{Incoming, Snapshot, SnapshotMeta};
use super::{Output, Raft};
use crate::ids::{LogIndex, NodeId};
use crate::limits;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

impl Raft {
    pub(super) fn on_snapshot(
        &mut self,
        from: NodeId,
        round: u64,
        meta: &SnapshotMeta,
        offset: u64,
        chunk: &Bytes,
        out: &mut Vec<Output>,
    ) {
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
        if let Some(at_least) = self.promises.damaged_to() {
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
        if self.promises.damaged_to().is_none() && self.log.matches(meta.last) {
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
        self.promises.on_installed();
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
}
