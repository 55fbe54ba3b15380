//! Compacts away what needs the code of an earlier version of the state machine, so that a later build can lack it.
//!
//! A member needs that code if one of its two snapshots is from before the version's entry. A new member needs it if it
//! is sent the log from its start. Never converts a state. Next: `agreement` for the entry, `snapshots` for the compaction.

use super::Engine;
use crate::ids::LogIndex;
use crate::state_machine::StateMachine;
use crate::state_machine::unstable::Capabilities;

impl<S: StateMachine> Engine<S> {
    /// Whether this member, or one that joins through it, still needs an earlier version's code. `None` for a machine
    /// that keeps all of that.
    pub(crate) fn is_migrating(&self) -> Option<bool> {
        let is_ahead = self.machine.version() > self.agreement().machine_version;
        let is_stored = self.is_before_migration(self.raft.base().index);
        self.machine.is_migratable().then_some(is_ahead || is_stored)
    }

    /// At startup: the snapshot of `index` is of an earlier version than the state.
    pub(crate) fn note_earlier_snapshot(&mut self, index: LogIndex) {
        self.snapshots.migrated_at = self.snapshots.migrated_at.max(index.next());
    }

    /// Whether another snapshot is due. The old ones stay until the members have compared their migrated states, so
    /// that a corrected build can migrate again.
    pub(super) fn wants_snapshot_after_migration(&self) -> bool {
        let older = self.raft.snapshot().map_or(LogIndex::ZERO, |meta| meta.base.index);
        let is_compared = || self.state_check_due().is_some() && !self.is_ahead_of_cluster_level();
        self.is_before_migration(older)
            && self.machine.is_migratable()
            && (!is_compared() || self.state_checks().confirmed_at >= self.snapshots.migrated_at)
    }

    /// Whether the state after `index` is of an earlier version than the agreed one.
    fn is_before_migration(&self, index: LogIndex) -> bool {
        self.agreement().machine_version > 1
            && (index == LogIndex::ZERO || index < self.snapshots.migrated_at)
    }
}
