//! Workloads that have caused long turns of the event loop, each at a size that the caller chooses.

mod topics;

use super::{Recorder, ScenarioCluster};
use engine::host::Session;
use engine::ids::{MessageId, NodeId};
use engine::limits::Limits;
use engine::time::Micros;
use queues::{
    Action, CallOptions, Command, Message, Operation, Outcome, QueueSettings, ReceiveMode,
    Retention, SendOptions, fixtures,
};
use std::ops::Range;

/// A scenario's name, and the function that runs it with a given number of messages.
pub(crate) type Scenario = (&'static str, fn(&mut Recorder, u64));

pub(crate) const SCENARIOS: &[Scenario] = &[
    ("plain", |recorder, size| backlog_scenario(recorder, size, MessageKind::Plain)),
    ("delayed", |recorder, size| backlog_scenario(recorder, size, MessageKind::Delayed)),
    ("grouped", |recorder, size| backlog_scenario(recorder, size, MessageKind::Grouped)),
    ("keyed", |recorder, size| backlog_scenario(recorder, size / 2, MessageKind::Keyed)),
    ("entries", |recorder, size| one_message_per_entry(recorder, size / 10)),
    ("queues", |recorder, size| many_queues_scenario(recorder, size / 10)),
    ("sessions", |recorder, size| many_sessions_scenario(recorder, (size / 50).min(99_000))),
    ("gap", receive_across_delayed),
    ("topics", topics::fan_out),
    ("expiry", topics::expiry_and_replay),
    ("log", catch_up_by_log),
    ("install", catch_up_by_snapshot),
];

const QUEUE: &str = "q";
const MESSAGES_PER_BATCH: u64 = 1_000;
const HOUR_MILLIS: u64 = 3_600_000;
const SECOND: Micros = Micros::from_secs(1);

#[derive(Clone, Copy, PartialEq, Debug)]
enum MessageKind {
    Plain,
    Delayed,
    Grouped,
    Keyed,
}

/// Limits under which snapshots are taken as often as possible.
fn frequent_snapshot_limits() -> Limits {
    Limits { snapshot_log_bytes: 64 * 1024, ..Limits::default() }
}

fn encode_operation(operation: &Operation) -> Vec<u8> {
    let mut bytes = Vec::new();
    operation.encode_into(&mut bytes);
    bytes
}

fn message(queue: &str, number: u64) -> Message {
    let id = (u128::from(number) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    Message { id: MessageId(id.to_le_bytes()), ..fixtures::message(queue, 0, Vec::new()) }
}

fn batches(numbers: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    numbers
        .clone()
        .step_by(MESSAGES_PER_BATCH as usize)
        .map(move |first| first..numbers.end.min(first + MESSAGES_PER_BATCH))
}

fn receive(max: u32, mode: ReceiveMode) -> Vec<u8> {
    fixtures::encode(&Command::Receive { queue: QUEUE.into(), max, mode })
}

impl ScenarioCluster<'_> {
    fn perform(&mut self, operation: &Operation) -> Outcome {
        Outcome::of(&self.apply([encode_operation(operation)])[0])
            .expect("an operation has an outcome")
    }

    fn send(&mut self, numbers: Range<u64>, kind: MessageKind) {
        let mut settings = QueueSettings::default();
        settings.grouped = kind == MessageKind::Grouped;
        self.perform(&Operation::new(QUEUE, Action::Create(Box::new(settings))));
        let options = |number: u64| match kind {
            MessageKind::Plain => SendOptions::default(),
            MessageKind::Delayed => SendOptions::default().delayed(HOUR_MILLIS + number % 1_000),
            MessageKind::Grouped => SendOptions::default().in_group((number % 100_000).to_string()),
            MessageKind::Keyed => SendOptions::default().keyed(number.to_string(), HOUR_MILLIS),
        };
        for batch in batches(numbers) {
            let all = batch.map(|number| (message(QUEUE, number), options(number))).collect();
            let outcome = self.perform(&Operation::new(QUEUE, Action::Send(all)));
            assert!(matches!(outcome, Outcome::Sent(_)), "{outcome:?}");
        }
    }

    /// Lengthens the log, but not the state, until two snapshots have begun and the log is truncated up to them.
    fn take_snapshots(&mut self) {
        let filler = fixtures::encode(&fixtures::send("filler", 0..1, 128 * 1024));
        for _ in 0..2 {
            let start = self.replica().applied_index();
            while self.replica().status().snapshot_index <= start {
                self.apply([filler.clone()]);
            }
        }
        self.wait(SECOND);
    }

    fn remove(&mut self, operation: &Operation, count: u64) {
        assert_eq!(self.perform(operation), Outcome::Removed(count));
        self.wait(SECOND);
    }

    fn cut_off_a_follower(&mut self) -> NodeId {
        let follower = NodeId(self.leader.0 % 3 + 1);
        self.cluster.cut_off.insert(follower);
        follower
    }

    fn catch_up(&mut self, follower: NodeId) {
        self.cluster.cut_off.clear();
        let goal = self.replica().applied_index();
        self.run_until(|rig| rig.cluster.hosts[&follower].replica.applied_index() >= goal);
        self.wait(SECOND);
    }
}

fn backlog_scenario(recorder: &mut Recorder, size: u64, kind: MessageKind) {
    let name = |phase| format!("{kind:?} messages: {phase}").to_lowercase();
    let mut rig = ScenarioCluster::new(recorder, 1, &frequent_snapshot_limits());
    rig.begin_phase(name("sends"));
    rig.send(0..size, kind);
    rig.begin_phase(name("snapshots"));
    rig.take_snapshots();
    // Like a real client, limit the purge to messages up to the current log entry; more messages arrive meanwhile.
    let mut options = CallOptions::default();
    options.as_of = Some(rig.replica().applied_index());
    rig.begin_phase(name("later sends"));
    rig.send(size..size + MESSAGES_PER_BATCH, kind);
    rig.begin_phase(name("purge"));
    rig.remove(&Operation::new(QUEUE, Action::Purge).with(options), size);
    drop(rig);

    let mut rig = ScenarioCluster::new(recorder, 1, &Limits::default());
    rig.send(0..size, kind);
    rig.begin_phase(name("deletion"));
    rig.remove(&Operation::new(QUEUE, Action::Delete), size);
}

/// Scenario with one message per log entry, so that the store must retain, and later release, many entries.
fn one_message_per_entry(recorder: &mut Recorder, count: u64) {
    let mut rig = ScenarioCluster::new(recorder, 1, &frequent_snapshot_limits());
    for number in 0..count {
        rig.apply([fixtures::encode(&Command::Send { messages: vec![message(QUEUE, number)] })]);
    }
    rig.begin_phase("an entry a message: snapshots, purge".into());
    rig.take_snapshots();
    rig.remove(&Operation::new(QUEUE, Action::Purge), count);
    rig.take_snapshots();
}

fn many_queues_scenario(recorder: &mut Recorder, count: u64) {
    let mut rig = ScenarioCluster::new(recorder, 1, &frequent_snapshot_limits());
    let mut for_all = |name: &str, command: &dyn Fn(String, u64) -> Vec<u8>| {
        rig.begin_phase(format!("queues: {name}"));
        for batch in batches(0..count) {
            rig.apply(batch.map(|number| command(number.to_string(), number)));
        }
        rig.begin_phase("queues: snapshots".into());
        rig.take_snapshots();
    };
    let retention = Retention { max_age_millis: Some(HOUR_MILLIS / 10), ..Retention::default() };
    for_all("creation", &|queue, _| {
        fixtures::encode(&Command::Configure { queue, retention: retention.clone() })
    });
    for_all("sends", &|queue, number| {
        fixtures::encode(&Command::Send { messages: vec![message(&queue, number)] })
    });
    // After the purge, each queue still has a stale timer for when the purged message would have expired.
    for_all("purges", &|queue, _| fixtures::encode(&Command::Purge { queue }));
    rig.begin_phase("queues: age limits, deletion".into());
    rig.cluster.advance(Micros::from_millis(HOUR_MILLIS / 9));
    for batch in batches(0..count) {
        rig.apply(
            batch.map(|number| {
                encode_operation(&Operation::new(number.to_string(), Action::Delete))
            }),
        );
    }
    rig.wait(SECOND);
    assert_eq!(rig.replica().machine().queue_count(), 1, "only the filler's is left");
}

/// Scenario in which one log entry expires many sessions, each with a cached reply to a receive.
fn many_sessions_scenario(recorder: &mut Recorder, count: u64) {
    let mut rig = ScenarioCluster::new(recorder, 1, &frequent_snapshot_limits());
    rig.send(0..count * 10, MessageKind::Plain);
    for batch in batches(0..count) {
        let mut session =
            Session::from_response(&rig.ask(batch.clone().map(|_| Session::open_request())));
        let last = session.id.0;
        rig.ask((0..batch.end - batch.start).map(|back| {
            session.id.0 = last - back;
            session.clone().request(&receive(10, ReceiveMode::Take))
        }));
    }
    rig.begin_phase("sessions: snapshots".into());
    rig.take_snapshots();
    rig.begin_phase("sessions: expiry".into());
    // Beyond the dedup window, in uptime: a stall would not count.
    (0..2).for_each(|_| rig.wait(Micros::from_millis(HOUR_MILLIS / 10)));
    rig.ask([Session::open_request()]);
    assert_eq!(rig.replica().status().sessions, 1);
}

/// Scenario in which a receive must skip many delayed messages that lie between two available messages.
fn receive_across_delayed(recorder: &mut Recorder, size: u64) {
    let mut rig = ScenarioCluster::new(recorder, 1, &Limits::default());
    rig.send(0..1, MessageKind::Plain);
    rig.send(1..size, MessageKind::Delayed);
    rig.send(size..size + 1, MessageKind::Plain);
    rig.wait(SECOND);
    rig.begin_phase("a receive across delayed messages".into());
    rig.apply([receive(2, ReceiveMode::Take)]);
    assert_eq!(rig.replica().machine().message_count(), size - 1);
}

/// Scenario in which a follower catches up on log entries that are small but expensive to apply: batches of large
/// receives, and the tick entries that expire their leases.
fn catch_up_by_log(recorder: &mut Recorder, size: u64) {
    let limits = Limits { snapshot_log_bytes: u64::MAX / 4, ..Limits::default() };
    let mut rig = ScenarioCluster::new(recorder, 3, &limits);
    let follower = rig.cut_off_a_follower();
    rig.send(0..size, MessageKind::Plain);
    for _ in 0..size.div_ceil(32 * 4_096) {
        rig.apply(vec![receive(4_096, ReceiveMode::Lease { millis: 5_000 }); 32]);
    }
    assert_eq!(rig.replica().machine().available(QUEUE), 0);
    rig.run_until(|rig| rig.replica().machine().available(QUEUE) == size);
    rig.begin_phase("a follower catches up by the log".into());
    rig.catch_up(follower);
}

fn catch_up_by_snapshot(recorder: &mut Recorder, size: u64) {
    for kind in [MessageKind::Plain, MessageKind::Grouped] {
        let mut rig = ScenarioCluster::new(recorder, 3, &frequent_snapshot_limits());
        rig.send(0..size / 2, kind);
        let follower = rig.cut_off_a_follower();
        rig.send(size / 2..size, kind);
        rig.take_snapshots();
        rig.begin_phase(format!("a follower installs {kind:?} messages").to_lowercase());
        rig.catch_up(follower);
    }
}
