//! Memory per message, and how long a snapshot stalls the event loop: `cargo bench -p engine --bench memory`. Uses a
//! million messages, or the number in the environment variable `MESSAGES`.
//!
//! A counting allocator measures the memory. Asserts that a queued message takes less than 64 bytes, including the
//! store's map, for each batch size.

mod queues;

use ::queues::fixtures::encode;
use ::queues::{
    Action, Command, LeaseRef, Operation, QueueSettings, Queues, ReceiveMode, Reply, SendOptions,
};
use engine::hlc::Hlc;
use engine::host::Feeder;
use engine::limits::Limits;
use engine::state_machine::unstable::Capabilities;
use engine::state_machine::{BodyChanges, CommandContext, StateMachine};
use queues::{message, receive};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use std::alloc::System;
use std::time::{Duration, Instant};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Bytes of memory that the log store uses per entry it retains after log truncation, as checked by the tests of
/// `storage::archive`.
const STORE_BYTES_PER_ENTRY: f64 = 9.0;
const BYTES_PER_MESSAGE_MAX: f64 = 64.0;
const HOUR_MILLIS: u64 = 60 * 60 * 1_000;
/// How many log entries the benchmark applies per simulated millisecond.
const ENTRIES_PER_MILLI: u64 = 8;
/// Snapshot bytes written per turn of the event loop, as in the engine.
const SNAPSHOT_BYTES_PER_TURN: usize = 128 * 1024;

/// Feeds commands to a queue state machine, one log entry per command.
struct LoadDriver {
    feeder: Feeder<Queues>,
    sent: usize,
    changes: BodyChanges,
}

impl LoadDriver {
    fn new() -> Self {
        Self { feeder: queues::empty_queues_feeder(), sent: 0, changes: BodyChanges::default() }
    }

    fn apply(&mut self, command: &[u8]) -> Reply {
        let CommandContext { index, log_time, .. } = self.feeder.context;
        self.feeder.begin_entry(match index.0 % ENTRIES_PER_MILLI {
            0 => Hlc::from_millis(log_time.millis() + 1),
            _ => log_time.next(),
        });
        let reply = self.feeder.apply(command);
        self.feeder.machine.take_body_changes(&mut self.changes);
        self.changes.begun.clear();
        self.changes.ended.clear();
        reply
    }

    fn perform(&mut self, queue: &str, action: Action) {
        let mut bytes = Vec::new();
        Operation::new(queue, action).encode_into(&mut bytes);
        self.apply(&bytes);
    }

    fn send(&mut self, count: usize) {
        let messages = (self.sent..self.sent + count).map(message).collect();
        self.sent += count;
        self.apply(&encode(&Command::Send { messages }));
    }
}

fn allocated_bytes() -> usize {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}

fn main() {
    let messages = std::env::var("MESSAGES")
        .ok()
        .map_or(1_000_000, |count| count.parse().expect("MESSAGES must be a number of messages"));
    println!("{messages} messages");
    for each in [1, 16, 256] {
        measure_memory(messages, each);
    }
    measure_options(messages, "a delay", |options, _| options.delayed(HOUR_MILLIS));
    measure_options(messages, "a group", |options, at| options.in_group((at % 100).to_string()));
    measure_options(messages, "a key", |options, at| options.keyed(at.to_string(), HOUR_MILLIS));
    measure_scattered_drops(messages);
    measure_queues(messages / 10);
    measure_snapshot(messages);
}

fn measure_options(messages: usize, what: &str, with: fn(SendOptions, usize) -> SendOptions) {
    let (mut load, queue) = (LoadDriver::new(), message(0).to);
    let mut settings = QueueSettings::default();
    settings.grouped = with(SendOptions::default(), 0).group.is_some();
    load.perform(&queue, Action::Create(settings.into()));
    let before = allocated_bytes();
    for at in 0..messages {
        load.perform(&queue, Action::Send(vec![(message(at), with(SendOptions::default(), at))]));
    }
    assert_eq!(load.feeder.machine.message_count(), messages as u64);
    println!("with {what}: {} bytes a message that waits", (allocated_bytes() - before) / messages);
}

