//! Settings that are valid, but are unlikely to do what they appear to. The command line, plain HTTP and definitions
//! show these warnings, and accept the settings.

use crate::topic_forms::condition_text;
use client::{
    Condition, Overflow, QueueSettings, ScheduleSettings, SubscriptionSettings, TopicSettings,
};
use engine::usage::weight;

/// The size of a small message, by which a limit of bytes is taken for a number of messages.
const SMALL_MESSAGE_BYTES: u64 = 256;

/// The warnings about a subscription.
#[must_use]
pub fn of_subscription(settings: &SubscriptionSettings) -> Vec<String> {
    let mut all = Vec::from_iter(settings.conditions.iter().filter_map(of_condition));
    if let Some(pattern) =
        settings.pattern.as_ref().filter(|it| it.split('.').any(|word| word == ">"))
    {
        all.push(format!("`>` in `{pattern}` is not a wildcard, and matches only itself; write `#` for any number of words"));
    }
    all
}

fn of_condition(condition: &Condition) -> Option<String> {
    let (name, value) = match condition {
        Condition::Equals(name, value) | Condition::Prefix(name, value) => (name, value.as_str()),
        Condition::Present(name) | Condition::Absent(name) => (name, ""),
        _ => return None,
    };
    let problem = if name.contains(['<', '>']) {
        format!("names the header `{name}`; only a filter policy compares numbers")
    } else if value.starts_with('=') {
        format!("looks for the value `{value}`; write a single `=`")
    } else if name.trim() != name || value.trim_start() != value {
        "matches its spaces too; write it without them".to_owned()
    } else {
        return None;
    };
    Some(format!("the condition `{}` {problem}", condition_text(condition)))
}

/// The warnings about a queue.
#[must_use]
pub fn of_queue(name: &str, settings: &QueueSettings) -> Vec<String> {
    let empty_bytes = weight::QUEUE_OVERHEAD_BYTES + name.len() as u64;
    let share = settings.share_bytes.filter(|share| *share <= empty_bytes).map(|share| {
        format!("a memory quota of {share} bytes rejects every send, because the empty queue uses {empty_bytes}; raise it")
    });
    let timeout = settings.unused_millis_max.into_iter().chain(settings.abandon_after_millis).min();
    let timeout = timeout.filter(|millis| *millis < 1_000).map(|millis| {
        format!("an idle timeout of {millis} ms can delete the queue while a consumer waits; give it at least 1s")
    });
    let size_limit = settings.retention.max_messages.or(settings.retention.max_bytes);
    let overflow = (settings.overflow == Overflow::Reject && size_limit.is_none()).then(|| {
        "`overflow` has no effect without a size limit; set `max_messages` or `max_bytes`"
            .to_owned()
    });
    share.into_iter().chain(overflow).chain(timeout).collect()
}

/// The warnings about a cron expression that has other ticks in the dialect that it resembles.
#[must_use]
pub fn of_schedule(settings: &ScheduleSettings) -> Vec<String> {
    let fields = Vec::from_iter(settings.cron.split_whitespace());
    let [.., day, _, weekday] = fields[..] else { return Vec::new() };
    let has_number =
        weekday.split([',', '-', '+']).any(|it| it.starts_with(|c| matches!(c, '1'..='7')));
    let quartz = (has_number && (day == "?" || weekday.contains(['L', 'l', '#']))).then(|| {
        format!("in the day of the week `{weekday}`, 1 is Monday, but in Quartz it is Sunday; write names, like MON or FRI#3")
    });
    let is_either =
        !weekday.starts_with('+') && [day, weekday].iter().all(|it| !matches!(*it, "*" | "?"));
    let vixie = (is_either && [day, weekday].iter().any(|it| it.starts_with("*/"))).then(|| {
        format!("this ticks on days that match either `{day}` or `{weekday}`, but Vixie cron requires both; write `+{weekday}` for that")
    });
    quartz.into_iter().chain(vixie).collect()
}

/// The warning about a topic whose size limits do not keep it from filling a cluster with this bound on its state.
#[must_use]
pub fn of_topic(settings: &TopicSettings, state_bytes_max: u64) -> Option<String> {
    let fitting = state_bytes_max / (weight::MESSAGE_BYTES + weight::COPY_EXTRA_BYTES);
    let allowed = settings
        .max_bytes
        .map(|max| max / SMALL_MESSAGE_BYTES)
        .into_iter()
        .chain(settings.max_messages)
        .min()?;
    (allowed >= fitting).then(|| format!("{fitting} retained messages fill the cluster, which then refuses sends, and these limits allow more; set a lower limit of messages"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic_forms::parse_condition;

    #[test]
    fn the_syntax_of_other_systems_gets_a_warning() {
        let plain = || SubscriptionSettings::to_queue("q");
        let count =
            |text| of_subscription(&plain().when(parse_condition(text).expect("valid"))).len();
        assert_eq!(["price>100", "price>=100", "kind==paid", "kind = paid"].map(count), [1; 4]);
        assert_eq!(["kind=paid", "!kind", "text^=a > b "].map(count), [0; 3]);
        assert_eq!(["eu.>", "eu.#"].map(|it| of_subscription(&plain().matching(it)).len()), [1, 0]);
    }
}
