//! Forward jumps (*leaps*) of log time: after a restart, and at an operator's request.
//!
//! A stamp from the disk, or from another member, is only a lower bound on the current time. So each process steps its
//! log time once, to cluster time. As a leader it accepts no commands before that, because a later leap would expire
//! the leases that they grant. This module handles that step, the [`Timeline`] as of the last applied entry, and the
//! end of a hold (the pause of age-based drops after a large leap). Next: `stamping` for how log time advances,
//! `timekeeping::trust` for how far it may leap.

use super::Engine;
use crate::agreement::{LEVEL_SAFE_DEFAULTS, LEVEL_TIMELINE, SettingsChange};
use crate::api::{AskError, Rejection, Token};
use crate::hlc::Hlc;
use crate::ids::NodeId;
use crate::limits::OUTAGE_GRACE_MILLIS_MAX;
use crate::limits::bounds::LEAP_MILLIS_MAX;
use crate::record::{EntryKind, Record};
use crate::state_machine::StateMachine;
use crate::state_machine::unstable::Capabilities;
use crate::time::{Micros, Now};
use crate::timekeeping::{
    ClusterTimeWait, TOLERANCE, TimeChange, TimeMessage, TimeRequest, Timeline, TimelineStatus,
    ahead, is_exact,
};

/// The interval at which a leader rechecks whether message expiry must stay paused after a jump of log time.
const EXPIRY_PAUSE_RECHECK_INTERVAL: Micros = Micros::from_secs(1);
/// How many empty (tick) entries an idle leader appends per `LEAP_MILLIS_MAX`, so that the gap between two timestamps
/// is not mistaken for an outage.
const IDLE_TICKS_PER_TIME_JUMP_THRESHOLD: u64 = 3;
/// During a grace period, an idle leader ticks whenever the time since the outage has grown by this fraction.
const GRACE_TICK_DIVISOR: u64 = 8;
const GRACE_TICK_MILLIS_MIN: u64 = 1_000;

/// A member's state for making log time (the clock behind entry timestamps) jump forward, as after a restart.
#[derive(Debug, Default)]
pub(super) struct LogTimeJumpState {
    pub(super) timeline: Timeline,
    /// Whether this process has initialised its log time since it started.
    is_settled: bool,
    /// Whether the initialisation of log time must be repeated once the cluster supports clock synchronisation
    /// (`LEVEL_WITH_TIME_EXCHANGE`). Set if log time was initialised, or taken from a peer's timestamps, before then,
    /// and this process has timestamped no commands since.
    is_provisional: bool,
    /// Whether this process has seen a timestamp that another member issued after it had set its own log time.
    has_observed: bool,
    /// Whether client commands were timestamped by this process's present log time: by itself as leader, or by the
    /// leader from which it has that time.
    has_served: bool,
    /// Whether the log was restored from a backup or rescued after quorum loss, and no time change or commands were
    /// applied since.
    is_restored: bool,
    wait: ClusterTimeWait,
    /// On a leader, while expiry is paused after a jump of log time: the next part of the state to scan for items that
    /// would otherwise expire, and when to scan it.
    search: (usize, Micros),
}

impl<S: StateMachine> Engine<S> {
    /// See [`Replica::timeline`](crate::replica::Replica::timeline).
    #[must_use]
    pub fn timeline(&self) -> &Timeline {
        &self.leaps.timeline
    }

    /// See [`Replica::timeline_status`](crate::replica::Replica::timeline_status).
    #[must_use]
    pub fn timeline_status(&self, now: Now) -> TimelineStatus {
        let dispute = self.time.cluster_time(now).zip(self.time.dissent(now));
        let is_serving = self.raft.is_leader() && !self.is_waiting_for_cluster_time(now);
        TimelineStatus {
            timeline: self.leaps.timeline,
            log_ahead_micros: self.log_time_error(now).filter(|_| is_serving),
            lone_server_ahead_micros: dispute.map(|(time, walls)| ahead(&time.claim, &walls)),
            server_faults: self.time.server_faults(),
        }
    }

