//! The types in which a node reports its own status and the reachability of other nodes. Next: `client` for their
//! frames.

use crate::api::{DamageStats, DiskSpace};
use crate::ids::{ClusterId, LogIndex, NodeId, Term};
use crate::raft::{FollowerStatus, Membership};
use crate::time::Micros;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// The nodes of a cluster as one of them sees them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
pub struct ClusterView {
    /// The leader, if the node knows one.
    pub leader: Option<NodeId>,
    /// The node's term: of two views the one with the higher term is newer.
    pub term: Term,
    /// The index of the entry that set this membership. Of two views with the same term, the one with the higher index
    /// is newer.
    pub membership_index: LogIndex,
    /// Every member.
    pub nodes: Vec<NodeView>,
}

/// A node as another sees it.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct NodeView {
    /// The member's id.
    pub node: NodeId,
    /// Where clients and peers reach it, `host:port`.
    pub address: String,
    /// Whether the reporting node can reach it.
    pub health: Health,
}

/// The reachability of a node, as seen by the reporting node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Health {
    /// The reporting node itself.
    Itself,
    /// Heard from recently.
    Reachable,
    /// Not heard from for an election timeout or more.
    Unreachable,
}

/// A node's report of its own state.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct NodeStatus {
    /// The reporting node.
    pub node: NodeId,
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// `follower`, `pre-candidate`, `candidate` or `leader`.
    pub role: String,
    /// The node's current Raft term.
    pub term: Term,
    /// The current leader, if the node knows it.
    pub leader: Option<NodeId>,
    /// First entry in the node's log.
    pub first_index: LogIndex,
    /// Last entry in the node's log.
    pub last_index: LogIndex,
    /// Last entry that is durable here.
    pub durable_index: LogIndex,
    /// Last entry known to be committed.
    pub commit_index: LogIndex,
    /// Last entry applied.
    pub applied_index: LogIndex,
    /// The timestamp of the last applied entry.
    pub log_time: u64,
    /// Messages waiting or leased, over all queues.
    pub messages: u64,
    /// The number of queues.
    pub queues: u64,
    /// The number of open sessions.
    pub sessions: u64,
    /// The number of segment files.
    pub segments: u64,
    /// Total size of the segment files.
    pub log_bytes: u64,
    /// The newest membership configuration in the node's log.
    pub membership: Membership,
    /// The entry that set this membership; 0 for the founding membership.
    pub membership_index: LogIndex,
    /// Whether the node was removed from the cluster.
    pub is_removed: bool,
    /// Whether the node may lead: its disk, clock and state machine keep up, and no entry is missing.
    pub is_fit: bool,
    /// The number of missing entries, which the node fetches from other members.
    pub missing: u64,
    /// The number of lost entries: the state refers to them, but no member has them.
    pub lost: u64,
    /// The last entry in its newest snapshot; 0 if it has none.
    pub snapshot_index: LogIndex,
    /// On a leader: the status of each other member.
    pub followers: Vec<FollowerStatus>,
    /// On a leader: the target of a leadership transfer in progress.
    pub transfer: Option<NodeId>,
    /// The node's priority for leadership.
    pub priority: u8,
    /// Time since the process started.
    pub uptime: Micros,
    /// The version of the node's build.
    pub version: String,
    /// Disk space, on this node and in the cluster.
    pub room: DiskSpace,
    /// Counters of disk corruption found and repaired since the process started.
    pub wear: DamageStats,
}
