//! Entries that leave the log: they are archived, moved by cleaning, or dropped.
//!
//! Owns the copies that wait to be written: repairs (records that other members sent) and moves (live records that keep
//! the oldest segment from being deleted). Never decides what is live: the engine does. Next: `archive` for the map,
//! `store` for the flushes that carry the copies.
//!
//! Only the oldest segment is ever deleted, as in a log-structured file system whose log is a ring (Rosenblum and
//! Ousterhout, "The Design and Implementation of a Log-Structured File System", SOSP 1991). A live record is read,
//! verified, and rewritten at the log's end; the old slot is used until the new one is durable. Both hold the same
//! bytes, so a crash in between does no harm.
//!
//! A copy says nothing about where the log ends and replaces no entry. A record that turns out to be damaged is left
//! out, and the engine is told that its entry is missing.

use super::disk::{DiskOp, FileName, Job, JobId, Lane};
use super::entries::Slot;
use super::flush::Draft;
use super::format;
use super::read::{GAP_BYTES_MAX, ReadPlan, record_at};
use super::store::Store;
use crate::ids::LogIndex;
use crate::record::Record;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// Bytes of moved records that a flush carries per byte of new entries: during cleaning, copies make up two thirds of
/// the writes.
const MOVED_PER_OWN_BYTE: u64 = 2;
/// A flush may always carry this many moved bytes, so that cleaning also progresses on an idle node.
const MOVED_BYTES_MIN: u64 = 64 * 1024;
/// A flush carries repairs up to this many bytes, or up to the size of its new entries if that is more.
const REPAIRED_BYTES_MIN: u64 = 1024 * 1024;
/// Bytes of live records that one read for cleaning fetches.
const READ_BYTES_MAX: u64 = 1024 * 1024;
/// Cleaning starts no read while this many bytes wait to be written: enough for a large flush.
const WAITING_BYTES_MAX: u64 = 4 * READ_BYTES_MAX;
/// Most read operations in one cleaning job.
const READ_OPS_MAX: usize = 64;

/// Overhead of a record that holds a single message, bytes. It counts as live, since relocation would not free it.
const BYTES_AROUND_A_BODY: u64 = 96;

/// A record that is to be written again.
#[derive(Debug)]
pub(super) struct PendingCopy {
    pub(super) record: Record,
    /// Its current slot in the archive; `None` for a repair.
    pub(super) from: Option<Slot>,
}

/// A copy that is being written.
#[derive(Clone, Copy, Debug)]
struct CopyInFlight {
    index: LogIndex,
    from: Option<Slot>,
    to: Slot,
}

/// The queued copies, and the read position of cleaning in the oldest segment.
#[derive(Debug, Default)]
pub(super) struct Copies {
    repairs: VecDeque<Record>,
    moves: VecDeque<(Record, Slot)>,
    moves_bytes: u64,
    /// The copies in the flush under way.
    under_way: Vec<CopyInFlight>,
    /// Cancelled repairs. They are reported together with the written ones.
    forgotten: Vec<LogIndex>,
    is_reading: bool,
    /// The segment that is being cleaned, and up to where its entries have been read.
    segment: u64,
    next: LogIndex,
    /// Limit on the entries of the next read, set after a larger read failed.
    entries_max: Option<usize>,
    /// Cached result of the peak estimate, valid while `judged` holds the first and the last segment's numbers.
    was_due: bool,
    judged: (u64, u64),
}

impl Copies {
    fn next(&mut self) -> Option<PendingCopy> {
        if let Some(record) = self.repairs.pop_front() {
            return Some(PendingCopy { record, from: None });
        }
        let (record, from) = self.moves.pop_front()?;
        self.moves_bytes -= record.bytes().len() as u64;
        Some(PendingCopy { record, from: Some(from) })
    }

    fn peek(&self) -> Option<(&Record, Option<Slot>)> {
        let repair = self.repairs.front().map(|record| (record, None));
        repair.or_else(|| self.moves.front().map(|(record, from)| (record, Some(*from))))
    }
}

