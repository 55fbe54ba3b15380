//! Remembers whether the cluster has reached feature level 11, for calls that do without it on an older one.

use super::{Queue, QueueError};
use crate::error::ErrorKind;
use crate::leases::lock;
use std::time::Duration;
use tokio::time::Instant;

/// A level never falls, so only a lower one is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

impl Queue {
    /// Whether the cluster keeps the records of jobs.
    #[doc(hidden)]
    pub async fn supports_jobs(&self) -> Result<bool, QueueError> {
        let known = &self.client().shared.has_jobs;
        let recent = lock(known).filter(|(yes, at)| *yes || at.elapsed() < RECHECK_INTERVAL);
        if let Some((answer, _)) = recent {
            return Ok(answer);
        }
        let answer = match self.completed_jobs().await {
            Err(QueueError::TooOld) => false,
            // An older cluster denies no request that it cannot decode.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(true),
            other => other.map(|_| true)?,
        };
        *lock(known) = Some((answer, Instant::now()));
        Ok(answer)
    }
}
