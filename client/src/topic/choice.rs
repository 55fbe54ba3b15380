//! The filter policies of topics as this client last read them, and the choice that they make for a message.

use crate::api::Client;
use crate::error::unexpected;
use crate::filter::Policy;
use crate::queue::QueueError;
use engine::queue::{FilterChoice, Message, Outcome, TopicInquiry};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The most topics whose policies a client remembers. Forgetting one costs its next publish a second attempt.
const CACHED_TOPICS_MAX: usize = 1_024;
/// The most JSON that the remembered policies were parsed from; more than one topic can have.
const CACHED_POLICY_BYTES_MAX: usize = 16 << 20;

/// The policies of one topic. The default suits a topic that never had any.
#[derive(Default, Debug)]
pub(crate) struct Policies {
    revision: u64,
    by_subscription: Vec<(u64, Policy)>,
    json_bytes: usize,
}

/// The policies of the topics that have or had any; shared by a client and its clones.
#[derive(Default, Debug)]
pub(crate) struct PolicyCache(Mutex<BTreeMap<String, Arc<Policies>>>);

impl Policies {
    pub(crate) fn choose(&self, message: &Message) -> FilterChoice {
        let passes = Policy::match_each(self.by_subscription.iter().map(|it| &it.1), message);
        let passed = self.by_subscription.iter().zip(passes).filter(|(_, passes)| *passes);
        FilterChoice::new(self.revision, passed.map(|((id, _), _)| *id).collect())
    }
}

impl PolicyCache {
    pub(crate) fn find(&self, topic: &str) -> Option<Arc<Policies>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(topic).cloned()
    }

    fn insert(&self, topic: &str, policies: Arc<Policies>) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.remove(topic);
        let mut bytes = all.values().chain([&policies]).map(|it| it.json_bytes).sum::<usize>();
        while all.len() >= CACHED_TOPICS_MAX || bytes > CACHED_POLICY_BYTES_MAX {
            let Some((_, forgotten)) = all.pop_first() else { break };
            bytes -= forgotten.json_bytes;
        }
        all.insert(topic.to_owned(), policies);
    }
}

impl Client {
    /// Reads a topic's policies, and remembers them. If they change between two pages, the result has the older
    /// revision, so the cluster refuses what it chooses.
    pub(crate) async fn read_policies(&self, topic: &str) -> Result<Arc<Policies>, QueueError> {
        let (mut first_revision, mut by_subscription, mut after) = (None, Vec::new(), 0);
        let mut json_bytes = 0;
        loop {
            let page = self
                .topic(topic)
                .inquire(TopicInquiry::Filters { topic: topic.into(), after })
                .await?;
            let Outcome::Filters { revision, filters } = page else {
                return Err(unexpected(&page).into());
            };
            let revision = *first_revision.get_or_insert(revision);
            let Some((last, _)) = filters.last() else {
                let policies = Arc::new(Policies { revision, by_subscription, json_bytes });
                self.policies.insert(topic, Arc::clone(&policies));
                return Ok(policies);
            };
            after = *last;
            for (id, filter) in filters {
                json_bytes += filter.policy.len();
                match Policy::parse(&filter) {
                    Ok(policy) => by_subscription.push((id, policy)),
                    // One subscriber must not be able to stop all publishers.
                    Err(error) => {
                        tracing::warn!(topic, subscription = id, %error, "a filter policy passes nothing")
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_bounded_in_topics_and_in_bytes_and_keeps_the_newest() {
        for (json_bytes, kept) in [(1, CACHED_TOPICS_MAX), (CACHED_POLICY_BYTES_MAX / 3, 3)] {
            let cache = PolicyCache::default();
            for topic in (0..2 * CACHED_TOPICS_MAX).rev().map(|it| format!("{it:04}")) {
                cache.insert(&topic, Arc::new(Policies { json_bytes, ..Policies::default() }));
                assert!(cache.find(&topic).is_some());
            }
            assert_eq!(cache.0.lock().expect("not poisoned").len(), kept);
        }
    }
}
