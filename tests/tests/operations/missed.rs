//! A copy that a subscription matches is delivered, or kept as a dropped message of its queue.

use super::*;
use queues::{
    DropCause, DroppedFilter, FilterScope, Overflow, SeekTo, SubscriptionSettings, TopicAction,
    TopicOperation,
};

impl Subject {
    fn subscribe_to(&mut self, topic: &str, settings: SubscriptionSettings) -> Outcome {
        let action = TopicAction::Subscribe { settings: settings.into(), from: SeekTo::Now };
        self.submit(|out| TopicOperation::new(topic, action).encode_into(out))
    }

    fn missed(&self) -> usize {
        self.dropped("q").iter().filter(|it| it.cause == DropCause::Missed).count()
    }
}

fn filtered() -> SubscriptionSettings {
    SubscriptionSettings::to_queue("q").filtered("{}", FilterScope::Attributes)
}

#[test]
fn a_missing_queue_gets_each_copy_once_by_a_restore() {
    let mut it = Subject::with(|_| ());
    for pattern in ["#", "#.#"] {
        let mut settings = SubscriptionSettings::to_queue("q").matching(pattern);
        settings.outlives_target = true;
        it.subscribe_to("t", settings);
    }
    it.act("q", Action::Delete);
    it.publish(0..2, &plain().priority(3));
    it.publish(2..3, &plain().delayed(1_000));
    assert_eq!((it.missed(), it.describe("q")), (3, None));
    assert_eq!(it.dropped("q")[0].id, message("t", 0).id);
    it.act("q", Action::Create(Box::default()));
    assert_eq!(it.restore(DroppedFilter::default()).count, 3);
    let info = it.describe("q").expect("it exists").info;
    assert_eq!((info.available, info.delayed), (2, 1));
}

#[test]
fn a_missed_copy_does_not_extend_the_retention_of_a_deleted_queue() {
    let mut it = Subject::with(|it| {
        (it.keep_dropped_millis, it.abandon_after_millis) = (Some(10 * LEASE), Some(LEASE));
    });
    let mut settings = SubscriptionSettings::to_queue("q");
    settings.outlives_target = true;
    it.subscribe_to("t", settings);
    it.send(plain());
    it.queues.wait(2 * LEASE);
    it.publish(1..2, &plain());
    assert_eq!((it.dropped("q").len(), it.missed()), (2, 1));
    it.queues.wait(11 * LEASE);
    assert_eq!(it.dropped("q").len(), 0);
}

#[test]
fn an_isolated_queue_keeps_what_it_has_no_room_for() {
    let mut it =
        Subject::with(|it| (it.retention.max_messages, it.overflow) = (Some(2), Overflow::Reject));
    it.subscribe("q", SeekTo::Now);
    it.submit(|out| TopicOperation::new("t", TopicAction::Isolate(true)).encode_into(out));
    (0..6).for_each(|number| drop(it.publish(number..number + 1, &plain())));
    assert_eq!((it.held_after(1, "q"), it.missed()), (2, 4));
}

#[test]
fn a_restored_copy_waits_for_the_copy_delay_of_its_queue() {
    let mut it = Subject::with(|it| {
        (it.retention.max_messages, it.overflow) = (Some(1), Overflow::Reject);
        it.copy_delay_millis = 60_000;
    });
    it.queues.send("q", 99);
    it.subscribe("q", SeekTo::Now);
    it.submit(|out| TopicOperation::new("t", TopicAction::Isolate(true)).encode_into(out));
    it.publish(0..1, &plain());
    it.act("q", Action::Receive { max: 1, mode: ReceiveMode::Take });
    assert_eq!(it.restore(DroppedFilter::default()).count, 1);
    let info = it.describe("q").expect("it exists").info;
    assert_eq!((info.available, info.delayed), (0, 1));
}

#[test]
fn a_filter_policy_and_forwarding_exclude_each_other_in_either_order() {
    let both = [("t", SubscriptionSettings::to_topic("europe")), ("europe", filtered())];
    for first in [0, 1] {
        let mut it = Subject::with(|_| ());
        let [first, second] =
            [first, 1 - first].map(|at| it.subscribe_to(both[at].0, both[at].1.clone()));
        assert!(matches!(first, Outcome::Subscribed { .. }));
        assert_eq!(second, Outcome::Refused(Refusal::FilterBehindForwarding));
    }
}

#[test]
fn a_queue_keeps_nothing_that_its_filter_policy_has_not_seen() {
    let mut it = Subject::at(10, |_| ());
    it.subscribe_to("t", SubscriptionSettings::to_topic("europe"));
    it.subscribe_to("europe", filtered());
    it.level = LEVEL_MAX;
    it.publish(0..20, &plain());
    assert_eq!(it.missed(), 0);
}
