//! A queue's indexes of the messages that have a priority or a time to live, and the count of what its messages weigh
//! beyond the usual. Next: `verbs::retention` for the end of a time to live.

use super::{Queue, QueueKind};
use crate::hlc::Hlc;
use crate::ids::Position;
use crate::queue::store::garbage::Garbage;
use crate::queue::store::message::{MessageState, Slot};
use crate::queue::store::messages::Messages;
use alloc::collections::BTreeMap;
use core::cmp::Reverse;

#[derive(PartialEq, Default, Debug)]
pub(crate) struct UrgencyIndex {
    /// The available messages with a priority, in the order of their delivery. Empty in a grouped queue.
    by_priority: BTreeMap<(Reverse<u8>, Position), Slot>,
    /// The available and delayed messages with a time to live, by its end and their place. Empty in a reorder buffer.
    by_expiry: BTreeMap<(Hlc, Position), Slot>,
    /// The sum of [`Messages::extension_bytes`].
    pub(crate) extension_bytes: u64,
    /// The number of messages with a time to live, leased ones included.
    with_ttl: u64,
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
    pub(crate) fn first_to_expire(&self) -> Option<((Hlc, Position), Slot)> {
        self.by_expiry.first_key_value().map(|(end, slot)| (*end, *slot))
    }

    #[inline]
    pub(crate) fn has_expiring(&self) -> bool {
        !self.by_expiry.is_empty()
    }

    pub(crate) fn has_ttl(&self) -> bool {
        self.with_ttl > 0
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.by_priority);
        garbage.add(self.by_expiry);
    }

    fn update(
        &mut self,
        (kind, is_grouped): (QueueKind, bool),
        messages: &Messages,
        slot: Slot,
        state: MessageState,
    ) {
        let Some(urgency) = messages.urgency(slot) else { return };
        let (place, is_available) =
            (messages.queue_position(slot), state == MessageState::Available);
        if urgency.priority > 0 && kind == QueueKind::Ordinary && !is_grouped {
            set_member(
                &mut self.by_priority,
                (Reverse(urgency.priority), place),
                slot,
                is_available,
            );
        }
        if let Some(end) = urgency.expiry().filter(|_| kind != QueueKind::ReorderBuffer) {
            let waits = is_available || state == MessageState::Delayed;
            set_member(&mut self.by_expiry, (end, place), slot, waits);
        }
    }
}

impl Queue {
    /// Indexes a message that has just entered this queue.
    #[inline(never)]
    pub(crate) fn index_extension(&mut self, messages: &Messages, slot: Slot) {
        self.urgency.extension_bytes += messages.extension_bytes(slot);
        self.urgency.with_ttl += has_ttl(messages, slot);
        self.reindex_urgency(messages, slot);
    }

    /// Updates the indexes after a message has changed its state.
    #[inline(never)]
    pub(crate) fn reindex_urgency(&mut self, messages: &Messages, slot: Slot) {
        self.urgency.update(
            (self.kind, self.groups.is_some()),
            messages,
            slot,
            messages[slot].state(),
        );
    }

    /// Removes a message from the indexes, before it leaves this queue or its urgency changes.
    #[inline(never)]
    pub(crate) fn unindex_extension(&mut self, messages: &Messages, slot: Slot) {
        self.urgency.extension_bytes -= messages.extension_bytes(slot);
        self.urgency.with_ttl -= has_ttl(messages, slot);
        self.urgency.update((self.kind, self.groups.is_some()), messages, slot, MessageState::Gone);
    }

    pub(crate) fn check_urgency_index(&self, messages: &Messages) {
        let mut rebuilt = UrgencyIndex::default();
        for slot in self.messages_after(messages, None).filter(|it| messages.may_be_extended(*it)) {
            rebuilt.extension_bytes += messages.extension_bytes(slot);
            rebuilt.with_ttl += has_ttl(messages, slot);
            rebuilt.update(
                (self.kind, self.groups.is_some()),
                messages,
                slot,
                messages[slot].state(),
            );
        }
        assert!(rebuilt == self.urgency, "priorities_and_expiries_are_indexed");
    }
}
