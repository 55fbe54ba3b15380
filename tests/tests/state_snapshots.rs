//! Tests of queue snapshots for cases that random histories do not reach; `queue_model` has the rest.

#![allow(clippy::unwrap_used, reason = "a test may fail")]

use engine::ids::{LeaseToken, LogIndex, Position, Term};
use engine::limits::Limits;
use engine::state_machine::{BodyRef, RestoreError, StateMachine, WatchOutcome};
use queues::{Command, LeaseRef, Query, Queues, ReceiveMode, Reply, Retention};
use tests::commands::take;
use tests::queues::{CheckedQueues, message};

const WINDOW_MILLIS: u64 = 1_000;
const LEASE_MILLIS: u64 = 300;

fn limits() -> Limits {
    Limits { dedup_window_millis: WINDOW_MILLIS, ..Limits::default() }
}

fn empty() -> CheckedQueues {
    let mut queues = CheckedQueues::new(limits());
    queues.feeder.context.term = Term(3);
    queues
}

#[test]
fn equal_states_give_equal_bytes_whatever_their_histories() {
    // The histories create their queues in different orders and expire different messages, so their internal storage
    // slots differ.
    let mut histories =
        [("zoo", "ark", 1_000), ("ark", "zoo", 2_000)].map(|(one, other, number)| {
            let mut queues = empty();
            queues.send_all(one, number..number + 5);
            queues.send_all(other, number + 5..number + 10);
            queues.apply(&take(one, 3));
            queues.apply(&take(other, 5));
            queues.apply(&take(one, 2));
            queues.wait(WINDOW_MILLIS + 10);
            queues.wait(1);
            assert_eq!(
                queues.snapshot().len(),
                1 + 3 + 2 * (1 + 3 + 1 + 7) + 1,
                "only the queues are left"
            );
            queues
        });
    let mut snapshots = Vec::new();
    for queues in &mut histories {
        queues.send_all("zoo", 0..40);
        queues.send_all("ark", 40..50);
        let held = queues.lease("zoo", 10, LEASE_MILLIS).0;
        queues.apply(&Command::Nack { queue: "zoo".into(), held, delay_millis: 50 });
        queues.lease("ark", 3, LEASE_MILLIS);
        queues.apply(&take("zoo", 7));
        snapshots.push(queues.snapshot());
    }
    assert_eq!(snapshots[0], snapshots[1]);
    assert_eq!(histories[0].feeder.machine.digest(), histories[1].feeder.machine.digest());
}

#[test]
fn a_restored_queue_of_thousands_is_browsed_and_goes_on_as_the_original() {
    for taken in [1, 2, 255, 256, 257, 700] {
        let mut original = empty();
        original.send_all("q", 0..1_400);
        original.apply(&take("q", taken));
        original.lease("q", 300, LEASE_MILLIS);
        let mut restored = original.restored();
        for queues in [&mut original, &mut restored] {
            queues.send_all("q", 1_400..2_100);
            queues.apply(&take("q", 450));
            queues.wait(400);
            queues.lease("q", 20, LEASE_MILLIS);
        }
        assert_eq!(original.snapshot(), restored.snapshot());
        let all = original.positions_after("q", None, 4_096);
        for (at, after) in all.iter().enumerate().step_by(97) {
            let found = restored.positions_after("q", Some(*after), 3);
            assert!(found.iter().eq(all[at + 1..].iter().take(3)));
        }
    }
}

#[test]
fn messages_past_their_window_keep_their_order_across_queues() {
    let mut original = empty();
    for number in 0..30 {
        let queue = ["a", "b", "c"][number as usize % 3];
        original.send_all(queue, number..number + 1);
    }
    original.wait(WINDOW_MILLIS - 10);
    original.send_all("b", 30..40);
    original.wait(25);
    let mut restored = original.restored();
    assert_eq!(original.feeder.machine.digest(), restored.feeder.machine.digest());
    // After the dedup window, an id is recognised only while its message is in a queue.
    for queues in [&mut original, &mut restored] {
        queues.apply(&take("a", 2));
        queues.send_all("a", 0..12);
    }
    assert_eq!(original.snapshot(), restored.snapshot());
}

