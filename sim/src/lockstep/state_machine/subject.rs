//! The lockstep test (`SimulationTest`) of a user's state machine.
//!
//! Owns the clients and the reference copy, and connects them to the loop in `lockstep::world`. Omits what finds bugs
//! only in the engine: event-triggered leader partitions, stalled and damaged disks, timekeeping and upgrades. Next:
//! `reference` for the expected results.

use super::Simulation;
use super::client::{Client, NextStep, Operation};
use super::reference::Reference;
use crate::coverage::Coverage;
use crate::lockstep::event::Event;
use crate::lockstep::node::NodeInput;
use crate::lockstep::world::{CheckResult, SimulationTest, World, kind};
use crate::oracle::committed::{Applied, Indices};
use crate::oracle::progress::{ClientState, no_progress_violation, obstacles};
use crate::outcome::{Outcome, RunStats};
use crate::scenario::tape::{Address, Kind, Recorder};
use crate::scenario::{Fault, follow_time_server};
use crate::streams::Stream;
use crate::sweep;
use crate::trace::{Party, Step, TraceEventKind, format};
use engine::api::{Response, Token};
use engine::engine::RoleName;
use engine::ids::{LogIndex, NodeId};
use engine::raft::Message;
use engine::record::EntryKind;
use engine::state_machine::StateMachine;
use engine::{block, replica};

/// The node id of the reference copy, which never fails.
const REFERENCE_NODE: NodeId = NodeId(0);

/// The delay before a client retries a refused request, in microseconds.
const RETRY_US: u64 = 5_000;

/// The events specific to the test of a user's state machine.
#[derive(Clone)]
enum MachineTestEvent<R> {
    /// A peer message or a client request reaches a node.
    AtNode { node: u64, arrival: NodeInput },
    /// An answer reaches a client, with the request's number.
    AtClient { client: u64, asked: u64, response: Response<R> },
    /// A client sends or retries a request, unless the request number `asked` is no longer its latest.
    Wake { client: u64, asked: u64 },
}

struct MachineTest<'r, S: StateMachine> {
    make: &'r dyn Fn(NodeId) -> S,
    draw: &'r mut dyn FnMut(&mut Stream) -> Operation,
    clients: Vec<Client>,
    reference: Reference<'r, S>,
    counts: RunStats,
}

/// Runs to convergence, or to the first rule that does not hold.
pub(super) fn run<S: StateMachine>(
    simulation: &Simulation<S>,
    draw: &mut dyn FnMut(&mut Stream) -> Operation,
) -> Outcome {
    let Simulation { scenario, make, invariant } = simulation;
    let _lowered = scenario.apply_lowered_bounds();
    let clients = (0..scenario.workload.clients).map(|id| Client::new(scenario, id)).collect();
    let reference = Reference::new(make(REFERENCE_NODE), &scenario.limits(), invariant);
    let own = MachineTest { make, draw, clients, reference, counts: RunStats::default() };
    let mut world = World::new(scenario, own, sweep::trace_for_user_test(), &Recorder::default());
    let result = world.run();
    world.outcome(result, world.own.counts, Coverage::default())
}

