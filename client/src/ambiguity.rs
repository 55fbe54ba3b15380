//! Cron expressions and subject patterns that mean something else in other systems.
//!
//! The client refuses them, and names a spelling for each meaning. The cluster does not, so stored ones keep theirs.

use engine::hlc::Hlc;
use queues::{BadValue, ScheduleSettings};

const WEEKDAYS: [&str; 7] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];

/// Wildcards of other brokers, which the cluster takes for plain words, with their meaning and its spelling here.
const FOREIGN_WILDCARDS: [(&str, &str, &str); 2] =
    [(">", "one or more words, as in NATS", "*.#"), ("+", "one word, as in MQTT", "*")];

/// Checks that a pattern has no wildcard of another broker, unless a backslash marks it as a plain word.
///
/// # Errors
/// The spelling of each meaning.
pub fn check_pattern(pattern: &str) -> Result<(), BadValue> {
    let is_used = |wildcard: &str| pattern.split('.').any(|word| word == wildcard);
    let Some((wildcard, meaning, own)) = FOREIGN_WILDCARDS.into_iter().find(|it| is_used(it.0))
    else {
        return Ok(());
    };
    let with = |new: &str| map_words(pattern, |it| if it == wildcard { new } else { it }.into());
    let (wide, plain) = (with(own), with(&format!("\\{wildcard}")));
    let problem = format!("write `{wide}` for {meaning}, or `{plain}` for the word `{wildcard}`");
    Err(BadValue::new(format!("ambiguous pattern `{pattern}`"), problem))
}

/// A pattern as the cluster stores it: `eu.\>` becomes `eu.>`.
#[must_use]
pub fn unescape_pattern(pattern: &str) -> String {
    let unescape = |word: &str| match word.strip_prefix('\\') {
        Some(rest) if needs_escape(rest) => rest.to_owned(),
        _ => word.to_owned(),
    };
    map_words(pattern, unescape)
}

/// The inverse of [`unescape_pattern`].
#[must_use]
pub fn escape_pattern(stored: &str) -> String {
    map_words(stored, |word| if needs_escape(word) { format!("\\{word}") } else { word.into() })
}

fn needs_escape(word: &str) -> bool {
    FOREIGN_WILDCARDS.iter().any(|it| it.0 == word.trim_start_matches('\\'))
}

fn map_words(pattern: &str, change: impl Fn(&str) -> String) -> String {
    Vec::from_iter(pattern.split('.').map(change)).join(".")
}

/// Checks that a cron expression has the same ticks in every dialect that it resembles.
///
/// # Errors
/// The spelling of each meaning.
pub fn check_cron(cron: &str) -> Result<(), BadValue> {
    let others = Vec::from_iter(
        other_readings(cron).into_iter().map(|(it, meaning)| format!("`{it}` {meaning}")),
    );
    if others.is_empty() {
        return Ok(());
    }
    let problem = format!(
        "write `{}` for its meaning here, or {}",
        unambiguous_cron(cron),
        others.join(", or ")
    );
    Err(BadValue::new(format!("ambiguous cron expression {cron:?}"), problem))
}

/// An expression that [`check_cron`] accepts, and that has the ticks which the cluster gives to this one.
#[must_use]
pub fn unambiguous_cron(cron: &str) -> String {
    match other_readings(cron).is_empty() {
        true => cron.to_owned(),
        false => spell(&Vec::from_iter(cron.split_whitespace()), Dialect::Own),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    Own,
    /// Counts the days of the week from 1 for Sunday.
    Quartz,
    /// Requires both day fields to match if one begins with `*`.
    Vixie,
}

/// What other dialects make of a valid expression, each spelt unambiguously.
fn other_readings(cron: &str) -> Vec<(String, &'static str)> {
    let is_valid =
        |cron: &str| ScheduleSettings::new(cron).ticks_after(Hlc::from_millis(0)).is_ok();
    let fields = Vec::from_iter(cron.split_whitespace());
    let [.., day, _, weekday] = fields[..] else { return Vec::new() };
    let mut readings = Vec::new();
    let has = |digits: &str| {
        weekday.split([',', '-', '+']).any(|it| it.starts_with(|c| digits.contains(c)))
    };
    if (day == "?" || weekday.contains(['L', 'l', '#'])) && has("1234567") && !has("0") {
        readings.push((spell(&fields, Dialect::Quartz), "if day 1 is Sunday, as in Quartz"));
    }
    if matches_either(day, weekday) && [day, weekday].iter().any(|it| it.starts_with("*/")) {
        let meaning = "if both day fields must match, as in Vixie cron";
        readings.push((spell(&fields, Dialect::Vixie), meaning));
    }
    if fields.len() == 6 && weekday.trim_start_matches("*/").parse::<u8>().is_ok() {
        let mut rotated = fields.clone();
        rotated.rotate_right(1);
        readings.push((spell(&rotated, Dialect::Own), "if the seconds come last, as in croniter"));
    }
    readings.retain(|(spelling, _)| is_valid(spelling) && is_valid(cron));
    readings
}

/// Whether a day matches if either of the two fields does.
fn matches_either(day: &str, weekday: &str) -> bool {
    !weekday.starts_with('+') && [day, weekday].iter().all(|it| !matches!(*it, "*" | "?"))
}

/// Writes what the fields mean in a dialect: with names for the days of the week, and no `*/` where it would matter.
fn spell(fields: &[&str], dialect: Dialect) -> String {
    let [time @ .., day, month, weekday] = fields else { return fields.join(" ") };
    let needs_both = dialect == Dialect::Vixie || weekday.starts_with('+');
    let day = match day.strip_prefix("*/") {
        Some(step) if !needs_both && matches_either(day, weekday) => format!("1-31/{step}"),
        _ => (*day).to_owned(),
    };
    let items = weekday.trim_start_matches('+').split(',');
    let names = Vec::from_iter(items.map(|item| name_weekdays(item, dialect))).join(",");
    format!("{} {day} {month} {}{names}", time.join(" "), if needs_both { "+" } else { "" })
}

/// Replaces the numbers of days in an item such as `1-5`, `*/2`, `6L` or `6#3`.
fn name_weekdays(item: &str, dialect: Dialect) -> String {
    let (days, suffix) = item.split_at(item.find(['/', '#', 'L', 'l']).unwrap_or(item.len()));
    let name = |day: &str| match day.parse::<usize>() {
        Ok(number) if dialect == Dialect::Quartz => WEEKDAYS[(number % 7 + 6) % 7].to_owned(),
        Ok(number) => WEEKDAYS[number % 7].to_owned(),
        Err(_) => day.to_owned(),
    };
    let has_step = suffix.starts_with('/');
    match days.split_once('-') {
        // Sunday is both 0 and 7, which its name does not tell apart.
        Some((first, last)) if first == last => name(first) + if has_step { "" } else { suffix },
        None if has_step && days == "7" => name(days),
        Some((first, "7")) if name(first).eq_ignore_ascii_case("SUN") => format!("SUN-SAT{suffix}"),
        Some((first, last)) => format!("{}-{}{suffix}", name(first), name(last)),
        None if has_step && days == "*" => format!("SUN-SAT{suffix}"),
        None => name(days) + suffix,
    }
}
