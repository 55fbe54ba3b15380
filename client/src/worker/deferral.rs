//! Remembers that a cluster is too old to defer messages. Its workers then start every job.

use crate::leases::lock;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// After a cluster has refused a deferral for its feature level, all jobs start for this long.
const RETRY_DEFERRALS_AFTER: Duration = Duration::from_secs(60);

/// Whether the cluster can defer a message, which it can from feature level 11 on.
#[derive(Default, Debug)]
pub(super) struct DeferralSupport(Mutex<Option<Instant>>);

impl DeferralSupport {
    pub(super) fn is_there(&self) -> bool {
        lock(&self.0).is_none_or(|refused_at| refused_at.elapsed() >= RETRY_DEFERRALS_AFTER)
    }

    pub(super) fn on_refusal(&self) {
        *lock(&self.0) = Some(Instant::now());
    }
}
