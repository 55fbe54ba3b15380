//! The lockstep test (`SimulationTest`) of a user's state machine.
//!
//! Owns the clients and the reference copy, and connects them to the loop in `lockstep::world`. Omits what finds bugs
//! only in the engine: event-triggered leader partitions, stalled and damaged disks, time servers and its upgrades.
//! Next: `application` for the user's side, `reference` for the expected results.

use super::application::{Application, ClientStep, ReplyOf};
use super::case::{Case, MemberChange};
use super::client::{Client, NextStep, Operation};
use super::random_operations::REFERENCE_NODE;
use super::reference::Reference;
use crate::checkers::coverage::Coverage;
use crate::checkers::oracle::committed::{Applied, Indices};
use crate::checkers::oracle::progress::{ClientState, no_progress_violation, obstacles};
use crate::checkers::oracle::{Rule, Violation};
use crate::checkers::outcome::{Outcome, RunStats};
use crate::scenario::Fault;
use crate::scenario::tape::{Address, Kind, Recorder};
use crate::support::streams::Stream;
use crate::trace::{NodeEventKind, NodeState, Party, Trace, TraceEventKind, format, story};
use crate::workloads::admin::OperatorAction;
use crate::worlds::injector::Runner;
use crate::worlds::lockstep::event::Event;
use crate::worlds::lockstep::node::{ClientRequest, NodeInput, address};
use crate::worlds::lockstep::world::{CheckResult, SimulationTest, World, kind};
use engine::agreement::LEVEL_MAX;
use engine::api::{Response, Token};
use engine::engine::RoleName;
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::{Change, ChangeRequest, Membership, Message, Step};
use engine::record::EntryKind;
use engine::replica;
use engine::session::block;
use engine::state_machine::StateMachine;
use engine::state_machine::unstable::Capabilities;
use engine::timekeeping::TimeEffect;
use std::collections::BTreeSet;

/// The delay before a client retries a refused request, in microseconds.
const RETRY_US: u64 = 5_000;
/// The delay before the operator repeats a change of the membership, in microseconds.
const OPERATOR_RETRY_US: u64 = 200_000;
/// The operator's number among the clients.
const OPERATOR: u64 = u64::MAX;
/// How long a step of a machine beside the loop takes: usually, and at worst while there are faults, in microseconds.
const WORK_US_MAX: u64 = 100;
const SLOW_WORK_US_MAX: u64 = 1_500_000;
/// How long a node is down whose power has failed amid such a step, in milliseconds.
const OUTAGE_MS: u64 = 100;
/// A node that waits for its machine counts as busy-looping after this many turns without input or effect.
const SPIN_TURNS_MAX: u32 = 10_000;

/// The events specific to the test of a user's state machine.
#[derive(Clone)]
enum MachineTestEvent<R> {
    /// A peer message or a client request reaches a node.
    AtNode { node: u64, arrival: NodeInput },
    /// An answer reaches a client, with the request's number.
    AtClient { client: u64, asked: u64, response: Response<R> },
    /// A client sends or retries a request, unless the request number `asked` is no longer its latest.
    Wake { client: u64, asked: u64 },
    /// A node's machine ends a step of its work beside the loop.
    Work { node: u64, life: u64 },
    /// The operator asks for a change, unless it has happened.
    Operate(MemberChange),
}

struct MachineTest<'r, A: Application> {
    case: &'r Case,
    application: A,
    clients: Vec<Client>,
    reference: Reference<A::Reference>,
    /// The nodes, each in one of its lives, for which a step of work is scheduled.
    working: BTreeSet<(u64, u64)>,
    traced: Vec<NodeState>,
    counts: RunStats,
}

/// Runs to convergence, or to the first rule that does not hold.
#[must_use]
pub fn run_case<A: Application>(case: &Case, mut application: A, trace: Trace) -> Outcome {
    let scenario = &case.scenario;
    let _lowered = scenario.apply_lowered_bounds();
    let clients = (0..scenario.workload.clients).map(|id| Client::new(scenario, id)).collect();
    let reference =
        Reference::new(application.reference(), application.reply_format(), &scenario.limits());
    let (working, traced, counts) = Default::default();
    let own = MachineTest { case, application, clients, reference, working, traced, counts };
    let mut world = World::new(scenario, own, trace, &Recorder::default());
    for (at_us, change) in &case.changes {
        world.schedule_after(*at_us, MachineTestEvent::Operate(*change));
    }
    let result = world.run();
    // What the application has seen comes first, and is in the user's own terms.
    let result = world.own.application.take_violation(world.now_us).and(result);
    let counts = RunStats { installs: world.committed.installs(), ..world.own.counts };
    world.outcome(result, counts, Coverage::default())
}

