//! Cleaning: reads the live records of the oldest segment, so that they can be moved and the segment deleted.
//!
//! Owns the decision when to clean, and the read position. Next: `copies`, which has the records written.
//!
//! Only the oldest segment is ever deleted, as in a log-structured file system whose log is a ring (Rosenblum and
//! Ousterhout, "The Design and Implementation of a Log-Structured File System", SOSP 1991). A live record is read,
//! verified, and rewritten at the log's end; the old slot is used until the new one is durable. Both hold the same
//! bytes, so a crash in between does no harm.

use super::copies::MOVED_PER_OWN_BYTE;
use super::places::Places;
use crate::ids::LogIndex;
use crate::limits::bounds;
use crate::record::{ChecksumSeed, Record};
use crate::storage::disk::{DiskOp, FileName};
use crate::storage::log::{Log, Slot};
use crate::storage::read::{is_within_reach, record_at};
use alloc::vec::Vec;
use bytes::Bytes;
use core::iter::repeat_n;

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
                Some(last) if is_within_reach(last.end, slot) => {
                    bytes += slot.end() - last.end;
                    last.end = slot.end();
                    last.entries += 1;
                }
                Some(_) | None => {
                    if bounds::CLEANING_READS_MAX.is_reached_by(plan.reads.len())
                        || bounds::CLEANING_READ_BYTES_MAX.is_exceeded_by(bytes)
                    {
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

    /// Each entry with its slot and, if that is intact in `reads`, its record.
    pub(crate) fn decode(
        &self,
        seed: ChecksumSeed,
        reads: &[Bytes],
    ) -> impl Iterator<Item = (LogIndex, Slot, Option<Record>)> {
        let planned = self.reads.iter().enumerate();
        let sources = planned.flat_map(|(at, read)| repeat_n((at, read.offset), read.entries));
        self.entries.iter().zip(sources).map(move |(&(index, slot), (at, start))| {
            (index, slot, reads.get(at).and_then(|read| record_at(seed, read, start, index, slot)))
        })
    }

    pub(crate) fn ops(&self) -> Vec<DiskOp> {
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

/// The progress of cleaning.
#[derive(Debug, Default)]
pub(super) struct Cleaning {
    /// Bytes that segments may hold beyond the log plus twice the archive.
    slack_bytes: u64,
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

impl Cleaning {
    pub(super) fn new(slack_bytes: u64) -> Self {
        Self { slack_bytes, ..Self::default() }
    }

    pub(super) fn set_slack(&mut self, bytes: u64) {
        self.slack_bytes = bytes;
    }

    /// The next read; `None` if cleaning is not due, not possible, or already reading.
    pub(super) fn plan(
        &mut self,
        log: &Log,
        places: &mut Places,
        waiting_bytes: u64,
        is_idle: bool,
    ) -> Option<CleaningPlan> {
        let segment = log.segments().first();
        if self.is_reading
            || bounds::CLEANING_WAITING_BYTES_MAX.is_reached_by(waiting_bytes)
            || !log.can_spare_oldest()
            || places.first_segment() != Some(segment)
            || !self.is_due(log, places)
        {
            return None;
        }
        if self.segment != segment {
            self.segment = segment;
            self.next = LogIndex::ZERO;
        }
        let bytes_max = bounds::CLEANING_READ_BYTES_MAX.get();
        let mut found = places.in_segment(segment, self.next, bytes_max);
        if found.is_empty() && waiting_bytes == 0 && is_idle {
            // All records that were read have moved, so the remaining ones were archived behind the read position.
            found = places.in_segment(segment, LogIndex::ZERO, bytes_max);
        }
        found.truncate(self.entries_max.take().unwrap_or(usize::MAX));
        let plan = CleaningPlan::of(segment, found);
        let (last, _) = plan.entries.last()?;
        self.next = last.next();
        self.is_reading = true;
        Some(plan)
    }

    pub(super) fn read_done(&mut self) {
        self.is_reading = false;
    }

    /// Has the first half of a failed read tried again. Returns false for a single record.
    pub(super) fn retry_half(&mut self, plan: &CleaningPlan) -> bool {
        let half = plan.entries.len() / 2;
        if half > 0 {
            (self.is_reading, self.next, self.entries_max) = (false, plan.entries[0].0, Some(half));
        }
        half > 0
    }

    /// Whether cleaning must run now to keep disk usage within the log, plus twice the archive, plus the slack.
    /// Iterates over the segments only after one was created or deleted.
    fn is_due(&mut self, log: &Log, places: &Places) -> bool {
        let archived = places.bytes();
        let bytes_max = log.entries().bytes() + 2 * archived + self.slack_bytes;
        if bounds::SLACK_BYTES.note_if(log.segments().bytes() > bytes_max) {
            return true;
        }
        if log.segments().bytes() + archived / MOVED_PER_OWN_BYTE <= bytes_max {
            return false;
        }
        let judged = (log.segments().first(), log.segments().last());
        if self.judged != judged {
            self.judged = judged;
            self.was_due = peak_bytes(log, places) > bytes_max;
        }
        self.was_due
    }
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
fn peak_bytes(log: &Log, places: &Places) -> u64 {
    let (mut bytes, mut peak) = (log.segments().bytes(), 0);
    let mut archived = places.by_segment().peekable();
    for (segment, segment_bytes) in log.segments().deletable() {
        let live = archived.next_if(|(other, _)| *other == segment).map_or(0, |(_, live)| live);
        bytes = bytes - segment_bytes + live + live / MOVED_PER_OWN_BYTE;
        peak = peak.max(bytes);
    }
    peak
}
