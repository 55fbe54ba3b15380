//! Observes a node and reports to the oracles.
//!
//! Each incarnation of a node's process has its own observer. Next: `crate::oracle` for the rules.

use super::machine::ObservedState;
use super::work;
use super::world::{SharedWorld, World, kind};
use crate::checkers::oracle::committed::{Applied, Indices};
use crate::checkers::oracle::digests::Digests;
use crate::checkers::oracle::log_time::LogTimeRateChecker;
use crate::checkers::oracle::progress::NodeState;
use crate::checkers::oracle::timeliness::Turn;
use crate::checkers::oracle::true_time::ClockSample;
use crate::checkers::oracle::wake_ups::WakeUps;
use crate::checkers::oracle::{Rule, Violation, corruption, quorums};
use crate::trace::{NodeState as NodeNumbers, Party, Role, TraceEventKind, format};
use crate::worlds::damage_budget::ObservedLog;
use crate::worlds::lockstep::clock::EPOCH_US;
use crate::worlds::real_nodes::node_index;
use crate::worlds::real_nodes::verdict::{LIST_ALL_QUEUES, QueueContentReplies, browse_queries};
use engine::api::{Request, Token};
use engine::engine::{RoleName, Status};
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::{Body, Membership, Message};
use engine::replica::driver::{Input, Output};
use engine::replica::{Event, Replica};
use engine::state_machine::StateMachine;
use engine::time::Now;
use node::Observer;
use queues::{Queues, Reply};
use std::sync::Arc;

/// Observes one incarnation of a node's process, and reports to the oracles.
#[derive(Debug)]
pub(super) struct NodeObserver {
    shared: SharedWorld,
    node: NodeId,
    life: u64,
    indices: Indices,
    /// The term of the node's last role event.
    term: Term,
    /// The latest term in which this incarnation was seen to be the leader.
    led: Term,
    pace: LogTimeRateChecker,
    wake_ups: WakeUps,
    /// The latest request that may become a watch.
    may_wait: Option<Token>,
    /// The memberships that the node may have used for quorums: the one at its previous event-loop iteration, and the
    /// current one.
    memberships: [Membership; 2],
    /// Whether the node knows that it was removed.
    is_removed: bool,
    /// A cache, used after the fault phase: an applied index, with the state digest and queue contents at that index.
    settled: Option<(LogIndex, u64, Arc<QueueContentReplies>)>,
    /// The state last written to the trace.
    traced: NodeNumbers,
}

impl NodeObserver {
    pub(super) fn new(shared: &SharedWorld, node: NodeId, life: u64) -> Self {
        Self {
            shared: shared.clone(),
            node,
            life,
            indices: Indices::default(),
            term: Term::ZERO,
            led: Term::ZERO,
            pace: LogTimeRateChecker::default(),
            wake_ups: WakeUps::default(),
            may_wait: None,
            memberships: Default::default(),
            is_removed: false,
            settled: None,
            traced: NodeNumbers::default(),
        }
    }

