//! Tests of cases that random histories rarely reach. All other behaviour is checked against a model by the
//! `queue_model` test in the tests package.

#![allow(clippy::unwrap_used, reason = "a test may fail")]

use super::DROPS_PER_ENTRY_MAX;
use super::*;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, MessageId, Position, Term};
use engine::limits;
use engine::limits::Limits;
use engine::limits::bounds::EXPIRIES_PER_ADVANCE_MAX;
use engine::state_machine::unstable::Capabilities;
use engine::state_machine::{CommandContext, StateMachine, WatchOutcome};

const WINDOW_MILLIS: u64 = 1_000;

/// A queue state machine for tests, which applies each command as its own log entry.
struct TestMachine {
    machine: Queues,
    context: CommandContext,
}

impl TestMachine {
    /// Creates a machine at cluster level 1. For a later level call `agree`, and again after each `restore`.
    fn new() -> Self {
        let limits = Limits { dedup_window_millis: WINDOW_MILLIS, ..Limits::default() };
        let log_time = Hlc::from_millis(1);
        let context = CommandContext { term: Term(3), index: LogIndex(0), log_time, offset: 0 };
        Self { machine: Queues::new(&limits), context }
    }

    fn wait(&mut self, millis: u64) {
        self.context.index = self.context.index.next();
        self.context.log_time = self.context.log_time.after_millis(millis);
        self.machine.advance(self.context.index, self.context.log_time);
        self.machine.check_invariants();
    }

    fn apply(&mut self, command: &Command) -> Reply {
        self.wait(1);
        let reply = self.machine.apply(self.context, &encoded(command));
        self.machine.check_invariants();
        reply
    }

    fn send(&mut self, numbers: core::ops::Range<u64>) -> Vec<Sent> {
        let reply = self.apply(&Command::Send { messages: numbers.map(message).collect() });
        match reply {
            Reply::SentOne(sent) => vec![sent],
            Reply::SentMany(sent) => sent,
            other => panic!("{other:?}"),
        }
    }

    fn receive(&mut self, max: u32, mode: ReceiveMode) -> (LeaseToken, Vec<Delivered>) {
        match self.apply(&Command::Receive { queue: "q".into(), max, mode }) {
            Reply::Received { token, deliveries, .. } => (token, deliveries),
            other => panic!("{other:?}"),
        }
    }

    fn lease(&mut self, max: u32) -> Vec<LeaseRef> {
        let (token, deliveries) = self.receive(max, ReceiveMode::Lease { millis: 100 });
        deliveries.iter().map(|d| LeaseRef { position: d.position, token }).collect()
    }

    fn acknowledge(&mut self, held: Vec<LeaseRef>) -> Vec<bool> {
        match self.apply(&Command::Acknowledge { queue: "q".into(), held }) {
            Reply::Settled(settled) => settled,
            other => panic!("{other:?}"),
        }
    }

    fn browse(&self, after: Option<Position>, max: u32) -> Vec<Position> {
        let query = Query::Browse { queue: "q".into(), after, max };
        match self.machine.query(&query.encode()) {
            Reply::Browsed(found) => found.iter().map(|m| m.receipt.position).collect(),
            other => panic!("{other:?}"),
        }
    }

    fn take_wakeup_count(&mut self) -> usize {
        let mut keys = Vec::new();
        self.machine.take_woken(&mut keys);
        let watch = Query::Available { queue: "q".into() }.encode();
        if let WatchOutcome::Wait(key) = Queues::new(&Limits::default()).watch(&watch) {
            assert!(keys.iter().all(|woken| *woken == key));
        }
        keys.len()
    }
}

fn id(number: u64) -> MessageId {
    MessageId(u128::from(number).to_le_bytes())
}

pub(crate) fn message(number: u64) -> Message {
    Message {
        id: id(number),
        from: "test".into(),
        to: "q".into(),
        sent_at: Hlc(number),
        headers: Vec::new(),
        body: Vec::new(),
    }
}

pub(super) fn encoded(command: &Command) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode_into(&mut bytes);
    bytes
}

fn queue_name_of_length(bytes: usize) -> String {
    "q".repeat(bytes)
}

