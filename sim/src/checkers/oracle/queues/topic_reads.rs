//! What each read of the reference model's topics returns.

use super::QueueModel;
use super::pools::subscription_bytes;
use super::topics::Topic;
use engine::limits::bounds::{LISTED_PER_PAGE_MAX, PAGE_BYTES_TARGET};
use queues::{
    Invalid, Outcome, Precondition, Refusal, Reply, Subscription, SubscriptionsOf, Target,
    TopicDescription, TopicInfo, TopicInquiry,
};

/// The items that fit a page: up to `max`, and none after those that reach its size in bytes.
fn page<T>(all: impl Iterator<Item = T>, max: u32, bytes_of: impl Fn(&T) -> u64) -> Vec<T> {
    let mut bytes = 0;
    let fits = |it: &T| {
        let has_room = bytes < PAGE_BYTES_TARGET.get();
        bytes += bytes_of(it);
        has_room
    };
    all.take(LISTED_PER_PAGE_MAX.get().min(max as usize)).take_while(fits).collect()
}

impl QueueModel {
    pub(super) fn inquire(&self, inquiry: &TopicInquiry) -> Reply {
        if !self.level_supports_idempotent_calls() {
            return Reply::Invalid(Invalid::Undecodable);
        }
        self.try_inquire(inquiry).unwrap_or_else(|refusal| Outcome::Refused(refusal).to_reply())
    }

    fn try_inquire(&self, inquiry: &TopicInquiry) -> Result<Reply, Refusal> {
        let find = |name| self.check_topic(name, Precondition::None);
        let bytes_of = |it: &&Subscription| subscription_bytes(&it.settings);
        let outcome = match inquiry {
            TopicInquiry::Describe { topic } => {
                Outcome::Topic(Box::new(self.describe_topic(topic, find(topic)?)))
            }
            TopicInquiry::List { after, max } => {
                let later = self.topics.by_name.iter().filter(|it| Some(it.0) > after.as_ref());
                Outcome::Topics(page(
                    later.map(|(name, it)| self.topic_info(name, it)),
                    *max,
                    |_| 0,
                ))
            }
            TopicInquiry::Subscriptions { of, after, max } => {
                if let SubscriptionsOf::Topic(name) = of {
                    find(name)?;
                }
                let is_listed = |it: &&Subscription| match of {
                    SubscriptionsOf::Cluster => true,
                    SubscriptionsOf::Topic(name) => it.topic == *name,
                    SubscriptionsOf::Target(target) => it.settings.target == *target,
                    other => panic!("the reference model does not know {other:?}"),
                };
                let later = self.topics.subscriptions.values().filter(|it| it.id > *after);
                let found = page(later.filter(is_listed), *max, bytes_of);
                Outcome::Subscriptions(found.into_iter().cloned().collect())
            }
            TopicInquiry::Filters { topic, after } => {
                let later = self.topics.subscriptions_of(topic).filter(|it| it.id > *after);
                let all = later.filter_map(|it| Some((it.id, it.settings.filter.clone()?)));
                let filters = page(all, u32::MAX, |(_, filter)| filter.policy.len() as u64);
                Outcome::Filters { revision: find(topic)?.filters_revision, filters }
            }
            TopicInquiry::Browse { topic, after, max } => {
                return Ok(self.queues[find(topic)?.queue].browse(
                    *after,
                    *max,
                    self.delivery_bytes_target(),
                ));
            }
            other => panic!("the reference model does not know {other:?}"),
        };
        Ok(outcome.to_reply())
    }

    fn topic_info(&self, name: &str, topic: &Topic) -> TopicInfo {
        let (mut it, counts) = (TopicInfo::default(), self.queues[topic.queue].counts);
        name.clone_into(&mut it.name);
        for subscription in self.topics.subscriptions_of(name) {
            it.subscriptions += 1;
            it.replaying += u64::from(subscription.replayed_to.is_some());
        }
        (it.published_total, it.copies_total, it.missed_total) =
            (topic.published_total, topic.copies_total, topic.missed_total);
        (it.retained, it.retained_bytes) = (counts.available, counts.bytes);
        it
    }

    fn describe_topic(&self, name: &str, topic: &Topic) -> TopicDescription {
        let (mut it, queue) = (TopicDescription::default(), &self.queues[topic.queue]);
        (it.info, it.settings) = (self.topic_info(name, topic), topic.settings.clone());
        (it.revision, it.created, it.modified) = (queue.revision, queue.created, queue.modified);
        let sizes = self.topics.subscriptions_of(name).filter_map(|it| {
            let Target::Queue(name) = &it.settings.target else { return None };
            Some((name.clone(), self.queues[*self.numbers.get(name)?].messages.len() as u64))
        });
        it.fullest_queue = sizes.min_by_key(|(_, count)| core::cmp::Reverse(*count));
        it
    }

    /// Names of the topics, in order.
    pub fn topic_names(&self) -> impl Iterator<Item = &str> {
        self.topics.by_name.keys().map(String::as_str)
    }
}
