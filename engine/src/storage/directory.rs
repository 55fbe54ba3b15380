//! A data directory as a whole: its list of files, its identity, and how a new one is made.
//!
//! Owns the order of operations that makes formatting safe to interrupt. All calls block. Next: `recovery`, which opens
//! a directory.

use super::disk::{Disk, DiskOp, FileName};
use super::error::StorageError;
use super::format::{self, Owner, SEGMENT_FIRST, SegmentHeader};
use super::identity::Identity;
use super::log::Vote;
use super::prefix::if_intact;
use crate::ids::LogIndex;
use crate::limits::bounds;
use alloc::collections::BTreeMap;
use bytes::Bytes;
use core::ops::RangeInclusive;

/// The files of a directory with their lengths, each kind in ascending order.
pub(super) struct Files(BTreeMap<FileName, u64>);

impl Files {
    pub(super) fn list(disk: &mut impl Disk) -> Result<Self, StorageError> {
        Ok(Self(disk.list()?.into_iter().collect()))
    }

    /// The length of a file, if it exists.
    pub(super) fn bytes(&self, file: FileName) -> Option<u64> {
        self.0.get(&file).copied()
    }

    pub(super) fn segments(&self) -> impl DoubleEndedIterator<Item = (u64, u64)> {
        self.0.iter().filter_map(|(file, len)| {
            let FileName::Segment(number) = file else { return None };
            Some((*number, *len))
        })
    }

    pub(super) fn spares(&self) -> impl Iterator<Item = FileName> {
        self.0.keys().copied().filter(|file| matches!(file, FileName::Spare(_)))
    }

    pub(super) fn indices(&self) -> impl DoubleEndedIterator<Item = (u64, u64)> {
        self.0.iter().filter_map(|(file, len)| {
            let FileName::Index(number) = file else { return None };
            Some((*number, *len))
        })
    }

    pub(super) fn snapshots(&self) -> impl DoubleEndedIterator<Item = (LogIndex, u64)> {
        self.0.iter().filter_map(|(file, len)| {
            let FileName::Snapshot(last) = file else { return None };
            Some((*last, *len))
        })
    }

    /// The numbers from the log's first segment to its last. Earlier ones may have been deleted after a snapshot. For
    /// segments that are missing in between, replay works out which entries they held.
    pub(super) fn log_segments(&self) -> Result<RangeInclusive<u64>, StorageError> {
        let missing = |number| StorageError::MissingSegment { file: FileName::Segment(number) };
        let mut numbers = self.segments().map(|(number, _)| number);
        let first = numbers.find(|it| *it >= SEGMENT_FIRST).ok_or(missing(SEGMENT_FIRST))?;
        let last = numbers.try_fold(first, |before, number| {
            if bounds::SEGMENT_GAP_MAX.is_exceeded_by(number - before) {
                Err(missing(before + 1))
            } else {
                Ok(number)
            }
        })?;
        Ok(first..=last)
    }
}

/// Makes the first segment and the vote in a directory that holds nothing but leftovers. Their names are durable with
/// the next sync of the directory.
pub(super) fn create_log(
    disk: &mut impl Disk,
    owner: &Owner,
    is_leftover: impl Fn(FileName, u64) -> bool,
) -> Result<(), StorageError> {
    if let Some((file, _)) = disk.list()?.into_iter().find(|(file, len)| !is_leftover(*file, *len))
    {
        return Err(StorageError::NotEmpty { file });
    }
    let header = SegmentHeader::new(owner, SEGMENT_FIRST, LogIndex(1), 1).encode();
    perform_all(disk, &DiskOp::write_synced(FileName::Segment(SEGMENT_FIRST), 0, header))?;
    perform_all(disk, &Vote::default().write_ops(owner))
}

/// Gives a directory its identity, after everything else in it.
pub(super) fn write_identity(
    disk: &mut impl Disk,
    identity: &Identity,
) -> Result<(), StorageError> {
    let file = FileName::IdentityTemporary;
    // Otherwise the end of a longer leftover would remain after the new bytes.
    disk.perform(&DiskOp::Delete { file })?;
    perform_all(disk, &DiskOp::write_synced(file, 0, format::encode_identity(identity)))?;
    let rename = DiskOp::Rename { from: file, to: FileName::Identity };
    perform_all(disk, &[DiskOp::SyncDirectory, rename, DiskOp::SyncDirectory])
}

pub(super) fn read_identity(disk: &mut impl Disk) -> Result<Identity, StorageError> {
    let file = FileName::Identity;
    let len = Files::list(disk)?.bytes(file).ok_or(StorageError::NoIdentity)?;
    let identity = format::decode_identity(&read_file(disk, file, len)?);
    if_intact(identity, file, 0)?.ok_or(StorageError::IdentityDamaged)
}

pub(super) fn perform_all(disk: &mut impl Disk, ops: &[DiskOp]) -> Result<(), StorageError> {
    for op in ops {
        disk.perform(op)?;
    }
    Ok(())
}

pub(super) fn read_file(
    disk: &mut impl Disk,
    file: FileName,
    len: u64,
) -> Result<Bytes, StorageError> {
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    Ok(disk.perform(&DiskOp::Read { file, offset: 0, len })?)
}

/// Performs writes that a start can do without. Returns false if the disk is full.
pub(super) fn perform_unless_full(
    disk: &mut impl Disk,
    ops: &[DiskOp],
) -> Result<bool, StorageError> {
    match perform_all(disk, ops) {
        Err(StorageError::Disk(error)) if error.is_full => Ok(false),
        done => done.map(|()| true),
    }
}

/// Reads a file for which recovery has a substitute. A medium error yields no bytes, and so counts as damage.
pub(super) fn read_replaceable(
    disk: &mut impl Disk,
    file: FileName,
    len: u64,
) -> Result<Bytes, StorageError> {
    match read_file(disk, file, len) {
        Err(StorageError::Disk(error)) if error.is_damage() => Ok(Bytes::new()),
        read => read,
    }
}
