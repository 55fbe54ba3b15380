//! Samples the faults in force and the nodes' logs. Next: `oracle::progress::during_faults` for the rule.

use super::QueueTest;
use crate::checkers::oracle::progress::during_faults::{
    Conditions, Nodes, ProgressDuringFaults, Sample,
};
use crate::scenario::tape::Address;
use crate::workloads::contract::Scrutiny;
use crate::worlds::lockstep::node::Node;
use crate::worlds::lockstep::world::{CheckResult, World};
use engine::ids::{LogIndex, Term};
use engine::raft::Membership;

/// A leader whose reads hang notices that after a second.
const READ_PATIENCE_US: u64 = 1_000_000;
/// A disk that needs longer hangs, and the others must not wait for it.
const SLOW_DISK_US_MAX: u64 = 5_000_000;

impl World<'_, QueueTest> {
    pub(super) fn check_progress(&mut self) -> CheckResult {
        let is_due = |it: &&ProgressDuringFaults| !self.is_healed && it.is_sample_due(self.now_us);
        let Some(rule) = self.own.progress.as_ref().filter(is_due) else { return Ok(()) };
        let sample = self.sample(rule);
        self.own.progress.as_mut().map_or(Ok(()), |it| it.check(self.now_us, sample))
    }

    /// What the applications' checker and this rule have judged.
    pub(super) fn scrutiny(&self) -> Scrutiny {
        let required = self.own.progress.as_ref().map(|it| it.was_required).unwrap_or_default();
        let [progress_required, progress_required_of_a_part] = required.map(u64::from);
        let others = self.own.applications.as_ref().map(|it| it.scrutiny).unwrap_or_default();
        Scrutiny { progress_required, progress_required_of_a_part, ..others }
    }

    fn sample(&self, rule: &ProgressDuringFaults) -> Sample {
        let log = self.committed.log();
        let committed_term = log.entries().last().map_or(Term::ZERO, |it| it.term);
        let mut sample = Sample {
            conditions: self.conditions(rule),
            applied: log.last_index(),
            lives: self.nodes.iter().map(|it| it.life).collect(),
            ..Sample::default()
        };
        for machine in &self.nodes {
            let Some(replica) = &machine.replica else {
                sample.indices.push((LogIndex::ZERO, LogIndex::ZERO));
                continue;
            };
            let (raft, applied) = (replica.raft(), replica.applied_index());
            sample.indices.push((raft.last_index(), applied));
            sample.highest_term = sample.highest_term.max(raft.term());
            sample.is_idle |= machine.is_running()
                && raft.is_leader()
                && raft.term() == committed_term
                && applied == raft.last_index();
            let mut delay_us = raft.disk_allowance().0
                + 4 * (machine.turn_slow_us + self.links.inbound_lag_us(machine.id.0));
            if self.has_slow_disk(machine) {
                delay_us += READ_PATIENCE_US + 2 * self.disk_us(machine).min(SLOW_DISK_US_MAX);
            } else {
                sample.disk_us = sample.disk_us.max(self.disk_us(machine));
            }
            sample.delay_us = sample.delay_us.max(delay_us);
        }
        sample
    }

    fn conditions(&self, rule: &ProgressDuringFaults) -> Conditions {
        let replicas = || self.nodes.iter().filter_map(Node::latest_replica);
        let agreed = replicas().map(|it| it.agreement().level).max().unwrap_or_default();
        let select = |is_it: &dyn Fn(&Node) -> bool| -> Nodes {
            self.nodes.iter().filter(|it| is_it(it)).map(|it| it.id).collect()
        };
        let reaches = |from: u64, to: u64| {
            self.links.is_up(Address::Node(from), Address::Node(to))
                && self.links.inbound_lag_us(to) == 0
                && rule.is_link_good(from, to)
        };
        let (committed_at, committed) = self.committed.memberships().newest();
        let later =
            replicas().map(|it| it.raft()).filter(|it| it.membership_index() > committed_at);
        let mut voter_sets = Vec::new();
        let memberships = later.map(|it| it.membership()).chain([committed]);
        for voters in memberships.flat_map(|it: &Membership| [it.incoming(), it.outgoing()]) {
            let set = voters.iter().copied().collect();
            if !voters.is_empty() && !voter_sets.contains(&set) {
                voter_sets.push(set);
            }
        }
        let hears = |to: &Node| select(&|from| from.id == to.id || reaches(from.id.0, to.id.0));
        Conditions {
            working: select(&|it| {
                self.is_working(it) && it.level >= agreed && rule.was_life(it.id, it.life)
            }),
            uncertain: select(&|it| {
                it.replica.as_ref().is_some_and(|it| it.raft().has_uncertain_tail())
            }),
            hears: self.nodes.iter().map(hears).collect(),
            voter_sets,
        }
    }

    fn is_working(&self, machine: &Node) -> bool {
        let drive = &machine.drive;
        machine.is_running()
            && machine.turn_slow_us <= self.scenario.engine.election_timeout_ms * 20
            && !self.has_slow_disk(machine)
            && !drive.is_struck
            && !drive.is_lying
            && !drive.disk.has_limited_room()
    }

    /// Whether its jobs need more than half an election timeout.
    fn has_slow_disk(&self, machine: &Node) -> bool {
        self.disk_us(machine) > self.scenario.engine.election_timeout_ms * 500
    }

    fn disk_us(&self, machine: &Node) -> u64 {
        machine.drive.busy_until_us.saturating_sub(self.now_us)
    }
}
