//! Reports the contents of a data directory, even a damaged one.
//!
//! Owns the inspection, which reads and checks every byte. Never writes, and never stops at damage: if a node would
//! refuse to start, that is one of the findings. Next: `scan` and `recovery` for the checks.

use super::read_only::{ReadOnly, find_owner};
use crate::hlc::Hlc;
use crate::ids::LogIndex;
use crate::raft::{HardState, LogPosition};
use crate::record::damage::{Damage, Damaged};
use crate::storage::directory::{Files, read_replaceable};
use crate::storage::disk::{Disk, DiskError, FileName};
use crate::storage::error::StorageError;
use crate::storage::format::{FlushHeader, Owner, SEGMENT_FIRST};
use crate::storage::identity::Identity;
use crate::storage::log::{HighWaterMark, Index, ReconfigurationMark, Vote};
use crate::storage::recovery::{Load, read_snapshot};
use crate::storage::scan::{Expected, Found, Scan, ScannedFlush, ScannedRecord};
use crate::storage::store::Store;
use alloc::vec::Vec;

/// The findings about one segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentFindings {
    /// The segment's number, as in its file name.
    pub segment: u64,
    /// Bytes of the file.
    pub bytes: u64,
    /// Whether the segment resets the log.
    pub is_reset: bool,
    /// Flushes with a whole header.
    pub flushes: u64,
    /// Whole records that were appended to the log here, replaced ones too.
    pub entries: u64,
    /// The first and the last index among them, if there are any.
    pub range: Option<(LogIndex, LogIndex)>,
    /// Whole records that are copies of older entries.
    pub archived: u64,
    /// Bytes of a torn tail.
    pub torn_bytes: u64,
    /// Bytes of its index, if it is closed and has one, whole or damaged.
    pub index_bytes: Option<u64>,
}

impl SegmentFindings {
    fn take(&mut self, flush: &ScannedFlush) {
        self.flushes += 1;
        for record in &flush.records {
            if record.is_archived {
                self.archived += 1;
                continue;
            }
            self.entries += 1;
            let (first, last) = self.range.unwrap_or((record.index, record.index));
            self.range = Some((first.min(record.index), last.max(record.index)));
        }
    }
}

/// The findings about one snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotFindings {
    /// The snapshot's last entry, according to its file name.
    pub index: LogIndex,
    /// Bytes of the file.
    pub bytes: u64,
    /// Whether the snapshot passes all checks.
    pub is_whole: bool,
}

/// What a node would start with.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Start {
    /// Term, vote and known commit index.
    pub hard_state: HardState,
    /// The last entry in the snapshot that recovery chooses; 0 without one.
    pub snapshot: LogIndex,
    /// The log begins after this.
    pub base: LogIndex,
    /// The log ends here, before the first entry that is missing.
    pub last_index: LogIndex,
    /// The position up to which the log must be repaired before the node may lead; 0 if nothing is missing.
    pub vouched: LogPosition,
    /// Bytes of records in the log, and of older ones that may still be needed.
    pub live_bytes: u64,
}

/// Everything that was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Inspection {
    /// Whose directory it is, or why that is not known.
    pub identity: Result<Identity, StorageError>,
    /// The segments, in order.
    pub segments: Vec<SegmentFindings>,
    /// The snapshots, in order.
    pub snapshots: Vec<SnapshotFindings>,
    /// What a node would start with, or why it would refuse.
    pub start: Result<Start, StorageError>,
    /// Everything that is damaged, where and how.
    pub damaged: Vec<Damaged>,
    /// Files that cannot be judged: of another node, or of a version that this build does not know.
    pub unreadable: Vec<StorageError>,
}

