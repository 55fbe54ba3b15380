//! The log: turns persists into flushes, one under way at a time, and knows where its durable entries lie.
//!
//! Owns the queue of persists, the slots of the entries and the segments. Never knows what is archived. Group commit:
//! everything queued during one fdatasync is written with the next (Hagmann, "Reimplementing the Cedar File System
//! Using Logging and Group Commit", SOSP 1987). Next: `writer`, where entries, term and vote become durable.

mod entries;
mod flush;
mod high_water_mark;
mod index;
mod reconfiguration_mark;
mod segments;

mod vote;
mod writer;

pub(crate) use entries::{Entries, Slot};
pub(crate) use high_water_mark::HighWaterMark;
pub(crate) use index::{Contradiction, Index, IndexDraft};
pub(crate) use reconfiguration_mark::ReconfigurationMark;
pub(crate) use segments::Segments;
pub(crate) use vote::Vote;
pub(crate) use writer::LogEnd;

use super::disk::DiskOp;
use super::format::{
    self, EntrySpan, FLUSH_ALIGNMENT, Owner, Place, RESET_HEADER_BYTES, SEGMENT_FIRST,
    SEGMENT_HEADER_BYTES,
};
use super::snapshots::Snapshots;
use crate::ids::LogIndex;
use crate::limits::{Limits, SEGMENT_BYTES_MAX, bounds};
use crate::raft::{HardState, IoId, LogPosition, Persist, Reset};
use crate::record::Record;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use flush::Draft;

use writer::Writer;

/// Disk operations of an ordinary flush: a write and a sync.
const FLUSH_OPS: usize = 2;
/// Entries looked at by [`Log::check_latest`], so that it can run after every step: more than most steps add.
const ENTRIES_CHECKED_MAX: usize = 16;

/// The entries after the base, and Raft's hard state.
#[derive(Debug)]
pub(super) struct Log {
    owner: Owner,
    segment_bytes_max: u64,
    /// Durable entries that no queued persist replaces.
    entries: Entries,
    segments: Segments,
    writer: Writer,
    /// True if the last flush is empty: losing it loses nothing.
    is_sealed: bool,
    /// Whether to write a flush even if it is empty.
    wants_flush: bool,
    /// The commit index of the last persist, or a later one.
    commit: LogIndex,
    /// The log's last index with everything that is queued.
    last_index: LogIndex,
    queue: VecDeque<Persist>,
    /// The last persist that was queued, and the last that was put into a flush.
    last_io: IoId,
    flushed_io: IoId,
    under_way: Option<Batch>,
}

/// The persists at the front of the queue that make up one flush.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Batch {
    persists: usize,
    pub(super) records_bytes: u64,
    /// The reset in the first of them.
    reset: Option<Reset>,
}

fn records_bytes<'a>(records: impl IntoIterator<Item = &'a Record>) -> u64 {
    records.into_iter().map(|record| record.bytes().len() as u64).sum()
}

impl Log {
    /// Continues the log that recovery found.
    pub(super) fn resume(
        owner: Owner,
        limits: &Limits,
        entries: Entries,
        segments: Segments,
        end: LogEnd,
        is_sealed: bool,
    ) -> Self {
        Self {
            owner,
            segment_bytes_max: limits.segment_bytes_max.min(SEGMENT_BYTES_MAX),
            entries,
            segments,
            is_sealed,
            wants_flush: false,
            commit: end.hard_state.commit,
            last_index: end.last.index,
            writer: Writer::at(end),

            queue: VecDeque::new(),
            last_io: IoId(0),
            flushed_io: IoId(0),
            under_way: None,
        }
    }

    /// An empty log that consists of the first segment's header.
    pub(super) fn empty(owner: Owner, limits: &Limits) -> Self {
        let first = LogIndex(1);
        let end = LogEnd {
            next_sequence: 1,
            hard_state: HardState::default(),
            vote_written: Some(Vote::default()),
            span: EntrySpan::none_before(first),
            last: LogPosition::default(),
            vouched: LogPosition::default(),
            recovered_mark: HighWaterMark::default(),
            index: IndexDraft::begin(first, 1),
        };
        let segments = Segments::one(SEGMENT_FIRST, first, SEGMENT_HEADER_BYTES as u64);
        Self::resume(owner, limits, Entries::beginning_at(first), segments, end, true)
    }

    pub(super) fn owner(&self) -> &Owner {
        &self.owner
    }

    pub(super) fn entries(&self) -> &Entries {
        &self.entries
    }

    pub(super) fn segments(&self) -> &Segments {
        &self.segments
    }

    pub(super) fn commit(&self) -> LogIndex {
        self.commit
    }

