//! The event loop of a cluster that replicates a user's state machine.
//!
//! Owns simulated time, and shares machines, links, clocks and disks with the world of the queues. That world tests the
//! engine; this one tests the replicated state machine. Next: `faults` for what breaks, `reference` for the expected
//! results.

use super::Simulation;
use super::client::{Client, Next, Operation};
use super::reference::Reference;
use crate::coverage::Coverage;
use crate::lockstep::event::EventQueue;
use crate::lockstep::network::Links;
use crate::lockstep::node::{Arrival, Node, Standstill, address};
use crate::oracle::committed::{Applied, Committed, Indices};
use crate::oracle::digests::Digests;
use crate::oracle::progress::{ClientState, obstacles, stuck};
use crate::oracle::{Rule, Violation};
use crate::outcome::{Counts, Outcome, Verdict};
use crate::scenario::tape::{Address, Kind, Recorder};
use crate::scenario::{CLUSTER, Fault, GROUP, Scenario};
use crate::streams::Stream;
use crate::sweep;
use crate::trace::{Party, Step, Trace, What, phrase};
use engine::api::{Response, Token};
use engine::block;
use engine::engine::RoleName;
use engine::ids::{LogIndex, NodeId};
use engine::raft::Membership;
use engine::record::{ChecksumSeed, EntryKind};
use engine::replica::{self, Effect};
use engine::state_machine::StateMachine;
use engine::storage::disk::{Job, JobId};

/// The node id of the reference copy, which never fails.
const REFERENCE: NodeId = NodeId(0);
/// A client that was refused asks again after this, microseconds.
const RETRY_US: u64 = 5_000;
/// The interval between convergence checks, microseconds.
const CHECK_EVERY_US: u64 = 50_000;
/// Turns of nodes after which a run is given up.
const TURNS_PER_RUN_MAX: u64 = 10_000_000;

/// What happens at an instant.
#[derive(Clone)]
pub(super) enum Event<R> {
    /// Something reaches a node.
    AtNode { node: u64, arrival: Arrival },
    /// An answer reaches a client, with the request's number.
    AtClient { client: u64, asked: u64, response: Response<R> },
    /// A node's loop turns.
    Turn { node: u64, life: u64 },
    /// A node's replica wants a turn.
    Deadline { node: u64, life: u64 },
    /// A disk job is done.
    DiskDone { node: u64, life: u64, job: JobId },
    /// A client sends or retries a request, unless `asked` is obsolete.
    Wake { client: u64, asked: u64 },
    /// A fault begins or ends.
    Fault(Fault),
    /// Everything is repaired.
    Repair,
    /// Has the cluster converged?
    Check,
}

/// Kinds of events in the trace's hash.
mod kind {
    pub(super) const TURN: u8 = 1;
    pub(super) const STATE: u8 = 2;
    pub(super) const ANSWER: u8 = 3;
}

/// A cluster, its clients and its world.
pub(super) struct Cluster<'r, S: StateMachine> {
    pub(super) scenario: &'r Scenario,
    make: &'r dyn Fn(NodeId) -> S,
    draw: &'r mut dyn FnMut(&mut Stream) -> Operation,
    pub(super) now_us: u64,
    pub(super) events: EventQueue<Event<S::Reply>>,
    pub(super) links: Links,
    pub(super) nodes: Vec<Node<S>>,
    pub(super) clients: Vec<Client>,
    pub(super) is_healed: bool,
    reference: Reference<'r, S>,
    committed: Committed,
    digests: Digests,
    trace: Trace,
    counts: Counts,
}

impl<'r, S: StateMachine> Cluster<'r, S> {
    pub(super) fn new(
        simulation: &'r Simulation<S>,
        draw: &'r mut dyn FnMut(&mut Stream) -> Operation,
    ) -> Self {
        let Simulation { scenario, make, invariant } = simulation;
        let mut cluster = Self {
            scenario,
            make,
            draw,
            now_us: 0,
            events: EventQueue::default(),
            links: Links::new(scenario, &Recorder::default()),
            nodes: (1..=scenario.nodes).map(|node| Node::new(scenario, NodeId(node))).collect(),
            clients: (0..scenario.workload.clients).map(|id| Client::new(scenario, id)).collect(),
            is_healed: false,
            reference: Reference::new(make(REFERENCE), &scenario.limits(), invariant),
            committed: Committed::new(Membership::founding(scenario.founders(NodeId(1), address))),
            digests: Digests::default(),
            trace: sweep::users_trace(),
            counts: Counts::default(),
        };
        for timed in &scenario.faults {
            cluster.events.push(timed.at_ms * 1_000, Event::Fault(timed.fault.clone()));
        }
        cluster.events.push(scenario.healed_us(), Event::Repair);
        cluster
    }

