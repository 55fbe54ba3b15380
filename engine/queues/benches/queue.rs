//! What the queue machine alone costs for each message: `cargo bench -p engine --bench queue`.
//!
//! Commands are encoded beforehand, as a client does it; 256-byte bodies; one core, no log, no disk.

mod queues;

use ::queues::{Command, LeaseRef, Message, Queues, ReceiveMode, Reply};
use divan::Bencher;
use divan::counter::{BytesCount, ItemsCount};
use engine::hlc::Hlc;
use engine::host::Feeder;
use engine::limits::Limits;
use engine::state_machine::StateMachine;
use queues::receive;

fn main() {
    divan::main();
}

/// Messages processed in each benchmark sample.
const MESSAGES: usize = 200_000;

/// Feeds commands to a queue state machine, 64 commands per log entry.
struct LoadDriver {
    feeder: Feeder<Queues>,
    commands: usize,
}

impl LoadDriver {
    fn new() -> Self {
        Self { feeder: queues::empty_queues_feeder(), commands: 0 }
    }

    fn apply(&mut self, command: &[u8]) -> Reply {
        if self.commands.is_multiple_of(64) {
            self.feeder.begin_entry(self.feeder.context.log_time.next());
        }
        self.commands += 1;
        self.feeder.apply(command)
    }
}

fn message(number: usize) -> Message {
    Message {
        from: "bench".into(),
        sent_at: Hlc::from_millis(1_700_000_000_000),
        headers: vec![("content-type".into(), "text/plain".into())],
        body: vec![7; 256],
        ..queues::message(number)
    }
}

/// Encoded commands stored in one buffer, as in a client's batch. With separate allocations, memory layout would
/// dominate the result.
struct Commands {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Commands {
    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[*start..*end])
    }
}

/// Encodes the send commands for all benchmark messages, with `each` messages per command.
fn encode_sends(each: usize) -> Commands {
    let mut commands = Commands { bytes: Vec::new(), ends: Vec::new() };
    for first in (0..MESSAGES).step_by(each) {
        let messages = (first..MESSAGES.min(first + each)).map(message).collect();
        Command::Send { messages }.encode_into(&mut commands.bytes);
        commands.ends.push(commands.bytes.len());
    }
    commands
}

fn driver_after_applying<'a>(commands: impl Iterator<Item = &'a [u8]>) -> LoadDriver {
    let mut load = LoadDriver::new();
    commands.for_each(|command| drop(load.apply(command)));
    load
}

/// Measures the validation of send commands, which the leader runs before it proposes them.
#[divan::bench(sample_count = 10, args = [1, 64])]
fn validate_send(bencher: Bencher<'_, '_>, each: usize) {
    let commands = encode_sends(each);
    let machine = Queues::new(&Limits::default());
    bencher
        .counter(ItemsCount::new(MESSAGES))
        .bench(|| commands.iter().filter(|command| machine.validate(command).is_ok()).count());
}

#[divan::bench(sample_count = 10, args = [1, 64])]
fn apply_send(bencher: Bencher<'_, '_>, each: usize) {
    let commands = encode_sends(each);
    bencher
        .counter(ItemsCount::new(MESSAGES))
        .with_inputs(LoadDriver::new)
        .bench_refs(|load| commands.iter().for_each(|command| drop(load.apply(command))));
}

#[divan::bench(sample_count = 10, args = [1, 64])]
fn apply_duplicate_send(bencher: Bencher<'_, '_>, each: usize) {
    let commands = encode_sends(each);
    bencher
        .counter(ItemsCount::new(MESSAGES))
        .with_inputs(|| driver_after_applying(commands.iter()))
        .bench_refs(|load| commands.iter().for_each(|command| drop(load.apply(command))));
}

