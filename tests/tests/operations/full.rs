//! A full cluster and a full queue: which operations are refused, which still work, and that nothing is evicted early
//! to make room.

use super::{Subject, encoded, plain, settings};
use engine::agreement::{LEVEL_IDEMPOTENT_CALLS, LEVEL_OPERATIONS};
use engine::limits::bound::lowered::LoweredBoundsGuard;
use engine::limits::usage::{LimitReached, Pool, QueueUsage, Usage, weight};
use engine::limits::{DEDUP_WINDOW_MILLIS_DEFAULT, RECEIVE_RETRY_WINDOW_MILLIS};
use engine::state_machine::StateMachine;
use engine::state_machine::unstable::Capabilities;
use queues::{
    Action, CallId, CallOptions, Command, Invalid, Operation, Outcome, QueueSettings, ReceiveMode,
    Refusal, Reply, Retention, SendOptions, Settled, Settlement,
};
use tests::queues::message;

const DAY: u64 = 86_400_000;
const TAKE: Action = Action::Receive { max: 9, mode: ReceiveMode::Take };
/// The bytes that the empty queue `q` counts towards the limit on the state's size.
const EMPTY: u64 = weight::QUEUE_OVERHEAD_BYTES + 1;

fn keyed(key: impl ToString) -> SendOptions {
    plain().keyed(key.to_string(), DAY)
}

fn full(outcome: Outcome) -> LimitReached {
    let Outcome::Full(full) = outcome else { panic!("{outcome:?} is no refusal") };
    *full
}

fn once(id: u8, action: Action) -> Operation {
    let mut options = CallOptions::default();
    options.once = Some(CallId([id; 16]));
    Operation::new("q", action).with(options)
}

impl Subject {
    pub(super) fn offer(&mut self, queue: &str, number: u64, options: SendOptions) -> Outcome {
        self.act(queue, Action::Send(vec![(message(queue, number), options)]))
    }

    /// Sends the message; returns whether it was stored rather than dropped as a duplicate.
    pub(super) fn stores(&mut self, queue: &str, number: u64, options: SendOptions) -> bool {
        let outcome = self.offer(queue, number, options);
        let Outcome::Sent(sent) = outcome else { panic!("{outcome:?}") };
        !sent[0].sent.duplicate
    }

    fn used(&self, pool: Pool) -> u64 {
        let mut usage = Usage::default();
        self.queues.feeder.machine.usage(0, &mut usage);
        usage.pool(pool).expect("the queues have this pool").used
    }
}

#[test]
fn everything_that_takes_memory_counts() {
    let mut it = Subject::with(|_| ());
    let mut before = it.used(Pool::State);
    let mut grown = |it: &Subject| {
        let now = it.used(Pool::State);
        now.cast_signed() - std::mem::replace(&mut before, now).cast_signed()
    };
    let [message, hold] =
        [weight::MESSAGE_BYTES, weight::LEASE_OR_DELAY_BYTES].map(u64::cast_signed);
    it.send(keyed("k"));
    let key = weight::DEDUP_KEY_BYTES + weight::DEDUP_KEY_TEXT_OVERHEAD_BYTES + 1;
    assert_eq!(grown(&it), message + key.cast_signed());
    let (_, held, _) = it.receive(1);
    assert_eq!(grown(&it), hold);
    it.act("q", Action::Settle(vec![(held[0], Settlement::Release { delay_millis: 0 })]));
    assert_eq!(grown(&it), 0, "a message that has come back is as heavy");
    it.act("q", TAKE);
    assert_eq!(grown(&it), weight::DEDUP_ID_BYTES.cast_signed() - message - hold);
    it.send(plain().delayed(DAY));
    assert_eq!(grown(&it), message + hold);
    let tagged = |it: &mut QueueSettings| _ = it.tags.insert("ab".into(), "c".into());
    it.perform(&once(1, Action::Update(settings(tagged))));
    assert_eq!(
        grown(&it),
        (weight::LABEL_OVERHEAD_BYTES + 3 + weight::CALL_RECORD_BYTES).cast_signed()
    );
    it.act("g", Action::Create(settings(|it| it.grouped = true)));
    it.offer("g", 1, plain());
    assert_eq!(grown(&it), (EMPTY + weight::GROUPED_MESSAGE_EXTRA_BYTES).cast_signed() + message);
}

