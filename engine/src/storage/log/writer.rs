//! The end of the log on disk, where entries, term and vote become durable: see [`Writer::finish_flush`].
//!
//! Owns what each flush header takes over from the previous one, the index and filler of the open segment, and the vote
//! file. Never decides what is written or when: `log` does. Next: `flush` for one flush, `vote` for the vote file.

use super::entries::{Entries, Slot};
use super::flush::Draft;
use super::index::IndexDraft;
use super::segments::Segments;
use super::vote::Vote;
use super::{HighWaterMark, ReconfigurationMark};
use crate::ids::LogIndex;
use crate::raft::{HardState, LogPosition, Persist, Reset};
use crate::record::{EntryKind, Record};
use crate::storage::disk::{DiskOp, FileName};
use crate::storage::filler;
use crate::storage::format::{EntrySpan, FlushHeader, Owner, ResetMark, SegmentHeader};
use crate::storage::snapshots::Snapshots;
use alloc::vec::Vec;

/// Capacity for more slots than this is freed after each flush.
const SLOTS_KEPT_MAX: usize = 1_024;

/// The state of the files as of the last flush that was begun.
#[derive(Debug)]
pub(crate) struct LogEnd {
    pub(crate) next_sequence: u64,
    pub(crate) hard_state: HardState,
    /// The vote in the vote file; `None` if the file must be rewritten.
    pub(crate) vote_written: Option<Vote>,
    /// That flush's span of entries.
    pub(crate) span: EntrySpan,
    /// The log's last entry.
    pub(crate) last: LogPosition,
    /// The position that this node has vouched for, while the log ends before it; see
    /// [`Recovered::vouched`](crate::raft::Recovered::vouched).
    pub(crate) vouched: LogPosition,
    /// The high-water mark that recovery found or raised.
    pub(crate) recovered_mark: HighWaterMark,
    /// The index of the last segment, as far as that is written.
    pub(crate) index: IndexDraft,
}

/// Turns records and hard states into disk operations.
#[derive(Debug)]
pub(super) struct Writer {
    end: LogEnd,
    /// The places of the entries that the flush under way leaves in the log, in order.
    slots: Vec<(LogIndex, Slot)>,
    /// The length of the open segment's file, with its filler; 0 if this writer has added none.
    filled_to: u64,
    /// The offset up to which filler may be written.
    fill_limit: u64,
    /// Whether the flush that is being drafted has a membership entry or a reset.
    reconfigures: bool,
}

impl Writer {
    pub(super) fn at(end: LogEnd) -> Self {
        Self { end, slots: Vec::new(), filled_to: 0, fill_limit: 0, reconfigures: false }
    }

    /// Allows filler in the first `bytes` of a segment.
    pub(super) fn fill_up_to(&mut self, bytes: u64) {
        self.fill_limit = bytes;
    }

    /// Adds a persist's hard state and entries to a flush.
    #[inline]
    pub(super) fn push_persist(&mut self, draft: &mut Draft, persist: Persist) {
        self.end.hard_state = persist.hard_state;
        for record in persist.records {
            let index = record.index();
            // A persist may replace entries of an earlier persist in the same flush.
            while self.slots.last().is_some_and(|(last, _)| *last >= index) {
                self.slots.pop();
            }
            self.end.last = LogPosition { term: record.term(), index };
            self.reconfigures |= record.kind() == EntryKind::Membership;
            let slot = self.push_record(draft, record, false);
            self.slots.push((index, slot));
        }
    }

    /// Makes room for the slots of so many entries.
    pub(super) fn reserve(&mut self, entries: usize) {
        self.slots.reserve(entries);
    }

    #[inline]
    pub(super) fn push_record(&mut self, draft: &mut Draft, record: Record, is_copy: bool) -> Slot {
        self.end.index.push_record(&record, is_copy);
        draft.push(record, is_copy)
    }