    /// How many microseconds log time, minus its offset from UTC, is ahead of cluster time. 0 if the difference is
    /// within the error bound; `None` if cluster time is unknown.
    fn log_time_error(&self, now: Now) -> Option<i64> {
        let claim = self.expected_log_time(now).filter(|claim| is_exact(claim, now))?;
        let error = self.log_time(now).0.cast_signed() - claim.middle().0.cast_signed();
        Some(if error.unsigned_abs() > (claim.error() + TOLERANCE).0 { error } else { 0 })
    }

    fn cluster_supports_timeline(&self) -> bool {
        self.agreement().level >= LEVEL_TIMELINE
    }

    /// Whether this process has initialised its log time. A provisional value stops counting once the cluster reaches
    /// `LEVEL_WITH_TIME_EXCHANGE`.
    #[inline]
    pub(super) fn is_log_time_initialised(&self) -> bool {
        self.leaps.is_settled && !(self.leaps.is_provisional && self.cluster_supports_timekeeping())
    }

    /// Whether log time is initialised, and will not jump again without an operator's request.
    pub(super) fn is_log_time_final(&self) -> bool {
        self.leaps.is_settled && !self.leaps.is_provisional
    }

    /// Records that log time is about to follow a stamp of another member, which may have arrived late.
    pub(super) fn note_peer_stamp(&mut self) {
        // A term's first entry precedes its leader's jump, and entries of earlier terms may precede an outage.
        let previous = self.raft.last_index().previous();
        self.leaps.has_observed |= self.raft.term_at(previous) == Some(self.raft.term());
        if !self.cluster_supports_timekeeping() {
            // At this level such a stamp sets log time back, so a former leader's time is no better than any other's.
            self.leaps.has_served = false;
            self.leaps.is_provisional = true;
        }
    }

    /// Records that this leader is about to timestamp an entry with client commands.
    pub(super) fn record_commands_timestamped(&mut self) {
        self.leaps.has_served = true;
        self.leaps.is_provisional &= self.cluster_supports_timekeeping();
    }

    /// A leader whose log time may lag tells it to whoever asks for the time. A restarted member would otherwise leap
    /// past it, and end leases and delays early at the next change of leader.
    pub(super) fn tell_log_time(&mut self, now: Now, to: NodeId, id: u64) {
        if self.raft.is_leader()
            && self.agreement().level >= LEVEL_SAFE_DEFAULTS
            && (self.leaps.has_served || self.is_log_time_initialised())
            && self.log_time_error(now) != Some(0)
        {
            self.time.send(to, TimeMessage::LogTime { id, micros: self.log_time(now).0 });
        }
    }

    /// Takes over a leader's log time, unless it is far off or has come late.
    pub(super) fn adopt_log_time(&mut self, now: Now, from: NodeId, id: u64, told: Micros) {
        let own = self.log_time(now);
        if let Some(age) = self.time.question_age(now, from, id)
            && age + age <= TOLERANCE
            && self.raft.leader().is_none_or(|it| it == from)
            && own.0.abs_diff(told.0) / 1_000 <= LEAP_MILLIS_MAX.get()
        {
            crate::probes::Probe("a follower returns to its leader's log time")
                .hit_if(own > told + TOLERANCE);
            self.clock.step_log_time(self.time.steady(now), own.clamp(told, told + age));
            self.leaps.has_served = true;
        }
    }

    /// Whether log time is not yet synchronised since startup, so that a leader should not timestamp commands with it.
    fn is_log_time_unsynchronised(&self) -> bool {
        !self.is_log_time_initialised() && self.time.is_kept() && self.clock.last() != Hlc::ZERO
    }

    /// Whether a leader must refuse commands for now, because its log time is about to jump to cluster time.
    #[inline]
    pub(super) fn is_waiting_for_cluster_time(&self, now: Now) -> bool {
        self.is_log_time_unsynchronised()
            && (!self.leaps.wait.is_over() || self.log_time_jump_target(now).is_some())
    }

