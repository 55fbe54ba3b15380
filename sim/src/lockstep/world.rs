//! The event loop: delivers events and runs the oracles.
//!
//! Owns simulated time and everything in it. Handles one event at a time, ordered by time and then by creation. Every
//! random decision follows from the scenario's seed and the decision's name.
//! Next: `turn` for the loops of the nodes, `faults` for the events that break things, `verify` for the rules.

use super::admin::Admin;
use super::client::{Client, Surroundings, Wish};
use super::damage::Aim;
use super::event::{Event, EventQueue, Payload, fingerprint};
use super::judge::Judge;
use super::network::Links;
use super::node::{ADMIN, Arrival, Node, address};
use super::power::Power;
use super::time_servers::TimeServers;
use super::tracing::Told;
use super::users::{USERS, Users};
use crate::coverage::{Coverage, State};
use crate::history::{CommittedLog, History};
use crate::oracle::committed::Committed;
use crate::oracle::digests::Digests;
use crate::oracle::leaders::Leaders;
use crate::oracle::quorums::Votes;
use crate::oracle::read_leases::ReadLeases;
use crate::oracle::snapshots::Snapshots;
use crate::oracle::true_time::TrueTime;
use crate::oracle::{Rule, Violation};
use crate::outcome::{Counts, Outcome, Verdict};
use crate::scenario::tape::{Address, Recorder, Stall};
use crate::scenario::{CLUSTER, Fault, GROUP, Moment, Scenario};
use crate::trace::Trace;
use bytes::{Bytes, BytesMut};
use engine::agreement::LEVEL_MIN;
use engine::ids::NodeId;
use engine::queue::{Queues, Reply};
use engine::raft::{Membership, Message};
use engine::record::ChecksumSeed;
use engine::replica::Effect;
use engine::wire::{peer, take_frame};
use std::collections::{BTreeMap, VecDeque};

/// The interval between convergence checks, microseconds.
const CHECK_EVERY_US: u64 = 50_000;
/// Messages among nodes that the network can repeat.
const SENT_LATELY_MAX: usize = 32;
/// Events after which a run is given up: a hundred times what the busiest drawn scenario needs.
const EVENTS_PER_RUN_MAX: u64 = 10_000_000;

/// A cluster, its clients and its world.
#[derive(Debug)]
pub(super) struct World<'s> {
    pub(super) scenario: &'s Scenario,
    pub(super) now_us: u64,
    pub(super) events: EventQueue<Event>,
    pub(super) links: Links,
    pub(super) nodes: Vec<Node>,
    pub(super) clients: Vec<Client>,
    pub(super) admin: Admin,
    admin_wake_us: Option<u64>,
    pub(super) users: Users,
    users_wake_us: Option<u64>,
    /// When each client's wake-up is scheduled.
    pub(super) wakes: Vec<Option<u64>>,
    /// The moments at which the next leaders are cut off, and whether their followers briefly lose power.
    pub(super) ambush: (VecDeque<Moment>, bool),
    /// The last leader that was ambushed.
    pub(super) ambushed: Option<u64>,
    /// The most recent peer messages.
    sent_lately: VecDeque<(Address, Address, Payload)>,
    pub(super) is_healed: bool,
    pub(super) has_converged: bool,
    pub(super) history: History,
    pub(super) committed: Committed,
    pub(super) judge: Judge,
    pub(super) leaders: Leaders,
    pub(super) votes: Votes,
    pub(super) read_leases: ReadLeases,
    pub(super) snapshots: Snapshots,
    pub(super) true_time: TrueTime,
    pub(super) time_servers: TimeServers,
    pub(super) digests: Digests,
    /// How often disk damage was allowed, and how often refused.
    pub(super) damages: (u64, u64),
    pub(super) trace: Trace,
    coverage: Coverage,
    pub(super) told: Told,
    /// The extra latency of disk jobs from the tape; `None` if it is drawn.
    pub(super) stalls: Option<BTreeMap<[u64; 3], u64>>,
    pub(super) recorder: Recorder,
    pub(super) record_seed: ChecksumSeed,
    pub(super) effects: Vec<Effect<Reply>>,
    wishes: Vec<Wish>,
}

