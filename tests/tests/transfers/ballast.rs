//! A fake state machine whose snapshots can have any size without using memory, and a sparse disk that stores them.

use bytes::Bytes;
use engine::host::MemoryDisk;
use engine::state_machine::{
    CommandContext, RestoreError, RestoreProgress, StateMachine, read_value,
};
use engine::storage::disk::{Disk, DiskError, DiskOp, FileName};
use std::cell::Cell;
use std::collections::BTreeMap;

/// Counts commands. Its snapshot is a given number of zeros, then the count.
#[derive(Default)]
pub(super) struct Ballast {
    zeros: Cell<u64>,
    pub(super) count: u64,
    /// Snapshot progress: the number of zero bytes left to write or read, and the command count to write after them.
    left: (u64, u64),
    /// The largest buffer, in bytes, that was passed to `restore_piece`.
    pub(super) held_bytes_max: usize,
}

impl Ballast {
    pub(super) fn new(zeros: u64) -> Self {
        Self { zeros: zeros.into(), ..Self::default() }
    }

    pub(super) fn grow_to(&self, zeros: u64) {
        self.zeros.set(zeros);
    }
}

impl StateMachine for Ballast {
    type Reply = u64;

    fn validate(&self, _: &[u8]) -> Result<(), u64> {
        Ok(())
    }

    fn apply(&mut self, _: CommandContext, _: &[u8]) -> u64 {
        self.count += 1;
        self.count
    }

    fn query(&self, _: &[u8]) -> u64 {
        self.count
    }

    fn snapshot(&self, _: &mut Vec<u8>) {
        panic!("a snapshot is wanted whole");
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> {
        panic!("a snapshot is handed over whole");
    }

    fn write_reply(reply: &u64, out: &mut Vec<u8>) {
        engine::wire::encode_into(reply, out);
    }

    fn read_reply(bytes: &mut &[u8]) -> Result<u64, RestoreError> {
        read_value(bytes, "a count")
    }

    fn begin_snapshot(&mut self) {
        self.left = (self.zeros.get(), self.count);
    }

    fn snapshot_piece(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        // Zeros are cheap, so a piece may exceed `bytes_max`.
        let len = self.left.0.min(8 * bytes_max as u64);
        out.extend_from_slice(&vec![0; len as usize]);
        self.left.0 -= len;
        if self.left.0 == 0 {
            out.extend_from_slice(&self.left.1.to_le_bytes());
        }
        self.left.0 == 0
    }

    fn begin_restore(&mut self) -> bool {
        (self.left.0, self.count) = (self.zeros.get(), 0);
        true
    }

    fn restore_piece(
        &mut self,
        bytes: &mut &[u8],
        _: bool,
        _: usize,
    ) -> Result<RestoreProgress, RestoreError> {
        self.held_bytes_max = self.held_bytes_max.max(bytes.len());
        let len = self.left.0.min(bytes.len() as u64);
        (*bytes, self.left.0) = (&bytes[len as usize..], self.left.0 - len);
        let Some((count, rest)) = bytes.split_first_chunk() else {
            return Ok(RestoreProgress::NeedsBytes);
        };
        (self.count, *bytes) = (u64::from_le_bytes(*count), rest);
        Ok(RestoreProgress::Done)
    }
}

/// A disk that leaves the zeros out of snapshots.
#[derive(Default)]
pub(super) struct SparseDisk {
    others: MemoryDisk,
    /// The length of each snapshot, and those of its writes that are not all zeros.
    pub(super) snapshots: BTreeMap<FileName, (u64, Vec<(u64, Bytes)>)>,
    /// The largest read or write of a snapshot.
    pub(super) piece_bytes_max: usize,
}

fn is_snapshot(file: &FileName) -> bool {
    matches!(file, FileName::Snapshot(_) | FileName::SnapshotTemporary)
}

impl Disk for SparseDisk {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError> {
        let snapshots = self.snapshots.iter().map(|(file, (len, _))| (*file, *len));
        Ok(snapshots.chain(self.others.list()?).collect())
    }

    fn perform(&mut self, op: &DiskOp) -> Result<Bytes, DiskError> {
        match op {
            DiskOp::Read { file, offset, len } if self.snapshots.contains_key(file) => {
                self.piece_bytes_max = self.piece_bytes_max.max(*len);
                let (file_len, writes) = &self.snapshots[file];
                let end = (offset + *len as u64).min(*file_len);
                let mut bytes = vec![0; (end - offset) as usize];
                for (at, part) in writes {
                    let (from, to) = (*at.max(offset), end.min(at + part.len() as u64));
                    if from < to {
                        let common = &part[(from - at) as usize..(to - at) as usize];
                        bytes[(from - offset) as usize..][..common.len()].copy_from_slice(common);
                    }
                }
                return Ok(bytes.into());
            }
            DiskOp::Write { file, offset, parts } if is_snapshot(file) => {
                let ((len, writes), mut at) = (self.snapshots.entry(*file).or_default(), *offset);
                for part in parts {
                    let is_zeros = part.first() == Some(&0) && part[1..] == part[..part.len() - 1];
                    writes.extend((!is_zeros).then(|| (at, part.clone())));
                    at += part.len() as u64;
                }
                *len = at.max(*len);
                self.piece_bytes_max = self.piece_bytes_max.max((at - offset) as usize);
            }
            DiskOp::Rename { from, to } if is_snapshot(from) => {
                let file = self.snapshots.remove(from).expect("the file was written");
                self.snapshots.insert(*to, file);
            }
            DiskOp::Delete { file } if is_snapshot(file) => drop(self.snapshots.remove(file)),
            _ => return self.others.perform(op),
        }
        Ok(Bytes::new())
    }
}