    /// Adds to `ops` the write and sync of the flush, whose header holds term and vote; then those of the vote file, if
    /// it is outdated or damaged. The driver performs them as one job; `raft::promises` lists what waits for it.
    #[inline]
    pub(super) fn finish_flush(
        &mut self,
        draft: Draft,
        owner: &Owner,
        segments: &mut Segments,
        ops: &mut Vec<DiskOp>,
    ) {
        let end = &mut self.end;
        if end.last >= end.vouched {
            end.vouched = LogPosition::default();
        }
        let entries = EntrySpan {
            first: self.slots.first().map_or(end.last.index.next(), |(index, _)| *index),
            count: u32::try_from(self.slots.len()).expect("a segment is below 4 GiB"),
        };
        let header = FlushHeader {
            sequence: end.next_sequence,
            hard_state: end.hard_state,
            entries,
            previous: end.span,
            vouched: end.vouched.max(end.last),
            ..draft.header()
        };
        let flush_end = segments.tail_bytes() + header.flush_bytes();
        let room =
            if flush_end > self.filled_to { self.fill_limit.saturating_sub(flush_end) } else { 0 };
        let filler_bytes = filler::bytes_after(header.flush_bytes(), room);
        self.filled_to = self.filled_to.max(flush_end + filler_bytes);

        draft.finish(owner, &header, filler_bytes, ops);
        let vote = Vote::of(&end.hard_state);
        if end.vote_written != Some(vote) {
            end.vote_written = Some(vote);
            ops.extend(vote.write_ops(owner));
        }
        end.index.end_flush(&header, segments.tail_bytes());
        segments.grow(header.flush_bytes());
        end.next_sequence += 1;
        end.span = entries;
        if core::mem::take(&mut self.reconfigures) || header.replaces_entries() {
            ops.extend(ReconfigurationMark::of(&header).write_ops(owner, end.recovered_mark));
        }
    }

    /// Moves the slots of the flush, which is durable now, to `entries`; but not those from `replaced` on.
    pub(super) fn take_slots(&mut self, entries: &mut Entries, replaced: LogIndex) {
        for (index, slot) in self.slots.drain(..).filter(|(index, _)| *index < replaced) {
            entries.put(index, slot);
        }
        self.slots.shrink_to(SLOTS_KEPT_MAX);
    }

    /// Has the next flush rewrite the vote file.
    pub(super) fn distrust_vote_file(&mut self) {
        self.end.vote_written = None;
    }

    /// Restarts the log after the reset's base. Returns the mark for the segment that must begin now.
    pub(super) fn reset(&mut self, reset: Reset, snapshots: &Snapshots) -> ResetMark {
        self.end.last = reset.base;
        // The snapshot may cover entries that the log has not reached yet.
        let position = snapshots.position(reset.snapshot);
        self.end.vouched = self.end.vouched.max(position.expect("a reset waits for its snapshot"));
        self.reconfigures = true;
        ResetMark { snapshot: reset.snapshot, base_term: reset.base.term }
    }

    pub(super) fn high_water_mark(&self) -> HighWaterMark {
        let position = self.end.last.max(self.end.vouched);
        if self.end.recovered_mark.position > position {
            return HighWaterMark { is_sealed: false, ..self.end.recovered_mark };
        }
        HighWaterMark { position, is_sealed: position == self.end.last, is_discarded: false }
    }

    /// Makes the open segment's file end with its last flush.
    fn cut_at_tail(&mut self, segments: &Segments, ops: &mut Vec<DiskOp>) {
        if core::mem::take(&mut self.filled_to) > segments.tail_bytes() {
            let (file, len) = (FileName::Segment(segments.last()), segments.tail_bytes());
            ops.extend([DiskOp::Truncate { file, len }, DiskOp::Sync { file }]);
        }
    }

    /// Closes the last segment, which the previous flush has synced, and begins another. The old segment's index, the
    /// new header and the first flush become durable in that order. So a header proves that there was an index, and a
    /// valid flush proves that there was a header.
    #[cold]
    pub(super) fn begin_segment(
        &mut self,
        reset: Option<ResetMark>,
        owner: &Owner,
        segments: &mut Segments,
        ops: &mut Vec<DiskOp>,
    ) {
        let closed = segments.last();
        // A closed segment ends with its last flush: its index says so, and builds that know no filler require it.
        self.cut_at_tail(segments, ops);
        let (first, sequence) = (self.end.last.index.next(), self.end.next_sequence);
        let header =
            SegmentHeader { reset, ..SegmentHeader::new(owner, closed + 1, first, sequence) };
        segments.begin(first, header.header_bytes() as u64);
        if let Some(index) = self.end.index.finish(owner, closed) {
            segments.note_index(closed, index.len() as u64);
            ops.extend(DiskOp::write_synced(FileName::Index(closed), 0, index));
        }
        self.end.index = IndexDraft::begin(first, sequence);
        ops.extend(DiskOp::write_synced(FileName::Segment(header.segment), 0, header.encode()));
        ops.push(DiskOp::SyncDirectory);
    }
}
