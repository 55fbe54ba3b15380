//! The findings about age limits that outages have postponed.

use super::Finding;
use super::Urgency::Later;
use engine::time::Micros;
use queues::Target;
use server::quantities::Span;

/// `millis` is how long the oldest message of `target` has been beyond its age limit.
pub(super) fn finding((target, millis): &(Target, u64)) -> Option<Finding> {
    let seconds = Some(millis / 1_000).filter(|seconds| *seconds > 0)?;
    let kind = if matches!(target, Target::Topic(_)) { "topic" } else { "queue" };
    // Backticks mark the command to run, so a name that contains one could inject a command.
    let (name, late) = (target.name().replace('`', "?"), Span(Micros::from_secs(seconds)));
    Some(Later.new_finding(
        format!("the age limit of {kind} `{name}` is overdue by {late}, because of an outage or stalls of the leader"),
        "it takes effect within an hour; if this recurs, check the leader for a slow disk or a process that is paused",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_reported_once_it_is_a_second_late() {
        assert_eq!(finding(&(Target::Queue("q".into()), 999)), None);
        let what = finding(&(Target::Topic("t".into()), 120_400)).map(|it| it.what);
        assert!(
            what.is_some_and(|it| it.starts_with("the age limit of topic `t` is overdue by 2"))
        );
    }
}