    /// The value that this member's log time should jump to; `None` without a trusted time source.
    fn log_time_jump_target(&self, now: Now) -> Option<Micros> {
        let (log, offset) = (self.log_time(now), self.utc_offset());
        let can_wait = !self.raft.is_leader() || !self.leaps.wait.is_over();
        Some(log.max(self.time.leap_target(now, log - offset, can_wait)? + offset))
    }

    fn is_large_time_jump(&self, now: Now, target: Micros) -> bool {
        target.since(self.log_time(now)).as_millis() > LEAP_MILLIS_MAX.get()
    }

    fn set_log_time(&mut self, now: Now, log: Micros) {
        self.clock.step_log_time(self.time.steady(now), log);
        self.leaps.is_settled = true;
        self.leaps.is_provisional = !self.cluster_supports_timekeeping() && !self.leaps.has_served;
        self.leaps.wait = ClusterTimeWait::default();
    }

    /// Synchronises log time before this member becomes leader, if the jump is small, so that a failover need not wait
    /// for it.
    pub(super) fn sync_log_time_before_leading(&mut self, now: Now) {
        if !self.is_log_time_unsynchronised() {
            // A new cluster's first timestamp comes from the wall clock, so its log time needs no correction.
            self.leaps.is_settled |= self.time.is_kept() && self.raft.is_leader();
            return;
        }
        // Below the level with timekeeping nobody is asked, and a leader sets its log time without waiting.
        let has_leader = self.cluster_supports_timekeeping()
            && self.raft.leader().is_some()
            && self.has_applied_earlier_terms();
        self.leaps.wait.on_turn(now.monotonic, has_leader, self.time.has_majority_answered(now));
        let has_begun = self.raft.is_leader() && !self.raft.wants_first_entry();
        // An unapplied entry may change the offset, or show that the log was restored from a backup.
        let is_informed = !self.has_unapplied()
            && self.raft.membership_index() <= self.applied_index
            && !self.leaps.is_restored;
        if is_informed
            && !has_begun
            && let Some(target) = self.log_time_jump_target(now)
            && !self.is_large_time_jump(now, target)
        {
            self.set_log_time(now, if self.leaps.has_served { self.log_time(now) } else { target });
        }
    }

    /// On a leader: synchronises log time with cluster time once the whole log is applied. Also resumes message expiry
    /// that was paused after a time jump, once no item would expire as a result. Runs after the cluster level is
    /// raised, so that expiry is also paused in a cluster restored from an older release's backup.
    #[inline]
    pub(super) fn append_time_change(&mut self, now: Now) {
        if self.is_log_time_unsynchronised() {
            self.set_log_time_as_leader(now);
        } else if self.leaps.timeline.hold().is_some() {
            self.resume_expiry_if_safe(now);
        }
    }

    #[cold]
    fn set_log_time_as_leader(&mut self, now: Now) {
        let is_guess = !self.leaps.has_observed && self.time.cluster_time(now).is_none();
        crate::probes::Probe("a restarted node leads with only the timestamp on its disk")
            .hit_if(is_guess && self.cluster_supports_timekeeping());
        if self.leaps.wait.is_recent(now.monotonic) {
            self.time.hurry(now);
        }
        if !self.may_append_control_entry() {
            return;
        }
        let log = self.log_time(now);
        let lags = !self.leaps.has_observed && now.wall.since(log) > TOLERANCE;
        crate::probes::Probe("a leader without timekeeping has seen only outdated timestamps")
            .hit_if(lags && self.leaps.is_provisional && !self.cluster_supports_timekeeping());
        let target = match self.cluster_supports_timekeeping() {
            true => self.log_time_jump_target(now),
            false => Some(if self.leaps.has_observed { log } else { log.max(now.wall) }),
        };
        let wait = &self.leaps.wait;
        crate::probes::Probe("a leader keeps waiting for cluster time because answers are lost")
            .hit_if(target.is_none() && !wait.is_recent(now.monotonic) && !wait.is_over());
        let Some(target) = target else { return self.leap_to_earliest_time(now) };
        let is_ahead = self.log_time_error(now).is_some_and(|error| error > 0);
        crate::probes::Probe("a leader appends a step for a provisional log time that is ahead")
            .hit_if(self.leaps.is_settled && is_ahead && self.cluster_supports_timeline());
        // If commands were already timestamped, correct a small error gradually: a jump would cut their leases short.
        let is_late = self.leaps.has_served && !self.is_large_time_jump(now, target);
        crate::probes::Probe("a leader steps a provisional log time forward")
            .hit_if(self.leaps.is_settled && !is_late && target > log);
        self.set_log_time(now, if is_late { log } else { target });
        if self.cluster_supports_timeline() {
            let step = TimeChange::Step { ahead_millis: self.leaps.timeline.ahead_millis() };
            let change = if self.leaps.is_restored { TimeChange::Restored } else { step };
            self.append_control_entry(now, None, |payload| change.write(None, payload));
        }
    }

