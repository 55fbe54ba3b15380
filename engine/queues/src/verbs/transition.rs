//! The transitions of a message between states and between queues.
//!
//! Only these functions change a message's state. Each keeps the counters, the groups, the tenants, the wake-ups of watchers and the
//! schedule of drops in step. A message is first [hidden](State::hide), and then given its next state or removed.

use crate::protocol::accounting::RemovalCause;
use crate::protocol::dropped::DropCause;
use crate::protocol::failure::FailureCause;
use crate::state::State;
use crate::state::tenants::Transition;
use crate::store::extension::{CopyOf, Pending, Urgency};
use crate::store::holds::LeaseOrDelay;
use crate::store::message::{DeadLetter, MessageState, QueueId, QueuedMessage, Slot};
use crate::store::messages::Messages;
use alloc::sync::Arc;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, Position};

const ENTERS: Transition = [MessageState::Gone, MessageState::Available];

impl State {
    /// Appends a message that was just sent.
    #[inline(always)]
    pub(super) fn append(&mut self, queue: QueueId, slot: Slot, len: u32) {
        self.queues[queue].push(&mut self.messages, slot, queue, len);
        self.note_transition(queue, slot, ENTERS);
        self.update_group(queue, slot);
        self.on_message_available(queue);
    }

    /// Appends a message that was just sent, and is not available before `until`.
    pub(super) fn append_delayed(&mut self, queue: QueueId, slot: Slot, len: u32, until: Hlc) {
        self.queues[queue].push(&mut self.messages, slot, queue, len);
        self.note_transition(queue, slot, ENTERS);
        self.delay_new_message(slot, until);
    }

    /// Appends a copy that was just made.
    pub(super) fn append_copy(&mut self, queue: QueueId, slot: Slot, due: Hlc) {
        self.message_count += 1;
        self.queues.mark_changed(queue);
        self.dead_letters.insert(&self.messages, &mut self.queues, slot);
        self.keep_suspended_on_arrival(queue, slot);
        self.queues[queue].push_dead_letter(&mut self.messages, slot);
        self.note_transition(queue, slot, ENTERS);
        if self.is_ahead(due) {
            return self.delay_new_message(slot, due);
        }
        self.update_group(queue, slot);
        self.on_message_available(queue);
    }

    pub(super) fn delay_new_message(&mut self, slot: Slot, until: Hlc) {
        self.prepare_state_change(slot);
        self.start_lease_or_delay(LeaseOrDelay {
            position: self.messages.position(slot),
            until,
            token: LeaseToken::ZERO,
            slot,
        });
    }

    /// Prepares a message for a state change: hides it from receives if it is available, or else removes its lease or
    /// delay. The caller changes its state next.
    #[inline]
    pub(super) fn prepare_state_change(&mut self, slot: Slot) {
        match self.messages[slot].state() {
            MessageState::Available => {
                self.queues[self.messages[slot].queue].hide(&self.messages, slot)
            }
            MessageState::Leased | MessageState::Delayed => self.end_lease_or_delay(slot),
            MessageState::Gone => unreachable!("the message is in a queue"),
        }
    }

    /// Ends the lease or delay of a message.
    pub(super) fn end_lease_or_delay(&mut self, slot: Slot) {
        let hold = self.leases.remove(self.messages.position(slot));
        assert!(hold.is_some(), "a leased or delayed message is held");
    }

    /// Leases a message that is already hidden from receives, or delays it if the given token is zero.
    #[inline(always)]
    pub(super) fn start_lease_or_delay(&mut self, hold: LeaseOrDelay) {
        let is_delay = hold.token == LeaseToken::ZERO;
        self.set_state(
            hold.slot,
            if is_delay { MessageState::Delayed } else { MessageState::Leased },
        );
        self.leases.insert(hold);
    }

    /// Marks a message whose lease has ended as leased again, so that it can be settled. Adds no lease record.
    pub(super) fn resume_lease(&mut self, slot: Slot) {
        self.prepare_state_change(slot);
        if self.does_delay_restart_age(slot) {
            self.restart_age(slot, self.now);
        }
        self.messages.set_lapsed_lease(slot, LeaseToken::ZERO);
        self.set_state(slot, MessageState::Leased);
    }

    /// Makes a message whose lease or delay has ended available again, at its old position in the queue.
    pub(super) fn make_available(&mut self, slot: Slot) {
        let queue = self.messages[slot].queue;
        if !self.legacy.age_never_restarts() {
            self.restart_ages_after_lease_or_delay(slot);
            self.queues[queue].history.returned += 1;
        }
        if self.is_snoozed(slot) {
            self.change_extension(slot, |all| all.set_pending(slot, None));
        }
        self.set_state(slot, MessageState::Available);
        self.queues[queue].unhide(&self.messages, slot);
        self.note_stored_arrival(queue, self.messages[slot].len);
        self.on_message_available(queue);
    }