impl<A: Application> SimulationTest for MachineTest<'_, A> {
    type Machine = A::Machine;
    type Event = MachineTestEvent<ReplyOf<A>>;

    const RUNNER: Runner = Runner::StateMachine;
    const TURNS_AT_DEADLINE: bool = false;

    fn start_clients(world: &mut World<Self>) {
        for (client, it) in (0..).zip(&world.own.clients) {
            world
                .events
                .push(world.now_us, Event::Own(MachineTestEvent::Wake { client, asked: it.asked }));
        }
    }

    fn handle(world: &mut World<Self>, event: Self::Event) -> CheckResult {
        match event {
            MachineTestEvent::AtNode { node, arrival } => {
                if let NodeInput::Peer(from, message) = &arrival
                    && world.own.case.is_detailed
                {
                    let (from, (topic, what)) = (Party::Node(from.0), format::message(message));
                    world.trace_with_role(
                        Party::Node(node),
                        TraceEventKind::Hears { from, topic, what },
                    );
                }
                world.queue_input(node, arrival);
            }
            MachineTestEvent::AtClient { client, asked, response } => {
                world.on_answer(client, asked, response)?
            }
            MachineTestEvent::Wake { client, asked } => world.on_wake(client, asked),
            MachineTestEvent::Work { node, life } => world.on_work(node, life),
            MachineTestEvent::Operate(change) => world.on_operate(change),
        }
        world.own.application.take_violation(world.now_us)
    }

    fn send_message(world: &mut World<Self>, from: u64, to: u64, message: Message) -> CheckResult {
        let kind = Kind::of(&message.body);
        let arrivals = world.links.draw_arrival_delays(
            world.now_us,
            Address::Node(from),
            Address::Node(to),
            kind,
        );
        if world.own.case.is_detailed {
            let (topic, what) = format::message(&message);
            let arrives_us =
                arrivals.iter().flatten().map(|span_us| world.now_us + span_us).collect();
            world.trace_with_role(
                Party::Node(from),
                TraceEventKind::Sends { to: Party::Node(to), topic, what, arrives_us },
            );
        }
        world.deliver(
            arrivals,
            MachineTestEvent::AtNode { node: to, arrival: NodeInput::Peer(NodeId(from), message) },
        );
        Ok(())
    }

    fn end_turn(world: &mut World<Self>, node: u64) -> CheckResult {
        if A::IS_DETACHED && world.node(node).driver.idle_turns > SPIN_TURNS_MAX {
            return world
                .fail(Rule::Progress, format!("node {node} turns without end and does nothing"));
        }
        world.send_time_messages(node);
        world.schedule_work(node);
        Ok(())
    }

    fn loses_power(world: &mut World<Self>, node: u64) -> bool {
        world.own.application.on_power_failure(NodeId(node));
        true
    }

    fn after_event(world: &mut World<Self>) {
        if world.own.case.is_detailed {
            let mut traced = std::mem::take(&mut world.own.traced);
            world.trace_nodes(&mut traced);
            world.own.traced = traced;
        }
    }

    /// When the fault phase ends, gives each client one more operation, to check that all are served.
    fn on_fault_phase_end(world: &mut World<Self>) {
        world.own.application.on_faults_end();
        Self::start_clients(world);
        world.events.push(world.now_us, Event::Check);
    }

    fn on_event(world: &mut World<Self>, node: u64, event: &replica::Event) -> CheckResult {
        let now_us = world.now_us;
        let has_led = world.node(node).role.0 == RoleName::Leader;
        world.trace_step(Party::Node(node), || format::event(event, has_led));
        match *event {
            replica::Event::Role { role, term, .. } => {
                world.node(node).role = (role, term);
                world.own.counts.leaders += u64::from(role == RoleName::Leader);
            }
            replica::Event::Applied { index, term, hlc } => {
                let applied = Applied { index, term, stamp: hlc };
                world.committed.applied(now_us, NodeId(node), term, applied)?;
                if let Some(entry) =
                    world.committed.log().entry(world.own.reference.applied().next())
                {
                    let (place, version) =
                        ((entry.index, entry.term), world.own.reference.version());
                    world.own.reference.apply(entry);
                    world.trace_entry(place, version);
                    let MachineTest { application, reference, .. } = &mut world.own;
                    application.take_violation(now_us)?;
                    application.check_reference(&reference.machine).map_err(|what| {
                        Violation::new(
                            Rule::Application,
                            now_us,
                            format!("after entry {}: {what}", place.0),
                        )
                    })?;
                    let digest = world.own.reference.digest();
                    world.digests.saw(now_us, REFERENCE_NODE, index, digest)?;
                }
            }
            replica::Event::Installed { index, term, hlc } => {
                let applied = Applied { index, term, stamp: hlc };
                world.committed.installed(now_us, NodeId(node), applied)?;
            }
            // The other events concern the engine, which is not under test.
            _ => {}
        }
        Ok(())
    }

    fn respond(
        world: &mut World<Self>,
        node: u64,
        token: Token,
        response: Response<ReplyOf<A>>,
    ) -> CheckResult {
        let now_us = world.now_us;
        if let Some((client, asked)) = world.node(node).resolve_token(now_us, token)?
            && client != OPERATOR
        {
            let event = MachineTestEvent::AtClient { client, asked, response };
            world.send(Address::Node(node), Address::Client(client), Kind::Answer, event);
        }
        Ok(())
    }

    /// If a node's state has changed, compares it with the other nodes' state at the same index.
    fn check_node(world: &mut World<Self>, node: u64) -> CheckResult {
        let now_us = world.now_us;
        let machine = world.node(node);
        let Some(replica) = &machine.replica else { return Ok(()) };
        let raft = replica.raft();
        let (term, commit, applied) = (raft.term(), raft.commit_index(), replica.applied_index());
        let before = machine.seen.indices.applied;
        machine.seen.indices.advance(now_us, NodeId(node), Indices { term, commit, applied })?;
        if applied == before || !replica.is_between_entries() {
            return Ok(());
        }
        let digest = replica.machine().digest();
        world.add_to_trace_hash(kind::APPLIED_TAG, node, [applied.0, digest]);
        let result = world.digests.saw(now_us, NodeId(node), applied, digest);
        result.map_err(|mut violation| {
            violation.explanation.push_str(&world.divergence_hint(before, applied));
            violation
        })
    }

    /// Starts a node's process, if it does not run, with an empty state machine.
    fn start_node(world: &mut World<Self>, node: u64) -> CheckResult {
        let (now_us, scenario) = (world.now_us, world.scenario);
        if world.node(node).replica.is_none() {
            let machine = world.own.application.start(NodeId(node), now_us)?;
            world.node(node).start(now_us, scenario, |_| machine)?;
            world.announce_builds();
            if world.node(node).life > 1 && !world.own.case.is_detailed {
                let words = match world.own.case {
                    case if case.upgrades.is_empty() => "restarts",
                    case if case.runs_older_build(node, now_us) => "restarts with the older build",
                    _ => "restarts with the newer build",
                };
                world.trace_step(Party::Node(node), || {
                    TraceEventKind::Turn(NodeEventKind::Starts, words.to_owned())
                });
            }
        }
        world.schedule_turn(node);
        Ok(())
    }

    /// Whether all nodes are in the same state and all clients are served.
    ///
    /// # Errors
    /// [`Rule::Progress`] if the time limit has passed.
    fn has_converged(world: &mut World<Self>) -> CheckResult<bool> {
        let members = world.leader().map(|(_, membership)| membership);
        let is_member = |node| members.is_none_or(|members| members.contains(node));
        let members = world.nodes.iter().filter(|machine| is_member(machine.id));
        let nodes: Vec<_> = members.map(|machine| (machine.id, machine.state())).collect();
        let application = &world.own.application;
        let clients = (0..world.scenario.workload.clients).map(|client| ClientState {
            client,
            unanswered: usize::from(!application.is_finished(client)),
        });
        let mut found = obstacles(&nodes, &clients.collect::<Vec<_>>(), true);
        let busy = nodes.iter().filter(|(node, _)| application.has_work(*node));
        found.extend(busy.map(|(node, _)| format!("the machine of node {node} is at work")));
        if !found.is_empty() && world.now_us >= world.scenario.end_us() {
            return Err(no_progress_violation(world.now_us, world.scenario.healed_us(), &found));
        }
        Ok(found.is_empty())
    }
}

