//! A cluster in one process: real sockets, real sessions and queues, and no replication. One shared
//! log stands for what the nodes agree on, so a test decides who leads, who is killed and which
//! answers are lost, and then looks at what was applied.

mod command_line;
mod failover;
mod machine;
mod operations;

use crate::support::free_listeners;
use bytes::{Bytes, BytesMut};
use client::{Client, Options};
use engine::agreement::Agreement;
use engine::api::{BackupAnswer, CommandError, DamageStats, Rejection, Response};
use engine::hlc::Hlc;
use engine::ids::{ClusterId, LogIndex, NodeId, Term};
use engine::limits::Limits;
use engine::raft::{ChangeError, ChangeRequest, Membership};
use engine::session::block::{Block, BlockKind};
use engine::session::{Sessions, Verdict};
use engine::state_machine::{CommandContext, StateMachine, WatchOutcome};
use engine::time::Micros;
use engine::wire::client::{
    Call, ClientFrame, ClusterView, Greeting, Health, Hello, NodeStatus, NodeView, Welcome,
    read_client_frame, write_response,
};
use engine::wire::{self, TailCheck, decode, take_frame, write_frame};
use queues::wire::ServerFrame;
use queues::{QueueInfo, Queues, Reply};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

const CLUSTER: ClusterId = ClusterId([7; 16]);
/// The log timestamp that the fake cluster reports for every stale read.
pub(crate) const STALE_READ_TIMESTAMP: Hlc = Hlc::from_millis(77);

/// How the fake leader handles the next requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LeaderBehavior {
    Serves,
    /// Applies the request, and closes the connection instead of answering.
    AppliesAndHangsUp,
    /// Ignores the request: it is neither applied nor answered.
    Ignores,
    /// Refuses this many requests as if it were overloaded, then serves normally.
    Full(u32),
    /// Refuses this many requests and names no leader, like a leader that waits for the cluster's time, then serves.
    NotReady(u32),
    /// Answers reads without the bodies that belong to them.
    LacksBodies,
}

/// The state that all fake nodes share, in place of replication.
pub(crate) struct ClusterState {
    pub(crate) sessions: Sessions<Reply>,
    pub(crate) queues: Queues,
    pub(crate) mood: LeaderBehavior,
    /// A node that keeps its connections open but never responds.
    pub(crate) frozen: Option<NodeId>,
    pub(crate) membership: Membership,
    /// The errors with which the next membership changes are refused, in order.
    pub(crate) refusals: VecDeque<ChangeError>,
    /// How many requests for a membership change or a leadership transfer have reached a leader.
    pub(crate) operations: u64,
    /// Encodes responses, in the format of the queues or of a generic state machine.
    write_response: fn(&mut BytesMut, u64, Response<Reply>),
    payloads: Vec<Bytes>,
    view: watch::Sender<ClusterView>,
    woken: watch::Sender<u64>,
}

pub(crate) struct FakeCluster {
    pub(crate) addresses: Vec<String>,
    world: Arc<Mutex<ClusterState>>,
    nodes: Vec<JoinHandle<()>>,
}

impl FakeCluster {
    /// Starts three fake nodes, with the first as leader.
    pub(crate) async fn start() -> Self {
        Self::with_limits(Limits::default()).await
    }

    /// As [`start`](Self::start), and a client that was given the address of a follower.
    pub(crate) async fn with_client(seed: u64) -> (Self, Client) {
        let cluster = Self::start().await;
        let client = cluster.client(seed, Options::default()).await;
        (cluster, client)
    }

    pub(crate) async fn with_limits(limits: Limits) -> Self {
        let mut listeners = Vec::new();
        let (leader, term) = (Some(NodeId(1)), Term(1));
        let mut view = ClusterView { leader, term, ..ClusterView::default() };
        // Another test could get the ephemeral port of a killed node, and its cluster has the same id.
        for (node, listener) in (1..).zip(free_listeners(3)) {
            listener.set_nonblocking(true).unwrap();
            let listener = TcpListener::from_std(listener).unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let health = Health::Reachable;
            view.nodes.push(NodeView { node: NodeId(node), address, health });
            listeners.push(listener);
        }
        let addresses = view.nodes.iter().map(|node| node.address.clone()).collect();
        let mut queues = Queues::new(&limits);
        queues.agree(LogIndex::ZERO, &Agreement::newest(&limits));
        let world = ClusterState {
            sessions: Sessions::new(&limits),
            queues,
            mood: LeaderBehavior::Serves,
            frozen: None,
            membership: Membership::founding(
                view.nodes.iter().map(|node| (node.node, node.address.clone())).collect(),
            ),
            refusals: VecDeque::new(),
            operations: 0,
            write_response,
            payloads: Vec::new(),
            view: watch::channel(view).0,
            woken: watch::channel(0).0,
        };
        let world = Arc::new(Mutex::new(world));
        let node = |(at, listener)| {
            tokio::spawn(run_node(NodeId(at as u64 + 1), listener, Arc::clone(&world)))
        };
        let nodes = listeners.into_iter().enumerate().map(node).collect();
        Self { addresses, world, nodes }
    }

