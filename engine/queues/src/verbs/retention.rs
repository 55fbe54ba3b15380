//! Retention: queues drop messages that are too old, and their oldest messages when they are too full.
//!
//! Owns when messages are dropped. Limits apply to available messages: a leased or delayed message is neither counted
//! nor dropped until it returns. The oldest available message is due at once while its queue is over a size limit, and
//! otherwise when it reaches the age limit. Messages are dropped in order of due time, then of queue position, across
//! all queues. So the log alone determines the drops, even when more are due than one entry may drop.
//!
//! A message with a time to live is due at its end, wherever it stands and also while it is delayed.
//! Next: `age` for when a message's age begins, `state::drops` for the schedule.

use crate::protocol::dropped::DropCause;
use crate::protocol::failure::FailureCause;
use crate::protocol::settings::Retention;
use crate::protocol::tenant::HeldBy;
use crate::state::State;
use crate::state::drops::DropDeadline;
use crate::state::queue::Queue;
use crate::store::extension::Urgency;
use crate::store::message::{MessageState, QueueId, Slot};
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::ids::Position;
use engine::limits::bounds::{CORRECTED_PER_STEP_MAX, DROPS_PER_ENTRY_MAX};

/// Whether a drop may put a dead letter or a copy into another queue now. These need places, which exist only at the
/// start of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MayMove {
    Yes,
    No,
}

impl State {
    /// Sets a queue's limits; `dead_letter` is the queue that `retention` names.
    pub(crate) fn set_limits(
        &mut self,
        queue: QueueId,
        retention: Retention,
        dead_letter: Option<QueueId>,
    ) {
        self.queues.set_retention(queue, retention, dead_letter);
        self.set_drop_deadline(queue, self.next_drop_deadline(queue));
    }

    fn set_drop_deadline(&mut self, queue: QueueId, due: Option<DropDeadline>) {
        let key = self.queues[queue].sort_key();
        self.drops.reschedule((queue, key), &mut self.queues[queue].due, due);
    }

    /// When a queue next has to drop a message.
    fn next_drop_deadline(&self, queue: QueueId) -> Option<DropDeadline> {
        let expiry = self.first_to_expire(queue).map(|(end, _)| end);
        self.next_deadline_of_limits(queue).into_iter().chain(expiry).min()
    }

    fn first_to_expire(&self, queue: QueueId) -> Option<(DropDeadline, Slot)> {
        self.queues[queue].urgency.first_to_expire(self.suspended_up_to().is_none())
    }

    /// The next message to reach a queue's age limit, with the start of its age.
    fn first_to_age(&self, queue: &Queue) -> Option<((Hlc, Position), Slot)> {
        let oldest @ (_, slot) = queue.oldest_by_age(&self.messages)?;
        match self.suspended_up_to().filter(|(jump, _)| self.is_from_before(slot, *jump)) {
            Some(jump) => queue.oldest_by_age_after(&self.messages, jump),
            None => Some(oldest),
        }
    }

    /// Whether a message's time to live is over.
    #[inline]
    pub(super) fn is_expired(&self, slot: Slot) -> bool {
        self.messages.urgency(slot).is_some_and(|urgency| {
            let is_over = |end| end <= self.now && !self.is_ttl_waived(slot, urgency);
            urgency.expiry().is_some_and(is_over) && self.expiry_after_leap(urgency).is_none()
        })
    }

    /// The end of a time to live that began anew after a leap of log time, if that end lies ahead.
    fn expiry_after_leap(&self, urgency: Urgency) -> Option<Hlc> {
        let from = Some(self.timeline.ages_from()).filter(|from| *from != Hlc::ZERO)?;
        Some(self.renewed_ttl_end(urgency, from)).filter(|end| *end > self.now)
    }

    /// When a queue's retention limits next require it to drop a message.
    fn next_deadline_of_limits(&self, queue: QueueId) -> Option<DropDeadline> {
        let queue = &self.queues[queue];
        let first = queue.first_available()?;
        if queue.is_over_limit() {
            return Some((Hlc::ZERO, self.messages.queue_position(first)));
        }
        let (due, max_age_millis) = (self.age_deadline(queue)?, queue.retention().max_age_millis?);
        let grace_end = self.grace_end(due.0, max_age_millis);
        Some(due.max((grace_end, self.messages.queue_position(queue.first()?))))
    }

