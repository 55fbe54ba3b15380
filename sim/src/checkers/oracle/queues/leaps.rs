//! How the reference model suspends expiry after a large forward jump (leap) of log time.

mod downtime;

use super::QueueModel;
use super::queue::{HoldState, QueueNumber, QueuedMessage};
use crate::history::CommittedEntry;
use downtime::Downtime;
use engine::access::ResolvedAccessChange;
use engine::agreement::{LEVEL_DROPPED_MESSAGES, LEVEL_SAFE_DEFAULTS, LEVEL_TIMELINE};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, Position};
use engine::limits::OUTAGE_GRACE_MILLIS_MAX;
use engine::limits::bounds::LEAP_MILLIS_MAX;
use engine::record::EntryKind;
use engine::timekeeping::TimeChange;

/// The state of an expired message that waits for the operator's decision.
pub(super) const HIDDEN: HoldState = HoldState::Delay { until: Hlc(1 << 62) };

#[derive(Clone, Default, Debug)]
pub(super) struct LogTimeJumps {
    /// The timestamps before and after the latest large forward jump of log time.
    latest: Option<(Hlc, Hlc)>,
    pub(super) is_held: bool,
    /// The earliest timestamp from which ages are measured, so that a jump of log time does not count towards them.
    pub(super) ages_from: Hlc,
    /// How far log time is ahead of UTC.
    pub(super) ahead_millis: u64,
    expiries: Vec<Expiry>,
    /// When the last outage ended, and the last lease before that.
    outage_end: Option<Hlc>,
    pub(super) token_before_outage: LeaseToken,
    pub(super) token_before_contract: LeaseToken,
    /// From level 9 on, a suspension is only for ages that began up to this time.
    suspended_up_to: Hlc,
    downtime: Downtime,
    /// From level 11 on: when `ages_from` was last set.
    kept_at: Hlc,
}

/// Records that a message was dropped for exceeding its maximum age, or a queue was deleted for being unused.
#[derive(Clone, Debug)]
pub(crate) struct Expiry {
    pub(crate) queue: String,
    /// The stamp from which the age or the idle time was counted.
    pub(crate) since: Hlc,
    pub(crate) at: Hlc,
    /// The maximum age or idle time that was exceeded.
    pub(crate) millis: u64,
}

impl LogTimeJumps {
    /// Whether an expiry of a message or queue that is due at `deadline` is postponed, because expiry is suspended
    /// after a large jump of log time.
    pub(super) fn postpones_expiry(&self, deadline: Hlc) -> bool {
        self.is_held && self.latest.is_some_and(|(from, _)| deadline > from)
    }

    /// Whether a lease's expiry time `until` is no later than the end of the latest jump of log time. Its receiver then
    /// had no chance to reach the cluster before the lease expired.
    pub(super) fn is_lease_ended_by_time_jump(&self, until: Hlc) -> bool {
        self.latest.is_some_and(|(_, to)| until <= to)
    }

    /// No age limit or idle timeout of this length removes what is due at `due` before this time.
    pub(super) fn grace_end(&self, due: Hlc, millis: u64) -> Hlc {
        let grace = OUTAGE_GRACE_MILLIS_MAX.min(millis);
        let end = self.outage_end.map_or(Hlc::ZERO, |end| end.after_millis(grace));
        self.downtime.latest_expiry(due, grace).map_or(end, |latest| latest.min(end))
    }

    /// When a time to live begins anew. It was hidden if it had ended by the operator's decision.
    pub(super) fn ttl_restart(&self, (end, millis): (Hlc, u64)) -> Hlc {
        let was_hidden = end <= self.kept_at && end <= self.ages_from.after_millis(millis);
        if was_hidden { self.kept_at } else { self.ages_from }
    }

    pub(super) fn latest_end(&self) -> Hlc {
        self.latest.map_or(Hlc::ZERO, |(_, to)| to)
    }

    fn restart_ages_after_time_jump(&mut self) {
        if let Some((_, to)) = self.latest.filter(|_| self.is_held) {
            (self.ages_from, self.is_held) = (to, false);
        }
    }
}

impl QueueModel {
    /// Records any large jump of log time in this entry, or an operator's decision on how to resume expiry after a
    /// jump. Call this before [`advance`](Self::advance).
    pub(crate) fn track_time_jumps(&mut self, entry: &CommittedEntry) {
        let leaps = &mut self.leaps;
        let is_large = entry.stamp.millis() > self.now.millis() + LEAP_MILLIS_MAX.get();
        let (mut begins_hold, ages_from, ahead) = (false, leaps.ages_from, leaps.ahead_millis);
        match entry.time_change() {
            None => begins_hold = is_large && entry.kind == EntryKind::Noop,
            Some(TimeChange::Step { ahead_millis }) => {
                match ahead_millis > leaps.ahead_millis {
                    true => leaps.restart_ages_after_time_jump(),
                    false => begins_hold = is_large,
                }
                leaps.ahead_millis = ahead_millis;
            }
            Some(TimeChange::Restored) => begins_hold = true,
            Some(TimeChange::Release) => {
                leaps.outage_end = leaps.outage_end.filter(|_| !leaps.is_held);
                leaps.is_held = false;
            }
            Some(TimeChange::Keep) => leaps.restart_ages_after_time_jump(),
            Some(other) => unimplemented!("the model does not know {other:?}"),
        }
        if leaps.ages_from != ages_from && self.level >= LEVEL_SAFE_DEFAULTS {
            leaps.kept_at = entry.stamp;
        }
        if begins_hold && self.level >= LEVEL_TIMELINE {
            let from = leaps.latest.filter(|_| leaps.is_held).map_or(self.now, |(from, _)| from);
            (leaps.latest, leaps.is_held) = (Some((from, entry.stamp)), true);
        }
        let is_step =
            matches!(entry.time_change(), Some(TimeChange::Step { .. } | TimeChange::Restored));
        if is_step || entry.kind == EntryKind::Noop {
            if self.level >= LEVEL_SAFE_DEFAULTS {
                leaps.downtime.add(self.now, entry.stamp, begins_hold, self.window_millis);
            }
            self.note_outage(entry.stamp);
        }
        if ahead != self.leaps.ahead_millis {
            self.move_dates(ahead);
        }
    }

