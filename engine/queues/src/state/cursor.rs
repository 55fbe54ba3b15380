//! A cursor that moves along a queue's list over the messages of one kind, such as the available ones.
//!
//! It records where each run of consecutive matching messages begins, so that it skips any number of other messages in
//! one step. In a queue without delays and groups there is one run, and the map stays empty.
//! Next: `queue`, which has two cursors.

use crate::store::garbage::Garbage;
use crate::store::message::{NO_SLOT, Slot};
use crate::store::messages::Messages;
use alloc::collections::BTreeMap;
use core::marker::PhantomData;
use core::ops::Bound;
use engine::ids::Position;

/// The predicate that selects the messages at which a cursor stops.
pub(crate) trait MessageFilter {
    fn has(messages: &Messages, slot: Slot) -> bool;
}

#[derive(Debug)]
pub(crate) struct Cursor<K> {
    at: Slot,
    /// The first message of each run of matching messages after the cursor, by queue position. May also contain other
    /// matching messages.
    starts: BTreeMap<Position, Slot>,
    kind: PhantomData<K>,
}

impl<K> Default for Cursor<K> {
    fn default() -> Self {
        Self { at: NO_SLOT, starts: BTreeMap::new(), kind: PhantomData }
    }
}

impl<K: MessageFilter> Cursor<K> {
    #[inline]
    pub(crate) fn current_slot(&self) -> Option<Slot> {
        (self.at != NO_SLOT).then_some(self.at)
    }

    /// Whether the cursor points to a message before the queue position `place`.
    pub(crate) fn is_before(&self, messages: &Messages, place: Position) -> bool {
        self.current_slot().is_some_and(|at| messages.queue_position(at) < place)
    }

    /// The start of the first run of matching messages that begins after the queue position `place`.
    pub(crate) fn next_run_start_after(
        &self,
        messages: &Messages,
        place: Position,
    ) -> Option<Slot> {
        let mut later = self.starts.range((Bound::Excluded(place), Bound::Unbounded));
        let at = self.current_slot().filter(|at| messages.queue_position(*at) > place);
        at.or_else(|| later.next().map(|(_, slot)| *slot))
    }

    /// Updates the cursor for a message that now matches the filter `K`. The message must be after the cursor or, if
    /// the cursor is unset, last in the list.
    #[inline]
    pub(crate) fn on_enter(&mut self, messages: &Messages, slot: Slot) {
        if self.at == NO_SLOT {
            self.at = slot;
        } else if !K::has(messages, messages[slot].previous) {
            self.add_run_start(messages, slot);
        }
    }

    #[inline(never)]
    fn add_run_start(&mut self, messages: &Messages, slot: Slot) {
        self.starts.insert(messages.queue_position(slot), slot);
    }

    /// Updates the cursor for a message that is about to stop matching the filter `K`, or to leave the list.
    #[inline]
    pub(crate) fn on_message_leaving(&mut self, messages: &Messages, slot: Slot) {
        let next = Some(messages[slot].next).filter(|it| *it != NO_SLOT && K::has(messages, *it));
        if slot == self.at && self.starts.is_empty() {
            self.at = next.unwrap_or(NO_SLOT);
        } else {
            self.on_leave_slow_path(messages, slot, next);
        }
    }

    #[inline(never)]
    fn on_leave_slow_path(&mut self, messages: &Messages, slot: Slot, next: Option<Slot>) {
        if slot == self.at {
            let first = self.starts.first_entry();
            let start = first.filter(|first| next.is_none_or(|next| next == *first.get()));
            self.at = start.map(|start| start.remove()).or(next).unwrap_or(NO_SLOT);
        } else if self.is_before(messages, messages.queue_position(slot)) {
            self.starts.remove(&messages.queue_position(slot));
            next.into_iter().for_each(|next| self.add_run_start(messages, next));
        }
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.starts);
    }

    /// Checks the cursor against `list`, all messages of its queue.
    pub(crate) fn check(&self, messages: &Messages, list: impl Iterator<Item = Slot>) {
        let mut starts = self.starts.values().peekable();
        let mut from_here = list.skip_while(|slot| *slot != self.at);
        let is_placed = from_here.next().is_some_and(|at| K::has(messages, at));
        assert!(is_placed || self.at == NO_SLOT, "cursor_at_an_available_message");
        for slot in from_here.filter(|slot| K::has(messages, *slot)) {
            let is_start = starts.next_if_eq(&&slot).is_some();
            assert!(is_start || K::has(messages, messages[slot].previous), "runs_are_known");
        }
        assert!(starts.next().is_none(), "runs_are_known");
    }
}