/// Live records of the oldest segment that a job reads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CleaningPlan {
    segment: u64,
    reads: Vec<CleaningRead>,
    entries: Vec<(LogIndex, Slot)>,
}

/// The byte range of one read, and the number of entries in it.
#[derive(Clone, PartialEq, Eq, Debug)]
struct CleaningRead {
    offset: u64,
    end: u64,
    entries: usize,
}

impl CleaningPlan {
    /// Merges nearby entries into one read. Leaves out the entries that exceed the limits of a job.
    fn of(segment: u64, entries: Vec<(LogIndex, Slot)>) -> Self {
        let mut plan = Self { segment, reads: Vec::new(), entries };
        let mut bytes = 0;
        for at in 0..plan.entries.len() {
            let (_, slot) = plan.entries[at];
            match plan.reads.last_mut() {
                Some(last)
                    if slot.offset() >= last.end && slot.offset() - last.end <= GAP_BYTES_MAX =>
                {
                    bytes += slot.end() - last.end;
                    last.end = slot.end();
                    last.entries += 1;
                }
                Some(_) | None => {
                    if plan.reads.len() == READ_OPS_MAX || bytes > READ_BYTES_MAX {
                        plan.entries.truncate(at);
                        break;
                    }
                    bytes += slot.len() as u64;
                    let (offset, end) = (slot.offset(), slot.end());
                    plan.reads.push(CleaningRead { offset, end, entries: 1 });
                }
            }
        }
        plan
    }

    fn ops(&self) -> Vec<DiskOp> {
        let file = self.file();
        let op = |read: &CleaningRead| {
            let len = usize::try_from(read.end - read.offset).expect("bounded by a segment");
            DiskOp::Read { file, offset: read.offset, len }
        };
        self.reads.iter().map(op).collect()
    }

    /// Which file the records are in.
    #[must_use]
    pub fn file(&self) -> FileName {
        FileName::Segment(self.segment)
    }
}

impl Store {
    /// Removes the entries before `first` from the log. The removed entries that are listed in `keep` are archived and
    /// stay readable. The entries in `release` leave the archive.
    ///
    /// Removes only entries that the older saved snapshot covers. Removes none while a reset is pending or the log has
    /// not reached the newer snapshot: until then the segment of the reset is needed. Entries that stay in the log for
    /// these reasons must be listed again in a later call.
    ///
    /// # Panics
    /// If `keep` or `release` is not in ascending order.
    pub fn purge(&mut self, first: LogIndex, keep: &[LogIndex], release: &[LogIndex]) {
        assert!(keep.is_sorted(), "entries to keep come in order");
        assert!(release.is_sorted(), "entries to release come in order");
        for index in release {
            self.archive.remove(*index);
        }
        self.forget_repairs(|index| release.binary_search(&index).is_ok());
        if self.is_purge_blocked() {
            return;
        }
        let log_first = self.entries.first();
        let first = first.min(self.snapshots.covered().next()).min(self.entries.end());
        for index in keep.iter().copied().filter(|index| (log_first..first).contains(index)) {
            if let Some(slot) = self.entries.slot(index) {
                self.archive.insert(index, slot);
            }
        }
        // The copy that repaired a damaged entry is kept only if the entry is.
        self.archive.retain(log_first, first, |index| keep.binary_search(&index).is_ok());
        self.entries.forget_before(first);
        self.segments.purge(self.entries.first());
    }

    /// Drops the archived entries before the log's first that are not in `live`. Returns, in order, the entries that
    /// need repair: live ones that the archive lacks, and damaged ones in the log.
    ///
    /// Call this after opening the store and after a persist that resets the log. Cleaning waits for the first call.
    ///
    /// # Panics
    /// If `live` is not in ascending order.
    pub fn settle(&mut self, live: &[LogIndex]) -> Vec<LogIndex> {
        assert!(live.is_sorted(), "live entries come in order");
        self.is_settled = true;
        let log_first = self.entries.first();
        let (live, _) = live.split_at(live.partition_point(|index| *index < log_first));
        let mut rest = live.iter().copied().peekable();
        self.archive.retain(LogIndex::ZERO, log_first, |index| {
            while rest.next_if(|live| *live < index).is_some() {}
            rest.peek() == Some(&index)
        });
        self.forget_repairs(|index| index < log_first && live.binary_search(&index).is_err());
        if !self.is_purge_blocked() {
            self.segments.purge(log_first);
        }
        let mut missing: Vec<LogIndex> =
            live.iter().copied().filter(|index| self.slot(*index).is_none()).collect();
        missing.extend(self.entries.holes().filter(|index| self.slot(*index).is_none()));
        missing
    }

