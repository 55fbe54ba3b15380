//! When snapshots are taken (§7).
//!
//! Owns the schedule. A snapshot is serialised in slices, at most one per turn, while entries continue to be applied,
//! yet holds the state as of the entry at which it began. Its pieces go to the store as they fill, and no faster than the
//! disk takes them. Never writes a file.
//!
//! Next: `pace` for the time between slices, `snapshot_state` for the layout, `raft::snapshot` for the metadata,
//! `storage` for the file, `install` for restoring a snapshot.

use super::kept_log::LogSizes;
use super::pace::Pace;
use super::referenced::ArchiveChanges;
use super::snapshot_deferral::{self, LogGrowth};
use super::{Effect, Effects, Engine};
use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::LogIndex;
use crate::limits::Limits;
use crate::limits::bounds::{SNAPSHOT_BYTES_PER_TURN, SNAPSHOT_UNWRITTEN_BYTES_MAX};
use crate::raft::{Snapshot, SnapshotMeta, SnapshotWrite};
use crate::record::checksum::RunningChecksum;
use crate::session::Sessions;
use crate::state_machine::StateMachine;
use crate::state_machine::snapshot_state::encode_agreement_section;
use crate::time::Micros;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

/// The state that schedules snapshots.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// The total size of the entries applied since the newest snapshot.
    applied_bytes: u64,
    /// The size of the newest snapshot.
    newest_bytes: u64,
    /// Whether the state machine is getting ready for a snapshot. No entry is applied meanwhile.
    pub(super) is_preparing: bool,
    /// The snapshot being serialised.
    writing: Option<SnapshotInProgress>,
    /// The snapshot being saved to disk.
    saving: Option<SnapshotMeta>,
    /// If a snapshot was explicitly requested: the entry that it must cover.
    wanted: Option<LogIndex>,
    /// The snapshots before this entry are of an earlier version of a machine that migrates.
    pub(super) migrated_at: LogIndex,
    /// The log's new first index, while a purge up to it is pending.
    purge: Option<LogIndex>,
    pub(super) log_sizes: LogSizes,
    sink: SnapshotSink,
    /// Whether too many snapshot bytes are queued for writing, so that serialising must pause.
    is_disk_behind: bool,
    pub(super) pace: Pace,
    /// Set if the last snapshot was discarded.
    pub(super) discarded: Option<DiscardedSnapshot>,
}

/// The shortest time between a discarded snapshot and the next attempt.
const RETRY_DELAY: Micros = Micros::from_secs(5);

/// A snapshot that the state machine could not read back. The log stays instead.
#[derive(Debug)]
pub(super) struct DiscardedSnapshot {
    pub(super) error: String,
    index: LogIndex,
    retry_at: Micros,
}

/// A reason to capture the state between two entries.
#[derive(Clone, Copy, Debug)]
enum Capture {
    Digest,
    Snapshot,
    Checkpoint,
}

/// A partly serialised snapshot.
#[derive(Debug)]
struct SnapshotInProgress {
    /// The snapshot's metadata. Its `bytes` field counts only the chunks that were already output.
    meta: SnapshotMeta,
    /// Serialised bytes that are not output yet.
    piece: Vec<u8>,
    /// The encoded cluster-wide state (agreement, users, timeline), written after the state machine's section.
    agreed: Vec<u8>,
    /// The offset at which the agreement and session sections begin; set once the state machine is fully serialised.
    sessions_start: Option<u64>,
    checksum: RunningChecksum,
    has_begun: bool,
    /// Whether a follower, a backup or a full disk waits for it.
    is_awaited: bool,
    /// Whether the output is discarded. Serialising still runs to the end, because the state machine frees its snapshot
    /// data only with the last chunk.
    is_abandoned: bool,
}

impl SnapshotInProgress {
    fn len(&self) -> u64 {
        self.meta.bytes + self.piece.len() as u64
    }

