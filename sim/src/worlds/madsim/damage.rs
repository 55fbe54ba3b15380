//! Damages disks, but only if the other nodes hold enough copies to recover the data. Next: `crate::damage_budget` for
//! that rule.

use super::hosts::address;
use super::machine::Machine;
use super::volume::Volumes;
use super::world::World;
use crate::checkers::oracle::corruption;
use crate::hardware::damage::{self, Decay};
use crate::hardware::disk::UnsyncedOutcome;
use crate::trace::Party;
use crate::worlds::damage_budget::{
    LastWriteDamage, ObservedMachine, Permit, RecoveredReplica, Survey,
};
use crate::worlds::real_nodes::node_index;
use engine::agreement::LEVEL_MAX;
use engine::engine::Config;
use engine::ids::{NodeId, Term};
use engine::storage::disk::DiskOp;

impl World {
    /// Whether the node's disk may be damaged in any way now. If so, marks it as damaged.
    pub(super) fn try_mark_damaged(&mut self, node: u64) -> bool {
        self.try_allow_damage(node, Decay::File)
    }

    /// Whether the cluster can survive this damage. If the node may forget its votes by it, the vote oracle does too.
    pub(super) fn try_allow_damage(&mut self, node: u64, how: Decay) -> bool {
        if !self.service_hosts.is_empty() {
            return self.try_allow_service_damage(node);
        }
        if !self.volumes.is_empty() {
            return self.try_allow_volume_damage(node, how);
        }
        // Raising the cluster's feature level needs all members, and a node with a damaged disk may refuse to start.
        if self.scenario.has_applications() && self.agreed < LEVEL_MAX {
            return false;
        }
        let Machine { disk, stream, .. } = self.machine(node);
        let mut damaged = disk.clone();
        damage::decay(&mut damaged, how, &mut stream.clone());
        self.record_damage_verdict(node, self.survey(node).permit(how, &damaged))
    }

    /// Embedded nodes are not observed, so only one of at least three is ever corrupted.
    fn try_allow_service_damage(&mut self, node: u64) -> bool {
        let is_allowed = self.scenario.nodes >= 3
            && self.machines.iter().all(|it| it.id.0 == node || !it.is_struck);
        self.machine(node).is_struck |= is_allowed;
        is_allowed
    }

    fn try_allow_volume_damage(&mut self, machine: u64, how: Decay) -> bool {
        let (at, now_us) = (node_index(machine), self.now_us());
        let verdict =
            Volumes::permit_corruption(&mut self.volumes, at, &self.machines[at].disk, how, now_us);
        if let Err(reason) = verdict {
            self.trace_text(Party::Node(machine), format_args!("corruption skipped: {reason}"));
        }
        verdict.is_ok()
    }

    fn record_damage_verdict(&mut self, node: u64, verdict: Result<Permit, String>) -> bool {
        match &verdict {
            Ok(permit) => {
                self.machine(node).is_struck = true;
                self.corruption.clone_from(&permit.ledger);
                if permit.may_forget {
                    self.votes.forgive(NodeId(node));
                }
            }
            Err(reason) => {
                self.trace_text(Party::Node(node), format_args!("corruption skipped: {reason}"));
            }
        }
        verdict.is_ok()
    }

    /// Whether a fault has damaged the disk, and the damage is not repaired yet.
    pub(super) fn is_damaged(&self, node: u64) -> bool {
        let machine = &self.machines[node_index(node)];
        machine.is_struck
            && self.service_hosts.is_empty()
            && RecoveredReplica::claimed(&machine.disk, self.config(machine)).is_none()
    }

    pub(super) fn corrupt_last_write(&mut self, node: u64, byte: u64, blanks_sector: bool) {
        let is_stopped = !self.machine(node).is_alive();
        let damage =
            LastWriteDamage::locate(&mut self.machine(node).disk, node, byte, blanks_sector);
        if let Some(damage) = damage.filter(|_| is_stopped)
            && self.record_damage_verdict(node, self.survey(node).permit_last_write(&damage))
        {
            self.inject_corruption(node, |machine| Some(damage.apply(&mut machine.disk)));
        }
    }

    pub(super) fn inject_corruption(
        &mut self,
        node: u64,
        corrupt: impl FnOnce(&mut Machine) -> Option<String>,
    ) {
        let before = self.machine(node).disk.clone();
        if let Some(what) = corrupt(self.machine(node)) {
            self.trace_text(Party::Node(node), format_args!("{what}"));
        }
        let result = corruption::check_is_reported(
            self.now_us(),
            NodeId(node),
            &before,
            &self.machine(node).disk,
        );
        self.record_if_violation(result);
    }

    fn survey(&self, victim: u64) -> Survey<'_> {
        // A term without a leader may still have an election in progress.
        let led = self.last_leader.map_or(Term::ZERO, |(term, _)| term);
        let machines = self.machines.iter().map(|machine| ObservedMachine {
            config: self.config(machine),
            disk: &machine.disk,
            log: machine.log,
            durable_index_max: machine.durable_index_max,
            was_corrupted: machine.is_struck,
            ignores_syncs: machine.is_lying || self.scenario.disk.lying_sync,
            is_campaigning: machine.log.term > led,
            is_leaving: false,
            level: self.agreed.max(self.scenario.level(machine.id, 1)),
            saved_position: None,
        });
        Survey::new(NodeId(victim), &self.committed, &self.corruption, machines)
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
        self.try_mark_damaged(node) && self.machine(node).misdirect(op)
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