    pub(crate) async fn client(&self, seed: u64, options: Options) -> Client {
        let options = Options { seed: Some(seed), now_millis: Arc::new(|| 1), ..options };
        Client::connect(&self.addresses[1..2], options).await.unwrap()
    }

    pub(crate) fn shared_state(&self) -> MutexGuard<'_, ClusterState> {
        self.world.lock().unwrap()
    }

    /// Serves the queues as a generic state machine, for a `MachineClient`.
    pub(crate) fn use_state_machine_protocol(&self) {
        self.shared_state().write_response = wire::machine::write_response::<Queues>;
    }

    /// Closes the node's connections and its port.
    pub(crate) fn kill(&self, node: u64) {
        self.nodes[node as usize - 1].abort();
    }

    /// Elects a leader and resets its [`LeaderBehavior`] to serving requests normally.
    pub(crate) fn elect_healthy_leader(&self, leader: u64) {
        let mut world = self.shared_state();
        world.mood = LeaderBehavior::Serves;
        world.elect(Some(leader));
    }

    /// Sets the leader, or no leader, and notifies every client.
    pub(crate) fn elect(&self, leader: Option<u64>) {
        self.shared_state().elect(leader);
    }
}

impl ClusterState {
    pub(crate) fn elect(&mut self, leader: Option<u64>) {
        self.view.send_modify(|view| {
            view.term = view.term.next();
            view.leader = leader.map(NodeId);
        });
    }

    /// The bodies in a queue, in order.
    pub(crate) fn bodies(&self, queue: &str) -> Vec<String> {
        let query = queues::Query::Browse { queue: queue.to_owned(), after: None, max: 4_096 };
        let reply = self.queues.query(&query.encode());
        let message = |bytes: Bytes| queues::Message::decode(&bytes).unwrap();
        let body = |bytes| String::from_utf8(message(bytes).body).unwrap();
        self.read_bodies(&reply).into_iter().map(body).collect()
    }

    /// The counts and limits of a queue.
    pub(crate) fn queue(&self, name: &str) -> QueueInfo {
        let query = queues::Query::List { after: None, max: 100 };
        let Reply::Queues(queues) = self.queues.query(&query.encode()) else { panic!("no list") };
        queues.into_iter().find(|queue| queue.name == name).unwrap()
    }

    /// The response of `node` to a call; `None` if none is to be sent.
    fn respond(&mut self, node: NodeId, call: &Call, tail: &Bytes) -> Option<Response<Reply>> {
        let leader = self.view.borrow().leader;
        match call {
            Call::Backup(_) => {
                Some(Response::Backup { answer: BackupAnswer::Gone, bodies: vec![] })
            }
            Call::QueryHere | Call::QueryStale => Some(self.read(call, tail)),
            _ if leader != Some(node) => Some(Response::Rejected(Rejection::NotLeader { leader })),
            Call::Query => Some(self.read(call, tail)),
            Call::Propose => self.propose(tail),
            _ => self.handle_admin_request(node, call),
        }
    }

    fn read(&self, call: &Call, query: &[u8]) -> Response<Reply> {
        let reply = self.queues.query(query);
        let (at, bodies) = (LogIndex(1), self.read_bodies(&reply));
        match call {
            Call::Query if self.mood == LeaderBehavior::LacksBodies => {
                Response::BodyMissing { entry: LogIndex(9), is_lost: false }
            }
            Call::QueryStale => {
                Response::Stale { at, log_time: STALE_READ_TIMESTAMP, reply, bodies }
            }
            _ => Response::Answer { at, reply, bodies },
        }
    }

