//! An in-process cluster of hosts. Holds the messages in flight and the responses to clients, and advances simulated
//! time.

use super::defaults::{clocks, config, founder};
use super::disk::{MemoryDisk, formatted};
use super::single::{Host, Packet};
use crate::api::{Request, Response, Token};
use crate::ids::NodeId;
use crate::limits::Limits;
use crate::replica::Replica;
use crate::replica::driver::Input;
use crate::state_machine::StateMachine;
use crate::storage::disk::Disk;
use crate::time::Micros;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// The most simulation rounds that `run_until` runs before it treats the cluster as stuck and panics.
const ROUNDS_MAX: usize = 20_000;

/// Hosts, and the network between them.
///
/// [`ask_leader`](Self::ask_leader), [`elect`](Self::elect) and [`run_until`](Self::run_until) run whole
/// [rounds](Self::round), in which disks and messages take no time. [`with`](Self::with), [`deliver`](Self::deliver)
/// and [`advance`](Self::advance) are single steps, for callers that control the order of events themselves.
#[derive(Debug)]
#[non_exhaustive]
pub struct Cluster<S: StateMachine, D = MemoryDisk> {
    /// The running members. Messages to any other node are dropped.
    pub hosts: BTreeMap<NodeId, Host<S, D>>,
    /// Isolated members: messages to and from them are dropped.
    pub cut_off: BTreeSet<NodeId>,
    /// Messages in flight, oldest first.
    pub network: Vec<Packet>,
    /// The responses of all members that the caller has not taken yet, oldest first.
    pub responses: Vec<(Token, Response<S::Reply>)>,
    elapsed: Micros,
    tokens: u64,
}

impl<S: StateMachine> Cluster<S> {
    /// Creates a new cluster of the nodes 1 to `founders`, with the default [`config`]. `machine` makes an empty state
    /// machine for each node.
    pub fn in_memory(founders: u64, limits: &Limits, mut machine: impl FnMut() -> S) -> Self {
        Self::new((1..=founders).map(|node| {
            let identity = founder(node, founders);
            let disk = formatted(MemoryDisk::default(), &identity);
            Host::open(config(&identity, limits), machine(), clocks(Micros::ZERO), disk)
                .expect("the disk was just formatted")
        }))
    }
}

impl<S: StateMachine, D: Disk> Cluster<S, D> {
    /// Creates a cluster from existing hosts.
    pub fn new(hosts: impl IntoIterator<Item = Host<S, D>>) -> Self {
        Self {
            hosts: hosts.into_iter().map(|host| (host.replica.raft().node(), host)).collect(),
            cut_off: BTreeSet::new(),
            network: Vec::new(),
            responses: Vec::new(),
            elapsed: Micros::ZERO,
            tokens: 0,
        }
    }

    /// The host of `node`.
    ///
    /// # Panics
    /// If `node` is not running. The other methods that take a node panic in that case too.
    pub fn host(&mut self, node: NodeId) -> &mut Host<S, D> {
        self.hosts.get_mut(&node).unwrap_or_else(|| panic!("node {node} is not running"))
    }

    /// The replicas, in the order of their node numbers.
    pub fn replicas(&self) -> impl Iterator<Item = &Replica<S>> {
        self.hosts.values().map(|host| &host.replica)
    }

    /// The time that has passed since the cluster was made.
    pub fn elapsed(&self) -> Micros {
        self.elapsed
    }

    /// The leader with the highest term among the members that are not cut off.
    pub fn leader(&self) -> Option<NodeId> {
        let leaders = self.reachable().map(Replica::raft).filter(|raft| raft.is_leader());
        leaders.max_by_key(|raft| raft.term()).map(|raft| raft.node())
    }

    /// Whether no input, disk job or network message is pending.
    pub fn is_idle(&self) -> bool {
        let is_idle = |host: &Host<S, D>| host.inbox.is_empty() && host.jobs.is_empty();
        self.network.is_empty() && self.hosts.values().all(is_idle)
    }

    /// Whether the cluster is idle, and all members that are not cut off have applied the whole log of a leader.
    pub fn is_settled(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let last = self.hosts[&leader].replica.raft().last_index();
        self.is_idle() && self.reachable().all(|replica| replica.applied_index() == last)
    }

    /// Submits a request to the leader, and runs until it is answered. Does not retry.
    ///
    /// # Panics
    /// As [`run_until`](Self::run_until).
    pub fn ask_leader(&mut self, request: &Request) -> Response<S::Reply> {
        let leader = self.elect();
        let token = self.submit(leader, request.clone());
        self.run_until("a response", |cluster| cluster.is_answered(token));
        self.take_response(token).expect("it is answered")
    }

