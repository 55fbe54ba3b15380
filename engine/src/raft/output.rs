//! What Raft asks its caller to do. Owns the types only. Next: `engine`, which acts on them.

use super::{Message, Persist, Snapshot};
use crate::ids::{LogIndex, LogPosition, NodeId, Token};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// An action for the caller to perform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Output {
    /// Send this; it may be lost.
    Send {
        /// The receiving member.
        to: NodeId,
        /// The message to send.
        message: Message,
    },
    /// Make this durable and report it with [`Raft::on_persisted`](super::Raft::on_persisted).
    Persist(Persist),
    /// A follower needs entries that are no longer in memory: read from `first` on and hand them to
    /// [`Raft::on_fetched`](super::Raft::on_fetched).
    Fetch {
        /// The follower that needs the entries.
        follower: NodeId,
        /// The first entry to read.
        first: LogIndex,
    },
    /// These reads may be answered from a state that has applied `index`.
    ReadsReady {
        /// The tokens of the reads.
        tokens: Vec<Token>,
        /// The read index.
        index: LogIndex,
    },
    /// These reads will not be answered: this member's role or term changed, or it is campaigning.
    ReadsFailed {
        /// The tokens of the reads.
        tokens: Vec<Token>,
    },
    /// A follower needs a chunk of the newest snapshot: read it and pass it to
    /// [`Raft::on_snapshot_read`](super::Raft::on_snapshot_read).
    ReadSnapshot {
        /// The follower that needs the chunk.
        follower: NodeId,
        /// The last entry in the snapshot.
        index: LogIndex,
        /// Byte offset in the snapshot's state.
        offset: u64,
        /// Bytes wanted.
        len: usize,
    },
    /// A follower needs a snapshot of at least this entry: take one when it is applied.
    WantSnapshot {
        /// The entry that the snapshot must cover.
        at_least: LogIndex,
    },
    /// The leader's snapshot is larger than [`SNAPSHOT_BYTES_MAX`](crate::limits::SNAPSHOT_BYTES_MAX), and
    /// is refused: this member cannot catch up.
    SnapshotTooLarge {
        /// The last entry in the snapshot.
        index: LogIndex,
        /// The size of its state, in bytes.
        bytes: u64,
    },
    /// The leader's snapshot has arrived: restore the state from it, and save it atomically with the next [`Persist`], which
    /// resets the log.
    Install(Box<Snapshot>),
    /// The leadership transfer failed; this member remains leader.
    TransferEnded(TransferError),
    /// Entries were truncated because they conflict with those of a later leader.
    Truncated {
        /// The first truncated entry.
        from: LogIndex,
    },
    /// The log lacks an entry that this member once acknowledged. If the log's end was damaged, call
    /// [`heal_up_to`](super::Raft::heal_up_to); otherwise the member must stop.
    Forgotten {
        /// The acknowledged entry.
        acknowledged: LogPosition,
    },
}

/// Why leadership was not handed over.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode, thiserror::Error)]
pub enum TransferError {
    /// The target is not a voter.
    #[error("node {to} is not a voter, so it cannot become the leader; choose a voter")]
    NotAVoter {
        /// The requested target.
        to: NodeId,
    },
    /// No other voter can take over.
    #[error("no other voter is reachable, healthy and caught up; retry later")]
    NoCandidate,
    /// The target did not take over in time; this node remains leader.
    #[error("the leadership transfer to node {to} timed out; this node remains the leader")]
    TimedOut {
        /// The target of the transfer.
        to: NodeId,
    },
    /// Another transfer began meanwhile.
    #[error("the leadership transfer was superseded by a transfer to node {to}")]
    Replaced {
        /// The target of the newer transfer.
        to: NodeId,
    },
}
