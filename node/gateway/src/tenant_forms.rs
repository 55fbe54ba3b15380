//! The text and JSON forms of rates and tenants, which the command line, HTTP, definitions and Python share.

use crate::setting_table::SettingTable;
use client::{HeldBack, Hlc, Rate, TenantInfo};
use engine::limits::RATE_PERIOD_MILLIS_MAX;
use serde_json::{Value, json};
use server::quantities::Span;
use std::time::Duration;

/// Reads a rate such as `10/s`, `3/5m` or `10/s,burst=50`.
pub fn parse_rate(text: &str) -> Result<Rate, String> {
    let invalid = |why: &str| {
        format!("invalid rate `{text}`{why}; write it like 10/s, 100/h, 1/2s or 10/s,burst=50")
    };
    let number = |name: &str, digits: &str| {
        let number = digits.trim().parse().ok().filter(|it| *it > 0);
        number.ok_or_else(|| invalid(&format!(": the {name} must be a whole number above 0")))
    };
    let (rate, option) = text.split_once(',').map_or((text, None), |(it, rest)| (it, Some(rest)));
    let (count, period) = rate.split_once('/').ok_or_else(|| invalid(""))?;
    let one = if period.trim_start().starts_with(char::is_alphabetic) { "1" } else { "" };
    let span = format!("{one}{}", period.trim()).parse::<Span>().map_err(|_| invalid(""))?;
    let millis = span.0.as_millis();
    if !(1..=RATE_PERIOD_MILLIS_MAX).contains(&millis) || span != span_of(millis) {
        return Err(invalid(": the period must be whole milliseconds, from 1ms to 31d"));
    }
    let mut rate = Rate::new(number("count", count)?, millis);
    match option.map(|it| it.split_once('=')) {
        Some(Some((name, burst))) if name.trim() == "burst" => rate.burst = number("burst", burst)?,
        Some(_) => return Err(invalid("")),
        None => {}
    }
    rate.check().map_err(|_| invalid(": the burst must be at most 31 days' worth"))?;
    Ok(rate)
}

/// The inverse of [`parse_rate`].
#[must_use]
pub fn rate_text(rate: Rate) -> String {
    let period = span_of(rate.period_millis).to_string();
    let unit = period.strip_prefix('1').filter(|it| it.starts_with(char::is_alphabetic));
    let mut text = format!("{}/{}", rate.count, unit.unwrap_or(&period));
    if rate != Rate::new(rate.count, rate.period_millis) {
        text += &format!(",burst={}", rate.burst);
    }
    text
}

fn span_of(millis: u64) -> Span {
    Duration::from_millis(millis).into()
}

#[must_use]
pub fn tenant_json(it: &TenantInfo) -> Value {
    let mut value = json!({
        "tenant": it.name,
        "available": it.available,
        "leased": it.leased,
        "delayed": it.delayed,
        "held_back": held_back_json(it.held_back),
    });
    it.limits.add_to_json(&mut value);
    value
}

#[must_use]
pub fn held_back_json(held: Option<HeldBack>) -> Value {
    held.map(|it| {
        json!({"by": it.by.name(), "messages": it.messages, "until_millis": it.until.map(Hlc::millis)})
    })
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_read_as_people_write_it_and_printed_in_one_way() {
        for (typed, printed) in [
            ("10/s", "10/s"),
            (" 10 / second ", "10/s"),
            ("10/1s, burst = 50", "10/s,burst=50"),
            ("500/sec,burst=50", "500/s"),
            ("100/min", "100/m"),
            ("3/10m", "3/10m"),
            ("1/1.5s", "1/1500ms"),
            ("9/day", "9/24h"),
        ] {
            assert_eq!(parse_rate(typed).map(rate_text).as_deref(), Ok(printed));
            assert_eq!(parse_rate(printed), parse_rate(typed));
        }
    }

    #[test]
    fn a_wrong_rate_is_refused_with_its_cause() {
        for (typed, cause) in [
            ("10", "`10`; write"),
            ("10/", "`10/`; write"),
            ("10/M", "`10/M`; write"),
            ("1,000/s", "`1,000/s`; write"),
            ("10/s,bust=5", "=5`; write"),
            ("0/s", "the count"),
            ("0.5/s", "the count"),
            ("1/32d", "the period"),
            ("1/1500us", "the period"),
            ("1/s,burst=0", "the burst must be a whole"),
            ("1/d,burst=32", "31 days' worth"),
        ] {
            let error = parse_rate(typed).expect_err(typed);
            assert!(error.contains(cause), "{error}");
        }
    }
}
