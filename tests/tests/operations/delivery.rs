//! The rules of the delivery contract that need exact times or sizes.

use super::{LEASE, Subject, plain, settings};
use engine::ids::Position;
use engine::state_machine::unstable::Capabilities;
use queues::{
    Action, Backoff, Command, Inquiry, Outcome, Put, ReceiveMode, Refusal, Reply, SeekTo,
    SendOptions, Settlement, SubscriptionSettings, Target, TopicAction, TopicOperation,
    TopicSettings, Transaction,
};
use std::ops::Range;
use std::time::Duration;
use tests::queues::message;

impl Subject {
    pub(super) fn submit(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Outcome {
        let mut bytes = Vec::new();
        encode(&mut bytes);
        self.queues = self.queues.restored();
        self.queues.agree_on(self.level);
        Outcome::of(&self.queues.feeder.apply(&bytes)).expect("an outcome")
    }

    fn on_topic(&mut self, action: TopicAction) -> Outcome {
        self.submit(|out| TopicOperation::new("t", action).encode_into(out))
    }

    pub(super) fn retain(&mut self, max: u64) {
        let mut settings = TopicSettings::default();
        settings.max_messages = Some(max);
        assert_eq!(self.on_topic(TopicAction::Create(settings.into())), Outcome::Done);
    }

    pub(super) fn subscribe(&mut self, queue: &str, from: SeekTo) -> u64 {
        let settings = SubscriptionSettings::to_queue(queue).into();
        let Outcome::Subscribed { id, .. } =
            self.on_topic(TopicAction::Subscribe { settings, from })
        else {
            panic!("refused")
        };
        id
    }

    fn seek(&mut self, id: u64, to: SeekTo, purge: bool) -> Outcome {
        self.on_topic(TopicAction::Seek { id, queue: "q".into(), to, purge })
    }

    pub(super) fn publish(&mut self, numbers: Range<u64>, options: &SendOptions) -> Outcome {
        let mut transaction = Transaction::default();
        transaction.put =
            numbers.map(|it| Put::publish(message("t", it), options.clone())).collect();
        self.submit(|out| transaction.encode_into(out))
    }

    /// Leases messages of `q`, and returns their positions.
    fn lease(&mut self, max: u32) -> Vec<Position> {
        let Outcome::Received { handouts, .. } =
            self.act("q", Action::Receive { max, mode: ReceiveMode::Lease { millis: LEASE } })
        else {
            panic!("refused")
        };
        handouts.iter().map(|it| it.delivered.position).collect()
    }

    /// The messages of a queue after this many milliseconds.
    pub(super) fn held_after(&mut self, millis: u64, queue: &str) -> u64 {
        self.queues.wait(millis);
        let Outcome::Flow(flow) = self.inquire(&Inquiry::Flow(Target::Queue(queue.into()))) else {
            panic!("no `{queue}`")
        };
        flow.held
    }

    /// Empties a queue until nothing more comes, and returns the size of each round.
    pub(super) fn rounds(&mut self, queue: &str) -> Vec<u64> {
        let round = || {
            let held = self.held_after(2_000, queue);
            self.act(queue, Action::Purge);
            (held > 0).then_some(held)
        };
        std::iter::from_fn(round).collect()
    }
}

#[test]
fn a_redrive_and_a_replay_wait_at_a_size_limit() {
    let mut it = Subject::with_dead_letters(100);
    it.act("small", Action::Create(settings(|it| it.retention.max_messages = Some(10))));
    it.act("dead", Action::StartRedrive { to: Some("small".into()), per_second: None });
    assert_eq!(it.rounds("small"), [10; 10]);
    it.retain(100);
    it.publish(0..100, &plain());
    it.subscribe("small", SeekTo::Start);
    assert_eq!(it.rounds("small"), [10; 10]);
}

#[test]
fn a_replay_stays_within_a_share_and_holds_up_no_publisher() {
    let mut it = Subject::with(|it| it.share_bytes = Some(3_000));
    it.retain(100);
    it.publish(0..20, &plain());
    it.subscribe("q", SeekTo::Start);
    assert!(matches!(it.publish(20..21, &plain()), Outcome::Committed(_)));
    assert_eq!(it.rounds("q"), [1; 21]);
}

#[test]
fn dead_letters_wait_for_a_full_share() {
    let mut it = Subject::with_dead_letters(1);
    it.act("dead", Action::Update(settings(|it| it.share_bytes = Some(2_100))));
    it.send_each(vec![plain(); 3]);
    it.receive(3);
    assert_eq!((it.held_after(LEASE, "q"), it.receive(3).0), (3, vec![]));
    assert_eq!(it.rounds("dead"), [1; 4]);
}

#[test]
fn a_message_that_waited_for_room_is_not_delivered_after_its_time_to_live() {
    let mut it = Subject::with_dead_letters(1);
    it.act("dead", Action::Update(settings(|it| it.share_bytes = Some(2_100))));
    let mut brief = plain();
    brief.ttl_millis = Some(LEASE + 500);
    it.send_each([brief, plain()]);
    it.receive(2);
    assert_eq!(it.held_after(LEASE, "q"), 2);
    it.act("q", Action::Update(settings(|_| {})));
    assert_eq!((it.held_after(2_000, "q"), it.receive(2).0.len()), (1, 1));
}

#[test]
fn a_seek_changes_nothing_for_what_is_published_next() {
    let mut it = Subject::with(|it| it.retention.max_messages = Some(10));
    it.retain(100);
    let id = it.subscribe("q", SeekTo::Now);
    it.publish(0..10, &plain());
    it.seek(id, SeekTo::Start, false);
    it.publish(10..15, &plain().delayed(60_000));
    it.seek(id, SeekTo::Now, true);
    assert_eq!((it.held_after(1, "q"), it.queues.info("q").delayed), (5, 5));

    it.act("q", Action::Update(settings(|it| it.share_bytes = Some(2_100))));
    it.seek(id, SeekTo::Start, false);
    assert!(matches!(it.publish(15..65, &plain()), Outcome::Full(_)));
}

#[test]
fn a_seek_takes_the_position_of_a_copy_and_no_future_time() {
    let mut it = Subject::with(|_| {});
    it.retain(100);
    let id = it.subscribe("q", SeekTo::Now);
    it.publish(0..10, &plain());
    let fourth = it.lease(10)[3];
    it.seek(id, SeekTo::Position(fourth), true);
    assert_eq!(it.held_after(1, "q"), 7);
    assert_eq!(
        it.seek(id, SeekTo::UnixMillis(1 << 45), false),
        Outcome::Refused(Refusal::SeekToFuture)
    );
}

#[test]
fn an_output_that_would_be_a_duplicate_of_its_input_is_refused() {
    let (mut it, keyed) = (Subject::with(|_| {}), plain().keyed("k", 60_000));
    it.send(keyed.clone());
    let mut transaction = Transaction::default();
    transaction.settle = vec![("q".into(), it.receive(1).1[0], Settlement::Acknowledge)];
    for (number, options) in [(0, plain()), (1, keyed)] {
        transaction.put = vec![Put::send(message("q", number), options)];
        assert_eq!(
            it.submit(|out| transaction.encode_into(out)),
            Outcome::PutRefused { ordinal: 0, refusal: Refusal::DuplicateOfInput }
        );
    }
    assert_eq!(it.held_after(1, "q"), 1);
}

#[test]
fn a_back_off_does_not_turn_the_age_limit_off() {
    let mut it = Subject::with(|it| {
        (it.retention.max_age_millis, it.backoff) = (Some(1_000), Some(Backoff::new(100, 100)))
    });
    it.send(plain());
    let deliveries = (0..20).map(|_| {
        let count = it.receive(1).0.len();
        [LEASE, 100].into_iter().for_each(|millis| it.queues.wait(millis));
        count
    });
    assert_eq!(deliveries.sum::<usize>(), 5);
}

#[test]
fn a_lowered_limit_of_deliveries_drops_no_delayed_message() {
    let mut it = Subject::with(|_| {});
    it.send(plain());
    let lease = it.receive(1).1[0];
    it.settle(lease, Settlement::Release { delay_millis: 500 });
    it.act("q", Action::Update(settings(|it| it.retention.max_deliveries = Some(1))));
    assert_eq!(it.held_after(500, "q"), 1);
}

#[test]
fn an_idle_timeout_spares_a_fallback_and_a_queue_for_expired_messages() {
    let mut it = Subject::with(|it| it.expired_to = Some("late".into()));
    let mut subscription = SubscriptionSettings::to_queue("q");
    subscription.fallback = Some("spare".into());
    it.on_topic(TopicAction::Subscribe { settings: subscription.into(), from: SeekTo::Now });
    let queues = ["late", "spare", "other"];
    for queue in queues {
        it.act(queue, Action::Create(settings(|it| it.unused_millis_max = Some(1_000))));
    }
    it.queues.wait(5_000);
    assert_eq!(queues.map(|queue| it.describe(queue).is_some()), [true, true, false]);
}

#[test]
fn an_outage_restarts_an_idle_timeout_and_does_not_end_it() {
    let mut it = Subject::with(|it| it.abandon_after_millis = Some(10_000));
    it.send(plain());
    let context = it.queues.feeder.context;
    it.queues
        .feeder
        .machine
        .note_outage(context.index.next(), context.log_time.after_millis(12_000));
    assert_eq!([12_000, 9_999].map(|millis| it.held_after(millis, "q")), [1, 1]);
    it.queues.wait(1);
    assert!(it.describe("q").is_none());
}

#[test]
fn a_message_that_could_never_be_delivered_is_refused() {
    let (mut it, options) =
        (Subject::with(|_| {}), plain().delayed(3_600_000).ttl(Duration::from_millis(500)));
    assert_eq!(
        it.act("q", Action::Send(vec![(message("q", 0), options)])),
        Outcome::Refused(Refusal::ExpiresBeforeDue)
    );
}

#[test]
fn copies_keep_their_groups_through_an_ungrouped_queue() {
    let mut it = Subject::with(|it| it.grouped = true);
    it.subscribe("plain", SeekTo::Now);
    it.publish(0..1, &plain().in_group("a"));
    it.publish(1..2, &plain().in_group("b"));
    it.act("plain", Action::StartRedrive { to: Some("q".into()), per_second: None });
    assert_eq!([1, 1].map(|max| it.lease(max).len()), [1, 1]);
}

#[test]
fn no_subscriber_holds_up_a_topic_that_isolates_them() {
    let mut it = Subject::with(|it| it.share_bytes = Some(1));
    it.subscribe("q", SeekTo::Now);
    it.subscribe("other", SeekTo::Now);
    assert!(matches!(it.publish(0..1, &plain()), Outcome::Full(_)));
    it.on_topic(TopicAction::Isolate(true));
    let mut outcomes = (0..1_000).map(|number| {
        let settings =
            SubscriptionSettings::to_queue("q").matching(format!("#.customer{number}.#")).into();
        it.on_topic(TopicAction::Subscribe { settings, from: SeekTo::Now })
    });
    assert!(outcomes.any(|it| it == Outcome::Refused(Refusal::SubscriptionTooCostly)));
    it.publish(0..10, &plain());
    assert_eq!(["q", "other"].map(|queue| it.held_after(1, queue)), [0, 10]);
    let Outcome::Losses(losses) = it.inquire(&Inquiry::Losses) else { panic!("no losses") };
    assert_eq!(losses[0].to_string(), "topic `t` could not copy 10 message(s) to a subscriber");
}

/// Copies share their id. With this many, some of them collide in the index of ids.
#[test]
fn a_call_by_id_reaches_no_copy_in_another_queue() {
    const MESSAGES: u64 = 200;
    let mut it = Subject::with(|_| ());
    let queues = Vec::from_iter((0..20).map(|number| format!("q{number}")));
    for queue in &queues {
        it.subscribe(queue, SeekTo::Now);
    }
    // One more, so that no queue becomes empty.
    it.publish(0..MESSAGES + 1, &plain());
    for queue in queues.into_iter().rev() {
        let ids = (0..MESSAGES).map(|number| message("t", number).id).collect();
        let remove = queues::fixtures::encode(&Command::Delete { queue, ids });
        for is_found in [true, false] {
            let expected = Reply::Deleted(vec![is_found; MESSAGES as usize]);
            assert_eq!(it.queues.feeder.apply(&remove), expected);
        }
    }
}

#[test]
fn the_delay_of_an_sqs_queue_holds_for_every_send_without_a_delay_or_date() {
    let mut it =
        Subject::with(|it| drop(it.attributes.insert("DelaySeconds".into(), "600".into())));
    it.send_each([plain(), plain().delayed(1_000), plain().deliver_at(0)]);
    it.queues.send("q", 99);
    let brief = Action::Send(vec![(message("q", 100), plain().ttl(Duration::from_secs(600)))]);
    assert_eq!(it.act("q", brief), Outcome::Refused(Refusal::ExpiresBeforeDue));
    for (millis, available) in [(1, 1), (1_000, 2), (598_000, 2), (1_000, 4)] {
        it.queues.wait(millis);
        assert_eq!(it.describe("q").expect("it exists").info.available, available);
    }
}