    /// Serialises about `slice_bytes` more bytes, and returns whether the snapshot is complete.
    fn serialise<S: StateMachine>(
        &mut self,
        machine: &mut S,
        sessions: &mut Sessions<S::Reply>,
        slice_bytes: usize,
    ) -> bool {
        self.has_begun = true;
        let start = self.piece.len();
        if self.sessions_start.is_none() && machine.snapshot_piece(slice_bytes, &mut self.piece) {
            self.sessions_start = Some(self.len());
            self.piece.extend_from_slice(&self.agreed);
        }
        let left = slice_bytes.saturating_sub(self.piece.len() - start);
        let Some(sessions_start) = self.sessions_start.filter(|_| left > 0) else { return false };
        let is_whole = sessions.snapshot_piece(left, &mut self.piece);
        if is_whole {
            let len = self.len() - sessions_start;
            self.piece.extend_from_slice(&len.to_le_bytes());
        }
        is_whole
    }
}

/// The destination of snapshot bytes: either streamed to a replica's store in chunks, or buffered for one
/// `Effect::SaveSnapshot`.
#[derive(Debug, Default)]
struct SnapshotSink {
    is_streaming: bool,
    writes: Vec<SnapshotWrite>,
    whole: Vec<u8>,
}

impl SnapshotSink {
    fn push(&mut self, write: SnapshotWrite) {
        match write {
            _ if self.is_streaming => self.writes.push(write),
            SnapshotWrite::Append(piece) => self.whole.extend_from_slice(&piece),
            SnapshotWrite::Begin(_) | SnapshotWrite::Abandon => self.whole = Vec::new(),
            SnapshotWrite::Finish { .. } => {}
        }
    }

    /// Ends the snapshot. Returns it if it was buffered in memory, and `None` if it was streamed.
    fn finish(&mut self, meta: &SnapshotMeta) -> Option<Box<Snapshot>> {
        self.push(SnapshotWrite::Finish { checksum: meta.checksum });
        let bytes = Bytes::from(core::mem::take(&mut self.whole));
        (!self.is_streaming).then(|| Box::new(Snapshot { meta: meta.clone(), bytes }))
    }
}

impl Snapshots {
    /// Whether the next turn should serialise more of the snapshot. The first slice does not wait for a slow disk,
    /// because it must be serialised before another entry is applied.
    pub(super) fn is_writing(&self) -> bool {
        self.writing.as_ref().is_some_and(|it| !self.is_disk_behind || !it.has_begun)
    }

    pub(super) fn is_disk_behind(&self) -> bool {
        self.is_disk_behind
    }

    /// Abandons the snapshot that this member is writing, because a snapshot from the leader needs the single temporary
    /// file. The local snapshot is retaken if the leader's is not installed.
    fn abandon_local_snapshot(&mut self) {
        if let Some(writing) = self.writing.as_mut().filter(|writing| !writing.is_abandoned) {
            writing.is_abandoned = true;
            let last = writing.meta.last.index;
            self.sink.push(SnapshotWrite::Abandon);
            self.request_snapshot_covering(last);
        }
    }

    /// Resets the snapshot schedule, because the leader's snapshot replaces the state.
    pub(super) fn on_installed(&mut self, meta: &SnapshotMeta) {
        let (wanted, sink) = (self.wanted, core::mem::take(&mut self.sink));
        *self = Self { wanted, sink, newest_bytes: meta.bytes, ..Self::default() };
    }

    /// Whether no snapshot is being written or saved, and no log purge is pending.
    pub(super) fn is_idle(&self) -> bool {
        self.writing.is_none() && self.saving.is_none() && self.purge.is_none()
    }

    pub(super) fn from_recovered(snapshot: Option<&Snapshot>) -> Self {
        let newest_bytes = snapshot.map_or(0, |snapshot| snapshot.meta.bytes);
        Self { newest_bytes, ..Self::default() }
    }

    pub(super) fn on_applied(&mut self, bytes: usize) {
        self.applied_bytes += bytes as u64;
        self.pace.on_applied(bytes);
    }

    /// The last entry of the snapshot that was begun last, and the size of the entries applied since. `saved` is the
    /// last entry of the newest durable one.
    pub(super) fn schedule(&self, saved: LogIndex) -> (LogIndex, u64) {
        let unsaved = self.writing.as_ref().map(|it| &it.meta).or(self.saving.as_ref());
        (unsaved.map_or(saved, |meta| meta.last.index), self.applied_bytes)
    }

    /// After a restart: goes on with a [`schedule`](Self::schedule), and repeats a snapshot that was not saved.
    pub(super) fn resume_schedule(
        &mut self,
        (begun, applied_bytes): (LogIndex, u64),
        saved: LogIndex,
    ) {
        if begun >= saved {
            self.applied_bytes = applied_bytes;
        }
        if begun > saved {
            self.request_snapshot_covering(begun);
        }
    }