    /// Moves a hidden message to the end of the queue `to`. `letter` must have `place_next` as its queue position.
    pub(super) fn move_hidden_message(
        &mut self,
        slot: Slot,
        to: QueueId,
        letter: DeadLetter,
        cause: Option<FailureCause>,
        removal: RemovalCause,
    ) {
        let QueuedMessage { queue: from, len, .. } = self.messages[slot];
        self.place_next.offset += 1;
        self.relink_hidden_message(slot, to, letter, cause, removal);
        // What leaves a reorder buffer is a new message to its queue.
        if !self.queues[from].is_reorder_buffer() || self.queues[to].is_too_small_for(len) {
            self.note_stored_arrival(to, len);
        }
        self.update_group(to, slot);
        self.on_message_available(to);
    }

    /// The part of a move that also applies to a dropped queue, which delivers nothing.
    pub(super) fn relink_hidden_message(
        &mut self,
        slot: Slot,
        to: QueueId,
        mut letter: DeadLetter,
        cause: Option<FailureCause>,
        removal: RemovalCause,
    ) {
        self.count_removals(self.messages[slot].queue, removal, 1);
        self.leave_indexes(slot);
        self.messages.wake_watchers_of_job(slot);
        self.messages.reset_for_move(slot);
        self.messages.set_pending(slot, None);
        let message = self.messages[slot].clone();
        if let Some(Urgency { priority, .. }) = self.messages.urgency(slot)
            && !self.queues[message.queue].is_reorder_buffer()
        {
            self.messages.set_urgency(slot, Urgency { priority, ..Urgency::default() });
        }
        self.queues[message.queue].unlink(&mut self.messages, slot, &message);
        self.queues.mark_changed(message.queue);
        self.queues.mark_changed(to);
        if message.is_dead_letter() {
            letter.dropped = letter.dropped.or(self.messages.drop_cause(slot));
            self.dead_letters.remove(&self.messages, &mut self.queues, slot, message.queue);
        }
        self.messages.become_dead_letter(slot, to, letter);
        self.messages.set_failure_cause(slot, cause);
        self.dead_letters.insert(&self.messages, &mut self.queues, slot);
        self.keep_suspended_on_arrival(to, slot);
        self.queues[to].push_dead_letter(&mut self.messages, slot);
        self.note_transition(to, slot, ENTERS);
    }

    /// Drops a message that is in a queue, whatever its state.
    pub(super) fn drop_message(&mut self, slot: Slot, cause: DropCause) {
        self.drop_failed_message(slot, cause, None);
    }

    pub(super) fn drop_failed_message(
        &mut self,
        slot: Slot,
        cause: DropCause,
        failure: Option<FailureCause>,
    ) {
        let message = &self.messages[slot];
        let is_scheduled = self.messages.is_scheduled(slot, message);
        let is_early = message.state() == MessageState::Delayed && message.is_never_delivered();
        let keeps_delay = if self.legacy.drop_ends_copy_delay() { is_scheduled } else { is_early };
        engine::probes::Probe("a copy is dropped during its copy delay")
            .hit_if(keeps_delay && !is_scheduled);
        let delay = keeps_delay.then(|| self.leases.find(self.messages.position(slot))).flatten();
        let due = delay.map(|it| it.until).filter(|due| self.is_ahead(*due));
        self.prepare_state_change(slot);
        if self.drop_hidden(slot, cause, failure)
            && let Some(due) = due
        {
            self.change_extension(slot, |all| {
                all.set_pending(slot, Some(Arc::new(Pending::Delay(due))))
            });
        }
    }

    /// The only way for a rule to remove a message. Returns whether it is kept as a dropped message.
    pub(super) fn drop_hidden(
        &mut self,
        slot: Slot,
        cause: DropCause,
        failure: Option<FailureCause>,
    ) -> bool {
        let is_kept = self.keep_dropped(slot, cause, failure);
        if !is_kept {
            self.destroy(slot, cause.as_removal());
        }
        is_kept
    }

    /// Removes a message that is in a queue, whatever its state.
    pub(crate) fn remove(&mut self, slot: Slot, cause: RemovalCause) {
        if self.queues[self.messages[slot].queue].is_dropped_queue() {
            self.uncount_dropped(slot);
        }
        self.prepare_state_change(slot);
        self.remove_hidden(slot, cause);
    }

