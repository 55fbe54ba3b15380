//! Compacts away what needs the code of an earlier version of the state machine, so that a later build can lack it.
//!
//! A member needs that code for a snapshot from before the version's entry. A new member needs it if it is sent the log
//! from its start. Never converts a state. Next: `agreement` for the entry, `snapshots` for the compaction.

use super::Engine;
use crate::ids::LogIndex;
use crate::state_machine::StateMachine;
use crate::state_machine::unstable::Capabilities;

impl<S: StateMachine> Engine<S> {
    /// Whether this member, or one that joins through it, still needs an earlier version's code. `None` for a machine
    /// that keeps all of that.
    pub(crate) fn is_migrating(&self) -> Option<bool> {
        let is_ahead = self.machine.version() > self.agreement().machine_version;
        self.machine.is_migratable().then(|| is_ahead || self.stores_earlier_version())
    }

    /// Requests the next snapshot that this takes. A log that was never compacted needs two, at different entries.
    pub(super) fn compact_earlier_version(&mut self) {
        if self.machine.is_migratable() && self.stores_earlier_version() {
            self.snapshots.request_snapshot_covering(self.applied_index);
        }
    }

    fn stores_earlier_version(&self) -> bool {
        let is_whole_log = self.raft.base().index == LogIndex::ZERO;
        self.agreement().machine_version > 1
            && (is_whole_log || self.snapshot_index() < self.snapshots.migrated_at)
    }
}
