//! Creates, updates and deletes topics and their subscriptions. docs/internals/topics.md has the order of the checks.
//! Next: `replay` for seeks, `state::subscriptions` for the indexes.

use crate::protocol::outcome::{Outcome, Refusal};
use crate::protocol::reorder::queue_of_buffer;
use crate::protocol::response::RefusalCause;
use crate::protocol::settings::{QueueSettings, Retention};
use crate::protocol::topic::{
    SeekTo, SubscriptionSettings, Target, TopicAction, TopicOperation, TopicSettings,
};
use crate::state::State;
use crate::state::accounts::tags_and_attributes_bytes;
use crate::state::subscribers::{Subscriber, subscription_bytes};
use crate::store::message::QueueId;
use alloc::sync::Arc;
use alloc::vec::Vec;
use engine::ids::Position;
use engine::limits::COMMAND_WORK_MAX;
use engine::limits::bounds::{
    FILTERS_PER_TOPIC_MAX, SUBSCRIPTIONS_PER_TARGET_MAX, SUBSCRIPTIONS_PER_TOPIC_MAX,
};
use engine::limits::work::BYTES_PER_UNIT;

/// An isolating topic always takes a batch of 15 messages whose subjects have this many words: the subscriptions for
/// all subjects may cost [`ISOLATED_WORK_UNITS`], and so may those for each exact one.
const ISOLATED_SUBJECT_WORDS: usize = 16;
const ISOLATED_WORK_UNITS: u64 = COMMAND_WORK_MAX / 32;

type TopicResult = Result<Outcome, RefusalCause>;

/// A topic's settings in the form in which the catalog keeps those of a queue.
fn as_queue_settings(settings: &TopicSettings) -> (Retention, QueueSettings) {
    let TopicSettings { max_age_millis, max_bytes, max_messages, attributes, tags } =
        settings.clone();
    let retention = Retention { max_age_millis, max_bytes, max_messages, ..Retention::default() };
    (retention, QueueSettings { attributes, tags, ..QueueSettings::default() })
}

fn check_names(settings: &SubscriptionSettings) -> Result<(), Refusal> {
    let target = matches!(settings.target, Target::Queue(_)).then(|| settings.target.name());
    let mut queues = target.into_iter().chain(settings.fallback.as_deref());
    if queues.any(|name| queue_of_buffer(name).is_some()) { Err(Refusal::Reserved) } else { Ok(()) }
}

impl State {
    /// Applies the operation at `position`, at most once per idempotency key.
    pub(crate) fn execute_on_topic(
        &mut self,
        position: Position,
        operation: &TopicOperation,
    ) -> TopicResult {
        let TopicOperation { topic: name, precondition, once, action, consent } = operation;
        // No UTF-8 has the byte 255, so these keys are apart from those of queues.
        let call = once
            .map(|it| self.queues.id_scope().hash_scoped(&[&it.0[..], &[u8::MAX]].concat(), name));
        call.map_or(Ok(()), |call| self.refuse_if_already_applied(call))?;
        let topic = self.queues.find_topic(name);
        self.check_revision(topic, *precondition, Refusal::NoTopic)?;
        if topic.is_none()
            && !matches!(action, TopicAction::Create(_) | TopicAction::Subscribe { .. })
        {
            return Err(Refusal::NoTopic.into());
        }
        consent.map_or(Ok(()), |it| self.check_consent_on_topic(topic, action, it))?;
        call.map_or(Ok(()), |_| self.admit_call(*action == TopicAction::Delete))?;
        self.place_next = position;
        let outcome = self.dispatch_on_topic(name, topic, action)?;
        let result = if let Outcome::Subscribed { id, .. } = outcome { id } else { 0 };
        call.into_iter().for_each(|call| self.remember_result(call, position, result));
        Ok(outcome)
    }