    /// Runs to convergence, or to the first rule that does not hold.
    pub(super) fn run(&mut self) -> Result<(), Violation> {
        for node in 1..=self.scenario.nodes {
            self.start_node(node)?;
        }
        for client in 0..self.scenario.workload.clients {
            self.events.push(0, Event::Wake { client, asked: 0 });
        }
        loop {
            let (at_us, event) = self.events.pop().expect("a repair or a check is always due");
            self.now_us = at_us;
            if matches!(event, Event::Check) && self.has_converged()? {
                return Ok(());
            }
            self.handle(event)?;
            if self.trace.events() > TURNS_PER_RUN_MAX {
                let explanation = format!("no end in sight after {TURNS_PER_RUN_MAX} turns");
                return Err(Violation::new(Rule::Progress, at_us, explanation));
            }
        }
    }

    /// How the run ended.
    pub(super) fn outcome(&self, result: Result<(), Violation>) -> Outcome {
        Outcome {
            seed: self.scenario.seed,
            verdict: result.map_or_else(Verdict::from, |()| Verdict::Ok),
            trace_hash: self.trace.hash(),
            counts: Counts {
                events: self.trace.events(),
                simulated_us: self.now_us,
                entries: self.committed.log().last_index().0,
                lives: self.nodes.iter().map(|node| node.life).sum(),
                ..self.counts
            },
            coverage: Coverage::default(),
        }
    }

    /// Adds a step to the trace, if the trace has a reader.
    pub(super) fn tell(&mut self, who: Party, what: impl FnOnce() -> What) {
        if self.trace.is_read() {
            self.trace.tell(Step { at_us: self.now_us, who, role: ' ', what: what() });
        }
    }

    fn handle(&mut self, event: Event<S::Reply>) -> Result<(), Violation> {
        match event {
            Event::AtNode { node, arrival } => self.arrive(node, arrival),
            Event::AtClient { client, asked, response } => {
                self.on_answer(client, asked, response)?;
            }
            Event::Turn { node, life } => {
                let machine = self.node(node);
                // A paused node skips the turn; resuming schedules another.
                if machine.life == life
                    && std::mem::take(&mut machine.has_turn)
                    && machine.is_running()
                {
                    self.turn(node)?;
                }
            }
            Event::Deadline { node, life } => {
                let now_us = self.now_us;
                let machine = self.node(node);
                if machine.life == life && machine.deadline_us == Some(now_us) {
                    machine.deadline_us = None;
                    self.schedule_turn(node);
                }
            }
            Event::DiskDone { node, life, job } => self.on_disk_done(node, life, job),
            Event::Wake { client, asked } => self.on_wake(client, asked),
            // The repair has ended all faults, and no new ones begin.
            Event::Fault(_) if self.is_healed => {}
            Event::Fault(fault) => self.on_fault(fault)?,
            Event::Repair => {
                self.repair()?;
                self.events.push(self.now_us, Event::Check);
            }
            Event::Check => self.events.push(self.now_us + CHECK_EVERY_US, Event::Check),
        }
        Ok(())
    }

    pub(super) fn node(&mut self, node: u64) -> &mut Node<S> {
        &mut self.nodes[usize::try_from(node - 1).expect("nodes are few")]
    }

    /// Starts a node's process, if it does not run, with an empty state machine.
    pub(super) fn start_node(&mut self, node: u64) -> Result<(), Violation> {
        let (now_us, scenario, make) = (self.now_us, self.scenario, self.make);
        self.node(node).start(now_us, scenario, |_| make(NodeId(node)))?;
        self.schedule_turn(node);
        Ok(())
    }

    pub(super) fn schedule_turn(&mut self, node: u64) {
        let delay_us_max = if self.is_healed { 0 } else { self.scenario.turns.delay_us_max };
        let now_us = self.now_us;
        let machine = self.node(node);
        let life = machine.life;
        if let Some(at_us) = machine.schedule_turn(now_us, delay_us_max) {
            self.events.push(at_us, Event::Turn { node, life });
        }
    }

    pub(super) fn schedule_deadline(&mut self, node: u64) {
        let now_us = self.now_us;
        let machine = self.node(node);
        let life = machine.life;
        if let Some(at_us) = machine.schedule_deadline(now_us) {
            self.events.push(at_us, Event::Deadline { node, life });
        }
    }

    fn arrive(&mut self, node: u64, arrival: Arrival) {
        self.node(node).arrive(arrival);
        self.schedule_turn(node);
    }