/// Kinds of events in the trace's hash.
mod kind {
    pub(super) const PEER: u8 = 1;
    pub(super) const CALL: u8 = 2;
    pub(super) const DISCONNECT: u8 = 3;
    pub(super) const RESPONSE: u8 = 4;
    pub(super) const TURN: u8 = 5;
    pub(super) const DISK: u8 = 6;
    pub(super) const WAKE: u8 = 7;
    pub(super) const FAULT: u8 = 8;
    pub(super) const REPAIR: u8 = 9;
    pub(super) const APPLIED: u8 = 10;
    pub(super) const ROLE: u8 = 11;
    pub(super) const OTHER: u8 = 12;
    pub(super) const TIME: u8 = 13;
}

impl<'s> World<'s> {
    /// The world of a scenario at time 0, with nothing running yet.
    #[must_use]
    pub(super) fn new(scenario: &'s Scenario, trace: Trace, recorder: &Recorder) -> Self {
        let nodes = (1..=scenario.machines()).map(NodeId).map(|node| {
            let mut machine = Node::new(scenario, node);
            machine.aim = Aim::new(scenario, node, recorder);
            machine.power = Power::new(scenario, node, recorder);
            machine
        });
        let clients = 0..scenario.workload.clients;
        let clients: Vec<Client> =
            clients.map(|client| Client::new(scenario, client, recorder)).collect();
        let stalls = scenario
            .tape
            .as_ref()
            .map(|tape| tape.stalls.iter().map(|Stall { job, by_us }| (*job, *by_us)).collect());
        let mut world = Self {
            scenario,
            now_us: 0,
            events: EventQueue::default(),
            links: Links::new(scenario, recorder),
            nodes: nodes.collect(),
            wakes: vec![None; clients.len()],
            clients,
            ambush: (VecDeque::new(), false),
            sent_lately: VecDeque::new(),
            ambushed: None,
            is_healed: false,
            has_converged: false,
            history: History::default(),
            committed: Committed::new(Membership::founding(scenario.founders(NodeId(1), address))),
            judge: Judge::new(&scenario.engine),
            leaders: Leaders::default(),
            votes: Votes::default(),
            read_leases: ReadLeases::default(),
            snapshots: Snapshots::default(),
            true_time: TrueTime::default(),
            time_servers: TimeServers::of(scenario.seed),
            admin: Admin::new(scenario, recorder),
            admin_wake_us: None,
            users: Users::new(scenario),
            users_wake_us: None,
            digests: Digests::default(),
            damages: (0, 0),
            trace,
            coverage: Coverage::default(),
            told: Told::default(),
            stalls,
            recorder: recorder.clone(),
            record_seed: ChecksumSeed::of(CLUSTER, GROUP),
            effects: Vec::new(),
            wishes: Vec::new(),
        };
        for (ordinal, fault) in scenario.faults.iter().enumerate() {
            world.events.push(fault.at_ms * 1_000, Event::Fault(ordinal));
        }
        world.events.push(scenario.healed_us(), Event::Repair);
        world
    }

    /// Runs to convergence, or to the first violation.
    ///
    /// # Errors
    /// The rule that does not hold.
    pub(super) fn run(&mut self) -> Result<(), Violation> {
        for node in 1..=self.scenario.machines() {
            self.start_node(node)?;
        }
        self.schedule_admin();
        self.schedule_users();
        for client in 0..self.clients.len() {
            self.schedule_wake(client);
        }
        while !self.has_converged {
            let (at_us, event) = self.events.pop().expect("a check is always scheduled");
            self.now_us = at_us;
            let result = self.handle(event);
            self.tell_changes();
            result?;
            if self.trace.events() > EVENTS_PER_RUN_MAX {
                let explanation = format!("no end in sight after {EVENTS_PER_RUN_MAX} events");
                return Err(Violation::new(Rule::Progress, at_us, explanation));
            }
        }
        self.verify_all()
    }

