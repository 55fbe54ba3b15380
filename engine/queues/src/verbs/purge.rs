//! Purges: a queue's messages are unlinked (detached) at once, and their memory is freed incrementally.
//! Next: `state::detached`.

use super::settle::queue_position_before_entry;
use crate::protocol::accounting::RemovalCause;
use crate::protocol::views::SentMessageView;
use crate::state::queue::PurgedMessages;
use crate::state::{CommandPauseState, State};
use crate::store::key::MessageIdMask;
use crate::store::message::{MessageState, QueueId, Slot};
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position};
use engine::limits::bounds::{
    ENDINGS_PER_ENTRY_MAX, EXPIRIES_PER_ADVANCE_MAX, FREED_PER_STEP_MAX, KEPT_PER_PURGE_MAX,
};

/// How many items of discarded indexes to free along with each purged message; a message is in at most this many
/// indexes of its queue.
const INDEX_ITEMS_FREED_PER_MESSAGE: usize = 4;

impl State {
    /// Removes a queue's messages and deduplication keys: all of them, or those added up to the log entry `as_of`.
    /// Returns the number of messages, unless the purge is [`CommandPauseState::Paused`].
    pub(super) fn purge(&mut self, queue: QueueId, as_of: Option<LogIndex>) -> u64 {
        let Some(as_of) = as_of else {
            self.send_keys.invalidate_queue_keys(&mut self.queues, queue);
            return self
                .queues
                .queue_and_reorder_buffer(queue)
                .map(|queue| self.detach_messages(queue, &[]))
                .sum();
        };
        self.send_keys.invalidate_keys_up_to(&mut self.queues, queue, as_of);
        let end = queue_position_before_entry(as_of.next());
        for queue in self.queues.queue_and_reorder_buffer(queue) {
            self.purged_so_far += self.purge_before(queue, end);
        }
        if self.pausing == CommandPauseState::Paused {
            0
        } else {
            core::mem::take(&mut self.purged_so_far)
        }
    }

    /// Purges the messages before the queue position `end`. A message that thereby becomes the first of its group has
    /// its age restarted, and such groups become ready in the order of their last purged messages.
    pub(super) fn purge_before(&mut self, queue: QueueId, end: Position) -> u64 {
        let is_early = |slot: &Slot| self.messages.queue_position(*slot) < end;
        if !self.queues[queue].first().is_some_and(|first| is_early(&first)) {
            return 0;
        }
        let backwards = core::iter::successors(self.queues[queue].last(), |it| {
            Some(self.messages[*it].previous)
        });
        let later = backwards.take_while(|slot| !is_early(slot));
        let mut kept: Vec<Slot> = later.take(KEPT_PER_PURGE_MAX.get() + 1).collect();
        self.messages
            .work
            .charge_with_limit(kept.len() as u64, KEPT_PER_PURGE_MAX.get() as u64 + 1);
        if KEPT_PER_PURGE_MAX.is_exceeded_by(kept.len()) {
            return self.remove_before(queue, end);
        }
        kept.reverse();
        let groups = self.queues[queue].groups.as_ref();
        let before =
            |slot: &Slot| Some((groups?.previous_member_position(&self.messages, *slot)?, *slot));
        let mut firsts: Vec<_> = kept.iter().filter_map(before).filter(|it| it.0 < end).collect();
        firsts.sort_unstable();
        let count = self.detach_messages(queue, &kept);
        for (_, first) in firsts {
            self.restart_age(first, self.now);
            self.update_group(queue, first);
        }
        // The rebuilt indexes include the kept messages that were set aside because their expiry is suspended.
        if self.suspended_up_to().is_some() && !kept.is_empty() {
            engine::probes::Probe("a purge keeps messages while expiry is suspended").hit();
            self.schedule_drop(queue);
        }
        count
    }

    /// Removes the messages one by one, and pauses after a bounded number if pausing is allowed.
    fn remove_before(&mut self, queue: QueueId, end: Position) -> u64 {
        let mut count = 0;
        while let Some(first) = self.queues[queue].first()
            && self.messages.queue_position(first) < end
        {
            if self.pausing != CommandPauseState::Forbidden
                && FREED_PER_STEP_MAX.is_reached_by(count)
            {
                self.pausing = CommandPauseState::Paused;
                break;
            }
            if let Some(next) = self.next_in_group(first) {
                self.restart_age(next, self.now);
            }
            self.remove(first, RemovalCause::Purged);
            count += 1;
        }
        self.messages.work.add_allowance(count.min(FREED_PER_STEP_MAX.get()) as u64);
        count as u64
    }

