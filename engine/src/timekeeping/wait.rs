//! How long a restarted member waits for cluster time before it serves commands without it.
//!
//! Serving without it has a price: log time lags by the outage, and a successor that does know the time jumps, which
//! ends the delays and leases of those commands early. So lost messages alone are no reason to stop waiting.

use crate::time::Micros;

/// The wait if a majority of the voters has answered. Their clocks may never agree.
const AGREEMENT_TIMEOUT: Micros = Micros::from_secs(2);
/// The wait without those answers. A network that keeps a leader in office for this long and delivers none of them does
/// not carry timekeeping at all, which drivers are free to omit.
const ANSWER_TIMEOUT: Micros = Micros::from_secs(30);

/// All times are readings of the monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct ClusterTimeWait {
    /// When the cluster first had a leader, and this member had applied its log.
    started_at: Option<Micros>,
    /// Since when that has been so without interruption.
    stable_since: Option<Micros>,
    is_over: bool,
}

impl ClusterTimeWait {
    pub(crate) fn on_turn(&mut self, now: Micros, has_leader: bool, has_majority_answered: bool) {
        self.stable_since = has_leader.then(|| self.stable_since.unwrap_or(now));
        self.started_at = self.started_at.or(self.stable_since);
        self.is_over |= has_majority_answered && !self.is_recent(now)
            || self.stable_since.is_some_and(|since| now.since(since) >= ANSWER_TIMEOUT);
    }

    /// Whether the voters should be asked at short intervals. Later they are not, so that distant ones can answer.
    pub(crate) fn is_recent(&self, now: Micros) -> bool {
        self.started_at.is_none_or(|at| now.since(at) < AGREEMENT_TIMEOUT)
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second in which the wait ends, given what holds in each second.
    fn end(has_leader: fn(u64) -> bool, has_majority_answered: fn(u64) -> bool) -> Option<u64> {
        let mut wait = ClusterTimeWait::default();
        (0..100).find(|&at| {
            wait.on_turn(Micros::from_secs(at), has_leader(at), has_majority_answered(at));
            wait.is_over()
        })
    }

    #[test]
    fn clocks_that_disagree_are_awaited_for_two_seconds() {
        assert_eq!(end(|at| at >= 5, |_| true), Some(7));
    }

    #[test]
    fn lost_answers_are_awaited_until_a_leader_has_been_stable_for_long() {
        assert_eq!(end(|_| true, |at| at >= 9), Some(9));
        assert_eq!(end(|_| true, |_| false), Some(30));
        assert_eq!(end(|at| !(1..50).contains(&at), |_| false), Some(80), "a partition");
    }
}