#[test]
fn how_many_ids_the_next_entry_forgets_is_part_of_the_state() {
    let mut original = empty();
    for first in (0..12_000).step_by(4_000) {
        original.send_all("q", first..first + 4_000);
    }
    let mut restored = original.restored();
    for queues in [&mut original, &mut restored] {
        queues.wait(WINDOW_MILLIS + 10);
    }
    assert_eq!(original.snapshot(), restored.snapshot());
}

#[test]
fn a_restored_machine_replaces_what_it_had_and_wakes_nobody() {
    let mut original = empty();
    original.send_all("q", 0..3);
    let mut other = empty();
    other.send_all("elsewhere", 5..9);
    other.lease("elsewhere", 2, LEASE_MILLIS);
    other.feeder.machine.restore(&original.snapshot()).unwrap();
    other.feeder.machine.check_invariants();
    assert_eq!(other.feeder.machine.digest(), original.feeder.machine.digest());
    let mut keys = Vec::new();
    other.feeder.machine.take_woken(&mut keys);
    assert!(keys.is_empty(), "{keys:?}");
    let watch = Query::Available { queue: "q".into() }.encode();
    assert_eq!(other.feeder.machine.watch(&watch), WatchOutcome::Ready);
}

#[test]
fn an_entry_is_live_while_a_message_that_it_brought_is_in_a_queue() {
    fn live(machine: &Queues) -> Vec<u64> {
        let mut entries = Vec::new();
        machine.live_entries(&mut entries);
        entries.iter().map(|index| index.0).collect()
    }
    let mut queues = empty();
    assert_eq!(live(&queues.feeder.machine), [0; 0]);
    queues.send_all("b", 0..2);
    queues.send_all("a", 2..4);
    assert_eq!(live(&queues.feeder.machine), [1, 2]);
    let held = queues.lease("b", 2, LEASE_MILLIS).0;
    assert_eq!(live(&queues.feeder.machine), [1, 2], "a lease may end");
    queues.apply(&Command::Acknowledge { queue: "b".into(), held });
    assert_eq!(live(&queues.feeder.machine), [2]);
    assert_eq!(live(&queues.restored().feeder.machine), [2]);
    queues.apply(&Command::Purge { queue: "a".into() });
    assert_eq!(live(&queues.feeder.machine), [0; 0], "an id that is remembered needs no body");
}

#[test]
fn a_moved_body_is_named_in_its_new_place_until_its_message_is_gone() {
    let mut queues = empty();
    queues.send_all("q", 0..3);
    queues.send_all("q", 3..4);
    let from = queues.positions_after("q", None, 4)[1];
    queues.wait(1);
    let body = message("q", 1).encode();
    assert!(queues.feeder.machine.is_live(from, &body));
    queues.feeder.machine.relocate(from, queues.feeder.context, &body);
    assert!(!queues.feeder.machine.is_live(from, &body), "the body has moved");
    let place =
        Position { index: queues.feeder.context.index, offset: queues.feeder.context.offset };
    for mut queues in [queues.restored(), queues] {
        let command = Command::Receive { queue: "q".into(), max: 9, mode: ReceiveMode::Take };
        let mut reply = queues.apply(&command);
        let mut bodies = Vec::new();
        Queues::bodies(&reply, &mut bodies);
        assert_eq!(bodies[1].position, place);
        // First the reply as a session stores it, then as the client sees it.
        let mut bytes = Vec::new();
        Queues::write_reply(&reply, &mut bytes);
        assert_eq!(Queues::read_reply(&mut &bytes[..]).as_ref(), Ok(&reply));
        Queues::tell(&mut reply);
        let Reply::Received { deliveries, .. } = reply else { panic!("{reply:?}") };
        assert_eq!(deliveries[1].position, from, "the message keeps its position");
        let mut live = Vec::new();
        queues.feeder.machine.live_entries(&mut live);
        assert_eq!(live, []);
    }
}

