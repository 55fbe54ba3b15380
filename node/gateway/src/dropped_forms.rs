//! The text and JSON forms of dropped messages, which the command line, HTTP and Python share.

use crate::schedule_forms::parse_date;
use client::{
    Client, DropCause, DroppedFilter, DroppedInfo, DroppedStatus, MessageId, OperateError, Options,
    QueueError, Refusal,
};
use serde_json::{Value, json};
use server::quantities::Span;
use std::str::FromStr;

/// Why a restore is blocked.
pub const NO_ROOM: &str = "the queue or the cluster is full; receive messages, or raise the limit";

/// A bound on the time of a drop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeBound {
    MillisAgo(u64),
    UnixMillis(u64),
}

impl FromStr for TimeBound {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let ago = text.parse::<Span>().map(|it| Self::MillisAgo(it.0.as_millis()));
        ago.or_else(|_| parse_date(text).map(Self::UnixMillis)).map_err(|_| {
            format!("invalid time `{text}`; use a duration before now like 2h, or a date like 2027-01-31T09:00:00Z")
        })
    }
}

/// A filter as a user gives it.
#[derive(Clone, Copy, Debug)]
pub struct Selection {
    pub cause: Option<DropCause>,
    pub id: Option<MessageId>,
    pub since: Option<TimeBound>,
    pub until: Option<TimeBound>,
}

impl Selection {
    #[must_use]
    pub fn to_filter_at(self, now_millis: u64) -> DroppedFilter {
        let millis = |bound| match bound {
            TimeBound::MillisAgo(ago) => now_millis.saturating_sub(ago),
            TimeBound::UnixMillis(at) => at,
        };
        let mut filter = DroppedFilter::default();
        (filter.cause, filter.id) = (self.cause, self.id);
        (filter.since_millis, filter.until_millis) =
            (self.since.map(millis), self.until.map(millis));
        filter
    }

    /// Counts durations back from the cluster's time, since this host's clock may be wrong.
    pub async fn to_filter(self, client: &Client) -> Result<DroppedFilter, OperateError> {
        let has_bound = self.since.or(self.until).is_some();
        let now = if has_bound { client.now_millis().await? } else { None };
        Ok(self.to_filter_at(now.unwrap_or_else(|| (Options::default().now_millis)())))
    }
}

pub fn parse_cause(text: &str) -> Result<DropCause, String> {
    let all = || DropCause::ALL.iter().copied();
    all().find(|it| it.name() == text.replace('-', "_")).ok_or_else(|| {
        let names = Vec::from_iter(all().map(DropCause::name)).join(", ");
        format!("unknown cause `{text}`; the causes are {names}")
    })
}

/// The error text for a restore that failed because its queue does not exist.
#[must_use]
pub fn missing_queue_text(error: &QueueError) -> Option<String> {
    let QueueError::Refused { queue, refusal: Refusal::NoQueue } = error else { return None };
    Some(format!("queue `{queue}` does not exist; create it, and then repeat the restore"))
}

/// Adds the facts of a drop to a JSON object.
#[must_use]
pub fn with_drop(mut value: Value, it: &DroppedInfo) -> Value {
    value["cause"] = it.cause.name().into();
    value["dropped_at_millis"] = it.dropped_at.millis().into();
    value["attempts"] = it.attempts.into();
    value["priority"] = it.priority.into();
    value["last_error"] =
        it.last_error.as_ref().map(|it| json!({"cause": it.name(), "reason": it.reason()})).into();
    value
}

#[must_use]
pub fn status_json(it: &DroppedStatus) -> Value {
    let queues = it.queues.iter().map(|(queue, kept)| json!({"queue": queue, "kept": kept}));
    json!({
        "keep_dropped_ms": it.keep_millis,
        "kept": it.kept,
        "disk_bytes": it.disk_bytes,
        "memory_bytes": it.memory_bytes,
        "memory_bytes_max": it.memory_bytes_max,
        "restored_total": it.totals.restored,
        "deleted_total": it.totals.deleted,
        "expired_total": it.totals.expired,
        "evicted_total": it.totals.evicted,
        "queues": Value::from_iter(queues),
    })
}