    fn check_replica(
        &mut self,
        world: &mut World,
        now: Now,
        replica: &Replica<Queues>,
    ) -> Result<(), Violation> {
        let (now_us, status) = (world.now_us(), replica.status());
        let indices = Indices {
            term: status.term,
            commit: status.commit_index,
            applied: status.applied_index,
        };
        let has_applied = indices.applied != self.indices.applied;
        let has_committed = indices.commit > self.indices.commit;
        self.indices.advance(now_us, self.node, indices)?;
        if status.role == RoleName::Leader && status.term > self.led {
            self.led = status.term;
            world.last_leader = world.last_leader.max(Some((status.term, self.node.0)));
            world.leaders.elected(
                now_us,
                (self.node, self.life),
                status.term,
                &world.committed,
                status.first_index,
                |index| replica.term_at(index),
            )?;
        }
        self.wake_ups.settle(now_us, replica, has_applied || replica.is_entry_partly_applied())?;
        let raft = replica.raft();
        let durable = raft.durable_index();
        let machine = world.machine(self.node.0);
        (machine.durable, machine.log) =
            ((raft.term_at(durable), durable), ObservedLog::of(replica));
        machine.durable_index_max = machine.durable_index_max.max(durable);
        machine.awaited_voters =
            raft.awaited_voters().filter(|_| raft.leader().is_none()).collect();
        corruption::check_start(now_us, self.node, &machine.disk, replica.damaged_at_start())?;
        if let Some(term) = replica.term_at(indices.commit)
            && has_committed
            && raft.is_leader()
        {
            self.check_commit(world, term)?;
        }
        self.memberships[0] = self.memberships[1].clone();
        if !world.scenario.disk.lying_sync {
            world.beliefs.after_turn(now_us, now.monotonic, raft, &world.committed)?;
        }
        if raft.is_leader() && raft.term_at(raft.last_index()) == Some(status.term) {
            let at = world.machine(self.node.0).clock.steady_time_at(now_us);
            self.pace.restart_if_clock_stepped(raft);
            self.pace.stamped(now_us, self.node, status.term, at, raft.last_stamp())?;
            self.pace.note_log_time_initialised(replica.is_log_time_settled());
        }
        let clock = &world.machine(self.node.0).clock;
        let is_steady_sound = clock.sample_steadiness();
        let truth = clock.true_utc(now_us);
        let are_servers_sound = world.time_servers.is_majority_correct();
        let moment = ClockSample { at_us: now_us, truth, now, is_steady_sound, are_servers_sound };
        world.true_time.turned(&moment, replica)?;
        let life_of = |node: NodeId| {
            let machine = &world.machines[node_index(node.0)];
            (machine.is_alive() && !machine.is_stopping()).then_some(machine.life)
        };
        let turn = Turn { at_us: now_us, node: self.node, replica };
        world.timeliness.check_after_turn(&turn, life_of, world.committed.log())?;
        let is_at_index = has_applied && replica.is_between_entries();
        if is_at_index && Digests::is_due(indices.applied, replica.machine().message_count()) {
            replica.machine().check_invariants();
            let digest = replica.machine().digest();
            world.digests.saw(now_us, self.node, indices.applied, digest)?;
        }
        Ok(())
    }

    /// Checks that a quorum holds the committed entry, unless the scenario's disks ignore syncs.
    fn check_commit(&self, world: &World, term: Term) -> Result<(), Violation> {
        if world.scenario.disk.lying_sync {
            return Ok(());
        }
        let ([before, now], commit) = (&self.memberships, self.indices.commit);
        let holds = |voter: NodeId| {
            let mut machines = world.machines.iter();
            machines.any(|machine| machine.id == voter && machine.may_have_entry(commit, term))
        };
        quorums::check_commit(world.now_us(), self.node, commit, [before, now], holds)
    }

    /// Traces the node's state if it has changed.
    fn trace_state(&mut self, world: &mut World, now: Now, replica: &Replica<Queues>) {
        let wall_us = i64::try_from(now.wall.0).expect("wall times fit");
        let true_us = i64::try_from(EPOCH_US + world.now_us()).expect("runs are short");
        let role = match replica.raft().role() {
            RoleName::Follower => Role::Follower,
            RoleName::PreCandidate => Role::PreCandidate,
            RoleName::Candidate => Role::Candidate,
            RoleName::Leader => Role::Leader,
        };
        let (life, clock_ms) = (self.life, (wall_us - true_us) / 1_000);
        let numbers = NodeNumbers { role, life, clock_ms, ..self.traced }.with_numbers_of(replica);
        if numbers.differs_from(&self.traced) {
            self.traced = numbers;
            world.trace_step(Party::Node(self.node.0), || TraceEventKind::State(numbers));
        }
    }

    fn observe_state(
        &mut self,
        is_healed: bool,
        status: &Status,
        machine: &Queues,
    ) -> ObservedState {
        let is_settled = is_healed && status.applied_index == status.last_index;
        let is_known =
            self.settled.as_ref().is_some_and(|(index, ..)| *index == status.applied_index);
        if is_settled && !is_known {
            self.settled = Some((status.applied_index, machine.digest(), contents(machine)));
        }
        let (digest, contents) = match &self.settled {
            Some((_, digest, contents)) if is_settled => (*digest, contents.clone()),
            Some(_) | None => (0, Arc::default()),
        };
        let state = NodeState::Up {
            term: status.term,
            leader: status.leader,
            last: status.last_index,
            commit: status.commit_index,
            applied: status.applied_index,
            digest,
        };
        ObservedState { state, contents }
    }

