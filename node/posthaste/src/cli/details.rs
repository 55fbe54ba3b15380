//! A message's priority, time to live, deduplication key and failure, which take a read of their own.

use super::Failure;
use super::output::{Printer, format_timestamp};
use super::values::escape;
use client::{Client, MessageDetails, Stored};
use engine::ids::{MessageId, Position};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The details of those messages that have any, by the positions in their receipts, with times in UTC.
#[derive(Default)]
pub(super) struct Details {
    all: BTreeMap<Position, MessageDetails>,
    /// For unavailable messages, whether they are leased.
    are_leased: BTreeMap<Position, bool>,
}

impl Details {
    pub(super) async fn fetch(
        client: &Client,
        queue: &str,
        messages: &[(MessageId, Position)],
        printer: Printer,
    ) -> Result<Self, Failure> {
        let mut all = client.queue(queue).details(messages).await?;
        for details in all.iter_mut().flatten() {
            details.failure.iter_mut().for_each(|it| it.at = printer.utc(it.at));
            details.key.iter_mut().for_each(|(_, until)| *until = printer.utc(*until));
            details.expires_at = details.expires_at.map(|at| printer.utc(at));
        }
        let found =
            messages.iter().zip(all).filter_map(|((_, position), it)| Some((*position, it?)));
        let all = found.filter(|(_, it)| *it != MessageDetails::default()).collect();
        Ok(Self { all, are_leased: BTreeMap::new() })
    }

    /// Tells leases from delays, if the user may see leases.
    pub(super) async fn with_states(
        mut self,
        client: &Client,
        queue: &str,
        messages: &[Stored],
    ) -> Self {
        let unavailable = messages.iter().filter(|it| it.unavailable_until.is_some());
        let positions = Vec::from_iter(unavailable.map(|it| it.receipt.position));
        for some in positions.chunks(engine::limits::MESSAGES_PER_RECEIVE_MAX) {
            let leases = client.queue(queue).leases(some).await.unwrap_or_default();
            self.are_leased.extend(some.iter().copied().zip(leases.iter().map(Option::is_some)));
        }
        self
    }

    pub(super) fn state(&self, position: Position) -> Option<&'static str> {
        Some(if *self.are_leased.get(&position)? { "leased" } else { "delayed" })
    }

    pub(super) fn failure(&self, stored: &Stored) -> Option<&client::Failure> {
        self.all.get(&stored.receipt.position)?.failure.as_ref()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// A name and a text for each detail of a message.
    pub(super) fn describe(&self, stored: &Stored) -> impl Iterator<Item = (&'static str, String)> {
        let details = self.all.get(&stored.receipt.position).cloned().unwrap_or_default();
        let failure = details
            .failure
            .map(|it| format!("in {} at {}: {}", it.queue, format_timestamp(it.at), it.cause));
        [
            (details.priority > 0).then(|| ("priority", details.priority.to_string())),
            details.expires_at.map(|at| ("expires", format_timestamp(at))),
            details.key.map(|(key, until)| {
                ("key", format!("{} until {}", escape(key.as_bytes()), format_timestamp(until)))
            }),
            failure.map(|text| ("failed", escape(text.as_bytes()))),
        ]
        .into_iter()
        .flatten()
    }

    pub(super) fn add_to_json(&self, position: Position, value: &mut Value) {
        if let Some(state) = self.state(position) {
            value["state"] = state.into();
        }
        let Some(details) = self.all.get(&position) else { return };
        if details.priority > 0 {
            value["priority"] = details.priority.into();
        }
        if let Some(at) = details.expires_at {
            (value["expires_at"], value["expires_at_millis"]) =
                (format_timestamp(at).into(), at.millis().into());
        }
        if let Some((key, until)) = &details.key {
            (value["key"], value["key_expires_at_millis"]) =
                (key.as_str().into(), until.millis().into());
        }
        let Some(it) = &details.failure else { return };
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
