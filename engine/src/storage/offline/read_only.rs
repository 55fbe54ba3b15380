//! Opens a directory without changing it. Next: `storage::recovery`, whose writes are dropped here.

use crate::limits::Limits;
use crate::raft::Recovered;
use crate::storage::directory::{Files, read_file};
use crate::storage::disk::{Disk, DiskError, DiskOp, FileName};
use crate::storage::error::StorageError;
use crate::storage::format::{Owner, SegmentHeader};
use crate::storage::identity::Identity;
use crate::storage::recovery::Load;
use crate::storage::store::Store;
use alloc::vec::Vec;
use bytes::Bytes;

/// A disk that performs reads and silently ignores all changes.
#[derive(Debug)]
pub(super) struct ReadOnly<'a, D>(pub(super) &'a mut D);

impl<D: Disk> Disk for ReadOnly<'_, D> {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError> {
        self.0.list()
    }

    fn perform(&mut self, op: &DiskOp) -> Result<Bytes, DiskError> {
        match op {
            DiskOp::Read { .. } | DiskOp::Space => self.0.perform(op),
            DiskOp::Write { .. }
            | DiskOp::Truncate { .. }
            | DiskOp::Sync { .. }
            | DiskOp::SyncDirectory
            | DiskOp::Rename { .. }
            | DiskOp::Delete { .. } => Ok(Bytes::new()),
        }
    }
}

impl<D: Disk> ReadOnly<'_, D> {
    /// What the node would start with.
    pub(super) fn open(
        &mut self,
        identity: &Identity,
        load: Load,
    ) -> Result<(Store, Recovered), StorageError> {
        Store::open_loading(self, &Owner::of(identity.whose()), &Limits::default(), load)
    }
}

/// The owner of the files, from the identity or else from the first intact segment header.
pub(super) fn find_owner(
    disk: &mut impl Disk,
    identity: &Result<Identity, StorageError>,
    files: &Files,
) -> Result<Option<Owner>, StorageError> {
    if let Ok(identity) = identity {
        return Ok(Some(Owner::of(identity.whose())));
    }
    for (segment, bytes) in files.segments() {
        let file = FileName::Segment(segment);
        if let Ok(header) = SegmentHeader::decode(&read_file(disk, file, bytes)?) {
            return Ok(Some(Owner::of(header.whose())));
        }
    }
    Ok(None)
}