    /// Before a leader serves without cluster time, it makes up for as much of a short outage as all clocks show.
    fn leap_to_earliest_time(&mut self, now: Now) {
        let (log, offset) = (self.log_time(now), self.utc_offset());
        let LogTimeJumpState { wait, has_served, is_restored, timeline, .. } = &self.leaps;
        if wait.is_over()
            && !(*has_served || *is_restored)
            && self.cluster_supports_timeline()
            && let Some(target) = self.time.earliest_time(now, log - offset).map(|it| it + offset)
            && target > log + TOLERANCE
            && !self.is_large_time_jump(now, target)
        {
            crate::probes::Probe("log time leaps to the earliest of clocks that disagree").hit();
            let step = TimeChange::Step { ahead_millis: timeline.ahead_millis() };
            self.clock.step_log_time(self.time.steady(now), target);
            self.append_control_entry(now, None, |payload| step.write(None, payload));
        }
    }

    #[cold]
    fn resume_expiry_if_safe(&mut self, now: Now) {
        let (part, look_at) = self.leaps.search;
        if now.monotonic < look_at || !self.may_append_control_entry() {
            return;
        }
        match self.machine.is_holding_back(part) {
            Some(true) => self.leaps.search.1 = now.monotonic + EXPIRY_PAUSE_RECHECK_INTERVAL,
            Some(false) => self.leaps.search.0 += 1,
            None => self
                .append_control_entry(now, None, |payload| TimeChange::Keep.write(None, payload)),
        }
    }

    /// The log time at which an idle leader must append a tick entry, to record that the cluster was up.
    pub(super) fn idle_tick_due(&self) -> Option<Hlc> {
        let every = LEAP_MILLIS_MAX.get() / IDLE_TICKS_PER_TIME_JUMP_THRESHOLD;
        let every = self.grace_tick_millis().map_or(every, |millis| millis.min(every));
        self.cluster_supports_timeline().then(|| self.applied_stamp.after_millis(every))
    }

    /// The interval of ticks while a deadline may be waiting for a grace period. Without them, the next outage would
    /// seem to have begun with the last one, and the period would never be used up.
    fn grace_tick_millis(&self) -> Option<u64> {
        let ended = self.leaps.timeline.downtime().last_end()?;
        let grace_end = ended.after_millis(OUTAGE_GRACE_MILLIS_MAX);
        let uptime = self.applied_stamp.millis().saturating_sub(ended.millis());
        (self.applied_stamp < grace_end && self.machine.next_deadline()? <= grace_end)
            .then(|| (uptime / GRACE_TICK_DIVISOR).max(GRACE_TICK_MILLIS_MIN))
    }