    /// The size of the newest snapshot.
    pub(super) fn newest_bytes(&self) -> u64 {
        self.newest_bytes
    }

    pub(super) fn request_snapshot_covering(&mut self, at_least: LogIndex) {
        self.wanted = Some(self.wanted.map_or(at_least, |wanted| wanted.max(at_least)));
    }

    /// How many bytes of entries are applied between two snapshots. At least the size of a snapshot, so that writing
    /// snapshots costs no more than writing the entries.
    pub(super) fn interval_bytes(&self, limits: &Limits) -> u64 {
        limits.snapshot_log_bytes.max(self.newest_bytes)
    }

    /// The same if each snapshot is deferred as long as possible.
    pub(super) fn interval_bytes_max(&self, limits: &Limits) -> u64 {
        self.interval_bytes(limits).max(snapshot_deferral::log_bytes_max(limits, self.newest_bytes))
    }
}

impl<S: StateMachine> Engine<S> {
    /// Takes a snapshot, a digest or a checkpoint if one is due, and purges the entries that the last snapshot made
    /// obsolete.
    pub(super) fn maintain_snapshots(&mut self, effects: &mut Effects<S>) {
        self.snapshots.is_preparing = false;
        let mut is_slice_due =
            self.snapshots.pace.on_turn(self.turned_at) || self.is_slice_urgent();
        if let Some(capture) = self.next_capture() {
            let is_prepared = self.machine.detached_mut().is_none_or(|it| it.is_drained());
            self.snapshots.is_preparing = !(is_prepared && self.continue_checkpoint());
            if !self.snapshots.is_preparing {
                // The first slice is serialised before another entry is applied.
                is_slice_due = true;
                match capture {
                    Capture::Digest => self.begin_digest(),
                    Capture::Snapshot => self.begin_snapshot(),
                    Capture::Checkpoint => {}
                }
            }
        }
        if is_slice_due {
            self.write_snapshot(effects);
            self.continue_digest(effects);
        }
        if let Some(base) = self.raft.deferred_base()
            && self.log_retention_index().is_none_or(|kept| kept >= base)
        {
            self.snapshots.purge = Some(self.raft.purge(None));
        }
        self.purge_log(effects);
    }

    /// Whether something waits for the snapshot or digest in progress, so that it is not paced.
    fn is_slice_urgent(&self) -> bool {
        let Snapshots { writing, wanted, .. } = &self.snapshots;
        writing.as_ref().is_some_and(|it| it.is_awaited || it.is_abandoned)
            || wanted.is_some()
            || self.backups.is_in_progress()
            || self.is_installing()
    }

    /// When the next slice of a snapshot or a digest is due, if one is in progress.
    pub(super) fn next_slice_at(&self) -> Option<Micros> {
        (self.snapshots.is_writing() || self.checks.is_hashing()).then(|| {
            if self.is_slice_urgent() { Micros::ZERO } else { self.snapshots.pace.deadline() }
        })
    }

    /// What to begin at the applied entry. The machine serialises its state for one reader at a time.
    fn next_capture(&mut self) -> Option<Capture> {
        let is_free = self.snapshots.writing.is_none() && !self.checks.is_hashing();
        self.checks.is_due &= is_free && self.may_begin_snapshot();
        // Applied entries that are not durable here would be missing from the log after a crash.
        let is_durable = self.applied_index <= self.raft.durable_index();
        if self.checks.is_due {
            return (is_durable || self.machine.checkpointing().is_none())
                .then_some(Capture::Digest);
        }
        if !is_durable || !self.may_begin_snapshot() {
            return None;
        }
        let newest = self.snapshot_index();
        let has_file = !self.raft.is_receiving() && self.snapshots.saving.is_none();
        if self.applied_index > newest && is_free && has_file && self.is_snapshot_due(newest) {
            return Some(Capture::Snapshot);
        }
        self.is_checkpoint_due().then_some(Capture::Checkpoint)
    }

