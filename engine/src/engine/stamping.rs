//! Entry timestamps (*stamps*): which time source they follow on this member, and their logged error bounds.
//!
//! Owns those bounds and, on a leader, the last one that it logged. Next: `timekeeping` for cluster time, `hlc` for the
//! stamps.

use super::Engine;
use crate::agreement::LEVEL_WITH_TIME_EXCHANGE;
use crate::hlc::{Hlc, SlewTarget};
use crate::ids::NodeId;
use crate::record::EntryKind;
use crate::state_machine::StateMachine;
use crate::time::{Micros, Now};
use crate::timekeeping::{
    Claim, ClusterTime, Report, StampBound, StampBounds, TimeEffect, TimeMessage, TimeStatus,
};
use alloc::vec::Vec;

/// A tighter error bound for timestamps is logged only after it has been valid for this long.
const BOUND_TIGHTENING_DELAY: Micros = Micros::from_secs(60);

/// Tracks the logged error bounds of entry timestamps, and decides when a leader logs a new one.
#[derive(Debug, Default)]
pub(super) struct TimestampErrorTracker {
    /// The logged bounds, as of the last applied entry.
    pub(super) bounds: StampBounds,
    /// On a leader: the last error bound for timestamps that it logged in this term.
    said: Option<StampBound>,
    /// On a leader, while timestamps are more accurate than the logged error bound says: when that began, and the
    /// tighter bound that has been valid since.
    narrower: Option<(Micros, StampBound)>,
    /// On a leader: whether it has logged a finite error bound in this term, and whether it has logged one that is
    /// based on time servers.
    best_source: (bool, bool),
}

impl TimestampErrorTracker {
    /// Decides whether a new error bound must be logged before an entry whose timestamp has the error `needed`, and
    /// returns it.
    fn error_bound_to_log(&mut self, needed: StampBound, now: Micros) -> Option<StampBound> {
        // A new cluster or leader may issue timestamps before it knows the time. So the first bound from a better time
        // source is logged at once, without the `BOUND_TIGHTENING_DELAY` delay.
        let source = (needed.within_millis.is_some(), needed.is_known);
        let is_first = source > self.best_source;
        self.best_source = self.best_source.max(source);
        let is_new = is_first || self.said.is_none_or(|said| said.promises_more_than(&needed));
        if is_new || Some(needed) == self.said {
            self.narrower = None;
            return is_new.then_some(needed);
        }
        let (since, widest) = self.narrower.get_or_insert((now, needed));
        *widest = widest.or(&needed);
        let (since, widest) = (*since, *widest);
        let is_better = self.said.is_some_and(|said| widest.promises_more_than(&said));
        (is_better && now.since(since) >= BOUND_TIGHTENING_DELAY).then_some(widest)
    }
}

/// The timekeeping interface for drivers.
impl<S: StateMachine> Engine<S> {
    /// See [`Replica::note_steady`](crate::replica::Replica::note_steady).
    pub fn note_steady(&mut self, now: Now, steady: Micros) {
        if self.time.has_monotonic_stopped(now, steady) {
            self.raft.end_read_lease(now.monotonic);
        }
        self.time.note_steady(now, steady);
    }

    /// See [`Replica::set_time_servers`](crate::replica::Replica::set_time_servers).
    pub fn set_time_servers(&mut self, intervals: impl IntoIterator<Item = Micros>) {
        self.time.set_servers(intervals);
    }

    /// Handles a timekeeping message from another member.
    pub fn on_time_message(&mut self, now: Now, from: NodeId, message: &TimeMessage) {
        match *message {
            TimeMessage::Question { id } => self.tell_log_time(now, from, id),
            TimeMessage::LogTime { id, micros } => {
                self.adopt_log_time(now, from, id, Micros(micros))
            }
            TimeMessage::Answer { .. } => {}
        }
        if let Some(round_trip) = self.time.on_message(now, from, message) {
            self.on_time_round_trip(now, from, round_trip);
        }
    }

    /// Handles a packet from a time server.
    pub fn on_time_server(&mut self, now: Now, server: usize, packet: &[u8]) {
        self.time.on_server(now, server, packet);
    }

    /// Takes the timekeeping effects queued since the last call.
    pub fn take_time_effects(&mut self) -> Vec<TimeEffect> {
        self.time.take_effects()
    }

    /// This member's timekeeping status.
    #[must_use]
    pub fn time_status(&self, now: Now) -> TimeStatus {
        TimeStatus {
            cluster: self.time.cluster_time(now),
            stamps: self.stamping.bounds.latest(),
            bounds: self.stamping.bounds.clone(),
            members: self.time.member_times(now, self.raft.membership().incoming()),
        }
    }

    /// The cluster's time now.
    #[must_use]
    pub fn cluster_time(&self, now: Now) -> Option<ClusterTime> {
        self.time.cluster_time(now)
    }

    /// The time report that this member sends to others.
    #[must_use]
    pub fn time_report(&self, now: Now) -> Report {
        self.time.report(now)
    }

    /// See [`Replica::is_log_time_settled`](crate::replica::Replica::is_log_time_settled).
    #[must_use]
    pub fn is_log_time_settled(&self) -> bool {
        if self.time.is_kept() { self.is_log_time_final() } else { self.clock.is_settled() }
    }
}