    /// Passes an outgoing message to the oracles.
    fn on_send(&self, world: &mut World, to: NodeId, message: &Message) -> Result<(), Violation> {
        let (now_us, node, term) = (world.now_us(), self.node, message.term);
        world.beliefs.on_send(now_us, (node, to), message)?;
        match &message.body {
            Body::Append { records, .. } | Body::Records { records, .. } => {
                records.iter().try_for_each(|record| world.committed.saw_record(now_us, record))
            }
            Body::VoteRequest { .. } => world.votes.voted(now_us, node, term, node),
            Body::VoteResponse { granted: true } => world.votes.voted(now_us, node, term, to),
            Body::Snapshot { meta, .. } => {
                world.snapshots.saw(now_us, node, meta, &world.committed)
            }
            Body::VoteResponse { granted: false }
            | Body::PreVoteRequest { .. }
            | Body::PreVoteResponse { .. }
            | Body::AppendResponse { .. }
            | Body::SnapshotResponse { .. }
            | Body::ReadRequest { .. }
            | Body::ReadResponse { .. }
            | Body::Removed { .. }
            | Body::RecordsRequest { .. }
            | Body::OlderCopy { .. }
            | Body::Vouched { .. }
            | Body::TimeoutNow => Ok(()),
        }
    }

    fn check_role(&self, world: &World, role: RoleName, term: Term) -> Result<(), Violation> {
        if self.is_removed && role != RoleName::Follower {
            let what = format!("node {} was removed, knows it, and is {role:?}", self.node);
            return Err(Violation::new(Rule::Membership, world.now_us(), what));
        }
        let [before, now] = &self.memberships;
        let leads = role == RoleName::Leader;
        let elected = || world.votes.elected(world.now_us(), self.node, term, [before, now]);
        if leads { elected() } else { Ok(()) }
    }

    fn on_event(&mut self, world: &mut World, event: &Event) {
        let node = self.node.0;
        let was_leader = self.traced.role == Role::Leader;
        world.trace_step(Party::Node(node), || format::event(event, was_leader));
        match event {
            Event::Role { role, term, leader } => {
                self.term = *term;
                let result = self.check_role(world, *role, *term);
                world.record_if_violation(result);
                world.hash_event(kind::ROLE, node, [term.0, leader.map_or(0, |leader| leader.0)]);
            }
            Event::Applied { index, term, hlc } => {
                world.hash_event(kind::APPLIED, node, [index.0, hlc.0]);
                let now_us = world.now_us();
                let applied = Applied { index: *index, term: *term, stamp: *hlc };
                let result = world.committed.applied(now_us, self.node, self.term, applied);
                if world.committed.log().last_index().0 > world.applied_us.len() as u64 {
                    world.applied_us.push(now_us);
                }
                world.record_if_violation(result);
            }
            Event::Truncated { from } => world.hash_event(kind::OTHER, node, [1, from.0]),
            Event::Membership { index, membership } => {
                self.memberships[1] = (**membership).clone();
                world.hash_event(kind::OTHER, node, [3, index.0]);
            }
            Event::Removed { index } => {
                self.is_removed = true;
                world.hash_event(kind::OTHER, node, [4, index.0]);
            }
            Event::Installed { index, term, hlc } => {
                world.hash_event(kind::OTHER, node, [5, index.0]);
                world.timeliness.on_snapshot_installed(self.node);
                let applied = Applied { index: *index, term: *term, stamp: *hlc };
                let result = world.committed.installed(world.now_us(), self.node, applied);
                world.record_if_violation(result);
            }
            Event::SnapshotTooLarge { index, .. } => {
                world.hash_event(kind::OTHER, node, [11, index.0])
            }
            Event::Lost { index } => world.hash_event(kind::OTHER, node, [6, index.0]),
            Event::Damaged { index, is_snapshot } => {
                world.hash_event(kind::OTHER, node, [7 + u64::from(*is_snapshot), index.0]);
            }
            Event::FileDamaged(damaged) => {
                world.hash_event(kind::OTHER, node, [10, damaged.offset])
            }
            Event::Repaired { entries } => world.hash_event(kind::OTHER, node, [11, *entries]),
            Event::Space { shortage } => {
                world.hash_event(kind::OTHER, node, [9, u64::from(shortage.is_some())]);
            }
            Event::Fatal { .. } => world.hash_event(kind::OTHER, node, [2, 0]),
        }
    }
}

