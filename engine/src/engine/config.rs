//! An engine's configuration and status.

use crate::api::DiskSpace;
use crate::ids::{ClusterId, GroupId, LogIndex, NodeId, Term};
use crate::limits::Limits;
use crate::raft::{FollowerStatus, Membership, RoleName};
use crate::time::Micros;
use alloc::vec::Vec;

/// How an engine is set up. Everything but `node`, `priority` and `seed` is the same on every member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The cluster that this node belongs to.
    pub cluster: ClusterId,
    /// The Raft group within the cluster.
    pub group: GroupId,
    /// This node.
    pub node: NodeId,
    /// The members that the cluster was bootstrapped with, including this node; empty on a node that joined later.
    pub founding: Membership,
    /// The minimum election timeout; actual timeouts are random, between this and twice this. It should span several
    /// heartbeat intervals. The default grows with the round trip; see
    /// [`Replica::set_adaptive_timeout`](crate::replica::Replica::set_adaptive_timeout).
    pub election_timeout: Micros,
    /// Heartbeat interval.
    pub heartbeat_interval: Micros,
    /// Election priority: leadership goes to the healthy, up-to-date member with the highest value.
    pub priority: u8,
    /// Enables read leases: the maximum drift between any two members' monotonic clocks, in parts per million. With
    /// `None` a quorum confirms each read, and no clock is trusted.
    pub lease_drift_ppm: Option<u32>,
    /// Limits on memory, disk and message sizes.
    pub limits: Limits,
    /// The only source of randomness. Give a real node a fresh seed at every start.
    pub seed: u64,
}

/// An engine's status, for operators and for the simulator's correctness checks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// This node.
    pub node: NodeId,
    /// Its Raft role.
    pub role: RoleName,
    /// Its term.
    pub term: Term,
    /// The candidate that this node voted for in the current term.
    pub voted_for: Option<NodeId>,
    /// The leader of this term, if known.
    pub leader: Option<NodeId>,
    /// First entry in the log.
    pub first_index: LogIndex,
    /// Last entry in the log.
    pub last_index: LogIndex,
    /// Last entry that is durable here.
    pub durable_index: LogIndex,
    /// Last entry known to be committed.
    pub commit_index: LogIndex,
    /// Last entry applied.
    pub applied_index: LogIndex,
    /// The newest membership in the log.
    pub membership: Membership,
    /// The index of the entry that holds `membership`; 0 for the initial membership.
    pub membership_index: LogIndex,
    /// Whether this node was removed from the cluster.
    pub is_removed: bool,
    /// Whether this node is healthy enough to lead: its disk, clock and state machine keep up, and no record is
    /// missing.
    pub is_fit: bool,
    /// The number of entries that this node lacks and must fetch from other members.
    pub missing: u64,
    /// The number of lost entries: the state refers to them, but no member has them.
    pub lost: u64,
    /// The last entry in the newest snapshot; 0 if there is none.
    pub snapshot_index: LogIndex,
    /// On a leader: the status of each follower.
    pub followers: Vec<FollowerStatus>,
    /// On a leader: the target of the leadership transfer in progress.
    pub transfer: Option<NodeId>,
    /// Open sessions.
    pub sessions: usize,
    /// Requests waiting for an answer.
    pub waiting_requests: usize,
    /// This node's free disk space, and whether the cluster as a whole is short of space.
    pub room: DiskSpace,
}