#[test]
fn a_position_is_where_the_message_lies_in_the_payload() {
    let mut fed = TestMachine::new();
    let command = encoded(&Command::Send { messages: vec![message(1), message(2)] });
    fed.context.offset = 40;
    let Reply::SentMany(sent) = fed.machine.apply(fed.context, &command) else { panic!() };
    let mut payload = vec![0xee; 40];
    payload.extend_from_slice(&command);
    let (_, deliveries) = fed.receive(2, ReceiveMode::Take);
    for ((delivered, sent), number) in deliveries.iter().zip(&sent).zip(1..) {
        assert_eq!(delivered.position, sent.receipt.position);
        let start = delivered.position.offset as usize;
        let bytes = &payload[start..start + delivered.len as usize];
        assert_eq!(Message::decode(bytes).unwrap(), message(number));
    }
}

#[test]
fn a_late_acknowledgement_of_an_expired_lease_does_not_touch_the_new_one() {
    let mut fed = TestMachine::new();
    fed.send(0..1);
    let first = fed.lease(1);
    fed.wait(100);
    let second = fed.lease(1);
    assert!(second[0].token > first[0].token);
    assert_eq!(fed.acknowledge(first), [false]);
    assert_eq!(fed.acknowledge(second.clone()), [true]);
    assert_eq!(fed.acknowledge(second), [false]);
}

#[test]
fn a_lease_ends_exactly_at_its_deadline() {
    let mut fed = TestMachine::new();
    fed.send(0..1);
    let held = fed.lease(1);
    let until = fed.context.log_time.after_millis(100);
    assert_eq!(fed.machine.next_deadline(), Some(until));
    // The acknowledgement's log entry adds 1 ms, so it is applied exactly at the lease's deadline.
    fed.wait(99);
    assert_eq!(fed.acknowledge(held), [false]);
    assert_eq!(fed.machine.next_deadline(), None);
}

#[test]
fn a_returned_message_is_delivered_before_newer_ones() {
    let mut fed = TestMachine::new();
    let sent = fed.send(0..4);
    let held = fed.lease(2);
    fed.apply(&Command::Nack { queue: "q".into(), held: vec![held[1]], delay_millis: 0 });
    let (_, deliveries) = fed.receive(2, ReceiveMode::Take);
    assert_eq!(deliveries[0].position, sent[1].receipt.position);
    assert_eq!(deliveries[0].attempt, 2);
    assert_eq!(deliveries[1].position, sent[2].receipt.position);
}

#[test]
fn an_id_is_known_for_the_window_after_its_message_was_taken() {
    let mut fed = TestMachine::new();
    let receipt = fed.send(0..1)[0].receipt;
    fed.receive(1, ReceiveMode::Take);
    fed.wait(WINDOW_MILLIS - 2);
    // A resend exactly one dedup window after the first send is still a duplicate.
    assert_eq!(fed.send(0..1), [Sent { receipt, duplicate: true }]);
    // One millisecond after the dedup window ends, the id is forgotten.
    assert!(!fed.send(0..1)[0].duplicate);
}

#[test]
fn an_id_is_deduplicated_while_its_message_is_queued() {
    let mut fed = TestMachine::new();
    let receipt = fed.send(0..1)[0].receipt;
    fed.wait(10 * WINDOW_MILLIS);
    assert_eq!(fed.send(0..1), [Sent { receipt, duplicate: true }]);
    let deleted = fed.apply(&Command::Delete { queue: "q".into(), ids: vec![id(0), id(0)] });
    assert_eq!(deleted, Reply::Deleted(vec![true, false]));
    assert!(!fed.send(0..1)[0].duplicate);
}

#[test]
fn many_expired_ids_are_freed_incrementally_and_their_slots_reused() {
    let mut fed = TestMachine::new();
    for batch in 0..3 {
        fed.send(batch * 4_096..(batch + 1) * 4_096);
    }
    fed.apply(&Command::Purge { queue: "q".into() });
    while !fed.machine.is_tidy() {
        fed.machine.tidy();
    }
    let known = |fed: &TestMachine| fed.machine.state.dedup.len();
    fed.wait(2 * WINDOW_MILLIS);
    assert_eq!(known(&fed), 2 * 4_096);
    fed.wait(1);
    fed.wait(1);
    assert_eq!((known(&fed), fed.machine.state.messages.used_slot_count()), (0, 0));
    let capacity = fed.machine.state.messages.capacity();
    for batch in 0..3 {
        fed.send(batch * 4_096..(batch + 1) * 4_096);
    }
    assert_eq!(fed.machine.state.messages.capacity(), capacity);
}