impl Inspection {
    /// Inspects a directory.
    ///
    /// # Errors
    /// The disk failed.
    pub fn of(disk: &mut impl Disk) -> Result<Self, StorageError> {
        let mut disk = ReadOnly(disk);
        let files = Files::list(&mut disk)?;
        let identity = match Store::read_identity(&mut disk) {
            Err(StorageError::Disk(error)) => return Err(error.into()),
            identity => identity,
        };
        let mut found_at_start = Vec::new();
        let mut inspection = Self {
            start: open(&mut disk, &identity, &mut found_at_start),
            identity,
            segments: Vec::new(),
            snapshots: Vec::new(),
            damaged: Vec::new(),
            unreadable: Vec::new(),
        };
        let owner = find_owner(&mut disk, &inspection.identity, &files)?;
        let Some(owner) = owner else { return Ok(inspection) };
        if files.bytes(FileName::Vote).is_some()
            && let Some(vote) = inspection.unless_refused(Vote::read(&mut disk, &owner))?
            && vote
                .and(HighWaterMark::read(&mut disk, &owner)?)
                .and(ReconfigurationMark::read(&mut disk, &owner)?)
                .is_none()
        {
            inspection.damaged.push(Vote::DAMAGED);
        }
        let mut due = None;
        for (segment, _) in files.segments() {
            due = inspection.inspect_segment(&mut disk, &owner, &files, segment, due)?.or(due);
        }
        for (index, bytes) in files.snapshots() {
            let read = read_snapshot(&mut disk, &owner, index, bytes, Load::Description);
            let read = inspection.unless_refused(read)?;
            if let Some(Err(damage)) = read {
                let (file, damage) = (FileName::Snapshot(index), Damage::Snapshot(damage));
                inspection.damaged.push(Damaged { file, offset: 0, damage });
            }
            let is_whole = matches!(read, Some(Ok(_)));
            inspection.snapshots.push(SnapshotFindings { index, bytes, is_whole });
        }
        // Only recovery notices that a sealed log has lost its end.
        if inspection.damaged.is_empty() {
            inspection.damaged = found_at_start;
        }
        Ok(inspection)
    }