    /// A change of users excuses the current leases. Call this after [`advance`](Self::advance).
    pub(crate) fn track_access_changes(&mut self, entry: &CommittedEntry) {
        if self.level >= LEVEL_DROPPED_MESSAGES
            && matches!(ResolvedAccessChange::read(entry.kind, &entry.payload), Ok(Some(_)))
        {
            self.leaps.token_before_outage = self.token_last;
        }
    }

    /// Records that clients may not have been served until the entry with this stamp.
    #[doc(hidden)]
    pub fn note_outage(&mut self, stamp: Hlc) {
        if self.has_contract() {
            let leaps = &mut self.leaps;
            (leaps.outage_end, leaps.token_before_outage) = (Some(stamp), self.token_last);
            if leaps.is_held && leaps.latest.is_some_and(|(_, to)| to > leaps.suspended_up_to) {
                leaps.suspended_up_to = stamp;
            }
        }
    }

    /// Whether a message is kept whose span of `millis` ends at `end`.
    pub(super) fn is_expiry_suspended(&self, end: Hlc, millis: u64) -> bool {
        match self.has_contract() {
            true => self.leaps.is_held && end <= self.leaps.suspended_up_to.after_millis(millis),
            false => self.leaps.postpones_expiry(end),
        }
    }

    /// Whether the end of a message's time to live has no effect. From level 11 on, one that could be delivered is hidden.
    pub(super) fn is_ttl_ignored(&self, message: &QueuedMessage) -> bool {
        let is_retained = message.origin.is_some_and(|it| it.subscription == 0);
        message.ttl.is_some_and(|(end, millis)| self.is_expiry_suspended(end, millis))
            && (self.level < LEVEL_SAFE_DEFAULTS
                || is_retained
                || message.holder != HoldState::Nobody)
    }

    pub(super) fn hide_expired(&mut self, queue: QueueNumber, position: Position) {
        self.message_mut(queue, position).is_backing_off = false;
        self.set_holder(queue, position, HIDDEN);
    }

    pub(super) fn reveal_if_hidden(&mut self, queue: QueueNumber, position: Position) {
        if self.message_mut(queue, position).holder == HIDDEN {
            self.set_holder(queue, position, HoldState::Nobody);
            self.note_return(queue, position);
        }
    }

    /// Whether a hold keeps a message from its queue's age limit.
    pub(super) fn is_age_suspended(&self, message: &QueuedMessage) -> bool {
        let has_restarted = self.level >= LEVEL_SAFE_DEFAULTS && message.age_from != Hlc::ZERO;
        let since = if has_restarted { message.receipt.stamp } else { message.arrival };
        self.has_contract() && self.is_expiry_suspended(since, 0)
    }

    /// A message from before a jump stays protected in its next queue, where its age restarts.
    pub(super) fn restart_age_during_hold(&self, message: &mut QueuedMessage) {
        if self.level >= LEVEL_SAFE_DEFAULTS && self.is_expiry_suspended(message.receipt.stamp, 0) {
            message.age_from = self.now;
        }
    }

    /// Whether outages keep a deduplication key in effect that was sent at `stamp`, with a window up to `until`.
    pub(super) fn has_key_time_left(&self, stamp: Hlc, until: Hlc) -> bool {
        self.leaps.downtime.has_key((stamp, until), self.now, self.window_millis)
    }

    /// The time used to expire sessions and ids. After a large jump of log time it stays at the time before the jump
    /// for one deduplication window, so that retries are still recognised. From level 11 on it leaves out every outage.
    pub(crate) fn dedup_expiry_time(&self) -> Hlc {
        if let Some(time) = self.leaps.downtime.dedup_time(self.now, self.window_millis) {
            return time;
        }
        match self.leaps.latest {
            Some((from, to)) if self.now < to.after_millis(self.window_millis) => from,
            Some(_) | None => self.now,
        }
    }

    pub(super) fn note_expiry(&mut self, queue: usize, due: Hlc, millis: u64) {
        let since = Hlc(due.0.saturating_sub(Hlc::from_millis(millis).0));
        let queue = self.queues[queue].name.clone();
        self.leaps.expiries.push(Expiry { queue, since, at: self.now, millis });
    }

    /// All messages and queues that have expired so far.
    pub(crate) fn expiries(&self) -> &[Expiry] {
        &self.leaps.expiries
    }
}
