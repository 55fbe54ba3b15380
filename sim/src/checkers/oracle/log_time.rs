//! Log time (the timestamps of log entries) advances at the rate of the leader's steady (monotonic) clock, whatever its
//! wall clock does: leases, delays and dedup windows are measured in it.
//!
//! Between two entries of one leader, log time advances as its steady clock does, give or take one eighth while an
//! error is being corrected (`engine::hlc`). A new leader knows only the stamps on its disk and may step log time
//! forward once; the measurement restarts there.

use super::{Rule, Violation};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::Raft;
use engine::time::Micros;
use engine::timekeeping::TimeChange;

/// Log time may run faster or slower than the steady clock by one part in this many.
const RATE_TOLERANCE_DIVISOR: u64 = 8;
/// Tolerance for rounding: stamps are whole milliseconds, and their logical counter can overflow into the next one.
const ROUNDING_TOLERANCE_US: u64 = 3_000;

/// Checks the rate of log time between the consecutive entries that a leader stamps.
#[derive(Clone, Copy, Default, Debug)]
pub struct LogTimeRateChecker {
    latest: Option<(Term, Micros, Hlc)>,
    /// The last timestamp seen before the rate measurement was restarted. Log time may have jumped since then, so this
    /// timestamp must not serve as the baseline.
    given_up: Option<(Term, Hlc)>,
    /// The index up to which the log has been searched for entries that make log time jump.
    searched: LogIndex,
    was_unsettled: bool,
}

impl LogTimeRateChecker {
    /// Restarts the measurement of the rate of log time, for use while log time may legitimately jump forward.
    pub fn begin_anew(&mut self) {
        self.given_up = self.latest.take().map(|(term, _, stamp)| (term, stamp)).or(self.given_up);
    }

    /// Restarts the rate measurement while the leader has not initialised its log time, and once more in the event-loop
    /// turn in which it does: that turn may timestamp an entry before the initialisation.
    pub(crate) fn note_log_time_initialised(&mut self, is_settled: bool) {
        if std::mem::replace(&mut self.was_unsettled, !is_settled) || !is_settled {
            self.begin_anew();
        }
    }

    /// Restarts the rate measurement if the leader has just appended an entry that makes log time jump.
    pub(crate) fn restart_if_clock_stepped(&mut self, raft: &Raft) {
        let new = (self.searched.0 + 1..=raft.last_index().0).rev();
        let new = new.map_while(|index| raft.cached(LogIndex(index)));
        let mut changes = new.filter_map(|it| TimeChange::read(it.kind(), it.payload()).ok()?);
        if changes.any(|change| matches!(change, TimeChange::Step { .. })) {
            self.begin_anew();
        }
        self.searched = raft.last_index();
    }

    /// Checks the `stamp` of the last entry that the leader of `term` appended; its steady clock reads `at`. Call this
    /// after each turn in which the last entry changed.
    ///
    /// # Errors
    /// [`Rule::LogTime`] with both readings.
    pub fn stamped(
        &mut self,
        at_us: u64,
        node: NodeId,
        term: Term,
        at: Micros,
        stamp: Hlc,
    ) -> Result<(), Violation> {
        let before = self.latest;
        let last = before.map(|(term, _, stamp)| (term, stamp)).or(self.given_up);
        if last == Some((term, stamp)) {
            return Ok(());
        }
        self.latest = Some((term, at, stamp));
        let Some((_, since, last)) = before.filter(|(known, ..)| *known == term) else {
            return Ok(());
        };
        let elapsed_us = at.since(since).0;
        let moved_us = stamp.millis().saturating_sub(last.millis()) * 1_000;
        let most_us = elapsed_us + elapsed_us / RATE_TOLERANCE_DIVISOR + ROUNDING_TOLERANCE_US;
        let least_us = elapsed_us - elapsed_us / RATE_TOLERANCE_DIVISOR;
        if moved_us <= most_us && moved_us + ROUNDING_TOLERANCE_US >= least_us {
            return Ok(());
        }
        let explanation = format!(
            "leader {node} stamped {last} and then {stamp}, {moved_us} us later, while its steady clock \
             went on by {elapsed_us} us"
        );
        Err(Violation::new(Rule::LogTime, at_us, explanation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_second_stamp(at_us: u64, millis: u64) -> Result<(), Violation> {
        let mut pace = LogTimeRateChecker::default();
        let (node, term) = (NodeId(1), Term(2));
        pace.stamped(0, node, term, Micros(0), Hlc::from_millis(1_000)).expect("the first");
        pace.stamped(at_us, node, term, Micros(at_us), Hlc::from_millis(millis))
    }

    #[test]
    fn log_time_may_catch_up_and_neither_jump_nor_stand_still() {
        assert_eq!(check_second_stamp(8_000_000, 9_000), Ok(()));
        assert_eq!(check_second_stamp(8_000_000, 10_000), Ok(()));
        assert!(check_second_stamp(8_000_000, 10_010).is_err());
        assert_eq!(check_second_stamp(8_000_000, 8_000), Ok(()));
        assert!(check_second_stamp(8_000_000, 7_990).is_err());
        assert!(check_second_stamp(8_000_000, 1_001).is_err());
    }
}