    /// Whether the inspection found any problem.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.identity.is_err()
            || self.start.is_err()
            || !self.damaged.is_empty()
            || !self.unreadable.is_empty()
    }

    /// Turns the refusal of a file into a finding. Only a failure of the disk stays an error.
    fn unless_refused<T>(&mut self, read: Result<T, StorageError>) -> Result<Option<T>, DiskError> {
        match read {
            Ok(read) => return Ok(Some(read)),
            Err(StorageError::Disk(error)) => return Err(error),
            Err(StorageError::Damaged { file, offset, damage }) => {
                self.damaged.push(Damaged { file, offset, damage });
            }
            Err(error) => self.unreadable.push(error),
        }
        Ok(None)
    }

    /// Inspects a segment whose first flush should have the sequence `due`. Returns the sequence due after it.
    fn inspect_segment(
        &mut self,
        disk: &mut impl Disk,
        owner: &Owner,
        files: &Files,
        segment: u64,
        due: Option<u64>,
    ) -> Result<Option<u64>, StorageError> {
        if self.segments.last().is_some_and(|before| before.segment + 1 < segment) {
            let file = FileName::Segment(segment - 1);
            self.damaged.push(Damaged { file, offset: 0, damage: Damage::MissingSegment });
        }
        let sequence = if segment == SEGMENT_FIRST { Some(1) } else { due };
        let is_last = files.segments().next_back().is_some_and(|(last, _)| last == segment);
        let mut findings = SegmentFindings {
            segment,
            bytes: files.bytes(FileName::Segment(segment)).unwrap_or_default(),
            // An index of the last segment is a leftover, which the next recovery deletes.
            index_bytes: files.bytes(FileName::Index(segment)).filter(|_| !is_last),
            is_reset: false,
            flushes: 0,
            entries: 0,
            range: None,
            archived: 0,
            torn_bytes: 0,
        };
        // `start` reports whether the node could start without this segment.
        let expected = Expected { segment, sequence, is_last, may_be_lost: false };
        let next = self.inspect_flushes(disk, owner, expected, &mut findings);
        self.segments.push(findings);
        Ok(self.unless_refused(next)?.flatten())
    }

    /// The index of a segment, if there is one that is whole.
    fn read_index(
        &mut self,
        disk: &mut impl Disk,
        owner: &Owner,
        findings: &SegmentFindings,
    ) -> Result<Option<Index>, StorageError> {
        let Some(bytes) = findings.index_bytes else { return Ok(None) };
        let read = read_replaceable(disk, FileName::Index(findings.segment), bytes)?;
        let index = Index::decode(owner, findings.segment, read);
        if index.is_none() {
            self.note_damaged_index(findings.segment);
        }
        Ok(index)
    }

    fn note_damaged_index(&mut self, segment: u64) {
        let file = FileName::Index(segment);
        self.damaged.push(Damaged { file, offset: 0, damage: Damage::Index });
    }

    /// Counts a segment's contents. Returns the sequence expected after its last flush, if it has a flush.
    fn inspect_flushes(
        &mut self,
        disk: &mut impl Disk,
        owner: &Owner,
        expected: Expected,
        findings: &mut SegmentFindings,
    ) -> Result<Option<u64>, StorageError> {
        let file = FileName::Segment(expected.segment);
        let index = self.read_index(disk, owner, findings)?;
        let mut scan = Scan::begin(disk, owner, expected, findings.bytes)?;
        findings.is_reset = scan.header().is_some_and(|header| header.reset.is_some());
        let header_bytes = scan.header().map_or(0, |header| header.header_bytes() as u64);
        let mut indexed = index.as_ref().map(|index| index.flushes(header_bytes));
        let (mut due, mut matches_index) = (None, true);
        while let Some(found) = scan.next_found()? {
            let damage = match found {
                Found::Gap { offset, damage } => {
                    // The index cannot be compared across a gap.
                    indexed = None;
                    Some((offset, damage))
                }
                Found::Flush(flush) => {
                    findings.take(flush);
                    if let Some(indexed) = &mut indexed {
                        let indexed = indexed.next_flush().ok().flatten();
                        matches_index &= indexed.is_some_and(|indexed| is_same(indexed, flush));
                    }
                    due = Some(flush.header.sequence + 1);
                    flush.damage
                }
            };
            let damaged = damage.map(|(offset, damage)| Damaged { file, offset, damage });
            self.damaged.extend(damaged);
        }
        findings.torn_bytes = scan.torn_bytes()?;
        matches_index &= indexed.is_none_or(|mut indexed| matches!(indexed.next_flush(), Ok(None)));
        if !matches_index {
            self.note_damaged_index(expected.segment);
        }
        Ok(due)
    }
}

/// Whether a flush from an index matches the scanned one. The records of a damaged flush are not compared.
fn is_same(indexed: &ScannedFlush, found: &ScannedFlush) -> bool {
    let header = FlushHeader { record_digest: 0, ..found.header };
    let indexed_records = indexed.records.iter();
    let found_records = found.records.iter();
    let found_records = found_records.map(|record| ScannedRecord { hlc: Hlc::ZERO, ..*record });
    (indexed.header, indexed.offset) == (header, found.offset)
        && (found.damage.is_some()
            || indexed.memberships == found.memberships
                && indexed_records.copied().eq(found_records))
}

fn open(
    disk: &mut ReadOnly<'_, impl Disk>,
    identity: &Result<Identity, StorageError>,
    damaged: &mut Vec<Damaged>,
) -> Result<Start, StorageError> {
    let (store, recovered) = disk.open(&identity.clone()?, Load::Description)?;
    *damaged = recovered.damaged;
    let meta = recovered.snapshot.as_ref().map(|snapshot| &snapshot.meta);
    Ok(Start {
        hard_state: recovered.hard_state,
        snapshot: meta.map_or(LogIndex::ZERO, |meta| meta.last.index),
        base: recovered.base.index,
        last_index: recovered.last_index,
        vouched: recovered.vouched,
        live_bytes: store.live_bytes(),
    })
}
