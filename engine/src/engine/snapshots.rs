//! When snapshots are taken, and how they are restored (§7).
//!
//! Owns the schedule. A snapshot is serialised one slice per turn while entries continue to be applied, yet holds the
//! state as of the entry at which it began. Never writes a file.
//!
//! Next: `snapshot_state` for the layout, `raft::snapshot` for the metadata, `storage` for the file.

use super::referenced::ArchiveChanges;
use super::{Effect, Effects, Engine, Event};
use crate::agreement::Agreement;
use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::LogIndex;
use crate::limits::Limits;
use crate::raft::{Snapshot, SnapshotMeta};
use crate::session::Sessions;
use crate::snapshot_state::{Parts, encode_agreed, split};
use crate::state_machine::{RestoreError, StateMachine};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use xxhash_rust::xxh3::Xxh3;

/// The most snapshot bytes serialised per turn: 0.5 to 2 ms of work. A smaller snapshot chunk size lowers the limit.
const SLICE_BYTES_MAX: usize = 128 * 1024;

/// The state that schedules snapshots.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// Bytes of entries applied since the newest snapshot.
    applied_bytes: u64,
    /// The size of the newest snapshot.
    newest_bytes: u64,
    /// The snapshot being serialised.
    writing: Option<Writing>,
    /// The snapshot being saved to disk.
    saving: Option<SnapshotMeta>,
    /// A snapshot that covers this entry was requested.
    wanted: Option<LogIndex>,
    /// The log's new first index, until the store is told to purge.
    purge: Option<LogIndex>,
}

/// A partly serialised snapshot.
struct Writing {
    /// The last entry in the snapshot.
    last: LogIndex,
    stamp: Hlc,
    bytes: Vec<u8>,
    /// The encoded agreement, which follows the state machine.
    agreed: Vec<u8>,
    /// The offset of the agreement and the sessions; set once the state machine is complete.
    sessions_start: Option<usize>,
    /// The running checksum of `bytes`: hashing them all at once would take too long for one turn.
    checksum: Box<Xxh3>,
}

impl core::fmt::Debug for Writing {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let Self { last, bytes, .. } = self;
        let bytes = bytes.len();
        f.debug_struct("Writing").field("last", last).field("bytes", &bytes).finish_non_exhaustive()
    }
}

impl Snapshots {
    /// Whether a slice is to be written with the next turn.
    pub(super) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Whether the last snapshot is saved and its purge is done.
    pub(super) fn is_idle(&self) -> bool {
        self.writing.is_none() && self.saving.is_none() && self.purge.is_none()
    }

    pub(super) fn recovered(snapshot: Option<&Snapshot>) -> Self {
        let newest_bytes = snapshot.map_or(0, |snapshot| snapshot.meta.bytes);
        Self { newest_bytes, ..Self::default() }
    }

    pub(super) fn on_applied(&mut self, bytes: usize) {
        self.applied_bytes += bytes as u64;
    }

    /// The size of the newest snapshot.
    pub(super) fn newest_bytes(&self) -> u64 {
        self.newest_bytes
    }

    pub(super) fn want(&mut self, at_least: LogIndex) {
        self.wanted = Some(self.wanted.map_or(at_least, |wanted| wanted.max(at_least)));
    }

    /// Bytes of entries between two snapshots. At least the size of a snapshot, so that snapshots cost no more to write
    /// than the entries did.
    pub(super) fn interval_bytes(&self, limits: &Limits) -> u64 {
        limits.snapshot_log_bytes.max(self.newest_bytes)
    }

    fn is_due(&self, applied_index: LogIndex, limits: &Limits) -> bool {
        let is_worth_it = self.applied_bytes >= self.interval_bytes(limits);
        is_worth_it || self.wanted.is_some_and(|wanted| wanted <= applied_index)
    }
}

impl<S: StateMachine> Engine<S> {
    /// Takes a snapshot if one is due, and purges the entries that the last one made obsolete.
    pub(super) fn keep_snapshots(&mut self, effects: &mut Effects<S>) {
        let newest = self.snapshot_index();
        let is_new = self.applied_index > newest;
        // Applied entries that are not durable here would be missing from the log after a crash.
        let is_durable = self.applied_index <= self.raft.durable_index();
        if is_new
            && is_durable
            && self.is_at_rest()
            && self.snapshots.saving.is_none()
            && self.snapshots.writing.is_none()
            && self.is_snapshot_due(newest)
        {
            self.begin_snapshot();
        }
        self.write_snapshot(effects);
        let is_pinned = self.backups.is_any();
        if let Some(first) = self.snapshots.purge.take_if(|_| !is_pinned) {
            let before = self.live.base().next();
            let ArchiveChanges { keep, release } = self.pass_live(first);
            self.give_up_missing(before..first, &keep, &release);
            effects.push(Effect::Purge { first, keep, release });
            if self.raft.is_leader() {
                self.relocation.begin(2 * self.snapshots.interval_bytes(&self.limits));
            }
        }
    }

    /// The last entry in the newest snapshot; 0 without one.
    pub(super) fn snapshot_index(&self) -> LogIndex {
        self.raft.snapshot().map_or(LogIndex::ZERO, |meta| meta.last.index)
    }

    /// Whether the store has yet to be told of a purge.
    pub(super) fn is_purge_due(&self) -> bool {
        self.snapshots.purge.is_some()
    }

    /// A backup overrides the schedule: it needs a snapshot when it begins, and forbids another while it runs.
    fn is_snapshot_due(&self, newest: LogIndex) -> bool {
        let by_backup = self.backups.wants_snapshot(newest);
        by_backup.unwrap_or_else(|| self.snapshots.is_due(self.applied_index, &self.limits))
    }

