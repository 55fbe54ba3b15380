//! What happens as log time passes, before an entry's commands run.
//!
//! After a large forward jump (leap) of log time, the queues avoid losing data:
//!
//! - Messages are not dropped for their age, and unused queues are not deleted, while expiry is suspended; see
//!   `outage` and `manage`.
//! - A lease that the jump has ended does not cause its message to be dropped. The message is still dead-lettered as
//!   usual, since a dead letter can be redriven.
//! - Message ids and call ids are remembered for one more dedup window.
//!
//! Since level 11, no outage counts towards the window of an id or a deduplication key.
//! Next: `timekeeping::Timeline` for what is known of leaps and outages.

use super::retention::MayMove;
use super::settle::queue_position_before_entry;
use crate::state::State;
use crate::state::queue::Queue;
use crate::state::send_keys::KeyClock;
use crate::store::message::MessageState;
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use engine::limits::bounds::{
    EXPIRIES_PER_ADVANCE_MAX, FORGET_PER_ADVANCE_MIN, FREED_PER_STEP_MAX, QUEUES_SEARCHED_PER_TURN,
};

impl State {
    /// Does a bounded part of the cleanup that would otherwise make applying the entry at `log_time` slow. Returns
    /// whether none is left.
    pub(crate) fn clean_up_before_advance(&mut self, log_time: Hlc) -> bool {
        self.reschedule_after_suspension()
            && self.free_purged_before_advance(log_time)
            && self.refresh_stale_drop_deadlines(log_time)
    }

    /// Advances log time to the entry at `index`, and processes everything that is due by then.
    pub(crate) fn advance(&mut self, index: LogIndex, log_time: Hlc) {
        (self.index, self.now, self.entry_work) = (index, log_time, 0);
        self.place_next = queue_position_before_entry(index);
        while !self.reschedule_after_suspension() {}
        if !self.is_cleanup_done() {
            while !self.free_purged_before_advance(log_time) {}
            // Free a few purged messages here too, in case the caller never runs the background cleanup (`tidy`).
            self.free_detached(FREED_PER_STEP_MAX.get().div_ceil(16));
        }
        let mut expiries = 0;
        while !EXPIRIES_PER_ADVANCE_MAX.is_reached_by(expiries) {
            let Some(hold) = self.leases.take_due(log_time) else { break };
            self.expire(hold);
            expiries += 1;
        }
        self.messages.work.add_allowance(expiries.min(EXPIRIES_PER_ADVANCE_MAX.get()) as u64);
        if self.queues.next_deadline(&self.timeline).is_some_and(|at| at <= log_time) {
            self.continue_redrive();
            if !self.is_made_up {
                self.delete_unused_queues();
                self.delete_abandoned_queues();
            }
        }
        self.drops.renew_budget();
        self.drop_excess(MayMove::Yes);
        self.end_due_holds();
        if !self.subscriptions.replaying.is_empty() {
            self.continue_replay();
        }
        let clock = KeyClock::new(log_time, &self.timeline, &self.dedup);
        self.send_keys.free_expired(&mut self.queues, clock, &self.messages.work);
        self.finish_step();
        let retry_time = self.retry_time();
        self.calls.done.free_expired(retry_time, &self.messages.work, drop);
        self.calls.receives.free_expired(log_time, &self.messages.work, drop);
        self.id_ranges.free_expired(retry_time, self.dedup.window_millis(), &self.messages.work);
        let budget = self.dedup.id_expiry_budget(retry_time, self.retained_removed_id_count());
        if budget > 0 {
            self.forget_ids(retry_time, budget);
        }
        if self.dropped.count > 0 && !self.is_made_up {
            self.discard_due_dropped();
        }
    }

    /// Forgets up to `budget` expired or excess ids.
    fn forget_ids(&mut self, log_time: Hlc, budget: u64) {
        for _ in 0..budget {
            let gone = self.retained_removed_id_count();
            let Some(slot) = self.dedup.expire_oldest_id(&mut self.messages, log_time, gone) else {
                return;
            };
            self.messages.work.charge_with_limit(1, 1);
            if self.messages.state(slot) == MessageState::Gone {
                self.dedup.remove(&mut self.messages, slot, self.queues.id_scope());
            } else if self.messages.is_publication(slot) {
                self.unremembered_publications += 1;
            } else if self.is_detached(slot) {
                self.detached.unremembered += 1;
            } else {
                let queue = &mut self.queues[self.messages[slot].queue];
                queue.unremembered += 1;
                self.dropped.unremembered += u64::from(queue.is_dropped_queue());
            }
        }
        FORGET_PER_ADVANCE_MIN.note_if(true);
    }

