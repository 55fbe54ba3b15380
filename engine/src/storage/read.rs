//! Reading entries back: one read for a run of entries, every byte of it verified.
//!
//! Owns the plan from the moment the job goes out until its bytes come back. Never trusts the disk.
//! Next: `archive`, which finds the slots.

use super::disk::{DiskOp, FileName};
use super::error::StorageError;
use super::log::Slot;
use crate::ids::LogIndex;
use crate::limits::bounds::READ_GAP_BYTES_MAX;
use crate::record::{ChecksumSeed, Record};
use alloc::vec::Vec;
use bytes::Bytes;

/// Whether a read that ends at offset `end` can go on to `slot`. An archived entry may lie before its predecessor.
pub(super) fn is_within_reach(end: u64, slot: Slot) -> bool {
    slot.offset().checked_sub(end).is_some_and(|gap| !READ_GAP_BYTES_MAX.is_exceeded_by(gap))
}

/// The entries that a read job fetches, and their locations.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadPlan {
    first: LogIndex,
    slots: Vec<Slot>,
}

impl ReadPlan {
    /// A plan for the entries from `first` on that lie in `slots`: at least one, and as many as one read can fetch.
    pub(super) fn of(
        first: LogIndex,
        mut slots: impl Iterator<Item = Slot>,
        bytes_max: usize,
    ) -> Option<Self> {
        let mut plan = Self { first, slots: Vec::from([slots.next()?]) };
        while slots.next().is_some_and(|slot| plan.extend(slot, bytes_max)) {}
        Some(plan)
    }

    fn last_slot(&self) -> Slot {
        *self.slots.last().expect("a plan begins with an entry")
    }

    /// Adds the next entry, unless it lies elsewhere or makes the read too long.
    fn extend(&mut self, slot: Slot, bytes_max: usize) -> bool {
        let last = self.last_slot();
        let fits = slot.segment() == last.segment()
            && is_within_reach(last.end(), slot)
            && slot.end() - self.slots[0].offset() <= bytes_max as u64;
        if fits {
            self.slots.push(slot);
        }
        fits
    }

    pub(crate) fn op(&self) -> DiskOp {
        let offset = self.slots[0].offset();
        let len = usize::try_from(self.last_slot().end() - offset).expect("bounded by a segment");
        DiskOp::Read { file: self.file(), offset, len }
    }

    /// Which file the entries are in.
    #[must_use]
    pub fn file(&self) -> FileName {
        FileName::Segment(self.slots[0].segment())
    }

    /// The first index asked for.
    #[must_use]
    pub fn first(&self) -> LogIndex {
        self.first
    }

    /// The slot of an entry, if the plan includes it.
    pub(super) fn slot(&self, index: LogIndex) -> Option<Slot> {
        let at = index.0.checked_sub(self.first.0)?;
        self.slots.get(usize::try_from(at).ok()?).copied()
    }

    /// Bytes of the records.
    pub(super) fn record_bytes(&self) -> u64 {
        self.slots.iter().map(|slot| slot.len() as u64).sum()
    }

    /// The end of the plan's first half, rounded down, for a retry after a failed read. `None` for a single entry.
    pub(crate) fn half(&self) -> Option<LogIndex> {
        let entries = self.slots.len() as u64 / 2;
        (entries > 0).then_some(LogIndex(self.first.0 + entries))
    }

    /// The index after the last that is asked for.
    #[must_use]
    pub fn end(&self) -> LogIndex {
        LogIndex(self.first.0 + self.slots.len() as u64)
    }

    /// The records in the job's result, in order, sharing its memory.
    ///
    /// # Errors
    /// [`StorageError::Unreadable`] if the bytes are not those records.
    pub fn decode(&self, seed: ChecksumSeed, reads: &[Bytes]) -> Result<Vec<Record>, StorageError> {
        let (records, unreadable) = self.decode_whole(seed, reads, |_| false);
        match unreadable.and_then(|index| Some((index, self.slot(index)?.offset()))) {
            Some((index, offset)) => {
                Err(StorageError::Unreadable { index, file: self.file(), offset })
            }
            None => Ok(records),
        }
    }

    /// Like [`decode`](Self::decode), but stops at the first record that is damaged, or that `is_outdated` recognises
    /// as stale data from an earlier write. Returns the records before it, and its index.
    #[must_use]
    pub fn decode_whole(
        &self,
        seed: ChecksumSeed,
        reads: &[Bytes],
        is_outdated: impl Fn(&Record) -> bool,
    ) -> (Vec<Record>, Option<LogIndex>) {
        let start = self.slots[0].offset();
        let read = reads.first().cloned().unwrap_or_default();
        let mut records = Vec::with_capacity(self.slots.len());
        let mut index = self.first;
        for slot in &self.slots {
            match record_at(seed, &read, start, index, *slot) {
                Some(record) if !is_outdated(&record) => records.push(record),
                Some(_) | None => return (records, Some(index)),
            }
            index = index.next();
        }
        (records, None)
    }
}

/// The record of entry `index` in `slot`, if it is intact. `read` holds the segment's bytes from offset `start` on.
pub(super) fn record_at(
    seed: ChecksumSeed,
    read: &Bytes,
    start: u64,
    index: LogIndex,
    slot: Slot,
) -> Option<Record> {
    let from = usize::try_from(slot.offset() - start).expect("bounded by a segment");
    if read.len() < from + slot.len() {
        return None;
    }
    let mut rest = read.slice(from..from + slot.len());
    let record = Record::take(seed, &mut rest).ok()?;
    (record.index() == index && rest.is_empty()).then_some(record)
}
