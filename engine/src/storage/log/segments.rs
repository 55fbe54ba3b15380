//! Tracks the segment files, and which of them may be deleted.
//!
//! Owns the numbers, sizes and first indices of the segments. Never reads one. Segments are deleted oldest first, one
//! per job and with a directory sync, so that the rest never has a gap. The segment with the last durable hard state is
//! never deleted. Next: `archive`, for how archived entries delay a deletion.

use crate::ids::LogIndex;
use crate::storage::disk::{DiskOp, FileName};
use crate::storage::format::SEGMENT_HEADER_BYTES;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// A segment that takes no more flushes.
#[derive(Clone, Copy, Debug)]
struct Closed {
    first_index: LogIndex,
    bytes: u64,
    /// Bytes of its index; 0 if it has none.
    index_bytes: u64,
}

/// The segments of a log, numbered without gaps.
#[derive(Debug)]
pub(crate) struct Segments {
    first: u64,
    /// All but the last one.
    closed: VecDeque<Closed>,
    closed_bytes: u64,
    index_bytes: u64,
    /// The open segment, which takes the next flush if it fits.
    last: u64,
    last_first_index: LogIndex,
    /// Bytes of the open segment, including the flush under way.
    tail_bytes: u64,
    /// The segment with the last durable flush.
    durable: u64,
    /// Segments before this one hold no part of the log.
    needed: u64,
}

impl Segments {
    /// A log with the single segment `number`, whose header takes `bytes`.
    pub(crate) fn one(number: u64, first_index: LogIndex, bytes: u64) -> Self {
        Self {
            first: number,
            closed: VecDeque::new(),
            closed_bytes: 0,
            index_bytes: 0,
            last: number,
            last_first_index: first_index,
            tail_bytes: bytes,
            durable: number,
            needed: number,
        }
    }

    /// Closes the last segment and begins another with a header of `header_bytes`.
    pub(crate) fn begin(&mut self, next_first_index: LogIndex, header_bytes: u64) {
        let (first_index, bytes) = (self.last_first_index, self.tail_bytes);
        let closed = Closed { first_index, bytes, index_bytes: 0 };
        self.closed.push_back(closed);
        self.closed_bytes += closed.bytes;
        self.last += 1;
        self.last_first_index = next_first_index;
        self.tail_bytes = header_bytes;
    }

    /// Records the size of a closed segment's index.
    pub(crate) fn note_index(&mut self, number: u64, bytes: u64) {
        let at = number.checked_sub(self.first).and_then(|at| usize::try_from(at).ok());
        if let Some(closed) = at.and_then(|at| self.closed.get_mut(at)) {
            self.index_bytes = self.index_bytes - closed.index_bytes + bytes;
            closed.index_bytes = bytes;
        }
    }

    /// The first segment from `number` on that has an index on disk, and the size of that index. An index is only
    /// certain to exist once the first flush of the next segment is durable.
    pub(crate) fn next_index(&self, number: u64) -> Option<(u64, u64)> {
        let next =
            (self.first..).zip(&self.closed).find(|it| it.0 >= number && it.1.index_bytes > 0);
        crate::probes::Probe("the scrubber skips an index that may not be on disk yet")
            .hit_if(next.is_some_and(|it| it.0 >= self.durable));
        let with_index = (self.first..self.durable).zip(&self.closed);
        let mut found = with_index.map(|(number, closed)| (number, closed.index_bytes));
        found.find(|(at, bytes)| *at >= number && *bytes > 0)
    }

    /// The number and size of the first segment from `number` on that is fully durable and not empty. The open segment
    /// qualifies only while no write is under way.
    pub(crate) fn next_durable(&self, number: u64, is_idle: bool) -> Option<(u64, u64)> {
        let closed = (self.first..=self.durable).zip(self.closed.iter().map(|closed| closed.bytes));
        let is_last_durable = is_idle && self.durable == self.last;
        let last = is_last_durable.then_some((self.last, self.tail_bytes));
        closed.chain(last).find(|(at, bytes)| *at >= number && *bytes > 0)
    }

