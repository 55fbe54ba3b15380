//! Reads the filter policies of a topic. Next: `filter::cache`, which keeps them.

use crate::api::Client;
use crate::error::unexpected;
use crate::filter::cache::Policies;
use crate::filter::{Policy, PolicyCache};
use crate::queue::QueueError;
use crate::{CallError, Rejected};
use queues::{Outcome, TopicInquiry};
use std::sync::Arc;

impl Client {
    /// Before the first publish: keeps filter policies in a cache that other clients of this cluster use too.
    #[doc(hidden)]
    pub fn share_policy_cache(&self, cache: Arc<PolicyCache>) {
        self.shared.policies.get_or_init(|| cache);
    }

    pub(crate) fn policy_cache(&self) -> &PolicyCache {
        self.shared.policies.get_or_init(|| PolicyCache::new(usize::MAX).into())
    }

    /// A topic's policies, after the cluster has refused a choice by their `outdated` revision.
    pub(crate) async fn refresh_policies(
        &self,
        topic: &str,
        outdated: u64,
    ) -> Result<Arc<Policies>, QueueError> {
        let (timeout, refresh) = (
            self.timeout(),
            self.policy_cache().refresh(topic, outdated, Box::pin(self.read_policies(topic))),
        );
        tokio::time::timeout(timeout, refresh).await.map_err(|_| {
            let trouble = format!("the filter policies of topic `{topic}` are still being read");
            CallError::from(Rejected::Deadline { timeout, trouble })
        })?
    }

    /// If the policies change between two pages, the result has the older revision, so the cluster refuses what it chooses.
    async fn read_policies(&self, topic: &str) -> Result<Policies, QueueError> {
        let (mut first_revision, mut by_subscription, mut after) = (None, Vec::new(), 0);
        let mut memory_bytes = 0;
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
                return Ok(Policies { revision, by_subscription, memory_bytes });
            };
            after = *last;
            self.policy_cache().make_room(memory_bytes);
            for (id, filter) in filters {
                // A page takes tens of milliseconds to parse.
                tokio::task::yield_now().await;
                match Policy::parse(&filter) {
                    Ok(policy) => {
                        memory_bytes += policy.memory_bytes();
                        by_subscription.push((id, policy));
                    }
                    // One subscriber must not be able to stop all publishers.
                    Err(error) => {
                        tracing::warn!(topic, subscription = id, %error, "an invalid filter policy matches no messages")
                    }
                }
            }
        }
    }
}