    /// The earliest time at which a lease, delay or hold ends, an unused queue is deleted, a message is dropped, or a redrive or
    /// replay continues. It is in the past if more was due than one log entry handles. The expiry of ids, deduplication keys
    /// and call records counts only if there are many of them.
    pub(crate) fn next_deadline(&self) -> Option<Hlc> {
        let (hold, excess) = (self.leases.next_deadline(), self.drops.next_deadline());
        let excess = excess.filter(|at| !self.are_all_drops_suspended(*at));
        let window_millis = self.dedup.window_millis();
        let [ids, ranges, done] = [
            self.dedup.deadline(&self.messages),
            self.id_ranges.cleanup_deadline(window_millis),
            self.calls.done.cleanup_deadline(),
        ]
        .map(|at| Some(self.timeline.retry_deadline(at?, window_millis)));
        let (keys, receives) = (
            self.send_keys.cleanup_deadline(self.key_clock()),
            self.calls.receives.cleanup_deadline(),
        );
        let tick = self
            .send_keys
            .tick_deadline(self.key_clock())
            .filter(|_| !self.legacy.key_clock_has_no_timer());
        let forgetting =
            [ids, ranges, keys, done, receives, tick, self.pacing.debts.cleanup_deadline()];
        let forgetting = forgetting
            .into_iter()
            .flatten()
            .min()
            .filter(|_| !self.legacy.forgetting_has_no_timer());
        let replay = self.next_replay().map(|_| Hlc::ZERO);
        let discard = if self.dropped.count > 0 { self.next_discard_deadline() } else { None };
        let closed = self.pacing.closed.first().map(|_| Hlc::ZERO);
        let limit = closed.or(self.pacing.first_timer().map(|(at, _)| at));
        [
            hold,
            limit,
            excess,
            discard,
            self.queues.next_deadline(&self.timeline),
            forgetting,
            replay,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// The clock for expiring message ids and call ids: log time without outages.
    #[inline]
    pub(super) fn retry_time(&self) -> Hlc {
        self.timeline.retry_time(self.now, self.dedup.window_millis())
    }

    #[inline]
    pub(super) fn key_clock(&self) -> KeyClock<'_> {
        KeyClock::new(self.now, &self.timeline, &self.dedup)
    }

    /// See [`StateMachine::is_postponing_expiry`](engine::state_machine::StateMachine::is_postponing_expiry).
    pub(crate) fn is_postponing_expiry(&self, part: usize) -> Option<bool> {
        let (leap, count) = (self.timeline.hold()?, QUEUES_SEARCHED_PER_TURN.get());
        let start = part.checked_mul(count).filter(|start| *start < self.queues.id_count())?;
        let count = QUEUES_SEARCHED_PER_TURN.cap(self.queues.id_count() - start);
        Some(
            self.queues
                .iter_from(start)
                .take(count)
                .any(|(_, queue)| self.has_expiry_started_before(queue, leap.to)),
        )
    }

    /// Counts the queues whose age limit or inactivity timer is running, and would be suspended after a leap of log
    /// time. Scans all queues, so it is too slow for a running node.
    pub(crate) fn expiring_queue_count(&self) -> usize {
        self.queues
            .iter()
            .filter(|(_, queue)| self.has_expiry_started_before(queue, Hlc(u64::MAX)))
            .count()
    }

    /// Whether the queue has a message from before `stamp` and an age limit or times to live, or an inactivity
    /// timer that started before `stamp`.
    fn has_expiry_started_before(&self, queue: &Queue, stamp: Hlc) -> bool {
        let may_expire = queue.retention().max_age_millis.is_some() || queue.urgency.has_ttl();
        let first = queue.first().filter(|_| may_expire);
        let unused = queue.meta.ends_at.zip(queue.meta.unused_millis_max());
        let abandoned = queue.history.abandoned_at.zip(queue.meta.abandon_after_millis());
        let is_old = |first| {
            self.messages.enqueued_at(first) < stamp
                || !self.legacy.moves_end_suspension()
                    && Some(self.messages.queue_position(first)) <= queue.late_arrivals_up_to
        };
        first.is_some_and(is_old)
            || unused.is_some_and(|(ends_at, millis)| ends_at < stamp.after_millis(millis))
            || abandoned.is_some_and(|(at, millis)| {
                at < stamp.after_millis(millis) && queue.history.received_at < stamp
            })
    }
}