    pub(super) fn note_committed(&mut self, index: LogIndex) {
        self.commit = self.commit.max(index);
    }

    pub(super) fn last_io(&self) -> IoId {
        self.last_io
    }

    pub(super) fn flushed_io(&self) -> IoId {
        self.flushed_io
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    /// Queues a change.
    pub(super) fn persist(&mut self, persist: Persist) {
        assert!(persist.io > self.last_io, "persists come in the order of their ids");
        self.last_io = persist.io;
        if let Some(reset) = &persist.reset {
            self.entries = Entries::beginning_at(reset.base.index.next());
            self.last_index = reset.base.index;
        }
        self.commit = persist.hard_state.commit;
        if let Some(first) = persist.records.first() {
            assert!(first.index() >= self.entries.first(), "what was purged is never replaced");
            assert!(first.index() <= self.last_index.next(), "records leave no gap");
            let mut expected = first.index();
            for record in &persist.records {
                assert_eq!(record.index(), expected, "records are consecutive");
                expected = expected.next();
            }
            self.entries.truncate(first.index());
            self.last_index = expected.previous();
        }
        self.queue.push_back(persist);
    }

    pub(super) fn queued_resets(&self) -> impl Iterator<Item = &Reset> {
        self.queue.iter().filter_map(|persist| persist.reset.as_deref())
    }

    /// Whether a reset is queued or being written, so that a crash could still bring back the old log.
    pub(super) fn is_reset_pending(&self) -> bool {
        self.under_way.is_some_and(|batch| batch.reset.is_some())
            || self.queued_resets().next().is_some()
    }

    /// Sets whether the next job writes a flush, and with it term and vote, even if nothing is queued.
    pub(super) fn want_flush(&mut self, is_wanted: bool) {
        self.wants_flush = is_wanted;
    }

    /// Sets whether small flushes write filler behind them.
    pub(super) fn fill_ahead(&mut self, is_on: bool) {
        self.writer.fill_up_to(if is_on { self.segment_bytes_max } else { 0 });
    }

    /// Adds an empty flush, without the queued persists, and then records where the log ends.
    pub(super) fn close(&mut self, snapshots: &Snapshots, ops: &mut Vec<DiskOp>) {
        self.wants_flush = !self.is_sealed;
        if let Some(draft) = self.begin_flush(Batch::default(), [].iter(), snapshots, ops) {
            self.finish_flush(draft, ops);
        }
        ops.extend(self.writer.high_water_mark().write_ops(&self.owner));
    }

    pub(super) fn high_water_mark(&self) -> HighWaterMark {
        self.writer.high_water_mark()
    }

    /// Has the next job rewrite the vote file.
    pub(super) fn rewrite_vote(&mut self) {
        self.writer.distrust_vote_file();
        self.wants_flush = true;
    }

    /// As many whole persists as fit into one segment, at least one. A reset begins a flush of its own; it and all
    /// later persists wait until its snapshot is durable.
    #[inline]
    pub(super) fn next_batch(&self, snapshots: &Snapshots) -> Batch {
        let reset = self.queue.front().and_then(|persist| persist.reset.as_deref().copied());
        if reset.is_some_and(|reset| !snapshots.is_saved(reset.snapshot)) {
            return Batch::default();
        }
        let mut batch = Batch { reset, ..Batch::default() };
        for persist in &self.queue {
            let with_this = batch.records_bytes + records_bytes(&persist.records);
            let bytes = format::flush_bytes(with_this) + SEGMENT_HEADER_BYTES as u64;
            if (bytes > self.segment_bytes_max || persist.reset.is_some()) && batch.persists > 0 {
                break;
            }
            batch.persists += 1;
            batch.records_bytes = with_this;
        }
        batch
    }

    /// Bytes of copies that fit into one segment together with `records_bytes` of new entries.
    pub(super) fn room_beside(&self, records_bytes: u64) -> u64 {
        let around = (RESET_HEADER_BYTES + FLUSH_ALIGNMENT) as u64;
        self.segment_bytes_max.saturating_sub(around + format::flush_bytes(records_bytes))
    }

    /// Begins a flush with `batch`, in a segment that also has room for `copies`; `None` if there is nothing to write.
    /// [`push_copy`](Self::push_copy) for each copy and [`finish_flush`](Self::finish_flush) must follow.
    #[inline]
    pub(super) fn begin_flush<'a>(
        &mut self,
        batch: Batch,
        copies: impl ExactSizeIterator<Item = &'a Record>,
        snapshots: &Snapshots,
        ops: &mut Vec<DiskOp>,
    ) -> Option<Draft> {
        let copy_count = copies.len();
        let is_empty = batch.persists == 0 && copy_count == 0;
        if !core::mem::take(&mut self.wants_flush) && is_empty {
            return None;
        }
        ops.reserve_exact(FLUSH_OPS);
        let flush_bytes = format::flush_bytes(batch.records_bytes + records_bytes(copies));
        let is_full = self.segments.tail_bytes() > SEGMENT_HEADER_BYTES as u64
            && bounds::SEGMENT_BYTES_MAX
                .note_if(self.segments.tail_bytes() + flush_bytes > self.segment_bytes_max);
        if is_full || batch.reset.is_some() {
            let mark = batch.reset.map(|reset| self.writer.reset(reset, snapshots));
            self.writer.begin_segment(mark, &self.owner, &mut self.segments, ops);
        }
        let place = Place { segment: self.segments.last(), offset: self.segments.tail_bytes() };
        let entries: usize = self.queue.range(..batch.persists).map(|it| it.records.len()).sum();
        let mut draft = Draft::at(place, entries + copy_count);
        self.writer.reserve(entries);
        for _ in 0..batch.persists {
            let persist = self.queue.pop_front().expect("the persists were counted in the queue");
            self.flushed_io = persist.io;
            self.writer.push_persist(&mut draft, persist);
        }
        (self.is_sealed, self.under_way) = (is_empty, Some(batch));
        Some(draft)
    }

