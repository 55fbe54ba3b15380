//! Runs the oracles: after each turn, while the cluster heals, and over the whole run.

use super::QueueTest;
use super::actors::OPERATOR_CLIENT_ID;
use crate::checkers::oracle::committed::{Applied, Indices, check_logs_match};
use crate::checkers::oracle::digests::Digests;
use crate::checkers::oracle::model::Model;
use crate::checkers::oracle::progress::{ClientState, no_progress_violation, obstacles};
use crate::checkers::oracle::timeliness::Turn;
use crate::checkers::oracle::true_time::ClockSample;
use crate::checkers::oracle::{
    Rule, bodies, corruption, levels, nothing_lost, permissions, pools, quorums,
};
use crate::history::Outcome;
use crate::history::request::Request;
use crate::scenario::IsolationTrigger as Turning;
use crate::trace::{Party, format};
use crate::worlds::lockstep::node::{Node, node_index};
use crate::worlds::lockstep::world::{CheckResult, World, kind};
use engine::access::Who;
use engine::agreement::LEVEL_WITH_TIME_EXCHANGE;
use engine::engine::RoleName;
use engine::ids::{LogIndex, NodeId, Term};
use engine::replica::{Event, Replica};
use engine::state_machine::StateMachine;
use queues::{Queues, Reply};
use std::sync::Arc;

