//! The topics and subscriptions of the reference model, and the operations that change them.
//!
//! A topic has a [`Queue`] of its own, which no request on queues can name. It holds the topic's revision, keys and
//! retained messages. Next: `routing` and `transactions` for publishes, `replays` for seeks.

use super::QueueModel;
use super::operations::Refused;
use super::pools::{labels_bytes, subscription_bytes};
use super::queue::{Queue, QueueNumber, REORDER_PREFIX};
use engine::ids::{LogIndex, Position};
use engine::limits::bounds::{
    FILTERS_PER_TOPIC_MAX, SUBSCRIPTIONS_PER_TARGET_MAX, SUBSCRIPTIONS_PER_TOPIC_MAX,
};
use queues::{
    Outcome, Precondition, QueueSettings, Refusal, SeekTo, Subscription, SubscriptionSettings,
    Target, TopicAction, TopicOperation, TopicSettings,
};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
pub(super) struct Topic {
    pub(super) queue: QueueNumber,
    pub(super) settings: TopicSettings,
    pub(super) filters_revision: u64,
    pub(super) published_total: u64,
    pub(super) copies_total: u64,
    pub(super) missed_total: u64,
    pub(super) isolates_subscribers: bool,
}

/// What a subscription's replay copies, since level 9.
#[derive(Clone, Default, Debug)]
pub(super) struct Replay {
    /// The seek asked for the places after the first, up to the second.
    pub(super) history: (Position, Position),
    /// The messages that it took while replaying, and a place before them.
    pub(super) owed: BTreeSet<Position>,
    pub(super) owed_after: Position,
    pub(super) blocked_len: u32,
}

/// All topics, and what the copies of their messages need.
#[derive(Clone, Default, Debug)]
pub(super) struct Topics {
    pub(super) by_name: BTreeMap<String, Topic>,
    pub(super) subscriptions: BTreeMap<u64, Subscription>,
    /// How many copies the messages of each log entry have ever had.
    pub(super) copies_made: BTreeMap<LogIndex, u32>,
    /// How many copies each published message has now, by the position in its receipt.
    pub(super) copies_left: BTreeMap<Position, u64>,
    /// How many of these messages have outlived the dedup window.
    pub(super) ids_beyond_window: u64,
    /// The work of the current log entry's transactions.
    pub(super) entry_work: u64,
    /// The subscription whose replay ran last.
    pub(super) replayed_last: u64,
    pub(super) replays: BTreeMap<u64, Replay>,
}

impl Topics {
    pub(super) fn subscriptions_of<'a>(
        &'a self,
        topic: &'a str,
    ) -> impl Iterator<Item = &'a Subscription> {
        self.subscriptions.values().filter(move |it| it.topic == topic)
    }

    pub(super) fn subscription_mut(&mut self, id: u64) -> &mut Subscription {
        self.subscriptions.get_mut(&id).expect("the caller found the subscription")
    }

    pub(super) fn topic_mut(&mut self, name: &str) -> &mut Topic {
        self.by_name.get_mut(name).expect("the caller found the topic")
    }

    /// Counts a copy that a subscription has made, or else has missed.
    pub(super) fn count_copy(&mut self, id: u64, is_made: bool) {
        let it = self.subscription_mut(id);
        *if is_made { &mut it.copies_total } else { &mut it.missed_total } += 1;
        let name = it.topic.clone();
        let it = self.topic_mut(&name);
        *if is_made { &mut it.copies_total } else { &mut it.missed_total } += 1;
    }
}

/// The settings of the queue in which a topic retains its messages.
fn queue_settings(topic: &TopicSettings) -> QueueSettings {
    let mut it = QueueSettings::default();
    (it.retention.max_age_millis, it.retention.max_bytes, it.retention.max_messages) =
        (topic.max_age_millis, topic.max_bytes, topic.max_messages);
    (it.attributes, it.tags) = (topic.attributes.clone(), topic.tags.clone());
    it
}

fn refuse_reserved_names(settings: &SubscriptionSettings) -> Result<(), Refusal> {
    let target = if let Target::Queue(name) = &settings.target { Some(name) } else { None };
    let mut queues = target.into_iter().chain(&settings.fallback);
    if queues.any(|name| name.starts_with(REORDER_PREFIX)) {
        Err(Refusal::Reserved)
    } else {
        Ok(())
    }
}