    /// Queues repairs: records of committed entries that are missing, before the log's first entry or in the log. A
    /// later [`Written`](super::Written) reports each, once it is durable or was released.
    pub fn archive(&mut self, records: Vec<Record>) {
        self.copies.repairs.extend(records);
    }

    /// Marks an entry that cannot be read back as missing.
    pub fn mark_damaged(&mut self, index: LogIndex) {
        let is_in_log = self.entries.slot(index).is_some();
        if is_in_log {
            self.entries.make_hole(index);
        }
        if is_in_log || self.archive.remove(index).is_some() {
            self.damaged += 1;
        }
    }

    /// Marks an entry that `plan` failed to read as missing, unless it has moved since. Returns whether the entry is
    /// missing now.
    pub fn mark_unreadable(&mut self, plan: &ReadPlan, index: LogIndex) -> bool {
        if self.slot(index).is_some() && self.slot(index) == plan.slot(index) {
            self.mark_damaged(index);
        }
        self.slot(index).is_none()
    }

    /// Number of records, headers and files, other than snapshots, found damaged since the store was opened.
    #[must_use]
    pub fn damaged(&self) -> u64 {
        self.damaged
    }

    /// How many entries are archived.
    #[must_use]
    pub fn archived_entries(&self) -> u64 {
        self.archive.len()
    }

