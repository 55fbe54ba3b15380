//! Logs the progress of opening a long log.
//!
//! Owns the counts of the bytes that recovery has read and has yet to read, and then of the snapshot bytes restored;
//! logs a line every second. Never changes what is read.
//! Next: `engine::storage` (`recovery`), which reads.

use crate::log;
use bytes::Bytes;
use engine::engine::Config;
use engine::ids::LogIndex;
use engine::replica::{OpenError, Replica};
use engine::state_machine::StateMachine;
use engine::storage::disk::{Disk, DiskError, DiskOp, FileName};
use engine::storage::format::{FLUSH_HEADER_BYTES, RESET_HEADER_BYTES, SegmentHeader};
use engine::time::Now;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval between progress lines; a shorter recovery logs none.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The current phase of opening the log, with its finished and total bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RecoveryProgress {
    Reading(u64, u64),
    Restoring(u64, u64),
}

impl RecoveryProgress {
    /// Logs a progress line.
    pub(crate) fn log_progress(self, elapsed: Duration) {
        let seconds = elapsed.as_secs();
        let (what, done, total) = match self {
            Self::Reading(done, total) => ("opening the log", done, total),
            Self::Restoring(done, total) => ("restoring the state", done, total),
        };
        let share = (done * 100).checked_div(total).unwrap_or(100);
        let (done, total) = (done >> 20, total >> 20);
        log::info!("{what}: {share}%, {done} of {total} MiB in {seconds} s");
    }
}

/// Opens a replica. `clock` returns the elapsed time; `tell` gets the progress once a second.
pub(crate) fn open<M: StateMachine>(
    config: Config,
    machine: M,
    now: Now,
    disk: &mut impl Disk,
    clock: impl Fn() -> Duration,
    tell: impl FnMut(RecoveryProgress, Duration),
) -> Result<Replica<M>, OpenError> {
    let pace = RefCell::new(ProgressThrottle { clock, tell, told_at: Duration::ZERO });
    let is_restoring = Cell::new(false);
    let mut reading = CountingDisk {
        disk,
        pace: &pace,
        segments: Vec::new(),
        whole: Vec::new(),
        first_read: 0,
        read_bytes: 0,
        is_restoring: &is_restoring,
        place: (0, 0),
    };
    let mut restored = |done: usize, total: usize| {
        is_restoring.set(true);
        pace.borrow_mut().report_if_due(|| RecoveryProgress::Restoring(done as u64, total as u64));
    };
    Replica::open_telling(config, machine, now, &mut reading, &mut restored)
}

/// Limits progress reports to one a second.
struct ProgressThrottle<C, T> {
    clock: C,
    tell: T,
    told_at: Duration,
}

impl<C: Fn() -> Duration, T: FnMut(RecoveryProgress, Duration)> ProgressThrottle<C, T> {
    fn report_if_due(&mut self, stage: impl FnOnce() -> RecoveryProgress) {
        let elapsed = (self.clock)();
        if elapsed >= self.told_at + PROGRESS_INTERVAL {
            self.told_at = elapsed;
            (self.tell)(stage(), elapsed);
        }
    }
}

/// A log segment file, as tracked for the progress report.
#[derive(Clone, Copy, Debug)]
struct Segment {
    number: u64,
    bytes: u64,
    has_index: bool,
}

/// A disk wrapper that counts what recovery reads.
struct CountingDisk<'a, D, C, T> {
    disk: &'a mut D,
    pace: &'a RefCell<ProgressThrottle<C, T>>,
    segments: Vec<Segment>,
    /// The newest snapshot and the index files, each with its number of unread bytes.
    whole: Vec<(FileName, u64)>,
    /// The first segment that is read in full. The snapshot covers the earlier ones; if they have an index, only the
    /// index is read.
    first_read: u64,
    read_bytes: u64,
    /// Whether the snapshot is being read a second time, to restore the state machine.
    is_restoring: &'a Cell<bool>,
    /// The number of the segment being read, and the offset reached in it.
    place: (u64, u64),
}