    fn propose(&mut self, bytes: &Bytes) -> Option<Response<Reply>> {
        let block = Block::parse(bytes).unwrap();
        if block.kind == BlockKind::Commands {
            match self.mood {
                LeaderBehavior::Ignores => return None,
                LeaderBehavior::Full(left) => {
                    self.mood = if left > 1 {
                        LeaderBehavior::Full(left - 1)
                    } else {
                        LeaderBehavior::Serves
                    };
                    let what = engine::api::LimitedResource::UncommittedBytes;
                    return Some(Response::Rejected(Rejection::Full { what, used: 1, max: 1 }));
                }
                LeaderBehavior::NotReady(left @ 1..) => {
                    self.mood = LeaderBehavior::NotReady(left - 1);
                    return Some(Response::Rejected(Rejection::NotLeader { leader: None }));
                }
                LeaderBehavior::Serves
                | LeaderBehavior::NotReady(0)
                | LeaderBehavior::AppliesAndHangsUp
                | LeaderBehavior::LacksBodies => {}
            }
        }
        for (at, (_, command)) in block.commands().enumerate() {
            if let Err(reply) = self.queues.validate(command) {
                return Some(Response::Invalid { command: at as u32, reply });
            }
        }
        let response = self.apply(bytes, &block);
        let is_lost =
            self.mood == LeaderBehavior::AppliesAndHangsUp && block.kind == BlockKind::Commands;
        (!is_lost).then_some(response)
    }

    fn apply(&mut self, bytes: &Bytes, block: &Block<'_>) -> Response<Reply> {
        self.payloads.push(bytes.clone());
        let index = LogIndex(self.payloads.len() as u64);
        let now = Hlc::from_millis(index.0);
        match block.kind {
            BlockKind::OpenSession => return Response::SessionOpened(self.sessions.open(now)),
            BlockKind::CloseSession => {
                self.sessions.close(block.session);
                return Response::SessionClosed;
            }
            BlockKind::Commands => {}
        }
        self.sessions.touch(block.session, block.acked_below, now);
        let mut results: Vec<Result<Reply, CommandError>> = Vec::new();
        let mut sequence = block.first_sequence;
        for (offset, command) in block.commands() {
            let offset = offset as u32;
            let context = CommandContext { term: Term(1), index, log_time: now, offset };
            results.push(match self.sessions.check(block.session, sequence) {
                Verdict::Refuse(error) => Err(error),
                Verdict::Replay(reply) => Ok(reply),
                Verdict::Apply => {
                    let reply = self.queues.apply(context, command);
                    self.sessions.record(block.session, sequence, reply.clone());
                    Ok(reply)
                }
            });
            sequence = sequence.next();
        }
        self.woken.send_modify(|count| *count += 1);
        let each = results.iter().flatten().map(|reply| self.read_bodies(reply));
        let each: Vec<_> = each.filter(|bodies| !bodies.is_empty()).collect();
        // On a real node the bodies of two receives may not fit into one frame. This fake acts as if they never fit.
        if each.len() > 1 {
            return Response::TooLarge { bytes: 2, max: 1 };
        }
        let bodies = each.concat();
        Response::Applied { index, results, bodies }
    }

    /// Handles an operator's request; `None` if no answer is to be sent.
    fn handle_admin_request(&mut self, node: NodeId, call: &Call) -> Option<Response<Reply>> {
        self.operations += 1;
        if self.mood == LeaderBehavior::Ignores {
            return None;
        }
        if let Some(refusal) = self.refusals.pop_front() {
            return Some(Response::Rejected(Rejection::Change(refusal)));
        }
        let response = match call {
            Call::Change(ChangeRequest::Change(change)) => match self.membership.changed(change) {
                Ok(next) => {
                    self.membership = if next.is_joint() { next.left().unwrap() } else { next };
                    let membership = Box::new(self.membership.clone());
                    Response::Changed { index: LogIndex(self.operations), membership }
                }
                Err(error) => Response::Rejected(Rejection::Change(error)),
            },
            Call::Transfer { to } => {
                let leader = to.unwrap_or(NodeId(node.0 % 3 + 1));
                self.elect(Some(leader.0));
                Response::Transferred { leader }
            }
            _ => Response::Rejected(Rejection::Change(ChangeError::NotJoint)),
        };
        (self.mood != LeaderBehavior::AppliesAndHangsUp).then_some(response)
    }

