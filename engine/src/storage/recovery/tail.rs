//! Makes the end of the log fit to be appended to, after a torn write or damage.
//!
//! Owns the order of these writes, each of which may be interrupted. Next: `replay`, which finds the tail.

use crate::probes;
use crate::storage::directory::perform_all;
use crate::storage::disk::{Disk, DiskOp, FileName};
use crate::storage::error::StorageError;
use crate::storage::format::SegmentHeader;

/// The last segment that has a header, or that is missing.
#[derive(Default)]
pub(super) struct Tail {
    pub(super) segment: u64,
    /// Bytes up to the end of its last whole flush.
    pub(super) bytes: u64,
    pub(super) last_flush_offset: u64,
    /// Whether its last flush is damaged. The only proof that it was durable may be the torn data that is about to be
    /// truncated.
    pub(super) is_damaged: bool,
    /// Whether it has no file. Such a tail is always closed, never continued.
    pub(super) is_missing: bool,
}

/// Starts a new segment after a damaged tail. Only the data after a bad flush proves that it is damaged rather than
/// torn, so the new segment must exist before that data is truncated. Also replaces a last segment in which nothing is
/// intact.
pub(super) fn close_damaged_tail(
    disk: &mut impl Disk,
    tail: &Tail,
    next: &SegmentHeader,
) -> Result<(), StorageError> {
    probes::CORRUPT_TAIL_CLOSED.hit();
    let (file, len) = (FileName::Segment(next.segment), next.header_bytes() as u64);
    perform_all(disk, &DiskOp::write_synced(file, 0, next.encode()))?;
    // The old file may be longer. Its length is the evidence of damage until the new header is durable.
    perform_all(disk, &[DiskOp::Truncate { file, len }, DiskOp::Sync { file }])?;
    disk.perform(&DiskOp::SyncDirectory)?;
    if !tail.is_missing {
        let (file, len) = (FileName::Segment(tail.segment), tail.bytes);
        perform_all(disk, &[DiskOp::Truncate { file, len }, DiskOp::Sync { file }])?;
    }
    Ok(())
}

/// Cuts the torn tail and the filler off, and makes what is left durable.
///
/// The writes of a killed process may be only in the page cache, yet the node is about to rely on them. After a failed
/// sync the cache may even mark those pages clean, so that another sync does nothing (Rebello et al., ATC 2020). The
/// last flush is therefore rewritten. Earlier flushes are safe: a flush starts only after the previous one was synced.
pub(super) fn cut_and_sync_tail(
    disk: &mut impl Disk,
    tail: &Tail,
    segment_last: u64,
    must_cut: bool,
) -> Result<(), StorageError> {
    if tail.segment < segment_last {
        // The last segment has no header. Its deletion must be durable before the previous segment grows, or the next
        // recovery would mistake a torn tail there for damage.
        disk.perform(&DiskOp::Delete { file: FileName::Segment(segment_last) })?;
    }
    let file = FileName::Segment(tail.segment);
    let len = usize::try_from(tail.bytes - tail.last_flush_offset).expect("it was read whole");
    let offset = tail.last_flush_offset;
    let last_flush = disk.perform(&DiskOp::Read { file, offset, len })?;
    if must_cut {
        disk.perform(&DiskOp::Truncate { file, len: tail.bytes })?;
    }
    let [write, sync] = DiskOp::write_synced(file, offset, last_flush);
    perform_all(disk, &[write, sync, DiskOp::SyncDirectory])
}
