//! Dead letters: what becomes of a message that has failed too often, was rejected, or has expired.
//!
//! After its last allowed delivery a message moves to the end of the dead-letter queue, or is dropped if there is none.
//! It keeps its id, receipt, body, dedup key and the log position that identifies its leases. Only its queue position
//! (*place*) is new, and the new queue counts deliveries from zero. It moves at most once per delivery, so a cycle of
//! dead-letter queues is harmless.
//!
//! Since level 9, a dead letter whose destination is at its quota stays in its queue, delayed, until there is room.
//! Since level 10, it also waits at a size limit.

use crate::protocol::accounting::RemovalCause;
use crate::protocol::dropped::DropCause;
use crate::protocol::failure::FailureCause;
use crate::protocol::settings::QueueSettings;
use crate::state::State;
use crate::store::extension::{Pending, Urgency};
use crate::store::holds::LeaseOrDelay;
use crate::store::message::{DeadLetter, QueueId, Slot};
use crate::verbs::admit::{Arrival, ROOM_RECHECK_MILLIS};
use alloc::string::String;
use alloc::sync::Arc;
use engine::ids::LeaseToken;

impl State {
    /// Ends a delivery: the message becomes available again, or a dead letter.
    pub(super) fn end_delivery(&mut self, slot: Slot, cause: FailureCause) {
        if self.has_no_delivery_left(slot) {
            self.dead_letter(slot, cause);
        } else {
            self.make_available(slot);
        }
    }

    /// Ends a delay. Since level 9 that drops nothing, however the queue's settings have changed meanwhile.
    pub(super) fn end_delay(&mut self, slot: Slot) {
        let mut cause = FailureCause::LimitLowered;
        if let Some(Pending::DeadLetter(pending, urgency)) = self.messages.pending(slot).cloned() {
            cause = pending;
            self.change_extension(slot, |all| {
                all.set_pending(slot, None);
                all.set_urgency(slot, urgency);
            });
        }
        let queue = &self.queues[self.messages[slot].queue];
        let leaves = match cause {
            _ if cause.is_expiry() => queue.meta.expired_to().is_some(),
            FailureCause::Rejected { .. } => queue.dead_letter.is_some(),
            _ => {
                self.has_no_delivery_left(slot)
                    && (queue.dead_letter.is_some() || self.legacy.delivery_limit_drops())
            }
        };
        if leaves { self.dead_letter(slot, cause) } else { self.make_available(slot) }
    }

    pub(super) fn has_no_delivery_left(&self, slot: Slot) -> bool {
        let max = self.queues[self.messages[slot].queue].retention().max_deliveries;
        max.is_some_and(|max| self.messages.counted_deliveries(slot) >= max)
    }

    /// Moves a hidden message to the queue that takes such failures, or drops it if there is none.
    pub(super) fn dead_letter(&mut self, slot: Slot, cause: FailureCause) {
        let from = self.messages[slot].queue;
        let Some(to) = self.open_dead_letter_queue(from, &cause) else {
            let rule = match cause {
                FailureCause::Rejected { .. } => DropCause::Rejected,
                _ => DropCause::MaxDeliveries,
            };
            self.drop_hidden(slot, rule, Some(cause));
            return;
        };
        let letter = if self.queues[from].is_reorder_buffer() {
            // A message leaving a reorder buffer was never delivered, and now enters the queue that it was sent to.
            DeadLetter::new(self.place_next, 0, self.now, Some(to))
        } else if self.has_room(to, Arrival::DeadLetter) {
            DeadLetter::new(
                self.place_next,
                self.messages.deliveries(slot),
                self.now,
                self.original_queue(slot),
            )
            .with_source_queue((!self.legacy.dead_letters_have_no_source()).then_some(from))
        } else {
            return self.wait_for_room(slot, cause);
        };
        self.move_hidden_message(
            slot,
            to,
            letter,
            letter.source().map(|_| cause),
            RemovalCause::DeadLettered,
        );
    }

    /// The queue for such failures, created if need be. A deleted one comes back grouped if `from` is.
    fn open_dead_letter_queue(&mut self, from: QueueId, cause: &FailureCause) -> Option<QueueId> {
        if cause.is_expiry() {
            let name = String::from(self.queues[from].meta.expired_to()?);
            return Some(self.find_or_create(&name));
        }
        let to = self.queues[from].dead_letter?;
        let is_new = self.queues[to].meta.is_deleted && !self.queues[to].is_reorder_buffer();
        self.create_from_tombstone(to);
        if is_new
            && !self.legacy.dead_letters_lose_their_order()
            && self.queues[from].meta.is_grouped()
        {
            let settings = QueueSettings { grouped: true, ..QueueSettings::default() };
            self.queues.change_meta(to, |meta| meta.settings = Some(Arc::new(settings)));
        }
        Some(to)
    }

    /// Like a dead letter that has moved, the waiting message can neither expire nor be settled.
    fn wait_for_room(&mut self, slot: Slot, cause: FailureCause) {
        // A millisecond for each, so that a queue rechecks about a thousand a second at the most.
        let wait_millis = ROOM_RECHECK_MILLIS + self.queues[self.messages[slot].queue].len();
        let (position, until) = (self.messages.position(slot), self.now.after_millis(wait_millis));
        self.messages.set_lapsed_lease(slot, LeaseToken::ZERO);
        self.messages.change_extras(slot, |extras| extras.is_backing_off = false);
        self.start_lease_or_delay(LeaseOrDelay { position, until, token: LeaseToken::ZERO, slot });
        self.change_extension(slot, |all| {
            let urgency @ Urgency { priority, .. } = all.urgency(slot).unwrap_or_default();
            all.set_urgency(slot, Urgency { priority, ..Urgency::default() });
            all.set_pending(slot, Some(Arc::new(Pending::DeadLetter(cause, urgency))));
        });
    }
}
