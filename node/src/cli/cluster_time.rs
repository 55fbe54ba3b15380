//! Formats the cluster's time status as a sentence.

use engine::hlc::Hlc;
use engine::time::Micros;
use engine::timekeeping::TimeStatus;

/// Describes the cluster time, its error bound, and the accuracy of log timestamps.
#[must_use]
pub fn describe_time(status: &TimeStatus) -> String {
    let Some(time) = &status.cluster else {
        let voters = status.members.len();
        return format!(
            "the cluster's time is not known: too few of the {voters} voters report a time, or they disagree; \
             timestamps follow the leader's clock rate"
        );
    };
    let now = Hlc::from_millis(time.claim.middle().as_millis()).to_rfc3339();
    let within = describe_span(time.claim.error());
    let assumed = if time.is_known { "" } else { ", if their wall clocks are as good as assumed" };
    let stamps = match status.stamps.within_millis {
        Some(millis) => format!("; timestamps are within {millis} ms"),
        // The log has no timestamps yet, or they were assigned before the cluster time was known.
        None => String::new(),
    };
    let (claims, voters) = (time.claims, time.voters);
    format!("cluster time {now}, within {within} by {claims} of {voters} voters{assumed}{stamps}")
}

/// Formats a span: tenths of milliseconds below 100 ms, milliseconds below 10 s, then seconds.
#[must_use]
pub fn describe_span(span: Micros) -> String {
    match span.0 {
        ..100_000 => format!("{:.1} ms", span.0 as f64 / 1_000.0),
        100_000..10_000_000 => format!("{} ms", span.as_millis()),
        _ => format!("{} s", span.0 / 1_000_000),
    }
}