/// Queues with a message in each state, some past the dedup window and some within it.
fn one_of_each() -> CheckedQueues {
    let mut queues = empty();
    queues.send_all("q", 1..2);
    queues.send_all("r", 2..3);
    queues.lease("r", 1, LEASE_MILLIS);
    queues.wait(WINDOW_MILLIS + 1);
    queues.send_all("q", 3..7);
    let held = queues.lease("q", 3, LEASE_MILLIS).0;
    queues.apply(&Command::Nack { queue: "q".into(), held: vec![held[0]], delay_millis: 3 });
    queues.apply(&Command::Acknowledge { queue: "q".into(), held: vec![held[1]] });
    let retention = Retention { max_bytes: Some(300), ..Retention::default() };
    queues.apply(&Command::Configure { queue: "q".into(), retention });
    queues
}

#[test]
fn the_snapshot_of_queues_is_pinned() {
    let queues = one_of_each();
    let id = |number: u8| [&[number][..], &[0; 15]].concat();
    let len = message("q", 1).encode().len() as u8;
    let expected = [
        &[4, 2, 0, 2][..], // version, last token, sends since the last entry, queues
        &[1, b'q', 1, 0, 0, 0, 251, 44, 1, 0, 0, 0], // one is gone, not dropped; a limit of bytes
        &[1, b'r', 0, 0, 0, 0, 0, 0, 0, 0],
        &[6],
        // A message older than the dedup window, stored in entry 1 of term 3 at 2 ms and delayed until 1,011 ms.
        &[0b1110_1011],
        &id(1),
        &[1, 3, 252, 0, 0, 2, 0, 46, len, 4, 252, 0, 0, 241, 3, 0],
        // A message older than the dedup window, stored in entry 2, in the second queue; its lease has ended.
        &[0b0101_1001],
        &id(2),
        &[1, 0, 252, 0, 0, 1, 0, 46, 1, 4],
        // Entry 5 stored four messages. The first has left its queue.
        &[0b0000_1100],
        &id(3),
        &[3, 0, 252, 0, 0, 235, 3, 46],
        // The second message of entry 5 is in the first queue, leased until 301 ms after that entry.
        &[0b1101_0110],
        &id(4),
        &[4 + len, 0, 4, 252, 0, 0, 45, 1, 2],
        // The last two messages of entry 5 are waiting.
        &[0b0000_0101],
        &id(5),
        &[4 + len],
        &[0b0000_0101],
        &id(6),
        &[4 + len],
    ];
    let expected = expected.concat();
    assert_eq!(queues.snapshot(), expected);
}

#[test]
fn the_snapshot_of_queues_with_ids_of_their_own_is_pinned() {
    let mut queues = empty();
    queues.send_all("q", 1..2);
    queues.agree_on(engine::agreement::LEVEL_LEFTOVER_REORDER_BUFFERS);
    queues.send_all("r", 1..2);
    let len = message("q", 1).encode().len() as u8;
    let id = [&[1][..], &[0; 15]].concat();
    let expected = [
        &[5, 200, 2, 0, 1, 2][..], // version, secret, since entry 2, last token, latest sends, queues
        &[1, b'q', 0, 0, 0, 0, 0, 0, 0, 0],
        &[1, b'r', 0, 0, 0, 0, 0, 0, 0, 0],
        &[2],
        // A message sent before ids were scoped per queue: its id is stored as is.
        &[0b0010_1101],
        &id,
        &[1, 3, 252, 0, 0, 2, 0, 46, len],
        // A message sent after ids were scoped per queue: its id is stored with the queue's mask applied.
        &[0b0001_1101],
        &[194, 172, 32, 141, 37, 252, 77, 150, 169, 53, 115, 195, 164, 249, 7, 225],
        &[2, 0, 252, 0, 0, 2, 0, 46, 1],
    ];
    assert_eq!(queues.snapshot(), expected.concat());
    assert_eq!(queues.restored().feeder.machine.digest(), queues.feeder.machine.digest());
}

