//! No lease, delay, message or queue expires early, as measured in true time.
//!
//! - While all clocks are right, or only a single time server is wrong, commands are timestamped close to true time,
//!   so leases, delays and age limits last their full duration. But no long outage is made up for while that server
//!   is behind: log time jumps only as far as all sources agree.
//! - That is checked when a node sets its log time after a restart, since it may never come to lead.
//! - However wrong the clocks are, a large jump of log time does not count towards an age, unless an operator decides
//!   that it should.
//! - While the cluster's time is right, an operator who sets log time to it brings timestamps back to true time.
//!
//! Next: `true_time`, the caller, for the time intervals that members report.

use super::queues::Expiry;
use super::true_time::{ClockSample, LEAP_SECOND};
use super::{Rule, Violation};
use crate::history::{CommittedEntry, CommittedLog};
use engine::agreement::{LEVEL_TIMELINE, LEVEL_WITH_TIME_EXCHANGE};
use engine::hlc::Hlc;
use engine::ids::{NodeId, Term};
use engine::limits::bounds::LEAP_MILLIS_MAX;
use engine::record::{EntryKind, Record};
use engine::replica::Replica;
use engine::state_machine::StateMachine;
use engine::time::Micros;
use engine::timekeeping::{Report, TimeChange};
use std::collections::BTreeMap;

/// A clock counts as wrong if its error exceeds this. Healthy wall clocks are off by up to 100 ms, and lying servers by
/// 60 ms or more.
const CLOCK_ERROR_US_MAX: u64 = 150_000;
/// How far stamps may be from true time while no clock is wrong, in addition to the error of the cluster's time.
const STAMP_ERROR_US_MAX: u64 = 600_000;
/// The error that may remain after an operator sets log time to the cluster's time, which leaves errors of up to a
/// second uncorrected.
const ERROR_AFTER_TIME_STEP_US_MAX: u64 = 1_200_000;
/// A leader waits at least this long for the members to tell the time before it accepts commands anyway. It gives up
/// sooner only on clocks that disagree, and those are excused as wrong.
const CLUSTER_TIME_WAIT_US: u64 = 24_000_000;
/// How long a wrong clock's reports can affect other members.
const RECOVERY_US: u64 = 12_000_000;

/// Records the true time at which each entry was stamped, and the clock faults that would explain a wrong stamp.
#[derive(Default, Debug)]
pub(super) struct EarlyExpiryOracle {
    /// The true time of each entry, by term and stamp, in microseconds since 1970.
    truth: BTreeMap<(Term, Hlc), u64>,
    /// When a clock or a stamp was last wrong, until log time has recovered from that.
    disturbed_us: Option<u64>,
    /// The true time at which a steady clock first went wrong, in microseconds since 1970.
    bad_crystal_us: Option<u64>,
    /// For each node that has not initialised its log time yet, since when it has been waiting.
    unsettled_us: BTreeMap<NodeId, u64>,
    /// Whether timestamps have not been right since an outage that counts as a large jump.
    is_after_long_outage: bool,
    /// When a node's only time server was last far behind.
    server_behind_us: Option<u64>,
    /// When UTC repeated a second. Log time does not, and slews instead.
    pub(super) leap_second_us: Option<u64>,
    /// The largest error that a leader's cluster time has had, microseconds.
    error_us: u64,
}

impl EarlyExpiryOracle {
    /// After a node's turn: records any clock fault that would explain inaccurate timestamps, and checks a log time that
    /// it has just set.
    pub(super) fn on_turn_ended<S: StateMachine>(
        &mut self,
        moment: &ClockSample,
        replica: &Replica<S>,
        report: &Report,
    ) -> Result<(), Violation> {
        let [claim_us, wall_us] =
            [report.claim, report.wall].map(|it| it.middle().0.abs_diff(moment.truth.0));
        let is_refuted = report.servers == 1 && claim_us / 2_000 > LEAP_MILLIS_MAX.get();
        if is_refuted && report.claim.middle() < moment.truth {
            self.server_behind_us = Some(moment.at_us);
        }
        if !moment.is_steady_sound {
            self.bad_crystal_us.get_or_insert(moment.truth.0);
        }
        if !moment.is_steady_sound
            || wall_us > CLOCK_ERROR_US_MAX
            || claim_us > CLOCK_ERROR_US_MAX && !is_refuted
        {
            self.disturbed_us = Some(moment.at_us);
        }
        let node = replica.raft().node();
        if !replica.is_log_time_settled() {
            self.unsettled_us.entry(node).or_insert(moment.at_us);
        } else if self.unsettled_us.remove(&node).is_some() {
            return self.check_new_log_time(moment, replica);
        }
        Ok(())
    }

