//! Recognises the retries of one SDK call.
//!
//! SDKs repeat a call under its invocation id. But a process that was forked, or restored from a snapshot, reuses the
//! same ids for different calls. So the whole request is part of a call's identity, and two first attempts never count
//! as the same call. Next: `sqs::send` for messages, `fence` for late copies of calls without an id.

use super::call::Call;
use super::content::add_trace_header;
use super::error::{Error, Result};
use super::input::Value;
use super::names::uuid_of;
use crate::exchange::header;
use client::{
    Accepted, CallId, NewMessage, Precondition, Queue, QueueError, Refusal, SendOptions, Topic,
};
use engine::ids::MessageId;
use hyper::header::HeaderName;
use xxhash_rust::xxh3::Xxh3Default;

/// PHP's SDK spells the header differently.
static ID_HEADERS: [HeaderName; 2] = [
    HeaderName::from_static("amz-sdk-invocation-id"),
    HeaderName::from_static("aws-sdk-invocation-id"),
];
static COUNTERS_HEADER: HeaderName = HeaderName::from_static("amz-sdk-request");

/// Identifies the SDK call that a request is an attempt of, from the SDK's retry headers.
#[derive(Clone, Copy)]
pub(crate) struct Invocation {
    id: CallId,
    /// Whether the request declares itself the first attempt. Older SDKs do not number their attempts.
    pub(crate) is_first: bool,
}

/// The outcome of a successful change.
pub(crate) enum ChangeOutcome<T> {
    Now(T),
    /// An earlier attempt of this call made the change. Holds the id of its move task or subscription, if any.
    Earlier(u64),
}

impl Invocation {
    pub(crate) fn from_call(call: &Call<'_>) -> Option<Self> {
        let id = ID_HEADERS.iter().find_map(|name| header(call.request, name))?;
        let counters = header(call.request, &COUNTERS_HEADER).unwrap_or_default();
        let is_first = counters.split(';').any(|counter| counter.trim() == "attempt=1");
        let parts = [id, call.signature.access_key(), call.action];
        (!id.is_empty()).then(|| Self { id: hash_to_call_id(parts.map(str::as_bytes)), is_first })
    }

    /// The id of one entry of the call.
    pub(crate) fn entry_id<'a>(&'a self, entry: impl IntoIterator<Item = &'a [u8]>) -> CallId {
        hash_to_call_id([&self.id.0[..]].into_iter().chain(entry))
    }

    /// Derives a message id from the call, the `names` that identify the entry, and the message's content.
    pub(crate) fn message_id(&self, names: [&str; 4], message: &NewMessage) -> MessageId {
        // The tenant repeats the group. A retry may reach a node at level 10, which adds none.
        let headers = message.headers.iter().filter(|(name, _)| name != queues::TENANT_HEADER);
        let headers = headers.flat_map(|(name, value)| [name.as_str(), value]);
        let texts = names.into_iter().chain(headers);
        let id = self.entry_id(texts.map(str::as_bytes).chain([&message.body[..]]));
        MessageId(uuid_of(id.0).into_bytes())
    }
}

