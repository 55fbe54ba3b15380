//! Replaces the state with that of a snapshot: the leader's (§7), or the newest at a start.
//!
//! A replica installs incrementally, and keeps answering heartbeats and accepting entries. It frees the old state,
//! reads the new one back from its file, lists the entries that hold live bodies, and has the store check which of them
//! it lacks. Until then it applies nothing, answers no query and does not campaign.
//!
//! Next: `restorer` for the reading, `raft::install` for how the snapshot came, `repair` for the bodies.

use super::checkpoints::Checkpoints;
use super::fetches::FetchPurpose;
use super::index_set::IndexSet;
use super::referenced::ReferencedEntries;
use super::{Effect, Effects, Engine, Event, FetchId};
use crate::api::Shortage;
use crate::engine::restorer::{RestoreFailure, RestoredSections, Restorer};
use crate::ids::LogIndex;
use crate::limits::bounds::RESTORE_STEPS_PER_TURN;
use crate::raft::{Snapshot, SnapshotMeta};
use crate::session::Sessions;
use crate::state_machine::snapshot_state::{AgreementSection, SnapshotSections, split_sections};
use crate::state_machine::unstable::Capabilities;
use crate::state_machine::{RestoreError, StateMachine};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;

/// A sentinel index: the store has been checked for needed entries over the whole index range.
const ALL_INDICES_CHECKED: LogIndex = LogIndex(u64::MAX);

/// The progress of installing the leader's snapshot, until its state is in use.
#[derive(Debug)]
pub(super) struct Install<R> {
    meta: SnapshotMeta,
    stage: Stage<R>,
    /// Replaced session tables whose memory is still being freed, a little in each turn.
    discarded: Vec<Sessions<R>>,
}

#[derive(Debug)]
enum Stage<R> {
    /// Waits for the file to be durable.
    Saving(Box<Restorer<R>>),
    /// Reads the state from the file. Holds the id and length of the read in flight, if any.
    Restoring(Box<Restorer<R>>, Option<(FetchId, usize)>),
    /// Collects the indices of the entries before the log's start that the state still refers to. Holds the next part
    /// of the state machine to scan, and the indices found so far.
    Listing(usize, IndexSet),
    /// Checks which of the needed entries the store lacks. Holds the next index to check, and the entries still to
    /// check.
    Settling(LogIndex, IndexSet),
    /// The snapshot file is damaged; the install waits for another snapshot.
    Failed,
}

impl<R: Clone> Install<R> {
    /// Whether another turn could continue the install at once, without waiting for the disk.
    pub(super) fn has_work(&self) -> bool {
        match &self.stage {
            _ if !self.discarded.is_empty() => true,
            Stage::Saving(_) | Stage::Failed => false,
            Stage::Restoring(restorer, read) => !restorer.needs_input() || read.is_none(),
            Stage::Listing(..) | Stage::Settling(..) => true,
        }
    }

    /// Called when the snapshot whose last entry is `index` has become durable.
    pub(super) fn on_saved(&mut self, index: LogIndex) {
        self.stage = match core::mem::replace(&mut self.stage, Stage::Failed) {
            Stage::Saving(restorer) if index == self.meta.last.index => {
                Stage::Restoring(restorer, None)
            }
            other => other,
        };
    }

    /// Called when a read of the snapshot file has completed.
    pub(super) fn on_read(&mut self, id: FetchId, bytes: &[u8]) {
        if let Stage::Restoring(restorer, read) = &mut self.stage
            && let Some((_, len)) = read.take_if(|(awaited, _)| *awaited == id)
        {
            restorer.feed(len, bytes);
        }
    }

    fn abort_restore(&mut self) {
        if let Stage::Saving(restorer) | Stage::Restoring(restorer, _) =
            core::mem::replace(&mut self.stage, Stage::Failed)
        {
            self.discarded.extend(restorer.into_sessions());
        }
    }
}

impl<S: StateMachine> Engine<S> {
    /// Whether the state is unusable, because a snapshot is replacing it.
    pub(super) fn is_installing(&self) -> bool {
        self.install.is_some()
    }

    /// Whether an install is in its last stage, which checks that the store has the entries that the new state needs.
    pub(super) fn is_checking_for_missing_entries(&self) -> bool {
        self.install.as_ref().is_some_and(|install| matches!(install.stage, Stage::Settling(..)))
    }

    /// Starts installing the leader's snapshot, which is fully received but may not be durable yet.
    #[cold]
    pub(super) fn begin_install(&mut self, effects: &mut Effects<S>) {
        let meta = self.raft.snapshot().expect("a snapshot has arrived").clone();
        self.abandon_work_on_old_state(&meta, effects);
        let mut discarded = self.install.take().map_or_else(Vec::new, |mut install| {
            install.abort_restore();
            install.discarded
        });
        discarded.push(core::mem::replace(&mut self.sessions, Sessions::new(&self.limits)));
        let restorer = Box::new(Restorer::begin(&meta, &self.limits, &mut self.machine));
        self.install = Some(Box::new(Install { meta, stage: Stage::Saving(restorer), discarded }));
    }

