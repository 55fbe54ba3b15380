//! Injects disk damage, but only as much as the cluster can survive without losing data.

use super::QueueTest;
use crate::checkers::oracle::corruption;
use crate::hardware::damage::{DamageCause, Decay};
use crate::trace::raft::NodeTracer;
use crate::worlds::damage_budget::{
    LastWriteDamage, ObservedLog, ObservedMachine, Permit, RecoveredReplica, Survey,
    is_lasting_voter,
};
use crate::worlds::lockstep::drive::Drive;
use crate::worlds::lockstep::node::{DownReason, Node, address, node_index};
use crate::worlds::lockstep::world::{CheckResult, SimulationTest, World};
use engine::agreement::LEVEL_MAX;
use engine::engine::{Config, RoleName};
use engine::ids::NodeId;
use engine::raft::{LogPosition, Step};
use engine::storage::Store;

/// How many consecutive write jobs a misdirected-write fault may try to hit before it is dropped.
const MISDIRECT_ATTEMPTS_MAX: u32 = 20;

impl World<'_, QueueTest> {
    /// Damages stored bytes. Losing a whole file also stops the process.
    pub(super) fn corrupt_disk(&mut self, node: u64, how: Decay) -> CheckResult {
        self.node(node).drive.aim.record_damage_attempt(DamageCause::Decay(how));
        if !self.try_allow_damage(node, how) {
            return Ok(());
        }
        if how == Decay::File {
            self.node(node).stop(DownReason::Crashed, false);
        }
        self.inject_corruption(node, |drive| drive.corrupt_durable_bytes(how))
    }

    pub(super) fn corrupt_last_write(
        &mut self,
        node: u64,
        byte: u64,
        blanks_sector: bool,
    ) -> CheckResult {
        let machine = self.node(node);
        let is_stopped = machine.replica.is_none();
        let damage = LastWriteDamage::locate(&mut machine.drive.disk, node, byte, blanks_sector);
        let Some(damage) = damage.filter(|_| is_stopped) else { return Ok(()) };
        if !self.record_damage_verdict(node, self.survey(node).permit_last_write(&damage)) {
            return Ok(());
        }
        self.inject_corruption(node, |drive| Some(damage.apply(&mut drive.disk)))
    }

    fn inject_corruption(
        &mut self,
        node: u64,
        corrupt: impl FnOnce(&mut Drive) -> Option<String>,
    ) -> CheckResult {
        let before = self.node(node).drive.disk.clone();
        if let Some(what) = corrupt(&mut self.node(node).drive) {
            self.trace_text(node, format_args!("{what}"));
        }
        corruption::check_is_reported(
            self.now_us,
            NodeId(node),
            &before,
            &self.node(node).drive.disk,
        )
    }

    /// Arranges for one of the node's next writes to be misdirected.
    pub(super) fn misdirect(&mut self, node: u64) {
        let machine = self.node(node);
        machine.drive.aim.record_damage_attempt(DamageCause::Misdirect);
        machine.drive.faults.misdirects = MISDIRECT_ATTEMPTS_MAX;
    }

    /// Erases the machine's whole disk, if the cluster can survive that without losing data.
    pub(super) fn wipe_disk(&mut self, node: u64) {
        if self.try_allow_data_loss(node) {
            self.node(node).stop(DownReason::Crashed, false);
            self.node(node).drive.wipe_disk();
        }
    }

    /// Decides whether to misdirect the write job that is about to be performed.
    pub(super) fn decide_misdirected_write(&mut self, node: u64) {
        let machine = self.node(node);
        if machine.drive.faults.misdirects == 0 || !machine.drive.is_about_to_write() {
            return;
        }
        machine.drive.faults.misdirects -= 1;
        if self.try_allow_data_loss(node) {
            let machine = self.node(node);
            machine.drive.faults.misdirects = 0;
            machine.drive.faults.misdirects_next_job = true;
        }
    }

    /// Whether the cluster can survive this machine losing all its data now.
    pub(super) fn try_allow_data_loss(&mut self, node: u64) -> bool {
        self.try_allow_damage(node, Decay::File)
    }

    /// Whether the cluster can survive this damage. If the node may forget its votes by it, the vote oracle does too.
    fn try_allow_damage(&mut self, node: u64, how: Decay) -> bool {
        // Applications need the newest feature level, to which all members have to agree.
        let is_agreed =
            |it: &Node| it.latest_replica().is_some_and(|it| it.agreement().level == LEVEL_MAX);
        if self.own.applications.is_some() && !self.nodes.iter().any(is_agreed) {
            self.trace_text(
                node,
                format_args!("corruption skipped: the feature level has not risen yet"),
            );
            return false;
        }
        let damaged = self.node(node).drive.preview_corruption(how);
        self.record_damage_verdict(node, self.survey(node).permit(how, &damaged))
    }

    fn record_damage_verdict(&mut self, node: u64, verdict: Result<Permit, String>) -> bool {
        let Permit { ledger, may_forget } = match verdict {
            Ok(permit) => permit,
            Err(reason) => {
                self.trace_text(node, format_args!("corruption skipped: {reason}"));
                return false;
            }
        };
        if may_forget {
            self.own.votes.forgive(NodeId(node));
            self.allow_forgetting(node);
        }
        self.own.corruption = ledger;
        self.own.damaged += 1;
        self.node(node).drive.is_struck = true;
        true
    }

    fn allow_forgetting(&mut self, node: u64) {
        self.node(node).tracer.iter_mut().for_each(NodeTracer::allow_forgetting);
        self.own.guards.iter_mut().for_each(|it| it.allow_forgetting(NodeId(node)));
    }

    fn survey(&self, victim: u64) -> Survey<'_> {
        let machines = self.nodes.iter().map(|machine| {
            let mut log = machine.latest_replica().map(ObservedLog::of).unwrap_or_default();
            if !machine.has_durable_entry(log.durable.index, log.durable.term) {
                log.durable = LogPosition::default();
            }
            ObservedMachine {
                config: self.config(machine),
                disk: &machine.drive.disk,
                log,
                durable_index_max: machine.drive.durable_index_max,
                was_corrupted: machine.drive.is_struck,
                ignores_syncs: machine.drive.is_lying || self.scenario.disk.lying_sync,
                is_campaigning: matches!(
                    machine.role.0,
                    RoleName::PreCandidate | RoleName::Candidate
                ),
                is_leaving: self.is_leaving(machine.id),
                level: self.scenario.level(machine.id, machine.life + 1).min(machine.level),
                saved_position: machine.saved_positions().get(&machine.id).copied(),
            }
        });
        Survey::new(NodeId(victim), &self.committed, &self.own.corruption, machines)
    }

    fn is_leaving(&self, node: NodeId) -> bool {
        let committed_at = self.committed.memberships().newest().0;
        let mut logs = self.nodes.iter().filter_map(Node::latest_replica).map(|it| it.raft());
        logs.any(|it| {
            it.membership_index() > committed_at && !is_lasting_voter(it.membership(), node)
        })
    }

    /// Whether a membership change leaves an intact copy of everything among the voters.
    pub(super) fn permits_change(&mut self, steps: &[Step]) -> bool {
        if self.own.damaged == 0 {
            return true;
        }
        for step in steps {
            if let Step::Demote(NodeId(node)) | Step::Remove(NodeId(node)) = *step
                && node <= self.scenario.machines()
                && let Err(reason) = self.survey(node).permit_departure()
            {
                self.trace_text(node, format_args!("membership change skipped: {reason}"));
                return false;
            }
        }
        true
    }

    fn config(&self, machine: &Node) -> Config {
        self.scenario.engine_config(machine.id, address, 0)
    }

    /// Whether injected damage is still detectable on a machine's disk.
    pub(super) fn is_damaged(&self, machine: &Node) -> bool {
        machine.drive.is_struck
            && RecoveredReplica::claimed(&machine.drive.disk, self.config(machine)).is_none()
    }

    /// Does what the manual tells an operator whose cluster waits for a node that is lost for good.
    pub(super) fn discard_torn_writes(&mut self) -> CheckResult {
        if self.own.corruption.forbids_operator() {
            return Ok(());
        }
        for node in 1..=self.scenario.machines() {
            let Some(replica) = &self.nodes[node_index(node)].replica else { continue };
            let is_lost = |voter: NodeId| {
                let log = |it: &Node| it.latest_replica().map(ObservedLog::of).unwrap_or_default();
                let (voter, logs) = (&self.nodes[node_index(voter.0)], self.nodes.iter().map(log));
                voter.refuses_damaged_disk() || log(voter).is_beyond_repair(&Vec::from_iter(logs))
            };
            if replica.raft().leader().is_none() && replica.raft().awaited_voters().any(is_lost) {
                self.crash(node, false);
                self.allow_forgetting(node);
                let discarded = Store::discard_torn_write(&mut self.node(node).drive.disk);
                self.trace_text(
                    node,
                    format_args!("{}", crate::trace::format::discarded_torn_write(&discarded)),
                );
                QueueTest::start_node(self, node)?;
            }
        }
        Ok(())
    }

    /// Stops a process whose disk is damaged, so that recovery finds the damage.
    pub(super) fn stop_if_damaged(&mut self, node: u64) {
        if self.is_damaged(&self.nodes[node_index(node)]) {
            self.node(node).stop(DownReason::Crashed, false);
        }
    }

    /// Restarts damaged nodes once more after convergence, and lists the ones that are not yet repaired. Damage can
    /// stay hidden: a lost write looks as if it was never issued until another write follows it.
    pub(super) fn recheck_damaged(&mut self) -> CheckResult<Vec<String>> {
        let mut found = Vec::new();
        for node in Vec::from_iter(self.members().map(|machine| machine.id.0)) {
            let machine = &self.nodes[node_index(node)];
            // `is_damaged` opens a copy of the disk and loads only its snapshot, so entries freed after that snapshot
            // look missing. So once the node has restarted and reread its disk, trust its own status instead.
            let has_looked = machine.drive.is_rechecked && machine.reports_no_damage();
            if machine.replica.is_none() || has_looked || !self.is_damaged(machine) {
                continue;
            }
            found.push(format!("node {node} is not whole"));
            if !std::mem::replace(&mut self.node(node).drive.is_rechecked, true) {
                self.stop_if_damaged(node);
                QueueTest::start_node(self, node)?;
            }
        }
        Ok(found)
    }
}