#[test]
fn a_freed_entrys_timestamp_is_not_reused_for_later_messages() {
    let mut fed = TestMachine::new();
    fed.send(0..1);
    fed.receive(1, ReceiveMode::Take);
    fed.machine.advance(fed.context.index, fed.context.log_time.after_millis(2 * WINDOW_MILLIS));
    // Even if the caller reuses a log index, the message gets fresh entry metadata.
    fed.context = CommandContext { index: LogIndex(1), term: Term(4), ..fed.context };
    let command = encoded(&Command::Send { messages: vec![message(1)] });
    let Reply::SentOne(sent) = fed.machine.apply(fed.context, &command) else { panic!() };
    assert_eq!((sent.receipt.term, sent.receipt.stamp), (Term(4), fed.context.log_time));
    fed.machine.check_invariants();
}

#[test]
fn id_expiry_keeps_up_with_any_send_rate() {
    let mut fed = TestMachine::new();
    let mut number = 0;
    for _ in 0..30 {
        fed.wait(WINDOW_MILLIS / 4);
        for _ in 0..3 {
            let messages = (number..number + 4_096).map(message).collect();
            fed.machine.apply(fed.context, &encoded(&Command::Send { messages }));
            fed.context.offset += 1 << 20;
            number += 4_096;
        }
        let purge = encoded(&Command::Purge { queue: "q".into() });
        fed.machine.apply(fed.context, &purge);
        fed.context.offset = 0;
    }
    // The dedup window covers the current entry and the four before it.
    assert_eq!(fed.machine.state.dedup.len(), 5 * 3 * 4_096);
}

#[test]
fn mass_lease_expiry_is_incremental_and_expired_leases_cannot_be_settled() {
    let mut fed = TestMachine::new();
    let (batch, batches) = (4_096, 5);
    let mut held = Vec::new();
    for number in 0..batches {
        fed.send(number * batch..(number + 1) * batch);
    }
    let lease = Command::Receive {
        queue: "q".into(),
        max: batch as u32,
        mode: ReceiveMode::Lease { millis: 100 },
    };
    for _ in 0..batches {
        let reply = fed.machine.apply(fed.context, &encoded(&lease));
        let Reply::Received { token, deliveries, .. } = reply else { panic!() };
        held.extend(deliveries.iter().map(|d| LeaseRef { position: d.position, token }));
    }
    let left = batch * batches - EXPIRIES_PER_ADVANCE_MAX.get() as u64;
    fed.wait(100);
    assert_eq!(fed.machine.state.leases.len() as u64, left);
    assert_eq!(fed.machine.next_deadline(), Some(fed.context.log_time));
    let acknowledge = Command::Acknowledge { queue: "q".into(), held: held.split_off(20_479) };
    let reply = fed.machine.apply(fed.context, &encoded(&acknowledge));
    assert_eq!(reply, Reply::Settled(vec![false]));
    fed.wait(1);
    assert_eq!((fed.machine.state.leases.len(), fed.machine.next_deadline()), (0, None));
}

#[test]
fn a_receive_stops_at_its_byte_limit_but_returns_at_least_one_message() {
    let mut fed = TestMachine::new();
    let sizes = [3, 2, 1, 9, 1].map(|mib: usize| mib << 20);
    for (number, size) in (0..).zip(sizes) {
        let body = vec![0; size - 64];
        let messages = vec![Message { body, ..message(number) }];
        fed.apply(&Command::Send { messages });
    }
    let counts: Vec<usize> = (0..4).map(|_| fed.receive(10, ReceiveMode::Take).1.len()).collect();
    assert_eq!(counts, [1, 2, 1, 1]);
}

#[test]
fn one_watcher_is_woken_for_each_message_that_becomes_available() {
    let mut fed = TestMachine::new();
    fed.send(0..3);
    assert_eq!(fed.take_wakeup_count(), 3);
    assert_eq!(fed.take_wakeup_count(), 0);
    fed.lease(3);
    assert_eq!(fed.take_wakeup_count(), 0);
    fed.wait(100);
    assert_eq!(fed.take_wakeup_count(), 3);
    // Messages that are taken before the wake-up do not wake watchers.
    fed.send(3..4);
    fed.receive(4, ReceiveMode::Take);
    assert_eq!(fed.take_wakeup_count(), 0);
}

