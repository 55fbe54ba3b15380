//! Finds the subscriptions of all topics by id and by target, and keeps these indexes in step with the topics' own.
//! Next: `subscribers` for one topic, `verbs::topics` for the rules.

use super::catalog::Catalog;
use super::subscribers::{Subscriber, Topic, TryingWork};
use crate::protocol::pattern;
use crate::protocol::topic::Target;
use crate::state::catalog::has_name;
use crate::store::garbage::Garbage;
use crate::store::message::QueueId;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use engine::ids::Position;

/// The subscriptions of all topics.
#[derive(PartialEq, Default, Debug)]
pub(crate) struct Subscriptions {
    pub(crate) topic_of: BTreeMap<u64, QueueId>,
    by_target: BTreeMap<Target, BTreeSet<u64>>,
    fallbacks: BTreeSet<(String, u64)>,
    pub(crate) replaying: BTreeSet<u64>,
    work: TryingWork,
    /// The subscription whose replay ran last. Unlike the other fields, this is replicated state.
    pub(crate) replayed_last: u64,
}

impl Subscriptions {
    /// The ids of the subscriptions that lead to `target`, if there are any.
    pub(crate) fn leading_to(&self, target: &Target) -> Option<&BTreeSet<u64>> {
        self.by_target.get(target)
    }

    pub(crate) fn is_fallback(&self, queue: &str) -> bool {
        has_name(&self.fallbacks, queue)
    }

    /// The subscription with this id, which must exist, and its topic.
    pub(crate) fn get<'a>(&self, queues: &'a Catalog, id: u64) -> (QueueId, &'a Subscriber) {
        let topic = self.topic_of[&id];
        (topic, &queues[topic].topic().subscribers[&id])
    }

    /// An upper bound on the work of one publish, found without trying any subscription.
    pub(crate) fn work_max(&self, topic: &Topic, subject: &[u8]) -> u64 {
        let words = pattern::words(subject).count();
        let of_all = self.work.for_words(words) + self.topic_of.len() as u64;
        1 + topic.work_max(subject, words).unwrap_or(of_all)
    }

    pub(crate) fn insert(
        &mut self,
        queues: &mut Catalog,
        topic: QueueId,
        id: u64,
        subscriber: Subscriber,
    ) {
        self.index(topic, id, &subscriber);
        queues[topic].topic_mut().insert(id, subscriber);
        queues.mark_changed(topic);
    }

    pub(crate) fn remove(&mut self, queues: &mut Catalog, id: u64) -> Subscriber {
        let topic = self.topic_of[&id];
        let subscriber = queues[topic].topic_mut().remove(id);
        self.unindex(id, &subscriber);
        queues.mark_changed(topic);
        subscriber
    }

    /// Forgets all subscriptions of a topic that is being deleted.
    pub(crate) fn remove_all_of(&mut self, topic: &Topic) {
        topic.subscribers.iter().for_each(|(id, subscriber)| self.unindex(*id, subscriber));
    }

    /// Starts, continues or ends a replay.
    pub(crate) fn set_cursor(&mut self, queues: &mut Catalog, id: u64, cursor: Option<Position>) {
        let topic = queues[self.topic_of[&id]].topic_mut();
        topic.subscriber_mut(id).cursor = cursor;
        for replaying in [&mut topic.replaying, &mut self.replaying] {
            match cursor {
                Some(_) => replaying.insert(id),
                None => replaying.remove(&id),
            };
        }
    }

    fn index(&mut self, topic: QueueId, id: u64, subscriber: &Subscriber) {
        self.topic_of.insert(id, topic);
        self.fallbacks.extend(subscriber.settings.fallback.clone().map(|name| (name, id)));
        self.by_target.entry(subscriber.settings.target.clone()).or_default().insert(id);
        self.replaying.extend(subscriber.cursor.map(|_| id));
        self.work.add(TryingWork::of(&subscriber.settings));
    }

    fn unindex(&mut self, id: u64, subscriber: &Subscriber) {
        let target = &subscriber.settings.target;
        let others = self.by_target.get_mut(target).expect("each subscription is indexed");
        others.remove(&id);
        if others.is_empty() {
            self.by_target.remove(target);
        }
        if let Some(name) = subscriber.settings.fallback.clone() {
            self.fallbacks.remove(&(name, id));
        }
        self.topic_of.remove(&id);
        self.replaying.remove(&id);
        self.work.subtract(TryingWork::of(&subscriber.settings));
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.topic_of);
        garbage.add(self.by_target);
        garbage.add(self.fallbacks);
    }

    /// Checks that all indexes equal freshly built ones, and that no subscription has outlived what it needs.
    pub(crate) fn check_invariants(&self, queues: &Catalog) {
        let mut all = Self { replayed_last: self.replayed_last, ..Self::default() };
        for (id, queue) in queues.iter() {
            let Some(topic) = &queue.topic else { continue };
            let mut rebuilt = Topic::with_counters(topic.counters);
            for (number, subscriber) in topic.subscribers.iter() {
                assert!(is_possible(queues, id, subscriber), "subscriptions_have_what_they_need");
                all.index(id, *number, subscriber);
                rebuilt.insert(*number, subscriber.clone());
            }
            assert!(rebuilt == **topic, "subscriptions_are_indexed");
        }
        assert!(all == *self, "subscriptions_are_indexed");
    }
}

/// Whether a subscription fits its topic and its target.
pub(crate) fn is_possible(queues: &Catalog, topic: QueueId, subscriber: &Subscriber) -> bool {
    let settings = &subscriber.settings;
    let can_replay = queues[topic].has_retention_limit()
        && !settings.reads_messages()
        && matches!(settings.target, Target::Queue(_));
    !queues[topic].meta.is_deleted
        && (settings.outlives_target || queues.find_target(&settings.target).is_some())
        && (subscriber.cursor.is_none() || can_replay)
}
