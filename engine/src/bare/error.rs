//! The errors of a core. Owns the types only. Next: `bare`, which returns them.

use crate::ids::{ClusterId, GroupId, LogIndex, NodeId};
use crate::limits::{BODY_BYTES_MAX, SNAPSHOT_BYTES_MAX};
use crate::raft::{ChangeError, TransferError};

/// Why a core does not start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The configuration breaks this rule.
    #[error("invalid configuration: {0}")]
    Config(&'static str),
    /// The store does not begin with a write of this member.
    #[error(
        "the store is of another cluster, group or node, or its beginning is corrupt; check the configuration"
    )]
    Foreign,
    /// A write that was synced is corrupt.
    #[error(
        "the store is corrupt in the write at byte {offset}; replace this member with a new one"
    )]
    Corrupt {
        /// Where the write begins.
        offset: usize,
    },
    /// The store has lost, repeated or reordered a write.
    #[error(
        "the store has write {found} at byte {offset} instead of write {expected}; it must keep all writes in order"
    )]
    OutOfOrder {
        /// Where the write begins.
        offset: usize,
        /// The number of the write that belongs there.
        expected: u64,
        /// The number of the write that is there.
        found: u64,
    },
}

/// Why a request was not taken. It has no effect.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Refused {
    /// Only the leader takes this request.
    #[error("this member is not the leader; retry on the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// A leadership transfer is in flight.
    #[error("leadership is being transferred to node {to}; retry there in a moment")]
    Transferring {
        /// Its target.
        to: NodeId,
    },
    /// Too many requests are in flight.
    #[error("too many requests are in flight; retry when some have been answered")]
    Full,
    /// The command is too large.
    #[error("the command has {bytes} bytes, and the limit is {BODY_BYTES_MAX}; split it")]
    TooLarge {
        /// Its size.
        bytes: usize,
    },
    /// A change of the members could never be completed.
    #[error("{0}")]
    Impossible(&'static str),
    /// The members cannot be changed like this, or not now.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// Leadership cannot be transferred like this, or not now.
    #[error(transparent)]
    Transfer(#[from] TransferError),
}

/// A message has reached a core that it is not for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Misdirected {
    /// It was sent to another member.
    #[error(
        "the message is for node {node} of group {group} in cluster {cluster}; check the addresses"
    )]
    Address {
        /// The cluster that it is for.
        cluster: ClusterId,
        /// The group.
        group: GroupId,
        /// The member.
        node: NodeId,
    },
    /// Its sender's group began with other members.
    #[error(
        "node {from} began with other initial members than this one; start a member that is added later with an \
         empty store and an empty `initial`"
    )]
    Origin {
        /// The sender.
        from: NodeId,
    },
}

/// Why a member cannot go on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Stopped {
    /// The leader's log contradicts a committed entry, so a quorum has lost synced writes.
    #[error(
        "the log of leader {leader} contradicts committed entry {index}, so a quorum has lost synced writes; keep this \
         store, which may have the only copy"
    )]
    Conflict {
        /// The leader.
        leader: NodeId,
        /// The entry.
        index: LogIndex,
    },
    /// The store has lost a write that was reported as synced, or is an older copy.
    #[error(
        "the store has lost entry {index}, which this member acknowledged; check that writes are synced, and replace \
         this member with a new one"
    )]
    Forgotten {
        /// The entry.
        index: LogIndex,
    },
    /// The leader's snapshot cannot be received.
    #[error(
        "the leader's snapshot has {bytes} bytes, and the limit is {SNAPSHOT_BYTES_MAX}; split the group"
    )]
    SnapshotTooLarge {
        /// Its size.
        bytes: u64,
    },
}
