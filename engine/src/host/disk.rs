//! A disk in memory. For a disk that simulates torn writes and corruption, see the crate `sim`.

use crate::storage::disk::{Disk, DiskError, DiskOp, FileName, free_bytes_answer};
use crate::storage::{Identity, Store};
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;

/// Makes `disk` the data directory of a new node.
///
/// # Panics
/// If the disk is not empty, or fails.
#[must_use]
pub fn formatted<D: Disk>(mut disk: D, identity: &Identity) -> D {
    Store::format(&mut disk, identity).expect("the disk is empty and works");
    disk
}

/// A directory in memory, in which every operation is durable at once.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct MemoryDisk {
    /// The contents of each file.
    pub files: BTreeMap<FileName, Vec<u8>>,
    /// The free space that the disk reports; `None` for unlimited. Writes do not use it up, but at 0 they are refused.
    pub free_bytes: Option<u64>,
}

impl Disk for MemoryDisk {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError> {
        Ok(self.files.iter().map(|(file, bytes)| (*file, bytes.len() as u64)).collect())
    }

    fn perform(&mut self, op: &DiskOp) -> Result<Bytes, DiskError> {
        let absent = |operation, file| error(operation, file, "no such file");
        match op {
            DiskOp::Read { file, offset, len } => {
                let bytes = self.files.get(file).ok_or_else(|| absent("read", *file))?;
                let rest = bytes.get(*offset as usize..).unwrap_or_default();
                return Ok(Bytes::copy_from_slice(&rest[..rest.len().min(*len)]));
            }
            DiskOp::Write { file, .. } if self.free_bytes == Some(0) => {
                return Err(DiskError { is_full: true, ..error("write", *file, "no space left") });
            }
            DiskOp::Write { file, offset, parts } => {
                let (bytes, mut at) = (self.files.entry(*file).or_default(), *offset as usize);
                bytes.resize(bytes.len().max(at), 0);
                for part in parts {
                    let (within, beyond) = part.split_at(part.len().min(bytes.len() - at));
                    bytes[at..at + within.len()].copy_from_slice(within);
                    bytes.extend_from_slice(beyond);
                    at += part.len();
                }
            }
            DiskOp::Truncate { file, len } => {
                let bytes = self.files.get_mut(file).ok_or_else(|| absent("truncate", *file))?;
                bytes.truncate(*len as usize);
            }
            DiskOp::Rename { from, to } => {
                let bytes = self.files.remove(from).ok_or_else(|| absent("rename", *from))?;
                self.files.insert(*to, bytes);
            }
            DiskOp::Delete { file } => drop(self.files.remove(file)),
            DiskOp::Sync { .. } | DiskOp::SyncDirectory => {}
            DiskOp::Space => return Ok(free_bytes_answer(self.free_bytes.unwrap_or(u64::MAX))),
        }
        Ok(Bytes::new())
    }
}

fn error(operation: &'static str, file: FileName, reason: &str) -> DiskError {
    let (file, reason) = (file.to_string(), reason.to_string());
    DiskError { operation, file, reason, is_full: false, is_medium: false }
}
