//! Workloads in which a small command, or none, causes much work: fan-out, times to live and replay.

use super::{HOUR_MILLIS, QUEUE, SECOND, batches, frequent_snapshot_limits, message};
use crate::rig::{Recorder, ScenarioCluster};
use engine::limits::{COMMAND_WORK_MAX, Limits};
use engine::time::Micros;
use queues::{
    Action, Operation, Outcome, Put, Refusal, SeekTo, SendOptions, SubscriptionSettings,
    TopicAction, TopicOperation, TopicSettings, Transaction,
};
use std::ops::Range;
use std::time::Duration;

const TOPIC: &str = "t";
const SUBSCRIBERS: u64 = 1_024;

fn on_topic(action: TopicAction) -> Vec<u8> {
    let mut bytes = Vec::new();
    TopicOperation::new(TOPIC, action).encode_into(&mut bytes);
    bytes
}

fn subscribe(queue: &str, from: SeekTo) -> Vec<u8> {
    on_topic(TopicAction::Subscribe {
        settings: SubscriptionSettings::to_queue(queue).into(),
        from,
    })
}

impl ScenarioCluster<'_> {
    fn publish(&mut self, numbers: Range<u64>, options: &SendOptions) -> Outcome {
        let (mut transaction, mut bytes) = (Transaction::default(), Vec::new());
        transaction
            .put
            .extend(numbers.map(|number| Put::publish(message(TOPIC, number), options.clone())));
        transaction.encode_into(&mut bytes);
        Outcome::of(&self.apply([bytes])[0]).expect("a transaction has an outcome")
    }
}

/// The largest publishes that are allowed, and the smallest that is not, on three members.
pub(super) fn fan_out(recorder: &mut Recorder, size: u64) {
    let mut rig = ScenarioCluster::new(recorder, 3, &frequent_snapshot_limits());
    rig.apply((0..SUBSCRIBERS).map(|number| subscribe(&number.to_string(), SeekTo::Now)));
    let (count, term) = (COMMAND_WORK_MAX / (2 * SUBSCRIBERS), rig.replica().status().term);
    rig.begin_phase("topics: the largest publishes".into());
    let rounds = size.div_ceil(count * SUBSCRIBERS);
    for first in (0..rounds).map(|round| round * count) {
        let outcome = rig.publish(first..first + count, &SendOptions::default());
        assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
    }
    let too_much = rig.publish(size..size + count + 1, &SendOptions::default());
    assert_eq!(too_much, Outcome::Refused(Refusal::TooMuchWork { max: COMMAND_WORK_MAX }));
    assert_eq!(rig.replica().machine().message_count(), rounds * count * SUBSCRIBERS);
    rig.begin_phase("topics: snapshots".into());
    rig.take_snapshots();
    rig.begin_phase("topics: deletion".into());
    rig.apply([on_topic(TopicAction::Delete)]);
    rig.apply(
        (0..SUBSCRIBERS)
            .map(|it| super::encode_operation(&Operation::new(it.to_string(), Action::Delete))),
    );
    rig.wait(SECOND);
    assert_eq!(rig.replica().status().term, term, "there was no election");
}

/// A topic retains all messages. They are replayed, and then all expire at once.
pub(super) fn expiry_and_replay(recorder: &mut Recorder, size: u64) {
    let mut rig = ScenarioCluster::new(recorder, 1, &Limits::default());
    let mut settings = TopicSettings::default();
    settings.max_messages = Some(size);
    rig.apply([on_topic(TopicAction::Create(settings.into())), subscribe(QUEUE, SeekTo::Now)]);
    let options = SendOptions::default().priority(1).ttl(Duration::from_millis(HOUR_MILLIS / 10));
    batches(0..size).for_each(|batch| drop(rig.publish(batch, &options)));
    rig.begin_phase("topics: a replay".into());
    rig.apply([subscribe("late", SeekTo::MillisAgo(HOUR_MILLIS))]);
    rig.wait(SECOND);
    assert!(rig.replica().machine().available("late") > 0);
    rig.begin_phase("topics: all times to live end".into());
    rig.cluster.advance(Micros::from_millis(HOUR_MILLIS / 9));
    rig.run_until(|rig| rig.replica().machine().message_count() == 0);
}