#[test]
fn a_snapshot_from_before_the_agreement_gives_the_state_that_agrees_later() {
    let mut original = empty();
    original.send_all("q", 0..3);
    original.apply(&take("q", 1));
    let mut restored = original.restored();
    for queues in [&mut original, &mut restored] {
        queues.agree();
        queues.send_all("r", 0..3);
    }
    assert_eq!(original.snapshot(), restored.snapshot());
    // The first message was taken and its queue is unknown, so its id is a duplicate in every queue.
    assert_eq!(original.positions_after("r", None, 9).len(), 2);
}

#[test]
fn a_snapshot_that_is_cut_anywhere_is_refused() {
    let bytes = one_of_each().snapshot();
    for len in 0..bytes.len() {
        let error = Queues::new(&limits()).restore(&bytes[..len]).unwrap_err();
        assert!(matches!(error, RestoreError::Damaged { at, .. } if at <= len), "{len}: {error}");
    }
    let longer = [&bytes[..], &[0]].concat();
    assert!(Queues::new(&limits()).restore(&longer).is_err());
}

/// The encoding of a counter too large for any real cluster to reach.
const BEYOND: [u8; 9] = [253, 1, 0, 0, 0, 0, 0, 0, 64];

#[test]
fn every_contradiction_in_the_head_is_named() {
    let long = [&[4, 5, 0, 1, 251, 0, 1][..], &[b'q'; 256], &[0; 9]].concat();
    let refused: [(&[&[u8]], &str); 13] = [
        (&[&[5, 1], &BEYOND], "since when ids are of a queue"),
        (&[&[4], &BEYOND, &[0, 0, 0]], "the last token"),
        (&[&[4, 5], &BEYOND, &[0, 0]], "the latest sends"),
        (&[&[4, 5, 0, 1, 1, 255, 0, 0]], "a queue's name"),
        (&[&[4, 5, 0, 1, 0, 0, 0]], "a queue's name is empty or too long"),
        (&[&long], "a queue's name is empty or too long"),
        (
            &[&[4, 5, 0, 2, 1, b'q', 0, 0, 0, 0, 0, 0, 0, 0, 1, b'q', 0]],
            "queues are not sorted by name",
        ),
        (&[&[4, 5, 0, 1, 1, b'q'], &BEYOND, &[0]], "a queue's total"),
        (&[&[4, 5, 0, 1, 1, b'q', 3, 4]], "what a queue dropped"),
        (&[&[4, 5, 0, 1, 1, b'q', 3, 1, 3]], "a queue's dead letters"),
        (&[&[4, 5, 0, 1, 1, b'q', 3, 0, 0], &BEYOND], "a queue's limits"),
        (
            &[&[4, 5, 0, 1, 1, b'q', 3, 0, 0, 0, 0, 0, 1, 1, b'r', 0]],
            "a dead-letter queue is missing",
        ),
        (&[&[4, 5, 0, 0, 0, 0]], "unexpected trailing bytes"),
    ];
    for (parts, wrong) in refused {
        let error = Queues::new(&limits()).restore(&parts.concat()).unwrap_err();
        assert!(matches!(error, RestoreError::Damaged { what, .. } if what == wrong), "{error}");
    }
}

