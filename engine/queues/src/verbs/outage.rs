//! Keeps outages and jumps of log time from being charged to messages and consumers. Since level 9.
//!
//! - A lease from before an outage does not count as a delivery if it runs out; see `settle`.
//! - Age limits and idle timeouts wait for a grace period after it; see `retention` and `manage`.
//!   Since level 11, all outages together postpone a deadline by one such period of uptime.
//! - After a large jump, expiry is suspended for the messages that came before it, and only for those.
//! - Since level 11, such a message is hidden once its time to live is over. It waits as a delayed message.

use crate::protocol::topic::Target;
use crate::state::State;
use crate::store::extension::Urgency;
use crate::store::holds::UNTIL_EXPIRY_RESUMES;
use crate::store::message::{MessageState, QueueId, Slot};
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position};
use engine::limits::OUTAGE_GRACE_MILLIS_MAX;
use engine::limits::bounds::CORRECTED_PER_STEP_MAX;
use engine::timekeeping::Timeline;

/// However long stalls last, they postpone an age limit or an idle timeout by no more than this.
const POSTPONEMENT_MILLIS_MAX: u64 = 60 * 60 * 1_000;
const OVERDUE_EXAMINED_MAX: usize = 256;
const OVERDUE_LISTED_MAX: usize = 16;

impl State {
    pub(crate) fn note_outage(&mut self, index: LogIndex, now: Hlc) {
        if !self.legacy.outages_excuse_nothing() {
            (self.outage.ended, self.outage.token_last) = (Some(now), self.token_last);
            self.rewind_schedules_after_clock_correction(now);
            if self.timeline.hold().is_some_and(|leap| leap.to > self.outage.jump.0) {
                self.outage.jump = (now, Position { index, offset: 0 });
            }
        }
    }

    /// A consumer that is locked out cannot return its messages. Leases do not record their users, so all are excused.
    pub(crate) fn note_access_change(&mut self) {
        if !self.legacy.lockouts_count_as_failures() {
            self.outage.token_last = self.token_last;
        }
    }

    pub(crate) fn note_timeline(&mut self, timeline: &Timeline) {
        if self.suspended_up_to().is_some() && timeline.hold().is_none() {
            self.drops.outdated_from = Some(0);
            // The operator has decided that the jump counts.
            if timeline.ages_from() == self.timeline.ages_from() {
                self.outage.ended = None;
            }
        }
        // A snapshot is restored before its timeline, whose downtime can end a grace period sooner.
        if self.timeline.downtime().last_end().is_none() && timeline.downtime().last_end().is_some()
        {
            self.drops.outdated_from = Some(0);
        }
        (self.timeline, self.leases.ahead_millis) = (*timeline, timeline.ahead_millis());
    }

    /// The earliest time at which a limit or timeout of `span_millis` may remove what is due at `due`.
    pub(super) fn grace_end(&self, due: Hlc, span_millis: u64) -> Hlc {
        let end = self.outage.grace_end(span_millis);
        if end <= due {
            return end;
        }
        let grace_millis = span_millis.min(OUTAGE_GRACE_MILLIS_MAX);
        let downtime = self.timeline.downtime();
        downtime
            .postponement_end(due, grace_millis, POSTPONEMENT_MILLIS_MAX)
            .map_or(end, |it| it.min(end))
    }

    /// Some of the queues and topics whose age limit is overdue, each with the milliseconds by which it is.
    pub(crate) fn overdue_limits(&self) -> Vec<(Target, u64)> {
        let next = self.drops.iter().take(OVERDUE_EXAMINED_MAX).map(|(_, id)| &self.queues[id]);
        let overdue = next.filter_map(|queue| {
            let (due, _) = self.age_deadline(queue).filter(|(due, _)| *due < self.now)?;
            let target = if queue.is_topic() { Target::Topic } else { Target::Queue };
            Some((target((*queue.name).into()), self.now.millis() - due.millis()))
        });
        overdue.take(OVERDUE_LISTED_MAX).collect()
    }

    /// Whether the end of a producer's delay is still to come.
    pub(super) fn is_ahead(&self, until: Hlc) -> bool {
        until != UNTIL_EXPIRY_RESUMES && self.leases.in_log_time(until) > self.now
    }

    /// Whether a message's age counts as begun before a jump. Since level 11 that holds in whichever queue it reaches.
    pub(super) fn is_from_before(&self, slot: Slot, jump: Hlc) -> bool {
        self.messages.enqueued_at(slot) <= jump
            || !self.legacy.moves_end_suspension()
                && self.messages.is_age_restarted(slot)
                && self.messages.stamp(slot) <= jump
    }

    /// Call before a message enters another queue. A restarted age puts it into the index from which it can be set aside.
    pub(super) fn keep_suspended_on_arrival(&mut self, to: QueueId, slot: Slot) {
        if let Some((jump, _)) = self.suspended_up_to()
            && !self.legacy.moves_end_suspension()
            && self.messages.stamp(slot) <= jump
            && !self.queues[to].is_dropped_queue()
        {
            engine::probes::Probe("a message changes its queue while its expiry is suspended")
                .hit();
            self.restart_age(slot, self.now);
        }
    }

