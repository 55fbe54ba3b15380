//! Sends and publishes: one message as the request's body, or a batch as JSON.

use super::answer::{Answer, bad_request, ok};
use super::call::{Call, message_id};
use super::headers::{self, IdempotencyHash};
use super::json::{self, BoundedList, JsonInteger};
use super::parameters::{DurationText, parse_duration_millis};

use crate::exchange::Rejection;
use crate::schedule_forms::{parse_body, parse_date};
use client::{Accepted, NewMessage, Published, SendOptions};
use engine::limits::{MESSAGES_PER_SEND_MAX, OPERATION_HEADERS_MAX};
use hyper::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::SemaphorePermit;

/// The default deduplication window of a key: five minutes, as in SQS.
const DEDUP_WINDOW_MILLIS_DEFAULT: u64 = 5 * 60 * 1_000;
/// A parsed batch up to this size does not wait for a memory reservation.
const PARSED_BYTES_WITHOUT_RESERVATION_MAX: usize = 64 << 10;
/// The memory overhead per message and per header, beyond their text: allocations and receipts.
const MESSAGE_OVERHEAD_BYTES: usize = 512;
const HEADER_OVERHEAD_BYTES: usize = 128;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch {
    messages: BoundedList<MessageInput, MESSAGES_PER_SEND_MAX>,
}

/// One message as given in a send request, before validation.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct MessageInput {
    /// Where it goes; only in a transaction.
    pub(super) queue: Option<String>,
    pub(super) topic: Option<String>,
    subject: Option<String>,
    tenant: Option<String>,
    priority: Option<JsonInteger<u8>>,
    ttl: Option<DurationText>,
    body: Option<String>,
    body_base64: Option<String>,
    id: Option<String>,
    from: Option<String>,
    headers: Option<BoundedList<(String, String), OPERATION_HEADERS_MAX>>,
    delay: Option<DurationText>,
    at: Option<String>,
    group: Option<String>,
    key: Option<String>,
    key_window: Option<DurationText>,
    track: Option<bool>,
}

impl MessageInput {
    pub(super) fn parse(self) -> Result<(NewMessage, SendOptions), Rejection> {
        if self.queue.is_some() || self.topic.is_some() {
            return Err(bad_request(
                "the fields `queue` and `topic` are allowed only in POST /transactions",
            ));
        }
        let body =
            parse_body(self.body, self.body_base64).map_err(bad_request)?.ok_or_else(|| {
                bad_request("give each message a `body` or `body_base64`, which may be empty")
            })?;
        if self.at.is_some() && self.delay.is_some() {
            return Err(bad_request("give `at` or `delay`, not both"));
        }
        let window = parse_duration_millis("key_window", self.key_window.as_deref())?;
        if window.is_some() && self.key.is_none() {
            return Err(bad_request("`key_window` needs a `key`"));
        }
        let mut options = SendOptions::default();
        let delay = parse_duration_millis("delay", self.delay.as_deref())?;
        options.delay_millis = delay.unwrap_or_default();
        options.priority = self.priority.map_or(0, |it| it.0);
        options.ttl_millis = parse_duration_millis("ttl", self.ttl.as_deref())?;
        let at = self.at.as_deref().map(parse_date).transpose().map_err(bad_request)?;
        // A date in the past overrides the queue's own delay, which a delay of zero would not.
        options.deliver_at_millis = at.or(delay.filter(|it| *it == 0));
        (options.group, options.track) = (self.group, self.track.unwrap_or_default());
        options.key = self.key.map(|key| (key, window.unwrap_or(DEDUP_WINDOW_MILLIS_DEFAULT)));
        let id = self.id.as_deref().map(message_id).transpose()?;
        let headers =
            self.headers.map_or(Ok(Vec::new()), BoundedList::into_items).map_err(|count| {
                bad_request(format!(
                    "a message has {count} headers; give at most {OPERATION_HEADERS_MAX}"
                ))
            })?;
        let from = self.from.unwrap_or_default();
        let message = NewMessage { id, from, to: String::new(), headers, body };
        let message = self.tenant.into_iter().fold(message, NewMessage::tenant);
        Ok((self.subject.into_iter().fold(message, NewMessage::subject), options))
    }
}

pub(super) async fn send_one(call: Call<'_>) -> Answer {
    let send =
        async |message, options| Ok(receipt(&call, &call.queue.send(message, options).await?));
    put_one(&call, send).await
}

pub(super) async fn publish_one(call: Call<'_>) -> Answer {
    let publish = async |message, options| {
        Ok(published(&call, &call.topic().publish(message, options).await?))
    };
    put_one(&call, publish).await
}

