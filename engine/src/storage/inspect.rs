//! Reports the contents of a data directory, even a damaged one.
//!
//! Owns the inspection, which reads and checks every byte. Never writes, and never stops at damage: if a node would
//! refuse to start, that is one of the findings. Next: `scan` and `generation` for the checks.

use super::disk::{Disk, FileName};
use super::error::{Damage, Damaged, StorageError};
use super::format::{FlushHeader, Owner, SegmentHeader};
use super::generation::read_snapshot;
use super::index::Index;
use super::recovery::{SEGMENT_FIRST, read_file};
use super::rescue::ReadOnly;
use super::scan::{Expected, Found, Scan, ScannedFlush, ScannedRecord};
use super::store::Store;
use super::vote::Vote;
use super::{HardState, Identity};
use crate::hlc::Hlc;
use crate::ids::LogIndex;
use crate::limits::Limits;
use crate::raft::LogPosition;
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
        let mut files = disk.list()?;
        files.sort_unstable();
        let identity = match Store::read_identity(&mut disk) {
            Err(StorageError::Disk(error)) => return Err(error.into()),
            identity => identity,
        };
        let mut inspection = Self {
            start: open(&mut disk, &identity),
            identity,
            segments: Vec::new(),
            snapshots: Vec::new(),
            damaged: Vec::new(),
            unreadable: Vec::new(),
        };
        let owner = find_owner(&mut disk, &inspection.identity, &files)?;
        let Some(owner) = owner else { return Ok(inspection) };
        let segment_last = files.iter().rev().find_map(|(file, _)| match file {
            FileName::Segment(number) => Some(*number),
            FileName::Identity
            | FileName::IdentityTemporary
            | FileName::Index(_)
            | FileName::Snapshot(_)
            | FileName::SnapshotTemporary
            | FileName::Vote => None,
        });
        let mut due = None;
        for (file, bytes) in files.iter().copied() {
            match file {
                FileName::Segment(segment) => {
                    let is_last = Some(segment) == segment_last;
                    inspection.inspect_segment(
                        &mut disk,
                        &owner,
                        (segment, is_last),
                        &files,
                        &mut due,
                    )?;
                }
                FileName::Snapshot(index) => {
                    inspection.inspect_snapshot(&mut disk, &owner, index, bytes)?;
                }
                FileName::Vote => inspection.inspect_vote(&mut disk, &owner)?,
                FileName::Identity
                | FileName::IdentityTemporary
                | FileName::Index(_)
                | FileName::SnapshotTemporary => {}
            }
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

    fn inspect_segment(
        &mut self,
        disk: &mut impl Disk,
        owner: &Owner,
        (segment, is_last): (u64, bool),
        files: &[(FileName, u64)],
        due: &mut Option<u64>,
    ) -> Result<(), StorageError> {
        if self.segments.last().is_some_and(|before| before.segment + 1 < segment) {
            let file = FileName::Segment(segment - 1);
            self.damaged.push(Damaged { file, offset: 0, damage: Damage::MissingSegment });
        }
        let sequence = if segment == SEGMENT_FIRST { Some(1) } else { *due };
        let bytes_of = |name| files.iter().find(|(file, _)| *file == name).map(|(_, len)| *len);
        let mut findings = SegmentFindings {
            segment,
            bytes: bytes_of(FileName::Segment(segment)).unwrap_or_default(),
            // An index of the last segment is a leftover, which the next recovery deletes.
            index_bytes: bytes_of(FileName::Index(segment)).filter(|_| !is_last),
            is_reset: false,
            flushes: 0,
            entries: 0,
            range: None,
            archived: 0,
            torn_bytes: 0,
        };
        // `start` reports whether the node could start without this segment.
        let expected = Expected { segment, sequence, is_last, may_be_lost: false };
        match self.inspect_flushes(disk, owner, expected, &mut findings) {
            Ok(next) => *due = next.or(*due),
            Err(StorageError::Disk(error)) => return Err(error.into()),
            Err(StorageError::Damaged { file, offset, damage }) => {
                self.damaged.push(Damaged { file, offset, damage });
            }
            Err(error) => self.unreadable.push(error),
        }
        self.segments.push(findings);
        Ok(())
    }

    /// The index of a segment, if there is one that is whole.
    fn read_index(
        &mut self,
        disk: &mut impl Disk,
        owner: &Owner,
        findings: &SegmentFindings,
    ) -> Result<Option<Index>, StorageError> {
        let Some(bytes) = findings.index_bytes else { return Ok(None) };
        let read = read_file(disk, FileName::Index(findings.segment), bytes)?;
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
        findings.torn_bytes = findings.bytes - scan.durable_bytes();
        matches_index &= indexed.is_none_or(|mut indexed| matches!(indexed.next_flush(), Ok(None)));
        if !matches_index {
            self.note_damaged_index(expected.segment);
        }
        Ok(due)
    }

    fn inspect_vote(&mut self, disk: &mut impl Disk, owner: &Owner) -> Result<(), StorageError> {
        match Vote::read(disk, owner) {
            Ok(Some(_)) => {}
            Ok(None) => {
                self.damaged.push(Damaged {
                    file: FileName::Vote,
                    offset: 0,
                    damage: Damage::Vote,
                });
            }
            Err(StorageError::Disk(error)) => return Err(error.into()),
            Err(error) => self.unreadable.push(error),
        }
        Ok(())
    }

    fn inspect_snapshot(
        &mut self,
        disk: &mut impl Disk,
        owner: &Owner,
        index: LogIndex,
        bytes: u64,
    ) -> Result<(), StorageError> {
        let is_whole = match read_snapshot(disk, owner, index, bytes) {
            Ok(Ok(_)) => true,
            Ok(Err(damage)) => {
                let (file, damage) = (FileName::Snapshot(index), Damage::Snapshot(damage));
                self.damaged.push(Damaged { file, offset: 0, damage });
                false
            }
            Err(StorageError::Disk(error)) => return Err(error.into()),
            Err(error) => {
                self.unreadable.push(error);
                false
            }
        };
        self.snapshots.push(SnapshotFindings { index, bytes, is_whole });
        Ok(())
    }
}

/// The owner of the files, from the identity or else from the first intact segment header.
pub(super) fn find_owner(
    disk: &mut impl Disk,
    identity: &Result<Identity, StorageError>,
    files: &[(FileName, u64)],
) -> Result<Option<Owner>, StorageError> {
    if let Ok(identity) = identity {
        return Ok(Some(Owner::new(identity.cluster, identity.group, identity.node)));
    }
    for (file, bytes) in files {
        let FileName::Segment(_) = file else { continue };
        if let Ok(header) = SegmentHeader::decode(&read_file(disk, *file, *bytes)?) {
            return Ok(Some(Owner::new(header.cluster, header.group, header.node)));
        }
    }
    Ok(None)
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
    disk: &mut impl Disk,
    identity: &Result<Identity, StorageError>,
) -> Result<Start, StorageError> {
    let identity = identity.clone()?;
    let (cluster, group, node) = (identity.cluster, identity.group, identity.node);
    let (store, recovered) = Store::open(disk, cluster, group, node, &Limits::default())?;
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
