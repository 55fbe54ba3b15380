//! Why a dead letter failed, as `get` and `browse` show it.

use super::Failure;
use super::output::{Printer, format_timestamp};
use super::values::escape;
use client::{Client, Stored};
use engine::ids::{MessageId, Position};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The failures of some messages of a queue, by the messages' places, with times in UTC.
#[derive(Default)]
pub(super) struct DeadLetters(BTreeMap<Position, client::Failure>);

impl DeadLetters {
    /// Asks only about messages that have moved, so that an ordinary queue costs no read.
    pub(super) async fn fetch(
        client: &Client,
        queue: &str,
        messages: &[Stored],
        printer: Printer,
    ) -> Result<Self, Failure> {
        let moved = messages.iter().filter(|it| it.place != it.receipt.position);
        let (places, ids): (Vec<_>, Vec<MessageId>) =
            moved.map(|it| (it.place, it.message.id)).unzip();
        let mut failures = client.queue(queue).failures(&ids).await?;
        failures.iter_mut().flatten().for_each(|it| it.at = printer.utc(it.at));
        Ok(Self(places.into_iter().zip(failures).filter_map(|(at, it)| Some((at, it?))).collect()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn describe(&self, stored: &Stored) -> Option<String> {
        let it = self.0.get(&stored.place)?;
        let text = format!("in {} at {}: {}", it.queue, format_timestamp(it.at), it.cause);
        Some(escape(text.as_bytes()))
    }

    pub(super) fn add_to_json(&self, stored: &Stored, value: &mut Value) {
        let Some(it) = self.0.get(&stored.place) else { return };
        value["failure"] = json!({
            "queue": it.queue,
            "at": format_timestamp(it.at),
            "at_millis": it.at.millis(),
            "deliveries": it.deliveries,
            "cause": it.cause.name(),
            "reason": it.cause.reason(),
        });
    }
}