    /// Removes a message that is already hidden from receives. Returns a copy of its record, and its log position.
    // Inlined, like `mark_removed` and `unlink`: three calls per message make taking 256 messages a sixth slower.
    #[inline(always)]
    pub(super) fn remove_hidden(
        &mut self,
        slot: Slot,
        cause: RemovalCause,
    ) -> (QueuedMessage, Position) {
        assert!(cause.as_loss().is_none(), "only_consumers_and_commands_destroy");
        self.destroy(slot, cause)
    }

    #[inline(always)]
    fn destroy(&mut self, slot: Slot, cause: RemovalCause) -> (QueuedMessage, Position) {
        self.leave_indexes(slot);
        let (message, position) = self.messages.mark_removed(slot);
        self.queues[message.queue].unlink(&mut self.messages, slot, &message);
        self.queues.mark_changed(message.queue);
        self.message_count -= 1;
        self.count_removals(message.queue, cause, 1);
        self.release_slot(slot, &message);
        (message, position)
    }

    /// Removes a message that has left its queue from the dead-letter index, and frees its slot if its id is outside
    /// the dedup window.
    #[inline]
    pub(super) fn release_slot(&mut self, slot: Slot, message: &QueuedMessage) {
        if message.is_dead_letter() {
            self.dead_letters.remove(&self.messages, &mut self.queues, slot, message.queue);
            if let Some(CopyOf { publication, .. }) = self.messages.copy_of(slot) {
                if self.messages.drop_cause(slot).is_some() {
                    self.dropped.forget_copy(publication);
                }
                if self.messages.remove_copy(slot, publication) {
                    self.remove_publication(publication);
                }
                return;
            }
        }
        if !message.is_in_dedup_window() {
            self.dedup.remove(&mut self.messages, slot, self.queues.id_scope());
        }
    }

    /// Releases the body of a publication without copies, and frees its slot if its id is outside the dedup window.
    #[inline(never)]
    pub(super) fn remove_publication(&mut self, slot: Slot) {
        if !self.messages.mark_publication_removed(slot) {
            self.unremembered_publications -= 1;
            self.dedup.remove(&mut self.messages, slot, self.queues.id_scope());
        }
    }

    /// Changes the extension of a queued message, and the indexes with it.
    pub(super) fn change_extension(&mut self, slot: Slot, change: impl FnOnce(&mut Messages)) {
        let queue = self.messages[slot].queue;
        self.queues[queue].unindex_extension(&self.messages, slot);
        change(&mut self.messages);
        self.queues[queue].index_extension(&self.messages, slot);
    }

    #[inline]
    fn set_state(&mut self, slot: Slot, state: MessageState) {
        self.messages.work.charge(1);
        let (queue, before) = (self.messages[slot].queue, self.messages[slot].state());
        self.queues[queue].set_state(&mut self.messages, slot, state);
        self.note_transition(queue, slot, [before, state]);
        self.queues.mark_changed(queue);
        self.update_group(queue, slot);
        if self.messages.urgency(slot).is_some() {
            self.queues[queue].reindex_urgency(&self.messages, slot);
            self.schedule_drop(queue);
        }
    }

    /// For a newly available message: wakes a watcher of the queue, and reschedules its retention drops.
    #[inline]
    fn on_message_available(&mut self, queue: QueueId) {
        self.queues.wake(queue);
        self.schedule_drop(queue);
    }

    /// If `queue` is grouped, updates its groups after a message has entered it or changed state.
    #[inline]
    pub(super) fn update_group(&mut self, queue: QueueId, slot: Slot) {
        if self.queues[queue].groups.is_some() {
            self.update_group_membership(queue, slot, true);
        }
    }

    /// Before a message leaves its queue, removes it from its group or tenant, and from the indexes of priority and expiry.
    #[inline]
    fn leave_indexes(&mut self, slot: Slot) {
        let queue = self.messages[slot].queue;
        self.note_transition(queue, slot, [self.messages[slot].state(), MessageState::Gone]);
        if self.messages.may_be_extended(slot) {
            self.queues[queue].unindex_extension(&self.messages, slot);
        }
        if self.queues[queue].groups.is_some() {
            self.restart_age_of_next_in_group(slot);
            self.update_group_membership(queue, slot, false);
        }
    }

    #[inline(never)]
    fn update_group_membership(&mut self, queue: QueueId, slot: Slot, stays: bool) {
        if self.queues[queue].update_group_membership(
            &mut self.messages,
            slot,
            stays,
            &mut self.turn_last,
        ) {
            self.queues.wake(queue);
            if !self.legacy.age_never_restarts() {
                self.schedule_drop(queue);
            }
        }
    }
}
