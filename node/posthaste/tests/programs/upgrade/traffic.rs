//! Traffic that goes on while nodes are replaced.
//!
//! Each queue has one sender and one receiver, and its messages are numbered: one that is lost, doubled or out of order
//! shows as a wrong number. Either end is the client library or a `posthaste` of some build.

use crate::block_on;
use crate::support::{Cluster, KillOnDrop, TEST_TIMEOUT, connect_to, enqueue, until};
use client::Client;
use client::compact::{CompactCalls, ReceiveOptions};
use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The longest allowed gap in service, and the timeout of calls. A fail-over takes a fraction of a second; the rest is
/// a margin for a busy machine.
const SERVICE_GAP_MAX: Duration = TEST_TIMEOUT;
/// How many sends the client library keeps in flight.
const WINDOW: usize = 32;
/// Message numbers are padded to this many digits, so that bodies have a realistic size and trigger snapshots.
const BODY_DIGITS: usize = 1_000;
/// The body of the last message.
const LAST_MESSAGE_BODY: &str = "last";

/// How messages are sent or received: through the client library or a `posthaste` binary.
#[derive(Clone, Debug)]
pub(super) enum ClientKind {
    Library,
    Posthaste(PathBuf),
}

/// The message count and the longest gap in service of one sender or receiver.
struct TrafficStats {
    messages: u64,
    /// Longest time without an answer, or without a message.
    gap_max: Duration,
    latest: Instant,
}

impl TrafficStats {
    fn begin() -> Self {
        Self { messages: 0, gap_max: Duration::ZERO, latest: Instant::now() }
    }

    fn count(&mut self) {
        self.messages += 1;
        self.gap_max = self.gap_max.max(self.latest.elapsed());
        self.latest = Instant::now();
    }
}

/// One queue with its sender and its receiver.
struct QueueWorkers {
    queue: String,
    sender: JoinHandle<TrafficStats>,
    receiver: JoinHandle<TrafficStats>,
}

pub(super) struct Traffic {
    is_over: Arc<AtomicBool>,
    lanes: Vec<QueueWorkers>,
}

impl Traffic {
    /// Starts traffic on a separate queue for each pair of a sender and a receiver.
    pub(super) fn begin(cluster: &Cluster, ends: &[(ClientKind, ClientKind)]) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let lane = |(at, (sender, receiver)): (usize, &(ClientKind, ClientKind))| {
            let end = |via: &ClientKind| QueueClient {
                via: via.clone(),
                queue: format!("lane-{at}"),
                nodes: cluster.addresses.clone(),
            };
            let (sender, receiver, is_over) = (end(sender), end(receiver), is_over.clone());
            QueueWorkers {
                queue: sender.queue.clone(),
                sender: std::thread::spawn(move || sender.send(&is_over)),
                receiver: std::thread::spawn(move || receiver.receive()),
            }
        };
        let lanes = ends.iter().enumerate().map(lane).collect();
        Self { is_over, lanes }
    }

    /// Stops the traffic. Asserts that every message was received once and in order, with no gap in service over
    /// `SERVICE_GAP_MAX`, and returns the longest gap.
    pub(super) async fn finish(self, client: &Client) -> Duration {
        self.is_over.store(true, Ordering::Relaxed);
        let mut gap_max = Duration::ZERO;
        // Join all threads before unwrapping, so that a failure leaves no program running.
        let end = |lane: QueueWorkers| (lane.queue, lane.sender.join(), lane.receiver.join());
        let lanes: Vec<_> = self.lanes.into_iter().map(end).collect();
        for (queue, sent, received) in lanes {
            let (sent, received) = (sent.unwrap(), received.unwrap());
            assert!(sent.messages > 0 && received.messages == sent.messages, "{queue}");
            let left =
                client.queue(&queue).receive_compact(ReceiveOptions::default()).await.unwrap();
            assert!(left.is_empty(), "{queue}: doubled: {left:?}");
            let gap = sent.gap_max.max(received.gap_max);
            println!("{queue}: {} messages, longest gap {gap:.1?}", sent.messages);
            gap_max = gap_max.max(gap);
        }
        assert!(gap_max < SERVICE_GAP_MAX, "no service for {gap_max:?}");
        gap_max
    }
}

fn body(number: u64) -> String {
    format!("{number:0BODY_DIGITS$}")
}

/// The sender or the receiver of a queue.
struct QueueClient {
    via: ClientKind,
    queue: String,
    nodes: Vec<String>,
}

impl QueueClient {
    fn send(&self, is_over: &AtomicBool) -> TrafficStats {
        match &self.via {
            ClientKind::Library => block_on(self.send_by_library(is_over)),
            ClientKind::Posthaste(program) => self.send_by_program(program, is_over),
        }
    }

