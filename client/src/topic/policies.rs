//! Reads the filter policies of a topic. Next: `filter::cache`, which keeps them.

use crate::api::Client;
use crate::error::unexpected;
use crate::filter::Policy;
use crate::filter::cache::Policies;
use crate::queue::QueueError;
use engine::queue::{Outcome, TopicInquiry};
use std::sync::Arc;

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
                self.shared.policies.insert(topic, Arc::clone(&policies));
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