#[test]
fn every_contradiction_between_messages_is_named() {
    const GONE: u8 = 0;
    const AVAILABLE: u8 = 1;
    const LEASED: u8 = 2;
    const DELAYED: u8 = 3;
    const REMEMBERED: u8 = 4;
    const ENTRY: u8 = 8;
    const QUEUE: u8 = 16;
    const LEN: u8 = 32;
    const ATTEMPTS: u8 = 64;
    const HOLD: u8 = 128;
    const ENTRY_1: [u8; 4] = [1, 1, 1, 0];
    /// `ENTRY_1` followed by a length.
    const ENTRY_1_LEN: [u8; 5] = [1, 1, 1, 0, 9];
    let message = |flags: u8, id: u8, rest: &[u8]| [&[flags][..], &[id; 16], rest].concat();
    let first = message(AVAILABLE | REMEMBERED | ENTRY | LEN, 1, &ENTRY_1_LEN);
    let received = |flags: u8, hold: &[u8]| {
        let flags = flags | REMEMBERED | ENTRY | LEN | ATTEMPTS;
        message(flags, 1, &[&ENTRY_1_LEN, &[4][..], hold].concat())
    };
    // Encodes a second message of entry 1, whose attempts field marks it as a dead letter.
    let letter = |place: [u8; 2], rest: &[u8]| {
        message(AVAILABLE | REMEMBERED | ATTEMPTS, 2, &[&[9, 1][..], &place, rest].concat())
    };
    // Encodes a message whose attempts field marks its body as relocated.
    let moved = |place: &[u8]| {
        let flags = AVAILABLE | REMEMBERED | ENTRY | LEN | ATTEMPTS;
        message(flags, 1, &[&ENTRY_1_LEN, &[2][..], place].concat())
    };
    let not_placed = "a message's state is inconsistent with its delivery count or position";
    let refused = [
        (vec![message(AVAILABLE, 1, &[1])], "the first message has no entry"),
        (vec![message(AVAILABLE | ENTRY, 1, &[0, 1, 1, 0])], "entries are not in log order"),
        (vec![message(AVAILABLE | ENTRY, 1, &BEYOND)], "an entry's index"),
        (
            vec![first.clone(), message(AVAILABLE | REMEMBERED, 2, &[0])],
            "messages of an entry are not in their order",
        ),
        (
            vec![first.clone(), message(AVAILABLE, 2, &[1])],
            "remembered ids do not expire in log order",
        ),
        (vec![first.clone(), message(AVAILABLE | REMEMBERED, 1, &[9])], "duplicate message id"),
        (
            vec![first.clone(), message(AVAILABLE | REMEMBERED, 2, &[8])],
            "messages of an entry overlap",
        ),
        (vec![message(AVAILABLE | ENTRY, 1, &ENTRY_1)], "a message is empty"),
        (vec![moved(&[0, 1])], "a compacted message body has an invalid location"),
        (vec![moved(&BEYOND)], "a moved body's index"),
        (
            vec![message(GONE | ENTRY, 1, &ENTRY_1)],
            "a removed message is stored outside the deduplication window",
        ),
        (
            vec![message(GONE | REMEMBERED | ENTRY | LEN, 1, &[&ENTRY_1[..], &[1]].concat())],
            "a removed message has unexpected fields",
        ),
        (
            vec![message(AVAILABLE | ENTRY | QUEUE, 1, &[&ENTRY_1[..], &[1]].concat())],
            "a message is in no queue",
        ),
        (vec![message(LEASED | ENTRY | LEN, 1, &ENTRY_1_LEN)], not_placed),
        (vec![first.clone(), message(AVAILABLE | REMEMBERED | ATTEMPTS, 2, &[9, 4])], not_placed),
        (
            vec![first.clone(), letter([0, 9], &[1, 1])],
            "a dead letter's position precedes its send",
        ),
        (vec![first.clone(), letter([0, 10], &BEYOND)], "a dead letter's timestamp"),
        (
            vec![first, letter([0, 18], &[1, 1]), message(AVAILABLE | REMEMBERED, 3, &[9])],
            not_placed,
        ),
        (vec![received(LEASED | HOLD, &[1, 0])], "a lease has no token"),
        (vec![received(LEASED, &[])], "a lease has no token"),
        (vec![received(LEASED | HOLD, &[1, 6])], "a lease's token"),
        (vec![received(DELAYED | HOLD, &[1, 5])], "a delay has a token"),
        (vec![received(AVAILABLE | HOLD, &[1, 0])], "an available message has a lease or delay"),
    ];
    let head = |count| [4, 5, 0, 1, 1, b'q', 0, 0, 0, 0, 0, 0, 0, 0, count];
    for (messages, wrong) in refused {
        let bytes = [&head(messages.len() as u8)[..], &messages.concat()].concat();
        let error = Queues::new(&limits()).restore(&bytes).unwrap_err();
        assert!(matches!(error, RestoreError::Damaged { what, .. } if what == wrong), "{error}");
    }
    let sound = [&head(1)[..], &received(LEASED | HOLD, &[1, 5])].concat();
    assert_eq!(Queues::new(&limits()).restore(&sound), Ok(()));
}

