//! The engine's requests and responses.
//!
//! Every token that comes in with a request resolves exactly once with a [`Response`].
//! Next: `engine` for how requests are served, `wire::client` for how they travel.

mod compat;

use crate::access::{AccessChange, AccessError};
use crate::agreement::{OutOfRange, SettingsChange};
use crate::hlc::Hlc;
use crate::ids::{GroupId, LogIndex, NodeId, Sequence, SessionId};
use crate::raft::{ChangeError, ChangeRequest, Membership, SnapshotMeta};
use crate::time::Micros;
use crate::timekeeping::TimeRequest;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use bytes::Bytes;

pub use crate::ids::Token;
pub use crate::raft::{Shortage, TransferError};

/// A request of a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// Put a block into the log (see `block`) and answer when it has been applied.
    Propose(Bytes),
    /// Answer from a state that is at least as new as any answer given before this request came in
    /// (linearizable read, thesis §6.4).
    Query(Bytes),
    /// A linearizable read on any member: a follower gets a read index from the leader, then answers itself.
    QueryHere(Bytes),
    /// Answer at once from what this member has applied, however old; the answer says how old.
    QueryStale(Bytes),
    /// Change the membership.
    Change(ChangeRequest),
    /// Hand leadership over to another voter.
    Transfer {
        /// The new leader; `None` picks the best candidate.
        to: Option<NodeId>,
    },
    /// Answer as soon as the query can be satisfied, at the latest at `until` on the monotonic clock. A hint and not a
    /// promise: another client may be faster.
    Watch {
        /// The query to watch, in the state machine's own encoding.
        query: Bytes,
        /// Monotonic deadline.
        until: Micros,
    },
    /// The next step of a backup, served by any member.
    Backup(BackupRequest),
}

/// An administrative request to the leader; see [`Replica::ask`](crate::replica::Replica::ask).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum Ask {
    /// Change settings that decide what the replicated state does. Ends with [`Response::Changed`].
    Settings(SettingsChange),
    /// Change a member's address. Works at any level, and also during another membership change. Ends with
    /// [`Response::Changed`].
    Move {
        /// The member whose address changes.
        node: NodeId,
        /// The new address for peers and clients, `host:port`.
        address: String,
    },
    /// Change users, or what they may do. Ends with [`Response::Changed`].
    Access(AccessChange),
    /// Set the bound on the bytes of state, from 64 KiB to 128 GiB; with `None` it follows the members' memory. Since
    /// level 8. Ends with [`Response::Changed`].
    StateBytesMax(Option<u64>),
    /// End the hold on age-based drops that follows a leap of log time, or set log time. Ends with
    /// [`Response::Changed`].
    Time(TimeRequest),
}

/// Why an [`Ask`] was refused, possibly only for now. Nothing has changed.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode, thiserror::Error)]
#[non_exhaustive]
pub enum AskError {
    /// A rejection that any request can get.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// Not all members run a build that can do this.
    #[error("{}", level_error_text(*level, *needed, held_back_by))]
    Level {
        /// The cluster's current level.
        level: u16,
        /// The level that the request needs.
        needed: u16,
        /// The members that are too old or unreachable.
        held_back_by: Vec<NodeId>,
    },
    /// Another change is still in progress.
    #[error("another change of the settings is under way; try again in a moment")]
    Pending,
    /// A value is outside its range.
    #[error(transparent)]
    OutOfRange(#[from] OutOfRange),
    /// The node's build is too old to know the request.
    #[error("this node's build does not know this question; upgrade it")]
    Unknown,
    /// The change to users is invalid.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// The caller lacks the right.
    #[error("{0}")]
    Denied(String),
    /// The voters do not agree on a time that log time could be set to.
    #[error("the nodes do not agree on the time; `posthaste time` shows who says what")]
    TimeUnknown,
}

fn level_error_text(level: u16, needed: u16, held_back_by: &[NodeId]) -> String {
    let mut words =
        alloc::format!("this needs level {needed}, and the cluster speaks level {level}");
    match held_back_by {
        [] => words.push_str("; try again in a moment"),
        nodes => {
            let nodes: Vec<_> = nodes.iter().map(|node| alloc::format!("node {node}")).collect();
            words += &alloc::format!("; start {} with a newer build", nodes.join(" and "));
        }
    }
    words
}

/// A step of a backup; see [`crate::backup`]. A member serves one backup at a time, and retains its data until the
/// backup ends or has been idle for [`BACKUP_PATIENCE`](crate::limits::BACKUP_PATIENCE).
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub enum BackupRequest {
    /// Prepare a snapshot that includes the entry `at_least`. Repeat the request until the snapshot is ready.
    Begin {
        /// The client's id for the backup; random, so that no other client has it.
        backup: u64,
        /// The last entry that the snapshot must include.
        at_least: LogIndex,
    },
    /// A piece of the snapshot's state.
    State {
        /// The id given in `Begin`.
        backup: u64,
        /// The byte offset into the state.
        offset: u64,
        /// Bytes wanted, at most 1 MiB.
        len: u32,
    },
    /// Records, at most 4,096, in the order of their indices.
    Records {
        /// The id given in `Begin`.
        backup: u64,
        /// The log indices of the records, ascending.
        indices: Vec<LogIndex>,
    },
    /// End the backup, whether complete or abandoned.
    End {
        /// The id given in `Begin`.
        backup: u64,
    },
}

/// How a step of a backup ended.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum BackupAnswer {
    /// Not ready: the member is still applying entries, or is saving the snapshot.
    Preparing {
        /// The last entry applied.
        applied: LogIndex,
    },
    /// The snapshot is ready to be pulled.
    Ready {
        /// The Raft group that the snapshot belongs to.
        group: GroupId,
        /// The snapshot's metadata.
        meta: Box<SnapshotMeta>,
    },
    /// The piece of the state, as the one body; empty at the state's end.
    State,
    /// A prefix of the requested records, one per body: as many as fit in 4 MiB, but at least one.
    Records,
    /// The member does not have this record now; another may.
    Absent {
        /// The index of the missing record.
        index: LogIndex,
    },
    /// The backup is ended.
    Ended,
    /// The backup is unknown to the member or has expired: begin another, here or elsewhere.
    Gone,
    /// Another backup is being pulled from this member.
    Busy {
        /// The time until that backup expires, if its client sends no further request.
        left: Micros,
    },
}