    /// Does one turn's worth of the pending log purge, unless a backup in progress needs the entries.
    fn purge_log(&mut self, effects: &mut Effects<S>) {
        let Some(goal) = self.snapshots.purge.filter(|_| !self.backups.is_in_progress()) else {
            return self.live.abandon_purge();
        };
        // Postpone the purge: unsent responses may need message bodies that no cached reply protects from deletion any
        // more.
        if self.applying.has_responses() {
            return;
        }
        let before = self.live.log_base_index().next();
        let Some(ArchiveChanges { keep, release }) = self.continue_purge(goal) else { return };
        let first = self.live.log_base_index().next().min(goal);
        self.forget_purged_missing_entries(before..first, &keep, &release);
        effects.push(Effect::Purge { first, keep, release });
        if !self.live.is_purging() {
            self.snapshots.purge = None;
            if self.raft.is_leader() {
                self.relocation.begin(2 * self.snapshots.interval_bytes_max(&self.limits));
            }
        }
    }

    /// The last entry in the newest snapshot; 0 without one.
    pub(super) fn snapshot_index(&self) -> LogIndex {
        self.raft.snapshot().map_or(LogIndex::ZERO, |meta| meta.last.index)
    }

    /// Whether a log purge is scheduled and not yet fully passed to the store.
    pub(super) fn is_purge_due(&self) -> bool {
        self.snapshots.purge.is_some()
    }

    /// Whether to take a snapshot now. A backup overrides the schedule: it needs a snapshot when it begins, and forbids
    /// another while it runs.
    fn is_snapshot_due(&self, newest: LogIndex) -> bool {
        let by_backup = self.backups.wants_snapshot(newest);
        self.snapshot_obstacle().is_none()
            && by_backup.unwrap_or_else(|| self.is_snapshot_requested() || self.is_log_too_long())
    }

    fn is_snapshot_requested(&self) -> bool {
        self.snapshots.wanted.is_some_and(|wanted| wanted <= self.applied_index)
    }

    fn is_log_too_long(&self) -> bool {
        let bytes = self.snapshots.applied_bytes;
        let is_deferred = |newest: &SnapshotMeta| {
            let log = LogGrowth { bytes, from: newest.stamp, to: self.applied_stamp };
            snapshot_deferral::is_deferred(&self.limits, newest.bytes, log)
        };
        bytes >= self.snapshots.interval_bytes(&self.limits)
            && !self.raft.snapshot().is_some_and(is_deferred)
    }

    /// The error of the last snapshot, until another attempt makes sense.
    pub(super) fn snapshot_obstacle(&self) -> Option<&str> {
        let DiscardedSnapshot { error, index, retry_at } = self.snapshots.discarded.as_ref()?;
        (*index == self.applied_index || self.turned_at < *retry_at).then_some(error)
    }

    /// Begins a snapshot of the current state. Its first slice is written before another entry is applied.
    fn begin_snapshot(&mut self) {
        self.note_bodies_for_backup();
        self.machine.begin_snapshot();
        self.sessions.begin_snapshot(S::write_reply);
        let (last, base) = (self.applied_index, self.raft.base().index);
        let applied_bytes = core::mem::take(&mut self.snapshots.applied_bytes);
        self.snapshots.log_sizes.push(base, last, applied_bytes);
        let is_awaited = self.snapshots.wanted.take().is_some();
        let agreed = self.agreement_section();
        let meta = self.raft.describe_snapshot(last, self.applied_stamp);
        self.snapshots.sink.push(SnapshotWrite::Begin(Box::new(meta.clone())));
        self.snapshots.writing = Some(SnapshotInProgress {
            meta,
            piece: encoding::encode(&self.space.shortage),
            agreed,
            sessions_start: None,
            checksum: RunningChecksum::default(),
            is_abandoned: false,
            has_begun: false,
            is_awaited,
        });
    }

    pub(super) fn agreement_section(&self) -> Vec<u8> {
        let time = (&self.stamping.bounds, self.timeline());
        encode_agreement_section(
            self.agreement(),
            time,
            self.access(),
            self.verified_senders().since,
        )
    }

