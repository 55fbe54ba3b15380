//! Keeps outages and jumps of log time from being charged to messages and consumers. Since level 9.
//!
//! - A lease from before an outage does not count as a delivery if it runs out; see `settle`.
//! - Age limits and idle timeouts wait for a grace period after it; see `retention` and `manage`.
//! - After a large jump, expiry is suspended for the messages that came before it, and only for those.

use crate::hlc::Hlc;
use crate::ids::{LogIndex, Position};
use crate::limits::bounds::CORRECTED_PER_STEP_MAX;
use crate::queue::state::State;
use crate::queue::store::extension::Urgency;
use crate::queue::store::message::QueueId;
use crate::timekeeping::Timeline;

impl State {
    pub(crate) fn note_outage(&mut self, index: LogIndex, now: Hlc) {
        if self.features.contract {
            (self.outage.ended, self.outage.token_last) = (Some(now), self.token_last);
            self.rewind_schedules_after_clock_correction(now);
            if self.timeline.hold().is_some_and(|leap| leap.to > self.outage.jump.0) {
                self.outage.jump = (now, Position { index, offset: 0 });
            }
        }
    }

    /// A consumer that is locked out cannot return its messages. Leases do not record their users, so all are excused.
    pub(crate) fn note_access_change(&mut self) {
        if self.features.dropped {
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
        self.timeline = *timeline;
    }

    /// While expiry is suspended: the time and place up to which messages are kept.
    #[inline]
    pub(super) fn suspended_up_to(&self) -> Option<(Hlc, Position)> {
        (self.features.contract && self.timeline.hold().is_some()).then_some(self.outage.jump)
    }

    /// Below level 9, a suspension stops all drops that are due after the jump.
    #[inline]
    pub(super) fn are_all_drops_suspended(&self, due: Hlc) -> bool {
        !self.features.contract && self.timeline.holds_back(due)
    }

    pub(super) fn is_ttl_suspended(&self, Urgency { expires_at, ttl_millis, .. }: Urgency) -> bool {
        self.are_all_drops_suspended(expires_at)
            || self
                .suspended_up_to()
                .is_some_and(|(jump, _)| expires_at <= jump.after_millis(ttl_millis))
    }

    /// Whether the queue's next time to live has ended, and is suspended.
    fn has_suspended_ttl_due(&self, queue: QueueId, now: Hlc) -> bool {
        let first =
            self.suspended_up_to().and_then(|_| self.queues[queue].urgency.first_to_expire(false));
        let urgency = first.and_then(|(_, slot)| self.messages.urgency(slot));
        urgency.is_some_and(|it| it.expires_at <= now && self.is_ttl_suspended(it))
    }

    /// The next key of the queue's age index, if its message is from before the jump and its age has restarted since.
    fn suspended_age(&self, queue: QueueId) -> Option<(Hlc, Position)> {
        let (jump, _) = self.suspended_up_to()?;
        let (key, slot) = self.queues[queue].first_aging_after(jump)?;
        (self.messages.enqueued_at(slot) <= jump).then_some(key)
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
                    crate::probes::Probe("a message's age restarts while its expiry is suspended")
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

    /// After a suspension, schedules the drops of some more queues. Returns whether none is left.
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
