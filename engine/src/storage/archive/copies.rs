//! Records that wait to be written again: repairs, and live records that cleaning moves.
//!
//! Owns their queues and their share of each flush. A copy says nothing about where the log ends and replaces no entry.
//! Next: `cleaning` for which records move.

use super::places::Places;
use crate::ids::LogIndex;
use crate::limits::bounds;
use crate::record::Record;
use crate::storage::log::{Entries, Slot};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// Bytes of moved records that a flush carries per byte of new entries: during cleaning, copies make up two thirds of
/// the writes.
pub(super) const MOVED_PER_OWN_BYTE: u64 = 2;

/// A record that is to be written again.
#[derive(Debug)]
pub(crate) struct PendingCopy {
    pub(crate) record: Record,
    /// Its current slot in the archive; `None` for a repair.
    from: Option<Slot>,
}

/// A copy that is being written.
#[derive(Clone, Copy, Debug)]
struct CopyInFlight {
    index: LogIndex,
    from: Option<Slot>,
    to: Slot,
}

/// The copies that are not durable yet.
#[derive(Debug, Default)]
pub(super) struct Copies {
    repairs: VecDeque<Record>,
    moves: VecDeque<(Record, Slot)>,
    moves_bytes: u64,
    /// The copies in the flush under way.
    under_way: Vec<CopyInFlight>,
    /// Cancelled repairs. They are reported together with the written ones.
    forgotten: Vec<LogIndex>,
}

impl Copies {
    pub(super) fn queue_repairs(&mut self, records: Vec<Record>) {
        self.repairs.extend(records);
    }

    pub(super) fn queue_move(&mut self, record: Record, from: Slot) {
        self.moves_bytes += from.len() as u64;
        self.moves.push_back((record, from));
    }

    /// Bytes of the queued moves.
    pub(super) fn moves_bytes(&self) -> u64 {
        self.moves_bytes
    }

    fn next(&mut self) -> Option<PendingCopy> {
        if let Some(record) = self.repairs.pop_front() {
            return Some(PendingCopy { record, from: None });
        }
        let (record, from) = self.moves.pop_front()?;
        self.moves_bytes -= record.bytes().len() as u64;
        Some(PendingCopy { record, from: Some(from) })
    }

    pub(super) fn peek(&self) -> Option<(&Record, Option<Slot>)> {
        let repair = self.repairs.front().map(|record| (record, None));
        repair.or_else(|| self.moves.front().map(|(record, from)| (record, Some(*from))))
    }

    /// Cancels the repairs of entries that are no longer needed.
    pub(super) fn forget_repairs(&mut self, is_gone: impl Fn(LogIndex) -> bool) {
        self.repairs.retain(|record| {
            let stays = !is_gone(record.index());
            if !stays {
                self.forgotten.push(record.index());
            }
            stays
        });
        let is_gone = |copy: &mut CopyInFlight| copy.from.is_none() && is_gone(copy.index);
        let gone = self.under_way.extract_if(.., is_gone);
        self.forgotten.extend(gone.map(|copy| copy.index));
    }

    /// Dequeues the copies for a flush that has `records_bytes` of new entries and `room` for more.
    #[inline(never)]
    pub(super) fn dequeue(
        &mut self,
        places: &Places,
        records_bytes: u64,
        room: u64,
    ) -> Vec<PendingCopy> {
        let mut copies = Vec::new();
        let mut bytes = 0;
        while let Some((record, from)) = self.peek() {
            let (ration, share) = match from {
                Some(_) => (bounds::MOVED_BYTES_PER_FLUSH, MOVED_PER_OWN_BYTE * records_bytes),
                None => (bounds::REPAIRED_BYTES_PER_FLUSH, records_bytes),
            };
            let with_this = bytes + record.bytes().len() as u64;
            let is_first = bytes == 0 && (records_bytes == 0 || with_this <= room);
            if !is_first
                && (with_this > room || (with_this > share && ration.is_exceeded_by(with_this)))
            {
                break;
            }
            let is_wanted = from.is_none() || places.slot(record.index()) == from;
            let copy = self.next().expect("peek returned a copy");
            if is_wanted {
                bytes = with_this;
                copies.push(copy);
            }
        }
        copies
    }

    /// Notes the slot that `write` gives to a copy.
    pub(super) fn begin(&mut self, copy: PendingCopy, write: impl FnOnce(Record) -> Slot) {
        let PendingCopy { record, from } = copy;
        self.under_way.push(CopyInFlight { index: record.index(), from, to: write(record) });
    }

    /// Puts the copies under way into the archive, now that they are durable. Returns the finished and cancelled
    /// repairs.
    pub(super) fn take_copied(&mut self, places: &mut Places, entries: &Entries) -> Vec<LogIndex> {
        let mut archived = core::mem::take(&mut self.forgotten);
        for copy in core::mem::take(&mut self.under_way) {
            match copy.from {
                // The entry may have been released or found damaged meanwhile.
                Some(from) if places.slot(copy.index) == Some(from) => {
                    places.insert(copy.index, copy.to);
                }
                Some(_) => {}
                None => {
                    if places.locate(entries, copy.index).is_none() {
                        places.insert(copy.index, copy.to);
                    }
                    archived.push(copy.index);
                }
            }
        }
        archived
    }
}
