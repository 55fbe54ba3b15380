//! A queue's indexes of the messages that have a priority or a time to live, and the count of what its messages weigh
//! beyond the usual. Next: `verbs::retention` for the end of a time to live.

use super::volume::Volume;
use crate::store::extension::Pending;
use crate::store::garbage::Garbage;
use crate::store::message::{MessageState, Slot};
use crate::store::messages::Messages;
use alloc::collections::BTreeMap;
use core::cmp::Reverse;
use engine::hlc::Hlc;
use engine::ids::Position;

#[derive(Clone, PartialEq, Default, Debug)]
pub(crate) struct UrgencyIndex {
    /// The available messages with a priority and no tenant, in the order of their delivery. Empty in a grouped queue.
    by_priority: BTreeMap<(Reverse<u8>, Position), Slot>,
    /// The available and delayed messages with a time to live, by its end and their place. Empty in a reorder buffer.
    by_expiry: BTreeMap<(Hlc, Position), Slot>,
    /// Items of `by_expiry` that were set aside when they came due while their expiry was suspended. Members differ in
    /// which of the two maps has such an item.
    suspended: BTreeMap<(Hlc, Position), Slot>,
    /// The sum of [`Messages::extension_bytes`].
    pub(crate) extension_bytes: u64,
    /// The number of messages with a time to live, leased ones included.
    with_ttl: u64,
    /// The number of messages that wait for room in the queue for dead letters or expired messages.
    pub(crate) outgoing: u64,
    pub(crate) jobs: u64,
    /// The snoozed messages that look as if they waited for their producer's date, since no delivery of theirs counts.
    pub(super) snoozed: Volume,
}

/// Which of the two indexes a queue keeps.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeptIndexes {
    pub(super) priority: bool,
    pub(super) expiry: bool,
}

fn has_ttl(messages: &Messages, slot: Slot) -> u64 {
    messages.urgency(slot).map_or(0, |urgency| u64::from(urgency.expiry().is_some()))
}

fn set_member<K: Ord>(index: &mut BTreeMap<K, Slot>, key: K, slot: Slot, is_member: bool) {
    match is_member {
        true => index.insert(key, slot),
        false => index.remove(&key),
    };
}

impl UrgencyIndex {
    #[inline]
    pub(crate) fn first_by_priority(&self) -> Option<Slot> {
        self.by_priority.first_key_value().map(|(_, slot)| *slot)
    }

    #[inline]
    pub(crate) fn first_to_expire(&self, with_suspended: bool) -> Option<((Hlc, Position), Slot)> {
        let suspended = self.suspended.first_key_value().filter(|_| with_suspended);
        self.by_expiry
            .first_key_value()
            .into_iter()
            .chain(suspended)
            .min()
            .map(|(end, slot)| (*end, *slot))
    }

    pub(crate) fn suspend_first(&mut self) {
        self.suspended.extend(self.by_expiry.pop_first());
    }

    pub(crate) fn resume_all(&mut self) {
        self.by_expiry.append(&mut self.suspended);
    }

    pub(super) fn without_suspension(&self) -> Self {
        let mut all = self.clone();
        all.resume_all();
        all
    }

    #[inline]
    pub(crate) fn has_expiring(&self) -> bool {
        !self.by_expiry.is_empty() || !self.suspended.is_empty()
    }

    pub(crate) fn has_ttl(&self) -> bool {
        self.with_ttl > 0
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.by_priority);
        garbage.add(self.by_expiry);
        garbage.add(self.suspended);
    }

    pub(super) fn insert(&mut self, kept: KeptIndexes, messages: &Messages, slot: Slot) {
        self.extension_bytes += messages.extension_bytes(slot);
        self.with_ttl += has_ttl(messages, slot);
        self.outgoing += is_outgoing(messages, slot);
        self.jobs += u64::from(messages.job(slot).is_some());
        if is_snoozed_unseen(messages, slot) {
            self.snoozed.add(messages[slot].len);
        }
        self.update(kept, messages, slot, messages[slot].state());
    }

    pub(super) fn remove(&mut self, kept: KeptIndexes, messages: &Messages, slot: Slot) {
        self.extension_bytes -= messages.extension_bytes(slot);
        self.with_ttl -= has_ttl(messages, slot);
        self.outgoing -= is_outgoing(messages, slot);
        self.jobs -= u64::from(messages.job(slot).is_some());
        if is_snoozed_unseen(messages, slot) {
            self.snoozed.subtract(messages[slot].len);
        }
        self.update(kept, messages, slot, MessageState::Gone);
    }

    pub(super) fn update(
        &mut self,
        kept: KeptIndexes,
        messages: &Messages,
        slot: Slot,
        state: MessageState,
    ) {
        let Some(urgency) = messages.urgency(slot) else { return };
        let (place, is_available) =
            (messages.queue_position(slot), state == MessageState::Available);
        if urgency.priority > 0 && kept.priority && messages.tenant(slot).is_none() {
            set_member(
                &mut self.by_priority,
                (Reverse(urgency.priority), place),
                slot,
                is_available,
            );
        }
        if let Some(end) = urgency.expiry().filter(|_| kept.expiry) {
            let waits = is_available || state == MessageState::Delayed;
            self.suspended.remove(&(end, place));
            set_member(&mut self.by_expiry, (end, place), slot, waits);
        }
    }
}

fn is_outgoing(messages: &Messages, slot: Slot) -> u64 {
    matches!(messages.pending(slot), Some(Pending::DeadLetter(..))).into()
}

fn is_snoozed_unseen(messages: &Messages, slot: Slot) -> bool {
    messages.pending(slot) == Some(&Pending::Snooze) && messages.is_scheduled(slot, &messages[slot])
}