    fn dispatch_on_topic(
        &mut self,
        name: &str,
        topic: Option<QueueId>,
        action: &TopicAction,
    ) -> TopicResult {
        let existing = topic.ok_or(Refusal::NoTopic);
        match action {
            TopicAction::Create(_) if topic.is_some() => return Err(Refusal::Exists.into()),
            TopicAction::Create(settings) => {
                self.admit_growth()?;
                let topic = self.find_or_create_topic(name);
                self.set_topic_settings(topic, settings);
            }
            TopicAction::Update(settings) => self.update_topic(existing?, settings)?,
            TopicAction::Delete => {
                self.delete_topic(existing?);
                self.losses.forget(name, true);
            }
            TopicAction::Isolate(is_on) => {
                self.queues[existing?].routing.isolates_subscribers = *is_on;
                self.bump_revision(existing?);
            }
            TopicAction::Subscribe { settings, from } => {
                return self.subscribe(name, topic, settings, *from);
            }
            TopicAction::Change { id, settings } => {
                self.change_subscription(existing?, *id, settings)?
            }
            TopicAction::Unsubscribe { id, target } => {
                self.find_subscription(existing?, *id, target)?;
                self.unsubscribe(*id);
            }
            TopicAction::Seek { id, queue, to, purge } => {
                let subscriber =
                    self.find_subscription(existing?, *id, &Target::Queue(queue.clone()))?;
                let to =
                    self.check_seek(topic, &subscriber.settings, subscriber.cursor.is_some(), *to)?;
                if *purge {
                    self.purge_dropped(queue, None);
                }
                if let Some(queue) = self.queues.find(queue).filter(|_| *purge) {
                    self.purge(queue, None);
                }
                self.seek(existing?, *id, to);
            }
        }
        Ok(Outcome::Done)
    }

    fn find_or_create_topic(&mut self, name: &str) -> QueueId {
        self.queues.find_topic(name).unwrap_or_else(|| {
            let topic = self.queues.find_or_add_topic(name);
            self.create_from_tombstone(topic);
            self.bump_revision(topic);
            topic
        })
    }

    fn update_topic(
        &mut self,
        topic: QueueId,
        settings: &TopicSettings,
    ) -> Result<(), RefusalCause> {
        if !settings.retains() && !self.queues[topic].topic().replaying.is_empty() {
            return Err(Refusal::ReplayRunning.into());
        }
        let before =
            self.queues[topic].meta.settings.as_deref().map_or(0, tags_and_attributes_bytes);
        if tags_and_attributes_bytes(&as_queue_settings(settings).1) > before {
            self.admit_growth()?;
        }
        self.set_topic_settings(topic, settings);
        self.bump_revision(topic);
        Ok(())
    }

    fn set_topic_settings(&mut self, topic: QueueId, settings: &TopicSettings) {
        if !settings.retains() {
            self.detach_messages(topic, &[]);
        }
        let (retention, labels) = as_queue_settings(settings);
        self.queues.change_meta(topic, |meta| meta.settings = Some(Arc::new(labels)));
        self.set_limits(topic, retention, None);
    }

    fn delete_topic(&mut self, id: QueueId) {
        self.queues[id]
            .topic()
            .replaying
            .clone()
            .into_iter()
            .for_each(|it| self.count_owed_as_missed(it));
        let topic = core::mem::take(self.queues[id].topic_mut());
        let count = topic.subscribers.len() as u64;
        self.messages.work.charge_with_limit(count, count);
        self.subscriptions.remove_all_of(&topic);
        topic.discard(&mut self.garbage);
        self.unsubscribe_all_leading_to(id);
        self.detach_messages(id, &[]);
        self.set_limits(id, Retention::default(), None);
        self.send_keys.invalidate_queue_keys(&mut self.queues, id);
        self.queues.delete(id);
    }