    /// Adds the copy of an older entry to the flush.
    pub(super) fn push_copy(&mut self, draft: &mut Draft, record: Record) -> Slot {
        self.writer.push_record(draft, record, true)
    }

    #[inline]
    pub(super) fn finish_flush(&mut self, draft: Draft, ops: &mut Vec<DiskOp>) {
        self.writer.finish_flush(draft, &self.owner, &mut self.segments, ops);
    }

    /// Makes the entries of the flush readable, now that it is durable. Returns its last persist, if it has any.
    pub(super) fn flush_done(&mut self) -> Option<IoId> {
        let batch = self.under_way.take().expect("a flush was under way");
        self.segments.flushed(self.segments.last());
        if batch.reset.is_some() {
            self.segments.need_from(self.segments.last());
        }
        // Skip the entries that queued persists replace; a queued reset replaces all.
        let replaced = self.queue.iter().filter_map(|persist| match persist.reset {
            Some(_) => Some(LogIndex::ZERO),
            None => persist.records.first().map(Record::index),
        });
        self.writer.take_slots(&mut self.entries, replaced.min().unwrap_or(LogIndex(u64::MAX)));
        (batch.persists > 0).then_some(self.flushed_io)
    }

    /// Drops the entries before `first`. Segments that hold no later ones become deletable.
    pub(super) fn purge(&mut self, first: LogIndex) {
        self.entries.forget_before(first);
        let in_use = self.entries.slots().next().map(Slot::segment);
        self.segments.purge(self.entries.first(), in_use);
    }

    /// Whether the log can do without its oldest segment, even after a crash.
    pub(super) fn can_spare_oldest(&self) -> bool {
        self.segments.is_deletable(self.segments.first()) && !self.is_reset_pending()
    }

    pub(super) fn delete_oldest(&mut self, ops: &mut Vec<DiskOp>) {
        self.segments.delete_oldest(ops);
    }

    /// Marks an entry of the log as missing.
    pub(super) fn make_hole(&mut self, index: LogIndex) {
        self.entries.make_hole(index);
    }

    /// Stops counting on a segment's damaged index.
    pub(super) fn forget_index(&mut self, segment: u64) {
        self.segments.note_index(segment, 0);
    }

    /// Checks the invariants whose cost does not grow with the log.
    pub(super) fn check_latest(&self) {
        let tail_bytes = self.segments.tail_bytes();
        assert_eq!(tail_bytes % FLUSH_ALIGNMENT as u64, 0, "flushes_are_aligned");
        assert!(self.entries.end() <= self.last_index.next(), "readable_entries_within_log");
        // Segment and offset are packed into one number for speed: the simulator runs this after every turn.
        let place = |segment: u64, offset: u64| segment << 32 | offset;
        let mut next_place = place(self.segments.last(), tail_bytes);
        self.entries.slots().rev().take(ENTRIES_CHECKED_MAX).for_each(|slot| {
            // For the last entry, this checks that it is within the written bytes.
            assert!(
                place(slot.segment(), slot.end()) <= next_place,
                "later_entries_lie_later_on_disk"
            );
            next_place = place(slot.segment(), slot.offset());
        });
        // If this holds for the earliest checked entry, it holds for the later ones.
        assert!(next_place >> 32 >= self.segments.first(), "entries_in_existing_segments");
        let mut io = self.flushed_io;
        for persist in &self.queue {
            assert!(persist.io > io, "persists_in_order");
            io = persist.io;
        }
    }
}
