//! A cursor that moves along a queue's list over the messages of one kind, such as the available ones.
//!
//! Owns where each run of such messages begins, so that it jumps over a million others instead of walking. In a queue
//! without delays and groups there is one run, and the map stays empty. Next: `line`, which has two cursors.

use super::garbage::Garbage;
use super::messages::{Messages, NO_SLOT, SlotNo};
use crate::ids::Position;
use alloc::collections::BTreeMap;
use core::marker::PhantomData;
use core::ops::Bound;

/// The messages at which a cursor stops.
pub(super) trait Kind {
    fn has(messages: &Messages, number: SlotNo) -> bool;
}

#[derive(Debug)]
pub(super) struct Cursor<K> {
    at: SlotNo,
    /// Messages of the kind after the cursor, by their places: at least each whose predecessor is of another kind.
    starts: BTreeMap<Position, SlotNo>,
    kind: PhantomData<K>,
}

impl<K> Default for Cursor<K> {
    fn default() -> Self {
        Self { at: NO_SLOT, starts: BTreeMap::new(), kind: PhantomData }
    }
}

impl<K: Kind> Cursor<K> {
    #[inline]
    pub(super) fn at(&self) -> Option<SlotNo> {
        (self.at != NO_SLOT).then_some(self.at)
    }

    /// Whether the cursor has yet to come to this place.
    pub(super) fn is_before(&self, messages: &Messages, place: Position) -> bool {
        self.at().is_some_and(|at| messages.place(at) < place)
    }

    /// The first run that begins after `place`.
    pub(super) fn start_after(&self, messages: &Messages, place: Position) -> Option<SlotNo> {
        let mut later = self.starts.range((Bound::Excluded(place), Bound::Unbounded));
        let at = self.at().filter(|at| messages.place(*at) > place);
        at.or_else(|| later.next().map(|(_, number)| *number))
    }

    /// A message after the cursor is now of the kind; without a cursor, the last message.
    #[inline]
    pub(super) fn on_enter(&mut self, messages: &Messages, number: SlotNo) {
        if self.at == NO_SLOT {
            self.at = number;
        } else if !K::has(messages, messages[number].previous) {
            self.add_start(messages, number);
        }
    }

    #[inline(never)]
    fn add_start(&mut self, messages: &Messages, number: SlotNo) {
        self.starts.insert(messages.place(number), number);
    }

    /// A message is about to be of another kind, or to leave the list.
    #[inline]
    pub(super) fn on_leave(&mut self, messages: &Messages, number: SlotNo) {
        let next = Some(messages[number].next).filter(|it| *it != NO_SLOT && K::has(messages, *it));
        if number == self.at && self.starts.is_empty() {
            self.at = next.unwrap_or(NO_SLOT);
        } else {
            self.leave_among_runs(messages, number, next);
        }
    }

    #[inline(never)]
    fn leave_among_runs(&mut self, messages: &Messages, number: SlotNo, next: Option<SlotNo>) {
        if number == self.at {
            let first = self.starts.first_entry();
            let start = first.filter(|first| next.is_none_or(|next| next == *first.get()));
            self.at = start.map(|start| start.remove()).or(next).unwrap_or(NO_SLOT);
        } else if self.is_before(messages, messages.place(number)) {
            self.starts.remove(&messages.place(number));
            next.into_iter().for_each(|next| self.add_start(messages, next));
        }
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.starts);
    }

    /// Checks the cursor against `list`, all messages of its queue.
    pub(super) fn check(&self, messages: &Messages, list: impl Iterator<Item = SlotNo>) {
        let mut starts = self.starts.values().peekable();
        let mut from_here = list.skip_while(|number| *number != self.at);
        let is_placed = from_here.next().is_some_and(|at| K::has(messages, at));
        assert!(is_placed || self.at == NO_SLOT, "cursor_at_an_available_message");
        for number in from_here.filter(|number| K::has(messages, *number)) {
            let is_start = starts.next_if_eq(&&number).is_some();
            assert!(is_start || K::has(messages, messages[number].previous), "runs_are_known");
        }
        assert!(starts.next().is_none(), "runs_are_known");
    }
}