    /// Log time that starts behind catches up by slewing, which ends delays and leases early.
    fn check_new_log_time<S: StateMachine>(
        &self,
        moment: &ClockSample,
        replica: &Replica<S>,
    ) -> Result<(), Violation> {
        let ahead = Micros::from_millis(replica.timeline().ahead_millis());
        let behind = (moment.truth + ahead).since(replica.log_time(moment.now));
        let is_excused = self.disturbed_us.is_some()
            || self.server_behind_us.is_some_and(|us| moment.at_us - us < RECOVERY_US);
        if is_excused || behind.0 <= STAMP_ERROR_US_MAX {
            return Ok(());
        }
        let node = replica.raft().node();
        let what =
            format!("node {node} sets its log time {behind} behind, although no clock is wrong");
        Err(Violation::new(Rule::LogTime, moment.at_us, what))
    }

    /// Checks an entry that a leader has just stamped. `was_settled` says whether its log time was already initialised
    /// after its previous turn.
    pub(super) fn check_stamped_entry<S: StateMachine>(
        &mut self,
        moment: &ClockSample,
        replica: &Replica<S>,
        record: &Record,
        was_settled: bool,
    ) -> Result<(), Violation> {
        self.truth.insert((record.term(), record.hlc()), moment.truth.0);
        let time = replica.cluster_time(moment.now).map(|time| time.claim);
        let off_us = |ahead_millis: u64| {
            (record.hlc().millis().saturating_sub(ahead_millis) * 1_000).abs_diff(moment.truth.0)
        };
        let broken = |off_us: u64, why: &str| {
            let explanation =
                format!("entry {} is stamped {off_us} us off true time, {why}", record.index());
            Err(Violation::new(Rule::LogTime, moment.at_us, explanation))
        };
        if let Ok(Some(TimeChange::Step { ahead_millis })) =
            TimeChange::read(record.kind(), record.payload())
            && was_settled
            && replica.timeline_status(moment.now).lone_server_ahead_micros.is_none()
            && let Some(time) = time.filter(|time| time.allows(moment.truth))
            && off_us(ahead_millis) > ERROR_AFTER_TIME_STEP_US_MAX + 2 * time.error().0
        {
            return broken(off_us(ahead_millis), "although the operator has asked for a step");
        }
        let off_us = off_us(replica.timeline().ahead_millis());
        // The margin is for the error bounds of the clocks.
        self.is_after_long_outage |=
            record.kind() == EntryKind::Noop && off_us / 900 > LEAP_MILLIS_MAX.get();
        if record.kind() != EntryKind::Commands {
            return Ok(());
        }
        // Timestamps may be inaccurate in two cases: below `LEVEL_WITH_TIME_EXCHANGE`, where a leader takes an outdated
        // timestamp as the current time, and after a leader has stopped waiting for the members to agree on the time.
        let since_us = self.unsettled_us.get(&replica.raft().node());
        let has_waited =
            since_us.is_some_and(|since_us| moment.at_us - since_us >= CLUSTER_TIME_WAIT_US);
        let is_guess = replica.agreement().level < LEVEL_WITH_TIME_EXCHANGE || has_waited;
        let is_held_back = self.is_after_long_outage
            && self.server_behind_us.is_some_and(|us| moment.at_us - us < RECOVERY_US);
        engine::probes::Probe("a lone time server holds log time back after a long outage").hit_if(
            is_held_back && !is_guess && self.disturbed_us.is_none() && off_us > STAMP_ERROR_US_MAX,
        );
        if off_us <= CLOCK_ERROR_US_MAX {
            self.is_after_long_outage = false;
            self.disturbed_us.take_if(|since_us| moment.at_us - *since_us > RECOVERY_US);
        } else if is_guess || is_held_back || self.disturbed_us.is_some() {
            self.disturbed_us = Some(moment.at_us);
        }
        let error_us = time.map_or(0, |time| time.error().0);
        self.error_us = self.error_us.max(if error_us < 10_000_000 { error_us } else { 0 });
        if self.disturbed_us.is_some() || off_us <= STAMP_ERROR_US_MAX + self.error_us {
            return Ok(());
        }
        let is_slewing = self.leap_second_us.is_some_and(|us| moment.at_us - us < 2 * RECOVERY_US);
        if is_slewing && off_us <= STAMP_ERROR_US_MAX + LEAP_SECOND.0 {
            engine::probes::Probe("an unannounced leap second leaves timestamps ahead").hit();
            return Ok(());
        }
        broken(
            off_us,
            "although no wall clock was wrong, so its leases and ages do not last their time",
        )
    }

