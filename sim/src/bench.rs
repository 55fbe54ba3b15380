//! `sim bench space`: compares disk usage with live bytes over simulated hours.
//!
//! Owns one node with a simulated disk and clock, and its only client. At a steady pace the client sends a batch,
//! receives a batch and acknowledges most of it. It delays the rest, which stay live to the end, spread over the whole
//! log. The oldest segments may also hold a cold backlog that is never received. The disk is always busy: the node's
//! background writes wait for the client's next request. Never looks into the node: a message is live from its receipt
//! until the client acknowledges it. Next: `engine::storage` for the cleaning that is measured.

use crate::disk::SimDisk;
use bytes::Bytes;
use engine::api::{Request, Response, Token};
use engine::block::BlockBuilder;
use engine::engine::Config;
use engine::hlc::Hlc;
use engine::ids::{ClusterId, GroupId, MessageId, NodeId, Sequence, SessionId};
use engine::limits::{LEASE_MILLIS_MAX, Limits, SLACK_BYTES, SNAPSHOT_LOG_BYTES};
use engine::queue::{Command, Held, Message, Queues, ReceiveMode, Reply};
use engine::raft::Membership;
use engine::replica::{Effect, Input, Replica};
use engine::storage::disk::{Disk, FileName, Job, Lane};
use engine::storage::{Identity, Store};
use engine::time::{Micros, Now};
use std::collections::VecDeque;

/// Allowed disk usage beyond twice the live bytes: slack that is not worth cleaning, the log back to the older of two
/// snapshots while a third is made, and the snapshots.
pub const BEYOND_TWICE_BYTES_MAX: u64 = SLACK_BYTES + 4 * SNAPSHOT_LOG_BYTES;

const QUEUE: &str = "bench";
const COLD_QUEUE: &str = "cold";
/// Simulated time between two rounds.
const ROUND: Micros = Micros::from_secs(1);

/// The load of a run and its duration.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Simulated hours.
    pub hours: u64,
    /// Messages that are sent, and as many received, in a simulated second.
    pub messages_per_s: u32,
    /// Bytes in each body.
    pub payload: usize,
    /// Size of the standing backlog, in messages.
    pub backlog: u64,
    /// Messages that are sent before all others, and that nobody receives.
    pub cold: u64,
    /// One in this many received messages is delayed until the end.
    pub keep_one_in: u64,
}

/// Disk usage at one moment.
#[derive(Clone, Copy, PartialEq, Debug, serde::Serialize)]
pub struct Sample {
    /// Simulated minutes since the beginning.
    pub minute: u64,
    /// Number of live messages.
    pub waiting: u64,
    /// Encoded size of the live messages.
    pub live_bytes: u64,
    /// Bytes of the files.
    pub disk_bytes: u64,
    /// Number of segment files.
    pub segments: u64,
}

impl Sample {
    /// Disk bytes per live byte.
    #[must_use]
    pub fn ratio(&self) -> f64 {
        self.disk_bytes as f64 / self.live_bytes.max(1) as f64
    }

    /// Disk usage beyond twice the live bytes.
    #[must_use]
    pub fn beyond_twice_bytes(&self) -> u64 {
        self.disk_bytes.saturating_sub(2 * self.live_bytes)
    }
}

/// Runs a load and passes a sample to `tell` once per simulated minute.
///
/// # Panics
/// If the node gives an unexpected response.
pub fn space(load: Load, mut tell: impl FnMut(Sample)) {
    let mut node = Node::new();
    while node.cold < load.cold {
        node.now = after(node.now);
        node.send(COLD_QUEUE, &load);
        node.cold += u64::from(load.messages_per_s);
    }
    for second in 0..load.hours * 3_600 {
        node.round(&load);
        if second % 60 == 59 {
            tell(node.sample(second / 60 + 1));
        }
    }
}

/// The next round's time.
fn after(now: Now) -> Now {
    Now { monotonic: now.monotonic + ROUND, wall: now.wall + ROUND, ..now }
}

/// A node, its disk, and what its client knows.
struct Node {
    disk: SimDisk,
    /// A write that is begun with the client's next request.
    held: Option<Job>,
    replica: Replica<Queues>,
    now: Now,
    session: SessionId,
    sequence: u64,
    sent: u64,
    received: u64,
    /// Live messages, excluding the cold ones.
    waiting: u64,
    kept: u64,
    cold: u64,
    /// Bytes of a message's encoding; all are alike.
    message_bytes: u64,
}

impl Node {
    fn new() -> Self {
        let members = vec![(NodeId(1), "localhost:1".to_owned())];
        let cluster = ClusterId::mint([1; 8], GroupId(0), &members);
        let identity = Identity::founder(cluster, GroupId(0), NodeId(1), members);
        let mut disk = SimDisk::new();
        Store::format(&mut disk, &identity).expect("an empty disk");
        let limits = Limits::default();
        let config = Config {
            cluster,
            group: GroupId(0),
            node: NodeId(1),
            founding: Membership::founding(identity.members.clone()),
            priority: 0,
            lease_drift_ppm: None,
            election_timeout: Micros::from_millis(150),
            heartbeat_interval: Micros::from_millis(30),
            limits: limits.clone(),
            seed: 1,
        };
        let replica = Replica::open(config, Queues::new(&limits), Now::default(), &mut disk);
        let mut node = Self {
            replica: replica.expect("an empty log"),
            disk,
            held: None,
            now: Now { monotonic: ROUND, wall: ROUND, wall_error: Micros::ZERO },
            session: SessionId::ZERO,
            sequence: 0,
            sent: 0,
            received: 0,
            waiting: 0,
            kept: 0,
            cold: 0,
            message_bytes: 0,
        };
        node.step(Input::Turn);
        let opened = node.propose(BlockBuilder::open_session());
        let Response::SessionOpened(session) = opened else { panic!("{opened:?}") };
        node.session = session;
        node
    }