    /// Puts a request into the inbox of `node`, and returns its token. Tokens are numbered from 1.
    pub fn submit(&mut self, node: NodeId, request: Request) -> Token {
        self.tokens += 1;
        let token = Token(self.tokens);
        self.host(node).inbox.push_back(Input::Request { token, who: None, request });
        token
    }

    /// Whether there is a response to `token`.
    pub fn is_answered(&self, token: Token) -> bool {
        self.responses.iter().any(|(answered, _)| *answered == token)
    }

    /// Removes and returns the response to `token`, if there is one.
    pub fn take_response(&mut self, token: Token) -> Option<Response<S::Reply>> {
        let at = self.responses.iter().position(|(answered, _)| *answered == token)?;
        Some(self.responses.remove(at).1)
    }

    /// Runs until there is a [`leader`](Self::leader), and returns it.
    ///
    /// # Panics
    /// As [`run_until`](Self::run_until).
    pub fn elect(&mut self) -> NodeId {
        self.run_until("a leader", |cluster| cluster.leader().is_some());
        self.leader().expect("there is a leader")
    }

    /// Runs rounds until `is_done`. Whenever the cluster is idle, time jumps to the next deadline.
    ///
    /// # Panics
    /// If a member fails, or after 20,000 rounds. The message names the `goal`.
    pub fn run_until(&mut self, goal: &str, is_done: impl Fn(&Self) -> bool) {
        self.run_until_with(goal, is_done, |_, _| {});
    }

    /// Like [`run_until`](Self::run_until), with the callback of [`round`](Self::round).
    pub fn run_until_with(
        &mut self,
        goal: &str,
        is_done: impl Fn(&Self) -> bool,
        mut after_turn: impl FnMut(&mut Self, NodeId),
    ) {
        let time_left =
            |host: &Host<S, D>| Some(host.replica.next_deadline()?.since(host.now.monotonic));
        for _ in 0..ROUNDS_MAX {
            assert_eq!(self.replicas().find_map(Replica::failure), None, "waiting for {goal}");
            if is_done(self) {
                return;
            }
            if self.is_idle() {
                self.advance(self.hosts.values().filter_map(time_left).min().unwrap_or_default());
            }
            self.round(&mut after_turn);
        }
        let statuses: Vec<_> = self.replicas().map(Replica::status).collect();
        panic!("timed out waiting for {goal}: {statuses:#?}");
    }

    /// Runs one event loop iteration on each member, performs its disk jobs, and puts its messages into the receivers'
    /// inboxes. No time passes. `after_turn` may first inspect or remove the jobs, and the messages in
    /// [`network`](Self::network).
    pub fn round(&mut self, mut after_turn: impl FnMut(&mut Self, NodeId)) {
        for node in Vec::from_iter(self.hosts.keys().copied()) {
            self.with(node, Host::turn);
            after_turn(self, node);
            self.host(node).perform_jobs();
            for Packet { from, to, message } in core::mem::take(&mut self.network) {
                if self.is_linked(from, to) {
                    self.host(to).inbox.push_back(Input::Packet { from, packet: message.into() });
                }
            }
        }
    }

    /// Runs `act` on a host, then moves the host's messages and responses to the cluster's lists.
    pub fn with(&mut self, node: NodeId, act: impl FnOnce(&mut Host<S, D>)) {
        act(self.host(node));
        let host = self.hosts.get_mut(&node).expect("it has just acted");
        self.network.append(&mut host.sent);
        self.responses.append(&mut host.responses);
    }

    /// Hands a message to its receiver at once, unless the receiver is down or either member is cut off.
    pub fn deliver(&mut self, packet: Packet) {
        let Packet { from, to, message } = packet;
        if self.is_linked(from, to) {
            self.with(to, |host| host.step(Input::Packet { from, packet: message.into() }));
        }
    }

    /// Whether the receiver is running, and neither member is cut off.
    pub fn is_linked(&self, from: NodeId, to: NodeId) -> bool {
        self.hosts.contains_key(&to) && !self.cut_off.contains(&from) && !self.cut_off.contains(&to)
    }

    /// Moves the clocks of all hosts forward.
    pub fn advance(&mut self, span: Micros) {
        self.elapsed = self.elapsed + span;
        self.hosts.values_mut().for_each(|host| host.advance(span));
    }

    fn reachable(&self) -> impl Iterator<Item = &Replica<S>> {
        self.replicas().filter(|replica| !self.cut_off.contains(&replica.raft().node()))
    }
}