    /// Checks that no message or queue expired only because log time jumped far ahead of true time.
    pub(super) fn check_expiries(
        &self,
        at_us: u64,
        log: &CommittedLog,
        expiries: &[Expiry],
    ) -> Result<(), Violation> {
        let has_timeline = |it: &&CommittedEntry| {
            it.agreement().is_some_and(|agreed| agreed.level >= LEVEL_TIMELINE)
        };
        let start = log.entries().iter().find(has_timeline);
        let Some(start) = start.map(|entry| entry.stamp) else { return Ok(()) };
        let gains = self.find_log_time_jumps(log, start);
        expiries.iter().try_for_each(|expiry| check_expiry(at_us, expiry, &gains))
    }

    /// The large forward jumps of log time relative to true time since the timestamp `start`.
    fn find_log_time_jumps(&self, log: &CommittedLog, start: Hlc) -> Vec<LogTimeJump> {
        let (mut gains, mut before) = (Vec::<LogTimeJump>::new(), None);
        for entry in log.entries().iter().filter(|entry| entry.stamp >= start) {
            if entry.time_change() == Some(TimeChange::Release) {
                for gain in &mut gains {
                    gain.released_at.get_or_insert(entry.stamp);
                }
            }
            let now =
                self.truth.get(&(entry.term, entry.stamp)).map(|us| (entry.stamp, us / 1_000));
            if let Some(((from, began), (at, ended))) =
                core::mem::replace(&mut before, now).zip(now)
            {
                // Subtract the true time that passed, plus a margin because log time may run up to one eighth faster.
                let passed = ended.saturating_sub(began);
                let millis = (at.millis() - from.millis()).saturating_sub(passed + passed / 7);
                if millis > LEAP_MILLIS_MAX.get()
                    && self.bad_crystal_us.is_none_or(|us| ended < us / 1_000)
                {
                    gains.push(LogTimeJump { at, millis, released_at: None });
                }
            }
        }
        gains
    }
}

fn check_expiry(at_us: u64, expiry: &Expiry, gains: &[LogTimeJump]) -> Result<(), Violation> {
    let Expiry { queue, since, at, millis } = expiry;
    let between = gains.iter().filter(|gain| *since < gain.at && gain.at <= *at);
    let counted = between.filter(|gain| gain.released_at.is_none_or(|it| it > *at));
    let gained_millis: u64 = counted.map(|gain| gain.millis_after(*since)).sum();
    if gained_millis > 0 && at.millis() - since.millis() < millis + gained_millis {
        let explanation = format!(
            "something in {queue:?} expired at {at}, by a limit of {millis} ms since {since}; {gained_millis} ms \
             of that were a leap and no true time, and nobody has released it"
        );
        return Err(Violation::new(Rule::NothingLost, at_us, explanation));
    }
    Ok(())
}

/// A large forward jump of log time that does not correspond to elapsed true time.
struct LogTimeJump {
    at: Hlc,
    millis: u64,
    released_at: Option<Hlc>,
}

impl LogTimeJump {
    /// The part of the jump that lies after `since`. An idle timeout can start at a time that no entry has.
    fn millis_after(&self, since: Hlc) -> u64 {
        let rest = self.at.millis() - since.millis();
        engine::probes::Probe("a postponed check of an idle queue falls within a time jump")
            .hit_if(rest < self.millis);
        self.millis.min(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a limit of 80 ms may end at `at`, if log time jumped from 1,000 to 9,000 ms.
    fn may_expire(since: u64, at: u64, released_at: Option<u64>) -> bool {
        let [since, at, end] = [since, at, 9_000].map(Hlc::from_millis);
        let released_at = released_at.map(Hlc::from_millis);
        let jump = LogTimeJump { at: end, millis: 8_000, released_at };
        check_expiry(0, &Expiry { queue: "q".to_owned(), since, at, millis: 80 }, &[jump]).is_ok()
    }

    #[test]
    fn a_jump_does_not_count_towards_an_age_until_it_is_released() {
        assert!(!may_expire(970, 9_049, None));
        assert!(may_expire(970, 9_050, None));
        assert!(!may_expire(970, 9_010, Some(9_011)));
        assert!(may_expire(970, 9_010, Some(9_010)));
    }

    #[test]
    fn a_timeout_that_starts_within_a_jump_lasts_its_whole_time_after_it() {
        assert!(!may_expire(5_000, 9_079, None));
        assert!(may_expire(5_000, 9_080, None));
    }
}
