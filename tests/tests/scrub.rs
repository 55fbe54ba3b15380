//! The background disk scrub: how soon it finds damage, and how much it reads.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use engine::host::Host;
use engine::limits::{self, Limits};
use engine::replica::Event;
use engine::storage::disk::{DiskOp, FileName, Job, Lane};
use engine::time::Micros;
use queues::{Command, Queues};
use sim::disk::SimDisk;
use tests::commands::{delete, send};
use tests::sole_voter::{SoleVoter, small_limits};

type Node = Host<Queues, SimDisk>;

/// A node that was sent `messages` messages, of which all but one in `every` were deleted, so that live records are far
/// apart.
fn node(limits: Limits, messages: u64, every: u64) -> Node {
    // Slow timers: with the default heartbeat, a simulated day takes millions of turns.
    let mut node = SoleVoter::with_heartbeat_interval(&limits, Micros::from_secs(1));
    for ordinal in 0..messages {
        node.command(&send("q", ordinal, 200));
    }
    let gone: Vec<u64> = (0..messages).filter(|ordinal| ordinal % every > 0).collect();
    for some in gone.chunks(500) {
        node.command(&delete("q", some.iter().copied()));
    }
    // Run more commands, so that nothing refers to the deleted messages and the log is short.
    for _ in 0..30 {
        node.command(&Command::Purge { queue: "other".into() });
    }
    node.host.checks_invariants = false;
    node.host
}

/// The bytes that a scrub job reads. No client reads a body here.
fn read_bytes(job: &Job) -> u64 {
    let len = |op: &DiskOp| if let DiskOp::Read { len, .. } = op { *len as u64 } else { 0 };
    let is_read = job.lane == Lane::Read;
    job.ops.iter().map(|op| if is_read { len(op) } else { 0 }).sum()
}

/// Runs the node for `span`. Calls `saw` with the elapsed time, bytes read and events of each turn that has any.
fn run(node: &mut Node, span: Micros, mut saw: impl FnMut(Micros, u64, Vec<Event>)) {
    node.events.clear();
    let began = node.now.monotonic;
    while node.now.monotonic < began + span {
        node.now.monotonic = node.replica.next_deadline().unwrap().max(node.now.monotonic);
        node.turn();
        let mut read = 0;
        while let Some(job) = node.jobs.first() {
            read += read_bytes(job);
            node.complete(0);
        }
        if read > 0 || !node.events.is_empty() {
            saw(node.now.monotonic.since(began), read, std::mem::take(&mut node.events));
        }
    }
}

/// File and offset of a live message's body.
fn place_of(node: &Node, ordinal: u64) -> (FileName, u64) {
    let body = vec![ordinal as u8; 200];
    let places = (1..2_000).map(FileName::Segment).filter_map(|file| {
        let at = node.disk.contents(file)?.windows(200).rposition(|part| part == body)?;
        Some((file, at as u64))
    });
    places.last().unwrap()
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn what_is_damaged_is_found_within_a_round_however_far_apart_records_lie() {
    for victim in [0, 230] {
        let limits = Limits { segment_bytes_max: 8_192, ..small_limits() };
        let mut node = node(limits, 240, 10);
        let (file, at) = place_of(&node, victim);
        assert!(node.disk.flip_bit(file, at, 3));
        let mut found = Vec::new();
        let round = limits::SCRUB_ROUND + Micros::from_secs(900);
        run(&mut node, round, |at, _, events| {
            let is_it = |event: &Event| matches!(event, Event::Damaged { is_snapshot: false, .. });
            found.extend(events.into_iter().filter(is_it).map(|_| at));
        });
        assert_eq!(found.len(), 1, "of message {victim}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_round_takes_its_time_and_no_more_is_read_than_was_said() {
    // Two rate limits: one too low to finish a scrub pass in its period, and one too high to matter.
    for bytes_per_second in [1, 1_000_000] {
        let limits = Limits { scrub_bytes_per_second: bytes_per_second, ..small_limits() };
        let mut node = node(limits, 600, 1);
        let kept = node.replica.store_size().1;
        assert!(kept > 86_400, "more than a byte a second");
        let (mut total, mut first, mut longest) = (0, None, 0);
        run(&mut node, limits::SCRUB_ROUND, |at, read, _| {
            let began = *first.get_or_insert(at);
            let seconds = at.since(began).0 / 1_000_000;
            longest = longest.max(read);
            assert!(total <= seconds.saturating_add(1) * bytes_per_second + longest);
            total += read;
        });
        if bytes_per_second == 1 {
            assert!((80_000..100_000).contains(&total), "{total}");
        } else {
            // The scrub reads the records once, the segments once more for the headers of such small flushes, and the
            // two snapshots, but no more.
            assert!((kept * 7 / 4..kept * 5 / 2).contains(&total), "{total} of {kept}");
        }
    }
}