    fn round(&mut self, load: &Load) {
        self.now = after(self.now);
        self.send(QUEUE, load);
        self.waiting += u64::from(load.messages_per_s);
        if self.waiting > load.backlog + self.kept {
            self.receive(load);
        }
    }

    fn send(&mut self, queue: &str, load: &Load) {
        let messages: Vec<Message> = (0..load.messages_per_s)
            .map(|_| {
                self.sent += 1;
                let mut id = [0; 16];
                id[..8].copy_from_slice(&self.sent.to_le_bytes());
                Message {
                    id: MessageId(id),
                    from: String::new(),
                    to: queue.to_owned(),
                    sent_at: Hlc::ZERO,
                    headers: Vec::new(),
                    body: vec![self.sent as u8; load.payload],
                }
            })
            .collect();
        self.message_bytes = messages.first().map_or(0, |message| message.encode().len() as u64);
        match self.command(&Command::Send { messages }) {
            Reply::SentOne(_) | Reply::SentMany(_) => {}
            other => panic!("{other:?}"),
        }
    }

    fn receive(&mut self, load: &Load) {
        let mode = ReceiveMode::Lease { millis: 30_000 };
        let receive = Command::Receive { queue: QUEUE.to_owned(), max: load.messages_per_s, mode };
        let Reply::Received { token, deliveries, .. } = self.command(&receive) else {
            panic!("a receive is answered with messages");
        };
        let (mut done, mut kept) = (Vec::new(), Vec::new());
        for delivered in deliveries {
            self.received += 1;
            let is_kept = self.received.is_multiple_of(load.keep_one_in);
            let held = Held { position: delivered.position, token };
            if is_kept { kept.push(held) } else { done.push(held) }
        }
        self.waiting -= done.len() as u64;
        self.kept += kept.len() as u64;
        self.command(&Command::Acknowledge { queue: QUEUE.to_owned(), held: done });
        if !kept.is_empty() {
            let delay_millis = LEASE_MILLIS_MAX;
            self.command(&Command::Nack { queue: QUEUE.to_owned(), held: kept, delay_millis });
        }
    }

    fn command(&mut self, command: &Command) -> Reply {
        self.sequence += 1;
        let sequence = Sequence(self.sequence);
        let mut block = BlockBuilder::commands(self.session, sequence, sequence);
        block.push_with(|out| command.encode_into(out));
        match self.propose(block.finish()) {
            Response::Applied { mut results, .. } => {
                results.pop().expect("one for each command").expect("a session that is open")
            }
            other => panic!("{other:?}"),
        }
    }

    fn propose(&mut self, block: Vec<u8>) -> Response<Reply> {
        let request = Request::Propose(Bytes::from(block));
        self.step(Input::Client { token: Token(1), request }).expect("it answers at once")
    }

    /// Steps until only a write is pending, and returns the last response.
    fn step(&mut self, input: Input) -> Option<Response<Reply>> {
        let mut answer = None;
        let mut inputs = VecDeque::from([input]);
        if let Some(job) = self.held.take() {
            inputs.push_front(Input::Disk(job.perform(&mut self.disk)));
        }
        let mut effects = Vec::new();
        while let Some(input) = inputs.pop_front() {
            self.replica.step(self.now, input, &mut effects);
            self.replica.step(self.now, Input::Turn, &mut effects);
            for effect in effects.drain(..) {
                match effect {
                    Effect::Disk(job) if answer.is_some() && job.lane == Lane::Write => {
                        self.held = Some(job);
                    }
                    Effect::Disk(job) => inputs.push_back(Input::Disk(job.perform(&mut self.disk))),
                    Effect::Respond { response, .. } => answer = Some(response),
                    Effect::Send { .. } | Effect::Event(_) => {}
                }
            }
            if inputs.is_empty() && self.replica.next_deadline() == Some(Micros::ZERO) {
                inputs.push_back(Input::Turn);
            }
        }
        assert_eq!(self.replica.failure(), None);
        answer
    }

    fn sample(&mut self, minute: u64) -> Sample {
        let files = self.disk.list().expect("a disk without faults");
        let is_segment = |(file, _): &&(FileName, u64)| matches!(file, FileName::Segment(_));
        Sample {
            minute,
            waiting: self.waiting + self.cold,
            live_bytes: (self.waiting + self.cold) * self.message_bytes,
            disk_bytes: files.iter().map(|(_, len)| len).sum(),
            segments: files.iter().filter(is_segment).count() as u64,
        }
    }
}
