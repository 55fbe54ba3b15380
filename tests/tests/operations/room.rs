//! What evicts, what waits for room, and what keeps a queue in use. Each test also shows the loss at level 9.

use super::*;
use engine::limits::bound::lowered::LoweredBoundsGuard;
use engine::limits::usage::Pool;
use queues::{Message, Overflow, Put, SeekTo, Transaction};
use std::time::Duration;

const DAY: u64 = 86_400_000;

fn at_levels_9_and_10<T>(run: impl Fn(u16) -> T) -> [T; 2] {
    [9, 10].map(run)
}

fn limited(level: u16, max: u64) -> Subject {
    Subject::at(level, |it| it.retention.max_messages = Some(max))
}

fn large(queue: &str) -> Message {
    Message { body: vec![0; 2_000], ..message(queue, 999) }
}

impl Subject {
    /// Settles the next message of `q` together with a send.
    fn pass_on(&mut self, how: Settlement, output: Message) -> Outcome {
        let mut transaction = Transaction::default();
        transaction.settle = vec![("q".into(), self.receive(1).1[0], how)];
        transaction.put = vec![Put::send(output, plain())];
        self.submit(|out| transaction.encode_into(out))
    }

    fn schedule_many(&mut self, queue: &str, count: u64) {
        self.act(
            queue,
            Action::Send(
                (0..count).map(|it| (message(queue, 1_000 + it), plain().delayed(DAY))).collect(),
            ),
        );
    }
}

#[test]
fn due_and_requeued_messages_evict_nothing() {
    let held = at_levels_9_and_10(|level| {
        let mut it = limited(level, 10);
        it.send_each(vec![plain(); 8]);
        it.receive(8);
        it.send_each(vec![plain(); 10]);
        it.schedule_many("q", 40);
        [it.held_after(LEASE, "q"), it.held_after(DAY, "q")]
    });
    assert_eq!(held, [[50, 10], [58, 58]]);
}

#[test]
fn delayed_sends_do_not_grow_a_limited_queue_without_bound() {
    let mut it = limited(10, 3);
    it.send_each(vec![plain().delayed(1); 30]);
    assert_eq!(it.held_after(1, "q"), 4);
}

#[test]
fn dead_letters_wait_at_a_size_limit() {
    let total = at_levels_9_and_10(|level| {
        let mut it = Subject::at(level, |it| {
            (it.retention.max_age_millis, it.expired_to) = (Some(LEASE), Some("old".into()))
        });
        it.act("old", Action::Create(settings(|it| it.retention.max_messages = Some(10))));
        it.queues.send_all("q", 0..100);
        it.rounds("old")
    });
    assert_eq!(total, [vec![10], vec![10; 10]]);
}

#[test]
fn a_message_that_is_too_large_harms_no_other() {
    let results = at_levels_9_and_10(|level| {
        let mut it = Subject::at(level, |it| {
            (it.retention.max_deliveries, it.retention.dead_letter) =
                (Some(9), Some("small".into()))
        });
        it.act("small", Action::Update(settings(|it| it.retention.max_bytes = Some(1_000))));
        it.queues.send_all("small", 0..5);
        it.send(plain());
        let outcome = it.pass_on(Settlement::Acknowledge, large("small"));
        it.act("small", Action::Send(vec![(large("small"), plain())]));
        it.act("q", Action::Send(vec![(large("q"), plain())]));
        let held = it.queues.lease("q", 1, LEASE).0[0];
        it.settle(held, Settlement::Reject);
        (
            outcome == Outcome::PutRefused { ordinal: 0, refusal: Refusal::NoRoom },
            it.held_after(1, "small"),
        )
    });
    assert_eq!(results, [(false, 0), (true, 6)]);
}

#[test]
fn expired_copies_of_a_replay_evict_no_live_ones() {
    let total = at_levels_9_and_10(|level| {
        let mut it = limited(level, 5);
        it.retain(100);
        it.publish(0..20, &plain());
        it.subscribe("q", SeekTo::Start);
        it.publish(20..30, &plain().ttl(Duration::from_secs(1)));
        it.rounds("q").iter().sum::<u64>()
    });
    assert!(total[0] < 20 && total[1] == 20, "{total:?}");
}

#[test]
fn a_redrive_and_a_replay_do_not_wait_for_dated_messages() {
    let available = at_levels_9_and_10(|level| {
        let mut it = Subject::with_dead_letters_at(level, 1);
        it.act("q", Action::Update(settings(|it| it.retention.max_messages = Some(10))));
        it.schedule_many("q", 10);
        it.redrive(None, None);
        it.retain(100);
        it.publish(0..3, &plain());
        it.subscribe("q", SeekTo::Start);
        it.queues.wait(2_000);
        it.queues.info("q").available
    });
    assert_eq!(available, [0, 4]);
}