#[test]
fn a_snapshot_of_a_newer_build_is_refused_as_such() {
    let mut bytes = one_of_each().snapshot();
    bytes[0] = 11;
    let error = Queues::new(&limits()).restore(&bytes).unwrap_err();
    assert_eq!(error, RestoreError::Version { version: bytes[0] });
    assert!(error.to_string().ends_with("upgrade this node"), "{error}");
}

#[test]
fn a_lie_about_a_length_takes_no_memory() {
    let max = [253, 255, 255, 255, 255, 255, 255, 255, 127];
    for bytes in [
        [&[4, 0, 0][..], &max].concat(),
        [&[4, 0, 0, 252, 255, 255, 255, 255][..]].concat(),
        [&[4, 0, 0, 1][..], &max].concat(),
        [&[4, 0, 0, 0, 252, 254, 255, 255, 255][..]].concat(),
    ] {
        assert!(Queues::new(&limits()).restore(&bytes).is_err());
    }
}

#[test]
fn a_waiting_message_takes_about_twenty_bytes() {
    let mut queues = empty();
    for first in (0..6_400).step_by(64) {
        queues.send_all("q", first..first + 64);
    }
    let bytes = queues.snapshot().len();
    assert!(bytes < 6_400 * 19, "{bytes} bytes for 6,400 messages");
}

#[test]
fn remembered_replies_come_back_as_they_were() {
    let mut queues = one_of_each();
    let position = Position { index: LogIndex(1), offset: 46 };
    let commands = [
        Command::Send { messages: vec![message("q", 50)] },
        Command::Send { messages: (50..53).map(|number| message("q", number)).collect() },
        Command::Receive { queue: "q".into(), max: 9, mode: ReceiveMode::Lease { millis: 5 } },
        Command::Extend {
            queue: "q".into(),
            held: vec![LeaseRef { position, token: LeaseToken(1) }],
            lease_millis: 9,
        },
        Command::Delete { queue: "q".into(), ids: vec![message("q", 50).id] },
        Command::Purge { queue: "q".into() },
        Command::Receive { queue: String::new(), max: 1, mode: ReceiveMode::Take },
    ];
    let replies: Vec<Reply> = commands.iter().map(|command| queues.apply(command)).collect();
    let mut bytes = Vec::new();
    replies.iter().for_each(|reply| Queues::write_reply(reply, &mut bytes));
    let mut rest = &bytes[..];
    for reply in &replies {
        assert_eq!(Queues::read_reply(&mut rest).as_ref(), Ok(reply));
    }
    assert!(rest.is_empty());
    assert!(Queues::read_reply(&mut &bytes[..1]).is_err());
    let mut bodies: Vec<BodyRef> = Vec::new();
    Queues::bodies(&replies[2], &mut bodies);
    assert!(!bodies.is_empty(), "the delivery is a reply with bodies");
}
