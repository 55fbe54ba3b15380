//! A second copy of term and vote, in a file beside the log.
//!
//! Owns the file. Every flush holds term and vote, but one damaged page can destroy all flushes of a short segment, and
//! a node that forgets its vote may vote twice. So each change is also written here, after the flush is durable and
//! before any message that depends on it leaves: a power failure can tear only one of the two copies.
//! Next: `writer`, which writes both; `recovery`, which takes the later copy.
//!
//! ```text
//!  0        8     11  12     16     24        32
//!  +--------+-----+---+------+------+---------+
//!  |checksum|"PHV"|ver| zero | term |voted for|
//!  |  u64   |     |u8 | u32  | u64  |   u64   |
//!  +--------+-----+---+------+------+---------+
//! ```
//!
//! The checksum is seeded with cluster, node and group, like that of a flush.

use crate::ids::{NodeId, Term};
use crate::raft::HardState;
use crate::record::damage::{Damage, Damaged};
use crate::storage::disk::{Disk, DiskOp, FileName};
use crate::storage::error::StorageError;
use crate::storage::format::Owner;
use crate::storage::prefix::{Prefix, if_intact, u64_at};

/// Bytes of the vote, which `high_water_mark` may follow.
pub(super) const VOTE_BYTES: usize = 32;
const VOTE: Prefix = Prefix(*b"PHV", 1);

/// Whom a node has voted for in its latest term (Raft, Figure 2).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Vote {
    term: Term,
    voted_for: Option<NodeId>,
}

impl Vote {
    /// How damage to the file is reported.
    pub(crate) const DAMAGED: Damaged =
        Damaged { file: FileName::Vote, offset: 0, damage: Damage::Vote };

    pub(crate) fn of(hard_state: &HardState) -> Self {
        Self { term: hard_state.term, voted_for: hard_state.voted_for }
    }

    /// Merges this vote into `hard_state`: the later term wins, with the one vote cast in that term.
    pub(crate) fn joined_to(self, hard_state: HardState) -> HardState {
        let voted_for = match self.term.cmp(&hard_state.term) {
            core::cmp::Ordering::Less => return hard_state,
            core::cmp::Ordering::Equal => hard_state.voted_for.or(self.voted_for),
            core::cmp::Ordering::Greater => self.voted_for,
        };
        HardState { term: self.term, voted_for, ..hard_state }
    }

    fn encode(self, owner: &Owner) -> [u8; VOTE_BYTES] {
        let mut bytes = [0; VOTE_BYTES];
        bytes[16..24].copy_from_slice(&self.term.0.to_le_bytes());
        bytes[24..].copy_from_slice(&self.voted_for.unwrap_or(NodeId::ZERO).0.to_le_bytes());
        VOTE.write(&mut bytes, |rest| owner.checksum(rest));
        bytes
    }

    /// Decodes `owner`'s vote file; `None` if it is damaged.
    ///
    /// # Errors
    /// [`StorageError::UnknownVersion`].
    pub(crate) fn decode(owner: &Owner, bytes: &[u8]) -> Result<Option<Self>, StorageError> {
        let checked = VOTE.check(bytes, |rest| owner.checksum(rest));
        if bytes.len() != VOTE_BYTES || if_intact(checked, FileName::Vote, 0)?.is_none() {
            return Ok(None);
        }
        let voted_for = NodeId(u64_at(bytes, 24));
        let voted_for = (voted_for != NodeId::ZERO).then_some(voted_for);
        Ok(Some(Self { term: Term(u64_at(bytes, 16)), voted_for }))
    }

    /// The operation that reads the vote.
    pub(crate) fn read_op() -> DiskOp {
        DiskOp::Read { file: FileName::Vote, offset: 0, len: VOTE_BYTES }
    }

    /// The vote in the file, unless that is missing or damaged.
    ///
    /// # Errors
    /// As [`decode`](Self::decode), or the disk failed.
    pub(crate) fn read(disk: &mut impl Disk, owner: &Owner) -> Result<Option<Self>, StorageError> {
        match disk.perform(&Self::read_op()) {
            Ok(bytes) => Self::decode(owner, &bytes),
            Err(error) if error.is_damage() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The operations that write and sync the file. Recovery creates the file, and syncs the directory for it.
    #[cold]
    pub(crate) fn write_ops(self, owner: &Owner) -> [DiskOp; 2] {
        DiskOp::write_synced(FileName::Vote, 0, self.encode(owner).to_vec())
    }
}
