//! Idle timeouts: deletes the queues that are unused or abandoned. Next: `state::catalog` for their timers.

use crate::protocol::accounting::LossCause;
use crate::protocol::dropped::DropCause;
use crate::protocol::topic::Target;
use crate::state::State;
use crate::store::message::QueueId;
use engine::hlc::Hlc;
use engine::limits::bounds::{ENDINGS_PER_ENTRY_MAX, MOVES_PER_ENTRY_MAX};

/// The minimum interval between checks of an unused queue that still has messages; each check costs a log entry.
const UNUSED_QUEUE_RECHECK_MILLIS_MIN: u64 = 1_000;

impl State {
    /// Deletes the queues whose inactivity timeout has passed, if they are empty and not needed.
    pub(super) fn delete_unused_queues(&mut self) {
        let subscriptions = self.subscriptions.topic_of.len();
        for checked in 0.. {
            let count = checked + subscriptions - self.subscriptions.topic_of.len();
            let first = self.queues.unused_queues_due(self.now).next();
            let Some((_, queue)) = first.filter(|(due, _)| !self.timeline.holds_back(*due)) else {
                return;
            };
            if ENDINGS_PER_ENTRY_MAX.is_reached_by(count) {
                return;
            }
            self.messages.work.charge_with_limit(1, u64::from(count < ENDINGS_PER_ENTRY_MAX.get()));
            let millis = self.queues[queue].meta.unused_millis_max().unwrap_or(0);
            let earliest = self.idle_timeout_end(Hlc::ZERO, self.now, millis);
            if earliest > self.now {
                self.queues.change_meta(queue, |meta| meta.ends_at = Some(earliest));
            } else if self.is_empty(queue)
                && (self.legacy.empty_means_unused() || !self.is_in_use(queue))
            {
                self.delete_idle_queue(queue);
            } else {
                let ends_at = self.now.after_millis(millis.max(UNUSED_QUEUE_RECHECK_MILLIS_MIN));
                self.queues.change_meta(queue, |meta| meta.ends_at = Some(ends_at));
            }
        }
    }

    /// Deletes the queues that no receiver has used for their `abandon_after`, and drops their messages.
    pub(super) fn delete_abandoned_queues(&mut self) {
        let mut budget = MOVES_PER_ENTRY_MAX.get();
        let subscriptions = self.subscriptions.topic_of.len();
        for checked in 0.. {
            let is_due =
                |(at, _): &(Hlc, QueueId)| *at <= self.now && !self.timeline.holds_back(*at);
            let Some((_, id)) = self.queues.first_abandon_timer().filter(is_due) else { return };
            if ENDINGS_PER_ENTRY_MAX
                .is_reached_by(checked + subscriptions - self.subscriptions.topic_of.len())
            {
                return;
            }
            self.messages.work.charge_with_limit(1, 1);
            let queue = &self.queues[id];
            let millis = queue.meta.abandon_after_millis().expect("it has a timer");
            let earliest =
                self.idle_timeout_end(queue.history.received_at, queue.meta.modified, millis);
            if earliest > self.now {
                self.queues.set_abandon_timer(id, Some(earliest));
                continue;
            }
            let is_in_use = match self.legacy.abandoning_destroys() {
                false => self.is_in_use(id),
                true => {
                    queue.meta.is_paused() || queue.leased > 0 || self.has_schedule(&queue.name)
                }
            };
            if !self.legacy.abandoning_destroys()
                && !is_in_use
                && !self.drop_abandoned_messages(id, &mut budget)
            {
                return;
            }
            if is_in_use || !self.legacy.abandoning_destroys() && !self.is_empty(id) {
                let at = self.now.after_millis(millis.max(UNUSED_QUEUE_RECHECK_MILLIS_MIN));
                self.queues.set_abandon_timer(id, Some(at));
            } else {
                self.delete_idle_queue(id);
            }
        }
    }

    /// Drops a queue's messages, or only the available ones if some are not due yet. Returns whether that is finished.
    fn drop_abandoned_messages(&mut self, id: QueueId, budget: &mut u32) -> bool {
        let stays = self.queues[id].awaiting_dates().count > 0;
        while let Some(slot) =
            if stays { self.queues[id].first_available() } else { self.queues[id].first() }
        {
            if *budget == 0 {
                return false;
            }
            *budget -= 1;
            self.messages.work.add_allowance(1);
            self.drop_message(slot, DropCause::IdleQueue);
            self.record_loss(id, LossCause::IdleQueue, 1);
        }
        true
    }

    /// The earliest end of an idle timeout, given the last use (zero if unknown), jumps of log time and outages.
    /// Outages postpone it as if it had begun no earlier than `started`.
    fn idle_timeout_end(&self, used: Hlc, started: Hlc, millis: u64) -> Hlc {
        let from = Some(used.max(self.timeline.ages_from())).filter(|from| *from != Hlc::ZERO);
        let due = from.map_or(Hlc::ZERO, |from| from.after_millis(millis));
        due.max(self.grace_end(due.max(started.after_millis(millis)), millis))
    }

    fn delete_idle_queue(&mut self, id: QueueId) {
        let is_subscribed =
            self.subscriptions.leading_to(&Target::Queue((*self.queues[id].name).into())).is_some();
        let count = self.delete_queue(id);
        if count > 0 || is_subscribed {
            self.record_loss(id, LossCause::IdleQueue, count);
        }
    }

    /// Whether no idle timeout may delete a queue: it is paused, has leases or a redrive, or may get ticks, dead letters,
    /// redriven messages or fallback copies.
    /// If it were deleted, those would have no destination, or would recreate it without its settings.
    fn is_in_use(&self, id: QueueId) -> bool {
        let buffer = self.queues.find_buffer(id);
        let by_its_buffer =
            u64::from(buffer.is_some_and(|it| self.queues[it].dead_letter == Some(id)));
        let queue = &self.queues[id];
        queue.meta.is_paused()
            || queue.leased > 0
            || queue.references - queue.weak_references > by_its_buffer
            || !self.legacy.redrive_source_can_be_idle() && queue.meta.redrive_at.is_some()
            || self.queues.is_redrive_destination(id)
            || self.has_schedule(&queue.name)
            || !self.legacy.destinations_can_be_idle()
                && (self.queues.is_expiry_destination(id)
                    || self.subscriptions.is_fallback(&queue.name))
    }
}
