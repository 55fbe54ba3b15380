//! The messages as a snapshot reads them: now, or as they were when it began.
//!
//! Next: `slab` for how the old state is kept, `snapshot` for the reader.

use super::{At, Entry, Extras, Key, Messages, Receipt, SlotNo, State, Wait};
use crate::ids::Position;
use crate::queue::slab::{CHUNK_LEN, chunk_of};
use core::ops::Range;

/// What the columns hold about a message, without what only dead letters and moved bodies have.
pub(in crate::queue) struct Row<'a> {
    pub(in crate::queue) number: SlotNo,
    pub(in crate::queue) key: Key,
    pub(in crate::queue) receipt: Receipt,
    /// `None` if the message is gone.
    pub(in crate::queue) wait: Option<&'a Wait>,
    pub(in crate::queue) extras: Option<&'a Extras>,
}

impl Messages {
    /// Preserves the current state for reads with [`At::Freeze`].
    pub(in crate::queue) fn freeze(&mut self) {
        self.is_frozen = true;
        self.known.freeze();
        self.waits.freeze();
        self.letters.freeze();
        self.entries.freeze();
        self.moved.freeze();
        self.extras.freeze();
    }

    /// Frees up to `budget` chunks of the frozen state. Returns whether all are freed.
    pub(in crate::queue) fn thaw(&mut self, budget: &mut usize) -> bool {
        self.is_frozen = false;
        let (known, waits) = (self.known.thaw(budget), self.waits.thaw(budget));
        let (entries, letters) = (self.entries.thaw(budget), self.letters.thaw(budget));
        let (moved, extras) = (self.moved.thaw(budget), self.extras.thaw(budget));
        known && waits && entries && letters && moved && extras
    }

    /// A message that is in a queue.
    pub(in crate::queue) fn wait_at(&self, at: At, number: SlotNo) -> Option<&Wait> {
        self.waits.at(at, number).filter(|wait| wait.state() != State::Gone)
    }

    /// The log position at which a message was sent.
    pub(in crate::queue) fn position_at(&self, at: At, number: SlotNo) -> Position {
        let known = self.known.at(at, number).expect("the number was in use");
        self.entry_at(at, known.entry).position(known.offset)
    }

    /// The position of a queued message's body, if it was relocated.
    pub(in crate::queue) fn moved_to_at(&self, at: At, number: SlotNo) -> Option<Position> {
        self.waits.at(at, number).filter(|wait| wait.is_moved())?;
        let moved = self.moved.at(at, number).expect("a moved body has a position");
        Some(self.entry_at(at, moved.entry).position(moved.offset))
    }

    /// The messages with these numbers, as far as they share the first one's chunk. Chunks are looked up once, and
    /// entries once for all their neighbouring messages.
    #[inline]
    pub(in crate::queue) fn rows(
        &self,
        at: At,
        numbers: Range<SlotNo>,
    ) -> impl Iterator<Item = Row<'_>> {
        let (chunk, first) = (chunk_of(numbers.start), numbers.start as usize % CHUNK_LEN);
        let known = self.known.chunk_at(at, chunk).expect("the number was in use");
        let (waits, extras) = (self.waits.chunk_at(at, chunk), self.extras.chunk_at(at, chunk));
        let mut entry_number = known[first].entry;
        let mut entry = self.entry_at(at, entry_number);
        numbers.zip(first..CHUNK_LEN).map(move |(number, place)| {
            let known = &known[place];
            if known.entry != entry_number {
                (entry_number, entry) = (known.entry, self.entry_at(at, known.entry));
            }
            Row {
                number,
                key: known.key,
                receipt: self.receipt_of(known, entry),
                wait: waits.map(|waits| &waits[place]).filter(|wait| wait.state() != State::Gone),
                extras: extras.map(|extras| &extras[place]).filter(|it| **it != Extras::default()),
            }
        })
    }

    fn entry_at(&self, at: At, entry: u32) -> &Entry {
        self.entries.at(at, entry).expect("the entry was in use")
    }
}
