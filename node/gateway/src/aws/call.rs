//! The context of one request, shared by all action handlers: its caller, its batch and its answer.
//!
//! Actions on messages use cached settings, and so cost only one commit. That is safe because each operation has the
//! cached revision as its precondition, and a refusal that rests only on cached settings is checked again with settings
//! from a linearizable read.

use super::Service;
use super::error::{Error, Kind, Result};
use super::input::Value;
use super::names::{self, AWS_ACCOUNT_ID, TokenCodec, escaped};
use super::output::{Output, Protocol};
use super::signature::Signature;
use super::unenforced::{Protection, Resource, Unenforced};
use crate::account::CALL_TIMEOUT;
use crate::caller::Caller;
use crate::exchange::Request;
use crate::gateway::Gateway;
use engine::ids::ClusterId;
use hyper::StatusCode;
use std::collections::BTreeMap;
use tokio::time::Instant;

const ENTRIES_MAX: usize = 10;
/// Enough for the result of one send in JSON.
const RESULT_USUAL_BYTES: usize = 128;

pub(crate) struct Call<'a> {
    pub(crate) gateway: &'a Gateway,
    pub(crate) request: &'a Request,
    pub(crate) caller: &'a Caller,
    pub(crate) cluster: ClusterId,
    pub(crate) signature: Signature<'a>,
    pub(crate) service: Service,
    pub(crate) protocol: Protocol,
    pub(crate) action: &'a str,
    pub(crate) input: &'a Value<'a>,
    pub(crate) began: Instant,
}

/// An entry of a batch. A non-batch action is treated as a batch of one, with an empty id.
pub(crate) struct Entry<'a> {
    pub(crate) id: &'a str,
    pub(crate) input: &'a Value<'a>,
}

impl<'a> Call<'a> {
    pub(crate) fn output(&self) -> Output<'a> {
        Output::new(self.service, self.protocol, self.action, true)
    }

    /// The answer of an action without a result.
    pub(crate) fn empty_output(&self) -> Output<'a> {
        Output::new(self.service, self.protocol, self.action, false)
    }

    pub(crate) fn queue_arn(&self, queue: &str) -> String {
        format!("arn:aws:sqs:{}:{AWS_ACCOUNT_ID}:{}", self.signature.region(), escaped(queue))
    }

    pub(crate) fn topic_arn(&self, topic: &str) -> String {
        format!("arn:aws:sns:{}:{AWS_ACCOUNT_ID}:{}", self.signature.region(), escaped(topic))
    }

    pub(crate) fn token_codec(&self, scope: &str) -> TokenCodec {
        TokenCodec::new(self.cluster, scope)
    }

    /// Refuses a change of attributes that adds one which is not enforced.
    pub(crate) fn check_enforced(
        &self,
        resource: Resource,
        before: &BTreeMap<String, String>,
        after: &BTreeMap<String, String>,
    ) -> Result<()> {
        let protection = Protection {
            is_secured: self.gateway.security.is_some(),
            has_encrypted_disks: self.gateway.has_encrypted_disks,
        };
        protection.check_change(resource, before, after).map_err(
            |Unenforced { name, reason, .. }| match resource {
                Resource::Queue => Kind::InvalidAttributeValue.with_message(format!(
                    "Invalid value for the parameter {name}. Reason: {reason}."
                )),
                Resource::Topic | Resource::Subscription => {
                    Error::invalid_parameter(format_args!("Attributes Reason: {name}: {reason}"))
                }
            },
        )
    }

    /// Whether an action lost a race with a change of settings, and has time to run again.
    pub(crate) fn should_retry(&self, error: &Error) -> bool {
        error.kind == Kind::ConcurrentModification && self.began.elapsed() < 2 * CALL_TIMEOUT
    }

    /// Runs an action with cached settings, and again with those that `read` gives if they may have been stale. The
    /// action must have had no effect if it fails with status 400.
    pub(crate) async fn run_with_settings<S>(
        &self,
        mut cached: Option<S>,
        read: impl AsyncFn() -> Result<S>,
        action: impl AsyncFn(&S) -> Result<Output<'a>>,
    ) -> Result<Output<'a>> {
        loop {
            let (settings, is_cached) = match cached.take() {
                Some(settings) => (settings, true),
                None => (read().await?, false),
            };
            match action(&settings).await {
                Err(error) if is_cached && error.kind.status() == StatusCode::BAD_REQUEST => {}
                Err(error) if self.should_retry(&error) => {}
                answer => return answer,
            }
        }
    }

    /// Repeats a compare-and-swap for as long as it loses races and has time.
    pub(crate) async fn retry_on_conflict<T>(
        &self,
        attempt: impl AsyncFn() -> Result<T>,
    ) -> Result<T> {
        loop {
            match attempt().await {
                Err(error) if self.should_retry(&error) => {}
                done => return done,
            }
        }
    }

    pub(crate) fn is_batch(&self) -> bool {
        self.action.ends_with("Batch")
    }

    pub(crate) fn entries(&self) -> Result<Vec<Entry<'a>>> {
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
    pub(crate) fn batch_output<T>(
        &self,
        entries: &[Entry<'_>],
        results: &[Result<T>],
        write: impl Fn(&mut Output<'a>, &T),
    ) -> Output<'a> {
        let (mut output, element) = (self.output(), [self.action, "ResultEntry"].concat());
        output.reserve(RESULT_USUAL_BYTES * entries.len());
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
                output.text("Code", &error.kind.code(self.service));
                output.text("Message", &error.message);
            });
        });
        output
    }
}