impl World<'_, QueueTest> {
    /// Checks and traces an event that a node reported.
    pub(super) fn on_event(&mut self, node: u64, event: &Event) -> CheckResult {
        if self.trace.is_read() {
            let what = format::event(event, self.node(node).role.0 == RoleName::Leader);
            self.trace_with_role(Party::Node(node), what);
        }
        let now_us = self.now_us;
        corruption::check_event(now_us, NodeId(node), &self.node(node).drive.disk, event)?;
        match *event {
            Event::Role { role, term, leader } => {
                self.add_to_trace_hash(
                    kind::TAG_ROLE,
                    node,
                    [term.0, leader.map_or(0, |leader| leader.0)],
                );
                self.node(node).role = (role, term);
                if self.node(node).seen.is_removed && role != RoleName::Follower {
                    let explanation = format!("node {node} was removed, knows it, and is {role:?}");
                    return self.fail(Rule::Membership, explanation);
                }
                if role == RoleName::Leader {
                    self.check_elected(node)?;
                    self.isolate_leader_if_triggered(node, Turning::Elected);
                }
            }
            Event::Applied { index, term, hlc } => {
                self.add_to_trace_hash(kind::APPLIED_TAG, node, [index.0, hlc.0]);
                let applied = Applied { index, term, stamp: hlc };
                let replica = self.node(node).replica.as_ref();
                let in_term = replica.map_or(term, |replica| replica.raft().term());
                self.committed.applied(now_us, NodeId(node), in_term, applied)?;
                if self.own.applications.is_some() {
                    return Ok(());
                }
                self.own.judge.check_new_entries(
                    now_us,
                    &self.own.history,
                    self.committed.log(),
                )?;
                let replicas = || self.nodes.iter().filter_map(|node| node.replica.as_ref());
                let slowest = || replicas().map(Replica::applied_index).min().unwrap_or_default();
                self.own.judge.check_reads_up_to_slowest(
                    &self.own.history,
                    self.committed.log(),
                    slowest,
                )?;
            }
            Event::Truncated { from } => {
                self.add_to_trace_hash(kind::OTHER_EVENT_TAG, node, [1, from.0])
            }
            Event::Membership { index, ref membership } => {
                self.add_to_trace_hash(kind::OTHER_EVENT_TAG, node, [3, index.0]);
                self.node(node).seen.memberships[1] = Arc::new((**membership).clone());
                if membership.is_joint() && self.node(node).role.0 == RoleName::Leader {
                    self.isolate_leader_if_triggered(node, Turning::JointEntered);
                }
            }
            Event::Removed { index } => {
                self.add_to_trace_hash(kind::OTHER_EVENT_TAG, node, [4, index.0]);
                self.node(node).seen.is_removed = true;
            }
            Event::Installed { index, term, hlc } => {
                self.add_to_trace_hash(kind::OTHER_EVENT_TAG, node, [5, index.0]);
                let applied = Applied { index, term, stamp: hlc };
                self.committed.installed(now_us, NodeId(node), applied)?;
                self.own.timeliness.on_snapshot_installed(NodeId(node));
            }
            Event::SnapshotTooLarge { index, .. } => {
                self.add_to_trace_hash(kind::OTHER_EVENT_TAG, node, [11, index.0])
            }
            Event::Lost { index } => {
                self.add_to_trace_hash(kind::OTHER_EVENT_TAG, node, [6, index.0])
            }
            Event::Damaged { index, is_snapshot } => {
                self.add_to_trace_hash(
                    kind::OTHER_EVENT_TAG,
                    node,
                    [7 + u64::from(is_snapshot), index.0],
                );
            }
            Event::FileDamaged(damaged) => {
                self.add_to_trace_hash(kind::OTHER_EVENT_TAG, node, [10, damaged.offset])
            }
            Event::Repaired { entries } => {
                self.add_to_trace_hash(kind::OTHER_EVENT_TAG, node, [11, entries])
            }
            Event::Space { ref shortage } => {
                self.add_to_trace_hash(
                    kind::OTHER_EVENT_TAG,
                    node,
                    [7, u64::from(shortage.is_some())],
                );
            }
            Event::Fatal { .. } => self.add_to_trace_hash(kind::OTHER_EVENT_TAG, node, [2, 0]),
        }
        Ok(())
    }

    fn check_elected(&mut self, node: u64) -> CheckResult {
        let (now_us, machine) = (self.now_us, &self.nodes[node_index(node)]);
        let Some(replica) = &machine.replica else { return Ok(()) };
        let [before, now] = &machine.seen.memberships;
        self.own.votes.elected(now_us, machine.id, machine.role.1, [before, now])?;
        self.own.leaders.elected(
            now_us,
            (machine.id, machine.life),
            machine.role.1,
            &self.committed,
            replica.status().first_index,
            |index| replica.term_at(index),
        )
    }

    /// Compares what a node's queues derive with its source and, in a dense run, their state with the model.
    fn check_queues(&mut self, node: u64, is_thorough: bool) -> CheckResult {
        let Some(replica) = &self.nodes[node_index(node)].replica else { return Ok(()) };
        let (now_us, id, applied) = (self.now_us, NodeId(node), replica.applied_index());
        let (queues, model) = (replica.machine(), self.own.judge.model());
        queues.check_invariants();
        if is_thorough {
            self.digests.saw(now_us, id, applied, queues.digest())?;
        }
        // A wrong state may be purged before any client reads it.
        let is_modelled = replica.raft().is_leader()
            && self.scenario.is_dense()
            && self.own.applications.is_none()
            && applied == self.committed.log().last_index();
        match (is_modelled, is_thorough) {
            (true, true) => compare_with_model(now_us, id, queues, model),
            (true, false) => {
                nothing_lost::check_descriptions(now_us, id, model, |it| ask(queues, it))
            }
            (false, _) => Ok(()),
        }
    }

    /// Checks a node after each of its turns.
    pub(super) fn check_node(&mut self, node: u64) -> CheckResult {
        // A dense run also compares the whole state with the model, which costs more than a digest.
        let interval = if self.scenario.is_dense() { 64 } else { 1 };
        let (now_us, is_alone) = (self.now_us, self.scenario.machines() == 1);
        let machine = self.node(node);
        let Some(replica) = &machine.replica else { return Ok(()) };
        let level = replica.agreement().level;
        levels::check_applied(now_us, (machine.id, machine.level), level)?;
        let raft = replica.raft();
        let (term, commit, applied) = (raft.term(), raft.commit_index(), replica.applied_index());
        machine.drive.durable_index_max = machine.drive.durable_index_max.max(raft.durable_index());
        let leads = raft.is_leader();
        let has_applied = applied != machine.seen.indices.applied;
        let has_committed = commit > machine.seen.indices.commit;
        machine.seen.indices.advance(now_us, NodeId(node), Indices { term, commit, applied })?;
        machine.seen.wake_ups.settle(
            now_us,
            replica,
            has_applied || replica.is_entry_partly_applied(),
        )?;
        if leads && raft.term_at(raft.last_index()) == Some(term) {
            let at = machine.clock.steady_time_at(now_us);
            machine.seen.pace.restart_if_clock_stepped(raft);
            machine.seen.pace.stamped(now_us, NodeId(node), term, at, raft.last_stamp())?;
            machine.seen.pace.note_log_time_initialised(replica.is_log_time_settled());
        }
        let is_at_index =
            has_applied && replica.is_between_entries() && applied.0.is_multiple_of(interval);
        let messages = replica.machine().message_count();
        let is_due = is_at_index && Digests::is_due(applied, messages);
        // The next entry may mend a wrong state, so a single node with few messages is checked after each.
        let is_cheap = is_alone && messages <= 32 && has_applied && replica.is_between_entries();
        if is_due || is_cheap {
            self.check_queues(node, is_due)?;
        }
        self.check_time(node)?;
        self.check_timeliness(node)?;
        if has_committed && leads {
            self.check_commit(node, commit)?;
            self.isolate_leader_if_triggered(node, Turning::Committed);
        }
        self.check_beliefs(node)?;
        let [before, now] = &mut self.node(node).seen.memberships;
        if !Arc::ptr_eq(before, now) {
            before.clone_from(now);
        }
        Ok(())
    }

    fn check_time(&mut self, node: u64) -> CheckResult {
        let at_us = self.now_us;
        let machine = &self.nodes[node_index(node)];
        let Some(replica) = &machine.replica else { return Ok(()) };
        let moment = ClockSample {
            at_us,
            truth: machine.clock.true_utc(at_us),
            now: machine.clock.now(at_us),
            is_steady_sound: machine.clock.sample_steadiness(),
            are_servers_sound: self.own.time_servers.is_majority_correct(),
        };
        self.own.true_time.turned(&moment, replica)
    }

    fn check_timeliness(&mut self, node: u64) -> CheckResult {
        let machine = &self.nodes[node_index(node)];
        let Some(replica) = &machine.replica else { return Ok(()) };
        let turn = Turn { at_us: self.now_us, node: machine.id, replica };
        let life_of = |node: NodeId| {
            let machine = &self.nodes[node_index(node.0)];
            machine.replica.as_ref().map(|_| machine.life)
        };
        self.own.timeliness.check_after_turn(&turn, life_of, self.committed.log())
    }

    /// Checks that a committed entry is durable on a quorum, unless the scenario makes syncs do nothing.
    fn check_commit(&mut self, node: u64, commit: LogIndex) -> CheckResult {
        if self.scenario.disk.lying_sync {
            return Ok(());
        }
        let (now_us, machine) = (self.now_us, &self.nodes[node_index(node)]);
        let Some(term) = machine.replica.as_ref().and_then(|replica| replica.term_at(commit))
        else {
            return Ok(());
        };
        let [before, now] = &machine.seen.memberships;
        let holds = |voter: NodeId| {
            let mut machines = self.nodes.iter();
            machines.any(|machine| machine.id == voter && machine.has_stored_entry(commit, term))
        };
        quorums::check_commit(now_us, NodeId(node), commit, [before, now], holds)
    }

    /// Checks that the match index that a follower reports in `term` is durable on its disk.
    pub(super) fn check_match_is_durable(
        &self,
        node: u64,
        term: Term,
        index: LogIndex,
    ) -> CheckResult {
        let machine = &self.nodes[node_index(node)];
        let Some(replica) = &machine.replica else { return Ok(()) };
        // A response from an earlier term, delayed until a sync, may refer to entries that were replaced since.
        let is_late = replica.raft().term() != term;
        if is_late || self.scenario.disk.lying_sync {
            return Ok(());
        }
        let found = replica.term_at(index);
        if found.is_none_or(|found| machine.has_stored_entry(index, found)) {
            return Ok(());
        }
        let explanation =
            format!("node {node} vouches for entry {index}, which is not on its disk: {found:?}");
        self.fail(Rule::Quorum, explanation)
    }

    /// Checks that a membership change is answered only after it is committed.
    pub(super) fn check_change_is_committed(&mut self, node: u64, index: LogIndex) -> CheckResult {
        let Some(replica) = &self.node(node).replica else { return Ok(()) };
        let commit = replica.raft().commit_index();
        if index <= commit {
            return Ok(());
        }
        let explanation = format!(
            "node {node} answers a change at entry {index}, and has committed up to {commit}"
        );
        self.fail(Rule::Membership, explanation)
    }

    /// The machines of the current members; other nodes need not converge.
    pub(super) fn members(&self) -> impl Iterator<Item = &Node> {
        let (_, membership) = self.committed.memberships().newest();
        self.nodes.iter().filter(|machine| membership.contains(machine.id))
    }

    /// Whether the probe client received its message. A refusal for lack of space also counts; the reference model
    /// checks that the refusal was justified.
    fn is_probe_answered(&self) -> bool {
        let probe = self.own.clients.len() as u64 - 1;
        self.own.history.operations.iter().rev().any(|operation| {
            operation.client == probe
                && matches!(&operation.outcome, Outcome::Replied { messages, reply, .. }
                    if !messages.is_empty() || pools::full_pool_refusal(reply).is_some())
        })
    }

    /// Whether the cluster has converged. Fails if the time limit has passed.
    pub(super) fn check_convergence(&mut self) -> CheckResult<bool> {
        let is_answered = self.own.applications.is_some() || self.is_probe_answered();
        if !is_answered && self.own.clients.last().is_some_and(|probe| probe.unanswered() == 0) {
            // Other clients evicted the probe's session, which can happen with a low session limit.
            self.send_probe();
        }
        let clients: Vec<ClientState> = (0..)
            .zip(&self.own.clients)
            .map(|(client, state)| ClientState { client, unanswered: state.unanswered() })
            .collect();
        let states: Vec<_> = self.members().map(|machine| (machine.id, machine.state())).collect();
        let mut found = obstacles(&states, &clients, is_answered);
        if self.own.applications.as_ref().is_some_and(|it| !it.is_finished) {
            found.push("the applications have not drained their queues".to_owned());
        }
        let (made_at, membership) = self.committed.memberships().newest();
        self.own.admin.finish(self.now_us, membership);
        if self.own.admin.is_busy() {
            found.push("the operator waits for an answer".to_owned());
        }
        if !self.committed.memberships().is_settled() {
            found.push(format!("the membership of entry {made_at} is joint"));
        }
        self.schedule_wake(OPERATOR_CLIENT_ID);
        for machine in self.nodes.iter().filter(|machine| machine.unanswered_requests() > 0) {
            let (node, count) = (machine.id, machine.unanswered_requests());
            found.push(format!("node {node} has not resolved {count} requests"));
        }
        found.extend(self.members_without_time());
        if found.is_empty() {
            found = self.recheck_damaged()?;
        }
        let end_us = self.own.catch_up.deadline_us(self.now_us, self.scenario.end_us(), &states);
        if found.is_empty() || self.now_us < end_us {
            return Ok(found.is_empty());
        }
        // Report a safety violation in preference to a liveness violation.
        self.finish_model()?;
        Err(no_progress_violation(self.now_us, self.scenario.healed_us(), &found))
    }

    /// Lists the members that support timekeeping (`LEVEL_WITH_TIME_EXCHANGE`) but do not know the cluster time yet.
    /// Empty if too many time servers are wrong.
    fn members_without_time(&self) -> Vec<String> {
        let knows = |machine: &Node, replica: &Replica<Queues>| {
            let now = machine.clock.now(self.now_us);
            replica.agreement().level < LEVEL_WITH_TIME_EXCHANGE
                || replica.cluster_time(now).is_some()
        };
        let lost = self.members().filter(|machine| {
            machine.replica.as_ref().is_some_and(|replica| !knows(machine, replica))
        });
        let lost = lost.filter(|_| self.own.time_servers.is_majority_correct());
        lost.map(|machine| format!("node {} does not know what time it is", machine.id)).collect()
    }

    /// Checks the history against the reference model, if the run has one.
    fn finish_model(&self) -> CheckResult<Option<&Model>> {
        let QueueTest { applications, judge, history, .. } = &self.own;
        applications.is_none().then(|| judge.finish(history, self.committed.log())).transpose()
    }

    /// Checks all rules over the whole run.
    pub(super) fn verify_all(&self) -> CheckResult {
        let model = self.finish_model()?;
        if let Some(model) = model {
            self.own.true_time.check_expiries(self.now_us, self.committed.log(), model)?;
        }
        let memberships = self.committed.memberships();
        memberships.check_answers(&self.own.history.changes, self.committed.log())?;
        let up = self.members().filter_map(|it| Some((it.id, it.replica.as_ref()?)));
        let up: Vec<_> = up.collect();
        for &(node, replica) in &up {
            replica.check_invariants();
            let machine = replica.machine();
            machine.check_invariants();
            let Some(model) = model else { continue };
            compare_with_model(self.now_us, node, machine, model)?;
            bodies::check(self.now_us, (node, machine), self.committed.log(), &model.queues)?;
        }
        if let Some(user) = up.first().and_then(|(_, replica)| replica.user(Who::Administrator)) {
            permissions::check(&self.own.history, user)?;
        }
        let last = self.committed.log().last_index();
        for pair in up.windows(2) {
            let ((left, one), (right, other)) = (pair[0], pair[1]);
            let terms = |index: LogIndex| (one.term_at(index), other.term_at(index));
            let first = one.status().first_index.max(other.status().first_index).0.max(1);
            check_logs_match(self.now_us, (left, right), first..=last.0, terms)?;
        }
        Ok(())
    }
}

fn compare_with_model(now_us: u64, node: NodeId, machine: &Queues, model: &Model) -> CheckResult {
    nothing_lost::check_all_pages(now_us, node, model, |request| ask(machine, request))
}

fn ask(machine: &Queues, request: &Request) -> Reply {
    let mut reply = machine.query(&request.encode());
    Queues::tell(&mut reply);
    reply
}
