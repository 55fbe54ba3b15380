//! Transient message ids, which no client resends, are not kept for deduplication after their messages are removed,
//! even when mixed with ordinary ids.

use super::id_ranges::batch;
use engine::agreement::LEVEL_OPERATIONS;
use engine::limits::Limits;
use engine::limits::bound::lowered::LoweredBoundsGuard;
use engine::limits::usage::{Pool, Usage};
use engine::state_machine::unstable::Capabilities;
use engine::state_machine::{BodyChanges, StateMachine};
use proptest::prelude::*;
use queues::{Command, Invalid, ReceiveMode, Reply, Retention};
use std::collections::BTreeSet;
use std::ops::Range;
use tests::queues::{CheckedQueues, message};

fn encode_transient(queue: &str, numbers: Range<u64>) -> Vec<u8> {
    let mut bytes = Vec::new();
    Command::encode_send_with_transient_ids(
        &Vec::from_iter(numbers.map(|it| message(queue, it))),
        &mut bytes,
    );
    bytes
}

fn send_transient(queues: &mut CheckedQueues, queue: &str, numbers: Range<u64>) -> Reply {
    queues.wait(1);
    queues.feeder.apply(&encode_transient(queue, numbers))
}

fn take(queue: &str, max: u32) -> Command {
    Command::Receive { queue: queue.into(), max, mode: ReceiveMode::Take }
}

#[test]
fn a_transient_id_counts_while_its_message_waits_and_takes_no_room_afterwards() {
    let _lowered = LoweredBoundsGuard::new([("REMEMBERED_IDS_MAX", 1)]);
    let mut queues = CheckedQueues::new(Limits::default());
    queues.agree_on(LEVEL_OPERATIONS);
    assert_eq!(send_transient(&mut queues, "q", 0..1), Reply::Invalid(Invalid::Undecodable));
    queues.agree();
    queues.send("q", 9);
    send_transient(&mut queues, "q", 0..3);
    assert!(queues.send("q", 1).duplicate);
    queues.apply(&take("q", 9));
    let mut usage = Usage::default();
    queues.feeder.machine.usage(0, &mut usage);
    assert_eq!(usage.pool(Pool::Ids).map(|it| it.used), Some(1));
    let again = send_transient(&mut queues, "q", 1..2);
    assert!(matches!(again, Reply::SentOne(sent) if !sent.duplicate), "{again:?}");
}

/// Applies step number `at` of a random history: `kind` selects the action, and `count` the number of messages.
fn step(queues: &mut CheckedQueues, at: u64, (kind, queue, count): (u8, usize, u32)) {
    let (queue, numbers) = (["a", "b", "dead"][queue], at * 1_000..at * 1_000 + u64::from(count));
    match kind {
        0..3 => drop(send_transient(queues, queue, numbers)),
        4 | 5 => {
            let sizes = (0..count as usize).map(|it| it * usize::from(kind == 5));
            drop(queues.apply(&Command::Send { messages: batch(queue, (at, 0), sizes) }));
        }
        3 | 6 => queues.send_all(queue, numbers),
        7 => drop(queues.apply(&take(queue, count))),
        8 => drop(queues.lease(queue, count, 2)),
        9 => drop(queues.apply(&Command::Purge { queue: queue.into() })),
        _ => queues.wait(10),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tests::runs(64)))]

    #[test]
    fn an_entry_is_reported_live_while_it_has_a_message_however_often_it_is_emptied(
        steps in prop::collection::vec((0..7_u8, 1..3_u32), 1..60),
    ) {
        let mut queues = CheckedQueues::new(Limits::default());
        queues.agree();
        queues.wait(1);
        let mut reported = BTreeSet::new();
        for (at, (kind, count)) in (0..).zip(steps.into_iter().chain([(6, 0)])) {
            let numbers = at * 10..at * 10 + u64::from(count);
            let send = Command::Send { messages: numbers.clone().map(|it| message("q", it)).collect() };
            match kind {
                0..2 => drop(queues.feeder.apply(&encode_transient("q", numbers))),
                2 => drop(queues.feeder.apply(&queues::fixtures::encode(&send))),
                3..5 => drop(queues.feeder.apply(&queues::fixtures::encode(&take("q", 2 * count)))),
                5 => queues.wait(1),
                _ => {
                    let (mut changes, mut live) = (BodyChanges::default(), Vec::new());
                    queues.feeder.machine.take_body_changes(&mut changes);
                    reported.extend(changes.begun);
                    changes.ended.iter().for_each(|index| _ = reported.remove(index));
                    queues.feeder.machine.live_entries(&mut live);
                    prop_assert_eq!(Vec::from_iter(reported.iter().copied()), live);
                }
            }
        }
    }

    #[test]
    fn any_mix_of_ids_survives_a_snapshot_that_is_written_while_the_queues_change(
        steps in prop::collection::vec((0..11_u8, 0..3_usize, prop_oneof![1..4_u32, 1..400_u32]), 1..40),
        piece in 1..2_000_usize,
    ) {
        let mut queues = CheckedQueues::new(Limits { dedup_window_millis: 25, ..Limits::default() });
        queues.agree();
        let dead_letter = Some("dead".into());
        queues.set("a", Retention { max_deliveries: Some(1), dead_letter, ..Retention::default() });
        (0..).zip(&steps).for_each(|(at, it)| step(&mut queues, at, *it));
        let (whole, restored) = (queues.snapshot(), queues.restored());
        prop_assert_eq!(restored.feeder.machine.digest(), queues.feeder.machine.digest());
        prop_assert_eq!(&restored.snapshot(), &whole);

        while !queues.feeder.machine.is_tidy() {
            queues.feeder.machine.tidy();
        }
        queues.feeder.machine.begin_snapshot();
        let (mut pieces, mut later) = (Vec::new(), (100..).zip(&steps));
        while !queues.feeder.machine.snapshot_piece(piece, &mut pieces) {
            later.next().into_iter().for_each(|(at, it)| step(&mut queues, at, *it));
        }
        prop_assert_eq!(pieces, whole);
    }
}
