//! The context of one SQS request, shared by all action handlers: its queue, its batch and its answer.
//!
//! Actions on messages use cached settings, and so cost only one commit. That is safe because each operation has the
//! cached revision as its precondition, and a refusal that rests only on cached settings is checked again with settings
//! from a linearizable read.

use super::error::{Error, Kind, Result};
use super::input::Value;
use super::names::{self, AWS_ACCOUNT_ID, TokenCodec, escaped};
use super::output::{Output, Protocol};
use super::signature::Signature;
use crate::account::{CALL_TIMEOUT, CachedQueue};
use crate::caller::Caller;
use crate::exchange::Request;
use crate::gateway::Gateway;
use crate::proxy;
use client::{Description, Precondition, Queue};
use engine::ids::ClusterId;
use engine::limits;
use hyper::StatusCode;
use std::borrow::Cow;
use std::rc::Rc;
use tokio::time::Instant;

const ENTRIES_MAX: usize = 10;

pub(super) struct Call<'a> {
    pub(super) gateway: &'a Gateway,
    pub(super) request: &'a Request,
    pub(super) caller: &'a Caller,
    pub(super) cluster: ClusterId,
    pub(super) signature: Signature<'a>,
    pub(super) protocol: Protocol,
    pub(super) action: &'a str,
    pub(super) input: &'a Value<'a>,
    pub(super) began: Instant,
}

/// An entry of a batch. A non-batch action is treated as a batch of one, with an empty id.
pub(super) struct Entry<'a> {
    pub(super) id: &'a str,
    pub(super) input: &'a Value<'a>,
}

impl<'a> Call<'a> {
    pub(super) fn output(&self) -> Output<'a> {
        Output::new(self.protocol, self.action, true)
    }

    /// The answer of an action without a result.
    pub(super) fn empty_output(&self) -> Output<'a> {
        Output::new(self.protocol, self.action, false)
    }

    /// A queue's URL. Many clients connect to the host in this URL, so they must be able to reach that host.
    pub(super) fn url(&self, queue: &str) -> String {
        format!("{}/{AWS_ACCOUNT_ID}/{}", proxy::base_url(self.request), escaped(queue))
    }

    pub(super) fn arn(&self, queue: &str) -> String {
        format!("arn:aws:sqs:{}:{AWS_ACCOUNT_ID}:{}", self.signature.region(), escaped(queue))
    }

    pub(super) fn token_codec(&self, scope: &str) -> TokenCodec {
        TokenCodec::new(self.cluster, scope)
    }

    /// The queue's name, taken from the parameter `QueueUrl` or, without it, from the request's path.
    pub(super) fn queue_name(&self) -> Result<Cow<'a, str>> {
        let url = self.input.text("QueueUrl")?.unwrap_or(self.request.uri().path());
        let name = names::queue_name_from_url_or_arn(url, '/');
        match name.len() {
            0 => Err(Error::missing("QueueUrl")),
            1..=limits::NAME_BYTES_MAX => Ok(name),
            _ => Err(Error::queue_not_found()),
        }
    }

    /// Reads a queue linearizably; `None` if it does not exist.
    pub(super) async fn find(&self, name: &str) -> Result<Option<Rc<CachedQueue>>> {
        if !(1..=limits::NAME_BYTES_MAX).contains(&name.len()) {
            return Ok(None);
        }
        match Box::pin(self.caller.describe(name)).await.map_err(Error::from) {
            Err(error) if error.kind == Kind::QueueDoesNotExist => Ok(None),
            found => found.map(Some),
        }
    }

    /// Reads the request's queue linearizably.
    pub(super) async fn read_queue_linearizably(&self) -> Result<Rc<CachedQueue>> {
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

    /// Whether an action lost a race with a change of settings, and has time to run again.
    pub(super) fn should_retry(&self, error: &Error) -> bool {
        error.kind == Kind::ConcurrentModification && self.began.elapsed() < 2 * CALL_TIMEOUT
    }

    /// Runs an action with the queue's cached settings, and again with fresh ones if they may have been stale. The
    /// action must have had no effect if it fails with status 400.
    pub(super) async fn run_with_cached_settings(
        &self,
        action: impl AsyncFn(&Self, &Description) -> Result<Output<'a>>,
    ) -> Result<Output<'a>> {
        let mut cached = self.caller.cached_description(&self.queue_name()?);
        loop {
            let (known, is_cached) = match cached.take() {
                Some(known) => (known, true),
                None => (self.read_queue_linearizably().await?, false),
            };
            match action(self, &known.description).await {
                Err(error) if is_cached && error.kind.status() == StatusCode::BAD_REQUEST => {}
                Err(error) if self.should_retry(&error) => {}
                answer => return answer,
            }
        }
    }

    pub(super) fn is_batch(&self) -> bool {
        self.action.ends_with("Batch")
    }

    pub(super) fn entries(&self) -> Result<Vec<Entry<'a>>> {
        if !self.is_batch() {
            return Ok(vec![Entry { id: "", input: self.input }]);
        }
        let inputs = self.input.list("Entries")?;
        let (action, count) = (self.action, inputs.len());
        if count == 0 {
            let text = format!("There should be at least one {action}RequestEntry in the request.");
            return Err(Kind::EmptyBatchRequest.with_message(text));
        }
        if count > ENTRIES_MAX {
            return Err(Kind::TooManyEntriesInBatchRequest.with_message(format!(
                "Maximum number of entries per request are {ENTRIES_MAX}. You have sent {count}."
            )));
        }
        let mut entries: Vec<Entry<'a>> = Vec::with_capacity(count);
        for input in inputs {
            let id = input.text("Id")?.unwrap_or_default();
            if !names::is_valid_sqs_name(id) {
                return Err(Kind::InvalidBatchEntryId.with_message(
                    "A batch entry id can only contain alphanumeric characters, hyphens and underscores. It can be at \
                     most 80 letters long.",
                ));
            }
            if entries.iter().any(|entry| entry.id == id) {
                return Err(
                    Kind::BatchEntryIdsNotDistinct.with_message(format!("Id {id} repeated."))
                );
            }
            entries.push(Entry { id, input });
        }
        Ok(entries)
    }

    /// The answer to a batch, from one result for each entry.
    pub(super) fn batch_output<T>(
        &self,
        entries: &[Entry<'_>],
        results: &[Result<T>],
        write: impl Fn(&mut Output<'a>, &T),
    ) -> Output<'a> {
        let (mut output, element) = (self.output(), [self.action, "ResultEntry"].concat());
        let all = || entries.iter().map(|entry| entry.id).zip(results);
        let successful = all().filter_map(|(id, result)| Some((id, result.as_ref().ok()?)));
        output.list(["Successful", &element], successful, |output, (id, result)| {
            output.object(|output| {
                output.text("Id", id);
                write(output, result);
            });
        });
        let failed = all().filter_map(|(id, result)| Some((id, result.as_ref().err()?)));
        output.list(["Failed", "BatchResultErrorEntry"], failed, |output, (id, error)| {
            output.object(|output| {
                output.text("Id", id);
                output.literal("SenderFault", true);
                output.text("Code", &error.kind.code());
                output.text("Message", &error.message);
            });
        });
        output
    }
}
