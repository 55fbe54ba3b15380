//! Topics and subscriptions as JSON, and conditions and starting points as text. Plain HTTP and the command line share
//! these forms.

use crate::schedule_forms::parse_date_nanos;
use crate::setting_table::SettingTable;
use client::{
    Client, FilterScope, QueueError, QueueFlow, QueueSettings, Refusal, SeekTo, Subscription,
    SubscriptionSettings, Target, TopicDescription, TopicInfo, TopicRouting, TopicSettings,
};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position};
use serde_json::{Value, json};
use server::quantities::Span;

pub use crate::conditions::{
    check_short_form, condition_text, parse_condition, parse_short_form, short_form,
};

/// Reads `INDEX.OFFSET`.
#[must_use]
pub fn parse_position(text: &str) -> Option<Position> {
    let (index, offset) = text.split_once('.')?;
    Some(Position { index: LogIndex(index.parse().ok()?), offset: offset.parse().ok()? })
}

/// Reads where a replay begins.
///
/// # Errors
/// What the forms are.
pub fn parse_seek(text: &str) -> Result<SeekTo, String> {
    let ago = || Some(SeekTo::MillisAgo(text.parse::<Span>().ok()?.0.as_millis()));
    let time = || Some(SeekTo::UnixMillis((parse_date_nanos(text).ok()? / 1_000_000) as u64));
    let found = match text {
        "start" => Some(SeekTo::Start),
        "now" => Some(SeekTo::Now),
        _ => parse_position(text).map(SeekTo::Position).or_else(ago).or_else(time),
    };
    found.ok_or_else(|| {
        format!("invalid starting point `{text}`; use start, now, a duration like 2h, a time like 2026-01-31T09:00:00Z, \
             or a position like 42.160")
    })
}

/// A topic's name and counters.
#[must_use]
pub fn counters_json(info: &TopicInfo) -> Value {
    json!({
        "topic": info.name,
        "subscriptions": info.subscriptions,
        "replaying": info.replaying,
        "published_total": info.published_total,
        "copies_total": info.copies_total,
        "missed_total": info.missed_total,
        "retained": info.retained,
        "retained_bytes": info.retained_bytes,
    })
}

/// Adds a topic's settings to an object.
#[must_use]
pub fn with_settings(mut value: Value, settings: &TopicSettings) -> Value {
    settings.add_to_json(&mut value);
    value["tags"] = json!(settings.tags);
    value
}

/// A topic's counters and settings; `utc_millis` converts its stamps.
#[must_use]
pub fn description_json(description: &TopicDescription, utc_millis: impl Fn(Hlc) -> u64) -> Value {
    let mut value = with_settings(counters_json(&description.info), &description.settings);
    value["created_at_millis"] = utc_millis(description.created).into();
    value["modified_at_millis"] = utc_millis(description.modified).into();
    let fullest = description.fullest_queue.as_ref();
    value["fullest_queue"] =
        fullest.map(|(queue, messages)| json!({"queue": queue, "messages": messages})).into();
    value
}

/// Adds a topic's isolation and its counters of routing to an object.
#[must_use]
pub fn with_routing(mut value: Value, routing: TopicRouting) -> Value {
    value["isolate"] = routing.isolates_subscribers.into();
    value["unroutable_total"] = routing.unroutable_total.into();
    value["fallback_total"] = routing.fallback_total.into();
    value
}

/// A queue's balance.
#[must_use]
pub fn flow_json(flow: &QueueFlow) -> Value {
    let removed =
        Value::from_iter(flow.removed.iter().map(|(cause, count)| (cause.name(), *count)));
    json!({"entered": flow.entered, "held": flow.held, "removed": removed})
}

/// Creates a subscription's fallback queue, unless that exists. Without it, copies would be missed.
///
/// # Errors
/// The cluster refused, or did not answer.
pub async fn create_fallback(
    client: &Client,
    settings: &SubscriptionSettings,
) -> Result<(), QueueError> {
    let Some(name) = &settings.fallback else { return Ok(()) };
    // A subscription that is refused leaves no queue behind.
    settings.pattern.as_deref().map(client::ambiguity::check_pattern).transpose()?;
    match client.queue(name).create(QueueSettings::default()).await {
        Err(QueueError::Refused { refusal: Refusal::Exists, .. }) => Ok(()),
        other => other,
    }
}

/// A subscription's settings and counters.
#[must_use]
pub fn subscription_json(subscription: &Subscription) -> Value {
    let settings = &subscription.settings;
    let filter = settings.filter.as_ref();
    let mut value = json!({
        "id": subscription.id,
        "topic": subscription.topic,
        "match": settings.pattern,
        "where": Value::from_iter(settings.conditions.iter().map(condition_text)),
        "any": settings.any_condition,
        "filter": filter.map(|it| &it.policy),
        "filter_body": filter.is_some_and(|it| it.scope == FilterScope::Body),
        "fallback": settings.fallback,
        "wrapped": settings.wrapped,
        "outlives": settings.outlives_target,
        "copies_total": subscription.copies_total,
        "missed_total": subscription.missed_total,
        "replayed_to": subscription.replayed_to.map(|place| place.to_string()),
    });
    let field = if matches!(settings.target, Target::Queue(_)) { "queue" } else { "to_topic" };
    value[field] = settings.target.name().into();
    value
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::Condition;

    #[test]
    fn a_replay_begins_at_a_word_a_span_a_time_or_a_position() {
        let position = Position { index: LogIndex(42), offset: 160 };
        let known = [
            ("start", SeekTo::Start),
            ("now", SeekTo::Now),
            ("2h", SeekTo::MillisAgo(7_200_000)),
            ("2023-11-14T23:13:20.5+01:00", SeekTo::UnixMillis(1_700_000_000_500)),
            ("42.160", SeekTo::Position(position)),
        ];
        known.into_iter().for_each(|(text, to)| assert_eq!(parse_seek(text), Ok(to)));
        ["", "42", "yesterday", "2023-11-14T09:00"]
            .into_iter()
            .for_each(|it| assert!(parse_seek(it).is_err(), "{it}"));
    }

    #[test]
    fn a_condition_reads_back_what_it_prints_and_no_inequality_passes_for_one() {
        for text in ["kind=paid", "kind=", "kind=a=b", "kind^=pa", "kind", "!kind"] {
            assert_eq!(parse_condition(text).map(|it| condition_text(&it)), Ok(text.to_owned()));
        }
        assert_eq!(parse_condition("kind^=pa"), Ok(Condition::Prefix("kind".into(), "pa".into())));
        for text in ["", "!", "=a", "^=a", "kind!=paid", "!kind=paid"] {
            assert!(parse_condition(text).is_err(), "{text}");
        }
    }
}
