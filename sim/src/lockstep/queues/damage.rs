//! Injects disk damage, but only as much as the cluster can survive without losing data.

use super::QueueTest;
use crate::damage::{DamageCause, Decay};
use crate::damage_budget::{self, MachineFacts, RaftHardState, RecoveredReplica, StateToPreserve};
use crate::lockstep::node::{DownReason, Node, address, node_index};
use crate::lockstep::world::{CheckResult, SimulationTest, World};
use engine::engine::{Config, RoleName};
use engine::ids::NodeId;
use engine::raft::{LogPosition, Membership};

/// How many consecutive write jobs a misdirected-write fault may try to hit before it is dropped.
const MISDIRECT_ATTEMPTS_MAX: u32 = 20;

/// The cluster state needed to decide whether a disk may be damaged.
struct DamageSurvey {
    node: NodeId,
    needs: StateToPreserve,
    membership: Membership,
    places: Vec<MachineFacts>,
}

impl DamageSurvey {
    /// See [`damage_budget::may_damage`].
    fn may_damage(&self, will_remember: bool) -> Result<(), damage_budget::Refusal> {
        damage_budget::may_damage(
            self.node,
            will_remember,
            &self.needs,
            &self.membership,
            &self.places,
        )
    }
}

impl World<'_, QueueTest> {
    /// Damages stored bytes. Losing a whole file also stops the process.
    pub(super) fn corrupt_disk(&mut self, node: u64, how: Decay) {
        self.node(node).drive.aim.record_damage_attempt(DamageCause::Decay(how));
        if !self.allow_partial_damage(node, how) {
            return;
        }
        if how == Decay::File {
            self.node(node).stop(DownReason::Crashed, false);
        }
        if let Some(what) = self.node(node).drive.corrupt_durable_bytes(how) {
            self.trace_text(node, format_args!("{what}"));
        }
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

    /// Whether the cluster can survive this machine losing all its data now. If so, the vote oracle also forgets the
    /// machine's past votes.
    pub(super) fn try_allow_data_loss(&mut self, node: u64) -> bool {
        let survey = self.damage_survey(node);
        self.allow_total_loss(node, &survey)
    }

    fn allow_total_loss(&mut self, node: u64, survey: &DamageSurvey) -> bool {
        let may_strike = self.record_damage_verdict(node, &survey.may_damage(false));
        if may_strike {
            self.own.votes.forgive(NodeId(node));
        }
        may_strike
    }

    /// Whether the cluster can survive partial damage to this machine's disk. Unlike after a total loss, the node may
    /// still know which entries it is missing.
    fn allow_partial_damage(&mut self, node: u64, how: Decay) -> bool {
        // Losing a whole file also ends the process and its pending writes.
        if how == Decay::File {
            return self.try_allow_data_loss(node);
        }
        let survey = self.damage_survey(node);
        let verdict = survey.may_damage(true);
        // `raft_state_survives_damage` is called last, because it takes several copies of the disk.
        if verdict.is_ok() && !self.raft_state_survives_damage(node, how) {
            return self.allow_total_loss(node, &survey);
        }
        self.record_damage_verdict(node, &verdict)
    }

    /// Whether a machine that is about to lose some bytes will still know its term, its vote and how much of the log it
    /// has acknowledged.
    fn raft_state_survives_damage(&self, node: u64, how: Decay) -> bool {
        let machine = &self.nodes[node_index(node)];
        RaftHardState::outlive(
            &machine.drive.disk,
            &machine.drive.damaged_copy(how),
            &self.config(machine),
        )
    }

    fn record_damage_verdict(
        &mut self,
        node: u64,
        verdict: &Result<(), damage_budget::Refusal>,
    ) -> bool {
        match verdict {
            Ok(()) => {
                self.own.damaged += 1;
                self.node(node).drive.is_struck = true;
            }
            Err(refusal) => self.trace_text(node, format_args!("is not damaged: {refusal}")),
        }
        verdict.is_ok()
    }

    fn damage_survey(&self, node: u64) -> DamageSurvey {
        let (_, membership) = self.committed.memberships().newest();
        let log = self.committed.log();
        let index = log.last_index();
        let term = log.entry(index).map_or_else(Default::default, |entry| entry.term);
        let committed = LogPosition { term, index };
        let machine = &self.nodes[node_index(node)];
        let RaftHardState { vouched: claimed, term, .. } = match &machine.replica {
            Some(replica) => RaftHardState::of(replica),
            None => RaftHardState::claimed(&machine.drive.disk, &self.config(machine))
                .unwrap_or_default(),
        };
        let needs = StateToPreserve { committed, claimed, term };
        let is_campaigning = |role| matches!(role, RoleName::PreCandidate | RoleName::Candidate);
        let place = |machine: &Node| {
            // Only the other voters' disks decide whether the damage is survivable, so no other disk is opened.
            let counts = machine.id != NodeId(node) && membership.is_voter(machine.id);
            let open = || RecoveredReplica::durable(&machine.drive.disk, self.config(machine));
            let copy = counts.then(open).flatten();
            MachineFacts {
                node: machine.id,
                is_whole: copy.is_some(),
                has_all: copy.is_some_and(|copy| needs.are_met_by(&copy)),
                is_campaigning: machine.replica.is_some() && is_campaigning(machine.role.0),
            }
        };
        let places = self.nodes.iter().map(place).collect();
        DamageSurvey { node: NodeId(node), needs, membership: membership.clone(), places }
    }

    fn config(&self, machine: &Node) -> Config {
        self.scenario.engine_config(machine.id, address, 0)
    }

    /// Whether injected damage is still detectable on a machine's disk.
    pub(super) fn is_damaged(&self, machine: &Node) -> bool {
        machine.drive.is_struck
            && RecoveredReplica::claimed(&machine.drive.disk, self.config(machine)).is_none()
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
        for node in 1..=self.scenario.machines() {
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