#[test]
fn a_redrive_proceeds_when_both_queues_are_at_their_quotas() {
    let moved = at_levels_9_and_10(|level| {
        let mut it = Subject::with_dead_letters_at(level, 3);
        let mut own = it.describe("q").expect("the queue").settings;
        own.share_bytes = Some(2_400);
        it.act("q", Action::Update(own.into()));
        it.act("dead", Action::Update(settings(|it| it.share_bytes = Some(2_400))));
        it.send_each(vec![plain(); 3]);
        it.receive(3);
        it.queues.wait(LEASE);
        it.redrive(None, None);
        it.progress_after(1).1
    });
    assert_eq!(moved, [0, 1]);
}

#[test]
fn a_redrive_does_not_wait_for_dead_letters_that_wait_for_it() {
    for copy_delay_millis in [0, 500] {
        let mut it = Subject::with_dead_letters_at(10, 1);
        let mut own = it.describe("q").expect("the queue").settings;
        (own.retention.max_messages, own.copy_delay_millis) = (Some(3), copy_delay_millis);
        it.act("q", Action::Update(own.into()));
        it.act("dead", Action::Update(settings(|it| it.retention.max_messages = Some(1))));
        it.send_each(vec![plain(); 3]);
        it.receive(3);
        it.queues.wait(LEASE);
        assert_eq!(it.queues.info("q").delayed, 3);
        it.redrive(None, None);
        assert_eq!(it.progress_after(1).1, 1, "with a copy delay of {copy_delay_millis} ms");
    }
}

#[test]
fn dated_messages_block_neither_transactions_nor_receives_in_a_full_cluster() {
    let _bounds = LoweredBoundsGuard::new([("STATE_BYTES_MAX", 1 << 20)]);
    let is_full = at_levels_9_and_10(|level| {
        let mut it = Subject::at(level, |_| ());
        it.send(plain());
        it.schedule_many("mail", 300);
        it.queues.send("mail", 0);
        (0..3).for_each(|at| it.queues.send_all("other", at * 4_000..(at + 1) * 4_000));
        let mut transaction = Transaction::default();
        transaction.settle = vec![("q".into(), it.receive(1).1[0], Settlement::Acknowledge)];
        transaction.put = [1, 2].map(|it| Put::send(message("mail", it), plain())).into();
        let commit = it.submit(|out| transaction.encode_into(out));
        it.queues.lease("other", 4_000, LEASE);
        let receive =
            it.act("mail", Action::Receive { max: 1, mode: ReceiveMode::Lease { millis: LEASE } });
        [commit, receive].map(|it| matches!(it, Outcome::Full(_)))
    });
    assert_eq!(is_full, [[true; 2], [false; 2]]);
}

#[test]
fn an_idle_timeout_spares_destinations_and_dated_messages() {
    let kept = at_levels_9_and_10(|level| {
        let mut it = Subject::with_dead_letters_at(level, 20);
        let names = ["dead", "target", "dated", "idle"];
        for name in names {
            it.act(name, Action::Create(Box::default()));
            it.act(name, Action::Update(settings(|it| it.abandon_after_millis = Some(3_000))));
        }
        it.schedule_many("dated", 1);
        it.redrive(Some("target"), Some(3));
        (0..4).for_each(|_| it.queues.wait(1_000));
        names.map(|name| it.describe(name).is_some())
    });
    assert_eq!(kept, [[false; 4], [true, true, true, false]]);
}

#[test]
fn a_result_that_nobody_could_receive_is_refused() {
    let refusals = at_levels_9_and_10(|level| {
        let mut it = Subject::at(level, |it| it.copy_delay_millis = 4_000);
        it.subscribe("q", SeekTo::Now);
        it.send(plain());
        [
            it.pass_on(Settlement::Reject, message("q", 0)),
            it.publish(0..1, &plain().ttl(Duration::from_secs(2))),
        ]
        .map(|it| if let Outcome::PutRefused { refusal, .. } = it { Some(refusal) } else { None })
    });
    assert_eq!(
        refusals,
        [[None; 2], [Some(Refusal::DuplicateOfInput), Some(Refusal::ExpiresBeforeDue)]]
    );
}

#[test]
fn a_size_limit_can_reject_sends_and_publishes_but_no_retry() {
    let mut it =
        Subject::with(|it| (it.retention.max_messages, it.overflow) = (Some(2), Overflow::Reject));
    it.subscribe("q", SeekTo::Now);
    it.send_each(vec![plain(); 2]);
    let held = it.receive(1).1[0];
    for outcome in [it.offer("q", 5, plain()), it.publish(0..1, &plain())] {
        assert!(
            matches!(&outcome, Outcome::Full(it) if it.usage.pool == Pool::QueueMessages),
            "{outcome:?}"
        );
    }
    assert!(!it.stores("q", 1, plain()));
    it.acknowledge(held);
    it.queues.send_all("q", 5..8);
    assert_eq!((it.held_after(1, "q"), it.queues.info("q").dropped_total), (4, 0));
}
