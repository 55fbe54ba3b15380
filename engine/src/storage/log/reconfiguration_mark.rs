//! The last flush that may have changed the voters, kept outside the log so that it outlives the log's end.
//!
//! Such a flush holds a membership entry, replaces entries or resets the log. The mark is durable before any of that is
//! acknowledged. It follows the high-water mark in the vote file, where older builds ignore it.
//! Next: `raft::uncertain_tail`.
//!
//! ```text
//!  64       72    75  76     80         88     96      104
//!  +--------+-----+---+------+----------+------+-------+
//!  |checksum|"PHC"|ver| zero | sequence | term | index |
//!  |  u64   |     |u8 | u32  |   u64    | u64  |  u64  |
//!  +--------+-----+---+------+----------+------+-------+
//! ```

use super::high_water_mark::HighWaterMark;
use crate::ids::{LogIndex, LogPosition, Term};
use crate::storage::StorageError;
use crate::storage::disk::{Disk, DiskOp, FileName};
use crate::storage::format::{FlushHeader, Owner};
use crate::storage::prefix::{Prefix, u64_at};
use alloc::vec::Vec;

const OFFSET: u64 = 64;
const MARK_BYTES: usize = 40;
const MARK: Prefix = Prefix(*b"PHC", 1);

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct ReconfigurationMark {
    pub(crate) sequence: u64,
    /// What the node vouched for with that flush.
    pub(crate) position: LogPosition,
}

impl ReconfigurationMark {
    pub(crate) fn of(header: &FlushHeader) -> Self {
        Self { sequence: header.sequence, position: header.vouched }
    }

    /// Reads the mark from an existing vote file: the default if there is none, `None` if it is corrupt.
    pub(crate) fn read(disk: &mut impl Disk, owner: &Owner) -> Result<Option<Self>, StorageError> {
        let op = DiskOp::Read { file: FileName::Vote, offset: OFFSET, len: MARK_BYTES };
        Ok(match disk.perform(&op) {
            Err(error) if error.is_damage() => None,
            Ok(bytes) if bytes.is_empty() => Some(Self::default()),
            read => Self::decode(owner, &read?),
        })
    }

    fn decode(owner: &Owner, bytes: &[u8]) -> Option<Self> {
        MARK.check(bytes.get(..MARK_BYTES)?, |rest| owner.checksum(rest)).ok()?;
        let (term, index) = (Term(u64_at(bytes, 24)), LogIndex(u64_at(bytes, 32)));
        Some(Self { sequence: u64_at(bytes, 16), position: LogPosition { term, index } })
    }

    /// `before` is the file's high-water mark. The default one may be absent, and is written to leave no gap.
    #[cold]
    pub(crate) fn write_ops(self, owner: &Owner, before: HighWaterMark) -> [DiskOp; 2] {
        let mut bytes = [0; MARK_BYTES];
        bytes[16..24].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.position.term.0.to_le_bytes());
        bytes[32..].copy_from_slice(&self.position.index.0.to_le_bytes());
        MARK.write(&mut bytes, |rest| owner.checksum(rest));
        let gap =
            if before == HighWaterMark::default() { before.encode(owner) } else { Vec::new() };
        DiskOp::write_synced(FileName::Vote, OFFSET - gap.len() as u64, [&gap, &bytes[..]].concat())
    }
}
