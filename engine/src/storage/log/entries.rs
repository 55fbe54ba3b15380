//! Where each entry of the log lies on disk: twelve bytes an entry.
//!
//! Owns the map from index to slot, truncated and appended to exactly as the log is. Never knows an entry's contents.
//! Next: `log`, which holds the map.

use crate::ids::LogIndex;
use alloc::collections::VecDeque;

/// Where one record's bytes are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Slot {
    segment: u32,
    offset: u32,
    len: u32,
}

impl Slot {
    pub(crate) fn new(segment: u64, offset: u64, len: usize) -> Self {
        Self {
            segment: u32::try_from(segment).expect("2^32 segments of 64 MiB are never written"),
            offset: u32::try_from(offset).expect("a segment is shorter than 4 GiB"),
            len: u32::try_from(len).expect("a record is shorter than 4 GiB"),
        }
    }

    pub(crate) fn segment(self) -> u64 {
        u64::from(self.segment)
    }

    pub(crate) fn offset(self) -> u64 {
        u64::from(self.offset)
    }

    pub(crate) fn len(self) -> usize {
        self.len as usize
    }

    pub(crate) fn end(self) -> u64 {
        self.offset() + u64::from(self.len)
    }

    /// Marks a missing entry. No real record has length 0.
    const HOLE: Self = Self { segment: 0, offset: 0, len: 0 };

    fn is_hole(self) -> bool {
        self.len == 0
    }
}

/// The slots of consecutive entries from `first` on. A missing entry leaves a hole.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Entries {
    first: LogIndex,
    slots: VecDeque<Slot>,
    /// Bytes of their records.
    bytes: u64,
}

impl Entries {
    /// An empty log that begins at `first`.
    pub(crate) fn beginning_at(first: LogIndex) -> Self {
        Self { first, slots: VecDeque::new(), bytes: 0 }
    }

    /// The index at which the log begins.
    pub(crate) fn first(&self) -> LogIndex {
        self.first
    }

    /// The index after the last.
    pub(crate) fn end(&self) -> LogIndex {
        LogIndex(self.first.0 + self.slots.len() as u64)
    }

    /// Bytes of the records.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn at(&self, index: LogIndex) -> Option<usize> {
        usize::try_from(index.0.checked_sub(self.first.0)?).ok()
    }

    pub(crate) fn slot(&self, index: LogIndex) -> Option<Slot> {
        self.slots.get(self.at(index)?).copied().filter(|slot| !slot.is_hole())
    }

    /// Makes a hole where an entry was.
    pub(crate) fn make_hole(&mut self, index: LogIndex) {
        let at = self.at(index).expect("it is not before the first");
        let lost = core::mem::replace(&mut self.slots[at], Slot::HOLE);
        self.bytes -= lost.len() as u64;
    }

    /// The indices of the holes, in order.
    pub(crate) fn holes(&self) -> impl Iterator<Item = LogIndex> + '_ {
        let indexed = (self.first.0..).map(LogIndex).zip(&self.slots);
        indexed.filter(|(_, slot)| slot.is_hole()).map(|(index, _)| index)
    }

    /// Appends holes until the log reaches `end`, exclusive.
    pub(crate) fn append_holes(&mut self, end: LogIndex) {
        while self.end() < end {
            self.slots.push_back(Slot::HOLE);
        }
    }

    /// Fills the hole at `index`. Returns false if there is none.
    pub(crate) fn fill(&mut self, index: LogIndex, slot: Slot) -> bool {
        let hole = self.at(index).and_then(|at| self.slots.get_mut(at));
        let Some(hole) = hole.filter(|hole| hole.is_hole()) else { return false };
        *hole = slot;
        self.bytes += slot.len() as u64;
        true
    }

    /// The first hole from `index` on.
    pub(crate) fn first_hole(&self, index: LogIndex) -> Option<LogIndex> {
        let first = index.max(self.first);
        (first.0..self.end().0).map(LogIndex).find(|index| self.slot(*index).is_none())
    }

    /// Forgets the entries from `index` on.
    pub(crate) fn truncate(&mut self, index: LogIndex) {
        let kept = index.0.saturating_sub(self.first.0);
        let kept = usize::try_from(kept).unwrap_or(usize::MAX);
        if kept >= self.slots.len() {
            return;
        }
        let gone = self.slots.drain(kept..);
        self.bytes -= gone.map(|slot| slot.len() as u64).sum::<u64>();
    }

    /// Forgets the entries before `first`, which is at most one more than the last.
    pub(super) fn forget_before(&mut self, first: LogIndex) {
        assert!(first <= self.end());
        let gone = first.0.saturating_sub(self.first.0);
        let gone =
            self.slots.drain(..usize::try_from(gone).expect("bounded by the number of slots"));
        self.bytes -= gone.map(|slot| slot.len() as u64).sum::<u64>();
        self.first = self.first.max(first);
    }

    /// Like `forget_before`, but a `first` outside the log leaves an empty log that begins there.
    pub(crate) fn forget_until(&mut self, first: LogIndex) {
        if (self.first..=self.end()).contains(&first) {
            self.forget_before(first);
        } else {
            *self = Self::beginning_at(first);
        }
    }

    /// Truncates the log at `index` and appends the entry. `index` is in the log or directly after it.
    #[inline]
    pub(crate) fn put(&mut self, index: LogIndex, slot: Slot) {
        assert!(index >= self.first);
        assert!(index <= self.end());
        self.truncate(index);
        self.slots.push_back(slot);
        self.bytes += slot.len() as u64;
    }

    /// The slots in order, without the holes.
    pub(crate) fn slots(&self) -> impl DoubleEndedIterator<Item = Slot> + '_ {
        self.slots.iter().copied().filter(|slot| !slot.is_hole())
    }
}