    /// Serialises the next slice of the snapshot, and outputs the buffered chunk if it is full or the snapshot is
    /// complete.
    fn write_snapshot(&mut self, effects: &mut Effects<S>) {
        let is_due = self.snapshots.is_writing();
        let Some(writing) = self.snapshots.writing.as_mut().filter(|_| is_due) else { return };
        let piece_bytes = self.limits.snapshot_chunk_bytes_max;
        let slice_bytes = SNAPSHOT_BYTES_PER_TURN.get().min(piece_bytes);
        let before = writing.piece.len();
        let is_whole = writing.serialise(&mut self.machine, &mut self.sessions, slice_bytes);
        self.snapshots.pace.on_serialised(self.turned_at, writing.piece.len() - before);
        SNAPSHOT_BYTES_PER_TURN.note_if(!is_whole && slice_bytes == SNAPSHOT_BYTES_PER_TURN.get());
        if is_whole || writing.piece.len() >= piece_bytes {
            // A piece that grew step by step would be copied several times.
            let next =
                Vec::with_capacity(if is_whole { 0 } else { writing.piece.len() + slice_bytes });
            let piece = Bytes::from(core::mem::replace(&mut writing.piece, next));
            writing.meta.bytes += piece.len() as u64;
            writing.checksum.update(&piece);
            if !writing.is_abandoned {
                self.snapshots.sink.push(SnapshotWrite::Append(piece));
            }
        }
        if let Some(writing) = self.snapshots.writing.take_if(|_| is_whole)
            && !writing.is_abandoned
        {
            let (index, retry_at) = (writing.meta.last.index, self.turned_at + RETRY_DELAY);
            let error = self.machine.detached().and_then(|it| it.snapshot_error());
            self.snapshots.discarded =
                error.map(|error| DiscardedSnapshot { error, index, retry_at });
            if self.snapshots.discarded.is_some() {
                return self.snapshots.sink.push(SnapshotWrite::Abandon);
            }
            let meta = SnapshotMeta { checksum: writing.checksum.value(), ..writing.meta };
            effects.extend(self.snapshots.sink.finish(&meta).map(Effect::SaveSnapshot));
            self.snapshots.newest_bytes = meta.bytes;
            self.snapshots.saving = Some(meta);
        }
    }

    /// Handles a snapshot becoming durable. For a local snapshot, schedules a purge of the log up to the previous
    /// snapshot; entries with live bodies are kept. For a snapshot from the leader, which has already reset the log,
    /// starts reading it back.
    pub(super) fn on_snapshot_saved(&mut self, index: LogIndex) {
        if let Some(meta) = self.snapshots.saving.take_if(|meta| meta.last.index == index) {
            self.raft.adopt_snapshot(meta);
            self.snapshots.purge = Some(self.raft.purge(self.log_retention_index()));
        } else if let Some(install) = &mut self.install {
            install.on_saved(index);
        }
    }

    /// Forwards the received chunks of the leader's snapshot to the store, and begins the install after the last one.
    #[inline]
    pub(super) fn forward_received_snapshot_chunks(&mut self, effects: &mut Effects<S>) {
        for write in self.raft.take_received().into_iter().flatten() {
            self.snapshots.abandon_local_snapshot();
            let is_last = matches!(write, SnapshotWrite::Finish { .. });
            self.snapshots.sink.push(write);
            if is_last {
                self.begin_install(effects);
            }
        }
    }

    /// Switches to streaming: snapshots are output in chunks through
    /// [`take_snapshot_writes`](Self::take_snapshot_writes), and are installed incrementally.
    pub(crate) fn enable_snapshot_streaming(&mut self) {
        self.snapshots.sink.is_streaming = true;
        self.raft.stream_snapshots();
    }

    /// Takes the snapshot writes queued for the store since the last call, if there are any.
    #[inline]
    pub(crate) fn take_snapshot_writes(&mut self) -> Option<Vec<SnapshotWrite>> {
        let writes = &mut self.snapshots.sink.writes;
        (!writes.is_empty()).then(|| core::mem::take(writes))
    }

    /// Reports the bytes of snapshots that the store has yet to write.
    pub(crate) fn note_unwritten_snapshot_bytes(&mut self, bytes: u64) {
        self.snapshots.is_disk_behind = SNAPSHOT_UNWRITTEN_BYTES_MAX.is_reached_by(bytes);
    }

    /// The timestamp of the newest entry that is known here, in the log or in a snapshot.
    pub(super) fn newest_entry_timestamp(&self) -> Hlc {
        self.raft.last_stamp().max(self.applied_stamp)
    }
}
