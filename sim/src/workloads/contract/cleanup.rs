//! An operator who destroys messages on purpose, while producers go on.
//!
//! Each queue gets one such command, and has no consumer until late copies of it have arrived. So the command explains
//! only the loss of messages that were sent before its answer.

use super::applications::{ALL, PAID, SUBJECTS};
use super::broker::{Answer, LATE_MS_MAX, Request, Task};
use super::checker::facts::{Fact, Item, Name};
use super::user::{User, join_all};
use queues::{Action, QueueSettings, SeekTo, SubscriptionSettings, TopicAction, TopicSettings};
use std::cell::Cell;

const RETAINED_MAX: u64 = 10_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Chore {
    Purge,
    Delete,
    DiscardDropped,
    /// Sets a size limit, and lifts it.
    Limit,
    DeleteSubscriber,
    SeekAndPurge,
    /// Narrows a subscription, and widens it.
    Narrow,
    /// Ends a topic's retention, and resumes it.
    EndRetention,
    /// Deletes a topic, and creates it again.
    DeleteTopic,
}

/// With the name of its queue, and of its topic if it has one.
const CHORES: [(Chore, Name); 9] = [
    (Chore::Purge, "purged"),
    (Chore::Delete, "deleted"),
    (Chore::DiscardDropped, "discarded"),
    (Chore::Limit, "limited"),
    (Chore::DeleteSubscriber, "orphaned"),
    (Chore::SeekAndPurge, "sought"),
    (Chore::Narrow, "narrowed"),
    (Chore::EndRetention, "forgetful"),
    (Chore::DeleteTopic, "renewed"),
];

pub(super) async fn run(user: &User<'_>) {
    let first = user.pick(&CHORES).0;
    let chosen = CHORES.into_iter().filter(|it| it.0 == first || user.one_in(4));
    let tasks = chosen.map(|(chore, name)| Box::pin(chore.run(user, name)) as Task<'_>);
    join_all(tasks.collect()).await;
}

impl Chore {
    fn is_live_subscriber(self) -> bool {
        matches!(self, Self::DeleteSubscriber | Self::SeekAndPurge | Self::Narrow)
    }

    fn is_replayed(self) -> bool {
        matches!(self, Self::EndRetention | Self::DeleteTopic)
    }

    async fn run(self, user: &User<'_>, name: Name) {
        let max_age = (self == Self::DiscardDropped).then_some(300);
        user.create_queue(name, |it| it.retention.max_age_millis = max_age).await;
        let has_topic = self.is_live_subscriber() || self.is_replayed();
        if has_topic {
            user.create_topic(name, Some(RETAINED_MAX)).await;
        }
        let id = match self.is_live_subscriber() {
            true => user.subscribe(name, name, ALL, SeekTo::Now).await,
            false => 0,
        };
        if self == Self::DeleteSubscriber {
            let mut settings = Box::new(SubscriptionSettings::to_queue(name).matching(ALL.0));
            settings.outlives_target = true;
            user.call(Request::Topic(name, TopicAction::Change { id, settings })).await;
            user.declare(name, Fact::Isolated);
        }
        let item =
            || Item { subject: has_topic.then(|| user.pick(SUBJECTS)), ..user.new_item(name) };
        let operator = async {
            user.pause(1_500).await;
            user.destroy(name, &self.commands(name, id)).await;
            user.send(&[item(), item()]).await;
            user.sleep(LATE_MS_MAX).await;
        };
        join_all(vec![Box::pin(user.produce(item)), Box::pin(operator)]).await;

        let (is_over, queues) = (&Cell::new(false), &[name]);
        let owner = async {
            if self.is_replayed() {
                user.subscribe(name, name, ALL, SeekTo::Start).await;
                while matches!(user.call(Request::Replaying(name)).await.answer, Answer::Done(1..))
                {
                    user.pause(400).await;
                }
            }
            user.drain(queues, is_over).await;
        };
        join_all(vec![user.consume(name, 32, is_over), Box::pin(owner)]).await;
        user.list_dropped(name).await;
    }

    /// The command, and those that let messages be kept again. `id` is that of the subscription.
    fn commands(self, name: Name, id: u64) -> Vec<Request> {
        let on_queue = |action| Request::Queue(name, action);
        let on_topic = |action| Request::Topic(name, action);
        let limit = |max| {
            let mut it = QueueSettings::default();
            it.retention.max_messages = max;
            on_queue(Action::Update(it.into()))
        };
        let retention = |max| {
            let mut it = TopicSettings::default();
            it.max_messages = max;
            Box::new(it)
        };
        let resume = on_topic(TopicAction::Update(retention(Some(RETAINED_MAX))));
        let route = |(pattern, _): (Name, _)| {
            let settings = SubscriptionSettings::to_queue(name).matching(pattern).into();
            on_topic(TopicAction::Change { id, settings })
        };
        match self {
            Self::Purge => vec![on_queue(Action::Purge)],
            Self::Delete | Self::DeleteSubscriber => vec![on_queue(Action::Delete)],
            Self::DiscardDropped => vec![on_queue(Action::DiscardDropped(Box::default()))],
            Self::Limit => vec![limit(Some(1)), limit(None)],
            Self::SeekAndPurge => {
                let (queue, to) = (name.into(), SeekTo::Now);
                vec![on_topic(TopicAction::Seek { id, queue, to, purge: true })]
            }
            Self::Narrow => vec![route(PAID), route(ALL)],
            Self::EndRetention => vec![on_topic(TopicAction::Update(retention(None))), resume],
            Self::DeleteTopic => {
                let create = TopicAction::Create(retention(Some(RETAINED_MAX)));
                vec![on_topic(TopicAction::Delete), on_topic(create), resume]
            }
        }
    }
}
