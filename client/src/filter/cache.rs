//! The filter policies of topics as this client last read them, and the choice that they make for a message.

use super::Policy;
use engine::queue::{FilterChoice, Message};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The most topics whose policies a client remembers. Forgetting one costs its next publish a second attempt.
const CACHED_TOPICS_MAX: usize = 1_024;
/// The most JSON that the remembered policies were parsed from; more than one topic can have.
const CACHED_POLICY_BYTES_MAX: usize = 16 << 20;

/// The policies of one topic. The default suits a topic that never had any.
#[derive(Default, Debug)]
pub(crate) struct Policies {
    pub(crate) revision: u64,
    pub(crate) by_subscription: Vec<(u64, Policy)>,
    pub(crate) json_bytes: usize,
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

    pub(crate) fn insert(&self, topic: &str, policies: Arc<Policies>) {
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