    /// When a queue's next message reaches the age limit, regardless of outages.
    pub(super) fn age_deadline(&self, queue: &Queue) -> Option<DropDeadline> {
        let (first, max_age_millis) = (queue.first_available()?, queue.retention().max_age_millis?);
        let (since, place) = match self.legacy.age_never_restarts() {
            true => (self.messages.enqueued_at(first), self.messages.queue_position(first)),
            false if queue.meta.is_paused() => return None,
            false => self.first_to_age(queue)?.0.max(queue.history.resumed),
        };
        // Ties in time are broken by the queue position of the first message, which never decreases.
        let kept = (self.timeline.ages_from(), self.messages.queue_position(queue.first()?));
        let (since, place) = if since < kept.0 { kept } else { (since, place) };
        Some((since.after_millis(max_age_millis), place))
    }

    /// The next message to drop under a queue's retention limits. A grouped queue over its size limit drops in queue
    /// order, since it may have no ready group.
    fn next_to_drop(&self, queue: QueueId) -> Option<Slot> {
        let queue = &self.queues[queue];
        match self.legacy.age_never_restarts() || queue.groups.is_some() && queue.is_over_limit() {
            true => queue.first_available(),
            false if queue.is_over_limit() => {
                queue.oldest_by_age(&self.messages).map(|(_, slot)| slot)
            }
            false => self.first_to_age(queue).map(|(_, slot)| slot),
        }
    }

    /// Reschedules a queue after a message became available, which can make a drop due earlier.
    #[inline]
    pub(crate) fn schedule_drop(&mut self, queue: QueueId) {
        if self.queues[queue].has_retention_limit() || self.queues[queue].urgency.has_expiring() {
            self.bring_drop_deadline_forward(queue);
        }
    }

    fn bring_drop_deadline_forward(&mut self, queue: QueueId) {
        let due = self.next_drop_deadline(queue);
        let known = self.queues[queue].due;
        if due.is_some_and(|due| known.is_none_or(|known| due < known)) {
            self.set_drop_deadline(queue, due);
        }
    }

    /// Recomputes a bounded number of scheduled drop times that are due at `now` and may be outdated. Returns whether
    /// none is left.
    #[inline]
    pub(super) fn refresh_stale_drop_deadlines(&mut self, now: Hlc) -> bool {
        self.drops.next_deadline().is_none_or(|at| at > now) || self.recompute_due_times(now)
    }

    fn recompute_due_times(&mut self, now: Hlc) -> bool {
        let (mut exact, mut stale) = (0, Vec::new());
        let is_due = |at| at <= now && !self.are_all_drops_suspended(at);
        for (known, queue) in self.drops.iter().take_while(|(known, _)| is_due(known.0)) {
            match self.next_drop_deadline(queue) == Some(known)
                && !self.has_suspended_expiry_next(queue, now)
            {
                true => exact += 1,
                false => stale.push(queue),
            }
            if exact == DROPS_PER_ENTRY_MAX.get() || stale.len() == CORRECTED_PER_STEP_MAX.get() {
                break;
            }
        }
        let ration = u64::from(DROPS_PER_ENTRY_MAX.get()) + CORRECTED_PER_STEP_MAX.get() as u64;
        self.messages.work.charge_with_limit(u64::from(exact) + stale.len() as u64, ration);
        let mut left = CORRECTED_PER_STEP_MAX.get();
        for &queue in &stale {
            left -= self.set_suspended_expiries_aside(queue, now, left);
            self.set_drop_deadline(queue, self.next_drop_deadline(queue));
        }
        left > 0 && !CORRECTED_PER_STEP_MAX.is_reached_by(stale.len())
    }

    /// Keeps a stored message that has just become available from evicting another.
    pub(super) fn note_stored_arrival(&mut self, queue: QueueId, len: u32) {
        if !self.legacy.stored_messages_evict() {
            self.queues[queue].tolerate(len);
        }
    }

    /// Applies the size limits to a new message. One that is too large is dropped alone, at the end of its command.
    #[inline(always)]
    pub(super) fn note_new_message(&mut self, queue: QueueId, slot: Slot) {
        if self.queues[queue].has_retention_limit()
            && !self.legacy.oversized_message_evicts()
            && !self.is_made_up
        {
            let message = &self.messages[slot];
            if self.queues[queue].is_too_small_for(message.len) {
                self.drops.oversized.push(slot);
            } else if message.state() != MessageState::Available {
                self.note_future_arrival(queue, message.len);
            }
        }
    }

