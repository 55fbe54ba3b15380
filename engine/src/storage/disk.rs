//! The disk port: the few operations that the store needs of a directory of files.
//!
//! The real implementation uses files and `fdatasync`; the simulated one injects disk faults. Nothing else in the
//! system touches a disk. Next: `storage`, which issues the operations.

pub use crate::ids::file_name::FileName;

use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

/// One operation. Operations of one [`Job`] run in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiskOp {
    /// Read `len` bytes at `offset`; fewer only at the end of the file.
    Read {
        /// The file to read.
        file: FileName,
        /// Bytes from its start.
        offset: u64,
        /// Bytes wanted.
        len: usize,
    },
    /// Write the parts one after another at `offset`, creating the file if there is none.
    Write {
        /// The file to write.
        file: FileName,
        /// Bytes from its start.
        offset: u64,
        /// The data, written without gaps.
        parts: Vec<Bytes>,
    },
    /// Cut the file to `len` bytes.
    Truncate {
        /// The file to shorten.
        file: FileName,
        /// Its new length, bytes.
        len: u64,
    },
    /// Make the file's bytes and length durable.
    Sync {
        /// The file to sync.
        file: FileName,
    },
    /// Make the directory's entries durable: creations, renames and deletions.
    SyncDirectory,
    /// Rename a file, replacing any file that has the new name.
    Rename {
        /// The old name.
        from: FileName,
        /// The new name.
        to: FileName,
    },
    /// Remove a file; not an error if there is none.
    Delete {
        /// The file to remove.
        file: FileName,
    },
    /// Ask how many bytes may still be written: see [`free_bytes_in`].
    Space,
}

impl DiskOp {
    /// Writes `bytes` at `offset` of `file`, then syncs the file.
    pub(super) fn write_synced(file: FileName, offset: u64, bytes: impl Into<Bytes>) -> [Self; 2] {
        [Self::Write { file, offset, parts: Vec::from([bytes.into()]) }, Self::Sync { file }]
    }

    /// Whether the operation returns data.
    #[must_use]
    pub fn brings_bytes(&self) -> bool {
        match self {
            Self::Read { .. } | Self::Space => true,
            Self::Write { .. }
            | Self::Truncate { .. }
            | Self::Sync { .. }
            | Self::SyncDirectory
            | Self::Rename { .. }
            | Self::Delete { .. } => false,
        }
    }
}

/// The answer to [`DiskOp::Space`].
#[must_use]
pub fn free_bytes_answer(free_bytes: u64) -> Bytes {
    Bytes::copy_from_slice(&free_bytes.to_le_bytes())
}

/// The number of bytes in an answer to [`DiskOp::Space`], if it is one.
#[must_use]
pub fn free_bytes_in(answer: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(answer.try_into().ok()?))
}

/// Why an operation failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{operation} of {file} failed: {reason}")]
pub struct DiskError {
    /// `read`, `write`, `sync`, ...
    pub operation: &'static str,
    /// The file, or the directory.
    pub file: String,
    /// The operating system's error message.
    pub reason: String,
    /// Whether the disk is out of space.
    pub is_full: bool,
    /// Whether this is a medium error, such as a bad sector. Other bytes may still be readable.
    pub is_medium: bool,
}

impl DiskError {
    /// Whether the operation failed for lack of space and may be retried from its start once there is space. A sync is
    /// never retried: its data may have been dropped, and a successful retry would report that data as durable.
    #[must_use]
    pub fn may_be_repeated(&self) -> bool {
        self.is_full && self.operation != "sync"
    }

    /// Whether a read failed with a medium error, which the store treats like any other damage. The same error in a
    /// write or sync may affect more than the bytes of that operation.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        self.is_medium && self.operation == "read"
    }
}

/// A directory of files. Calls block until they are done.
pub trait Disk {
    /// Lists the files in any order, with their lengths in bytes. Files with unknown names are left out.
    ///
    /// # Errors
    /// The operating system's error.
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError>;

    /// Performs one operation. Returns the data of a [`DiskOp::Read`], the answer to a [`DiskOp::Space`], or empty
    /// bytes. A write that fails for lack of space may be partly done.
    ///
    /// # Errors
    /// The operating system's error. After a failed sync the file's contents are undefined.
    fn perform(&mut self, op: &DiskOp) -> Result<Bytes, DiskError>;
}

/// A job's number, unique within one run of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct JobId(pub u64);

/// Which queue a job waits in.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Lane {
    /// One writer, in order: the store never has more than one of these under way.
    Write,
    /// Any number at a time, in any order.
    Read,
}

/// Operations to be performed in order, and reported once when all are done or one has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Job {
    /// Matches the job to its [`JobDone`].
    pub id: JobId,
    /// The queue that the job waits in.
    pub lane: Lane,
    /// The operations, in order.
    pub ops: Vec<DiskOp>,
}

/// The outcome of a [`Job`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobDone {
    /// The id of the finished job.
    pub id: JobId,
    /// The data of each operation that [returns any](DiskOp::brings_bytes), in order, or the first failure.
    pub result: Result<Vec<Bytes>, DiskError>,
    /// After a failure: the failed operation and all later ones.
    pub rest: Vec<DiskOp>,
}

impl Job {
    pub(crate) fn read(id: JobId, ops: impl IntoIterator<Item = DiskOp>) -> Self {
        Self { id, lane: Lane::Read, ops: ops.into_iter().collect() }
    }

    /// Performs the operations on `disk` in order, stopping at the first failure.
    pub fn perform(&self, disk: &mut impl Disk) -> JobDone {
        let mut reads = Vec::new();
        for (at, op) in self.ops.iter().enumerate() {
            match disk.perform(op) {
                Ok(bytes) if op.brings_bytes() => reads.push(bytes),
                Ok(_) => {}
                Err(error) => return self.failed_at(at, error),
            }
        }
        JobDone { id: self.id, result: Ok(reads), rest: Vec::new() }
    }

    /// The outcome of this job if `ops[at]` fails.
    #[must_use]
    pub fn failed_at(&self, at: usize, error: DiskError) -> JobDone {
        JobDone { id: self.id, result: Err(error), rest: self.ops[at..].to_vec() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::LogIndex;

    #[test]
    fn every_name_is_read_back_and_no_other_way_of_writing_it_is() {
        let files = [
            FileName::Identity,
            FileName::IdentityTemporary,
            FileName::Vote,
            FileName::Segment(0x12_3456),
            FileName::Index(7),
            FileName::Spare(7),
            FileName::Snapshot(LogIndex(u64::MAX)),
            FileName::SnapshotTemporary,
        ];
        for file in files {
            assert_eq!(FileName::parse(&alloc::format!("{file}")), Some(file));
        }
        for other in ["lock", "1.seg", "0000000000000001.SNAP", "+000000000000001.snap", ".seg"] {
            assert_eq!(FileName::parse(other), None, "{other}");
        }
    }
}