    /// Whether a message stays as it is when its time to live ends. A topic delivers nothing itself, so it need not hide.
    pub(super) fn is_ttl_waived(&self, slot: Slot, urgency: Urgency) -> bool {
        let message = &self.messages[slot];
        let is_deliverable =
            || message.state() == MessageState::Available && !self.queues[message.queue].is_topic();
        self.is_ttl_suspended(urgency)
            && (self.legacy.suspension_delivers_expired() || !is_deliverable())
    }

    /// At the start of level 11: the available messages that were set aside are due, to be hidden.
    pub(super) fn begin_hiding_expired(&mut self) {
        if self.suspended_up_to().is_some() {
            self.queues.iter_mut().for_each(|queue| queue.urgency.resume_all());
            self.drops.outdated_from = Some(0);
        }
    }

    pub(super) fn hide_expired(&mut self, slot: Slot) {
        engine::probes::Probe("an expired message is hidden while its expiry is suspended").hit();
        self.messages.work.add_allowance(2);
        self.messages.change_extras(slot, |extras| extras.is_backing_off = false);
        self.delay_new_message(slot, UNTIL_EXPIRY_RESUMES);
    }

    /// The end of a time to live that begins anew after the jump that ended at `jump`. If the message had expired by the
    /// operator's decision, it begins with that, since nobody could receive the message before.
    pub(super) fn renewed_ttl_end(&self, urgency: Urgency, jump: Hlc) -> Hlc {
        let (end, kept_at) =
            (jump.after_millis(urgency.ttl_millis), self.timeline.supplement().kept_at);
        if urgency.expires_at <= end.min(kept_at) {
            kept_at.after_millis(urgency.ttl_millis)
        } else {
            end
        }
    }

    pub(super) fn renew_ttl(&mut self, slot: Slot, urgency: Urgency) {
        self.change_extension(slot, |all| all.set_urgency(slot, urgency));
        let delay = self.leases.find(self.messages.position(slot));
        if delay.is_some_and(|it| it.until == UNTIL_EXPIRY_RESUMES) {
            self.messages.work.add_allowance(2);
            self.end_lease_or_delay(slot);
            self.make_available(slot);
        }
    }

    /// While expiry is suspended: the time and place up to which messages are kept.
    #[inline]
    pub(super) fn suspended_up_to(&self) -> Option<(Hlc, Position)> {
        (!self.legacy.suspension_stops_all_drops() && self.timeline.hold().is_some())
            .then_some(self.outage.jump)
    }

    /// Below level 9, a suspension stops all drops that are due after the jump.
    #[inline]
    pub(super) fn are_all_drops_suspended(&self, due: Hlc) -> bool {
        self.legacy.suspension_stops_all_drops() && self.timeline.holds_back(due)
    }

    pub(super) fn is_ttl_suspended(&self, Urgency { expires_at, ttl_millis, .. }: Urgency) -> bool {
        self.are_all_drops_suspended(expires_at)
            || self
                .suspended_up_to()
                .is_some_and(|(jump, _)| expires_at <= jump.after_millis(ttl_millis))
    }

    /// Whether the queue's next time to live has ended, and nothing follows from that.
    fn has_suspended_ttl_due(&self, queue: QueueId, now: Hlc) -> bool {
        let first =
            self.suspended_up_to().and_then(|_| self.queues[queue].urgency.first_to_expire(false));
        let Some((_, slot)) = first else { return false };
        self.messages
            .urgency(slot)
            .is_some_and(|it| it.expires_at <= now && self.is_ttl_waived(slot, it))
    }

    /// The next key of the queue's age index, if its message is from before the jump and its age has restarted since.
    fn suspended_age(&self, queue: QueueId) -> Option<(Hlc, Position)> {
        let (jump, _) = self.suspended_up_to()?;
        let (key, slot) = self.queues[queue].first_aging_after(jump)?;
        self.is_from_before(slot, jump).then_some(key)
    }

    /// Whether a message whose expiry is suspended is next in one of the queue's indexes.
    pub(super) fn has_suspended_expiry_next(&self, queue: QueueId, now: Hlc) -> bool {
        self.has_suspended_ttl_due(queue, now) || self.suspended_age(queue).is_some()
    }

    /// Sets up to `max` such messages aside, so that newer ones can expire. Returns their number.
    pub(super) fn set_suspended_expiries_aside(
        &mut self,
        queue: QueueId,
        now: Hlc,
        max: usize,
    ) -> usize {
        let mut count = 0;
        while count < max && self.has_suspended_expiry_next(queue, now) {
            match self.suspended_age(queue) {
                Some(key) => {
                    engine::probes::Probe("a message's age restarts while its expiry is suspended")
                        .hit();
                    self.queues[queue].suspend_aging(key);
                }
                None => self.queues[queue].urgency.suspend_first(),
            }
            count += 1;
        }
        self.messages.work.charge_with_limit(count as u64, count as u64);
        count
    }

    /// After a change of the timeline, schedules the drops of some more queues. Returns whether none is left.
    #[inline]
    pub(super) fn reschedule_after_suspension(&mut self) -> bool {
        let Some(from) = self.drops.outdated_from else { return true };
        let ids = from..self.queues.id_count().min(from + CORRECTED_PER_STEP_MAX.get());
        self.drops.outdated_from = Some(ids.end).filter(|end| *end < self.queues.id_count());
        self.messages.work.charge_with_limit(ids.len() as u64, ids.len() as u64);
        ids.for_each(|id| self.schedule_drop(QueueId(id as u32)));
        self.drops.outdated_from.is_none()
    }
}