impl<D: Disk, C, T> CountingDisk<'_, D, C, T> {
    /// Finds the segment with the first entry after the newest snapshot.
    fn first_segment_after_snapshot(&mut self, snapshot: LogIndex) -> u64 {
        let disk = &mut *self.disk;
        let is_before = |segment: &Segment| {
            let file = FileName::Segment(segment.number);
            let op = DiskOp::Read { file, offset: 0, len: RESET_HEADER_BYTES };
            let header = disk.perform(&op).ok().and_then(|it| SegmentHeader::decode(&it).ok());
            header.is_some_and(|header| header.first_index <= snapshot.next())
        };
        let after = self.segments.partition_point(is_before);
        after.checked_sub(1).map_or(0, |at| self.segments[at].number)
    }

    /// An estimate of the bytes left to read.
    fn unread_bytes(&self) -> u64 {
        let (number, offset) = self.place;
        let is_read = |segment: &&Segment| {
            segment.number >= number && (segment.number >= self.first_read || !segment.has_index)
        };
        let done = |segment: &Segment| if segment.number == number { offset } else { 0 };
        let unread = |segment: &Segment| segment.bytes.saturating_sub(done(segment));
        let segments: u64 = self.segments.iter().filter(is_read).map(unread).sum();
        segments + self.whole.iter().map(|(_, bytes)| bytes).sum::<u64>()
    }

    /// Counts a read. Early reads of headers and reads of single records do not advance the position.
    fn count_read(&mut self, file: FileName, offset: u64, len: u64) {
        self.read_bytes += len;
        let FileName::Segment(number) = file else {
            // An index file is read in one operation, a snapshot in pieces.
            let len = if let FileName::Snapshot(_) = file { len } else { u64::MAX };
            let unread = self.whole.iter_mut().filter(|(other, _)| *other == file);
            return unread.for_each(|(_, bytes)| *bytes = bytes.saturating_sub(len));
        };
        let is_scan = len > FLUSH_HEADER_BYTES as u64 && (offset == 0 || number == self.place.0);
        if is_scan {
            // Recovery reads the last flush (batch of records) twice, and padding may follow it. The reported position
            // must not move back.
            let reached = if offset == 0 { len } else { self.place.1.max(offset + len) };
            self.place = (number, reached);
            // If the snapshot is unusable, the whole log is read after all.
            self.first_read = self.first_read.min(number);
        }
    }
}

impl<D: Disk, C: Fn() -> Duration, T: FnMut(RecoveryProgress, Duration)> Disk
    for CountingDisk<'_, D, C, T>
{
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError> {
        let files = self.disk.list()?;
        // Recovery lists the files several times.
        if !self.segments.is_empty() {
            return Ok(files);
        }
        let mut indices = BTreeMap::new();
        let (mut newest, mut newest_bytes) = (LogIndex::ZERO, 0);
        for (file, bytes) in &files {
            match file {
                FileName::Index(number) => _ = indices.insert(*number, *bytes),
                FileName::Snapshot(last) if *last > newest => {
                    (newest, newest_bytes) = (*last, *bytes);
                }
                FileName::Snapshot(_)
                | FileName::Segment(_)
                | FileName::Spare(_)
                | FileName::Identity
                | FileName::IdentityTemporary
                | FileName::Vote
                | FileName::SnapshotTemporary => {}
            }
        }
        for (file, bytes) in &files {
            if let FileName::Segment(number) = *file {
                let has_index = indices.contains_key(&number);
                self.segments.push(Segment { number, bytes: *bytes, has_index });
            }
        }
        self.segments.sort_unstable_by_key(|segment| segment.number);
        self.first_read = self.first_segment_after_snapshot(newest);
        let indices =
            indices.range(..self.first_read).map(|(n, bytes)| (FileName::Index(*n), *bytes));
        self.whole = indices.chain([(FileName::Snapshot(newest), newest_bytes)]).collect();
        Ok(files)
    }

    fn perform(&mut self, op: &DiskOp) -> Result<Bytes, DiskError> {
        let done = self.disk.perform(op)?;
        if let DiskOp::Read { file, offset, .. } = op {
            self.count_read(*file, *offset, done.len() as u64);
        }
        let (read, pace) = (self.read_bytes, self.pace);
        if !self.is_restoring.get() {
            pace.borrow_mut()
                .report_if_due(|| RecoveryProgress::Reading(read, read + self.unread_bytes()));
        }
        Ok(done)
    }
}

#[cfg(test)]
#[path = "opening_tests.rs"]
mod tests;
