//! Reads of topics and subscriptions, which change nothing.

use crate::protocol::outcome::{Outcome, Refusal};
use crate::protocol::settings::{QueueSettings, Retention};
use crate::protocol::topic::{
    Subscription, SubscriptionsOf, Target, TopicDescription, TopicInfo, TopicSettings,
};
use crate::state::State;
use crate::state::subscribers::{Subscriber, TopicCounters, subscription_bytes};
use crate::store::message::QueueId;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Bound;
use engine::limits::bounds::{LISTED_PER_PAGE_MAX, PAGE_BYTES_TARGET};
use engine::limits::work::BYTES_PER_UNIT;

fn ids_after(after: u64) -> (Bound<u64>, Bound<u64>) {
    (Bound::Excluded(after), Bound::Unbounded)
}

impl State {
    pub(crate) fn existing_topic(&self, name: &str) -> Result<QueueId, Refusal> {
        self.queues.find_topic(name).ok_or(Refusal::NoTopic)
    }

    /// The topics whose names are greater than `after`, in the order of their names.
    pub(crate) fn topic_infos(&self, after: Option<&str>) -> impl Iterator<Item = TopicInfo> {
        self.queues.topics_after(after).map(|topic| self.topic_info(topic))
    }

    fn topic_info(&self, id: QueueId) -> TopicInfo {
        let (queue, topic) = (&self.queues[id], self.queues[id].topic());
        let TopicCounters { published_total, copies_total, missed_total, .. } = topic.counters;
        TopicInfo {
            name: (*queue.name).into(),
            subscriptions: topic.subscribers.len() as u64,
            replaying: topic.replaying.len() as u64,
            published_total,
            copies_total,
            missed_total,
            retained: queue.available,
            retained_bytes: queue.bytes,
        }
    }

    pub(crate) fn list_topics(&self, after: Option<&str>, max: u32) -> Outcome {
        Outcome::Topics(self.page(self.topic_infos(after).map(|it| (0, it)), max))
    }

    /// Of the queues that subscribe to a topic, the one that holds most messages, and their number.
    pub(crate) fn fullest_queue(&self, topic: QueueId) -> Option<(&str, u64)> {
        let subscribers = &self.queues[topic].topic().subscribers;
        self.messages.work.charge_with_limit(subscribers.len() as u64, subscribers.len() as u64);
        let targets = subscribers.values().filter_map(|it| match &it.settings.target {
            Target::Queue(name) => Some((&**name, self.queues[self.queues.find(name)?].len())),
            Target::Topic(_) => None,
        });
        targets.min_by_key(|(_, len)| Reverse(*len))
    }

    pub(crate) fn describe_topic(&self, id: QueueId) -> Outcome {
        let queue = &self.queues[id];
        let Retention { max_age_millis, max_bytes, max_messages, .. } = *queue.retention();
        let QueueSettings { attributes, tags, .. } =
            queue.meta.settings.as_deref().cloned().unwrap_or_default();
        let description = TopicDescription {
            info: self.topic_info(id),
            settings: TopicSettings { max_age_millis, max_bytes, max_messages, attributes, tags },
            revision: queue.meta.revision,
            created: queue.meta.created,
            modified: queue.meta.modified,
            fullest_queue: self.fullest_queue(id).map(|(name, len)| (name.into(), len)),
        };
        Outcome::Topic(description.into())
    }

    pub(crate) fn list_subscriptions(
        &self,
        of: &SubscriptionsOf,
        after: u64,
        max: u32,
    ) -> Result<Outcome, Refusal> {
        let page = |ids: &mut dyn Iterator<Item = &u64>| {
            let each = ids
                .map(|id| self.subscription(*id))
                .map(|it| (subscription_bytes(&it.settings), it));
            Outcome::Subscriptions(self.page(each, max))
        };
        Ok(match of {
            SubscriptionsOf::Cluster => {
                page(&mut self.subscriptions.topic_of.range(ids_after(after)).map(|it| it.0))
            }
            SubscriptionsOf::Topic(name) => {
                let own = &self.queues[self.existing_topic(name)?].topic().subscribers;
                page(&mut own.range(ids_after(after)).map(|it| it.0))
            }
            SubscriptionsOf::Target(target) => page(
                &mut self
                    .subscriptions
                    .leading_to(target)
                    .into_iter()
                    .flat_map(|ids| ids.range(ids_after(after))),
            ),
        })
    }

    fn subscription(&self, id: u64) -> Subscription {
        let (topic, subscriber) = self.subscriptions.get(&self.queues, id);
        let Subscriber { ref settings, copies_total, missed_total, cursor: replayed_to, .. } =
            *subscriber;
        let (topic, settings) = ((*self.queues[topic].name).into(), (**settings).clone());
        Subscription { id, topic, settings, copies_total, missed_total, replayed_to }
    }

    pub(crate) fn list_filters(&self, topic: QueueId, after: u64) -> Outcome {
        let topic = self.queues[topic].topic();
        let each = topic.filtered.range(ids_after(after)).filter_map(|id| {
            let filter = topic.subscribers[id].settings.filter.as_ref()?;
            Some((filter.policy.len() as u64, (*id, filter.clone())))
        });
        Outcome::Filters {
            revision: topic.counters.filters_revision,
            filters: self.page(each, u32::MAX),
        }
    }

    /// The first items, of which each comes with its size in bytes, up to the bounds of a page.
    fn page<T>(&self, items: impl Iterator<Item = (u64, T)>, max: u32) -> Vec<T> {
        let (mut page, mut total) = (Vec::new(), 0);
        for (bytes, item) in items.take(max as usize) {
            if LISTED_PER_PAGE_MAX.is_reached_by(page.len())
                || PAGE_BYTES_TARGET.is_reached_by(total)
            {
                break;
            }
            page.push(item);
            total += bytes;
        }
        let work = page.len() as u64 + total / BYTES_PER_UNIT as u64;
        self.messages.work.charge_with_limit(work, work);
        page
    }
}