    /// A new message that will be tolerated when it is due evicts a tolerated one now. Otherwise a queue without a
    /// consumer would grow without bound.
    pub(super) fn note_future_arrival(&mut self, queue: QueueId, len: u32) {
        if !self.queues[queue].is_too_small_for(len) {
            self.queues[queue].tolerated.subtract(len);
            self.schedule_drop(queue);
        }
    }

    #[cold]
    pub(super) fn drop_oversized(&mut self) {
        for slot in core::mem::take(&mut self.drops.oversized) {
            self.messages.work.add_allowance(1);
            self.drop_message(slot, DropCause::SizeLimit);
        }
    }

    /// Drops messages that exceed their queue's retention limits, up to the maximum per log entry.
    #[inline]
    pub(super) fn drop_excess(&mut self, may_move: MayMove) {
        if self.drops.next_deadline().is_some_and(|at| at <= self.now) && !self.is_made_up {
            self.drop_due_messages(self.now, may_move);
        }
    }

    #[inline(never)]
    fn drop_due_messages(&mut self, now: Hlc, may_move: MayMove) {
        // Allow the work meter one unit for recomputing a drop time that this step has made outdated.
        self.messages.work.add_allowance(1);
        while self.drops.budget > 0
            && let Some((known, queue)) = { self.drops.iter().next() }
            && known.0 <= now
            && !self.are_all_drops_suspended(known.0)
        {
            self.messages.work.charge(1);
            self.set_suspended_expiries_aside(queue, now, usize::MAX);
            let due = self.next_drop_deadline(queue);
            assert!(due.is_none_or(|due| due >= known), "nothing is due unnoticed");
            if due == Some(known) {
                let is_moved = !self.queues[queue].is_over_limit()
                    && self.queues[queue].meta.expired_to().is_some();
                let is_replayed =
                    self.queues[queue].topic.iter().any(|it| !it.replaying.is_empty());
                if (is_moved || is_replayed && !self.legacy.expiry_overtakes_replay())
                    && may_move == MayMove::No
                {
                    return;
                }
                self.drops.budget -= 1;
                self.drop_one(queue, known, is_moved);
                self.messages.work.add_allowance(1);
            }
            self.set_drop_deadline(queue, self.next_drop_deadline(queue));
        }
    }

    /// Drops the message that is due at `due`, or moves it to the queue for expired messages.
    fn drop_one(&mut self, queue: QueueId, due: DropDeadline, is_moved: bool) {
        let expired = self.first_to_expire(queue).filter(|(end, _)| *end == due);
        let slot = expired.map(|(_, slot)| slot).or_else(|| self.next_to_drop(queue));
        let slot = slot.expect("the message that is due");
        if let Some(urgency) = expired.and(self.messages.urgency(slot))
            && let Some(expires_at) = self.expiry_after_leap(urgency)
        {
            return self.renew_ttl(slot, Urgency { expires_at, ..urgency });
        }
        if expired.and(self.messages.urgency(slot)).is_some_and(|it| self.is_ttl_suspended(it)) {
            return self.hide_expired(slot);
        }
        let snooze = self.is_snoozed(slot).then_some(HeldBy::Snooze);
        let held_back = self.held_back(slot).map(|it| it.by).or(snooze).map(FailureCause::HeldBack);
        if is_moved {
            self.prepare_state_change(slot);
            return self.dead_letter(slot, held_back.unwrap_or(FailureCause::Expired));
        }
        if self.queues[queue].is_topic() {
            let work = self.settle_replays_before_drop(queue, slot);
            self.drops.budget = self.drops.budget.saturating_sub(work as u32);
        }
        let cause = match expired {
            Some(_) => DropCause::TimeToLive,
            None if self.queues[queue].is_over_limit() => DropCause::SizeLimit,
            None => DropCause::MaxAge,
        };
        self.drop_failed_message(slot, cause, held_back.filter(|_| cause != DropCause::SizeLimit));
    }

    /// Checks that every queue is scheduled no later than its next drop.
    pub(crate) fn check_drop_schedule(&self) {
        for (id, queue) in self.queues.iter() {
            let is_noticed = match (self.next_drop_deadline(id), queue.due) {
                (Some(due), Some(known)) => known <= due,
                (Some(_), None) => false,
                (None, Some(_) | None) => true,
            };
            assert!(is_noticed || self.drops.outdated_from.is_some(), "nothing_is_due_unnoticed");
            let is_known =
                queue.due.is_none_or(|due| self.drops.contains(due, id, queue.sort_key()));
            assert!(is_known, "nothing_is_due_unnoticed");
        }
    }
}