/// Hashes these parts, each prefixed with its length, into a call id.
pub(crate) fn hash_to_call_id<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> CallId {
    let mut hash = Xxh3Default::new();
    for part in parts {
        hash.update(&(part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    CallId(hash.digest128().to_le_bytes())
}

/// Stores again, with fresh message ids, the entries of a first attempt that were reported as duplicates. The caller is
/// still waiting and so has not retried, which means that a different call has used the same ids.
pub(crate) async fn store_under_fresh_ids(
    call: &Call<'_>,
    entries: &[(&Value<'_>, Option<MessageId>)],
    accepted: &mut [Accepted],
    parse: impl Fn(&Value<'_>) -> Result<(NewMessage, SendOptions)>,
    store: impl AsyncFnOnce(Vec<(NewMessage, SendOptions)>) -> Result<Vec<Accepted>, QueueError>,
) -> Result<()> {
    let (mut messages, mut places) = (Vec::new(), Vec::new());
    for ((input, id), place) in entries.iter().zip(accepted) {
        if place.sent.duplicate && Some(place.id) == *id {
            let (mut message, options) = parse(input)?;
            add_trace_header(call.request, &mut message);
            messages.push((message, options));
            places.push(place);
        }
    }
    if !messages.is_empty() {
        let stored = store(messages).await?;
        places.into_iter().zip(stored).for_each(|(place, stored)| *place = stored);
    }
    Ok(())
}

/// The id by which the cluster deduplicates retries of a change to a queue or topic.
fn change_call_id(call: &Call<'_>) -> Option<CallId> {
    let query = call.request.uri().query().unwrap_or_default();
    // Leave out the signature parameters: in a presigned URL they differ between attempts.
    let parameters = query.split('&').filter(|pair| !pair.starts_with("X-Amz-")).map(str::as_bytes);
    let invocation = Invocation::from_call(call)?;
    Some(invocation.entry_id(parameters.chain([&call.request.body()[..]])))
}

/// A handle on the queue that applies a change only once, however often this call is retried.
pub(crate) fn with_retry_deduplication(call: &Call<'_>, queue: Queue) -> Queue {
    change_call_id(call).into_iter().fold(queue, Queue::with_idempotency_key)
}

/// Like [`with_retry_deduplication`], for a topic.
pub(crate) fn topic_with_retry_deduplication(call: &Call<'_>, topic: &str) -> Topic {
    change_call_id(call)
        .into_iter()
        .fold(call.caller.client.topic(topic), Topic::with_idempotency_key)
}

/// Interprets the result of a change that was made through a handle from [`with_retry_deduplication`].
pub(crate) fn change_outcome<T>(
    call: &Call<'_>,
    result: Result<T, QueueError>,
) -> Result<ChangeOutcome<T>> {
    match earlier_result(&result) {
        None => Ok(ChangeOutcome::Now(result?)),
        // A first attempt whose id the cluster has already seen is either a different call that reuses the id, or a
        // delayed attempt whose client disconnected behind a proxy. Applying it could destroy messages, and reporting
        // success could be false.
        Some(_) if is_first_attempt(call) => Err(Error::invalid(
            "Duplicate request: this amz-sdk-invocation-id was already used for an identical call, so this one had \
             no effect. Retry, and create the SDK client after a fork, not before.",
        )),
        Some(result) => Ok(ChangeOutcome::Earlier(result)),
    }
}

/// Like [`change_outcome`], for a change of settings. If they are as requested already, it is a success even if another
/// caller used the same invocation id, as forked workers do when each sets up its queues.
pub(crate) fn update_outcome(
    call: &Call<'_>,
    result: Result<(), QueueError>,
    is_so_already: bool,
) -> Result<()> {
    if is_so_already && earlier_result(&result).is_some() {
        return Ok(());
    }
    change_outcome(call, result).map(drop)
}

/// Gives the result of an earlier attempt in place of a refusal, which that attempt may have caused.
///
/// `probe` makes the change, with retry deduplication, under the precondition that it is given. That always fails, so
/// nothing changes. It only finds out whether the cluster has seen the id, which is checked before the precondition.
pub(crate) async fn earlier_result_or<T>(
    call: &Call<'_>,
    refusal: Error,
    probe: impl AsyncFnOnce(Precondition) -> Result<T, QueueError>,
) -> Result<u64> {
    if change_call_id(call).is_none()
        || is_first_attempt(call)
        || !refusal.kind.status().is_client_error()
    {
        return Err(refusal);
    }
    match probe(Precondition::Revision(u64::MAX)).await {
        Err(QueueError::Call(error)) if error.denied().is_none() => Err(error.into()),
        other => earlier_result(&other).ok_or(refusal),
    }
}

fn earlier_result<T>(result: &Result<T, QueueError>) -> Option<u64> {
    match result {
        Err(
            QueueError::Refused { refusal: Refusal::Repeated { result }, .. }
            | QueueError::TopicRefused { refusal: Refusal::Repeated { result }, .. },
        ) => Some(*result),
        Ok(_) | Err(_) => None,
    }
}

fn is_first_attempt(call: &Call<'_>) -> bool {
    Invocation::from_call(call).is_some_and(|invocation| invocation.is_first)
}