#[test]
fn a_full_cluster_refuses_what_grows_and_goes_on_with_the_rest() {
    let _lowered =
        LoweredBoundsGuard::new([("STATE_BYTES_MAX", 2 * EMPTY + 5 * weight::MESSAGE_BYTES)]);
    let mut it = Subject::with(|_| ());
    assert!(it.stores("z", 0, plain()));
    it.send_each(vec![plain(); 4]);
    let refusal = full(it.offer("z", 1, plain()));
    assert_eq!(refusal.usage.pool, Pool::State);
    assert_eq!(refusal.queue, Some(QueueUsage::new("q", EMPTY + 4 * weight::MESSAGE_BYTES)));
    let is_refused = |reply| matches!(Outcome::of(&reply), Some(Outcome::Full(_)));
    assert!(is_refused(it.queues.apply(&Command::Send { messages: vec![message("new", 1)] })));
    assert!(is_refused(it.queues.set("new", Retention::default())));
    full(it.act("new", Action::Create(Box::default())));
    full(it.act("q", Action::Update(settings(|it| _ = it.tags.insert("a".into(), "b".into())))));
    assert_eq!(it.queues.feeder.machine.queue_count(), 2);

    let repeated = it.queues.send("q", 3);
    assert!(repeated.duplicate && repeated.receipt == it.sent[3].sent.receipt);
    let limited =
        settings(|it| (it.retention.max_messages, it.share_bytes) = (Some(9), Some(1 << 20)));
    assert_eq!(it.act("z", Action::Update(limited)), Outcome::Done);
    let (_, held, _) = it.receive(1);
    let acknowledge = Action::Settle(vec![(held[0], Settlement::Acknowledge)]);
    assert_eq!(it.act("q", acknowledge), Outcome::Settled(vec![Settled::Done]));
    assert_eq!(it.act("q", Action::Purge), Outcome::Removed(3));
    assert!(it.stores("z", 1, plain()));
}

#[test]
fn nothing_is_refused_below_the_level() {
    let _lowered = LoweredBoundsGuard::new([("STATE_BYTES_MAX", 1), ("KEYS_MAX", 1)]);
    let mut it = Subject::at(LEVEL_OPERATIONS, |_| ());
    it.send_each([keyed("a"), keyed("b")]);
    let share = Operation::new("q", Action::Update(settings(|it| it.share_bytes = Some(9))));
    assert_eq!(it.reply(&share), Reply::Invalid(Invalid::Undecodable));
    it.level = LEVEL_IDEMPOTENT_CALLS;
    full(it.offer("q", 9, keyed("c")));
    assert!(!it.stores("q", 9, keyed("a")), "a key from before the level still counts");
}

#[test]
fn a_share_refuses_sends_to_its_queue_alone_and_drops_nothing() {
    let mut it = Subject::with(|it| it.share_bytes = Some(EMPTY + 2 * weight::MESSAGE_BYTES));
    it.send_each([plain(), plain()]);
    let refusal = full(it.offer("q", 7, plain()));
    assert_eq!(
        refusal.to_string(),
        "queue `q` is full: it has 2241 of 2241 bytes of its memory quota"
    );
    assert_eq!((it.queues.info("q").available, it.queues.info("q").dropped_total), (2, 0));
    assert!(it.stores("other", 7, plain()));

    // An update from an older client, which does not know the setting, leaves the queue's size quota (its share)
    // unchanged.
    it.act("q", Action::Update(Box::default()));
    full(it.offer("q", 7, plain()));
    let mut options = CallOptions::default();
    options.resets = 1;
    it.perform(&Operation::new("q", Action::Update(Box::default())).with(options));
    assert!(it.stores("q", 7, plain()));
    let none = Operation::new("q", Action::Update(settings(|it| it.share_bytes = Some(0))));
    assert_eq!(it.reply(&none), Reply::Invalid(Invalid::Retention));
    assert_eq!(Operation::decode(&encoded(&none)), Ok(none));
}

