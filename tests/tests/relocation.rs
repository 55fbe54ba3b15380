//! The few message bodies still needed from old log entries are copied to new entries (relocated), which bounds disk
//! usage. A relocated body is as available as any other, whatever happens to its node.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use engine::api::{Request, Response};
use engine::limits::Limits;
use engine::storage::disk::Disk;
use engine::time::Micros;
use queues::fixtures::{message_id, send};
use queues::{Command, Message, Query, ReceiveMode, Reply};
use tests::commands::delete;
use tests::sole_voter::{SoleVoter, boot, identity};

const SEGMENT_BYTES: u64 = 16 * 1024;
/// Messages per log entry; all but one of them are deleted.
const BATCH: u64 = 20;
const BODY_BYTES: usize = 200;

fn limits() -> Limits {
    Limits {
        segment_bytes_max: SEGMENT_BYTES,
        slack_bytes: 4 * SEGMENT_BYTES,
        snapshot_log_bytes: SEGMENT_BYTES,
        log_cache_bytes_max: 2_000,
        // Keep the dedup window short, since the ids that it remembers enlarge snapshots.
        dedup_window_millis: 1_000,
        ..Limits::default()
    }
}

/// A node under a workload of message batches, and its client.
struct Loaded {
    node: SoleVoter,
    sent: u64,
    /// The ordinals of the live messages, in order.
    kept: Vec<u64>,
}

impl Loaded {
    fn new() -> Self {
        Self { node: SoleVoter::new(&limits()), sent: 0, kept: Vec::new() }
    }

    /// Sends a batch and deletes all but its first message.
    fn round(&mut self) {
        let first = self.sent;
        self.sent += BATCH;
        self.node.command(&send("q", first..self.sent, BODY_BYTES));
        self.node.command(&delete("q", first + 1..self.sent));
        self.kept.push(first);
        self.node.wait(Micros::from_millis(30));
    }

    fn disk_bytes(&mut self) -> u64 {
        self.node.host.disk.list().unwrap().iter().map(|(_, len)| len).sum()
    }

    fn restart(&mut self) {
        self.node.host = boot(self.node.host.disk.clone(), &identity(1, 1), &limits());
        // Wait for the election; the session is still open.
        self.node.wait(Micros::from_millis(400));
    }

    /// Checks that all kept messages are present, in their original order and with their original ids.
    fn check(&mut self) {
        let query = Query::Browse { queue: "q".into(), after: None, max: 4_096 };
        let answer = self.node.ask(Request::QueryStale(query.encode().into()));
        let Response::Stale { reply: Reply::Browsed(found), bodies, .. } = answer else {
            panic!("{answer:?}")
        };
        let positions: Vec<_> = found.iter().map(|found| found.receipt.position).collect();
        assert!(positions.is_sorted_by(|a, b| a < b), "the order is that of the sends");
        check_bodies(&self.kept, bodies.iter().map(|body| Message::decode(body).unwrap()));
    }
}

fn check_bodies(ordinals: &[u64], messages: impl IntoIterator<Item = Message>) {
    let found: Vec<_> = messages.into_iter().map(|message| (message.id, message.body)).collect();
    let expected: Vec<_> =
        ordinals.iter().map(|at| (message_id(*at), vec![*at as u8; BODY_BYTES])).collect();
    assert_eq!(found, expected);
}

#[test]
fn one_message_that_stays_of_each_entry_does_not_keep_the_entry() {
    let mut loaded = Loaded::new();
    let mut beyond_max = 0;
    for _ in 0..600 {
        loaded.round();
        let live_bytes = loaded.kept.len() as u64 * BODY_BYTES as u64;
        beyond_max = beyond_max.max(loaded.disk_bytes().saturating_sub(2 * live_bytes));
    }
    println!("{beyond_max} bytes beyond twice the live ones at most");
    // The bound covers the tolerated dead space, two snapshot intervals of log, and the snapshots.
    assert!(beyond_max <= 20 * SEGMENT_BYTES, "{beyond_max} bytes beyond twice the live ones");
    loaded.check();
}

#[test]
fn moved_bodies_are_there_after_a_restart_and_move_again() {
    let mut loaded = Loaded::new();
    for _ in 0..6 {
        (0..60).for_each(|_| loaded.round());
        loaded.restart();
        loaded.check();
        // Deletes most of the relocated messages.
        let stays = |at: &u64| (at / BATCH).is_multiple_of(7);
        loaded.node.command(&delete("q", loaded.kept.iter().copied().filter(|at| !stays(at))));
        loaded.kept.retain(stays);
        loaded.check();
    }
}

#[test]
fn a_repeated_receive_of_moved_bodies_is_answered_with_them_though_their_messages_are_gone() {
    let mut loaded = Loaded::new();
    (0..100).for_each(|_| loaded.round());
    let take = Command::Receive { queue: "q".into(), max: 50, mode: ReceiveMode::Take };
    let taken = loaded.kept[..50].to_vec();
    let (first, bodies) = loaded.node.command(&take);
    check_bodies(&taken, bodies);
    loaded.restart();
    loaded.node.session.rewind();
    let (again, bodies) = loaded.node.command(&take);
    assert_eq!(again, first);
    check_bodies(&taken, bodies);
}