    /// Proposes an operator's request to correct log time or to resume paused expiry. Answered when it is applied.
    pub(super) fn change_time(
        &mut self,
        now: Now,
        token: Token,
        request: TimeRequest,
    ) -> Result<(), AskError> {
        self.check_may_append_control_entry()?;
        if self.is_waiting_for_cluster_time(now) {
            return Err(AskError::Pending);
        }
        let mut logged_id = None;
        if let TimeRequest::Once { id, seen, .. } = request {
            let is_outdated = seen != self.leaps.timeline.fingerprint();
            crate::probes::Probe("a correction of the time arrives after another one")
                .hit_if(is_outdated);
            if self.leaps.timeline.has_applied_request(id) {
                // An entry that changes nothing gives the retry its answer.
                return self.change_settings(now, token, &SettingsChange::default());
            }
            if is_outdated {
                let reason =
                    "log time has jumped or was corrected meanwhile; check `posthaste time`";
                return Err(Rejection::Malformed { reason: reason.into() }.into());
            }
            logged_id = (self.agreement().level >= LEVEL_SAFE_DEFAULTS).then_some(id);
        }
        let change = match request.change() {
            TimeChange::Step { .. } => self.step_log_time(now)?,
            TimeChange::Restored => return Err(AskError::Unknown),
            decision @ (TimeChange::Release | TimeChange::Keep) => decision,
        };
        self.append_control_entry(now, Some(token), |payload| change.write(logged_id, payload));
        Ok(())
    }

    /// Corrects the error of log time by changing its offset from UTC. If the offset would become negative, sets it to
    /// 0 and steps log time forward by the rest.
    fn step_log_time(&mut self, now: Now) -> Result<TimeChange, AskError> {
        let cached = self.log_time_error(now);
        // The operator may have corrected a clock since the last turn.
        self.time.refresh(now);
        let is_near = |old: i64, new: i64| old.abs_diff(new) <= TOLERANCE.0;
        crate::probes::Probe("an operator's step finds the cached cluster time wrong").hit_if(
            cached.is_some_and(|old| self.log_time_error(now).is_none_or(|new| !is_near(old, new))),
        );
        let error = self.log_time_error(now).ok_or(AskError::TimeUnknown)?;
        let ahead = self.utc_offset().0.cast_signed().saturating_add(error);
        self.set_log_time(now, self.log_time(now) + Micros(ahead.min(0).unsigned_abs()));
        Ok(TimeChange::Step { ahead_millis: Micros(ahead.max(0).unsigned_abs()).as_millis() })
    }

    /// Updates the timeline (the record of log time jumps) from an entry, before log time advances to the entry's
    /// timestamp.
    #[inline]
    pub(super) fn apply_to_timeline(&mut self, record: &Record) {
        match record.kind() {
            EntryKind::Commands => self.leaps.is_restored = false,
            // A term that begins with a membership entry comes from a backup restore or a rescue after quorum loss: an
            // elected leader begins with a no-op.
            EntryKind::Membership => {
                let before = self.raft.term_at(self.applied_index);
                self.leaps.is_restored |= before.is_some_and(|term| term != record.term());
            }
            // An earlier leader's `TimeChange` entry may have been truncated although later timestamps include its
            // jump, so detect the jump here.
            EntryKind::Noop if self.cluster_supports_timeline() => {
                self.change_timeline(record, None)
            }
            // A time change that does not decode is skipped here, and stops the engine when the entry is applied.
            EntryKind::Control => {
                let read = TimeChange::read_with_request(record.kind(), record.payload());
                if let Ok(Some((change, request))) = read {
                    self.leaps.is_restored = false;
                    request.into_iter().for_each(|id| self.leaps.timeline.note_request(id));
                    self.change_timeline(record, Some(change));
                }
            }
            EntryKind::Noop | EntryKind::Tick | EntryKind::Relocation => {}
        }
    }

    #[cold]
    fn change_timeline(&mut self, record: &Record, change: Option<TimeChange>) {
        let (mut timeline, stamps) = (self.leaps.timeline, (self.applied_stamp, record.hlc()));
        let is_outage = timeline.apply(change, stamps, self.agreement());
        self.adopt_timeline(timeline);
        if is_outage {
            self.machine.note_outage(record.index(), record.hlc());
        }
    }

    /// Puts a timeline into effect, from an entry or a snapshot.
    pub(super) fn adopt_timeline(&mut self, timeline: Timeline) {
        (self.leaps.timeline, self.leaps.search) = (timeline, Default::default());
        self.machine.note_timeline(&timeline);
    }
}
