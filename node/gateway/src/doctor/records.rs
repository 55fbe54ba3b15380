//! The finding about completed jobs that are discarded early.

use super::Finding;
use super::Urgency::Later;
use engine::time::Micros;
use queues::CompletedJobs;
use server::quantities::Span;

/// A busy queue evicts all the time, so only records that last less than half their retention are reported.
pub(super) fn finding((queue, it): &(String, CompletedJobs), now_millis: u64) -> Option<Finding> {
    let reach_millis = now_millis.saturating_sub(it.oldest?.millis());
    // Backticks mark the command to run, so a name that contains one could inject a command.
    let (name, keep) = (queue.replace('`', "?"), Span(Micros::from_millis(it.keep_millis)));
    let reach = Span(Micros::from_secs(reach_millis / 1_000));
    (reach_millis < it.keep_millis / 2).then(|| Later.new_finding(
        format!("the records of completed jobs in queue `{name}` reach back {reach} instead of {keep}, for lack of memory or disk space"),
        "if that is too short, give the nodes more of both, or track fewer messages",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::hlc::Hlc;

    #[test]
    fn records_are_reported_if_they_last_less_than_half_their_retention() {
        let mut it = CompletedJobs::default();
        (it.keep_millis, it.oldest) = (3_600_000, Some(Hlc::from_millis(1_000)));
        let what = |now_millis| finding(&("q".into(), it), now_millis).map(|it| it.what);
        assert!(what(121_400).is_some_and(|it| it.contains("`q` reach back 2m instead of 1h")));
        assert_eq!(what(1_801_000), None);
    }
}
