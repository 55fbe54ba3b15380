//! Recognises the retries of one SDK call.
//!
//! SDKs repeat a call under its invocation id. But a process that was forked, or restored from a snapshot, reuses the
//! same ids for different calls. So the whole request is part of a call's identity, and two first attempts never count
//! as the same call. Next: `send` for messages, `fence` for late copies of calls without an id.

use super::call::Call;
use super::error::{Error, Result};
use super::names::uuid_of;
use crate::exchange::header;
use client::{CallId, NewMessage, Precondition, Queue, QueueError, QueueSettings, Refusal};
use engine::ids::MessageId;
use xxhash_rust::xxh3::Xxh3Default;

/// Identifies the SDK call that a request is an attempt of, from the SDK's retry headers.
#[derive(Clone, Copy)]
pub(super) struct Invocation {
    id: CallId,
    /// Whether the request declares itself the first attempt. Older SDKs do not number their attempts.
    pub(super) is_first: bool,
}

/// The outcome of a successful change.
pub(super) enum ChangeOutcome<T> {
    Now(T),
    /// An earlier attempt of this call made the change. Holds the id of the message move task that it started, if any.
    Earlier(u64),
}

impl Invocation {
    pub(super) fn from_call(call: &Call<'_>) -> Option<Self> {
        // PHP's SDK spells the header differently.
        let spellings = ["amz-sdk-invocation-id", "aws-sdk-invocation-id"];
        let id = spellings.into_iter().find_map(|name| header(call.request, name))?;
        let counters = header(call.request, "amz-sdk-request").unwrap_or_default();
        let is_first = counters.split(';').any(|counter| counter.trim() == "attempt=1");
        let parts = [id, call.signature.access_key(), call.action];
        (!id.is_empty()).then(|| Self { id: hash_to_call_id(parts.map(str::as_bytes)), is_first })
    }

    /// The id of one entry of the call.
    pub(super) fn entry_id<'a>(&'a self, entry: impl IntoIterator<Item = &'a [u8]>) -> CallId {
        hash_to_call_id([&self.id.0[..]].into_iter().chain(entry))
    }

    /// Derives a message id from the call, the `names` that identify the entry, and the message's content.
    pub(super) fn message_id(&self, names: [&str; 4], message: &NewMessage) -> MessageId {
        let headers = message.headers.iter().flat_map(|(name, value)| [name.as_str(), value]);
        let texts = names.into_iter().chain(headers);
        let id = self.entry_id(texts.map(str::as_bytes).chain([&message.body[..]]));
        MessageId(uuid_of(id.0).into_bytes())
    }
}

/// Hashes these parts, each prefixed with its length, into a call id.
pub(super) fn hash_to_call_id<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> CallId {
    let mut hash = Xxh3Default::new();
    for part in parts {
        hash.update(&(part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    CallId(hash.digest128().to_le_bytes())
}

/// The id by which the cluster deduplicates retries of a change to a queue.
fn queue_change_call_id(call: &Call<'_>) -> Option<CallId> {
    let query = call.request.uri().query().unwrap_or_default();
    // Leave out the signature parameters: in a presigned URL they differ between attempts.
    let parameters = query.split('&').filter(|pair| !pair.starts_with("X-Amz-")).map(str::as_bytes);
    let invocation = Invocation::from_call(call).filter(|_| call.caller.supports_call_ids())?;
    Some(invocation.entry_id(parameters.chain([&call.request.body()[..]])))
}

/// A handle on the queue that applies a change only once, however often this call is retried.
pub(super) fn with_retry_deduplication(call: &Call<'_>, queue: Queue) -> Queue {
    queue_change_call_id(call).into_iter().fold(queue, Queue::with_idempotency_key)
}

/// Interprets the result of a change that was made through a handle from [`with_retry_deduplication`].
pub(super) fn change_outcome<T>(
    call: &Call<'_>,
    result: Result<T, QueueError>,
) -> Result<ChangeOutcome<T>> {
    match result {
        Ok(value) => Ok(ChangeOutcome::Now(value)),
        // A first attempt whose id the cluster has already seen is either a different call that reuses the id, or a
        // delayed attempt whose client disconnected behind a proxy. Applying it could destroy messages, and reporting
        // success could be false.
        Err(QueueError::Refused { refusal: Refusal::Repeated { .. }, .. })
            if is_first_attempt(call) =>
        {
            Err(Error::invalid(
                "An equal call was made under this amz-sdk-invocation-id already, so this one has changed nothing. \
                 Call again, and create the SDK's client after a fork, not before.",
            ))
        }
        Err(QueueError::Refused { refusal: Refusal::Repeated { result }, .. }) => {
            Ok(ChangeOutcome::Earlier(result))
        }
        Err(error) => Err(error.into()),
    }
}

/// Ignores a refused change of settings if an earlier attempt made the change, which may have caused the refusal.
pub(super) async fn ignore_refusal_if_already_applied(
    call: &Call<'_>,
    queue: &str,
    refusal: Error,
) -> Result<()> {
    let id = queue_change_call_id(call)
        .filter(|_| !is_first_attempt(call) && refusal.kind.status().is_client_error());
    let Some(id) = id else { return Err(refusal) };
    // The revision precondition always fails, so nothing changes. The call only finds out whether the cluster has seen
    // the id, which is checked before the precondition.
    let queue = call
        .caller
        .client
        .queue(queue)
        .with_idempotency_key(id)
        .provided(Precondition::Revision(u64::MAX));
    match queue.set(QueueSettings::default()).await {
        Err(QueueError::Refused { refusal: Refusal::Repeated { .. }, .. }) => Ok(()),
        Err(QueueError::Call(error)) if error.denied().is_none() => Err(error.into()),
        _ => Err(refusal),
    }
}

fn is_first_attempt(call: &Call<'_>) -> bool {
    Invocation::from_call(call).is_some_and(|invocation| invocation.is_first)
}
