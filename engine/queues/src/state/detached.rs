//! Purged messages that are not freed yet: a queue unlinks millions in one step, and later turns of the event loop free
//! them.
//!
//! *Detached* messages are invisible to replies, snapshots and digests, but still occupy their slots, lease records and
//! table entries. So members may free them at different times, and no cluster level or format depends on them. Code
//! that finds a slot through a table must check `State::is_detached`. A detached message keeps the id of its queue,
//! which stays as a tombstone if need be. Next: `verbs::purge`.

use crate::store::message::{NO_SLOT, QueuedMessage, Slot};
use crate::store::messages::Messages;

/// The purged but not yet freed messages of all queues, linked as they were in their queues.
#[derive(Debug)]
pub(crate) struct DetachedMessages {
    first: Slot,
    last: Slot,
    /// The number of detached messages whose ids are outside the dedup window.
    pub(crate) unremembered: u64,
    /// Whether there may be dead letters among the detached messages, which hold references to queues.
    pub(crate) has_dead_letters: bool,
}

impl Default for DetachedMessages {
    fn default() -> Self {
        Self { first: NO_SLOT, last: NO_SLOT, unremembered: 0, has_dead_letters: false }
    }
}

impl DetachedMessages {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.first == NO_SLOT
    }

    pub(crate) fn first(&self) -> Option<Slot> {
        (!self.is_empty()).then_some(self.first)
    }

    /// Appends the linked messages from `first` to `last`.
    pub(crate) fn append(&mut self, messages: &mut Messages, first: Slot, last: Slot) {
        (messages[first].previous, messages[last].next) = (self.last, NO_SLOT);
        match core::mem::replace(&mut self.last, last) {
            NO_SLOT => self.first = first,
            before => messages[before].next = first,
        }
    }

    /// Unlinks a removed message; `message` is a copy of its record from before the removal.
    pub(crate) fn unlink(&mut self, messages: &mut Messages, message: &QueuedMessage) {
        match message.previous {
            NO_SLOT => self.first = message.next,
            previous => messages[previous].next = message.next,
        }
        match message.next {
            NO_SLOT => self.last = message.previous,
            next => messages[next].previous = message.previous,
        }
        self.unremembered -= u64::from(!message.is_in_dedup_window());
        self.has_dead_letters &= !self.is_empty();
    }

    pub(crate) fn iter(&self, messages: &Messages) -> impl Iterator<Item = Slot> {
        core::iter::successors(self.first(), |slot| {
            Some(messages[*slot].next).filter(|next| *next != NO_SLOT)
        })
    }

    pub(crate) fn check_invariants(&self, messages: &Messages) {
        let (mut before, mut unremembered) = (NO_SLOT, 0);
        for slot in self.iter(messages) {
            let message = &messages[slot];
            assert!(message.previous == before, "list_links_agree");
            assert!(
                !message.is_dead_letter() || self.has_dead_letters,
                "dead_letters_are_expected"
            );
            unremembered += u64::from(!message.is_in_dedup_window());
            before = slot;
        }
        assert!(before == self.last, "list_links_agree");
        assert!(unremembered == self.unremembered, "counts_agree");
    }
}