/// How a request ended.
#[derive(Clone, PartialEq, Debug)]
pub enum Response<R> {
    /// The block was committed and applied; one result for each command, in order.
    Applied {
        /// The entry that holds the block.
        index: LogIndex,
        /// One result for each command.
        results: Vec<Result<R, CommandError>>,
        /// The payload parts that the replies refer to, in the order of the replies.
        bodies: Vec<Bytes>,
    },
    /// The session is open.
    SessionOpened(SessionId),
    /// The session is closed (or was already gone).
    SessionClosed,
    /// A query's answer.
    Answer {
        /// The entry after which the answer was true.
        at: LogIndex,
        /// The state machine's reply.
        reply: R,
        /// The payload parts that the reply refers to, in order.
        bodies: Vec<Bytes>,
    },
    /// A stale read's answer.
    Stale {
        /// The entry after which the answer was true.
        at: LogIndex,
        /// That entry's stamp.
        log_time: Hlc,
        /// The state machine's reply.
        reply: R,
        /// The payload parts that the reply refers to, in order.
        bodies: Vec<Bytes>,
    },
    /// The change is complete, and committed by the voters of the resulting membership.
    Changed {
        /// The entry that completed the change; for a retry, the entry that set the current membership.
        index: LogIndex,
        /// The resulting membership.
        membership: Box<Membership>,
    },
    /// Leadership was handed over.
    Transferred {
        /// The new leader.
        leader: NodeId,
    },
    /// A command of the block, the `command`th, is invalid. Nothing of the block took effect.
    Invalid {
        /// The index of the invalid command within the block.
        command: u32,
        /// The state machine's reason for refusing the command.
        reply: R,
    },
    /// The block took effect (or the query was answered), but the answer has more bytes than a frame may. Ask again in
    /// smaller parts: split a block into smaller ones, and keep the commands' sequence numbers.
    TooLarge {
        /// Bytes of the answer.
        bytes: u64,
        /// The maximum size of an answer, in bytes.
        max: u64,
    },
    /// A step of a backup.
    Backup {
        /// The outcome of the step.
        answer: BackupAnswer,
        /// The bytes that were asked for.
        bodies: Vec<Bytes>,
    },
    /// The request took effect, as with [`TooLarge`](Self::TooLarge), but a body of the answer cannot be read: its
    /// entry is missing on this member and not fetched yet, or is lost.
    BodyMissing {
        /// The entry that holds the body.
        entry: LogIndex,
        /// Whether no member has the entry. If false, retry as after [`Unknown`](Self::Unknown).
        is_lost: bool,
    },
    /// The watched query can be satisfied.
    Ready,
    /// The watch reached its deadline.
    TimedOut,
    /// The request did not take effect and never will.
    Rejected(Rejection),
    /// Leadership was lost before the outcome was known: the block may or may not take effect. A
    /// retry in the same session with the same sequences is safe.
    Unknown {
        /// The new leader, if known.
        leader: Option<NodeId>,
    },
}