    /// How the run ended.
    #[must_use]
    pub(super) fn outcome(&self, result: Result<(), Violation>) -> Outcome {
        let answered = self.history.operations.iter().filter(|one| one.reply().is_some());
        Outcome {
            seed: self.scenario.seed,
            verdict: result.map_or_else(Verdict::from, |()| Verdict::Ok),
            trace_hash: self.trace.hash(),
            counts: Counts {
                events: self.trace.events(),
                simulated_us: self.now_us,
                operations: self.history.operations.len() as u64,
                answered: answered.count() as u64,
                entries: self.committed.log().last_index().0,
                leaders: self.leaders.count() as u64,
                changes: self.history.changes.len() as u64,
                installs: self.committed.installs(),
                lives: self.nodes.iter().map(|node| node.life).sum(),
                damaged: self.damages.0,
                excused: self.nodes.iter().filter(|node| node.is_excused()).count() as u64,
            },
            coverage: self.coverage.clone().with_clocks(&self.true_time.clocks),
        }
    }

    /// What the clients saw, and what was committed.
    #[must_use]
    pub(super) fn into_records(self) -> (History, CommittedLog) {
        (self.history, self.committed.log().clone())
    }

    fn handle(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Packet { from, to: Address::Node(node), payload } => {
                self.on_packet_at_node(from, node, *payload)
            }
            Event::Packet { from: Address::Node(from), to: Address::Client(USERS), payload } => {
                self.on_packet_at_users(from, *payload)
            }
            Event::Packet { from, to: Address::Client(client), payload } => {
                self.tell_heard(from, Address::Client(client), &payload);
                self.on_packet_at_client(client, *payload)
            }
            Event::Time { from, to, message } => {
                self.trace.event(self.now_us, kind::TIME, from << 8 | to, [0, 0]);
                if self.handshake(NodeId(from), to) {
                    self.arrive(to, Arrival::Time(NodeId(from), message));
                }
                Ok(())
            }
            Event::ServerTime { to: (node, life), server, packet } => {
                self.trace.event(self.now_us, kind::TIME, node, [server as u64, 1]);
                if self.node(node).life == life {
                    self.arrive(node, Arrival::ServerTime(server, *packet));
                }
                Ok(())
            }
            Event::Turn { node, life } => self.on_turn(node, life),
            Event::Deadline { node, life } => self.on_deadline(node, life),
            Event::DiskDone { node, life, job } => {
                self.aim(node);
                let machine = self.node(node);
                if machine.life == life
                    && let Some(for_ms) = machine.break_off(job)
                {
                    self.crash(node, true);
                    self.follow_up(for_ms, Fault::Restart { node });
                    return Ok(());
                }
                let machine = self.node(node);
                if machine.life == life
                    && let Some(done) = machine.perform(job)
                {
                    let numbers = [job.0, u64::from(done.result.is_ok())];
                    self.trace.event(self.now_us, kind::DISK, node, numbers);
                    self.arrive(node, Arrival::Disk(done));
                }
                Ok(())
            }
            Event::Wake { client: USERS } => {
                self.wake_users();
                Ok(())
            }
            Event::Wake { client } => self.on_wake(client),
            Event::WakeAdmin => {
                self.wake_admin();
                Ok(())
            }
            Event::Packet { from, to: Address::Operator, payload } => {
                self.tell_heard(from, Address::Operator, &payload);
                self.on_packet_at_admin(*payload)
            }
            Event::Fault(ordinal) => {
                self.trace.event(self.now_us, kind::FAULT, 0, [ordinal as u64, 0]);
                let fault = self.scenario.faults[ordinal].fault.clone();
                self.on_fault(fault)
            }
            // The repair has ended all faults, and no new ones begin.
            Event::FollowUp(_) if self.is_healed => Ok(()),
            Event::FollowUp(fault) => {
                self.trace.event(self.now_us, kind::FAULT, 1, [0, 0]);
                self.on_fault(fault)
            }
            Event::Ambush { leader, blink } => self.on_ambush(leader, blink),
            Event::Repair => {
                self.trace.event(self.now_us, kind::REPAIR, 0, [0, 0]);
                self.repair()?;
                self.events.push(self.now_us + CHECK_EVERY_US, Event::Check);
                Ok(())
            }
            Event::Check => {
                self.upgrade_old_builds()?;
                self.check_convergence()?;
                self.events.push(self.now_us + CHECK_EVERY_US, Event::Check);
                Ok(())
            }
        }
    }

    pub(super) fn node(&mut self, node: u64) -> &mut Node {
        &mut self.nodes[usize::try_from(node - 1).expect("nodes are few")]
    }

    /// Starts a node's process, if it does not run.
    pub(super) fn start_node(&mut self, node: u64) -> Result<(), Violation> {
        let (now_us, scenario) = (self.now_us, self.scenario);
        let ordinal = usize::try_from(node - 1).expect("nodes are few");
        let machine = &mut self.nodes[ordinal];
        let was_running = machine.replica.is_some();
        machine.start(now_us, scenario, Queues::new)?;
        if !was_running && let Some(replica) = &mut machine.replica {
            replica.set_time_servers(self.time_servers.intervals());
            self.schedule_turn(node);
        }
        Ok(())
    }

    fn on_packet_at_node(
        &mut self,
        from: Address,
        node: u64,
        payload: Payload,
    ) -> Result<(), Violation> {
        let now_us = self.now_us;
        self.tell_heard(from, Address::Node(node), &payload);
        match (payload, from) {
            (Payload::PeerBytes(_, bytes), Address::Node(from)) => {
                let message = self.decode(&bytes)?;
                self.on_message(NodeId(from), node, message);
            }
            (Payload::Peer(message), Address::Node(from)) => {
                self.on_message(NodeId(from), node, message);
            }
            (Payload::Call(number, call), Address::Client(client)) => {
                self.trace.event(now_us, kind::CALL, node, [client, number]);
                self.arrive(node, Arrival::Call(client, number, call));
            }
            (Payload::Call(number, call), Address::Operator) => {
                self.trace.event(now_us, kind::CALL, node, [ADMIN, number]);
                self.arrive(node, Arrival::Call(ADMIN, number, call));
            }
            (Payload::Disconnect, Address::Client(client)) => {
                self.trace.event(now_us, kind::DISCONNECT, node, [client, 0]);
                self.arrive(node, Arrival::Disconnected(client));
            }
            (payload, from) => unreachable!("{from:?} does not send {payload:?}"),
        }
        Ok(())
    }

    fn on_message(&mut self, from: NodeId, node: u64, message: Message) {
        self.trace.event(self.now_us, kind::PEER, from.0 << 8 | node, fingerprint(&message));
        self.observe(from, node, &message);
        if self.handshake(from, node) {
            self.arrive(node, Arrival::Peer(from, message));
        }
    }

    /// Stands in for the handshake: gives the receiver the sender's level. Returns false, as if there were no
    /// connection, if either build is older than an agreed level that either node knows.
    fn handshake(&mut self, from: NodeId, node: u64) -> bool {
        let agreed = |machine: &Node| {
            let replica = machine.replica.as_ref().or(machine.remains.as_ref());
            replica.map_or(LEVEL_MIN, |replica| replica.agreement().level)
        };
        let (caller, callee) = (self.node(from.0).life, self.node(node).life);
        let spoken = self.scenario.level(from, caller);
        let common = spoken.min(self.scenario.level(NodeId(node), callee));
        if common < agreed(self.node(from.0)).max(agreed(self.node(node))) {
            return false;
        }
        if let Some(replica) = &mut self.node(node).replica {
            replica.note_level(from, spoken);
        }
        true
    }

    /// Records, for coverage, the protocol state in which a message reaches a node.
    fn observe(&mut self, from: NodeId, node: u64, message: &Message) {
        let machine = |node: u64| &self.nodes[usize::try_from(node - 1).expect("nodes are few")];
        let (hears, speaks) = (machine(node), machine(from.0));
        let sender = speaks.replica.as_ref().or(speaks.remains.as_ref());
        let (Some(receiver), Some(sender)) = (&hears.replica, sender) else { return };
        let state = State::of(receiver.raft(), sender.raft(), message);
        // A disk that loses acknowledged data can cause otherwise impossible states.
        let may_have_forgotten = hears.has_broken_disk() || speaks.has_broken_disk();
        if !may_have_forgotten || state.is_impossible().is_none() {
            self.coverage.add(state);
        }
    }

    fn on_packet_at_client(&mut self, client: u64, payload: Payload) -> Result<(), Violation> {
        let Payload::Response(number, life, response) = payload else {
            unreachable!("only responses go to clients")
        };
        self.trace.event(self.now_us, kind::RESPONSE, client, [number, 0]);
        let ordinal = usize::try_from(client).expect("clients are few");
        let mut wishes = std::mem::take(&mut self.wishes);
        let (now_us, history) = (self.now_us, &mut self.history);
        let mut around = Surroundings { now_us, history, wishes: &mut wishes };
        self.clients[ordinal].answer(number, life, response, &mut around)?;
        self.judge.follow(now_us, &self.history, self.committed.log())?;
        self.perform_wishes(Address::Client(client), wishes);
        self.schedule_wake(ordinal);
        Ok(())
    }

    fn on_wake(&mut self, client: u64) -> Result<(), Violation> {
        let ordinal = usize::try_from(client).expect("clients are few");
        if self.wakes[ordinal] != Some(self.now_us) {
            return Ok(());
        }
        self.wakes[ordinal] = None;
        self.trace.event(self.now_us, kind::WAKE, client, [0, 0]);
        let mut wishes = std::mem::take(&mut self.wishes);
        let (now_us, history) = (self.now_us, &mut self.history);
        let mut around = Surroundings { now_us, history, wishes: &mut wishes };
        self.clients[ordinal].wake(&mut around);
        self.perform_wishes(Address::Client(client), wishes);
        self.schedule_wake(ordinal);
        Ok(())
    }

    fn on_packet_at_admin(&mut self, payload: Payload) -> Result<(), Violation> {
        let Payload::Response(number, _, response) = payload else {
            unreachable!("only responses go to the operator")
        };
        self.trace.event(self.now_us, kind::RESPONSE, ADMIN, [number, 0]);
        self.admin.answer(self.now_us, number, response, &mut self.history)?;
        self.schedule_admin();
        Ok(())
    }

    fn wake_admin(&mut self) {
        if self.admin_wake_us != Some(self.now_us) {
            return;
        }
        self.admin_wake_us = None;
        self.trace.event(self.now_us, kind::WAKE, ADMIN, [0, 0]);
        let mut wishes = std::mem::take(&mut self.wishes);
        let (_, membership) = self.committed.memberships().newest();
        self.admin.wake(self.now_us, membership, &mut wishes);
        self.perform_wishes(Address::Operator, wishes);
        self.schedule_admin();
    }

    /// Schedules the operator's next wake-up.
    pub(super) fn schedule_admin(&mut self) {
        let Some(at_us) = self.admin.next_wake_us() else { return };
        let at_us = at_us.max(self.now_us + 1);
        if self.admin_wake_us.is_none_or(|scheduled_us| at_us < scheduled_us) {
            self.admin_wake_us = Some(at_us);
            self.events.push(at_us, Event::WakeAdmin);
        }
    }

    fn on_packet_at_users(&mut self, from: u64, payload: Payload) -> Result<(), Violation> {
        let Payload::Response(number, _, response) = payload else {
            unreachable!("only responses go to users")
        };
        self.trace.event(self.now_us, kind::RESPONSE, USERS, [number, 0]);
        let node = &self.nodes[usize::try_from(from - 1).expect("nodes are few")];
        let access = node.replica.as_ref().map(|replica| replica.access());
        let asked = (from, number);
        self.users.answer(self.now_us, asked, &response, access, &mut self.history)?;
        self.schedule_users();
        Ok(())
    }

    fn wake_users(&mut self) {
        if self.users_wake_us != Some(self.now_us) {
            return;
        }
        self.users_wake_us = None;
        self.trace.event(self.now_us, kind::WAKE, USERS, [0, 0]);
        let mut wishes = std::mem::take(&mut self.wishes);
        self.users.wake(self.now_us, &mut self.history, &mut wishes);
        self.perform_wishes(Address::Client(USERS), wishes);
        self.schedule_users();
    }

    fn schedule_users(&mut self) {
        let Some(at_us) = self.users.next_wake_us() else { return };
        let at_us = at_us.max(self.now_us + 1);
        if self.users_wake_us.is_none_or(|scheduled_us| at_us < scheduled_us) {
            self.users_wake_us = Some(at_us);
            self.events.push(at_us, Event::Wake { client: USERS });
        }
    }

    /// Wakes a client at once, to start or to finish its remaining work.
    pub(super) fn start_client(&mut self, client: u64) {
        let ordinal = usize::try_from(client).expect("clients are few");
        self.wakes[ordinal] = Some(self.now_us + 1);
        self.events.push(self.now_us + 1, Event::Wake { client });
    }

    pub(super) fn schedule_wake(&mut self, client: usize) {
        let Some(at_us) = self.clients[client].next_wake_us() else { return };
        let at_us = at_us.max(self.now_us + 1);
        if self.wakes[client].is_none_or(|scheduled_us| at_us < scheduled_us) {
            self.wakes[client] = Some(at_us);
            self.events.push(at_us, Event::Wake { client: client as u64 });
        }
    }

    fn perform_wishes(&mut self, from: Address, mut wishes: Vec<Wish>) {
        for wish in wishes.drain(..) {
            let (to, payload) = match wish {
                Wish::Send { to, request, call } => (to, Payload::Call(request, call)),
                Wish::Disconnect { from } => (from, Payload::Disconnect),
            };
            self.send(from, Address::Node(to), payload);
        }
        self.wishes = wishes;
    }

    /// Resends the most recent peer messages, as far as the links allow.
    pub(super) fn repeat_lately_sent(&mut self) {
        for (from, to, payload) in self.sent_lately.clone() {
            self.send(from, to, payload);
        }
    }

    pub(super) fn send(&mut self, from: Address, to: Address, payload: Payload) {
        if let (Address::Node(_), Address::Node(_)) = (from, to)
            && !self.ambush.0.is_empty()
        {
            if self.sent_lately.len() == SENT_LATELY_MAX {
                self.sent_lately.pop_front();
            }
            self.sent_lately.push_back((from, to, payload.clone()));
        }
        let arrivals = self.links.arrivals(self.now_us, from, to, payload.kind());
        self.tell_sent(from, to, &payload, arrivals);
        let payload = Box::new(payload);
        match arrivals {
            [None, None] => {}
            [Some(span_us), None] | [None, Some(span_us)] => {
                self.events.push(self.now_us + span_us, Event::Packet { from, to, payload });
            }
            [Some(first_us), Some(second_us)] => {
                let copy = Event::Packet { from, to, payload: payload.clone() };
                self.events.push(self.now_us + first_us, copy);
                self.events.push(self.now_us + second_us, Event::Packet { from, to, payload });
            }
        }
    }

    fn arrive(&mut self, node: u64, arrival: Arrival) {
        self.node(node).arrive(arrival);
        self.schedule_turn(node);
    }

    pub(super) fn decode(&self, bytes: &Bytes) -> Result<Message, Violation> {
        let violation = |what: String| Violation::new(Rule::Integrity, self.now_us, what);
        let mut buffer = BytesMut::from(bytes.as_ref());
        let frame = take_frame(&mut buffer)
            .map_err(|error| violation(format!("a frame of ours is bad: {error}")))?
            .ok_or_else(|| violation("a frame of ours is incomplete".to_owned()))?;
        peer::read_message(self.record_seed, GROUP, &frame)
            .map_err(|error| violation(format!("a message of ours is bad: {error}")))
    }

    /// Hashes a turn of a node's loop.
    pub(super) fn trace_turn(&mut self, node: u64) {
        self.trace.event(self.now_us, kind::TURN, node, [0, 0]);
    }

    /// Hashes an applied entry.
    pub(super) fn trace_applied(&mut self, node: u64, numbers: [u64; 2]) {
        self.trace.event(self.now_us, kind::APPLIED, node, numbers);
    }

    /// Hashes a change of role.
    pub(super) fn trace_role(&mut self, node: u64, numbers: [u64; 2]) {
        self.trace.event(self.now_us, kind::ROLE, node, numbers);
    }

    /// Hashes another event.
    pub(super) fn trace_other(&mut self, node: u64, numbers: [u64; 2]) {
        self.trace.event(self.now_us, kind::OTHER, node, numbers);
    }
}