impl QueueModel {
    pub(super) fn perform_on_topic(&mut self, it: &TopicOperation) -> Result<Outcome, Refused> {
        let TopicOperation { topic: name, precondition, action, .. } = it;
        let exists = self.topics.by_name.contains_key(name);
        let creates = matches!(action, TopicAction::Create(_) | TopicAction::Subscribe { .. });
        if *precondition != Precondition::None || !creates {
            self.check_topic(name, *precondition)?;
        }
        self.check_consent_on_topic(it)?;
        if it.once.is_some() {
            self.admit_call(*action == TopicAction::Delete)?;
        }
        match action {
            TopicAction::Create(_) if exists => return Err(Refusal::Exists.into()),
            TopicAction::Create(settings) => {
                self.check_state_size_limit()?;
                self.create_topic(name, settings);
            }
            TopicAction::Update(settings) => self.update_topic(name, settings)?,
            TopicAction::Delete => self.delete_topic(name),
            TopicAction::Isolate(is_on) => {
                self.topics.topic_mut(name).isolates_subscribers = *is_on;
                self.note_subscriptions_changed(name, false);
            }
            TopicAction::Subscribe { settings, from } => {
                return self.subscribe(name, settings, *from);
            }
            TopicAction::Change { id, settings } => self.change(name, *id, settings)?,
            TopicAction::Unsubscribe { id, target } => {
                self.find_subscription(name, *id, target)?;
                self.unsubscribe(*id);
            }
            TopicAction::Seek { id, queue, to, purge } => {
                let found = self.find_subscription(name, *id, &Target::Queue(queue.clone()))?;
                let to =
                    self.check_seek(name, &found.settings, *to, found.replayed_to.is_some())?;
                if *purge {
                    self.purge(queue);
                }
                self.seek(*id, to);
            }
            other => panic!("the reference model does not know {other:?}"),
        }
        Ok(Outcome::Done)
    }

    /// The topic, if it exists and the precondition holds.
    pub(super) fn check_topic(&self, name: &str, wanted: Precondition) -> Result<&Topic, Refusal> {
        let topic = self.topics.by_name.get(name).ok_or(Refusal::NoTopic)?;
        self.check_revision(topic.queue, wanted).map(|()| topic)
    }

    fn create_topic(&mut self, name: &str, settings: &TopicSettings) {
        // A topic that is created again keeps its number, under which the ids of its messages are remembered.
        let earlier = self.queues.iter().position(|it| it.is_topic && it.name == name);
        let queue = earlier.unwrap_or_else(|| {
            self.queues.push(Queue::of_topic(name));
            self.queues.len() - 1
        });
        self.queues[queue].created = self.now;
        let (filters_revision, published_total, copies_total, missed_total) = Default::default();
        let topic = Topic {
            queue,
            settings: settings.clone(),
            filters_revision,
            published_total,
            copies_total,
            missed_total,
            isolates_subscribers: false,
        };
        self.topics.by_name.insert(name.to_owned(), topic);
        self.queues[queue].settings = queue_settings(settings);
        self.note_settings_changed(queue);
    }

    fn update_topic(&mut self, name: &str, settings: &TopicSettings) -> Result<(), Refused> {
        let (queue, new) = (self.topics.by_name[name].queue, queue_settings(settings));
        let is_replaying = self.topics.subscriptions_of(name).any(|it| it.replayed_to.is_some());
        if !settings.retains() && is_replaying {
            return Err(Refusal::ReplayRunning.into());
        }
        if labels_bytes(&new) > labels_bytes(&self.queues[queue].settings) {
            self.check_state_size_limit()?;
        }
        if !settings.retains() {
            self.remove_all(queue);
        }
        self.topics.topic_mut(name).settings = settings.clone();
        self.queues[queue].settings = new;
        self.note_settings_changed(queue);
        Ok(())
    }

    fn delete_topic(&mut self, name: &str) {
        self.topics.subscriptions.retain(|_, it| it.topic != name);
        let queue = self.topics.by_name.remove(name).expect("the caller found the topic").queue;
        self.remove_all(queue);
        self.queues[queue] = Queue::of_topic(name);
        self.unsubscribe_sources(&Target::Topic(name.to_owned()));
    }

    /// Removes the subscriptions that lead to a deleted target and do not outlive it. Returns their number.
    pub(super) fn unsubscribe_sources(&mut self, target: &Target) -> usize {
        let all = self.topics.subscriptions.values();
        let ended = all.filter(|it| it.settings.target == *target && !it.settings.outlives_target);
        let ids: Vec<u64> = ended.map(|it| it.id).collect();
        ids.iter().for_each(|id| self.unsubscribe(*id));
        ids.len()
    }

    pub(super) fn target_exists(&self, target: &Target) -> bool {
        match target {
            Target::Topic(name) => self.topics.by_name.contains_key(name),
            queue => self.numbers.contains_key(queue.name()),
        }
    }

