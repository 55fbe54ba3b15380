//! What only some messages have: a group, the time of the first delivery, a lease that may be settled late.
//!
//! Extras take 56 bytes, allocated for a whole chunk of messages once one of them has any.

use super::messages::{Messages, SlotNo, State};
use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, Position};
use crate::state_machine::{RestoreError, SnapshotReader};
use alloc::vec::Vec;

/// The extras of a queued message; zero means none.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Extras {
    pub(super) group: u64,
    /// For the first message of a ready group: its place among the ready groups.
    pub(super) turn: u64,
    pub(super) first_delivered: Hlc,
    /// The token of its last lease, once that has ended. Changed only by [`Messages::set_lapsed`].
    pub(super) lapsed: LeaseToken,
    /// The token of the lease before the last, which counts again if the last is returned. Since level 8, like the rest.
    pub(super) previous: LeaseToken,
    /// Whether somebody may have seen the last delivery although its receiver has not, so that it cannot be returned.
    pub(super) is_seen: bool,
    /// When its age began anew; see `age`.
    pub(super) reborn: Hlc,
}

impl Extras {
    /// Appends the fields that the level has, for snapshots and digests.
    pub(super) fn write(&self, has_calls: bool, out: &mut Vec<u8>) {
        let Self { group, turn, first_delivered, lapsed, previous, is_seen, reborn } = self;
        encoding::encode_into(&(group, turn, first_delivered, lapsed), out);
        if has_calls {
            encoding::encode_into(&(previous, is_seen, reborn), out);
        }
    }

    pub(super) fn read(
        has_calls: bool,
        reader: &mut SnapshotReader<'_>,
    ) -> Result<Self, RestoreError> {
        let what = "a message's extras";
        let (group, turn, first_delivered, lapsed) = reader.value(what)?;
        let (previous, is_seen, reborn) =
            if has_calls { reader.value(what)? } else { Default::default() };
        Ok(Self { group, turn, first_delivered, lapsed, previous, is_seen, reborn })
    }
}

impl Messages {
    /// Keeps the token of the lapsed lease, if any, as that of the lease before a new one.
    #[inline]
    pub(super) fn begin_lease(&mut self, number: SlotNo) {
        if self.extras.find(number).is_some() {
            self.change_extras(number, |it| (it.previous, it.is_seen) = (it.lapsed, false));
        }
    }

    /// Forgets the leases and the age of a message that moves to another queue.
    pub(super) fn forget_queue(&mut self, number: SlotNo) {
        self.set_lapsed(number, LeaseToken::ZERO);
        self.change_extras(number, |extras| {
            (extras.previous, extras.is_seen, extras.reborn) = Default::default();
        });
    }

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
