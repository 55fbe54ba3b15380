//! What only some messages have: a group, the time of the first delivery, a lease that may be settled late.
//!
//! Extras take 32 bytes, allocated for a whole chunk of messages once one of them has any.

use super::messages::{Messages, SlotNo, State};
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, Position};
use bincode::{Decode, Encode};

/// The extras of a queued message; zero means none. Part of the snapshot format.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
pub(super) struct Extras {
    pub(super) group: u64,
    /// For the first message of a ready group: its place among the ready groups.
    pub(super) turn: u64,
    pub(super) first_delivered: Hlc,
    /// The token of its last lease, once that has ended. Changed only by [`Messages::set_lapsed`].
    pub(super) lapsed: LeaseToken,
}

impl Messages {
    pub(super) fn extras(&self, number: SlotNo) -> Extras {
        self.extras.find(number).copied().unwrap_or_default()
    }

    pub(super) fn change_extras(&mut self, number: SlotNo, change: impl FnOnce(&mut Extras)) {
        let mut extras = self.extras(number);
        change(&mut extras);
        if extras != self.extras(number) {
            self.extras.put(number, extras);
        }
    }

    /// Sets the token under which a message may be settled late; zero for none.
    #[inline]
    pub(super) fn set_lapsed(&mut self, number: SlotNo, token: LeaseToken) {
        if token != self.extras.find(number).map_or(LeaseToken::ZERO, |extras| extras.lapsed) {
            self.change_lapsed(number, token);
        }
    }

    fn change_lapsed(&mut self, number: SlotNo, token: LeaseToken) {
        self.change_extras(number, |extras| extras.lapsed = token);
        match token {
            LeaseToken::ZERO => self.lapsed.remove(&self.position(number)),
            _ => self.lapsed.insert(self.position(number), number),
        };
    }

    /// The message at this position, if its last lease has ended and may be settled late.
    pub(super) fn find_lapsed(&self, position: Position) -> Option<SlotNo> {
        self.lapsed.get(&position).copied()
    }

    #[inline(never)]
    pub(super) fn clear_extras(&mut self, number: SlotNo) {
        self.set_lapsed(number, LeaseToken::ZERO);
        self.change_extras(number, |extras| *extras = Extras::default());
    }

    pub(super) fn check_lapsed(&self) {
        for (position, number) in &self.lapsed {
            let is_back = matches!(self.state(*number), State::Available | State::Delayed);
            assert!(is_back && self.position(*number) == *position, "lapsed_is_back_in_its_queue");
        }
    }
}
