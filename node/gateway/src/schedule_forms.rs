//! Dates and schedules as text and JSON, shared by HTTP, the command line, definitions and Python.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Hlc, ScheduleInfo};
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use serde_json::{Value, json};

/// Reads a date, and returns its milliseconds since 1970, rounded up.
pub fn parse_date(text: &str) -> Result<u64, String> {
    Ok(parse_date_nanos(text)?.div_ceil(1_000_000) as u64)
}

/// Reads a time with its offset from UTC, as in ISO 8601, or a day, which begins at midnight UTC. Returns nanoseconds
/// since 1970, or 0 for any earlier time.
pub(crate) fn parse_date_nanos(text: &str) -> Result<u128, String> {
    let invalid = |why: &str| {
        format!(
            "invalid date `{text}`{why}; write it like 2027-01-31 (midnight UTC), 2027-01-31T09:00:00Z or \
             2027-01-31T10:00:00+01:00 (%2B for + in a URL)"
        )
    };
    // Git, `date` and databases print a space before the zone.
    let joined = text.trim().replace(" +", "+").replace(" -", "-").replace(" UTC", "Z");
    let pieces = Pieces::parse(&joined).map_err(|_| invalid(""))?;
    let offset_seconds = match pieces.to_numeric_offset() {
        Some(offset) => offset.seconds(),
        None if pieces.time().is_none() && pieces.time_zone_annotation().is_none() => 0,
        None => return Err(invalid(": it has no offset from UTC")),
    };
    // A `Timestamp` would end a day before the year 9999 does.
    let local = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let nanos = local.duration_since(DateTime::constant(1970, 1, 1, 0, 0, 0, 0)).as_nanos();
    Ok((nanos - i128::from(offset_seconds) * 1_000_000_000).try_into().unwrap_or(0))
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
        "track": it.settings.track,
        "tenant": it.settings.tenant,
        "paused": it.paused,
        "next_tick_millis": it.next_tick.map(Hlc::millis),
        "last_tick_millis": it.last_tick.map(Hlc::millis),
        "sent_total": it.sent_total,
        "skipped_total": it.skipped_total,
        "blocked_by": it.error.as_ref().map(ToString::to_string),
    })
}
