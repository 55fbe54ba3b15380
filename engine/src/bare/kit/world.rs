//! One run: nodes, clients and faults, in ticks of simulated time. A safety phase is followed by a liveness phase.
//!
//! Owns every random choice. Next: `host` for what a driver sees.

use super::failure::{Check, Failure, Report};
use super::host::{Hardware, SimulatedHost};
use super::network::Network;
use super::oracle::{Oracle, Request, Response, State, command, list};
use crate::bare::action::MemberChange;
use crate::bare::config::Config;
use crate::bare::ports::{Driver, Input, Result};
use crate::ids::{ClusterId, GroupId, NodeId};
use crate::raft::Membership;
use crate::time::Micros;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use std::panic::{AssertUnwindSafe, catch_unwind};

const TICK: Micros = Micros::from_millis(2);
const FAULTS_END: Micros = Micros::from_secs(5);
/// How long the group has to converge.
const PATIENCE: Micros = Micros::from_secs(30);
/// How often clients repeat their requests meanwhile.
const RETRY_INTERVAL: Micros = Micros::from_millis(50);
/// Nodes that wait to be added.
const SPARES: u64 = 2;
/// How many of an incarnation's first messages may reach the next one again.
const ECHOES: usize = 24;

struct Node<D> {
    config: Config,
    driver: Option<D>,
    hardware: Hardware,
    inbox: Vec<Input>,
    /// The end of a pause or an outage.
    resumes_at: Micros,
    /// Each incarnation's clock starts at zero.
    started_at: Micros,
    /// Earlier requests went to an earlier incarnation.
    first_request: usize,
    /// This incarnation's first messages.
    received: Vec<Vec<u8>>,
}

pub(super) struct World<'a, D> {
    seed: u64,
    rng: Xoshiro256PlusPlus,
    /// Node 1 first.
    nodes: Vec<Node<D>>,
    network: Network,
    oracle: Oracle<'a>,
}

fn address(node: NodeId) -> String {
    format!("node{node}")
}

impl<'a, D: Driver> World<'a, D> {
    pub(super) fn new(seed: u64, report: &'a mut Report) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let voters = [1, 2, 3, 3, 3, 3, 4, 5][rng.random_range(0..8)];
        let initial = Vec::from_iter((1..=voters).map(NodeId).map(|node| (node, address(node))));
        let shared = Config {
            snapshot_log_bytes: 1 << rng.random_range(8..15),
            snapshot_chunk_bytes_max: 1 << rng.random_range(5..10),
            uncommitted_bytes_max: 1 << rng.random_range(8..16),
            ..Config::new(ClusterId(rng.random()), GroupId(rng.random()), NodeId::ZERO, Vec::new())
        };
        let node = |id| Node {
            config: Config {
                node: NodeId(id),
                initial: if id <= voters { initial.clone() } else { Vec::new() },
                ..shared.clone()
            },
            driver: None,
            hardware: Hardware { survives: seed % 3 == 2, ..Hardware::default() },
            inbox: Vec::new(),
            resumes_at: Micros::ZERO,
            started_at: Micros::ZERO,
            first_request: 0,
            received: Vec::new(),
        };
        let nodes = (1..=voters + SPARES).map(node).collect();
        let oracle = Oracle::new(Membership::founding(initial), report);
        Self { seed, rng, nodes, network: Network::default(), oracle }
    }

    pub(super) fn run(mut self) -> core::result::Result<(), Failure> {
        self.network.fault_percent = [0, 1, 3, 10][self.rng.random_range(0..4)];
        let ticks_per_fault = self.rng.random_range(25..150);
        let ticks_per_request = self.rng.random_range(3..15);
        while self.oracle.now < FAULTS_END && self.oracle.violation.is_none() {
            if self.rng.random_ratio(1, ticks_per_fault) {
                self.inject_fault();
            }
            if self.rng.random_ratio(1, ticks_per_request) {
                self.issue_requests();
            }
            self.tick();
        }
        self.converge();
        let Some((check, detail)) = self.oracle.violation else { return Ok(()) };
        Err(Failure { seed: self.seed, check, detail, events: self.oracle.events })
    }

    fn tick(&mut self) {
        let now = self.oracle.now + TICK;
        self.oracle.now = now;
        while let Some((to, message)) = self.network.take_arrived(now) {
            let node = self.nodes.iter_mut().find(|it| it.config.node == to && it.driver.is_some());
            let Some(node) = node else { continue };
            if node.received.len() < ECHOES {
                node.received.push(message.clone());
            }
            node.inbox.push(Input::Message(message));
        }
        for at in 0..self.nodes.len() {
            let node = &self.nodes[at];
            let is_due = |driver: &D| driver.next_deadline() <= now.since(node.started_at);
            match &node.driver {
                _ if node.resumes_at > now => {}
                Some(driver) if node.inbox.is_empty() && !is_due(driver) => {}
                Some(_) => self.step(at),
                None => self.start(at),
            }
        }
    }