impl<A: Application> World<'_, MachineTest<'_, A>> {
    fn send(
        &mut self,
        from: Address,
        to: Address,
        kind: Kind,
        event: MachineTestEvent<ReplyOf<A>>,
    ) {
        let arrivals = self.links.draw_arrival_delays(self.now_us, from, to, kind);
        self.deliver(arrivals, event);
    }

    /// Traces what the reference has done with the entry at `(index, term)`, before which it had `version`.
    fn trace_entry(&mut self, (index, term): (LogIndex, Term), version: u8) {
        if !self.trace.is_read() {
            return;
        }
        let MachineTest { application, reference, clients, .. } = &mut self.own;
        let commands = reference.last_commands.drain(..).map(|(session, command, reply)| {
            let client = (0..).zip(&*clients).find(|(_, it)| it.has_session(session));
            let command = application.describe(&Operation::Command(command));
            let words = format!("{command} -> {}", application.describe_reply(&reply));
            (client.map_or(Party::World, |(number, _)| Party::Client(number)), words)
        });
        let mut lines = Vec::from_iter(commands);
        if reference.version() > version {
            lines.push((Party::World, format!("all agree on version {}", reference.version())));
        }
        for (who, words) in lines {
            self.trace_step(who, || story::entry(index, term, &words));
        }
    }

