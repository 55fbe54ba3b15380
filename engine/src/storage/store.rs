//! The store: turns persists into flushes, one under way at a time, and reads back what is durable.
//!
//! Owns the slots of the log's entries and the queue of persists; `segments` and `snapshots` are its parts. Never
//! performs an operation: it issues jobs and handles their results. Group commit: everything queued during one
//! fdatasync is written with the next (Hagmann, "Reimplementing the Cedar File System Using Logging and Group Commit",
//! SOSP 1987). Next: `read` for read plans.

use super::archive::Archive;
use super::clean::{Copies, PendingCopy};
use super::disk::{DiskOp, FileName, Job, JobId, Lane};
use super::entries::{Entries, Slot};
use super::flush::Draft;
use super::format::{
    self, EntrySpan, FlushHeader, Owner, Place, ResetMark, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use super::index;
use super::read::ReadPlan;
use super::scrub::Scrub;
use super::segments::Segments;
use super::snapshots::Snapshots;
use super::vote::Vote;
use super::{HardState, IoId, Persist};
use crate::ids::{LogIndex, Term};
use crate::raft::{LogPosition, Reset, Snapshot};
use crate::record::{ChecksumSeed, Record};
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

/// Disk operations of an ordinary flush, a write and a sync: the initial capacity of a job.
const FLUSH_OPS_MAX: usize = 2;
/// Entries looked at by [`Store::check_latest`], so that it can run after every step: more than most steps add.
const ENTRIES_CHECKED_MAX: usize = 16;
/// Capacity for more slots than this is freed after each flush.
const SLOTS_KEPT_MAX: usize = 1_024;

/// The log of one group on one node.
///
/// [`persist`](Self::persist) queues a change; [`next_write`](Self::next_write) turns the queue into a job if none is
/// under way; [`write_done`](Self::write_done) returns the changes that the job made durable. After a failed job the
/// store must not be used: the files' contents are undefined.
///
/// An entry can be read back once it is durable. The store has no cache: the caller keeps the entry until then, and for
/// as long as it wants to avoid a disk read.
#[derive(Debug)]
pub struct Store {
    pub(super) owner: Owner,
    pub(super) segment_bytes_max: u64,
    /// Bytes that segments may hold beyond the log plus twice the archive.
    pub(super) slack_bytes: u64,
    /// Durable entries that no queued persist replaces.
    pub(super) entries: Entries,
    /// Durable entries before the log's first, and copies that repair holes in the log.
    pub(super) archive: Archive,
    pub(super) copies: Copies,
    /// Whether `settle` has reduced the archive to the live entries.
    pub(super) is_settled: bool,
    pub(super) scrub: Scrub,
    /// True if the last flush is empty: losing it loses nothing.
    pub(super) is_sealed: bool,
    pub(super) wants_seal: bool,
    /// Number of records, headers and files found damaged.
    pub(super) damaged: u64,
    pub(super) segments: Segments,
    /// The index of the last segment, as far as that is written.
    pub(super) index: index::Draft,
    pub(super) snapshots: Snapshots,
    pub(super) next_sequence: u64,
    /// The hard state of the last flush that was begun.
    pub(super) hard_state: HardState,
    /// The vote last written to the vote file; `None` if the file must be rewritten.
    pub(super) vote_written: Option<Vote>,
    /// The span of entries of the last flush that was begun.
    pub(super) last_span: EntrySpan,
    /// The log's last index as of that flush.
    pub(super) flushed_last_index: LogIndex,
    /// That entry's term.
    pub(super) flushed_last_term: Term,
    /// The position that this node has vouched for, while the log ends before it; see
    /// [`Recovered::vouched`](super::Recovered::vouched).
    pub(super) vouched: LogPosition,
    /// The commit index of the last persist.
    pub(super) commit: LogIndex,
    /// The log's last index with everything that is queued.
    pub(super) last_index: LogIndex,
    pub(super) last_io: IoId,
    pub(super) durable_io: IoId,
    pub(super) queue: VecDeque<Persist>,
    pub(super) under_way: Option<UnderWay>,
    /// The places of the entries that the flush under way leaves in the log, in order.
    pub(super) slots: Vec<(LogIndex, Slot)>,
}

/// The job of the write lane that is being performed.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnderWay {
    flush: Option<Flush>,
    /// The snapshot that it makes durable.
    snapshot: Option<LogIndex>,
}