#[divan::bench(sample_count = 10, args = [1, 256])]
fn apply_take(bencher: Bencher<'_, '_>, max: u32) {
    let commands = encode_sends(64);
    let take = receive(max, ReceiveMode::Take);
    bencher
        .counter(ItemsCount::new(MESSAGES))
        .with_inputs(|| driver_after_applying(commands.iter()))
        .bench_refs(|load| {
            while load.feeder.machine.message_count() > 0 {
                load.apply(&take);
            }
        });
}

/// Measures leasing and acknowledging messages, including the time to encode the acknowledgement.
#[divan::bench(sample_count = 10, args = [1, 256])]
fn apply_lease_and_acknowledge(bencher: Bencher<'_, '_>, max: u32) {
    let commands = encode_sends(64);
    let lease = receive(max, ReceiveMode::Lease { millis: 30_000 });
    bencher
        .counter(ItemsCount::new(MESSAGES))
        .with_inputs(|| driver_after_applying(commands.iter()))
        .bench_refs(|load| {
            let mut bytes = Vec::new();
            while let Reply::Received { token, deliveries, .. } = load.apply(&lease)
                && !deliveries.is_empty()
            {
                let held =
                    deliveries.iter().map(|d| LeaseRef { position: d.position, token }).collect();
                bytes.clear();
                Command::Acknowledge { queue: "orders".into(), held }.encode_into(&mut bytes);
                load.apply(&bytes);
            }
        });
}

/// Leases all 200,000 messages without acknowledging any, so that many leases are outstanding.
#[divan::bench(sample_count = 10, args = [256])]
fn apply_lease_with_many_outstanding(bencher: Bencher<'_, '_>, max: u32) {
    let commands = encode_sends(64);
    let lease = receive(max, ReceiveMode::Lease { millis: 30_000 });
    bencher
        .counter(ItemsCount::new(MESSAGES))
        .with_inputs(|| driver_after_applying(commands.iter()))
        .bench_refs(|load| {
            while let Reply::Received { deliveries, .. } = load.apply(&lease)
                && !deliveries.is_empty()
            {}
        });
}

/// The contents of a snapshot: queued messages, and the ids of removed messages that are kept for deduplication.
#[derive(Clone, Copy, Debug)]
struct SnapshotContents {
    waiting: usize,
    gone: usize,
}

const SNAPSHOT_CASES: [SnapshotContents; 2] = [
    SnapshotContents { waiting: 100_000, gone: 0 },
    SnapshotContents { waiting: 0, gone: 100_000 },
];

fn machine_and_snapshot(SnapshotContents { waiting, gone }: SnapshotContents) -> (Queues, Vec<u8>) {
    let mut load =
        driver_after_applying(encode_sends(64).iter().take((waiting + gone).div_ceil(64)));
    let take = receive(256, ReceiveMode::Take);
    while load.feeder.machine.message_count() > waiting.next_multiple_of(64) as u64 {
        load.apply(&take);
    }
    let mut bytes = Vec::new();
    load.feeder.machine.snapshot(&mut bytes);
    (load.feeder.machine, bytes)
}

#[divan::bench(sample_count = 10, args = SNAPSHOT_CASES)]
fn snapshot(bencher: Bencher<'_, '_>, counts: SnapshotContents) {
    let (machine, bytes) = machine_and_snapshot(counts);
    bencher
        .counter(ItemsCount::new(counts.waiting + counts.gone))
        .counter(BytesCount::new(bytes.len()))
        .with_inputs(Vec::new)
        .bench_refs(|out| machine.snapshot(out));
}

#[divan::bench(sample_count = 10, args = SNAPSHOT_CASES)]
fn restore(bencher: Bencher<'_, '_>, counts: SnapshotContents) {
    let (_, bytes) = machine_and_snapshot(counts);
    bencher
        .counter(ItemsCount::new(counts.waiting + counts.gone))
        .counter(BytesCount::new(bytes.len()))
        .with_inputs(|| Queues::new(&Limits::default()))
        .bench_refs(|machine| machine.restore(&bytes).expect("a snapshot"));
}