#[test]
fn one_queues_keys_neither_end_nor_keep_out_those_of_another() {
    let _lowered = LoweredBoundsGuard::new([("KEYS_MAX", 16)]);
    let mut it = Subject::with(|_| ());
    it.send_each((0..14).map(keyed));
    assert_eq!(full(it.offer("q", 99, keyed(14))).usage.pool, Pool::QueueKeys);
    assert!(it.stores("q", 99, plain()));
    let mut short = |number, key: &str| it.stores("fifo", number, plain().keyed(key, 1_000));
    assert_eq!([short(1, "a"), short(2, "b"), short(3, "a")], [true, true, false]);
    assert_eq!(full(it.offer("fifo", 4, keyed("c"))).usage.pool, Pool::Keys);
    assert!((0..14).all(|key| !it.stores("q", 100 + key, keyed(key))));
}

#[test]
fn purging_or_deleting_a_queue_frees_its_keys_a_ration_an_entry_without_traffic() {
    let _lowered = LoweredBoundsGuard::new([("FORGOTTEN_PER_ENTRY_MAX", 2)]);
    for (action, is_bounded) in
        [(Action::Purge, false), (Action::Purge, true), (Action::Delete, false)]
    {
        let mut it = Subject::with(|_| ());
        it.offer("other", 0, keyed("kept"));
        it.send_each((0..6).map(keyed));
        let mut options = CallOptions::default();
        options.as_of = is_bounded.then_some(it.queues.feeder.context.index);
        it.perform(&Operation::new("q", action).with(options));
        for left in [5, 3, 1] {
            it.queues = it.queues.restored();
            let due = it.queues.feeder.machine.next_deadline();
            assert!(due.is_some_and(|due| due <= it.queues.feeder.context.log_time));
            it.queues.agree();
            assert_eq!(it.used(Pool::Keys), left);
        }
        assert!(!it.stores("other", 1, keyed("kept")));
    }
}

#[test]
fn at_the_bound_of_ids_sends_are_refused_and_no_id_is_forgotten_early() {
    let _lowered = LoweredBoundsGuard::new([("REMEMBERED_IDS_MAX", 2)]);
    let mut it = Subject::with(|_| ());
    it.send_each(vec![plain(); 3]);
    it.act("q", TAKE);
    assert_eq!(full(it.offer("q", 3, plain())).usage.pool, Pool::Ids);
    assert!((0..3).all(|number| !it.stores("q", number, plain())));
    it.queues.wait(DEDUP_WINDOW_MILLIS_DEFAULT);
    assert!(it.stores("q", 3, plain()));
}

#[test]
fn at_the_bound_of_calls_new_ones_are_refused_and_the_last_places_are_for_purges() {
    let _lowered = LoweredBoundsGuard::new([("CALLS_MAX", 8)]);
    let mut it = Subject::with(|_| ());
    (0..7).for_each(|id| assert_eq!(it.perform(&once(id, Action::Touch)), Outcome::Done));
    assert_eq!(full(it.perform(&once(7, Action::Touch))).usage.pool, Pool::Calls);
    assert_eq!(it.perform(&once(7, Action::Purge)), Outcome::Removed(0));
    full(it.perform(&once(8, Action::Purge)));
    assert_eq!(
        it.act("q", Action::Purge),
        Outcome::Removed(0),
        "a call without an id needs no place"
    );
    let repeated = Outcome::Refused(Refusal::Repeated { result: 0 });
    (0..8).for_each(|id| assert_eq!(it.perform(&once(id, Action::Purge)), repeated));
    it.queues.wait(DEDUP_WINDOW_MILLIS_DEFAULT);
    assert_eq!(it.perform(&once(8, Action::Purge)), Outcome::Removed(0));
}