#[test]
fn a_browse_finds_its_place_in_a_long_queue_whatever_was_removed() {
    let mut fed = TestMachine::new();
    let mut positions: Vec<Position> =
        fed.send(0..2_000).iter().map(|sent| sent.receipt.position).collect();
    let mut kept = Vec::new();
    // Delete a long range, scattered single messages, and every message in the browse index.
    for number in 0..2_000_u64 {
        let is_kept = !(300..900).contains(&number) && number % 256 != 0 && number % 7 != 0;
        if is_kept {
            kept.push(positions[number as usize]);
        } else {
            let ids = vec![id(number)];
            fed.machine.apply(fed.context, &encoded(&Command::Delete { queue: "q".into(), ids }));
        }
    }
    fed.machine.check_invariants();
    positions.push(Position { index: LogIndex(u64::MAX), offset: 0 });
    for after in positions {
        let wanted = kept.iter().filter(|position| **position > after).take(3).copied();
        assert_eq!(fed.browse(Some(after), 3), wanted.collect::<Vec<_>>());
    }
}

#[test]
fn an_indexed_last_message_can_be_removed_before_the_next_is_sent() {
    let mut fed = TestMachine::new();
    // The 257th message is the second in the browse index; the 256 before it stay.
    fed.send(0..257);
    fed.lease(256);
    assert_eq!(fed.receive(1, ReceiveMode::Take).1.len(), 1);
    let sent = fed.send(257..513);
    let after = sent[100].receipt.position;
    assert_eq!(fed.browse(Some(after), 1), [sent[101].receipt.position]);
}

#[test]
fn each_reason_for_refusal_is_named_and_has_no_effect() {
    let held = |count: usize| {
        vec![LeaseRef { position: Position::default(), token: LeaseToken(1) }; count]
    };
    let (count_max, span_max) = (4_096, limits::LEASE_MILLIS_MAX);
    let count = |count| Invalid::Count { count, max: count_max };
    let span = |millis| Invalid::Span { millis, max: span_max };
    let one = |change: fn(&mut Message)| {
        let mut message = message(1);
        change(&mut message);
        Command::Send { messages: vec![message] }
    };
    let receive = |name: String, max, mode| Command::Receive { queue: name, max, mode };
    let lease = |millis| ReceiveMode::Lease { millis };
    let nack = |delay_millis| Command::Nack {
        queue: queue_name_of_length(1),
        held: held(1),
        delay_millis,
    };
    let extend = |lease_millis| Command::Extend {
        queue: queue_name_of_length(1),
        held: held(1),
        lease_millis,
    };
    let headers = |count, key| {
        let headers = vec![(queue_name_of_length(key), String::new()); count];
        Command::Send { messages: vec![Message { headers, ..message(1) }] }
    };
    let cases = [
        (Command::Send { messages: vec![] }, count(0)),
        (Command::Send { messages: (0..4_097).map(message).collect() }, count(4_097)),
        (one(|m| m.to = String::new()), Invalid::QueueName { bytes: 0 }),
        (one(|m| m.to = queue_name_of_length(256)), Invalid::QueueName { bytes: 256 }),
        (one(|m| m.from = queue_name_of_length(256)), Invalid::SenderName { bytes: 256 }),
        (headers(33, 1), Invalid::Headers { id: id(1) }),
        (headers(1, 1_025), Invalid::Headers { id: id(1) }),
        (receive(queue_name_of_length(0), 1, ReceiveMode::Take), Invalid::QueueName { bytes: 0 }),
        (receive(queue_name_of_length(1), 0, ReceiveMode::Take), count(0)),
        (receive(queue_name_of_length(1), 4_097, ReceiveMode::Take), count(4_097)),
        (receive(queue_name_of_length(1), 1, lease(0)), span(0)),
        (receive(queue_name_of_length(1), 1, lease(span_max + 1)), span(span_max + 1)),
        (Command::Acknowledge { queue: queue_name_of_length(1), held: vec![] }, count(0)),
        (Command::Acknowledge { queue: queue_name_of_length(1), held: held(4_097) }, count(4_097)),
        (nack(span_max + 1), span(span_max + 1)),
        (extend(0), span(0)),
        (extend(u64::MAX), span(u64::MAX)),
        (Command::Delete { queue: queue_name_of_length(1), ids: vec![] }, count(0)),
        (Command::Purge { queue: queue_name_of_length(300) }, Invalid::QueueName { bytes: 300 }),
    ];
    let mut fed = TestMachine::new();
    let digest = fed.machine.digest();
    for (command, invalid) in cases {
        let bytes = encoded(&command);
        let refusal = Reply::Invalid(invalid);
        assert_eq!(fed.machine.validate(&bytes), Err(refusal.clone()), "{command:?}");
        assert_eq!(fed.apply(&command), refusal);
    }
    assert_eq!(fed.machine.digest(), digest);
    for valid in [nack(0), nack(span_max), extend(1), one(|m| m.to = queue_name_of_length(255))] {
        assert_eq!(fed.machine.validate(&encoded(&valid)), Ok(()));
    }
}

