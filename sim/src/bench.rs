//! `sim bench space`: compares disk usage with live bytes over simulated hours.
//!
//! Owns one node with a simulated disk and clock, and its only client. At a steady pace the client sends a batch,
//! receives a batch and acknowledges most of it. It delays the rest, which stay live to the end, spread over the whole
//! log. The oldest segments may also hold a cold backlog that is never received. The disk is always busy: the node's
//! background writes wait for the client's next request. Never looks into the node: a message is live from its receipt
//! until the client acknowledges it. Next: `engine::storage` for the cleaning that is measured.

use crate::hardware::disk::SimDisk;
use engine::api::{Request, Response, Token};
use engine::host::{self, Host, Session};
use engine::limits::{LEASE_MILLIS_MAX, Limits, SLACK_BYTES, SNAPSHOT_LOG_BYTES};
use engine::replica::driver::Input;
use engine::storage::disk::{Disk, FileName, Job, Lane};
use engine::time::{Micros, Now};
use queues::{Command, LeaseRef, Queues, ReceiveMode, Reply, fixtures};

/// How far disk usage may exceed twice the live bytes. This covers garbage too small to be worth cleaning, the snapshot
/// files, and the log since the older of the two retained snapshots while a third is being written.
pub const DISK_OVERHEAD_BYTES_MAX: u64 = SLACK_BYTES + 4 * SNAPSHOT_LOG_BYTES;

const QUEUE: &str = "bench";
const COLD_QUEUE: &str = "cold";
/// Simulated time between two rounds of sending and receiving.
const ROUND_INTERVAL: Micros = Micros::from_secs(1);

/// The workload and the duration of a disk usage benchmark.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Simulated hours.
    pub hours: u64,
    /// The rate of both sends and receives, in messages per simulated second.
    pub messages_per_s: u32,
    /// Bytes in each body.
    pub payload: usize,
    /// Size of the standing backlog, in messages.
    pub backlog: u64,
    /// Number of messages that are sent before all others and never received.
    pub cold: u64,
    /// One in this many received messages is not acknowledged, but delayed until the end of the run.
    pub keep_one_in: u64,
}

/// Disk usage at one moment.
#[derive(Clone, Copy, PartialEq, Debug, serde::Serialize)]
pub struct Sample {
    /// Simulated minutes since the beginning.
    pub minute: u64,
    /// Number of live messages.
    pub waiting: u64,
    /// Encoded size of the live (sent but not yet acknowledged) messages.
    pub live_bytes: u64,
    /// Total size of the node's files.
    pub disk_bytes: u64,
    /// Number of segment files.
    pub segments: u64,
}

impl Sample {
    /// Space amplification: disk usage divided by the encoded size of the live messages.
    #[must_use]
    pub fn ratio(&self) -> f64 {
        self.disk_bytes as f64 / self.live_bytes.max(1) as f64
    }

    /// The number of bytes by which disk usage exceeds twice the live bytes.
    #[must_use]
    pub fn beyond_twice_bytes(&self) -> u64 {
        self.disk_bytes.saturating_sub(2 * self.live_bytes)
    }
}

/// Runs a load and passes a sample to `tell` once per simulated minute.
///
/// # Panics
/// If the node gives an unexpected response.
pub fn measure_disk_usage(load: Load, mut tell: impl FnMut(Sample)) {
    let mut node = BenchNode::new();
    while node.cold < load.cold {
        node.host.advance(ROUND_INTERVAL);
        node.send(COLD_QUEUE, &load);
        node.cold += u64::from(load.messages_per_s);
    }
    for second in 0..load.hours * 3_600 {
        node.run_round(&load);
        if second % 60 == 59 {
            tell(node.sample(second / 60 + 1));
        }
    }
}

/// The benchmarked node with its disk, and the message counts of its only client.
struct BenchNode {
    host: Host<Queues, SimDisk>,
    /// A background write, held back until the client's next request.
    held: Vec<Job>,
    session: Session,
    sent: u64,
    received: u64,
    /// Number of live messages, excluding those in the cold queue, which are never received.
    waiting: u64,
    kept: u64,
    cold: u64,
    /// Encoded size of one message; all messages have the same size.
    message_bytes: u64,
}

impl BenchNode {
    fn new() -> Self {
        let (identity, limits) = (host::founder(1, 1), Limits::default());
        let config = host::config(&identity, &limits);
        let disk = host::formatted(SimDisk::new(), &identity);
        let host = Host::open(config, Queues::new(&limits), Now::default(), disk);
        let mut node = Self {
            host: host.expect("an empty log"),
            held: Vec::new(),
            session: Session::default(),
            sent: 0,
            received: 0,
            waiting: 0,
            kept: 0,
            cold: 0,
            message_bytes: 0,
        };
        node.host.checks_invariants = false;
        node.host.wait(ROUND_INTERVAL);
        node.session = Session::from_response(&node.serve_request(Session::open_request()));
        node
    }

    fn run_round(&mut self, load: &Load) {
        self.host.advance(ROUND_INTERVAL);
        self.send(QUEUE, load);
        self.waiting += u64::from(load.messages_per_s);
        if self.waiting > load.backlog + self.kept {
            self.receive_and_settle(load);
        }
    }

    fn send(&mut self, queue: &str, load: &Load) {
        let first = self.sent + 1;
        self.sent += u64::from(load.messages_per_s);
        self.message_bytes =
            fixtures::message(queue, 0, vec![0; load.payload]).encode().len() as u64;
        match self.command(&fixtures::send(queue, first..self.sent + 1, load.payload)) {
            Reply::SentOne(_) | Reply::SentMany(_) => {}
            other => panic!("{other:?}"),
        }
    }

    fn receive_and_settle(&mut self, load: &Load) {
        let mode = ReceiveMode::Lease { millis: 30_000 };
        let receive = Command::Receive { queue: QUEUE.to_owned(), max: load.messages_per_s, mode };
        let Reply::Received { token, deliveries, .. } = self.command(&receive) else {
            panic!("a receive is answered with messages");
        };
        let (mut done, mut kept) = (Vec::new(), Vec::new());
        for delivered in deliveries {
            self.received += 1;
            let is_kept = self.received.is_multiple_of(load.keep_one_in);
            let held = LeaseRef { position: delivered.position, token };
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
        let request = self.session.request(&fixtures::encode(command));
        match self.serve_request(request) {
            Response::Applied { mut results, .. } => {
                results.pop().expect("one for each command").expect("a session that is open")
            }
            other => panic!("{other:?}"),
        }
    }

    /// Performs the deferred background write, then serves a request. A write issued after the response is deferred
    /// until the next request.
    fn serve_request(&mut self, request: Request) -> Response<Reply> {
        self.host.jobs.append(&mut self.held);
        self.host.perform_jobs();
        self.host.run_with(Input::Request { token: Token(1), who: None, request }, |host| {
            if !host.responses.is_empty() {
                self.held.extend(host.jobs.extract_if(.., |job| job.lane == Lane::Write));
            }
        });
        self.host.events.clear();
        assert_eq!(self.host.replica.failure(), None);
        self.host.take_response(Token(1)).expect("it answers at once")
    }

    fn sample(&mut self, minute: u64) -> Sample {
        let files = self.host.disk.list().expect("a disk without faults");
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