    fn status(&self, node: NodeId) -> NodeStatus {
        let leader = self.view.borrow().leader;
        let index = LogIndex(10);
        NodeStatus {
            node,
            cluster: CLUSTER,
            role: if leader == Some(node) { "leader" } else { "follower" }.to_owned(),
            term: self.view.borrow().term,
            leader,
            first_index: index,
            last_index: index,
            durable_index: index,
            commit_index: index,
            applied_index: index,
            log_time: 0,
            messages: 0,
            queues: 0,
            sessions: 0,
            segments: 0,
            log_bytes: 0,
            membership: self.membership.clone(),
            membership_index: LogIndex::ZERO,
            is_removed: false,
            is_fit: true,
            missing: 0,
            lost: 0,
            snapshot_index: LogIndex::ZERO,
            followers: Vec::new(),
            transfer: None,
            priority: 0,
            uptime: Micros::from_secs(1),
            version: String::new(),
            room: Default::default(),
            // Distinct values, so that tests notice swapped fields.
            wear: DamageStats {
                torn_bytes: 104,
                damaged_at_start: 3,
                damaged_since: 2,
                repaired: 77,
            },
        }
    }

    fn read_bodies(&self, reply: &Reply) -> Vec<Bytes> {
        let mut refs = Vec::new();
        Queues::bodies(reply, &mut refs);
        let body = |body: engine::state_machine::BodyRef| {
            let start = body.position.offset as usize;
            let payload = &self.payloads[body.position.index.0 as usize - 1];
            payload.slice(start..start + body.len as usize)
        };
        refs.into_iter().map(body).collect()
    }
}

async fn run_node(node: NodeId, listener: TcpListener, world: Arc<Mutex<ClusterState>>) {
    let mut connections = tokio::task::JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        connections.spawn(serve(node, stream, Arc::clone(&world)));
    }
}

async fn serve(node: NodeId, mut stream: TcpStream, world: Arc<Mutex<ClusterState>>) -> Option<()> {
    let (mut inbound, mut outbound) = (BytesMut::new(), BytesMut::new());
    let (mut views, mut woken, write_response) = {
        let world = world.lock().unwrap();
        (world.view.subscribe(), world.woken.subscribe(), world.write_response)
    };
    let mut greeted = false;
    let mut watches: Vec<(u64, Bytes)> = Vec::new();
    loop {
        if world.lock().unwrap().frozen == Some(node) {
            return std::future::pending().await;
        }
        while let Some(frame) = take_frame(&mut inbound).unwrap() {
            if !greeted {
                greeted = true;
                let _hello: Hello = decode("a hello", &frame.head).unwrap();
                let view = views.borrow_and_update().clone();
                let cluster = CLUSTER;
                let welcome = Greeting::Welcome(Welcome { protocol: 1, cluster, node, view });
                write_frame(&mut outbound, &welcome, &[], TailCheck::Frame);
                continue;
            }
            let mut world = world.lock().unwrap();
            match read_client_frame(&frame).unwrap() {
                ClientFrame::Ping(number) => {
                    let pong = ServerFrame::Pong(number);
                    write_frame(&mut outbound, &pong, &[], TailCheck::Frame);
                }
                ClientFrame::Call { request, call: Call::Watch { .. } } => {
                    watches.push((request, frame.tail.clone()));
                }
                ClientFrame::Call { request, call: Call::Status } => {
                    let status = Box::new(world.status(node));
                    let frame = ServerFrame::Status { request, status };
                    write_frame(&mut outbound, &frame, &[], TailCheck::Frame);
                }
                ClientFrame::Call { request, call } => {
                    match world.respond(node, &call, &frame.tail) {
                        Some(response) => write_response(&mut outbound, request, response),
                        None if world.mood == LeaderBehavior::AppliesAndHangsUp => return None,
                        None => {}
                    }
                }
            }
        }
        watches.retain(|(request, query)| {
            let is_ready = world.lock().unwrap().queues.watch(query) == WatchOutcome::Ready;
            if is_ready {
                write_response(&mut outbound, *request, Response::Ready);
            }
            !is_ready
        });
        stream.write_all(&outbound).await.ok()?;
        outbound.clear();
        tokio::select! {
            biased;
            _ = views.changed() => {
                let view = views.borrow_and_update().clone();
                write_frame(&mut outbound, &ServerFrame::View(view), &[], TailCheck::Frame);
            }
            _ = woken.changed() => {}
            read = stream.read_buf(&mut inbound) => {
                if read.ok()? == 0 {
                    return None;
                }
            }
        }
    }
}
