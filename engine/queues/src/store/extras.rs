//! Reads and changes the [`OptionalMessageFields`] of messages, and maintains the index of ended leases that can still
//! be settled.

use super::message::{MessageState, OptionalMessageFields, Slot};
use super::messages::Messages;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, Position};

impl Messages {
    /// Before a new lease, saves the token of the ended lease, if any, as `previous`.
    #[inline]
    pub(crate) fn save_previous_lease_token(&mut self, slot: Slot) {
        if self.extras.find(slot).is_some() {
            self.change_extras(slot, |it| {
                (it.previous, it.is_seen, it.is_excused) = (it.lapsed, false, false)
            });
        }
    }

    /// Forgets the leases and the age of a message that moves to another queue.
    pub(crate) fn reset_for_move(&mut self, slot: Slot) {
        self.set_lapsed_lease(slot, LeaseToken::ZERO);
        self.change_extras(slot, |extras| {
            (extras.previous, extras.is_seen, extras.age_restart) = Default::default();
            (extras.excused, extras.is_excused, extras.is_backing_off) = Default::default();
        });
    }

    /// Keeps a message's last delivery from counting towards its queue's limit.
    pub(crate) fn excuse_delivery(&mut self, slot: Slot) {
        let attempts = self[slot].attempts();
        self.change_extras(slot, |it| {
            (it.excused, it.is_excused) =
                (attempts.min(it.excused + u32::from(!it.is_excused)), true);
        });
    }

    /// The deliveries that count towards the limit of the message's queue.
    pub(crate) fn counted_deliveries(&self, slot: Slot) -> u32 {
        self[slot].attempts() - self.extras(slot).excused
    }

    pub(crate) fn extras(&self, slot: Slot) -> OptionalMessageFields {
        self.extras.find(slot).copied().unwrap_or_default()
    }

    pub(crate) fn change_extras(
        &mut self,
        slot: Slot,
        change: impl FnOnce(&mut OptionalMessageFields),
    ) {
        let mut extras = self.extras(slot);
        change(&mut extras);
        if extras != self.extras(slot) {
            self.extras.put(slot, extras);
        }
    }

    /// Sets the token of an ended lease with which the message can still be settled; zero for none.
    #[inline]
    pub(crate) fn set_lapsed_lease(&mut self, slot: Slot, token: LeaseToken) {
        if token != self.extras.find(slot).map_or(LeaseToken::ZERO, |extras| extras.lapsed) {
            self.set_lapsed_lease_token(slot, token);
        }
    }

    fn set_lapsed_lease_token(&mut self, slot: Slot, token: LeaseToken) {
        self.change_extras(slot, |extras| extras.lapsed = token);
        match token {
            LeaseToken::ZERO => self.lapsed.remove(&self.position(slot)),
            _ => self.lapsed.insert(self.position(slot), slot),
        };
    }

    /// The message at this position, if its last lease has ended but can still be settled.
    pub(crate) fn find_lapsed_lease(&self, position: Position) -> Option<Slot> {
        self.lapsed.get(&position).copied()
    }

    #[inline(never)]
    pub(crate) fn clear_extras(&mut self, slot: Slot) {
        self.set_lapsed_lease(slot, LeaseToken::ZERO);
        self.change_extras(slot, |extras| *extras = OptionalMessageFields::default());
    }

    pub(crate) fn check_lapsed_leases(&self) {
        for (position, slot) in &self.lapsed {
            let is_back =
                matches!(self.state(*slot), MessageState::Available | MessageState::Delayed);
            assert!(is_back && self.position(*slot) == *position, "lapsed_is_back_in_its_queue");
        }
    }

    /// The key that sorts messages oldest first: the time from which the age counts (ignoring queue pauses), then the
    /// queue position.
    pub(crate) fn age_key(&self, slot: Slot) -> (Hlc, Position) {
        (self.enqueued_at(slot).max(self.extras(slot).age_restart), self.queue_position(slot))
    }

    /// Whether the message's age was restarted, so that later messages of the queue may be older.
    pub(crate) fn is_age_restarted(&self, slot: Slot) -> bool {
        self.extras(slot).age_restart != Hlc::ZERO
    }
}
