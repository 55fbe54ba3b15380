//! The queue that a request names, and its settings.

use crate::account::CachedQueue;
use crate::aws::call::Call;
use crate::aws::error::{Error, Kind, Result};
use crate::aws::names::{self, AWS_ACCOUNT_ID, escaped};
use crate::aws::output::Output;
use crate::proxy;
use client::{Description, Precondition, Queue};
use engine::limits;
use std::borrow::Cow;
use std::sync::Arc;

impl<'a> Call<'a> {
    /// A queue's URL. Many clients connect to the host in this URL, so they must be able to reach that host.
    pub(super) fn url(&self, queue: &str) -> String {
        format!("{}/{AWS_ACCOUNT_ID}/{}", proxy::base_url(self.request), escaped(queue))
    }

    /// The queue's name, taken from the parameter `QueueUrl` or, without it, from the request's path.
    pub(super) fn queue_name(&self) -> Result<Cow<'a, str>> {
        let url = self.input.text("QueueUrl")?.unwrap_or(self.request.uri().path());
        if names::is_foreign_url(url) {
            return Err(Error::queue_not_found().in_other_account());
        }
        let name = names::queue_name_from_url_or_arn(url, '/');
        match name.len() {
            0 => Err(Error::missing("QueueUrl")),
            1..=limits::NAME_BYTES_MAX => Ok(name),
            _ => Err(Error::queue_not_found()),
        }
    }

    /// Reads a queue linearizably; `None` if it does not exist.
    pub(super) async fn find(&self, name: &str) -> Result<Option<Arc<CachedQueue>>> {
        if !(1..=limits::NAME_BYTES_MAX).contains(&name.len()) {
            return Ok(None);
        }
        match Box::pin(self.caller.describe(name)).await.map_err(Error::from) {
            Err(error) if error.kind == Kind::QueueDoesNotExist => Ok(None),
            found => found.map(Some),
        }
    }

    /// Reads the request's queue linearizably.
    pub(super) async fn read_queue_linearizably(&self) -> Result<Arc<CachedQueue>> {
        self.find(&self.queue_name()?).await?.ok_or_else(Error::queue_not_found)
    }

    /// A queue handle whose operations take effect only while the queue's settings are still at the described revision.
    pub(super) fn queue_at_revision(&self, queue: &Description) -> Queue {
        self.caller.client.queue(&queue.info.name).provided(Precondition::Revision(queue.revision))
    }

    /// Checks that the queue still has these settings, for an action that runs no operation with that precondition.
    pub(super) async fn check_revision_is_current(&self, queue: &Description) -> Result<()> {
        let is_current =
            self.read_queue_linearizably().await?.description.revision == queue.revision;
        if is_current { Ok(()) } else { Err(Error::concurrent_modification()) }
    }

    /// Runs an action with the queue's settings, as [`run_with_settings`](Self::run_with_settings) does.
    pub(super) async fn run_with_cached_settings(
        &self,
        action: impl AsyncFn(&Self, &Description) -> Result<Output<'a>>,
    ) -> Result<Output<'a>> {
        let cached = self.caller.cached_description(&self.queue_name()?);
        let read = async || self.read_queue_linearizably().await;
        self.run_with_settings(cached, read, async |it| action(self, &it.description).await).await
    }
}