impl<S: StateMachine> Engine<S> {
    pub(super) fn cluster_supports_timekeeping(&self) -> bool {
        self.agreement().level >= LEVEL_WITH_TIME_EXCHANGE
    }

    pub(super) fn run_timekeeping(&mut self, now: Now) {
        let voters = if self.cluster_supports_timekeeping() {
            self.raft.membership().incoming()
        } else {
            &[]
        };
        self.time.on_turn(now, voters);
        self.sync_log_time_before_leading(now);
    }

    /// The time source that log time follows. Without clock synchronisation it is the leader's wall clock.
    fn time_source(&self, now: Now) -> SlewTarget {
        match (self.time.is_kept(), self.is_log_time_initialised()) {
            (true, false) => SlewTarget::Pace(now.wall),
            (true, true) if self.cluster_supports_timekeeping() => {
                self.expected_log_time(now).map_or(SlewTarget::Pace(now.wall), SlewTarget::Time)
            }
            (true, true) | (false, _) => SlewTarget::Wall(now.wall),
        }
    }

    /// How far log time is meant to be ahead of UTC.
    pub(super) fn utc_offset(&self) -> Micros {
        Micros(self.leaps.timeline.ahead_millis().saturating_mul(1_000))
    }

    /// The range in which log time should lie now: the trusted estimate of UTC, plus log time's offset from UTC.
    pub(super) fn expected_log_time(&self, now: Now) -> Option<Claim> {
        let offset = self.utc_offset();
        let own =
            || self.clock.log_time(self.time.steady(now), &SlewTarget::Pace(now.wall)) - offset;
        let Claim { earliest, latest } = self.time.trusted(now, own)?;
        Some(Claim::between(earliest + offset, latest + offset))
    }

    /// Advances this member's clock past the newest timestamp received from other members.
    #[inline]
    pub(super) fn observe_peer_stamps(&mut self, now: Now) {
        let newest = self.newest_entry_timestamp();
        if newest > self.clock.last() {
            self.note_peer_stamp();
            let guide = self.time_source(now);
            self.clock.observe_without_going_back(newest, self.time.steady(now), &guide);
        }
    }

    pub(crate) fn log_time(&self, now: Now) -> Micros {
        self.clock.log_time(self.time.steady(now), &self.time_source(now))
    }

    pub(super) fn next_timestamp(&mut self, now: Now) -> Hlc {
        let guide = self.time_source(now);
        self.clock.stamp_led(self.time.steady(now), &guide)
    }

    /// Called before appending client commands: logs a new error bound for timestamps if the current error exceeds the
    /// last logged bound, or has long been below it.
    pub(super) fn append_timestamp_error_bound(&mut self, now: Now) {
        self.record_commands_timestamped();
        if !self.cluster_supports_timekeeping() {
            return;
        }
        let utc = self.log_time(now) - self.utc_offset();
        let needed = StampBound::needed(utc, self.time.cluster_time(now));
        if let Some(bound) = self.stamping.error_bound_to_log(needed, now.monotonic) {
            self.append_entry_with_payload(now, EntryKind::Control, |payload| bound.write(payload));
            (self.stamping.said, self.stamping.narrower) = (Some(bound), None);
        }
    }

    /// On loss of leadership: forgets the last logged error bound. Other leaders may log different ones meanwhile, so
    /// this member must log it again in its next term.
    pub(super) fn forget_timestamp_error_bound(&mut self) {
        (self.stamping.said, self.stamping.narrower) = (None, None);
        self.stamping.best_source = (false, false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_real_bound_of_a_term_is_said_at_once_and_a_flapping_one_is_not() {
        let unknown = StampBound::default();
        let near = StampBound { within_millis: Some(8), ..unknown };
        let known = StampBound { is_known: true, ..near };
        let mut stamping = TimestampErrorTracker::default();
        let said = [unknown, near, known, unknown, known].map(|needed| {
            let word = stamping.error_bound_to_log(needed, Micros::ZERO);
            stamping.said = word.or(stamping.said);
            word
        });
        assert_eq!(said, [Some(unknown), Some(near), Some(known), Some(unknown), None]);
    }

    #[test]
    fn a_wider_bound_is_said_at_once_and_a_narrower_one_when_it_would_have_done_for_a_minute() {
        let needed = |error_ms| {
            let claim = Claim::around(Micros::from_secs(9), Micros::from_millis(error_ms));
            let time = ClusterTime { claim, is_known: true, claims: 3, voters: 3 };
            StampBound::needed(Micros::from_secs(9), Some(time))
        };
        let mut stamping = TimestampErrorTracker::default();
        let mut say = |second, error_ms| {
            let word = stamping.error_bound_to_log(needed(error_ms), Micros::from_secs(second));
            stamping.said = word.or(stamping.said);
            word.and_then(|word| word.within_millis)
        };
        assert_eq!(say(0, 3), Some(4));
        assert_eq!(say(1, 2), None, "as good as the same");
        assert_eq!(say(2, 20), Some(32));
        assert_eq!([say(3, 3), say(40, 9), say(62, 3), say(63, 3)], [None, None, None, Some(16)]);
        assert_eq!([say(70, 3), say(80, 15), say(131, 3)], [None; 3], "it was needed again");
    }
}