    /// Unlinks a queue's messages, to be freed later, except for its last ones, `kept`. Returns the number unlinked.
    pub(super) fn detach_messages(&mut self, id: QueueId, kept: &[Slot]) -> u64 {
        let Self { messages, queues, detached, garbage, .. } = self;
        let queue = &mut queues[id];
        let (Some(first), Some(last)) = (queue.first(), queue.last()) else { return 0 };
        let last = kept.first().map_or(last, |kept| messages[*kept].previous);
        let (count, unremembered) = (queue.len() - kept.len() as u64, queue.unremembered);
        detached.has_dead_letters |= queue.has_dead_letters;
        queue.remove_all_except(messages, kept, garbage);
        queue.purged = PurgedMessages {
            count: queue.purged.count + count,
            place_last: messages.queue_position(last),
        };
        detached.unremembered += unremembered - queue.unremembered;
        detached.append(messages, first, last);
        if queue.is_dropped_queue() {
            self.dropped.unremembered -= unremembered - queue.unremembered;
            self.dropped.mark_changed(id);
        } else {
            self.message_count -= count;
        }
        self.count_removals(id, RemovalCause::Purged, count);
        self.schedule_hold(id);
        if self.queues[id].meta.concurrency().is_some() || self.queues[id].tenants.is_some() {
            // Purged leases no longer count.
            self.queues.wake_many(id, u64::MAX);
        }
        self.queues.mark_changed(id);
        self.free_detached(FREED_PER_STEP_MAX.cap(usize::try_from(count).unwrap_or(usize::MAX)));
        count
    }

    /// Whether no purged messages or discarded containers are waiting to be freed.
    #[inline]
    pub(crate) fn is_cleanup_done(&self) -> bool {
        self.detached.is_empty() && self.garbage.is_empty() && !self.queues.can_shrink()
    }

    /// Frees up to `max` purged messages, and a proportional number of items of discarded containers.
    pub(crate) fn free_detached(&mut self, max: usize) {
        let mut freed = 0;
        while let Some(first) = self.detached.first().filter(|_| freed < max) {
            self.free_message(first);
            freed += 1;
        }
        let dropped = self.garbage.drop_some(max.saturating_mul(INDEX_ITEMS_FREED_PER_MESSAGE));
        let dropped = dropped.div_ceil(INDEX_ITEMS_FREED_PER_MESSAGE);
        self.messages.work.charge(dropped as u64);
        self.messages.work.add_allowance(freed.max(dropped).min(FREED_PER_STEP_MAX.get()) as u64);
    }

    /// Frees a message that a purge has unlinked from its queue.
    fn free_message(&mut self, slot: Slot) {
        if self.messages[slot].state() != MessageState::Available {
            self.end_lease_or_delay(slot);
        }
        let (message, _) = self.messages.mark_removed(slot);
        self.detached.unlink(&mut self.messages, &message);
        self.release_slot(slot, &message);
        self.queues[message.queue].purged.count -= 1;
        self.queues.note_if_unreferenced(message.queue);
    }

    /// Before a send: frees any purged message with the same id, if that id is outside the dedup window. Also frees one
    /// more purged message, so that sends do not grow memory while any remain.
    #[cold]
    pub(super) fn free_purged_before_send(&mut self, sent: &SentMessageView<'_>) {
        for mask in
            [self.queues.id_scope().mask_for_queue(sent.queue_name()), MessageIdMask::IDENTITY]
        {
            let known = self.dedup.find(&self.messages, &self.dropped, mask.key_for_id(sent.id()));
            if let Some(slot) = known.filter(|slot| self.is_purged_and_id_expired(*slot)) {
                self.free_message(slot);
            }
        }
        self.free_detached(1);
    }

    /// Frees a bounded number of the purged messages that would change the effect of the log entry at `log_time`: those
    /// whose expired leases or delays would count against its limit on expiries, and dead letters that would prevent
    /// the deletion of an unused queue. Returns whether none is left.
    pub(super) fn free_purged_before_advance(&mut self, log_time: Hlc) -> bool {
        if self.detached.is_empty() {
            return true;
        }
        let (ration, expiries) = (FREED_PER_STEP_MAX.get(), EXPIRIES_PER_ADVANCE_MAX.get());
        let (mut queued, mut found) = (0, Vec::new());
        for hold in self.leases.due(log_time) {
            match self.is_detached(hold.slot) {
                true => found.push(hold.slot),
                false => queued += 1,
            }
            if queued == expiries || found.len() == ration {
                break;
            }
        }
        self.messages
            .work
            .charge_with_limit((queued + found.len()) as u64, (expiries + ration) as u64);
        found.iter().for_each(|slot| self.free_message(*slot));
        let may_keep_queue =
            self.detached.has_dead_letters && self.is_expired_unused_queue_referenced(log_time);
        if may_keep_queue {
            self.free_detached(ration);
        }
        self.queues.free_tombstones(&self.messages.work);
        found.len() < ration && !may_keep_queue
    }

    /// Whether an unused queue that is due for deletion at `log_time` is still referenced by a queue or dead letter,
    /// or an abandoned one may be.
    fn is_expired_unused_queue_referenced(&self, log_time: Hlc) -> bool {
        let mut due = self.queues.unused_queues_due(log_time).take(ENDINGS_PER_ENTRY_MAX.get());
        due.any(|(_, queue)| self.queues[queue].references > 0)
            || !self.legacy.abandoning_destroys()
                && self.queues.first_abandon_timer().is_some_and(|it| it.0 <= log_time)
    }
}