    /// Schedules `event` once for each copy of the message that the network delivers.
    fn send(&mut self, from: Address, to: Address, kind: Kind, event: &Event<S::Reply>) {
        let arrivals = self.links.arrivals(self.now_us, from, to, kind);
        for span_us in arrivals.into_iter().flatten() {
            self.events.push(self.now_us + span_us, event.clone());
        }
    }

    fn turn(&mut self, node: u64) -> Result<(), Violation> {
        let now_us = self.now_us;
        self.trace.event(now_us, kind::TURN, node, [0, 0]);
        let mut effects = Vec::new();
        self.node(node).turn(now_us, &mut effects);
        // A turn is one instant: handle its applied entries before its responses.
        for effect in &effects {
            if let Effect::Event(event) = effect {
                self.on_event(node, event)?;
            }
        }
        for effect in effects {
            match effect {
                Effect::Send { to, message } => {
                    let (from, kind) = (Address::Node(node), Kind::of(&message.body));
                    let arrival = Arrival::Peer(NodeId(node), message);
                    let event = Event::AtNode { node: to.0, arrival };
                    self.send(from, Address::Node(to.0), kind, &event);
                }
                Effect::Disk(job) => self.submit(node, job)?,
                Effect::Respond { token, response } => self.respond(node, token, response)?,
                Effect::Event(_) => {}
            }
        }
        // A failed replica stopped mid-step, so its state is not compared.
        if let Some(reason) = self.failure(node) {
            return self.on_failure(node, reason);
        }
        self.compare_state(node)?;
        if self.node(node).wants_turn() {
            self.schedule_turn(node);
        }
        self.schedule_deadline(node);
        Ok(())
    }

    fn on_event(&mut self, node: u64, event: &replica::Event) -> Result<(), Violation> {
        let now_us = self.now_us;
        let has_led = self.node(node).role.0 == RoleName::Leader;
        self.tell(Party::Node(node), || phrase::event(event, has_led));
        match *event {
            replica::Event::Role { role, term, .. } => {
                self.node(node).role = (role, term);
                self.counts.leaders += u64::from(role == RoleName::Leader);
            }
            replica::Event::Applied { index, term, hlc } => {
                let applied = Applied { index, term, stamp: hlc };
                self.committed.applied(now_us, NodeId(node), term, applied)?;
                if let Some(entry) = self.committed.log().entry(self.reference.applied().next()) {
                    self.reference.apply(now_us, entry)?;
                    let digest = self.reference.digest();
                    self.digests.saw(now_us, REFERENCE, index, digest)?;
                }
            }
            replica::Event::Installed { index, term, hlc } => {
                let applied = Applied { index, term, stamp: hlc };
                self.committed.installed(now_us, NodeId(node), applied)?;
            }
            replica::Event::Truncated { .. }
            | replica::Event::Membership { .. }
            | replica::Event::Removed { .. }
            | replica::Event::SnapshotTooLarge { .. }
            | replica::Event::Lost { .. }
            | replica::Event::Damaged { .. }
            | replica::Event::FileDamaged { .. }
            | replica::Event::Repaired { .. }
            | replica::Event::Space { .. }
            | replica::Event::Fatal { .. } => {}
        }
        Ok(())
    }

    /// Compares a node's state with that of the others, if it has changed.
    fn compare_state(&mut self, node: u64) -> Result<(), Violation> {
        let now_us = self.now_us;
        let machine = self.node(node);
        let Some(replica) = &machine.replica else { return Ok(()) };
        let raft = replica.raft();
        let (term, commit, applied) = (raft.term(), raft.commit_index(), replica.applied_index());
        let before = machine.indices.applied;
        machine.indices.advance(now_us, NodeId(node), Indices { term, commit, applied })?;
        if applied == before {
            return Ok(());
        }
        let digest = replica.machine().digest();
        self.trace.event(now_us, kind::STATE, node, [applied.0, digest]);
        let result = self.digests.saw(now_us, NodeId(node), applied, digest);
        result.map_err(|mut violation| {
            violation.explanation.push_str(&self.circumstances(before, applied));
            violation
        })
    }

