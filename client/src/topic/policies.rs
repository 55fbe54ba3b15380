//! Checks and reads the filter policies of a topic. Next: `filter::cache`, which keeps them.

use crate::api::Client;
use crate::error::unexpected;
use crate::filter::cache::Policies;
use crate::filter::{Policy, PolicyCache};
use crate::queue::QueueError;
use crate::{CallError, OperateError, Rejected};
use engine::queue::{Filter, Outcome, TopicInquiry};
use std::sync::Arc;

/// From this feature level on, every node can evaluate wildcards and excluded suffixes.
const LEVEL_WILDCARDS: u16 = 10;
const LEVEL_UNREADABLE_BODIES: u16 = 10;

impl Client {
    /// Before the first publish: keeps filter policies in a cache that other clients of this cluster use too.
    #[doc(hidden)]
    pub fn share_policy_cache(&self, cache: Arc<PolicyCache>) {
        self.shared.policies.get_or_init(|| cache);
    }

    pub(crate) fn policy_cache(&self) -> &PolicyCache {
        self.shared.policies.get_or_init(|| PolicyCache::new(usize::MAX).into())
    }

    /// Checks that a policy is valid, also for each node, which evaluates it for publishers over HTTP and SNS.
    pub(super) async fn check_filter(&self, filter: Option<&Filter>) -> Result<(), QueueError> {
        if !filter.map(Policy::parse).transpose()?.is_some_and(|it| it.needs_level_10()) {
            return Ok(());
        }
        if self.has_level(LEVEL_WILDCARDS).await? { Ok(()) } else { Err(QueueError::TooOld) }
    }

    async fn has_level(&self, level: u16) -> Result<bool, QueueError> {
        match Box::pin(self.agreement()).await {
            Ok(status) => Ok(status.agreement.level >= level),
            Err(OperateError::Call(error)) => Err(error.into()),
            Err(OperateError::TooOld { .. } | OperateError::Refused(_)) => Ok(false),
        }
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
                let reports_unreadable =
                    by_subscription.iter().any(|(_, it)| Policy::reads_body(it))
                        && self.has_level(LEVEL_UNREADABLE_BODIES).await?;
                return Ok(Policies {
                    revision,
                    by_subscription,
                    memory_bytes,
                    reports_unreadable,
                });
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