impl<S: StateMachine> SimulationTest for MachineTest<'_, S> {
    type Machine = S;
    type Event = MachineTestEvent<S::Reply>;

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
            MachineTestEvent::AtNode { node, arrival } => world.queue_input(node, arrival),
            MachineTestEvent::AtClient { client, asked, response } => {
                world.on_answer(client, asked, response)?
            }
            MachineTestEvent::Wake { client, asked } => world.on_wake(client, asked),
        }
        Ok(())
    }

    fn send_message(world: &mut World<Self>, from: u64, to: u64, message: Message) -> CheckResult {
        let kind = Kind::of(&message.body);
        let event =
            MachineTestEvent::AtNode { node: to, arrival: NodeInput::Peer(NodeId(from), message) };
        world.send(Address::Node(from), Address::Node(to), kind, event);
        Ok(())
    }

    fn on_fault(world: &mut World<Self>, fault: Fault) -> CheckResult {
        let steps = match fault {
            Fault::TimeServer { nodes, by_ms, slew_ppm } => {
                follow_time_server(&nodes, by_ms, slew_ppm)
            }
            Fault::StrikeLeader { blow, for_ms } => {
                let leaders = world.nodes.iter().filter(|it| it.role.0 == RoleName::Leader);
                let leader = leaders.max_by_key(|machine| machine.role.1);
                leader.map_or(Vec::new(), |leader| blow.against(leader.id.0, for_ms))
            }
            // Event-triggered leader partitions and disk damage are not injected in this test.
            _ => Vec::new(),
        };
        steps.into_iter().for_each(|(after_ms, step)| world.schedule_follow_up(after_ms, step));
        Ok(())
    }

    /// When the fault phase ends, gives each client one more operation, to check that all are served.
    fn on_fault_phase_end(world: &mut World<Self>) {
        world.own.clients.iter_mut().for_each(|client| client.left = Some(1));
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
                    world.own.reference.apply(now_us, entry)?;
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
        response: Response<S::Reply>,
    ) -> CheckResult {
        let now_us = world.now_us;
        if let Some((client, asked)) = world.node(node).resolve_token(now_us, token)? {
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
        let (now_us, scenario, make) = (world.now_us, world.scenario, world.own.make);
        world.node(node).start(now_us, scenario, |_| make(NodeId(node)))?;
        world.schedule_turn(node);
        Ok(())
    }

    /// Whether all nodes are in the same state and all clients are served.
    ///
    /// # Errors
    /// [`Rule::Progress`] if the time limit has passed.
    fn has_converged(world: &mut World<Self>) -> CheckResult<bool> {
        let nodes: Vec<_> =
            world.nodes.iter().map(|machine| (machine.id, machine.state())).collect();
        let unanswered = |client: &Client| usize::from(client.left != Some(0));
        let clients = (0..).zip(&world.own.clients);
        let clients: Vec<ClientState> = clients
            .map(|(client, it)| ClientState { client, unanswered: unanswered(it) })
            .collect();
        let found = obstacles(&nodes, &clients, true);
        if !found.is_empty() && world.now_us >= world.scenario.end_us() {
            return Err(no_progress_violation(world.now_us, world.scenario.healed_us(), &found));
        }
        Ok(found.is_empty())
    }
}

impl<S: StateMachine> World<'_, MachineTest<'_, S>> {
    fn send(&mut self, from: Address, to: Address, kind: Kind, event: MachineTestEvent<S::Reply>) {
        let arrivals = self.links.draw_arrival_delays(self.now_us, from, to, kind);
        self.deliver(arrivals, event);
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

    fn on_wake(&mut self, client: u64, asked: u64) {
        let it = &mut self.own.clients[client as usize];
        if it.asked != asked || it.left == Some(0) {
            return;
        }
        if it.operation.is_none() {
            let operation = (self.own.draw)(&mut it.stream);
            if let Operation::Query(query) = &operation {
                self.own.reference.expect_read(client, query);
            }
            if self.trace.is_read() {
                let what = TraceEventKind::Words(format!("asks {operation:?}"));
                let (at_us, who) = (self.now_us, Party::Client(client));
                self.trace.tell(Step { at_us, who, role: ' ', what });
            }
            it.operation = Some(operation);
            self.own.counts.operations += 1;
        }
        let (node, call) = it.next_request();
        let asked = it.asked;
        let timeout_us = self.scenario.workload.request_timeout_ms * 1_000;
        self.schedule_after(timeout_us, MachineTestEvent::Wake { client, asked });
        let event =
            MachineTestEvent::AtNode { node, arrival: NodeInput::Call(client, asked, call) };
        self.send(Address::Client(client), Address::Node(node), Kind::Request, event);
    }

    fn on_answer(&mut self, client: u64, asked: u64, response: Response<S::Reply>) -> CheckResult {
        let (now_us, pause_us) = (self.now_us, self.scenario.workload.pause_us);
        let it = &self.own.clients[client as usize];
        if it.asked != asked || !it.is_waiting {
            return Ok(());
        }
        self.add_to_trace_hash(kind::TAG_RESPONSE, client, [asked, 0]);
        self.trace_step(Party::Client(client), || {
            TraceEventKind::Words(format!("is told {response:?}"))
        });
        let it = &mut self.own.clients[client as usize];
        let after_us = match it.on_response(now_us, response, &mut self.own.reference)? {
            NextStep::Ask => 0,
            NextStep::Retry => RETRY_US,
            NextStep::Rest => {
                self.own.counts.answered += 1;
                it.stream.between(0, 2 * pause_us)
            }
        };
        // A new request number makes the pending timeout event obsolete.
        it.asked += 1;
        let asked = it.asked;
        self.schedule_after(after_us, MachineTestEvent::Wake { client, asked });
        Ok(())
    }
}
