//! The state as a whole: snapshots, the digest and the invariants. Next: `format`.

mod digest;
mod format;
mod invariants;
mod previous_message;
mod read;
mod read_dropped;
mod read_tenants;
mod read_topics;
mod restore;
mod runs;
mod write;

use super::state::State;
use super::store::key::IdScope;
use super::store::slab::StateVersion;
use alloc::boxed::Box;
use alloc::vec::Vec;
use engine::limits::bounds::{RESTORE_STEPS_PER_TURN, SNAPSHOT_BYTES_PER_TURN, THAWED_PER_PIECE};
use engine::state_machine::{RestoreError, RestoreProgress};
use restore::IncrementalRestore;
use write::SnapshotWriter;

/// Writing this many snapshot bytes counts as one unit of work.
const BYTES_PER_WORK_UNIT: usize = 32;

/// Appends a whole snapshot.
pub(crate) fn write(state: &State, out: &mut Vec<u8>) {
    let mut writer = SnapshotWriter::new(state, StateVersion::Now);
    writer.copy_all_headers(state);
    while !writer.write(state, usize::MAX, out) {}
}

/// The snapshot that is being written or restored incrementally.
#[derive(Default, Debug)]
pub(crate) struct Snapshots {
    writer: Option<Box<SnapshotWriter>>,
    /// The restore in progress; the machine's state is empty until it completes.
    restoring: Option<Box<IncrementalRestore>>,
}

impl Snapshots {
    pub(crate) fn begin(&mut self, state: &mut State) {
        free_snapshot_copies(state, usize::MAX);
        state.free_detached(usize::MAX);
        state.queues.free_tombstones(&state.messages.work);
        self.writer = Some(Box::new(SnapshotWriter::new(state, StateVersion::Freeze)));
        state.queues.freeze(state.legacy);
        state.messages.freeze();
        state.send_keys.records.freeze();
        state.calls.done.freeze();
        state.calls.receives.freeze();
        state.pacing.debts.freeze();
        state.dedup.remembered.freeze();
        state.id_ranges.freeze();
        state.leases.freeze(state.token_last);
    }

    /// Writes the next piece of the snapshot. Returns whether it is complete and its copy-on-write data is freed.
    pub(crate) fn write_piece(
        &mut self,
        state: &mut State,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        if let Some(mut writer) = self.writer.take() {
            let start = out.len();
            // A budget of at least 1 guarantees progress.
            let is_whole = writer
                .take_frozen_headers(state, bytes_max.max(1))
                .is_some_and(|left| writer.write(state, left, out));
            let units = |bytes: usize| (bytes / BYTES_PER_WORK_UNIT) as u64;
            let done = if is_whole { bytes_max.min(out.len() - start) } else { bytes_max };
            state
                .messages
                .work
                .charge_with_limit(units(done), units(SNAPSHOT_BYTES_PER_TURN.get()));
            if !is_whole {
                self.writer = Some(writer);
                return false;
            }
            writer.discard(&mut state.garbage);
        }
        !THAWED_PER_PIECE.note_if(!free_snapshot_copies(state, THAWED_PER_PIECE.get()))
    }

    /// Empties the state, and abandons any snapshot or restore that is under way.
    pub(crate) fn begin_restore(&mut self, state: &mut State) {
        let mut old = core::mem::replace(state, state.empty_with_same_limits(IdScope::default()));
        let Self { writer, restoring, .. } = core::mem::take(self);
        writer.into_iter().for_each(|writer| writer.discard(&mut old.garbage));
        self.restoring = Some(Box::new(IncrementalRestore::new(old, restoring.map(|it| *it))));
    }

    pub(crate) fn restore_piece(
        &mut self,
        state: &mut State,
        bytes: &mut &[u8],
        is_end: bool,
        steps_max: usize,
    ) -> Result<RestoreProgress, RestoreError> {
        if self.restoring.is_none() {
            self.begin_restore(state);
        }
        let restoring = self.restoring.as_mut().expect("a restore is open");
        let (progress, steps) = restoring.read_piece(bytes, is_end, steps_max.max(1))?;
        if let Some(done) = self.restoring.take_if(|_| progress == RestoreProgress::Done) {
            *state = done.finish();
        }
        state
            .messages
            .work
            .charge_with_limit(steps.min(steps_max) as u64, RESTORE_STEPS_PER_TURN.get() as u64);
        Ok(progress)
    }
}

/// Frees up to `chunks_max` of the chunk copies that were kept for a snapshot. Returns whether all are freed.
fn free_snapshot_copies(state: &mut State, mut chunks_max: usize) -> bool {
    state.dedup.remembered.thaw();
    state.id_ranges.thaw(&mut state.garbage);
    state.leases.thaw(&mut state.garbage);
    state.send_keys.records.thaw(&mut state.garbage);
    state.calls.done.thaw(&mut state.garbage);
    state.calls.receives.thaw(&mut state.garbage);
    state.pacing.debts.thaw(&mut state.garbage);
    state.messages.thaw(&mut chunks_max)
}