    fn subscribe(
        &mut self,
        topic: &str,
        settings: &SubscriptionSettings,
        from: SeekTo,
    ) -> Result<Outcome, Refused> {
        refuse_reserved_names(settings)?;
        if let Some(it) = self.topics.subscriptions_of(topic).find(|it| it.settings == *settings) {
            return Ok(Outcome::Subscribed { id: it.id, is_new: false });
        }
        let max = SUBSCRIPTIONS_PER_TOPIC_MAX.get();
        if self.topics.subscriptions_of(topic).count() >= max {
            return Err(Refusal::TooManySubscriptions { max: max as u64 }.into());
        }
        let (all, max) = (self.topics.subscriptions.values(), SUBSCRIPTIONS_PER_TARGET_MAX.get());
        if all.filter(|it| it.settings.target == settings.target).count() >= max {
            return Err(Refusal::TooManySources { max: max as u64 }.into());
        }
        if settings.filter.is_some() {
            self.check_room_for_filter(topic)?;
        }
        self.check_isolation(topic, settings)?;
        settings.filter.iter().try_for_each(|_| self.check_not_forwarded_to(topic))?;
        if let Target::Topic(next) = &settings.target
            && self.has_safe_defaults()
            && self.topics.subscriptions_of(next).any(|it| it.settings.filter.is_some())
        {
            return Err(Refusal::FilterBehindForwarding.into());
        }
        let from = self.check_seek(topic, settings, from, false)?;
        self.check_state_size_limit()?;
        if !self.topics.by_name.contains_key(topic) {
            self.create_topic(topic, &TopicSettings::default());
        }
        if !settings.outlives_target && !self.target_exists(&settings.target) {
            match &settings.target {
                Target::Topic(name) => self.create_topic(name, &TopicSettings::default()),
                queue => drop(self.find_or_create(queue.name())),
            }
        }
        self.serial_last += 1;
        let id = self.serial_last;
        self.topics.subscriptions.insert(id, Subscription::new(id, topic, settings.clone()));
        self.note_subscriptions_changed(topic, settings.filter.is_some());
        self.seek(id, from);
        Ok(Outcome::Subscribed { id, is_new: true })
    }

    fn change(&mut self, topic: &str, id: u64, new: &SubscriptionSettings) -> Result<(), Refused> {
        let found = self.find_subscription(topic, id, &new.target)?;
        let old = &found.settings;
        refuse_reserved_names(new)?;
        if new.filter.is_some() && old.filter.is_none() {
            self.check_room_for_filter(topic)?;
            self.check_not_forwarded_to(topic)?;
        }
        if new.pattern != old.pattern || new.conditions != old.conditions {
            self.check_isolation(topic, new)?;
        }
        if found.replayed_to.is_some() && (new.filter.is_some() || !new.conditions.is_empty()) {
            return Err(Refusal::NeedsBodies.into());
        }
        if !new.outlives_target && !self.target_exists(&new.target) {
            return Err(Refusal::NoTarget.into());
        }
        if subscription_bytes(new) > subscription_bytes(old) {
            self.check_state_size_limit()?;
        }
        let has_other_filter = new.filter != old.filter;
        self.topics.subscription_mut(id).settings = new.clone();
        self.note_subscriptions_changed(topic, has_other_filter);
        Ok(())
    }

    fn unsubscribe(&mut self, id: u64) {
        for _ in self.topics.replays.remove(&id).unwrap_or_default().owed {
            self.topics.count_copy(id, false);
        }
        let it = self.topics.subscriptions.remove(&id).expect("the caller found the subscription");
        self.note_subscriptions_changed(&it.topic, it.settings.filter.is_some());
    }

    fn find_subscription(
        &self,
        topic: &str,
        id: u64,
        target: &Target,
    ) -> Result<&Subscription, Refusal> {
        let found = self.topics.subscriptions.get(&id);
        found
            .filter(|it| it.topic == topic && it.settings.target == *target)
            .ok_or(Refusal::NoSubscription)
    }

    /// Omits the limit on the work of routing, which takes hundreds of subscriptions.
    fn check_isolation(&self, topic: &str, settings: &SubscriptionSettings) -> Result<(), Refusal> {
        match (self.topics.by_name.get(topic), &settings.target) {
            (Some(it), Target::Topic(_)) if it.isolates_subscribers => {
                Err(Refusal::SubscriptionTooCostly)
            }
            _ => Ok(()),
        }
    }

    fn check_not_forwarded_to(&self, topic: &str) -> Result<(), Refusal> {
        let (mut all, target) = (self.topics.subscriptions.values(), Target::Topic(topic.into()));
        match self.has_safe_defaults() && all.any(|it| it.settings.target == target) {
            true => Err(Refusal::FilterBehindForwarding),
            false => Ok(()),
        }
    }

    fn check_room_for_filter(&self, topic: &str) -> Result<(), Refusal> {
        let filters = self.topics.subscriptions_of(topic).filter(|it| it.settings.filter.is_some());
        let max = FILTERS_PER_TOPIC_MAX.get();
        if filters.count() < max {
            Ok(())
        } else {
            Err(Refusal::TooManyFilters { max: max as u64 })
        }
    }

    fn note_subscriptions_changed(&mut self, topic: &str, have_filters_changed: bool) {
        self.serial_last += 1;
        let topic = self.topics.topic_mut(topic);
        let queue = &mut self.queues[topic.queue];
        (queue.revision, queue.modified) = (self.serial_last, self.now);
        if have_filters_changed {
            topic.filters_revision = self.serial_last;
        }
    }
}