    /// Aborts all work in progress that depends on the state or the log that the snapshot replaces.
    fn abandon_work_on_old_state(&mut self, meta: &SnapshotMeta, effects: &mut Effects<S>) {
        self.snapshots.on_installed(meta);
        self.applying.abandon();
        self.checks.abandon();
        self.checkpoints = Checkpoints::default();
        self.live.abandon_purge();
        self.abandon_pending_responses(effects);
        self.abandon_backup(effects);
        self.repair.restart_missing_entry_search();
    }

    /// Advances a snapshot install by one turn's worth of work.
    pub(super) fn continue_install(&mut self, effects: &mut Effects<S>) {
        let Some(mut install) = self.install.take() else { return };
        let steps = RESTORE_STEPS_PER_TURN.get();
        match &mut install.stage {
            _ if !install.discarded.is_empty() => {
                install.discarded.pop_if(|sessions| sessions.free_incrementally(steps));
            }
            Stage::Saving(_) | Stage::Failed => {}
            Stage::Restoring(..) => self.run_restore_step(&mut install, effects),
            Stage::Listing(at, live) => {
                if self.collect_live_entries(at, live) {
                    install.stage = Stage::Settling(LogIndex::ZERO, core::mem::take(live));
                }
            }
            Stage::Settling(ALL_INDICES_CHECKED, _) => {
                self.raft.on_restored();
                self.repair.on_store_checked();
                return self.end_install(&install.meta, effects);
            }
            Stage::Settling(..) => {}
        }
        self.install = Some(install);
    }

    fn run_restore_step(&mut self, install: &mut Install<S::Reply>, effects: &mut Effects<S>) {
        let Stage::Restoring(restorer, read) = &mut install.stage else { return };
        let index = install.meta.last.index;
        match restorer.advance(&mut self.machine, RESTORE_STEPS_PER_TURN.get(), &mut |_| ()) {
            Ok(None) => {
                RESTORE_STEPS_PER_TURN.note_if(!restorer.needs_input());
                if let Some((offset, len)) = restorer.next_chunk_range().filter(|_| read.is_none())
                {
                    effects.push(self.fetches.read_snapshot_chunk(
                        FetchPurpose::Install,
                        index,
                        offset,
                        len,
                    ));
                    *read = Some((self.fetches.last_id(), len));
                }
            }
            Ok(Some(restored)) => {
                let RestoredSections { shortage, agreed, sessions, replied } = *restored;
                self.adopt_state(index, shortage, agreed, sessions);
                self.update_referenced_entries();
                self.live = ReferencedEntries::with_pinned(self.raft.base().index, replied);
                install.stage = Stage::Listing(0, IndexSet::default());
            }
            Err(RestoreFailure::Damaged) => {
                install.abort_restore();
                self.raft.on_restore_failed();
                self.repair.count.mark_pending();
                effects.push(Effect::Event(Event::Damaged { index, is_snapshot: true }));
            }
            Err(RestoreFailure::Invalid(error)) => self.refuse_snapshot(index, error, effects),
        }
    }

    /// Marks as referenced the entries that part `at` of the state machine refers to, and advances `at`. Returns true
    /// once no part is left.
    fn collect_live_entries(&mut self, at: &mut usize, before_log: &mut IndexSet) -> bool {
        let (mut weighed, mut entries) = (Vec::new(), Vec::new());
        let is_done = !self.machine.weigh_entries(*at, &mut weighed);
        // A state machine that does not support relocation cannot list its referenced entries incrementally, so ask for
        // all of them at once.
        if is_done && *at == 0 {
            self.machine.live_entries(&mut entries);
        }
        *at += 1;
        self.charge_bounded_work(weighed.len() as u64);
        for index in entries.into_iter().chain(weighed.into_iter().map(|(index, _)| index)) {
            self.live.mark_referenced(index);
            if index <= self.live.log_base_index() {
                before_log.insert(index);
            }
        }
        is_done
    }

    /// During an install: the next index from which to check the store for needed entries; `None` in other stages.
    pub(crate) fn next_install_index_to_check(&self) -> Option<LogIndex> {
        let Stage::Settling(from, _) = self.install.as_ref()?.stage else { return None };
        (from != ALL_INDICES_CHECKED).then_some(from)
    }

    /// Checks the store for needed entries in the next range of indices, up to `end` at most, like an
    /// [`Effect::Settle`]. The callback `settle` gets the range and its needed entries, and returns those that the
    /// store lacks.
    pub(crate) fn check_next_store_range(
        &mut self,
        end: Option<LogIndex>,
        settle: impl FnOnce(Range<LogIndex>, &[LogIndex]) -> Vec<LogIndex>,
    ) {
        let Some(Stage::Settling(from, live)) = self.install.as_mut().map(|it| &mut it.stage)
        else {
            return;
        };
        let steps = RESTORE_STEPS_PER_TURN.get();
        let mut needed: Vec<LogIndex> = live.iter_from(*from).take(steps + 1).collect();
        needed.extend(self.live.unreferenced_archived_from(*from).take(steps + 1));
        needed.sort_unstable();
        let end =
            needed.get(steps).copied().into_iter().chain(end).fold(ALL_INDICES_CHECKED, Ord::min);
        needed.retain(|index| *index < end);
        let range = core::mem::replace(from, end)..end;
        self.work.charge_with_limit(needed.len() as u64, steps as u64);
        needed.iter().for_each(|index| live.remove(*index));
        self.repair.note_missing(&settle(range, &needed));
    }

