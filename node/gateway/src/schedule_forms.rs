//! Dates and schedules as text and JSON, shared by HTTP, the command line, definitions and Python.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Hlc, ScheduleInfo};
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Reads a time in RFC 3339, and returns its milliseconds since 1970, rounded up.
pub fn parse_date(text: &str) -> Result<u64, String> {
    let time = OffsetDateTime::parse(text, &Rfc3339).map_err(|_| {
        format!("invalid date `{text}`; write it like 2027-01-31T09:00:00Z or 2027-01-31T10:00:00+01:00 (%2B for + in a URL)")
    })?;
    Ok(((time.unix_timestamp_nanos() + 999_999) / 1_000_000).try_into().unwrap_or(0))
}

/// The field `body`, or `body_base64` if the body is not UTF-8.
#[must_use]
pub fn body_field(body: &[u8]) -> (&'static str, String) {
    str::from_utf8(body)
        .map_or_else(|_| ("body_base64", STANDARD.encode(body)), |it| ("body", it.to_owned()))
}

/// The inverse of [`body_field`].
pub fn parse_body(text: Option<String>, base64: Option<String>) -> Result<Option<Vec<u8>>, String> {
    match (text, base64) {
        (text, None) => Ok(text.map(String::into_bytes)),
        (None, Some(encoded)) => {
            STANDARD.decode(encoded).map(Some).map_err(|why| format!("body_base64: {why}"))
        }
        (Some(_), Some(_)) => Err("give `body` or `body_base64`, not both".to_owned()),
    }
}

#[must_use]
pub fn schedule_json(it: &ScheduleInfo) -> Value {
    let (body_key, body) = body_field(&it.settings.body);
    json!({
        "queue": it.queue,
        "name": it.name,
        "cron": it.settings.cron,
        "tz": it.settings.time_zone,
        "catch_up_ms": it.settings.catch_up_millis,
        body_key: body,
        "headers": it.settings.headers,
        "group": it.settings.group,
        "priority": it.settings.priority,
        "ttl_ms": it.settings.ttl_millis,
        "paused": it.paused,
        "next_tick_millis": it.next_tick.map(Hlc::millis),
        "last_tick_millis": it.last_tick.map(Hlc::millis),
        "sent_total": it.sent_total,
        "skipped_total": it.skipped_total,
        "blocked_by": it.error.as_ref().map(ToString::to_string),
    })
}