    fn start(&mut self, at: usize) {
        let (now, node) = (self.oracle.now, &mut self.nodes[at]);
        let (id, echoes) = (node.config.node, core::mem::take(&mut node.received));
        node.started_at = now;
        let is_faulty = now < FAULTS_END;
        if is_faulty && self.rng.random_ratio(1, 5) {
            node.hardware.fuse = Some(self.rng.random_range(0..16));
        }
        if now > TICK {
            self.oracle.note(format!("node {id} starts"));
        }
        // The worst case for ids that an incarnation reuses: the same first request, and the old responses.
        if is_faulty && !echoes.is_empty() && self.rng.random() {
            self.oracle
                .note(format!("node {id} gets the first messages of its last incarnation again"));
            for (delay, message) in (0..).zip(echoes) {
                self.network.deliver_at(now + Micros(delay * TICK.0 / 2), id, message);
            }
        }
        node.inbox.push(Input::Read(self.oracle.begin_request(id, true)));
        self.step(at);
    }

    fn step(&mut self, at: usize) {
        let Node { config, driver, hardware, inbox, started_at, .. } = &mut self.nodes[at];
        let (node, now) = (config.node, self.oracle.now.since(*started_at));
        let mut host = SimulatedHost { node, hardware, oracle: &mut self.oracle };
        let result = catch_unwind(AssertUnwindSafe(|| -> Result<_> {
            let driver = match driver {
                Some(driver) => driver,
                None => driver.insert(D::start(config, now, &mut host)?),
            };
            driver.step(now, core::mem::take(inbox), &mut host)?;
            Ok(driver.leading_term())
        }));
        for (to, message) in hardware.outbox.drain(..) {
            self.network.send((node, to), message, self.oracle.now, &mut self.rng);
        }
        if let Some(operation) = hardware.died_before.take() {
            let is_power_lost = self.rng.random_ratio(3, 4);
            return self.crash(at, is_power_lost, &format!(" before {operation}"));
        }
        if let Some(operation) = hardware.failed.take() {
            if let Ok(Err(_)) = result {
                return self.crash(at, false, &format!(" at an error of {operation}"));
            }
            self.oracle.note(format!("node {node} goes on after an error of {operation}"));
        }
        match result {
            Ok(Ok(None)) => {}
            Ok(Ok(Some(term))) => self.oracle.on_leading(node, term),
            Ok(Err(error)) => {
                self.oracle.violate(Check::NoErrors, format!("node {node} stops: {error}"))
            }
            Err(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text = text.or(panic.downcast_ref().copied()).unwrap_or("no message");
                self.oracle.violate(Check::NoErrors, format!("node {node} panics: {text}"));
            }
        }
    }

    /// A process that merely crashes leaves its unsynced writes in the cache, for a later power failure.
    fn crash(&mut self, at: usize, is_power_lost: bool, when: &str) {
        let node = &mut self.nodes[at];
        (node.driver, node.hardware.fuse, node.hardware.state) = (None, None, State::default());
        node.inbox.clear();
        node.first_request = self.oracle.requests.len();
        let longest = if self.rng.random() { 20_000 } else { 600_000 };
        node.resumes_at = self.oracle.now + Micros(self.rng.random_range(0..longest));
        if is_power_lost {
            node.hardware.directory.lose_power(&mut self.rng);
        }
        self.oracle.report.crashes += 1;
        let how = if is_power_lost { "loses power" } else { "crashes" };
        self.oracle.note(format!("node {} {how}{when}", node.config.node));
    }

    /// A node that believes that it leads, with this chance in percent; otherwise any node.
    fn pick(&mut self, leader_percent: u32) -> usize {
        let (count, first) = (self.nodes.len(), self.rng.random_range(0..self.nodes.len()));
        let leads =
            |at: &usize| self.nodes[*at].driver.as_ref().and_then(D::leading_term).is_some();
        let leader = (first..count).chain(0..first).find(leads);
        leader.filter(|_| self.rng.random_ratio(leader_percent, 100)).unwrap_or(first)
    }

    fn request(&mut self, at: usize, is_read: bool) {
        let node = &mut self.nodes[at];
        if node.driver.is_some() {
            let token = self.oracle.begin_request(node.config.node, is_read);
            node.inbox.push(if is_read {
                Input::Read(token)
            } else {
                Input::Propose(token, command(token))
            });
        }
    }

    fn issue_requests(&mut self) {
        let is_read = self.rng.random_ratio(1, 3);
        let at = self.pick(if is_read { 25 } else { 90 });
        for _ in 0..self.rng.random_range(1..4) {
            self.request(at, is_read);
        }
    }

    fn inject_fault(&mut self) {
        let at = self.pick(40);
        let (node, count) = (self.nodes[at].config.node, self.nodes.len());
        match self.rng.random_range(0..20) {
            0..2 => {
                let is_power_lost = self.rng.random();
                self.crash(at, is_power_lost, "");
            }
            2..6 => self.nodes[at].hardware.fuse = Some(self.rng.random_range(0..12)),
            6 => (0..count).for_each(|at| self.crash(at, true, "")),
            7 => {
                let millis = self.rng.random_range(1..600);
                self.nodes[at].resumes_at = self.oracle.now + Micros::from_millis(millis);
                self.oracle.note(format!("node {node} pauses for {millis} ms"));
            }
            8..12 => self.partition(node),
            12..16 => self.heal(),
            _ => self.operate(),
        }
    }