#[test]
fn receives_count_with_all_their_messages_and_a_repeated_one_is_served_at_the_bound() {
    let _lowered = LoweredBoundsGuard::new([("CALLS_MAX", 2)]);
    let mut it = Subject::with(|_| ());
    it.send_each(vec![plain(); 4]);
    let receive =
        |id| once(id, Action::Receive { max: 2, mode: ReceiveMode::Lease { millis: DAY / 2 } });
    let count = |outcome| match outcome {
        Outcome::Received { handouts, .. } => handouts.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!(count(it.perform(&receive(1))), 2);
    assert_eq!(full(it.perform(&receive(2))).usage.pool, Pool::Receives);
    assert_eq!(count(it.perform(&receive(1))), 2);
    it.queues.wait(RECEIVE_RETRY_WINDOW_MILLIS);
    assert_eq!(count(it.perform(&receive(2))), 2);
}

#[test]
fn a_full_cluster_keeps_only_the_beginning_of_a_reason() {
    let mut it = Subject::with(|it| {
        it.retention.max_deliveries = Some(1);
        it.retention.dead_letter = Some("dead".into());
    });
    it.send_each([plain(), plain()]);
    let (held, reason) = (it.receive(2).1, "é".repeat(256));
    it.nack(held[0], &reason);
    let before = it.used(Pool::State);
    let _low = LoweredBoundsGuard::new([("STATE_BYTES_MAX", before)]);
    it.nack(held[1], &reason);
    assert_eq!(it.used(Pool::State), before);
    let kept = it.failures("dead").into_iter().flatten().map(|it| it.cause.to_string().len());
    assert_eq!(Vec::from_iter(kept), [512, 96]);
}

#[test]
fn a_dead_letter_without_room_for_its_reason_survives_a_snapshot() {
    let mut it = Subject::with(|it| {
        it.retention.max_deliveries = Some(1);
        it.retention.dead_letter = Some("dead".into());
    });
    it.send(plain());
    let held = it.receive(1).1[0];
    let _low = LoweredBoundsGuard::new([("STATE_BYTES_MAX", it.used(Pool::State) / 2)]);
    it.nack(held, "why");
    assert_eq!(it.failures("dead")[0].as_ref().map(|it| it.cause.reason()), Some(None));
}

#[test]
fn leases_stop_at_half_beyond_the_bound_and_every_queue_can_still_be_drained() {
    const BOUND: u64 = 2 * EMPTY + 240 * weight::MESSAGE_BYTES;
    let _lowered = LoweredBoundsGuard::new([("STATE_BYTES_MAX", BOUND)]);
    let mut it = Subject::with(|_| ());
    assert!((0..40).all(|number| it.stores("z", number, plain())));
    it.send_each(vec![plain(); 200]);
    let (_, held, _) = it.receive((BOUND / 2).div_ceil(weight::LEASE_OR_DELAY_BYTES) as u32);
    let lease = Action::Receive { max: 40, mode: ReceiveMode::Lease { millis: DAY / 2 } };
    assert_eq!(full(it.act("q", lease.clone())).usage.pool, Pool::Leases);
    it.act("z", lease);
    assert_eq!(it.describe("z").map(|it| it.info.leased), Some(16));
    it.settle(held[0], Settlement::Release { delay_millis: 0 });
    assert_eq!(it.receive(9).0, [0], "a message that has come back is still charged");
    held[1..].iter().for_each(|lease| _ = it.acknowledge(*lease));
    assert_eq!(it.receive(50).0.len(), 50);
}

#[test]
fn receives_are_short_while_cached_replies_take_an_eighth_of_the_bound() {
    let _lowered = LoweredBoundsGuard::new([("STATE_BYTES_MAX", 32 << 20)]);
    let mut it = Subject::with(|_| ());
    it.send_each(vec![plain(); 300]);
    for (cached_bytes, count) in [((4 << 20) - 1, 100), (4 << 20, 64), (0, 100)] {
        it.queues.feeder.machine.note_sessions(cached_bytes);
        assert_eq!(it.queues.lease("q", 100, 60_000).0.len(), count, "{cached_bytes} bytes cached");
    }
}