    /// Bytes of all indices.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.index_bytes
    }

    /// Adds `bytes` to the size of the open segment.
    pub(crate) fn grow(&mut self, bytes: u64) {
        self.tail_bytes += bytes;
    }

    /// A flush in segment `number` is durable.
    pub(crate) fn flushed(&mut self, number: u64) {
        assert!(number >= self.durable);
        self.durable = number;
    }

    /// Notes that the segments before `number` no longer hold any part of the log.
    pub(crate) fn need_from(&mut self, number: u64) {
        assert!(number <= self.last);
        self.needed = self.needed.max(number);
    }

    /// Notes that the entries before `first` have left the log. All valid entries in earlier segments are below a
    /// segment's first index, so those segments are not needed once `first` reaches it.
    ///
    /// The segment that is `in_use` by the log's first entry stays anyway. After further corruption, a recovery may keep
    /// entries that an earlier one had given up when it began the next segment.
    pub(crate) fn purge(&mut self, first: LogIndex, in_use: Option<u64>) {
        while self.needed < self.last && self.first_index(self.needed + 1) <= first {
            if in_use == Some(self.needed) {
                crate::probes::Probe("recovery keeps entries that an earlier one gave up").hit();
                break;
            }
            self.needed += 1;
        }
    }

    fn first_index(&self, number: u64) -> LogIndex {
        let at = usize::try_from(number - self.first).expect("segments fit into memory");
        self.closed.get(at).map_or(self.last_first_index, |closed| closed.first_index)
    }

    /// Whether a segment holds neither a part of the log nor the last durable hard state.
    pub(super) fn is_deletable(&self, number: u64) -> bool {
        number < self.needed.min(self.durable)
    }

    /// The numbers and sizes of the [deletable](Self::is_deletable) segments, oldest first.
    pub(crate) fn deletable(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let numbers = self.first..self.needed.min(self.durable);
        numbers.zip(self.closed.iter().map(|closed| closed.bytes))
    }

    /// Deletes the oldest segment, which must be deletable.
    pub(super) fn delete_oldest(&mut self, ops: &mut Vec<DiskOp>) {
        assert!(self.is_deletable(self.first));
        let closed = self.closed.pop_front().expect("the last one is never deleted");
        self.closed_bytes -= closed.bytes;
        self.index_bytes -= closed.index_bytes;
        // A corrupt index counts as absent, and is still there.
        crate::probes::Probe("a segment without a usable index is deleted")
            .hit_if(closed.index_bytes == 0);
        ops.push(DiskOp::Delete { file: FileName::Index(self.first) });
        ops.push(DiskOp::Delete { file: FileName::Segment(self.first) });
        ops.push(DiskOp::SyncDirectory);
        self.first += 1;
    }

    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    pub(crate) fn tail_bytes(&self) -> u64 {
        self.tail_bytes
    }

    pub(crate) fn count(&self) -> u64 {
        self.last - self.first + 1
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.closed_bytes + self.tail_bytes
    }

    /// The segments and their indices, with their sizes.
    #[cfg(feature = "lowered-bounds")]
    pub(crate) fn files(&self) -> impl Iterator<Item = (FileName, u64)> {
        let closed = (self.first..).zip(&self.closed).flat_map(|(number, it)| {
            [(FileName::Segment(number), it.bytes), (FileName::Index(number), it.index_bytes)]
        });
        closed.chain([(FileName::Segment(self.last), self.tail_bytes)])
    }

    pub(crate) fn check_invariants(&self) {
        assert!(self.first <= self.last, "segments_are_numbered_upwards");
        assert_eq!(self.closed.len() as u64, self.last - self.first, "each_segment_is_known");
        let index_bytes: u64 = self.closed.iter().map(|closed| closed.index_bytes).sum();
        assert_eq!(index_bytes, self.index_bytes, "bytes_of_indices_add_up");
        assert!(self.tail_bytes >= SEGMENT_HEADER_BYTES as u64, "tail_segment_has_a_header");
        assert!(
            self.first <= self.durable && self.durable <= self.last,
            "hard_state_outlives_purges"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_is_not_looked_for_before_it_is_written() {
        let mut segments = Segments::one(1, LogIndex(1), 64);
        segments.begin(LogIndex(5), 64);
        segments.note_index(1, 100);
        assert_eq!(segments.next_index(1), None);
        segments.flushed(2);
        assert_eq!(segments.next_index(1), Some((1, 100)));
    }
}
