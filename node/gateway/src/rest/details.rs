//! The fields `failure`, `priority`, `key` and `expires_at_millis` of messages, which take a read of their own.

use super::call::Call;
use crate::exchange::Rejection;
use client::{MessageDetails, Position, Received, Stored};
use engine::ids::MessageId;
use serde_json::{Value, json};

type Found = Result<Vec<MessageDetails>, Rejection>;

/// The details of each browsed message. A stale read has none: only the leader tells them.
pub(super) async fn of_stored(call: &Call<'_>, messages: &[Stored]) -> Found {
    let is_stale = call.parameters.flag("stale")?;
    read(
        call,
        messages.iter().map(|it| (!is_stale).then_some((it.message.id, it.receipt.position))),
    )
    .await
}

/// The details of each received dead letter, or with `all` of each message. They must not be acknowledged yet.
pub(super) async fn of_received(call: &Call<'_>, messages: &[Received], all: bool) -> Found {
    let name = |it: &Received| (it.delivery.message.id, it.delivery.handle.0.position);
    read(call, messages.iter().map(|it| (all || it.source.is_some()).then(|| name(it)))).await
}

/// Asks only about the messages that are named, so that an ordinary receive costs no read.
async fn read(
    call: &Call<'_>,
    names: impl Iterator<Item = Option<(MessageId, Position)>> + Clone,
) -> Found {
    let mut found = call.queue.details(&Vec::from_iter(names.clone().flatten())).await?.into_iter();
    Ok(names.map(|name| name.and_then(|_| found.next().flatten()).unwrap_or_default()).collect())
}

/// Adds to each message the details that it has.
pub(super) fn add_to_json(call: &Call<'_>, messages: &mut [Value], all: &[MessageDetails]) {
    for (message, details) in messages.iter_mut().zip(all) {
        if details.priority > 0 {
            message["priority"] = details.priority.into();
        }
        if let Some(at) = details.expires_at {
            message["expires_at_millis"] = call.caller.utc_millis(at).into();
        }
        if let Some((key, until)) = &details.key {
            message["key"] = key.as_str().into();
            message["key_expires_at_millis"] = call.caller.utc_millis(*until).into();
        }
        let Some(failure) = &details.failure else { continue };
        message["failure"] = json!({
            "queue": failure.queue,
            "at_millis": call.caller.utc_millis(failure.at),
            "deliveries": failure.deliveries,
            "cause": failure.cause.name(),
            "reason": failure.cause.reason(),
        });
    }
}