    /// Removes the subscriptions that lead to a queue or topic and do not outlive it.
    pub(super) fn unsubscribe_all_leading_to(&mut self, target: QueueId) {
        if self.subscriptions.topic_of.is_empty() {
            return;
        }
        let (name, is_topic) = ((*self.queues[target].name).into(), self.queues[target].is_topic());
        let target = if is_topic { Target::Topic(name) } else { Target::Queue(name) };
        let ids: Vec<u64> =
            self.subscriptions.leading_to(&target).into_iter().flatten().copied().collect();
        self.messages.work.charge_with_limit(ids.len() as u64, ids.len() as u64);
        for id in ids {
            if !self.subscriptions.get(&self.queues, id).1.settings.outlives_target {
                self.unsubscribe(id);
            }
        }
    }

    fn subscribe(
        &mut self,
        name: &str,
        topic: Option<QueueId>,
        settings: &SubscriptionSettings,
        from: SeekTo,
    ) -> TopicResult {
        check_names(settings)?;
        if let Some(id) = topic.and_then(|topic| self.find_equal_subscription(topic, settings)) {
            return Ok(Outcome::Subscribed { id, is_new: false });
        }
        let count = topic.map_or(0, |topic| self.queues[topic].topic().subscribers.len());
        if SUBSCRIPTIONS_PER_TOPIC_MAX.is_reached_by(count) {
            let max = SUBSCRIPTIONS_PER_TOPIC_MAX.get() as u64;
            return Err(Refusal::TooManySubscriptions { max }.into());
        }
        let sources = self.subscriptions.leading_to(&settings.target).map_or(0, |ids| ids.len());
        if SUBSCRIPTIONS_PER_TARGET_MAX.is_reached_by(sources) {
            return Err(
                Refusal::TooManySources { max: SUBSCRIPTIONS_PER_TARGET_MAX.get() as u64 }.into()
            );
        }
        if let Some(topic) = topic.filter(|_| settings.filter.is_some()) {
            self.check_room_for_filter(topic)?;
        }
        topic.map_or(Ok(()), |topic| self.check_isolation(topic, settings))?;
        self.check_filter_and_forwarding(name, settings.filter.is_some(), Some(&settings.target))?;
        let from = self.check_seek(topic, settings, false, from)?;
        self.admit_growth()?;

        let topic = self.find_or_create_topic(name);
        match &settings.target {
            _ if settings.outlives_target => {}
            Target::Queue(name) => drop(self.find_or_create(name)),
            Target::Topic(name) => drop(self.find_or_create_topic(name)),
        }
        let id = self.queues.next_serial();
        let subscriber = Subscriber::new(settings.clone(), self.creator());
        self.subscriptions.insert(&mut self.queues, topic, id, subscriber);
        self.note_subscriptions_changed(topic, settings.filter.is_some());
        self.seek(topic, id, from);
        Ok(Outcome::Subscribed { id, is_new: true })
    }

    fn find_equal_subscription(
        &self,
        topic: QueueId,
        settings: &SubscriptionSettings,
    ) -> Option<u64> {
        let (ids, own) = (
            self.subscriptions.leading_to(&settings.target)?,
            &self.queues[topic].topic().subscribers,
        );
        let work =
            ids.len() as u64 * (1 + subscription_bytes(settings) / (16 * BYTES_PER_UNIT as u64));
        self.messages.work.charge_with_limit(work, work);
        ids.iter().copied().find(|id| own.get(id).is_some_and(|it| *it.settings == *settings))
    }

    fn find_subscription(
        &self,
        topic: QueueId,
        id: u64,
        target: &Target,
    ) -> Result<&Subscriber, Refusal> {
        let found = self.queues[topic].topic().subscribers.get(&id);
        found.filter(|it| it.settings.target == *target).ok_or(Refusal::NoSubscription)
    }

    fn check_room_for_filter(&self, topic: QueueId) -> Result<(), Refusal> {
        match FILTERS_PER_TOPIC_MAX.is_reached_by(self.queues[topic].topic().filtered.len()) {
            true => Err(Refusal::TooManyFilters { max: FILTERS_PER_TOPIC_MAX.get() as u64 }),
            false => Ok(()),
        }
    }

