//! Snapshot installation on a follower that needs purged entries or has a damaged log: takes the chunks in order, and
//! resets the log when the snapshot is complete (§7).
//!
//! In a replica each chunk goes on to a file as a [`SnapshotWrite`]. A caller that drives Raft itself gets the whole
//! snapshot in an [`Output::Install`]. Snapshots at the same entry are identical on every member, so a new leader can
//! resume the transfer.
//! Next: `replicate` for the sender, `snapshot` for the effect on the log.

use super::message::{AppendOutcome, Body};
use super::receiving::{Receiving, Sink, State};
use super::role::Role;
use super::snapshot::{SnapshotMeta, SnapshotWrite};
use super::{Output, Raft};
use crate::ids::{LogIndex, NodeId};
use crate::limits;
use crate::probes;
use alloc::vec::Vec;
use bytes::Bytes;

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
        if !meta.is_sound() || !self.agrees_with_snapshot(meta) {
            return;
        }
        if matches!(self.receiving.sink, Sink::Memory(_)) && meta.bytes > limits::SNAPSHOT_BYTES_MAX
        {
            return out
                .push(Output::SnapshotTooLarge { index: meta.last.index, bytes: meta.bytes });
        }
        if !self.needs(meta) {
            return self.catch_up_with(from, meta, out);
        }
        let incoming = self.receiving.take(meta, offset, chunk);
        if incoming.received < meta.bytes {
            incoming.unanswered = incoming.unanswered.max(Some((self.term, round)));
            return self.answer_chunks(out);
        }
        if incoming.checksum.value() == meta.checksum {
            return self.install(meta, out);
        }
        self.receiving.abandon();
        // The leader's disk would return the same damaged bytes again, so ask for a newer snapshot.
        let at_least = meta.last.index.next();
        self.respond_to_append(from, AppendOutcome::WantsSnapshot { at_least }, out);
    }

    /// Acknowledges the chunks that have arrived, unless the disk is behind.
    fn answer_chunks(&mut self, out: &mut Vec<Output>) {
        let Receiving { incoming: Some(incoming), is_disk_behind: false, .. } = &mut self.receiving
        else {
            return;
        };
        let (last, next_offset) = (incoming.meta.last, incoming.received);
        // A round counts only in its own term.
        if let Some((_, round)) = incoming.unanswered.take().filter(|(term, _)| *term == self.term)
            && let Some(leader) = self.leader()
        {
            let standing = self.standing();
            let body = Body::SnapshotResponse { round, standing, last, next_offset };
            self.send_after_hard_state(leader, body, out);
        }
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
            probes::SNAPSHOT_NOT_NEEDED.hit();
            self.commit_index = self.commit_index.max(meta.last.index);
            self.validated_index = self.validated_index.max(meta.last.index);
        }
        self.receiving.abandon();
        self.answer_append(from, out);
    }

    /// Resets the log to the snapshot's base. This member does not campaign until the log reaches the snapshot's last
    /// entry: see `vouched_position`.
    fn install(&mut self, meta: &SnapshotMeta, out: &mut Vec<Output>) {
        self.promises.on_installed();
        self.validated_index = meta.base.index;
        self.deferred_base = None;
        if let Role::Follower(role) = &mut self.role {
            role.reported_index = LogIndex::ZERO;
        }
        match self.snapshot.as_ref().filter(|_| self.receiving.state != State::Lost) {
            Some(own) if own.last >= meta.last => {
                self.log.reset(meta, own);
                self.receiving.abandon();
            }
            Some(_) | None => {
                self.log.reset(meta, meta);
                self.commit_index = self.commit_index.max(meta.last.index);
                self.snapshot = Some(meta.clone());
                self.receiving.finish(meta, out);
            }
        }
        self.note_growth();
    }
}

/// For a caller that streams snapshots to files.
impl Raft {
    /// From now on chunks come out of [`take_received`](Self::take_received).
    pub(crate) fn stream_snapshots(&mut self) {
        self.receiving.sink = Sink::File(Vec::new());
    }

    /// The writes since the last call. After a `Finish` the caller restores the state of the newest snapshot, and
    /// reports how that ended.
    #[inline]
    pub(crate) fn take_received(&mut self) -> Option<Vec<SnapshotWrite>> {
        match &mut self.receiving.sink {
            Sink::File(writes) if !writes.is_empty() => Some(core::mem::take(writes)),
            Sink::File(_) | Sink::Memory(_) => None,
        }
    }

    /// Whether a part of a snapshot has arrived.
    pub(crate) fn is_receiving(&self) -> bool {
        self.receiving.incoming.is_some()
    }

    /// Once a turn: acknowledges what has waited for the disk, and gives up a snapshot that a later leader has made
    /// needless.
    pub(crate) fn continue_receiving(&mut self, is_disk_behind: bool, out: &mut Vec<Output>) {
        self.receiving.is_disk_behind = is_disk_behind;
        let Some(incoming) = &self.receiving.incoming else { return };
        if self.is_leader() || !self.needs(&incoming.meta) {
            self.receiving.abandon();
        }
        self.answer_chunks(out);
    }

    /// The state of the newest snapshot is restored.
    pub(crate) fn on_restored(&mut self) {
        self.receiving.state = State::Present;
    }

    /// The newest snapshot cannot be read back, and the state before it is gone: asks for one that is no older.
    pub(crate) fn on_restore_failed(&mut self) {
        self.receiving.state = State::Lost;
        self.request_snapshot();
    }
}