    /// A hint at why a state diverged that was still correct after entry `before`.
    fn circumstances(&self, before: LogIndex, applied: LogIndex) -> String {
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

    fn failure(&mut self, node: u64) -> Option<String> {
        self.node(node).replica.as_ref()?.failure().map(str::to_owned)
    }

    /// The process stops itself, which is allowed only if its disk has failed.
    fn on_failure(&mut self, node: u64, reason: String) -> Result<(), Violation> {
        let now_us = self.now_us;
        let machine = self.node(node);
        if !machine.has_broken_disk() {
            let explanation = format!("node {node} stopped, and its disk is sound: {reason}");
            return Err(Violation::new(Rule::Recovery, now_us, explanation));
        }
        machine.stop(Standstill::DiskFailed(reason), false, false);
        if self.is_healed { self.start_node(node) } else { Ok(()) }
    }

    fn submit(&mut self, node: u64, job: Job) -> Result<(), Violation> {
        let (now_us, disk, id) = (self.now_us, &self.scenario.disk, job.id);
        self.committed.saw_job(now_us, ChecksumSeed::of(CLUSTER, GROUP), &job, |_, _| ())?;
        let life = self.node(node).life;
        let mut stream = Stream::decision(self.scenario.seed, "disk job", [node, life, id.0]);
        let latency_us = stream.between(disk.latency_us_min, disk.latency_us_max);
        let at_us = self.node(node).submit(now_us, latency_us, job);
        self.events.push(at_us, Event::DiskDone { node, life, job: id });
        Ok(())
    }

    fn on_disk_done(&mut self, node: u64, life: u64, job: JobId) {
        let machine = self.node(node);
        if machine.life != life {
            return;
        }
        if let Some(for_ms) = machine.break_off(job) {
            self.stop(node, true);
            self.follow_up(for_ms, Fault::Restart { node });
        } else if let Some(done) = machine.perform(job) {
            self.arrive(node, Arrival::Disk(done));
        }
    }

    fn respond(
        &mut self,
        node: u64,
        token: Token,
        response: Response<S::Reply>,
    ) -> Result<(), Violation> {
        let now_us = self.now_us;
        if let Some((client, asked)) = self.node(node).resolve(now_us, token)? {
            let event = Event::AtClient { client, asked, response };
            self.send(Address::Node(node), Address::Client(client), Kind::Answer, &event);
        }
        Ok(())
    }

    fn on_wake(&mut self, client: u64, asked: u64) {
        let it = &mut self.clients[usize::try_from(client).expect("clients are few")];
        if it.asked != asked || it.left == Some(0) {
            return;
        }
        if it.operation.is_none() {
            let operation = (self.draw)(&mut it.stream);
            if let Operation::Query(query) = &operation {
                self.reference.expect_read(client, query);
            }
            if self.trace.is_read() {
                let what = What::Words(format!("asks {operation:?}"));
                let (at_us, who) = (self.now_us, Party::Client(client));
                self.trace.tell(Step { at_us, who, role: ' ', what });
            }
            it.operation = Some(operation);
            self.counts.operations += 1;
        }
        let (node, call) = it.ask();
        let asked = it.asked;
        let timeout_us = self.scenario.workload.request_timeout_ms * 1_000;
        self.events.push(self.now_us + timeout_us, Event::Wake { client, asked });
        let event = Event::AtNode { node, arrival: Arrival::Call(client, asked, call) };
        self.send(Address::Client(client), Address::Node(node), Kind::Request, &event);
    }

    fn on_answer(
        &mut self,
        client: u64,
        asked: u64,
        response: Response<S::Reply>,
    ) -> Result<(), Violation> {
        let (now_us, pause_us) = (self.now_us, self.scenario.workload.pause_us);
        let it = &mut self.clients[usize::try_from(client).expect("clients are few")];
        if it.asked != asked || !it.is_waiting {
            return Ok(());
        }
        self.trace.event(now_us, kind::ANSWER, client, [asked, 0]);
        if self.trace.is_read() {
            let (at_us, who) = (now_us, Party::Client(client));
            let what = What::Words(format!("is told {response:?}"));
            self.trace.tell(Step { at_us, who, role: ' ', what });
        }
        let after_us = match it.hear(now_us, response, &mut self.reference)? {
            Next::Ask => 0,
            Next::Retry => RETRY_US,
            Next::Rest => {
                self.counts.answered += 1;
                it.stream.between(0, 2 * pause_us)
            }
        };
        // Invalidates the request's timeout.
        it.asked += 1;
        let asked = it.asked;
        self.events.push(now_us + after_us, Event::Wake { client, asked });
        Ok(())
    }

    /// Whether all nodes are in the same state and all clients are served.
    ///
    /// # Errors
    /// [`Rule::Progress`] if the time limit has passed.
    fn has_converged(&mut self) -> Result<bool, Violation> {
        let nodes: Vec<_> =
            self.nodes.iter().map(|machine| (machine.id, machine.state())).collect();
        let unanswered = |client: &Client| usize::from(client.left != Some(0));
        let clients = (0..).zip(&self.clients);
        let clients: Vec<ClientState> = clients
            .map(|(client, it)| ClientState { client, unanswered: unanswered(it) })
            .collect();
        let found = obstacles(&nodes, &clients, true);
        if !found.is_empty() && self.now_us >= self.scenario.end_us() {
            return Err(stuck(self.now_us, self.scenario.healed_us(), &found));
        }
        Ok(found.is_empty())
    }
}
