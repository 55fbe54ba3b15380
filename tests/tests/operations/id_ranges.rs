//! Sequence ids are deduplicated exactly like others, and cost memory by the batch.

use engine::agreement::LEVEL_DELIVERY_CONTRACT;
use engine::ids::MessageId;
use engine::limits::Limits;
use engine::limits::usage::{Pool, Usage, weight};
use engine::state_machine::StateMachine;
use engine::state_machine::unstable::Capabilities;
use proptest::prelude::*;
use queues::sequence_id::SequenceId;
use queues::{Command, Message, Queues, Reply, Sent};
use tests::queues::{CheckedQueues, message};

const WINDOW_MILLIS: u64 = 1_000;

fn queues() -> CheckedQueues {
    let mut queues =
        CheckedQueues::new(Limits { dedup_window_millis: WINDOW_MILLIS, ..Limits::default() });
    queues.agree();
    queues
}

/// Messages with these body sizes, and consecutive ids of the sequence `number` from its step `first` on. The ordinals
/// wrap around after two steps.
pub(super) fn batch(
    queue: &str,
    (number, first): (u64, usize),
    sizes: impl IntoIterator<Item = usize>,
) -> Vec<Message> {
    let start =
        SequenceId::from_random(MessageId((u128::from(number) << 80 | 4_094).to_be_bytes()));
    let each = (first..).zip(sizes).map(|(steps, size)| Message {
        id: start.plus(steps).encode(),
        body: vec![0; size],
        ..message(queue, 0)
    });
    each.collect()
}

fn send(queues: &mut CheckedQueues, messages: &[Message]) -> Vec<Sent> {
    match queues.apply(&Command::Send { messages: messages.to_vec() }) {
        Reply::SentOne(sent) => vec![sent],
        Reply::SentMany(sent) => sent,
        other => panic!("{other:?}"),
    }
}

fn purge(queues: &mut CheckedQueues) {
    queues.apply(&Command::Purge { queue: "q".into() });
}

fn used(queues: &CheckedQueues, pool: Pool) -> u64 {
    let mut usage = Usage::default();
    queues.feeder.machine.usage(0, &mut usage);
    usage.pool(pool).expect("the pool exists").used
}

/// The ids and the bytes of state that remain after these batches have been sent and purged.
fn cost(mut queues: CheckedQueues, batches: &[Vec<Message>]) -> (u64, u64) {
    batches.iter().for_each(|it| drop(send(&mut queues, it)));
    purge(&mut queues);
    (used(&queues, Pool::Ids), used(&queues, Pool::State) - weight::QUEUE_OVERHEAD_BYTES - 1)
}

#[test]
fn a_batch_costs_one_range_and_two_bytes_an_id_if_its_sizes_differ() {
    assert_eq!(cost(queues(), &[batch("q", (1, 0), [100; 4_096])]), (1, 80));
    assert_eq!(cost(queues(), &[batch("q", (1, 0), 0..1_001)]), (1, 80 + 48 + 2_000));
    assert_eq!(cost(queues(), &[batch("q", (1, 0), [70_000; 5])]), (1, 80));
    assert_eq!(cost(queues(), &[batch("q", (1, 0), [1, 1, 70_000, 1, 1])]), (2, 160));
}

#[test]
fn a_sequence_has_a_bounded_number_of_ranges() {
    let pairs = Vec::from_iter((0..20).map(|at| batch("q", (1, 2 * at), [1; 2])));
    assert_eq!(cost(queues(), &pairs), (16 + 8, 16 * 80 + 8 * 40));
}

#[test]
fn below_level_10_each_id_is_kept_on_its_own() {
    let mut queues = CheckedQueues::new(Limits::default());
    queues.agree_on(LEVEL_DELIVERY_CONTRACT);
    assert_eq!(cost(queues, &[batch("q", (1, 0), [1; 10])]), (10, 400));
}

#[test]
fn an_id_is_known_in_its_own_queue_for_the_window_and_while_its_message_waits() {
    let mut queues = queues();
    let [gone, waiting] = ["q", "other"].map(|queue| batch(queue, (1, 0), [1; 3]));
    assert!(!send(&mut queues, &waiting)[0].duplicate);
    let first = send(&mut queues, &gone);
    assert!(!first[0].duplicate);
    purge(&mut queues);
    queues.wait(WINDOW_MILLIS - 2);
    assert_eq!(send(&mut queues, &gone[2..]), [Sent { duplicate: true, ..first[2] }]);
    queues.wait(1);
    assert_eq!(used(&queues, Pool::Ids), 0);
    assert!(!send(&mut queues, &gone)[0].duplicate);
    assert!(send(&mut queues, &waiting)[0].duplicate);
}

#[test]
fn a_snapshot_with_a_corrupt_range_is_refused_or_consistent() {
    let mut queues = queues();
    send(&mut queues, &batch("q", (1, 0), [1, 2, 3]));
    send(&mut queues, &batch("q", (1, 3), [1; 3]));
    purge(&mut queues);
    let (intact, mut refused) = (queues.snapshot(), 0);
    for (at, bit) in (intact.len() - 80..intact.len()).flat_map(|at| (0..8).map(move |it| (at, it)))
    {
        let (mut bytes, mut restored) = (intact.clone(), queues.restored());
        bytes[at] ^= 1 << bit;
        let mut machine = Queues::new(&Limits::default());
        if machine.restore(&bytes).is_err() {
            refused += 1;
            continue;
        }
        machine.check_invariants();
        restored.feeder.machine = machine;
        restored.apply(&Command::Send { messages: batch("q", (1, 0), [1; 8]) });
    }
    assert!(refused > 100, "{refused}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tests::runs(64)))]

    #[test]
    fn a_retry_gets_its_first_receipt_after_a_purge_and_a_restore(
        batches in prop::collection::vec(
            prop::collection::vec((0..2_u64, prop_oneof![8 => Just(7), 4 => 0..300_usize, 1 => Just(66_000)]), 1..30),
            1..25,
        ),
    ) {
        let (mut queues, mut steps, mut sent) = (queues(), [0; 2], Vec::new());
        for sizes in batches {
            let messages = Vec::from_iter(sizes.into_iter().flat_map(|(sequence, size)| {
                steps[sequence as usize] += 1;
                batch("q", (sequence, steps[sequence as usize]), [size])
            }));
            sent.push((send(&mut queues, &messages), messages));
        }
        purge(&mut queues);
        let mut restored = queues.restored();
        prop_assert_eq!(restored.feeder.machine.digest(), queues.feeder.machine.digest());
        for (first, messages) in sent {
            prop_assert!(first.iter().all(|it| !it.duplicate));
            let expected = Vec::from_iter(first.into_iter().map(|it| Sent { duplicate: true, ..it }));
            prop_assert_eq!(send(&mut restored, &messages), expected);
        }
    }
}
