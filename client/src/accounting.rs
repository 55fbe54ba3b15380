//! What the cluster knows of lost messages and of applied definitions.

use crate::admin::Admin;
use crate::error::unexpected;
use crate::queue::QueueError;
use queues::{
    AppliedDefinitions, DefinitionsRecord, Inquiry, Loss, Outcome, Part, PartHistory, PartsRecord,
    Target,
};

impl Admin<'_> {
    /// For each cause, the 16 queues or topics that lost messages last. Needs the permission to observe.
    pub async fn losses(self) -> Result<Vec<Loss>, QueueError> {
        match self.client.inquire(Inquiry::Losses, QueueError::Aborted).await? {
            Outcome::Losses(all) => Ok(all),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Up to 16 queues or topics whose age limit outages have postponed, each with the milliseconds so far. Needs the
    /// permission to observe.
    pub async fn overdue_limits(self) -> Result<Vec<(Target, u64)>, QueueError> {
        match self.client.inquire(Inquiry::Overdue, QueueError::Aborted).await? {
            Outcome::Overdue(all) => Ok(all),
            other => Err(unexpected(&other).into()),
        }
    }

    #[doc(hidden)]
    pub async fn applied_definitions(self) -> Result<AppliedDefinitions, QueueError> {
        match self.client.inquire(Inquiry::Definitions, QueueError::Aborted).await? {
            Outcome::Definitions(applied) => Ok(*applied),
            other => Err(unexpected(&other).into()),
        }
    }

    #[doc(hidden)]
    pub async fn defined_parts(
        self,
        parts: Vec<Part>,
    ) -> Result<Vec<Option<PartHistory>>, QueueError> {
        match self.client.inquire(Inquiry::DefinedParts(parts), QueueError::Aborted).await? {
            Outcome::DefinedParts(found) => Ok(found),
            other => Err(unexpected(&other).into()),
        }
    }

    #[doc(hidden)]
    pub async fn record_parts(self, record: &PartsRecord) -> Result<(), QueueError> {
        self.client.submit_encoded(record.encode(), QueueError::Aborted).await.map(drop)
    }

    #[doc(hidden)]
    pub async fn record_definitions(self, record: &DefinitionsRecord) -> Result<(), QueueError> {
        self.client.submit_encoded(record.encode(), QueueError::Aborted).await.map(drop)
    }
}