    fn receive(&self) -> TrafficStats {
        match &self.via {
            ClientKind::Library => block_on(self.receive_by_library()),
            ClientKind::Posthaste(program) => self.receive_by_program(program),
        }
    }

    async fn send_by_library(&self, is_over: &AtomicBool) -> TrafficStats {
        let queue = connect_to(&self.nodes, None).await.queue(&self.queue).with_transient_ids();
        let (mut tally, mut underway, mut next) = (TrafficStats::begin(), VecDeque::new(), 0);
        loop {
            while underway.len() < WINDOW && !is_over.load(Ordering::Relaxed) {
                underway.push_back(enqueue(&queue, body(next).into()).await);
                next += 1;
            }
            let Some(answer) = underway.pop_front() else { break };
            assert!(!answer.await.unwrap().sent.duplicate);
            tally.count();
        }
        queue.send(LAST_MESSAGE_BODY.into(), Default::default()).await.unwrap();
        tally
    }

    async fn receive_by_library(&self) -> TrafficStats {
        let queue = connect_to(&self.nodes, None).await.queue(&self.queue);
        let mut tally = TrafficStats::begin();
        let options =
            ReceiveOptions { max: 100, wait: SERVICE_GAP_MAX, ..ReceiveOptions::default() };
        loop {
            let deliveries = queue.receive_compact(options.clone()).await.unwrap();
            let handles: Vec<_> = deliveries.iter().map(|delivery| delivery.handle).collect();
            assert!(queue.ack(&handles).await.unwrap().iter().all(|held| *held));
            for delivery in deliveries {
                let body = String::from_utf8(delivery.message.body).unwrap();
                if !self.check_next_message(&mut tally, &body) {
                    return tally;
                }
            }
        }
    }

    fn send_by_program(&self, program: &Path, is_over: &AtomicBool) -> TrafficStats {
        let mut posthaste = RunningCli::start(program, &["send", &self.queue, "-"], &self.nodes);
        let mut input = posthaste.child.0.stdin.take().unwrap();
        let mut tally = TrafficStats::begin();
        while !is_over.load(Ordering::Relaxed) {
            writeln!(input, "{}", body(tally.messages)).unwrap();
            assert_eq!(posthaste.next()["duplicate"], false);
            tally.count();
        }
        writeln!(input, "{LAST_MESSAGE_BODY}").unwrap();
        drop(input);
        assert!(posthaste.child.0.wait().unwrap().success());
        tally
    }

    fn receive_by_program(&self, program: &Path) -> TrafficStats {
        let arguments = ["receive", &self.queue, "--follow", "--ack"];
        let posthaste = RunningCli::start(program, &arguments, &self.nodes);
        let mut tally = TrafficStats::begin();
        while self.check_next_message(&mut tally, posthaste.next()["body"].as_str().unwrap()) {}
        // The program prints a message before it acknowledges it.
        block_on(self.until_empty());
        drop(posthaste.child);
        assert_eq!(posthaste.lines.recv().ok(), None, "{}: doubled", self.queue);
        tally
    }

    async fn until_empty(&self) {
        let client = connect_to(&self.nodes, None).await;
        until("all messages are acknowledged", async || {
            let queues = client.list().await.unwrap();
            queues.iter().any(|it| it.name == self.queue && it.available + it.leased == 0)
        })
        .await;
    }

    /// Checks that a message has the next number, and counts it. Returns false for the end marker.
    fn check_next_message(&self, tally: &mut TrafficStats, found: &str) -> bool {
        if found == LAST_MESSAGE_BODY {
            return false;
        }
        let found: u64 = found.parse().unwrap();
        assert_eq!(found, tally.messages, "{}: lost, doubled or out of order", self.queue);
        tally.count();
        true
    }
}

/// A running `posthaste` process that prints JSON objects.
struct RunningCli {
    child: KillOnDrop,
    lines: Receiver<String>,
}

impl RunningCli {
    fn start(program: &Path, arguments: &[&str], nodes: &[String]) -> Self {
        let timeout = format!("--timeout={}s", SERVICE_GAP_MAX.as_secs());
        let mut command = Command::new(program);
        command.args(arguments).args(["--json", &timeout, "--nodes", &nodes.join(",")]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).all(|line| sender.send(line).is_ok())
        });
        Self { child: KillOnDrop(child), lines }
    }

    fn next(&self) -> serde_json::Value {
        let line =
            self.lines.recv_timeout(2 * SERVICE_GAP_MAX).expect("`posthaste` prints another line");
        serde_json::from_str(&line).unwrap()
    }
}
