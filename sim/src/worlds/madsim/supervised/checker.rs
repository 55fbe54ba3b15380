//! There is one cluster, with one directory for each node id, one vote and one leader in each term, and one log.

use crate::checkers::oracle::quorums::Votes;
use crate::checkers::oracle::{Rule, Violation};
use crate::checkers::outcome::RunStats;
use crate::scenario::Scenario;
use crate::trace::{Party, format};
use crate::worlds::madsim::cluster::Cluster;
use crate::worlds::madsim::hosts::address;
use crate::worlds::madsim::volume::{LogSummary, Volumes};
use crate::worlds::madsim::world::{World, kind};
use crate::worlds::real_nodes::{lock, node_index};
use engine::engine::RoleName;
use engine::hlc::Hlc;
use engine::ids::{ClusterId, LogIndex, NodeId, Term};
use engine::raft::{Body, Membership};
use engine::replica::driver::Output;
use engine::replica::{Event, Replica};
use engine::storage::Identity;
use engine::time::Now;
use node::Observer;
use queues::{Queues, Reply};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// What the tasks of a run share.
#[derive(Clone)]
pub(super) struct Deployment {
    pub(super) cluster: Cluster,
    pub(super) checker: Arc<Mutex<Checker>>,
}

impl Deployment {
    pub(super) fn new(cluster: Cluster, scenario: &Scenario) -> Self {
        let committed =
            (LogIndex::ZERO, Membership::founding(scenario.founders(NodeId(1), address)));
        let checker = Checker { committed, listed: scenario.nodes, ..Checker::default() };
        Self { cluster, checker: Arc::new(Mutex::new(checker)) }
    }
}

#[derive(Default)]
pub(super) struct Checker {
    cluster: Option<ClusterId>,
    /// The cluster that has had a leader.
    pub(super) led: Option<ClusterId>,
    directories: BTreeMap<NodeId, (u8, u8)>,
    votes: Votes,
    leaders: BTreeMap<Term, NodeId>,
    applied: BTreeMap<LogIndex, (Term, Hlc)>,
    joins: u64,
    /// The newest membership that any node knows to be committed.
    pub(super) committed: (LogIndex, Membership),
    /// The length of the member list in the start command.
    pub(super) listed: u64,
    pub(super) acknowledged: u64,
    pub(super) is_verified: bool,
    /// The first start has lost so many volumes that it needs an operator.
    pub(super) is_excused: bool,
}

impl Checker {
    pub(super) fn on_start(&mut self, world: &mut World, machine: u64, identity: &Identity) {
        let (Identity { cluster, node, .. }, volume) =
            (identity, &mut world.volumes[node_index(machine)].attached);
        self.joins += u64::from(volume.node.replace(*node).is_none() && !identity.is_founder());
        let (name, first) = (volume.name, *self.directories.entry(*node).or_insert(volume.name));
        world.trace_text(Party::Node(machine), format_args!("runs as node {node}"));
        let is_second = self.cluster.get_or_insert(*cluster) != cluster;
        if is_second && first == name && Volumes::lost_in_bootstrap(&world.volumes) > 1 {
            // The others have seen other directories. Only one of the two clusters may ever get a leader.
            self.is_excused = true;
        } else if is_second {
            world.report_violation(
                Rule::Membership,
                format!("n{machine} has started a second cluster"),
            );
        } else if first != name {
            world.report_violation(
                Rule::OneVote,
                format!("the volumes {first:?} and {name:?} both vote as node {node}"),
            );
        }
    }

    pub(super) fn has_started(&self, node: NodeId) -> bool {
        self.directories.contains_key(&node)
    }

    /// Empty once the members are exactly one voter on each machine.
    pub(super) fn missing_voters(&self, world: &World) -> Vec<String> {
        let membership = &self.committed.1;
        let attached = world.volumes.iter().map(|it| &it.attached);
        let idle = attached.filter(|it| !it.node.is_some_and(|node| membership.is_voter(node)));
        let mut found = Vec::from_iter(idle.map(|volume| format!("{volume} does not vote")));
        if membership.is_joint() || membership.members().len() != world.volumes.len() {
            found.push(format!("the members are {}", format::members(membership)));
        }
        found
    }

    pub(super) fn add_counts(&self, counts: &mut RunStats) {
        (counts.entries, counts.leaders) = (self.applied.len() as u64, self.leaders.len() as u64);
        (counts.operations, counts.answered) = (self.acknowledged, self.acknowledged);
        (counts.changes, counts.excused) = (self.joins, self.is_excused.into());
    }

    fn on_output(
        &mut self,
        now_us: u64,
        node: NodeId,
        output: &Output<Reply>,
    ) -> Result<(), Violation> {
        let violation = |rule, what| Err(Violation::new(rule, now_us, what));
        match output {
            Output::Send { to, packet } => match packet.raft().map(|it| (it.term, &it.body)) {
                Some((term, Body::VoteRequest { .. })) => {
                    self.votes.voted(now_us, node, term, node)
                }
                Some((term, Body::VoteResponse { granted: true })) => {
                    self.votes.voted(now_us, node, term, *to)
                }
                _ => Ok(()),
            },
            Output::Event(Event::Role { role: RoleName::Leader, term, .. }) => {
                match self.leaders.insert(*term, node) {
                    Some(other) if other != node => violation(
                        Rule::OneLeader,
                        format!("nodes {other} and {node} lead term {term}"),
                    ),
                    _ => Ok(()),
                }
            }
            Output::Event(Event::Applied { index, term, hlc }) => {
                match self.applied.insert(*index, (*term, *hlc)) {
                    Some(other) if other != (*term, *hlc) => violation(
                        Rule::CommittedStays,
                        format!("node {node} has applied another entry {index}"),
                    ),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

/// Reports one process to the checker.
pub(super) struct PodObserver {
    pub(super) deployment: Deployment,
    pub(super) machine: u64,
    pub(super) node: NodeId,
    pub(super) cluster: ClusterId,
}

impl Observer for PodObserver {
    fn on_output(&mut self, _: Now, output: &Output<Reply>) {
        let mut world = self.deployment.cluster.shared.lock();
        if let Output::Event(event) = output {
            world.hash_event(kind::OTHER, self.machine, [self.node.0, 0]);
            world.trace_step(Party::Node(self.machine), || format::event(event, false));
        }
        let result = lock(&self.deployment.checker).on_output(world.now_us(), self.node, output);
        world.record_if_violation(result);
    }

    fn on_turn(&mut self, _: Now, replica: &Replica<Queues>) {
        let (mut world, raft) = (self.deployment.cluster.shared.lock(), replica.raft());
        if raft.is_leader() {
            world.last_leader = world.last_leader.max(Some((raft.term(), self.machine)));
            if *lock(&self.deployment.checker).led.get_or_insert(self.cluster) != self.cluster {
                world.report_violation(
                    Rule::Membership,
                    "two clusters have had a leader".to_owned(),
                );
            }
        }
        let volume = &mut world.volumes[node_index(self.machine)].attached;
        volume.log = LogSummary::of(replica);
        volume.awaited_voters = raft.awaited_voters().filter(|_| raft.leader().is_none()).collect();
        if volume.membership.as_ref().is_none_or(|(_, known)| known != raft.membership()) {
            volume.membership = Some((raft.membership_index(), raft.membership().clone()));
        }
        let (mut checker, committed) =
            (lock(&self.deployment.checker), raft.membership_at(raft.commit_index()));
        if committed.0 > checker.committed.0 {
            checker.committed = committed.clone();
        }
    }
}