    /// Archived entries, in order.
    pub fn archived(&self) -> impl Iterator<Item = LogIndex> + '_ {
        self.archive.iter().map(|(index, _)| index)
    }

    /// Bytes of the records in the log and in the archive.
    #[must_use]
    pub fn live_bytes(&self) -> u64 {
        self.entries.bytes() + self.archive.bytes()
    }

    /// Takes archived entries with their live bytes. Returns the entries of which less than `1 / parts` is live, each
    /// with its dead bytes.
    #[must_use]
    pub fn sparse(&self, entries: &[(LogIndex, u32)], parts: u64) -> Vec<(LogIndex, u64)> {
        let weigh = |(index, live): &(LogIndex, u32)| {
            let bytes = self.archive.slot(*index)?.len() as u64;
            let live = u64::from(*live) + BYTES_AROUND_A_BODY;
            (live * parts < bytes).then(|| (*index, bytes - live))
        };
        entries.iter().filter_map(weigh).collect()
    }

    /// Where an entry lies, if it is durable and not replaced.
    pub(super) fn slot(&self, index: LogIndex) -> Option<Slot> {
        if index >= self.entries.end() {
            return None;
        }
        self.entries.slot(index).or_else(|| self.archive.slot(index))
    }

    /// Cancels the repairs of entries that are no longer needed.
    fn forget_repairs(&mut self, is_gone: impl Fn(LogIndex) -> bool) {
        let mut forgotten = core::mem::take(&mut self.copies.forgotten);
        self.copies.repairs.retain(|record| {
            let stays = !is_gone(record.index());
            if !stays {
                forgotten.push(record.index());
            }
            stays
        });
        let is_gone = |copy: &mut CopyInFlight| copy.from.is_none() && is_gone(copy.index);
        let gone = self.copies.under_way.extract_if(.., is_gone);
        forgotten.extend(gone.map(|copy| copy.index));
        self.copies.forgotten = forgotten;
    }

    /// Dequeues the copies for a flush that has `records_bytes` of new entries.
    #[inline]
    pub(super) fn copies_that_fit(&mut self, records_bytes: u64) -> Vec<PendingCopy> {
        if self.copies.peek().is_none() { Vec::new() } else { self.next_copies(records_bytes) }
    }

    #[inline(never)]
    fn next_copies(&mut self, records_bytes: u64) -> Vec<PendingCopy> {
        let mut copies = Vec::new();
        let own_bytes = format::RESET_HEADER_BYTES as u64
            + format::flush_bytes(records_bytes)
            + format::FLUSH_ALIGNMENT as u64;
        let room = self.segment_bytes_max.saturating_sub(own_bytes);
        let mut bytes = 0;
        while let Some((record, from)) = self.copies.peek() {
            let share = match from {
                Some(_) => MOVED_BYTES_MIN.max(MOVED_PER_OWN_BYTE * records_bytes),
                None => REPAIRED_BYTES_MIN.max(records_bytes),
            };
            let with_this = bytes + record.bytes().len() as u64;
            let is_first = bytes == 0 && (records_bytes == 0 || with_this <= room);
            if !is_first && with_this > room.min(share) {
                break;
            }
            let is_wanted = from.is_none() || self.archive.slot(record.index()) == from;
            let copy = self.copies.next().expect("peek returned a copy");
            if is_wanted {
                bytes = with_this;
                copies.push(copy);
            }
        }
        copies
    }

    /// Adds copies to a flush.
    #[inline(never)]
    pub(super) fn write_copies(&mut self, copies: Vec<PendingCopy>, flush: &mut Draft) {
        for PendingCopy { record, from } in copies {
            self.index.push_record(&record, true);
            let copied = CopyInFlight { index: record.index(), from, to: flush.push(record) };
            self.copies.under_way.push(copied);
        }
    }

    /// Puts the copies under way into the archive, now that they are durable. Returns the finished and cancelled
    /// repairs.
    pub(super) fn take_copied(&mut self) -> Vec<LogIndex> {
        let mut archived = core::mem::take(&mut self.copies.forgotten);
        for copy in core::mem::take(&mut self.copies.under_way) {
            match copy.from {
                // The entry may have been released or found damaged meanwhile.
                Some(from) if self.archive.slot(copy.index) == Some(from) => {
                    self.archive.insert(copy.index, copy.to);
                }
                Some(_) => {}
                None => {
                    if self.slot(copy.index).is_none() {
                        self.archive.insert(copy.index, copy.to);
                    }
                    archived.push(copy.index);
                }
            }
        }
        archived
    }

    /// Deletes the oldest segment if nothing in it is needed.
    pub(super) fn delete_oldest(&mut self, ops: &mut Vec<DiskOp>) {
        let oldest = self.segments.first();
        if self.segments.is_deletable(oldest)
            && self.archive.first_segment() != Some(oldest)
            && !self.is_reset_pending()
        {
            self.segments.delete_oldest(ops);
        }
    }

    /// Whether cleaning must run now to keep disk usage within the log, plus twice the archive, plus the slack.
    /// Iterates over the segments only after one was created or deleted.
    fn is_cleaning_due(&mut self) -> bool {
        let archived = self.archive.bytes();
        let bytes_max = self.live_bytes() + archived + self.slack_bytes;
        if self.bytes() > bytes_max {
            return true;
        }
        if self.bytes() + archived / MOVED_PER_OWN_BYTE <= bytes_max {
            return false;
        }
        let judged = (self.segments.first(), self.segments.last());
        if self.copies.judged != judged {
            self.copies.judged = judged;
            self.copies.was_due = self.peak_bytes() > bytes_max;
        }
        self.copies.was_due
    }

    /// Peak disk usage if cleaning starts now and does not pause.
    ///
    /// By the time a segment is deleted, the live records in it and in all older segments have been rewritten, along
    /// with half as many bytes of new entries (the pace is two to one):
    ///
    /// ```text
    /// peak(segment) = bytes after it + live bytes up to it * (1 + 1/2)
    /// ```
    ///
    /// During cleaning these sums are constant: writing three bytes, two of them copies, takes three off the second
    /// term. Without cleaning they grow with every write. So it is enough to start when the largest sum reaches the
    /// bound. Sparse segments can therefore wait longer than fully live ones, which must start moving when disk usage
    /// is 1.5 times their size. A segment that leaves the log later is followed by little more than the log, and stays
    /// below the bound.
    fn peak_bytes(&self) -> u64 {
        let (mut bytes, mut peak) = (self.bytes(), 0);
        let mut archived = self.archive.by_segment().peekable();
        for (segment, segment_bytes) in self.segments.deletable() {
            let live = archived.next_if(|(other, _)| *other == segment).map_or(0, |(_, live)| live);
            bytes = bytes - segment_bytes + live + live / MOVED_PER_OWN_BYTE;
            peak = peak.max(bytes);
        }
        peak
    }

    /// Plans a job that reads live records from the oldest segment, so that they can be moved. `None` if cleaning is
    /// not due, not possible, or already reading. [`take_cleaned`](Self::take_cleaned) must follow.
    pub fn plan_cleaning(&mut self, id: JobId) -> Option<(Job, CleaningPlan)> {
        let segment = self.segments.first();
        if self.copies.is_reading
            || self.copies.moves_bytes >= WAITING_BYTES_MAX
            || !self.is_settled
            || !self.segments.is_deletable(segment)
            || self.archive.first_segment() != Some(segment)
            || self.is_reset_pending()
            || !self.is_cleaning_due()
        {
            return None;
        }
        if self.copies.segment != segment {
            self.copies.segment = segment;
            self.copies.next = LogIndex::ZERO;
        }
        let mut found = self.archive.in_segment(segment, self.copies.next, READ_BYTES_MAX);
        if found.is_empty() && self.copies.moves.is_empty() && self.under_way.is_none() {
            // All records that were read have moved, so the remaining ones were archived behind the read position.
            found = self.archive.in_segment(segment, LogIndex::ZERO, READ_BYTES_MAX);
        }
        found.truncate(self.copies.entries_max.take().unwrap_or(usize::MAX));
        let plan = CleaningPlan::of(segment, found);
        let (last, _) = plan.entries.last()?;
        self.copies.next = last.next();
        self.copies.is_reading = true;
        Some((Job { id, lane: Lane::Read, ops: plan.ops() }, plan))
    }

    /// Handles the result of a [`plan_cleaning`](Self::plan_cleaning) job; `reads` is empty if the file was deleted.
    /// Queues the intact records. Marks the damaged entries as missing and returns them.
    pub fn take_cleaned(&mut self, plan: &CleaningPlan, reads: &[Bytes]) -> Vec<LogIndex> {
        self.copies.is_reading = false;
        let mut damaged = Vec::new();
        if reads.is_empty() {
            return damaged;
        }
        let mut entries = plan.entries.iter().copied();
        for (at, read) in plan.reads.iter().enumerate() {
            let bytes = reads.get(at).cloned().unwrap_or_default();
            for (index, slot) in entries.by_ref().take(read.entries) {
                if self.archive.slot(index) != Some(slot) {
                    continue;
                }
                match record_at(self.record_seed(), &bytes, read.offset, index, slot) {
                    Some(record) => {
                        self.copies.moves_bytes += slot.len() as u64;
                        self.copies.moves.push_back((record, slot));
                    }
                    None => {
                        self.mark_damaged(index);
                        damaged.push(index);
                    }
                }
            }
        }
        damaged
    }

    /// Handles a failed read of a [`plan_cleaning`](Self::plan_cleaning) job. A plan of several records is retried with
    /// its first half, to isolate the damaged one. A single record is marked as missing and returned.
    pub fn take_uncleaned(&mut self, plan: &CleaningPlan) -> Vec<LogIndex> {
        if plan.entries.len() == 1 {
            return self.take_cleaned(plan, &[Bytes::new()]);
        }
        self.copies.is_reading = false;
        self.copies.next = plan.entries[0].0;
        self.copies.entries_max = Some(plan.entries.len() / 2);
        Vec::new()
    }
}