/// Makes a message of the request, and answers with what `put` returns for it.
async fn put_one(
    call: &Call<'_>,
    put: impl AsyncFnOnce(NewMessage, SendOptions) -> Result<Value, Rejection>,
) -> Answer {
    let text = |name| call.parameters.text(name).map(str::to_owned);
    let header = |text: &str| match text.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => Err(bad_request(format!("`{text}` is not a header; write header=NAME=VALUE"))),
    };
    let draft = MessageInput {
        id: text("id"),
        from: text("from"),
        body: Some(String::new()),
        delay: text("delay").map(DurationText),
        at: text("at"),
        group: text("group"),
        key: text("key"),
        key_window: text("key_window").map(DurationText),
        priority: call.parameters.number("priority", 0..=255)?.map(|it| JsonInteger(it as u8)),
        ttl: text("ttl").map(DurationText),
        track: Some(call.parameters.flag("track")?),
        ..MessageInput::default()
    };
    let (mut message, options) = draft.parse()?;
    message.headers = call.parameters.all("header").map(header).collect::<Result<_, _>>()?;
    let message = text("tenant").into_iter().fold(message, NewMessage::tenant);
    let mut message = text("subject").into_iter().fold(message, NewMessage::subject);
    for pair in headers::content_headers(call.request) {
        inherit_headers(&mut message, &options, &[pair]);
    }
    inherit_headers(&mut message, &options, &headers::trace_headers(call.request));
    let id = message.id.or_else(|| Some(idempotency_hash(call)?.message_id(0)));
    let id = id.unwrap_or_else(|| call.caller.client.mint_id());
    match put(message.id(id).body(call.body), options).await {
        Ok(receipt) => ok(&receipt),
        Err(Rejection { status: status @ StatusCode::GATEWAY_TIMEOUT, kind, reason }) => {
            Err(Rejection::with_kind(status, kind, format!("{reason}; the message id is {id}")))
        }
        Err(rejection) => Err(rejection),
    }
}

pub(super) async fn batch(call: Call<'_>) -> Answer {
    let ((), messages, _room) = read_messages(&call, |body| Ok(((), parse_batch(body)?))).await?;
    let accepted = call.queue.send_many(messages).await?;
    ok(&json!({"receipts": Value::from_iter(accepted.iter().map(|it| receipt(&call, it)))}))
}

pub(super) async fn publish_batch(call: Call<'_>) -> Answer {
    let ((), messages, _room) = read_messages(&call, |body| Ok(((), parse_batch(body)?))).await?;
    let all = call.topic().publish_many(messages).await?;
    ok(&json!({"receipts": Value::from_iter(all.iter().map(|it| published(&call, it)))}))
}

pub(super) type Messages = Vec<(NewMessage, SendOptions)>;
type Parser<T> = fn(&[u8]) -> Result<(T, Messages), Rejection>;

/// Parses a body with messages and something else, gives the messages their ids and trace headers, and reserves the
/// memory that they take.
pub(super) async fn read_messages<'a, T>(
    call: &Call<'a>,
    parse: Parser<T>,
) -> Result<(T, Messages, Option<SemaphorePermit<'a>>), Rejection> {
    let trace = headers::trace_headers(call.request);
    let mut parsed = call.parse(parse)?;
    let excess = overhead_bytes(&parsed.1, &trace)
        .saturating_sub(call.body.len())
        .min(call.gateway.resources.budget.parsed_bytes_max);
    let room = &call.gateway.parsed_bytes;
    let mut taken = room.try_acquire_many(excess as u32).ok();
    if taken.is_none() && excess > PARSED_BYTES_WITHOUT_RESERVATION_MAX {
        drop(parsed);
        taken = room.acquire_many(excess as u32).await.ok();
        parsed = call.parse(parse)?;
    }
    let ((other, mut messages), idempotent) = (parsed, idempotency_hash(call));
    for (index, (message, options)) in messages.iter_mut().enumerate() {
        inherit_headers(message, options, &trace);
        message.id = message.id.or(idempotent.map(|it| it.message_id(index)));
    }
    Ok((other, messages, taken))
}

pub(super) fn parse_batch(body: &[u8]) -> Result<Vec<(NewMessage, SendOptions)>, Rejection> {
    let Batch { messages } = json::read(body)?;
    let drafts = messages.into_items().map_err(|count| {
        bad_request(format!("{count} messages; split them into batches of {MESSAGES_PER_SEND_MAX}"))
    })?;
    drafts.into_iter().map(MessageInput::parse).collect()
}

/// The memory that parsed messages use in addition to their text; for short messages it is many times their JSON size.
fn overhead_bytes(messages: &[(NewMessage, SendOptions)], inherited: &[(String, String)]) -> usize {
    let inherited: usize =
        inherited.iter().map(|(_, value)| HEADER_OVERHEAD_BYTES + value.len()).sum();
    let own: usize =
        messages.iter().map(|(message, _)| message.headers.len() * HEADER_OVERHEAD_BYTES).sum();
    messages.len() * (MESSAGE_OVERHEAD_BYTES + inherited) + own
}

pub(super) fn idempotency_hash(call: &Call<'_>) -> Option<IdempotencyHash> {
    IdempotencyHash::from_request(call.request, &call.caller.name, call.queue.name())
}

/// Copies a group of related request headers to a message, unless it has one of them or would have too many headers.
fn inherit_headers(message: &mut NewMessage, options: &SendOptions, headers: &[(String, String)]) {
    let has = |name: &str| message.headers.iter().any(|(own, _)| own.eq_ignore_ascii_case(name));
    // The message's group is stored as a header, so it counts towards the limit.
    let count = message.headers.len() + usize::from(options.group.is_some()) + headers.len();
    if count <= OPERATION_HEADERS_MAX && !headers.iter().any(|(name, _)| has(name)) {
        message.headers.extend_from_slice(headers);
    }
}

pub(super) fn published(call: &Call<'_>, published: &Published) -> Value {
    let mut value = receipt(call, &published.accepted);
    value["copies"] = published.copies.into();
    value
}

fn receipt(call: &Call<'_>, Accepted { id, sent }: &Accepted) -> Value {
    json!({
        "id": id.to_string(),
        "position": sent.receipt.position.to_string(),
        "stored_at_millis": call.caller.utc_millis(sent.receipt.stamp),
        "duplicate": sent.duplicate,
    })
}