impl Observer for NodeObserver {
    fn on_open(&mut self, status: &Status) {
        self.memberships = [status.membership.clone(), status.membership.clone()];
        self.is_removed = status.is_removed;
    }

    fn on_input(&mut self, _: Now, input: &Input) {
        match input {
            Input::Request { token, who: None, request: Request::Watch { query, .. } } => {
                self.wake_ups.asked(*token, query);
            }
            Input::Request { token, who: None, request: Request::ProposeWhenReady { .. } } => {
                self.may_wait = Some(*token);
            }
            Input::Cancel { token } => self.wake_ups.forgotten(*token),
            Input::Packet { from, packet } => {
                let is_snapshot = |it: &&Message| matches!(it.body, Body::Snapshot { .. });
                let Some(message) = packet.raft().filter(is_snapshot) else { return };
                let world = &mut *self.shared.lock();
                let (now_us, receiver) = (world.now_us(), (self.node, self.life));
                let result = world.timeliness.on_message_received(now_us, *from, receiver, message);
                world.record_if_violation(result);
            }
            _ => {}
        }
    }

    fn on_watch(&mut self, token: Token, query: &[u8]) {
        if self.may_wait.take() == Some(token) {
            self.wake_ups.asked(token, query);
        }
    }

    fn on_output(&mut self, _: Now, output: &Output<Reply>) {
        let shared = self.shared.clone();
        let world = &mut *shared.lock();
        let result = match output {
            Output::Send { to, packet } => {
                packet.raft().map_or(Ok(()), |message| self.on_send(world, *to, message))
            }
            Output::Respond { token, response } => {
                self.wake_ups.answered(world.now_us(), self.node, *token, response)
            }
            Output::Event(event) => {
                self.on_event(world, event);
                corruption::check_event(
                    world.now_us(),
                    self.node,
                    &world.machine(self.node.0).disk,
                    event,
                )
            }
            _ => return,
        };
        world.record_if_violation(result);
    }

    fn on_turn(&mut self, now: Now, replica: &Replica<Queues>) {
        replica.check_invariants();
        let shared = self.shared.clone();
        let mut world = shared.lock();
        world.hash_event(kind::TURN, self.node.0, [self.life, 0]);
        if world.trace.is_read() {
            self.trace_state(&mut world, now, replica);
        }
        let units = replica.last_turn_work().units;
        let work_us = world.physics.work_us(units);
        if let Some(words) = format::describe_long_turn(units, work_us) {
            world.trace_step(Party::Node(self.node.0), || words);
        }
        work::add_processing_time(&shared, &mut world, self.node.0, work_us);
        let result = self.check_replica(&mut world, now, replica);
        world.record_if_violation(result);
        world.agreed = world.agreed.max(replica.agreement().level);
        let seen = self.observe_state(world.is_healed, &replica.status(), replica.machine());
        world.machine(self.node.0).seen = Some(seen);
    }
}

/// Lists all queues and browses each.
fn contents(machine: &Queues) -> Arc<QueueContentReplies> {
    let queries = [LIST_ALL_QUEUES]
        .into_iter()
        .chain(browse_queries(&machine.query(&LIST_ALL_QUEUES.encode())));
    let answered = queries.map(|query| {
        let mut reply = machine.query(&query.encode());
        Queues::tell(&mut reply);
        (query, reply)
    });
    Arc::new(answered.collect())
}
