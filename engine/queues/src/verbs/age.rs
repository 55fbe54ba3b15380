//! When a message's age starts. Since level 8, no message is dropped for its age before it could have been received.
//!
//! The age begins when the message comes to its queue, and begins anew:
//!
//! - when a send delay or nack delay ends; since level 9, a queue's back-off counts as a part of the lease before it;
//! - when its first lease, or an excused one, ends after the age limit, so that one receiver cannot use up all its time;
//! - when a pause of its queue ends; nothing ages during one;
//! - when an earlier message of its group is no longer leased or delayed. Only a ready group's first message can
//!   expire, so a message that leaves passes the start of its age on to the next.
//!
//! Later leases and snoozes do not count, so a message that fails or snoozes for ever still expires.
//! Next: `state::queue` finds the message that has waited longest, `retention` drops it.

use crate::state::State;
use crate::store::extension::Pending;
use crate::store::message::{MessageState, Slot};
use engine::hlc::Hlc;

impl State {
    /// Restarts a message's age at `at`, unless it was already restarted at a later time. The message must not be
    /// receivable now.
    pub(super) fn restart_age(&mut self, slot: Slot, at: Hlc) {
        if !self.legacy.age_never_restarts() {
            self.messages
                .change_extras(slot, |extras| extras.age_restart = extras.age_restart.max(at));
        }
    }

    /// Whether a message is under a delay that its producer or consumer has asked for.
    pub(super) fn does_delay_restart_age(&self, slot: Slot) -> bool {
        self.messages[slot].state() == MessageState::Delayed
            && !self.messages.extras(slot).is_backing_off
    }

    pub(super) fn is_snoozed(&self, slot: Slot) -> bool {
        self.messages.pending(slot) == Some(&Pending::Snooze)
    }

    /// Before a leased or delayed message becomes available: restarts its age if it was delayed or its first lease
    /// outlasted the age limit, and restarts the age of the next message in its group.
    pub(super) fn restart_ages_after_lease_or_delay(&mut self, slot: Slot) {
        let message = &self.messages[slot];
        let max_age = self.queues[message.queue].retention().max_age_millis;
        let is_too_old = |max| self.messages.age_key(slot).0.after_millis(max) <= self.now;
        let is_spared =
            || self.messages.counted_deliveries(slot) <= 1 || self.messages.extras(slot).is_excused;
        let restarts =
            self.does_delay_restart_age(slot) || is_spared() && max_age.is_some_and(is_too_old);
        if restarts && !self.is_snoozed(slot) {
            self.restart_age(slot, self.now);
        }
        self.restart_age_of_next_in_group(slot);
    }

    /// Restarts the age of the next message in the group, so that time spent blocked behind this one does not count.
    /// Called before this message leaves its queue, or its lease or delay ends.
    pub(super) fn restart_age_of_next_in_group(&mut self, slot: Slot) {
        if let Some(next) = self.next_in_group(slot) {
            let is_held = self.messages[slot].state() != MessageState::Available;
            let at = if is_held { self.now } else { self.messages.extras(slot).age_restart };
            self.restart_age(next, at);
        }
    }

    /// The message after this one in its group, if its queue is grouped.
    pub(super) fn next_in_group(&self, slot: Slot) -> Option<Slot> {
        self.queues[self.messages[slot].queue].groups.as_ref()?.successor(&self.messages, slot)
    }
}