#[test]
fn an_unknown_tag_or_version_is_undecodable() {
    let mut fed = TestMachine::new();
    let undecodable = Reply::Invalid(Invalid::Undecodable);
    let mut bytes = encoded(&Command::Purge { queue: "q".into() });
    for (at, value) in [(0, 0), (0, 8), (1, 0), (1, 2)] {
        let mut strange = bytes.clone();
        strange[at] = value;
        assert_eq!(fed.machine.validate(&strange), Err(undecodable.clone()));
        assert_eq!(fed.machine.apply(fed.context, &strange), undecodable);
    }
    bytes.push(0);
    assert_eq!(fed.machine.validate(&bytes), Err(undecodable.clone()));
    assert_eq!(fed.machine.query(&[]), undecodable);
    assert_eq!(fed.machine.watch(&[9, 9]), WatchOutcome::Invalid);
}

#[test]
fn validate_uses_the_configured_body_limit_and_apply_the_hard_limit() {
    let limits = Limits { body_bytes_max: 10, ..Limits::default() };
    let mut machine = Queues::new(&limits);
    let context = TestMachine::new().context;
    let send = |bytes: usize| {
        encoded(&Command::Send { messages: vec![Message { body: vec![0; bytes], ..message(1) }] })
    };
    let too_long = |bytes, max| Reply::Invalid(Invalid::Body { id: id(1), bytes, max });
    assert_eq!(machine.validate(&send(10)), Ok(()));
    assert_eq!(machine.validate(&send(11)), Err(too_long(11, 10)));
    let max = u64::from(limits::BODY_BYTES_MAX);
    let beyond = send(max as usize + 1);
    assert_eq!(machine.apply(context, &beyond), too_long(max + 1, max));
    assert!(matches!(machine.apply(context, &send(11)), Reply::SentOne(_)));
}

#[test]
fn one_invalid_message_rejects_the_whole_send() {
    let mut fed = TestMachine::new();
    let bad = Message { to: String::new(), ..message(2) };
    let reply = fed.apply(&Command::Send { messages: vec![message(1), bad] });
    assert_eq!(reply, Reply::Invalid(Invalid::QueueName { bytes: 0 }));
    assert_eq!((fed.machine.message_count(), fed.machine.queue_count()), (0, 0));
}

#[test]
fn digests_tell_apart_states_that_differ_in_anything() {
    let lease_and_nack = |fed: &mut TestMachine, max| {
        let held = fed.lease(max);
        fed.apply(&Command::Nack { queue: "q".into(), held, delay_millis: 0 });
    };
    let digest = |sent, then: &dyn Fn(&mut TestMachine)| {
        let mut fed = TestMachine::new();
        fed.send(0..sent);
        then(&mut fed);
        fed.machine.digest()
    };
    let digests = [
        TestMachine::new().machine.digest(),
        digest(1, &|_| {}),
        digest(2, &|_| {}),
        digest(2, &|fed| drop(fed.lease(1))),
        digest(2, &|fed| drop(fed.receive(1, ReceiveMode::Take))),
        digest(2, &|fed| lease_and_nack(fed, 1)),
        // These two states differ only in how often the second message was delivered.
        digest(2, &|fed| [1, 1].into_iter().for_each(|max| lease_and_nack(fed, max))),
        digest(2, &|fed| [1, 2].into_iter().for_each(|max| lease_and_nack(fed, max))),
    ];
    let unique: alloc::collections::BTreeSet<u64> = digests.iter().copied().collect();
    assert_eq!(unique.len(), digests.len(), "{digests:?}");
}

