//! What a publish needs to know of its topic, cached for one user. Next: `sns::publish`.

use engine::limits::bounds::gateway::DESCRIPTION_CACHE_BYTES_MAX;
use server::locked::Locked;
use std::collections::BTreeMap;

/// The most memory of one topic in a [`TopicCache`].
const CACHED_TOPIC_BYTES: usize = 512;

/// The rules of the topics to which one user has published. They may be stale; see `Call::run_with_settings`.
#[derive(Default)]
pub(crate) struct TopicCache(Locked<BTreeMap<String, PublishRules>>);

/// The rules for validating and deduplicating publishes, derived from the topic's settings.
#[derive(Clone, Copy)]
pub(crate) struct PublishRules {
    pub(crate) revision: u64,
    pub(crate) is_fifo: bool,
    pub(crate) deduplicates_by_content: bool,
    pub(crate) deduplicates_by_group: bool,
    pub(crate) bytes_max: usize,
}

impl TopicCache {
    pub(crate) fn find(&self, topic: &str) -> Option<PublishRules> {
        self.0.lock().get(topic).copied()
    }

    pub(crate) fn insert(&self, topic: &str, rules: PublishRules) {
        let mut all = self.0.lock();
        if DESCRIPTION_CACHE_BYTES_MAX.is_exceeded_by((all.len() + 1) * CACHED_TOPIC_BYTES) {
            all.clear();
        }
        all.insert(topic.to_owned(), rules);
    }
}
