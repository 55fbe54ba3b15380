//! A second copy of term and vote, in a file beside the log.
//!
//! Owns the file. Every flush holds term and vote, but one damaged page can destroy all flushes of a short segment, and
//! a node that forgets its vote may vote twice. So each change is also written here, after the flush is durable and
//! before any message reveals it: a power failure can tear only one of the two copies. Never knows why they change.
//! Next: `recovery`, which takes the later copy.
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

use super::HardState;
use super::disk::{Disk, DiskOp, FileName};
use super::error::{Damage, Damaged, StorageError};
use super::format::{Owner, u64_at};
use super::scrub::Scrubbed;
use super::store::Store;
use crate::ids::{NodeId, Term};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

/// Bytes of the file.
const VOTE_BYTES: usize = 32;
const MAGIC: [u8; 3] = *b"PHV";
const VERSION: u8 = 1;

/// Whom a node has voted for in its latest term (Raft, Figure 2).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Vote {
    term: Term,
    voted_for: Option<NodeId>,
}

impl Vote {
    pub(super) fn of(hard_state: &HardState) -> Self {
        Self { term: hard_state.term, voted_for: hard_state.voted_for }
    }

    /// Merges this vote into `hard_state`: the later term wins, with the one vote cast in that term.
    pub(super) fn joined_to(self, hard_state: HardState) -> HardState {
        let voted_for = match self.term.cmp(&hard_state.term) {
            core::cmp::Ordering::Less => return hard_state,
            core::cmp::Ordering::Equal => hard_state.voted_for.or(self.voted_for),
            core::cmp::Ordering::Greater => self.voted_for,
        };
        HardState { term: self.term, voted_for, ..hard_state }
    }

    fn encode(self, owner: &Owner) -> [u8; VOTE_BYTES] {
        let mut bytes = [0; VOTE_BYTES];
        bytes[8..11].copy_from_slice(&MAGIC);
        bytes[11] = VERSION;
        bytes[16..24].copy_from_slice(&self.term.0.to_le_bytes());
        bytes[24..].copy_from_slice(&self.voted_for.unwrap_or(NodeId::ZERO).0.to_le_bytes());
        let checksum = owner.checksum(&bytes[8..]);
        bytes[..8].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes `owner`'s vote file; `None` if it is damaged.
    ///
    /// # Errors
    /// [`StorageError::UnknownVersion`].
    pub(super) fn decode(owner: &Owner, bytes: &[u8]) -> Result<Option<Self>, StorageError> {
        if bytes.len() != VOTE_BYTES
            || bytes[8..11] != MAGIC
            || u64_at(bytes, 0) != owner.checksum(&bytes[8..])
        {
            return Ok(None);
        }
        if bytes[11] != VERSION {
            let (file, offset, version) = (FileName::Vote, 0, bytes[11]);
            return Err(StorageError::UnknownVersion { file, offset, version });
        }
        let voted_for = NodeId(u64_at(bytes, 24));
        let voted_for = (voted_for != NodeId::ZERO).then_some(voted_for);
        Ok(Some(Self { term: Term(u64_at(bytes, 16)), voted_for }))
    }

    /// The operation that reads the file. It ignores trailing bytes, which damage may have left.
    pub(super) fn read_op() -> DiskOp {
        DiskOp::Read { file: FileName::Vote, offset: 0, len: VOTE_BYTES }
    }

    /// The vote in the file, unless that is missing or damaged.
    ///
    /// # Errors
    /// As [`decode`](Self::decode), or the disk failed.
    pub(super) fn read(disk: &mut impl Disk, owner: &Owner) -> Result<Option<Self>, StorageError> {
        match disk.perform(&Self::read_op()) {
            Ok(bytes) => Self::decode(owner, &bytes),
            Err(error) if error.is_damage() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The operations that write and sync the file. A new file also needs a directory sync.
    pub(super) fn write(self, owner: &Owner) -> [DiskOp; 2] {
        let (file, bytes) = (FileName::Vote, Bytes::copy_from_slice(&self.encode(owner)));
        [DiskOp::Write { file, offset: 0, parts: vec![bytes] }, DiskOp::Sync { file }]
    }
}

impl Store {
    /// Rewrites the vote file after a flush that changed the term or the vote.
    #[inline]
    pub(super) fn write_vote(&mut self, ops: &mut Vec<DiskOp>) {
        let vote = Vote::of(&self.hard_state);
        if self.vote_written != Some(vote) {
            self.write_changed_vote(vote, ops);
        }
    }

    #[cold]
    fn write_changed_vote(&mut self, vote: Vote, ops: &mut Vec<DiskOp>) {
        self.vote_written = Some(vote);
        ops.extend(vote.write(&self.owner));
    }

    /// Checks the file for the scrub. A damaged file is rewritten with the next flush.
    pub(super) fn take_vote(&mut self, read: Option<&Bytes>) -> Scrubbed {
        let vote = Vote::decode(&self.owner, read.map_or(&[], |bytes| &bytes[..]));
        if matches!(vote, Ok(Some(_))) {
            return Scrubbed::Whole;
        }
        (self.vote_written, self.wants_seal) = (None, true);
        self.damaged += 1;
        let (file, offset, damage) = (FileName::Vote, 0, Damage::Vote);
        Scrubbed::File(Damaged { file, offset, damage })
    }
}