    fn end_install(&mut self, meta: &SnapshotMeta, effects: &mut Effects<S>) {
        let SnapshotMeta { last, stamp, .. } = *meta;
        (self.applied_index, self.applied_stamp) = (last.index, stamp);
        // Treat the install like an applied entry, so that waiting queries are answered from the new state.
        self.has_applied = true;
        effects.push(Effect::Event(Event::Installed {
            index: last.index,
            term: last.term,
            hlc: stamp,
        }));
    }

    fn refuse_snapshot(&mut self, index: LogIndex, error: RestoreError, effects: &mut Effects<S>) {
        self.fail_without_disk_fault(
            format!("the leader's snapshot of entry {index} cannot be used: {error}"),
            effects,
        );
    }

    /// Adopts the engine's own parts of a snapshot: everything except the state machine.
    pub(super) fn adopt_state(
        &mut self,
        index: LogIndex,
        shortage: Option<Shortage>,
        agreed: AgreementSection,
        sessions: Sessions<S::Reply>,
    ) {
        self.sessions = sessions;
        self.apply_level_and_settings(index, agreed.agreement_or_initial(&self.limits));
        self.adopt_timeline(agreed.timeline);
        self.space.shortage = shortage;
        self.stamping.bounds = agreed.stamp_bounds;
        self.restore_access(agreed.access, agreed.verified_since);
    }

    /// At startup: restores the state from the newest snapshot. `read(offset, len)` returns a chunk of it. Calls `tell`
    /// with the number of bytes restored so far.
    pub(crate) fn load<E>(
        &mut self,
        meta: &SnapshotMeta,
        mut read: impl FnMut(u64, usize) -> Result<Bytes, E>,
        tell: &mut dyn FnMut(usize),
    ) -> Result<Result<(), RestoreFailure>, E> {
        let mut restorer = Restorer::begin(meta, &self.limits, &mut self.machine);
        loop {
            let before = restorer.position();
            self.machine.detached_mut().into_iter().for_each(|it| it.wait());
            if let Some((offset, len)) = restorer.next_chunk_range() {
                restorer.feed(len, &read(offset, len)?);
            }
            let restored = restorer.advance(&mut self.machine, RESTORE_STEPS_PER_TURN.get(), tell);
            if restorer.position() > before {
                tell(usize::try_from(restorer.position()).unwrap_or(usize::MAX));
            }
            if let Some(restored) = restored.transpose() {
                return Ok(restored.map(|restored| {
                    let RestoredSections { shortage, agreed, sessions, .. } = *restored;
                    self.adopt_state(meta.last.index, shortage, agreed, sessions);
                    self.discard_work();
                }));
            }
        }
    }
}

/// Snapshot installation for callers that use the engine without a `Replica`, and pass whole snapshots in memory.
impl<S: StateMachine> Engine<S> {
    /// Saves the leader's complete snapshot, and restores the state from it.
    #[cold]
    pub(super) fn install_in_memory_snapshot(
        &mut self,
        snapshot: Snapshot,
        effects: &mut Effects<S>,
    ) {
        effects.push(Effect::SaveSnapshot(Box::new(snapshot.clone())));
        self.abandon_work_on_old_state(&snapshot.meta, effects);
        match self.restore_in_memory_snapshot(&snapshot, &mut |_| ()) {
            Ok(()) => self.end_install(&snapshot.meta, effects),
            Err(error) => self.refuse_snapshot(snapshot.meta.last.index, error, effects),
        }
    }

    /// Restores the state from a snapshot in memory. Calls `tell` with the number of bytes restored so far.
    pub(super) fn restore_in_memory_snapshot(
        &mut self,
        snapshot: &Snapshot,
        tell: &mut dyn FnMut(usize),
    ) -> Result<(), RestoreError> {
        let SnapshotSections { shortage, agreed, machine, sessions } =
            split_sections(&snapshot.bytes)?;
        agreed.check_machine_version(self.machine.version())?;
        // Restore the state machine first: it can distinguish a newer version from damage, and its version also covers
        // the replies cached in the sessions.
        self.machine.restore_telling(machine, tell)?;
        let sessions = Sessions::restore(&agreed.limits(&self.limits), sessions, S::read_reply)?;
        self.adopt_state(snapshot.meta.last.index, shortage, agreed, sessions);
        tell(snapshot.bytes.len());
        Ok(())
    }
}