    fn partition(&mut self, node: NodeId) {
        let all = self.nodes.iter().map(|it| it.config.node);
        let (inside, outside): (Vec<_>, Vec<_>) =
            all.partition(|it| *it == node || self.rng.random_ratio(1, 5));
        let outbound = inside.iter().flat_map(|from| outside.iter().map(|to| (*from, *to)));
        let inbound = outbound.clone().map(|(from, to)| (to, from));
        let kind;
        (kind, self.network.cut) = match self.rng.random_range(0..4) {
            0 => (", outbound only", outbound.collect()),
            1 => (", inbound only", inbound.collect()),
            _ => ("", outbound.chain(inbound).collect()),
        };
        self.oracle.note(format!("the nodes {} are partitioned from the rest{kind}", list(inside)));
    }

    fn heal(&mut self) {
        if !core::mem::take(&mut self.network.cut).is_empty() {
            self.oracle.note("the partition heals".into());
        }
    }

    /// Asks for a membership change or a leadership transfer.
    fn operate(&mut self) {
        let (at, members) = (self.pick(100), &self.oracle.members.1);
        let member = members.members()[self.rng.random_range(0..members.members().len())].node;
        // Ids are assigned in order, so this one is either unused or has this address already.
        let spare = members.node_last().next();
        let has_spare = spare.0 <= self.nodes.len() as u64;
        let input = match self.rng.random_range(0..8) {
            0 | 1 if has_spare => Input::Change(MemberChange::AddVoter(address(spare))),
            2 if has_spare => Input::Change(MemberChange::AddLearner(address(spare))),
            3 => Input::Change(MemberChange::Promote(member)),
            4 => Input::Change(MemberChange::Demote(member)),
            5 => Input::Change(MemberChange::Remove(member)),
            _ => Input::Transfer(member),
        };
        let node = &mut self.nodes[at];
        if node.driver.is_some() {
            self.oracle.note(format!("node {} gets {input:?}", node.config.node));
            node.inbox.push(input);
        }
    }

    /// Ends the faults, and waits until a new command is acknowledged, and every member has it and answers a read.
    fn converge(&mut self) {
        self.heal();
        self.oracle.note("the faults end".into());
        self.network.fault_percent = 0;
        self.nodes.iter_mut().for_each(|node| node.hardware.fuse = None);
        let (first, until) = (self.oracle.requests.len(), self.oracle.now + PATIENCE);
        while self.oracle.violation.is_none() {
            let mut done = self.oracle.requests[first..].iter();
            let Some(first_read) =
                done.position(|it| it.must_see.is_none() && it.response == Some(Response::Done))
            else {
                let at = self.pick(100);
                self.request(at, false);
                self.wait(until, "no command is acknowledged".into());
                continue;
            };
            let straggler = self.find_straggler(first + first_read);
            let Some((at, problem)) = straggler.or_else(|| self.find_unanswered(first)) else {
                return;
            };
            self.request(at, true);
            self.wait(until, problem);
        }
    }

    /// A member that lags, or has answered none of the reads from the request `first` on.
    fn find_straggler(&self, first: usize) -> Option<(usize, String)> {
        let Oracle { members: (_, members), requests, .. } = &self.oracle;
        self.nodes.iter().enumerate().find_map(|(at, Node { config, hardware, .. })| {
            let (node, count, all) =
                (config.node, hardware.state.count, self.oracle.command_count());
            let mut reads = requests[first..].iter().filter(|it| it.must_see.is_some());
            if !members.contains(node) {
                None
            } else if count < all {
                Some((at, format!("node {node} has applied {count} of {all} commands")))
            } else {
                let has_read =
                    reads.any(|it| it.node == node && it.response == Some(Response::Done));
                (!has_read).then(|| (at, format!("node {node} answers no read")))
            }
        })
    }

    /// A member whose incarnation has left a request before `end` unanswered.
    fn find_unanswered(&self, end: usize) -> Option<(usize, String)> {
        let Oracle { members: (_, members), requests, .. } = &self.oracle;
        let mut waiting = requests[..end].iter().enumerate().filter(|it| it.1.response.is_none());
        waiting.find_map(|(id, Request { node, .. })| {
            let at = node.0 as usize - 1;
            (members.contains(*node) && id >= self.nodes[at].first_request)
                .then(|| (at, format!("node {node} has not answered request {id}")))
        })
    }

    fn wait(&mut self, until: Micros, problem: String) {
        if self.oracle.now >= until {
            let seconds = PATIENCE.as_millis() / 1_000;
            let detail = format!("{seconds} s after the last fault, {problem}");
            return self.oracle.violate(Check::Convergence, detail);
        }
        for _ in 0..RETRY_INTERVAL.0 / TICK.0 {
            if self.oracle.violation.is_none() {
                self.tick();
            }
        }
    }
}