    /// A publisher evaluates only the filter policies of the topic that it names. So this refuses a new policy in a topic
    /// that gets forwarded messages, and a new `target` that is a topic with policies.
    fn check_filter_and_forwarding(
        &self,
        topic: &str,
        adds_filter: bool,
        target: Option<&Target>,
    ) -> Result<(), Refusal> {
        let is_forwarded_to =
            || self.subscriptions.leading_to(&Target::Topic(topic.into())).is_some();
        let next = target.and_then(|it| self.queues.find_target(it)).map(|it| &self.queues[it]);
        let has_filters = next.is_some_and(|it| it.is_topic() && !it.topic().filtered.is_empty());
        match !self.legacy.allows_filter_behind_forwarding()
            && (adds_filter && is_forwarded_to() || has_filters)
        {
            true => Err(Refusal::FilterBehindForwarding),
            false => Ok(()),
        }
    }

    /// Refuses a subscription by which its owner could make publishes to an isolating topic exceed their work.
    fn check_isolation(
        &self,
        topic: QueueId,
        settings: &SubscriptionSettings,
    ) -> Result<(), Refusal> {
        let topic = &self.queues[topic];
        let is_costly = matches!(settings.target, Target::Topic(_))
            || topic.topic().work_with(settings, ISOLATED_SUBJECT_WORDS) > ISOLATED_WORK_UNITS;
        if topic.routing.isolates_subscribers && is_costly {
            Err(Refusal::SubscriptionTooCostly)
        } else {
            Ok(())
        }
    }

    /// Before a subscription ends: counts the copies that its replay was still owed.
    fn count_owed_as_missed(&mut self, id: u64) {
        let (topic, subscriber) = self.subscriptions.get(&self.queues, id);
        self.count_misses(topic, id, subscriber.replay.owed);
    }

    fn change_subscription(
        &mut self,
        topic: QueueId,
        id: u64,
        settings: &SubscriptionSettings,
    ) -> Result<(), RefusalCause> {
        let old = self.find_subscription(topic, id, &settings.target)?;
        check_names(settings)?;
        if settings.filter.is_some() && old.settings.filter.is_none() {
            self.check_room_for_filter(topic)?;
            self.check_filter_and_forwarding(&self.queues[topic].name, true, None)?;
        }
        if (&settings.pattern, &settings.conditions)
            != (&old.settings.pattern, &old.settings.conditions)
        {
            self.check_isolation(topic, settings)?;
        }
        if old.cursor.is_some() && settings.reads_messages() {
            return Err(Refusal::NeedsBodies.into());
        }
        if !settings.outlives_target && self.queues.find_target(&settings.target).is_none() {
            return Err(Refusal::NoTarget.into());
        }
        if subscription_bytes(settings) > subscription_bytes(&old.settings) {
            self.admit_growth()?;
        }
        let old = self.subscriptions.remove(&mut self.queues, id);
        let has_new_filter = old.settings.filter != settings.filter;
        let creator = self.creator_after_change(old.creator);
        let new = Subscriber { settings: Arc::new(settings.clone()), creator, ..old };
        self.subscriptions.insert(&mut self.queues, topic, id, new);
        self.note_subscriptions_changed(topic, has_new_filter);
        Ok(())
    }

    pub(super) fn unsubscribe(&mut self, id: u64) {
        self.count_owed_as_missed(id);
        let topic = self.subscriptions.topic_of[&id];
        let old = self.subscriptions.remove(&mut self.queues, id);
        self.note_subscriptions_changed(topic, old.settings.filter.is_some());
    }

    fn note_subscriptions_changed(&mut self, topic: QueueId, with_filters: bool) {
        self.bump_revision(topic);
        if with_filters {
            let topic = &mut self.queues[topic];
            topic.topic_mut().counters.filters_revision = topic.meta.revision;
        }
    }
}