impl UnderWay {
    fn is_reset(&self) -> bool {
        self.flush.as_ref().is_some_and(|flush| flush.is_reset)
    }
}

/// A flush that is being written, besides its [`slots`](Store::slots) and [`Copies`].
#[derive(Clone, Copy, Debug)]
struct Flush {
    /// Its last persist, if it has any.
    io: Option<IoId>,
    segment: u64,
    /// Whether the flush resets the log.
    is_reset: bool,
}

/// What a job of the write lane made durable.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Written {
    /// Every persist up to this one, if there was one.
    pub io: Option<IoId>,
    /// The snapshot up to this entry.
    pub snapshot: Option<LogIndex>,
    /// Entries whose repair is durable, or was cancelled because they were released.
    pub archived: Vec<LogIndex>,
}

fn records_bytes(records: &[Record]) -> u64 {
    records.iter().map(|record| record.bytes().len() as u64).sum()
}

impl Store {
    /// Queues a change. Its records replace all entries from the first record's index on, and cannot be read back until
    /// they are durable. A reset waits until its snapshot is durable.
    ///
    /// # Panics
    /// If the persist is not newer than the last, its records are not consecutive or leave a gap, or
    /// the snapshot of its reset was never handed over.
    pub fn persist(&mut self, persist: Persist) {
        assert!(persist.io > self.last_io, "persists come in the order of their ids");
        self.last_io = persist.io;
        if let Some(reset) = &persist.reset {
            assert!(self.snapshots.is_known(reset.snapshot), "the snapshot comes before the reset");
            let first = reset.base.index.next();
            let given_up = core::mem::replace(&mut self.entries, Entries::beginning_at(first));
            self.archive.take_committed(&given_up, self.commit, first);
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

    /// Queues a snapshot. It is written in pieces between flushes, and becomes durable after every persist queued
    /// before it. It replaces a snapshot that is still queued, unless a queued reset refers to that one.
    ///
    /// # Panics
    /// If it is older than the last one, or its length is not what its description says.
    pub fn save_snapshot(&mut self, snapshot: Snapshot) {
        let queue = &self.queue;
        let is_named = |index| {
            let mut resets = queue.iter().filter_map(|persist| persist.reset.as_ref());
            resets.any(|reset| reset.snapshot == index)
        };
        self.snapshots.save(snapshot, self.last_io, is_named);
    }

    /// Whether a reset is queued or being written, so that a crash could still bring back the old log.
    pub(super) fn is_reset_pending(&self) -> bool {
        self.under_way.as_ref().is_some_and(UnderWay::is_reset)
            || self.queue.iter().any(|persist| persist.reset.is_some())
    }

    /// Whether a reset is pending or the log has not reached its newest snapshot. Until then the segment of the reset
    /// is needed, and nothing may be purged.
    pub(super) fn is_purge_blocked(&self) -> bool {
        self.is_reset_pending() || self.entries.end() <= self.snapshots.newest_saved()
    }

    /// A job for the write lane; none if there is nothing to do, or while one is under way. It makes
    /// queued changes durable, all of them unless they exceed a whole segment; besides, it writes at
    /// most one piece of a snapshot and deletes at most one segment.
    pub fn next_write(&mut self, id: JobId) -> Option<Job> {
        if self.under_way.is_some() {
            return None;
        }
        let mut ops = Vec::with_capacity(if self.queue.is_empty() { 0 } else { FLUSH_OPS_MAX });
        // Delete first: on a full disk this frees the space that the writes need.
        self.delete_oldest(&mut ops);
        let flush = self.begin_flush(&mut ops);
        let flushed_io = flush.as_ref().and_then(|flush| flush.io);
        let durable_io = flushed_io.unwrap_or(self.durable_io);
        let snapshot = self.snapshots.next_piece(&self.owner, durable_io, &mut ops);
        if ops.is_empty() {
            return None;
        }
        self.under_way = Some(UnderWay { flush, snapshot });
        Some(Job { id, lane: Lane::Write, ops })
    }

    /// Builds one flush from the queue, if there is anything to write. A reset and all later persists wait for the
    /// reset's snapshot; copies do not wait.
    fn begin_flush(&mut self, ops: &mut Vec<DiskOp>) -> Option<Flush> {
        let reset = self.queue.front().and_then(|persist| persist.reset.as_deref().copied());
        let is_waiting = reset.is_some_and(|reset| !self.snapshots.is_saved(reset.snapshot));
        let (persists, records_bytes) = if is_waiting { (0, 0) } else { self.persists_that_fit() };
        let copies = self.copies_that_fit(records_bytes);
        let is_seal = core::mem::take(&mut self.wants_seal);
        if persists == 0 && copies.is_empty() && !is_seal {
            return None;
        }
        let reset = reset.filter(|_| !is_waiting);
        let copies_bytes: u64 = copies.iter().map(|copy| copy.record.bytes().len() as u64).sum();
        let flush_bytes = format::flush_bytes(records_bytes + copies_bytes);
        let is_full = self.segments.tail_bytes() > SEGMENT_HEADER_BYTES as u64
            && self.segments.tail_bytes() + flush_bytes > self.segment_bytes_max;
        if is_full || reset.is_some() {
            self.begin_segment(reset, ops);
        }
        Some(self.write_flush(persists, copies, reset.is_some(), ops))
    }

    /// Writes the first persists of the queue, and copies, at the end of the last segment.
    fn write_flush(
        &mut self,
        persists: usize,
        copies: Vec<PendingCopy>,
        is_reset: bool,
        ops: &mut Vec<DiskOp>,
    ) -> Flush {
        let place = Place { segment: self.segments.last(), offset: self.segments.tail_bytes() };
        self.is_sealed = persists == 0 && copies.is_empty();
        let records_max: usize =
            self.queue.range(..persists).map(|persist| persist.records.len()).sum();
        let mut draft = Draft::at(place, records_max + copies.len());
        self.slots.reserve(records_max);
        let mut io = None;
        for _ in 0..persists {
            let persist = self.queue.pop_front().expect("the persists were counted in the queue");
            io = Some(persist.io);
            self.hard_state = persist.hard_state;
            for record in persist.records {
                let (index, term) = (record.index(), record.term());
                // A persist may replace entries of an earlier persist in the same flush.
                while self.slots.last().is_some_and(|(last, _)| *last >= index) {
                    self.slots.pop();
                }
                self.index.push_record(&record, false);
                self.slots.push((index, draft.push(record)));
                self.flushed_last_term = term;
            }
        }
        let archived_count = u32::try_from(copies.len()).expect("a segment is below 4 GiB");
        if archived_count > 0 {
            self.write_copies(copies, &mut draft);
        }
        if let Some((index, _)) = self.slots.last() {
            self.flushed_last_index = *index;
        }
        let entries = EntrySpan {
            first: self.slots.first().map_or(self.flushed_last_index.next(), |(index, _)| *index),
            count: u32::try_from(self.slots.len()).expect("a segment is below 4 GiB"),
        };
        let header = FlushHeader {
            archived_count,
            sequence: self.next_sequence,
            hard_state: self.hard_state,
            entries,
            previous: self.last_span,
            vouched: self.note_vouched(),
            ..draft.header()
        };
        draft.finish(&self.owner, &header, ops);
        self.write_vote(ops);
        self.index.end_flush(&header, place.offset);
        self.segments.grow(header.flush_bytes());
        self.next_sequence += 1;
        self.last_span = entries;
        Flush { io, segment: place.segment, is_reset }
    }

    /// The `vouched` position for the current flush: the log's end, or a higher position that the log has yet to reach.
    fn note_vouched(&mut self) -> LogPosition {
        let last = LogPosition { term: self.flushed_last_term, index: self.flushed_last_index };
        if last >= self.vouched {
            self.vouched = LogPosition::default();
        }
        self.vouched.max(last)
    }

    /// How many whole persists of the queue fit into one segment, at least one, and the bytes of their
    /// records. A reset begins a flush of its own.
    fn persists_that_fit(&self) -> (usize, u64) {
        let mut total = 0;
        for (count, persist) in self.queue.iter().enumerate() {
            let with_this = total + records_bytes(&persist.records);
            let fits = format::flush_bytes(with_this) + SEGMENT_HEADER_BYTES as u64
                <= self.segment_bytes_max;
            if (!fits || persist.reset.is_some()) && count > 0 {
                return (count, total);
            }
            total = with_this;
        }
        (self.queue.len(), total)
    }

    /// Closes the last segment, which the previous flush has synced, and begins another. The old segment's index, the
    /// new header and the first flush become durable in that order. So a header proves that there was an index, and a
    /// valid flush proves that there was a header.
    #[cold]
    fn begin_segment(&mut self, reset: Option<Reset>, ops: &mut Vec<DiskOp>) {
        if let Some(reset) = reset {
            self.flushed_last_index = reset.base.index;
            self.flushed_last_term = reset.base.term;
            // The snapshot may cover entries that the log has not reached yet.
            let position = self.snapshots.position(reset.snapshot);
            self.vouched = self.vouched.max(position.expect("a reset waits for its snapshot"));
        }
        let header = SegmentHeader {
            cluster: self.owner.cluster,
            group: self.owner.group,
            node: self.owner.node,
            segment: self.segments.last() + 1,
            first_index: self.flushed_last_index.next(),
            first_sequence: self.next_sequence,
            reset: reset
                .map(|reset| ResetMark { snapshot: reset.snapshot, base_term: reset.base.term }),
        };
        let draft = index::Draft::begin(header.first_index, header.first_sequence);
        let closed = core::mem::replace(&mut self.index, draft);
        self.segments.begin(header.first_index, header.header_bytes() as u64);
        let file = FileName::Index(header.segment - 1);
        if let Some(index) = closed.finish(&self.owner, header.segment - 1) {
            self.segments.note_index(header.segment - 1, index.len() as u64);
            ops.push(DiskOp::Write { file, offset: 0, parts: vec![index] });
            ops.push(DiskOp::Sync { file });
        }
        let file = FileName::Segment(header.segment);
        ops.push(DiskOp::Write { file, offset: 0, parts: vec![Bytes::from(header.encode())] });
        ops.push(DiskOp::Sync { file });
        ops.push(DiskOp::SyncDirectory);
    }

    /// Requests a flush even if nothing is queued, unless the last flush was already empty. The new flush proves that
    /// the previous one was durable, so recovery will not mistake later damage there for a torn write.
    pub fn seal(&mut self) {
        self.wants_seal = !self.is_sealed;
    }

    /// Whether the last flush is empty, and so needs no [`seal`](Self::seal).
    #[must_use]
    pub fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    /// The job of the write lane has succeeded: what it carried is durable.
    ///
    /// # Panics
    /// If none is under way.
    pub fn write_done(&mut self) -> Written {
        let done = self.under_way.take().expect("a job of the write lane was under way");
        if done.snapshot.is_some() {
            self.snapshots.saved();
        }
        let io = done.flush.as_ref().and_then(|flush| flush.io);
        let archived = done.flush.map_or_else(Vec::new, |flush| self.take_flush(flush));
        Written { io, snapshot: done.snapshot, archived }
    }

    fn take_flush(&mut self, flush: Flush) -> Vec<LogIndex> {
        self.durable_io = flush.io.unwrap_or(self.durable_io);
        self.segments.flushed(flush.segment);
        if flush.is_reset {
            self.segments.need_from(flush.segment);
        }
        // Skip the entries that queued persists replace; a queued reset replaces all.
        let replaced = self.queue.iter().filter_map(|persist| match persist.reset {
            Some(_) => Some(LogIndex::ZERO),
            None => persist.records.first().map(Record::index),
        });
        let replaced_from = replaced.min();
        let replaced_from = replaced_from.unwrap_or(LogIndex(u64::MAX));
        for (index, slot) in self.slots.drain(..).filter(|(index, _)| *index < replaced_from) {
            self.entries.put(index, slot);
        }
        self.slots.shrink_to(SLOTS_KEPT_MAX);
        self.take_copied()
    }

    /// Plans a job that reads entries in `first..limit_index`: at least one, then up to `bytes_max` bytes while they
    /// are close together on disk. The plan decodes the job's result. `None` if `first` is not durable, is being
    /// replaced, was purged, or is missing.
    ///
    /// If the log is truncated while the job runs, the job returns the old entries: the caller must compare terms.
    #[must_use]
    pub fn plan_read(
        &self,
        first: LogIndex,
        limit_index: LogIndex,
        bytes_max: usize,
        id: JobId,
    ) -> Option<(Job, ReadPlan)> {
        if first >= limit_index {
            return None;
        }
        let slot = self.slot(first)?;
        let mut plan = ReadPlan::new(first, slot);
        let mut index = first.next();
        while index < limit_index
            && self.slot(index).is_some_and(|slot| plan.extend(slot, bytes_max))
        {
            index = index.next();
        }
        Some((Job { id, lane: Lane::Read, ops: vec![plan.op()] }, plan))
    }

    /// A job for the read lane that fetches one entry; see [`plan_read`](Self::plan_read).
    #[must_use]
    pub fn plan_read_one(&self, index: LogIndex, id: JobId) -> Option<(Job, ReadPlan)> {
        self.plan_read(index, index.next(), 0, id)
    }

    /// A job for the read lane that fetches `len` bytes of a snapshot's state at `offset`, fewer at
    /// its end; `None` if that snapshot is not saved yet or was deleted.
    #[must_use]
    pub fn plan_snapshot_read(
        &self,
        index: LogIndex,
        offset: u64,
        len: usize,
        id: JobId,
    ) -> Option<Job> {
        let op = self.snapshots.read(index, offset, len)?;
        Some(Job { id, lane: Lane::Read, ops: vec![op] })
    }

    /// Whether a file is still kept. A read that fails because its file was deleted meanwhile is not a disk failure.
    #[must_use]
    pub fn keeps(&self, file: FileName) -> bool {
        match file {
            FileName::Segment(number) | FileName::Index(number) => number >= self.segments.first(),
            FileName::Snapshot(index) => self.snapshots.is_saved(index),
            FileName::Identity
            | FileName::IdentityTemporary
            | FileName::SnapshotTemporary
            | FileName::Vote => true,
        }
    }

    /// The index at which the log begins, even if that entry is missing. Earlier entries may be archived.
    #[must_use]
    pub fn first_index(&self) -> LogIndex {
        self.entries.first()
    }

    /// The seed of the records' checksums.
    #[must_use]
    pub fn record_seed(&self) -> ChecksumSeed {
        self.owner.record_seed()
    }

    /// Whether a job of the write lane is under way.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        self.under_way.is_some()
    }

    /// The number of segment files.
    #[must_use]
    pub fn segments(&self) -> u64 {
        self.segments.count()
    }

    /// Bytes in all segments, with the flush under way.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segments.bytes()
    }