    /// Tells every node the builds of the others.
    fn announce_builds(&mut self) {
        let versions = self
            .nodes
            .iter()
            .map(|node| (node.id, node.latest_replica().map(|it| it.machine().version())));
        let versions: Vec<_> = versions.collect();
        for replica in self.nodes.iter_mut().filter_map(|node| node.replica.as_mut()) {
            for (node, version) in &versions {
                replica.note_level(*node, LEVEL_MAX);
                replica.note_machine_version(*node, *version);
            }
        }
    }

    fn send_time_messages(&mut self, from: u64) {
        for effect in std::mem::take(&mut self.node(from).driver.time_effects) {
            if let TimeEffect::Send { to: NodeId(node), message } = effect
                && node <= self.scenario.machines()
                && let Some(span_us) = self.links.time_message_latency_us(self.now_us, from, node)
            {
                let arrival = NodeInput::Time(NodeId(from), message);
                self.schedule_after(span_us, MachineTestEvent::AtNode { node, arrival });
            }
        }
    }

    fn schedule_work(&mut self, node: u64) {
        let life = self.node(node).life;
        if self.own.application.has_work(NodeId(node)) && self.own.working.insert((node, life)) {
            let mut stream = Stream::decision(self.scenario.seed, "work", [node, self.now_us]);
            let is_slow = !self.is_healed && stream.one_in(300);
            let span_us = stream.between(1, if is_slow { SLOW_WORK_US_MAX } else { WORK_US_MAX });
            self.schedule_after(span_us, MachineTestEvent::Work { node, life });
        }
    }

    fn on_work(&mut self, node: u64, life: u64) {
        self.own.working.remove(&(node, life));
        if self.node(node).life != life || !self.node(node).is_running() {
            return;
        }
        if self.own.application.work(NodeId(node)) {
            let what =
                || TraceEventKind::Fault(format!("node {node} loses power while its store syncs"));
            self.trace_step(Party::World, what);
            self.crash(node, true);
            self.schedule_follow_up(OUTAGE_MS, Fault::Restart { node });
        } else {
            self.schedule_turn(node);
        }
    }

    /// The leader of the highest term, and the members that it knows.
    fn leader(&self) -> Option<(u64, &Membership)> {
        let leaders = self
            .nodes
            .iter()
            .filter_map(|node| node.replica.as_ref().map(|it| it.raft()))
            .filter(|it| it.is_leader());
        leaders.max_by_key(|raft| raft.term()).map(|raft| (raft.node().0, raft.membership()))
    }

