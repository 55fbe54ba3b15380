//! The last position that a node may have acknowledged, kept outside the log so that it outlives the log's end.
//!
//! Written by a graceful shutdown, and by recovery before it removes a write that may be torn or corrupt. It has no
//! effect once the log reaches it, so it is never cleared. It follows the vote in the vote file, where older builds
//! ignore it. Next: `raft::uncertain_tail`.
//!
//! ```text
//!  32       40    43  44     45        46   48     56      64
//!  +--------+-----+---+------+---------+----+------+-------+
//!  |checksum|"PHW"|ver|sealed|discarded|zero| term | index |
//!  |  u64   |     |u8 |  u8  |   u8    |u16 | u64  |  u64  |
//!  +--------+-----+---+------+---------+----+------+-------+
//! ```

use super::vote::VOTE_BYTES;
use crate::ids::{LogIndex, LogPosition, Term};
use crate::storage::StorageError;
use crate::storage::disk::{Disk, DiskOp, FileName};
use crate::storage::format::Owner;
use crate::storage::prefix::{Prefix, u64_at};
use alloc::vec::Vec;

const MARK_BYTES: usize = 32;
const MARK: Prefix = Prefix(*b"PHW", 1);

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct HighWaterMark {
    pub(crate) position: LogPosition,
    /// Whether a graceful shutdown saw the log reach the position, so that a shorter log is corrupt.
    pub(crate) is_sealed: bool,
    /// Whether an operator has given up the missing write. It then restricts no vote, but still explains a short log.
    pub(crate) is_discarded: bool,
}

impl HighWaterMark {
    /// Reads the mark from an existing vote file: the default if there is none, `None` if it is corrupt.
    pub(crate) fn read(disk: &mut impl Disk, owner: &Owner) -> Result<Option<Self>, StorageError> {
        let op = DiskOp::Read { file: FileName::Vote, offset: VOTE_BYTES as u64, len: MARK_BYTES };
        let bytes = match disk.perform(&op) {
            Err(error) if error.is_damage() => return Ok(None),
            read => read?,
        };
        if bytes.is_empty() {
            return Ok(Some(Self::default()));
        }
        let is_intact =
            bytes.len() == MARK_BYTES && MARK.check(&bytes, |rest| owner.checksum(rest)).is_ok();
        Ok(is_intact.then(|| Self {
            is_sealed: bytes[12] == 1,
            is_discarded: bytes[13] == 1,
            position: LogPosition {
                term: Term(u64_at(&bytes, 16)),
                index: LogIndex(u64_at(&bytes, 24)),
            },
        }))
    }

    pub(crate) fn write_ops(self, owner: &Owner) -> [DiskOp; 2] {
        DiskOp::write_synced(FileName::Vote, VOTE_BYTES as u64, self.encode(owner))
    }

    pub(super) fn encode(self, owner: &Owner) -> Vec<u8> {
        let mut bytes = [0; MARK_BYTES];
        bytes[16..24].copy_from_slice(&self.position.term.0.to_le_bytes());
        bytes[24..].copy_from_slice(&self.position.index.0.to_le_bytes());
        bytes[12] = self.is_sealed.into();
        bytes[13] = self.is_discarded.into();
        MARK.write(&mut bytes, |rest| owner.checksum(rest));
        bytes.to_vec()
    }
}