#[test]
fn the_encoding_of_commands_is_pinned() {
    let held = vec![LeaseRef {
        position: Position { index: LogIndex(7), offset: 300 },
        token: LeaseToken(9),
    }];
    let hex = |command: &Command| -> String {
        encoded(command).iter().map(|byte| format!("{byte:02x}")).collect()
    };
    let sent = Message { headers: vec![("k".into(), "v".into())], body: vec![5], ..message(1) };
    let id_hex = format!("01{}", "00".repeat(15));
    let fields = "0474657374" // from
        .to_string()
        + "0171" // to
        + "01" // sent at
        + "01016b0176" // headers
        + "0105"; // body
    let send = hex(&Command::Send { messages: vec![sent] });
    assert_eq!(send, format!("01011f000000{id_hex}{fields}"));
    let queue = String::from("q");
    let acknowledge = Command::Acknowledge { queue: queue.clone(), held: held.clone() };
    assert_eq!(hex(&acknowledge), "030101710107fb2c0109");
    let nack = Command::Nack { queue: queue.clone(), held, delay_millis: 2 };
    assert_eq!(hex(&nack), "04010171020107fb2c0109");
    let mode = ReceiveMode::Lease { millis: 100 };
    let receive = Command::Receive { queue, max: 3, mode };
    assert_eq!(hex(&receive), "02010171030164");
}

impl TestMachine {
    fn configure(&mut self, limits: [Option<u64>; 3]) {
        let [max_age_millis, max_bytes, max_messages] = limits;
        let retention =
            Retention { max_age_millis, max_bytes, max_messages, ..Retention::default() };
        assert_eq!(self.set(retention), Reply::Configured);
    }

    fn set(&mut self, retention: Retention) -> Reply {
        self.apply(&Command::Configure { queue: "q".into(), retention })
    }