impl<R> Response<R> {
    /// The bodies, if this kind of response has any.
    pub(crate) fn bodies_mut(&mut self) -> Option<&mut Vec<Bytes>> {
        match self {
            Self::Applied { bodies, .. }
            | Self::Answer { bodies, .. }
            | Self::Stale { bodies, .. }
            | Self::Backup { bodies, .. } => Some(bodies),
            _ => None,
        }
    }
}

/// Why a single command of an applied block has no reply. Decided in the log, so it is final and the
/// same on every node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode, thiserror::Error)]
pub enum CommandError {
    /// The session is not known: it was never opened, was closed, or was idle for too long.
    #[error(
        "session is unknown or expired; open a new one, and read before repeating what was unanswered"
    )]
    SessionExpired,
    /// An earlier command of the session is missing. Nothing was applied.
    #[error("an earlier command of the session is missing; resend from sequence {expected}")]
    SequenceGap {
        /// The sequence that must come next.
        expected: Sequence,
    },
    /// A retry of a command whose reply the client has already acknowledged.
    #[error("the reply was acknowledged by the client and is forgotten")]
    ReplyForgotten,
}

/// Why a request was refused without any effect.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode, thiserror::Error)]
pub enum Rejection {
    /// Only the leader serves requests.
    #[error("this node does not lead the cluster; ask {}", match .leader { Some(node) => alloc::format!("node {node}"), None => "again after the election".into() })]
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// A bound is reached. Retry later.
    #[error("the leader has {used} of {max} {what} in use; retry after a pause")]
    Full {
        /// The exhausted resource.
        what: Bounded,
        /// The amount in use.
        used: u64,
        /// The limit, in the same unit.
        max: u64,
    },
    /// The request is malformed. Also carries a [denial](Self::denied).
    #[error("malformed request: {reason}")]
    Malformed {
        /// A description of the fault.
        reason: String,
    },
    /// Too many disks are nearly full. Only commands that add stored data are refused.
    #[error("{0}")]
    NoSpace(Shortage),
    /// Leadership is being handed over; the next leader will serve this.
    #[error("leadership is being handed over to node {to}; ask it in a moment")]
    Transferring {
        /// The target of the transfer.
        to: NodeId,
    },
    /// The membership cannot be changed as asked, or not now.
    #[error("{0}")]
    Change(ChangeError),
    /// Leadership cannot be handed over as asked.
    #[error("{0}")]
    Transfer(TransferError),
    /// The node is shutting down.
    #[error("this node is shutting down; ask another")]
    ShuttingDown,
}

// Its name in earlier releases.
#[doc(hidden)]
pub use DiskSpace as Room;

/// Disk space as a node knows it: its own, and whether the cluster is short.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug, Encode, Decode)]
pub struct DiskSpace {
    /// Bytes that this node may still write; `None` if it does not know.
    pub free_bytes: Option<u64>,
    /// The node is short of space below this many free bytes; 0 for no reserve.
    pub reserve_bytes: u64,
    /// Set when free space falls below the reserve, cleared when it reaches twice the reserve.
    pub is_short: bool,
    /// The shortage for which the cluster refuses new data, if any, as of this node's last applied entry.
    pub shortage: Option<Shortage>,
}

// Its name in earlier releases.
#[doc(hidden)]
pub use DamageStats as Wear;

/// Damage that a node has found and repaired since the process started.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug, Encode, Decode)]
pub struct DamageStats {
    /// Bytes of a torn write that recovery cut off.
    pub torn_bytes: u64,
    /// Damaged places found during recovery; at most a thousand.
    pub damaged_at_start: u64,
    /// Damage found since recovery, by reads or by the scrub.
    pub damaged_since: u64,
    /// Entries that were missing, after damage or the installation of a snapshot, and have been repaired.
    pub repaired: u64,
}

/// A resource with a limit.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub enum Bounded {
    /// Bytes that are proposed and not yet committed.
    UncommittedBytes,
    /// Requests that wait for their answer.
    WaitingRequests,
    /// Bytes of queries, and of answers that wait for the disk.
    WaitingBytes,
}

impl core::fmt::Display for Bounded {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::UncommittedBytes => "uncommitted bytes",
            Self::WaitingRequests => "waiting requests",
            Self::WaitingBytes => "bytes of waiting requests",
        })
    }
}