    /// Bytes in all files of the log, its indices and its snapshots, with what is being written.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.bytes() + self.segments.index_bytes() + self.snapshots.bytes()
    }

    /// Deletes all unneeded segments at once, to free space on a full disk. Safe while a job is under way: these
    /// segments are not needed, whether or not that job completes.
    pub fn delete_all_that_may_go(&mut self, ops: &mut Vec<DiskOp>) {
        loop {
            let count = ops.len();
            self.delete_oldest(ops);
            if ops.len() == count {
                return;
            }
        }
    }

    /// Checks what must always hold; cheap enough to run after every step of a test.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub fn check_invariants(&self) {
        self.segments.check_invariants();
        self.archive.check_invariants();
        self.check_latest();
    }

    /// Checks the invariants whose cost does not grow with the size of the store.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub fn check_latest(&self) {
        let archived_in = self.archive.first_segment().unwrap_or(self.segments.first());
        assert!(archived_in >= self.segments.first(), "archived_entries_in_existing_segments");
        self.snapshots.check_invariants();
        let tail_bytes = self.segments.tail_bytes();
        assert_eq!(tail_bytes % format::FLUSH_ALIGNMENT as u64, 0, "flushes_are_aligned");
        assert!(self.entries.end() <= self.last_index.next(), "readable_entries_within_log");
        assert!(
            self.entries.first() == LogIndex(1) || self.snapshots.has_any(),
            "snapshot_stands_for_what_is_gone"
        );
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
        let flush = self.under_way.as_ref().and_then(|job| job.flush.as_ref());
        let mut io = flush.and_then(|flush| flush.io).unwrap_or(self.durable_io);
        for persist in &self.queue {
            assert!(persist.io > io, "persists_in_order");
            io = persist.io;
        }
    }
}