/// Asserts that a few dropped messages do not make the remembered ids around them more expensive than queued messages.
fn measure_scattered_drops(messages: usize) {
    const EACH: usize = 500;
    let (before, mut load) = (allocated_bytes(), LoadDriver::new());
    for _ in 0..messages / EACH {
        load.send(EACH);
        let Reply::Received { token, deliveries, .. } =
            load.apply(&receive(1, ReceiveMode::Lease { millis: HOUR_MILLIS }))
        else {
            panic!("no message")
        };
        let leases = vec![LeaseRef { position: deliveries[0].position, token }];
        load.perform(&message(0).to, Action::Reject { leases, reason: "malformed".into() });
        load.apply(&receive(4_096, ReceiveMode::Take));
    }
    let bytes = (allocated_bytes() - before) as f64 / messages as f64;
    println!("with one of {EACH} messages dropped: {bytes:.1} bytes an id that is remembered");
    assert!(bytes < BYTES_PER_MESSAGE_MAX);
}

/// Asserts that deleted queues give their memory back.
fn measure_queues(count: usize) {
    let mut load = LoadDriver::new();
    let before = allocated_bytes();
    let [created, deleted] = [Action::Create(Box::default()), Action::Delete].map(|action| {
        (0..count).for_each(|at| load.perform(&format!("queue-{at}"), action.clone()));
        // Free the deleted queues now, as a node would in its next event loop iterations.
        while !load.feeder.machine.is_tidy() {
            load.feeder.machine.tidy();
        }
        allocated_bytes().saturating_sub(before)
    });
    println!("{count} queues: {} bytes each; {deleted} bytes in all once deleted", created / count);
    assert!(deleted < created / 100);
}

fn measure_memory(messages: usize, each: usize) {
    let before = allocated_bytes();
    let mut load = LoadDriver::new();
    (0..messages / each).for_each(|_| load.send(each));
    let count = (messages / each * each) as f64;
    let waiting = (allocated_bytes() - before) as f64 / count;
    let with_store = waiting + STORE_BYTES_PER_ENTRY / each as f64;
    let take = receive(4_096, ReceiveMode::Take);
    while load.feeder.machine.message_count() > 0 {
        drop(load.apply(&take));
    }
    let gone = (allocated_bytes() - before) as f64 / count;
    println!(
        "{each:>4} an entry: {waiting:.1} bytes a message that waits, {with_store:.1} with the store's; \
         {gone:.1} an id that is remembered"
    );
    assert!(with_store < BYTES_PER_MESSAGE_MAX, "a message costs {with_store:.1} bytes");
    assert!(gone < waiting, "an id costs {gone:.1} bytes");
}

/// Times an incremental snapshot under load. Each turn sends 64 messages, receives 64, and writes one slice of the
/// snapshot.
fn measure_snapshot(messages: usize) {
    let mut load = LoadDriver::new();
    (0..messages.div_ceil(64)).for_each(|_| load.send(64));
    let lease = receive(64, ReceiveMode::Lease { millis: 30_000 });
    let turns = (messages / 3_000).max(100);
    let turn = |load: &mut LoadDriver| {
        let start = Instant::now();
        load.send(64);
        drop(load.apply(&lease));
        start.elapsed()
    };
    let mut alone: Vec<Duration> = (0..turns).map(|_| turn(&mut load)).collect();

    let mut expected = Vec::new();
    let at_once = Instant::now();
    load.feeder.machine.snapshot(&mut expected);
    let at_once = at_once.elapsed();
    let start = Instant::now();
    load.feeder.machine.begin_snapshot();
    let begin = start.elapsed();
    let (mut written, mut slices, mut beside) = (Vec::new(), Vec::new(), Vec::new());
    let mut is_whole = false;
    while !is_whole {
        let start = Instant::now();
        is_whole = load.feeder.machine.snapshot_piece(SNAPSHOT_BYTES_PER_TURN, &mut written);
        slices.push(start.elapsed());
        beside.push(turn(&mut load));
    }
    assert!(written == expected, "the slices equal the state when the snapshot began");
    slices.sort_unstable();
    alone.sort_unstable();
    beside.sort_unstable();
    let (median, longest) = (slices[slices.len() / 2], slices[slices.len() - 1]);
    println!(
        "a snapshot of {} bytes: {at_once:?} at once; begun in {begin:?}, then {} slices, median \
         {median:?}, longest {longest:?}",
        written.len(),
        slices.len()
    );
    println!(
        "64 sent and 64 leased, median of {} turns: {:?} alone, {:?} while the snapshot is written (longest \
         {:?} and {:?})",
        beside.len(),
        alone[alone.len() / 2],
        beside[beside.len() / 2],
        alone[alone.len() - 1],
        beside[beside.len() - 1]
    );
    drop(load);
    let start = Instant::now();
    Queues::new(&Limits::default()).restore(&written).expect("it was just written");
    println!("taken back in {:?}", start.elapsed());
}
