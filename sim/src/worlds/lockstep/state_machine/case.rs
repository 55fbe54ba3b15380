//! The input of one run of a typed machine, in parts that can be removed one by one. Next: `harness::explain`, which does.

use crate::scenario::{Admin, Scenario};
use crate::support::streams::Stream;
use std::ops::Range;

/// How many times a client runs its code while there are faults.
const ROUNDS_PER_CLIENT: u64 = 40;
/// The time that the last rounds may take, beyond what the cluster needs to recover, in milliseconds.
const LAST_ROUND_MS: u64 = 60_000;

/// One run of a client's code. Its random numbers depend only on the seed, the client and its number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Round {
    /// When it begins, or later if the client is busy, in microseconds.
    pub at_us: u64,
    /// The client, from 0.
    pub client: u64,
    /// Its number among the client's rounds.
    pub number: u64,
}

/// What the operator wants of the membership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MemberChange {
    Join(u64),
    Remove(u64),
}

/// A node that returns to the older build for a while.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Rollback {
    node: u64,
    during_us: Range<u64>,
    /// The member that is upgraded only afterwards, and so keeps the version from rising.
    last: u64,
}

/// A cluster with its faults, and what its clients and its operator do.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct Case {
    /// The cluster and its faults.
    pub scenario: Scenario,
    /// The rounds of all clients, by time.
    pub rounds: Vec<Round>,
    /// The nodes that begin with an older build, each with the time from which it starts the newer, in microseconds.
    pub upgrades: Vec<(u64, u64)>,
    pub(crate) rollback: Option<Rollback>,
    /// The changes of the membership, by time in microseconds.
    pub(crate) changes: Vec<(u64, MemberChange)>,
    /// Whether the trace has every message and every change of a node.
    pub(crate) is_detailed: bool,
}

impl Case {
    /// A case in which only the scenario happens.
    pub(crate) fn of(scenario: Scenario) -> Self {
        Self {
            scenario,
            rounds: Vec::new(),
            upgrades: Vec::new(),
            rollback: None,
            changes: Vec::new(),
            is_detailed: false,
        }
    }

    /// The case of a seed. With `has_older_build`, the founders begin with that, and most are upgraded.
    #[must_use]
    pub fn from_seed(seed: u64, clients: u64, has_older_build: bool) -> Self {
        let (mut scenario, mut stream) =
            (Scenario::without_performance_model(seed), Stream::new(seed, "case"));
        (scenario.spares, scenario.admin) = (u64::from(stream.one_in(2)), Admin::default());
        scenario.drop_faults_of_absent_nodes();
        (scenario.workload.clients, scenario.workload.pause_us) = (clients, 2_000);
        // The log is short, and should still be cut by snapshots.
        scenario.engine.snapshot_log_bytes = stream.pick(&[300, 1_000, 4_000, 64_000]);
        scenario.healing_ms += LAST_ROUND_MS;
        let (nodes, end_us) = (scenario.nodes, scenario.healed_us());
        let mut case = Self::of(scenario);
        for client in 0..clients {
            let times: Vec<u64> =
                (0..ROUNDS_PER_CLIENT).map(|_| stream.between(0, end_us)).chain([end_us]).collect();
            case.rounds.extend((0..).zip(times).map(|(number, at_us)| Round {
                at_us,
                client,
                number,
            }));
        }
        case.rounds.sort_by_key(|round| round.at_us);
        if case.scenario.spares > 0 {
            let joins_us = stream.between(0, end_us / 2);
            case.changes.push((joins_us, MemberChange::Join(nodes + 1)));
            let removal =
                (stream.between(joins_us, end_us), MemberChange::Remove(stream.between(1, nodes)));
            case.changes.extend(stream.one_in(2).then_some(removal));
        }
        for node in (1..=nodes).filter(|_| has_older_build) {
            let at_ms = if stream.one_in(8) {
                u64::MAX / 2_000
            } else {
                stream.between(0, case.scenario.faults_ms / 2)
            };
            case.scenario.add_restart(node, at_ms, at_ms + stream.between(1, 500));
            case.upgrades.push((node, at_ms * 1_000));
        }
        case.add_rollback(&mut Stream::new(seed, "rollback"));
        case.scenario.faults.sort_by_key(|fault| fault.at_ms);
        case
    }

    /// Rolls the first upgraded node back, if the last stays a member.
    fn add_rollback(&mut self, stream: &mut Stream) {
        let times = || self.upgrades.iter().map(|&(node, at_us)| (at_us / 1_000, node));
        let Some(((first_ms, node), (last_ms, last))) = times().min().zip(times().max()) else {
            return;
        };
        let is_removed = self.changes.iter().any(|it| it.1 == MemberChange::Remove(last));
        let last_ms = last_ms.min(self.scenario.faults_ms);
        if is_removed || first_ms + 3 > last_ms {
            return;
        }
        let back_ms = stream.between(first_ms.midpoint(last_ms), last_ms - 2);
        self.scenario.add_restart(node, back_ms, back_ms + 1);
        self.scenario.add_restart(node, last_ms, last_ms + 1);
        self.rollback = Some(Rollback { node, during_us: back_ms * 1_000..last_ms * 1_000, last });
    }

    /// A case that repeats this one up to a random time, and then has some other rounds, or more faults.
    pub(crate) fn mutate(mut self, seed: u64) -> Self {
        let stream = &mut Stream::new(seed, "mutation");
        let from_us = stream.between(0, self.scenario.healed_us());
        if stream.one_in(3) {
            self.scenario.add_faults_from(from_us / 1_000, stream);
        } else {
            let count = stream.skewed(1, self.rounds.len().max(1) as u64) as usize;
            let later = self.rounds.iter_mut().filter(|it| it.at_us >= from_us).take(count);
            later.for_each(|it| it.number = stream.next_u64());
        }
        self
    }

    /// Whether a node that starts at `now_us` runs the older build.
    #[must_use]
    pub fn runs_older_build(&self, node: u64, now_us: u64) -> bool {
        let is_old = |node| self.upgrades.iter().any(|it| it.0 == node && now_us < it.1);
        // Shrinking may have removed the last node, or all upgrades.
        let is_rolled_back = |it: &Rollback| {
            it.node == node
                && it.during_us.contains(&now_us)
                && it.last <= self.scenario.nodes
                && is_old(it.last)
        };
        is_old(node) || self.rollback.as_ref().is_some_and(is_rolled_back)
    }
}