    fn on_operate(&mut self, change: MemberChange) {
        if self.is_healed {
            return;
        }
        self.schedule_after(OPERATOR_RETRY_US, MachineTestEvent::Operate(change));
        let Some((leader, members)) = self.leader() else { return };
        let step = match change {
            MemberChange::Join(node) if !members.was_given_out(NodeId(node)) => {
                Step::Add { address: address(node), claim: None, is_joining: true }
            }
            MemberChange::Remove(node) if members.contains(NodeId(node)) => {
                Step::Remove(NodeId(node))
            }
            MemberChange::Join(_) | MemberChange::Remove(_) => return,
        };
        let change = ChangeRequest::Change(Change { steps: vec![step], ..Change::default() });
        self.queue_input(
            leader,
            NodeInput::Call(OPERATOR, 0, ClientRequest::Deed(OperatorAction::Change(change))),
        );
    }

    /// A hint at why a state diverged, given that it was still correct after entry `before`.
    fn divergence_hint(&self, before: LogIndex, applied: LogIndex) -> String {
        let entry = self.committed.log().entry(applied);
        let entry = entry.filter(|entry| entry.kind == EntryKind::Commands);
        let blocks =
            entry.into_iter().flat_map(|entry| block::in_payload(&entry.payload).flatten());
        let commands = blocks.flat_map(|(_, block)| block.commands().map(|(_, command)| command));
        let commands: Vec<&[u8]> = commands.collect();
        let since = match before {
            LogIndex::ZERO => "its process has just started".to_owned(),
            before => format!("it was right after entry {before}"),
        };
        format!("; {since}, and the commands of entry {applied} are {commands:?}")
    }

    fn begin_operation(&mut self, client: u64, operation: Operation) {
        let (ordinal, what) =
            (self.own.counts.operations as usize, self.own.application.describe(&operation));
        if let Operation::Query(query) = &operation {
            self.own.reference.expect_read(client, query, what.clone());
        }
        self.trace_step(Party::Client(client), || TraceEventKind::Asks {
            operation: ordinal,
            what,
        });
        let it = &mut self.own.clients[client as usize];
        (it.operation, it.ordinal) = (Some(operation), ordinal);
        self.own.counts.operations += 1;
    }

    fn on_wake(&mut self, client: u64, asked: u64) {
        let it = &mut self.own.clients[client as usize];
        if it.asked != asked {
            return;
        }
        if it.operation.is_none() {
            match self.own.application.next_step(client, self.now_us, &mut it.stream) {
                ClientStep::Ask(operation) => self.begin_operation(client, operation),
                ClientStep::SleepUntil(at_us) => {
                    return self.events.push(
                        at_us.max(self.now_us),
                        Event::Own(MachineTestEvent::Wake { client, asked }),
                    );
                }
                ClientStep::Rest => return,
            }
        }
        let it = &mut self.own.clients[client as usize];
        let (node, call) = it.next_request();
        let asked = it.asked;
        let timeout_us = self.scenario.workload.request_timeout_ms * 1_000;
        self.schedule_after(timeout_us, MachineTestEvent::Wake { client, asked });
        let event =
            MachineTestEvent::AtNode { node, arrival: NodeInput::Call(client, asked, call) };
        self.send(Address::Client(client), Address::Node(node), Kind::Request, event);
    }

    fn on_answer(
        &mut self,
        client: u64,
        asked: u64,
        response: Response<ReplyOf<A>>,
    ) -> CheckResult {
        let (now_us, pause_us) = (self.now_us, self.scenario.workload.pause_us);
        let it = &self.own.clients[client as usize];
        if it.asked != asked || !it.is_waiting {
            return Ok(());
        }
        self.add_to_trace_hash(kind::TAG_RESPONSE, client, [asked, 0]);
        let it = &mut self.own.clients[client as usize];
        let after_us = match it.on_response(now_us, response, &mut self.own.reference)? {
            NextStep::Ask => 0,
            NextStep::Retry => RETRY_US,
            NextStep::Rest(reply) => {
                let (operation, pause_us) = (it.ordinal, it.stream.between(0, 2 * pause_us));
                if self.trace.is_read() {
                    let what = reply
                        .as_ref()
                        .map_or("unknown".to_owned(), |it| self.own.application.describe_reply(it));
                    self.trace_step(Party::Client(client), || TraceEventKind::IsTold {
                        operation,
                        what,
                    });
                }
                self.own.application.on_reply(client, reply);
                self.own.counts.answered += 1;
                pause_us
            }
        };
        let it = &mut self.own.clients[client as usize];
        // A new request number makes the pending timeout event obsolete.
        it.asked += 1;
        let asked = it.asked;
        self.schedule_after(after_us, MachineTestEvent::Wake { client, asked });
        Ok(())
    }
}
