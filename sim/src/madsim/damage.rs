//! Damages disks, but only if the other nodes hold enough copies to recover the data. Next: `crate::damage_budget` for
//! that rule.

use super::hosts::address;
use super::machine::Machine;
use super::world::World;
use crate::damage::{self, Decay};
use crate::damage_budget::{self, MachineFacts, RaftHardState, RecoveredReplica, StateToPreserve};
use crate::disk::UnsyncedOutcome;
use crate::real_nodes::node_index;
use crate::trace::Party;
use engine::agreement::LEVEL_MAX;
use engine::engine::Config;
use engine::ids::{NodeId, Term};
use engine::raft::LogPosition;
use engine::storage::disk::DiskOp;

impl World {
    /// Whether the node's disk may be damaged in any way now. If so, marks it as damaged, and lets the vote oracle
    /// accept that the node forgets its past votes.
    pub(super) fn try_mark_damaged(&mut self, node: u64) -> bool {
        // Raising the cluster's feature level needs all members, and a node with a damaged disk may refuse to start.
        if self.has_gateways && self.agreed < LEVEL_MAX {
            return false;
        }
        if let Err(refusal) = self.may_damage(node) {
            self.trace_text(Party::Node(node), format_args!("is not damaged: {refusal}"));
            return false;
        }
        self.machine(node).is_struck = true;
        self.votes.forgive(NodeId(node));
        true
    }

    /// Whether a fault has damaged the disk, and the damage is not repaired yet.
    pub(super) fn is_damaged(&self, node: u64) -> bool {
        let machine = &self.machines[node_index(node)];
        machine.is_struck
            && RecoveredReplica::claimed(&machine.disk, self.config(machine)).is_none()
    }

    fn may_damage(&self, node: u64) -> Result<(), damage_budget::Refusal> {
        let (_, membership) = self.committed.memberships().newest();
        let log = self.committed.log();
        let index = log.last_index();
        let term = log.entry(index).map_or_else(Default::default, |entry| entry.term);
        let committed = LogPosition { term, index };
        let machine = &self.machines[node_index(node)];
        let promises = RaftHardState::claimed(&machine.disk, &self.config(machine));
        let RaftHardState { vouched: claimed, term, .. } = promises.unwrap_or_default();
        let needs = StateToPreserve { committed, claimed, term };
        // A term without a leader may still have an election in progress.
        let led = self.last_leader.map_or(Term::ZERO, |(term, _)| term);
        let place = |machine: &Machine| {
            let copy = RecoveredReplica::durable(&machine.disk, self.config(machine));
            MachineFacts {
                node: machine.id,
                is_whole: copy.is_some(),
                has_all: copy.as_ref().is_some_and(|copy| needs.are_met_by(copy)),
                is_campaigning: copy.is_some_and(|copy| copy.term() > led),
            }
        };
        let places: Vec<MachineFacts> = self.machines.iter().map(place).collect();
        damage_budget::may_damage(machine.id, false, &needs, membership, &places)
    }

    fn config(&self, machine: &Machine) -> Config {
        self.scenario.engine_config(machine.id, address, 0)
    }

    /// Sends this write to a wrong disk offset if a misdirect fault is pending and the other nodes hold all that the
    /// write would have made durable. Returns whether it did.
    pub(super) fn misdirect(&mut self, node: u64, op: &DiskOp) -> bool {
        if self.machine(node).misdirects == 0 || !matches!(op, DiskOp::Write { .. }) {
            return false;
        }
        self.machine(node).misdirects -= 1;
        let before = self.machine(node).disk.clone();
        drop(engine::storage::disk::Disk::perform(&mut self.machine(node).disk, op));
        let may_strike = self.try_mark_damaged(node);
        self.machine(node).disk = before;
        may_strike && self.machine(node).misdirect(op)
    }
}

impl Machine {
    /// Damages durable bytes and describes where; `None` if the disk has no bytes of that kind.
    pub(super) fn corrupt_durable_bytes(&mut self, how: Decay) -> Option<String> {
        damage::decay(&mut self.disk, how, &mut self.stream)
    }

    fn misdirect(&mut self, op: &DiskOp) -> bool {
        self.misdirects = 0;
        damage::misdirect(&mut self.disk, op, &mut self.stream).is_some()
    }

    /// Replaces the disk with an empty one.
    pub(super) fn wipe_disk(&mut self) {
        self.disk.vanish();
        self.disk.set_sync_lying(self.is_lying);
    }

    /// Sets whether syncs do nothing. Turning this off makes all earlier writes durable.
    pub(super) fn set_ignores_syncs(&mut self, is_lying: bool) {
        self.is_lying = is_lying;
        if !is_lying {
            self.disk.crash_with(|_, _| UnsyncedOutcome::Kept);
        }
        self.disk.set_sync_lying(is_lying);
    }
}
