//! Reads around medium errors, so that a bad sector costs only the records in it.

use crate::storage::disk::{Disk, DiskError, DiskOp, FileName};
use alloc::vec::Vec;
use bytes::Bytes;

const PAGE_BYTES: u64 = 4_096;

/// A disk on which unreadable pages read as zeros.
pub(super) struct SkipBadSectors<D>(pub(super) D);

impl<D: Disk> Disk for SkipBadSectors<D> {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError> {
        self.0.list()
    }

    fn perform(&mut self, op: &DiskOp) -> Result<Bytes, DiskError> {
        let (file, mut offset, end) = match (self.0.perform(op), op) {
            (Err(error), &DiskOp::Read { file, offset, len }) if error.is_damage() => {
                (file, offset, offset + len as u64)
            }
            (done, _) => return done,
        };
        let mut bytes = Vec::new();
        while offset < end {
            let len = ((offset + 1).next_multiple_of(PAGE_BYTES).min(end) - offset) as usize;
            match self.0.perform(&DiskOp::Read { file, offset, len }) {
                Err(error) if error.is_damage() => bytes.resize(bytes.len() + len, 0),
                page => bytes.extend_from_slice(&page?),
            }
            offset += len as u64;
        }
        Ok(bytes.into())
    }
}