    fn info(&self) -> QueueInfo {
        match self.machine.query(&Query::List { after: None, max: 9 }.encode()) {
            Reply::Queues(queues) => queues[0].clone(),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn messages_over_the_count_limit_are_dropped_oldest_first() {
    let mut fed = TestMachine::new();
    fed.configure([None, None, Some(3)]);
    let sent = fed.send(0..5);
    let waiting: Vec<Position> = sent[2..].iter().map(|sent| sent.receipt.position).collect();
    assert_eq!(fed.browse(None, 10), waiting);
    assert_eq!((fed.info().dropped_total, fed.info().sent_total), (2, 5));
    // A dropped message's id stays in the dedup window like any other.
    assert!(fed.send(0..1)[0].duplicate);
    assert_eq!(fed.machine.next_deadline(), None);
}

#[test]
fn messages_over_the_byte_limit_are_dropped_oldest_first() {
    let mut fed = TestMachine::new();
    let each = message(0).encode().len() as u64;
    fed.configure([None, Some(2 * each + 1), None]);
    let sent = fed.send(0..5);
    let waiting: Vec<Position> = sent[3..].iter().map(|sent| sent.receipt.position).collect();
    assert_eq!(fed.browse(None, 10), waiting);
    assert_eq!(fed.info().bytes, 2 * each);
}

#[test]
fn a_message_is_dropped_at_the_age_limit_in_log_time() {
    let mut fed = TestMachine::new();
    fed.configure([Some(50), None, None]);
    let receipt = fed.send(0..2)[0].receipt;
    assert_eq!(fed.machine.next_deadline(), Some(receipt.stamp.after_millis(50)));
    fed.wait(49);
    assert_eq!(fed.info().available, 2);
    fed.wait(1);
    assert_eq!((fed.info().available, fed.info().dropped_total), (0, 2));
    assert_eq!(fed.machine.next_deadline(), None);
}

#[test]
fn leased_messages_are_exempt_from_limits_until_available_again() {
    let mut fed = TestMachine::new();
    fed.configure([Some(60), None, Some(2)]);
    fed.send(0..2);
    let held = fed.lease(2);
    fed.send(2..4);
    assert_eq!((fed.info().available, fed.info().leased), (2, 2));
    // The nacked message is the oldest and exceeds the limit, so it is dropped.
    fed.apply(&Command::Nack { queue: "q".into(), held: vec![held[0]], delay_millis: 0 });
    assert_eq!((fed.info().available, fed.info().dropped_total), (2, 1));
    // The other message is past the age limit, but can still be acknowledged.
    fed.wait(70);
    assert_eq!((fed.info().available, fed.info().leased), (0, 1));
    assert_eq!(fed.acknowledge(vec![held[1]]), [true]);
    assert_eq!(fed.info().dropped_total, 3);
}

#[test]
fn limits_set_on_a_backlog_drop_messages_over_several_entries() {
    let mut fed = TestMachine::new();
    let count = u64::from(DROPS_PER_ENTRY_MAX) * 2 + 10;
    (0..count).step_by(4_000).for_each(|from| _ = fed.send(from..count.min(from + 4_000)));
    fed.configure([None, None, Some(5)]);
    let left = |fed: &TestMachine| fed.info().available;
    assert_eq!(left(&fed), count - u64::from(DROPS_PER_ENTRY_MAX));
    assert!(fed.machine.next_deadline() <= Some(fed.context.log_time), "the next entry goes on");
    // A machine restored from a snapshot continues identically.
    let mut bytes = Vec::new();
    fed.machine.snapshot(&mut bytes);
    let mut restored = TestMachine::new();
    restored.machine.restore(&bytes).unwrap();
    restored.context = fed.context;
    for _ in 0..2 {
        fed.wait(1);
        restored.wait(1);
        assert_eq!(fed.machine.digest(), restored.machine.digest());
    }
    assert_eq!(left(&fed), 5);
    assert_eq!(fed.machine.next_deadline(), None);
}

#[test]
fn limits_that_keep_nothing_or_exceed_a_century_are_refused() {
    let mut fed = TestMachine::new();
    let too_old = limits::RETENTION_MILLIS_MAX + 1;
    for (max_age_millis, max_messages, invalid) in [
        (Some(0), None, Invalid::Retention),
        (None, Some(0), Invalid::Retention),
        (Some(too_old), None, Invalid::Span { millis: too_old, max: too_old - 1 }),
    ] {
        let retention = Retention { max_age_millis, max_messages, ..Retention::default() };
        assert_eq!(fed.set(retention), Reply::Invalid(invalid));
    }
    assert_eq!(fed.machine.queue_count(), 0);
}

#[test]
fn the_oldest_ids_are_forgotten_early_when_too_many_are_remembered() {
    let mut fed = TestMachine::new();
    let limits = Limits { remembered_ids_max: 10, ..Limits::default() };
    fed.machine = Queues::new(&limits);
    fed.send(0..1);
    fed.send(1..31);
    // Take all but the first message, which stays leased.
    let held = fed.lease(1);
    fed.receive(30, ReceiveMode::Take);
    fed.wait(1);
    assert_eq!(fed.machine.state.messages.used_slot_count(), 1 + 10);
    let again = fed.send(0..31);
    let is_known: Vec<u64> =
        (0..).zip(&again).filter(|(_, s)| s.duplicate).map(|(n, _)| n).collect();
    assert_eq!(is_known, [&[0][..], &Vec::from_iter(21..31)].concat());
    fed.apply(&Command::Extend { queue: "q".into(), held, lease_millis: 10_000 });
}

#[test]
fn removing_messages_frees_their_queue_records_but_keeps_their_ids() {
    let mut fed = TestMachine::new();
    for from in (0..40_000).step_by(1_000) {
        fed.send(from..from + 1_000);
    }
    let waiting = fed.machine.state.messages.allocated_chunk_count();
    assert!(waiting >= 39);
    while fed.machine.message_count() > 0 {
        fed.receive(4_000, ReceiveMode::Take);
    }
    assert_eq!(fed.machine.state.messages.used_slot_count(), 40_000);
    assert_eq!(
        fed.machine.state.messages.allocated_chunk_count(),
        1,
        "only the latest chunk stays"
    );
}

/// The prefetch must use the same id and queue as the later lookup.
#[test]
fn the_id_of_a_send_is_found_without_decoding_the_rest() {
    let message = Message { from: String::new(), body: vec![1; 40], ..message(9) };
    let bytes = encoded(&Command::Send { messages: vec![message] });
    assert_eq!(Command::first_message_id_and_queue(&bytes), Some((id(9), &b"q"[..])));
    assert_eq!(Command::first_message_id_and_queue(&bytes[..20]), None);
    let bytes = encoded(&Command::Purge { queue: "a queue of a long name".into() });
    assert_eq!(Command::first_message_id_and_queue(&bytes), None);
}

#[test]
fn a_snapshot_is_appended_to_what_the_buffer_holds() {
    let mut fed = TestMachine::new();
    fed.send(0..2);
    let (mut alone, mut appended) = (Vec::new(), vec![7]);
    fed.machine.snapshot(&mut alone);
    fed.machine.snapshot(&mut appended);
    assert_eq!(appended[1..], alone);
}
