//! Carries snapshots between the engine and the store, a piece at a time. Next: `engine::snapshots`, `engine::install`.

use super::{OpenError, Replica};
use crate::engine::Engine;
use crate::engine::restorer::RestoreFailure;
use crate::limits::bounds::RESTORE_STEPS_PER_TURN;
use crate::raft::SnapshotMeta;
use crate::state_machine::StateMachine;
use crate::state_machine::snapshot_state::read_machine_version;
use crate::storage::disk::{Disk, DiskOp, FileName};
use crate::storage::{SnapshotDamage, StorageError, Store};

/// Restores the state of the snapshot that recovery has chosen. The progress callback `tell` gets the bytes restored so
/// far and the total.
pub(super) fn load<S: StateMachine>(
    engine: &mut Engine<S>,
    store: &Store,
    disk: &mut impl Disk,
    meta: &SnapshotMeta,
    tell: &mut dyn FnMut(usize, usize),
) -> Result<(), OpenError> {
    let (index, total) = (meta.last.index, usize::try_from(meta.bytes).unwrap_or(usize::MAX));
    tell(0, total);
    let read = |offset, len| store.read_snapshot(disk, index, offset, len);
    engine.load(meta, read, &mut |done| tell(done, total))?.map_err(|error| match error {
        RestoreFailure::Invalid(error) => error.into(),
        // Recovery has just verified this snapshot, so it must have been damaged since then.
        RestoreFailure::Damaged => {
            let (file, base) = (FileName::Snapshot(index), store.first_index().previous());
            StorageError::SnapshotDamaged { file, damage: SnapshotDamage::State, base }.into()
        }
    })
}

/// At startup: tells the engine of the snapshot files that are of an earlier version of a machine that migrates.
pub(super) fn find_earlier_versions<S: StateMachine>(
    engine: &mut Engine<S>,
    disk: &mut impl Disk,
) -> Result<(), StorageError> {
    let agreed = engine.agreement().machine_version;
    if agreed == 1 || engine.is_migrating().is_none() {
        return Ok(());
    }
    for (file, bytes) in disk.list()? {
        let FileName::Snapshot(index) = file else { continue };
        let read = |offset, len| disk.perform(&DiskOp::Read { file, offset, len }).ok();
        if read_machine_version(bytes, read).is_some_and(|version| version < agreed) {
            engine.note_earlier_snapshot(index);
        }
    }
    Ok(())
}

impl<S: StateMachine> Replica<S> {
    #[inline]
    pub(super) fn route_snapshot_writes(&mut self) {
        let Some(writes) = self.engine.take_snapshot_writes() else { return };
        for write in writes {
            self.store.write_snapshot(write);
            self.engine.note_unwritten_snapshot_bytes(self.store.unwritten_snapshot_bytes());
        }
    }

    /// In the last stage of a snapshot install: checks the next batch of the log entries that the snapshot refers to,
    /// to find those missing from the store.
    #[inline]
    pub(super) fn continue_missing_entry_check(&mut self) {
        if let Some(from) = self.engine.next_install_index_to_check() {
            let end = self.store.nth_archived(from, RESTORE_STEPS_PER_TURN.get());
            self.engine
                .check_next_store_range(end, |range, live| self.store.settle_range(range, live));
        }
    }
}