    /// Begins a snapshot of the current state. Its first slice is written before another entry is applied.
    fn begin_snapshot(&mut self) {
        self.machine.begin_snapshot();
        self.sessions.begin_snapshot(S::write_reply);
        self.snapshots.applied_bytes = 0;
        self.snapshots.wanted = None;
        let shortage = encoding::encode(&self.space.shortage);
        let mut checksum = Box::new(Xxh3::new());
        checksum.update(&shortage);
        // A snapshot is usually a little larger than the last one, and growing the buffer would briefly double its
        // memory.
        let expected = self.snapshots.newest_bytes + self.snapshots.newest_bytes / 8;
        let mut bytes =
            Vec::with_capacity(usize::try_from(expected).unwrap_or(0) + SLICE_BYTES_MAX);
        bytes.extend_from_slice(&shortage);
        let verified_since = self.verified_senders().since;
        let agreed =
            encode_agreed(self.agreement(), &self.stamping.bounds, self.access(), verified_since);
        let (last, stamp) = (self.applied_index, self.applied_stamp);
        self.snapshots.writing =
            Some(Writing { last, stamp, bytes, agreed, sessions_start: None, checksum });
    }

    /// Writes the next slice; after the last the snapshot goes to the disk.
    fn write_snapshot(&mut self, effects: &mut Effects<S>) {
        let Some(writing) = &mut self.snapshots.writing else { return };
        let slice_bytes = SLICE_BYTES_MAX.min(self.limits.snapshot_chunk_bytes_max);
        let start = writing.bytes.len();
        if writing.sessions_start.is_none()
            && self.machine.snapshot_piece(slice_bytes, &mut writing.bytes)
        {
            writing.sessions_start = Some(writing.bytes.len());
            writing.bytes.extend_from_slice(&writing.agreed);
        }
        let left = slice_bytes.saturating_sub(writing.bytes.len() - start);
        let sessions_start = writing.sessions_start.filter(|_| left > 0);
        let is_whole = sessions_start.is_some_and(|start| {
            let is_whole = self.sessions.snapshot_piece(left, &mut writing.bytes);
            let len = (writing.bytes.len() - start) as u64;
            if is_whole {
                writing.bytes.extend_from_slice(&len.to_le_bytes());
            }
            is_whole
        });
        writing.checksum.update(&writing.bytes[start..]);
        if is_whole && let Some(writing) = self.snapshots.writing.take() {
            let Writing { last, stamp, bytes, checksum, .. } = writing;
            let checksum = checksum.digest();
            let snapshot = self.raft.make_summed_snapshot(last, stamp, bytes, checksum);
            self.snapshots.newest_bytes = snapshot.meta.bytes;
            self.snapshots.saving = Some(snapshot.meta.clone());
            effects.push(Effect::SaveSnapshot(Box::new(snapshot)));
        }
    }

    /// A snapshot is durable: schedules a purge up to the previous one, which keeps entries with live bodies. Ignores a
    /// leader's snapshot, whose installation has already reset the log.
    pub(super) fn on_snapshot_saved(&mut self, index: LogIndex) {
        if let Some(meta) = self.snapshots.saving.take_if(|meta| meta.last.index == index) {
            self.snapshots.purge = Some(self.raft.on_snapshot_saved(meta));
        }
    }

    /// Saves the leader's complete snapshot, and restores the state from it.
    #[cold]
    pub(super) fn install(&mut self, snapshot: Snapshot, effects: &mut Effects<S>) {
        let SnapshotMeta { last, stamp, .. } = snapshot.meta;
        effects.push(Effect::SaveSnapshot(Box::new(snapshot.clone())));
        let wanted = self.snapshots.wanted;
        self.snapshots = Snapshots { wanted, ..Snapshots::recovered(Some(&snapshot)) };
        self.applying.abandon();
        self.abandon_bodies(effects);
        self.abandon_backup(effects);
        self.repair.begin_anew();
        if let Err(error) = self.restore(last.index, &snapshot.bytes, &mut |_| ()) {
            let index = last.index;
            let reason = format!("the leader's snapshot of entry {index} cannot be used: {error}");
            return self.fail(reason, effects);
        }
        self.applied_index = last.index;
        self.applied_stamp = stamp;
        let (index, term, hlc) = (last.index, last.term, stamp);
        effects.push(Effect::Event(Event::Installed { index, term, hlc }));
    }

    /// Restores the state after entry `index` from a snapshot. Calls `tell` with the number of bytes restored so far.
    pub(super) fn restore(
        &mut self,
        index: LogIndex,
        bytes: &[u8],
        tell: &mut dyn FnMut(usize),
    ) -> Result<(), RestoreError> {
        let parts = split(bytes)?;
        let Parts { sessions, shortage, agreement, stamp_bounds, machine, .. } = parts;
        // The machine goes first: it distinguishes a newer version from damage, and the replies share its version.
        self.machine.restore_telling(machine, tell)?;
        let agreement = agreement.unwrap_or_else(|| Agreement::of_release(&self.limits));
        let mut limits = self.limits.clone();
        agreement.settings.apply(&mut limits);
        self.sessions = Sessions::restore(&limits, sessions, S::read_reply)?;
        self.take_agreement(index, agreement);
        self.space.shortage = shortage;
        self.stamping.bounds = stamp_bounds;
        self.restore_access(parts.access, parts.verified_since);
        tell(bytes.len());
        Ok(())
    }

    /// The stamp of the newest entry that is known here, in the log or in a snapshot.
    pub(super) fn newest_stamp(&self) -> Hlc {
        self.raft.last_stamp().max(self.applied_stamp)
    }
}
