//! The field `failure` of dead letters, which takes a read of its own.

use super::call::Call;
use crate::exchange::Rejection;
use client::{Failure, Received, Stored};
use engine::ids::MessageId;
use serde_json::{Value, json};

/// For each browsed message, why it became a dead letter. A stale read has no failures: only the leader tells them.
pub(super) async fn of_stored(
    call: &Call<'_>,
    messages: &[Stored],
) -> Result<Vec<Option<Failure>>, Rejection> {
    let is_stale = call.parameters.flag("stale")?;
    let has_moved = |it: &Stored| it.place != it.receipt.position;
    read(call, messages.iter().map(|it| (has_moved(it) && !is_stale).then_some(it.message.id)))
        .await
}

/// For each received message, why it became a dead letter. They must not be acknowledged yet.
pub(super) async fn of_received(
    call: &Call<'_>,
    messages: &[Received],
) -> Result<Vec<Option<Failure>>, Rejection> {
    read(call, messages.iter().map(|it| it.source.as_ref().map(|_| it.delivery.message.id))).await
}

/// Asks only about the ids that are given, so that messages which cannot be dead letters cost no read.
async fn read(
    call: &Call<'_>,
    ids: impl Iterator<Item = Option<MessageId>> + Clone,
) -> Result<Vec<Option<Failure>>, Rejection> {
    let mut found = call.queue.failures(&Vec::from_iter(ids.clone().flatten())).await?.into_iter();
    Ok(ids.map(|id| id.and_then(|_| found.next().flatten())).collect())
}

/// Adds its failure to each message that has one.
pub(super) fn add_to_json(call: &Call<'_>, messages: &mut [Value], failures: &[Option<Failure>]) {
    for (message, failure) in messages.iter_mut().zip(failures) {
        let Some(failure) = failure else { continue };
        message["failure"] = json!({
            "queue": failure.queue,
            "at_millis": call.caller.utc_millis(failure.at),
            "deliveries": failure.deliveries,
            "cause": failure.cause.name(),
            "reason": failure.cause.reason(),
        });
    }
}
