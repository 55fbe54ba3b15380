//! From when a message's age counts. Since level 8, no message is dropped for its age before anybody could have had it.
//!
//! The age begins when the message comes to its queue, and begins anew:
//!
//! - when a delay ends, that of its send or of a nack;
//! - when it comes back too old from its first receiver, so that one receiver cannot use up all its time;
//! - when a pause of its queue ends; nothing ages during one;
//! - when an earlier message of its group stops being held. Only the first of a ready group is dropped for its age, so
//!   each message hands its beginning on to the next when it leaves.
//!
//! Later leases do not count, so a message that fails for ever still expires.
//! Next: `line` finds the message that has waited longest, `retention` drops it.

use super::machine::Queues;
use super::messages::{Messages, SlotNo, State};
use crate::hlc::Hlc;
use crate::ids::Position;

/// When a message's age began, apart from pauses, and its place. Orders messages from the oldest.
pub(super) type Birth = (Hlc, Position);

impl Messages {
    pub(super) fn birth(&self, number: SlotNo) -> Birth {
        (self.arrival(number).max(self.extras(number).reborn), self.place(number))
    }

    /// Whether the age has begun anew, so that later messages of the queue may be older.
    pub(super) fn is_reborn(&self, number: SlotNo) -> bool {
        self.extras(number).reborn != Hlc::ZERO
    }
}

impl Queues {
    /// Lets the age of a message that is not to be had now begin no earlier than `at`.
    pub(super) fn restart_age(&mut self, number: SlotNo, at: Hlc) {
        if self.has_calls {
            self.messages.change_extras(number, |extras| extras.reborn = extras.reborn.max(at));
        }
    }

    /// Notes that a message is about to become available after a lease or delay.
    pub(super) fn age_after_hold(&mut self, number: SlotNo) {
        let wait = &self.messages[number];
        let max_age = self.lines[wait.queue as usize].retention().max_age_millis;
        let is_too_old = |max| self.messages.birth(number).0.after_millis(max) <= self.now;
        if wait.state() == State::Delayed || wait.attempts() <= 1 && max_age.is_some_and(is_too_old)
        {
            self.restart_age(number, self.now);
        }
        self.hand_on_age(number);
    }

    /// Notes that a message is about to leave its queue, or to stop being held: the next of its group is no older.
    pub(super) fn hand_on_age(&mut self, number: SlotNo) {
        if let Some(next) = self.next_in_group(number) {
            let is_held = self.messages[number].state() != State::Available;
            let at = if is_held { self.now } else { self.messages.extras(number).reborn };
            self.restart_age(next, at);
        }
    }
}
