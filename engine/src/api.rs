//! The engine's requests and responses.
//!
//! Each request is identified by a token, and gets exactly one [`Response`]. Next: `engine` for how requests are
//! served, `wire::client` for how they travel.

mod denial;

use crate::access::{AccessChange, AccessError, Dependents};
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
    /// Append a batch of commands (see `block`) to the log, and respond when it has been applied.
    Propose(Bytes),
    /// Answer from a state that is at least as new as any answer given before this request came in
    /// (linearizable read, thesis §6.4).
    Query(Bytes),
    /// A linearizable read on any member: a follower gets a read index from the leader, then answers itself.
    QueryHere(Bytes),
    /// A stale read: answer at once from this member's applied state, however old. The response says how old that state
    /// is.
    QueryStale(Bytes),
    /// Change the membership.
    Change(ChangeRequest),
    /// Hand leadership over to another voter.
    Transfer {
        /// The new leader; `None` picks the best candidate.
        to: Option<NodeId>,
    },
    /// Long poll: respond as soon as the query can be satisfied, at the latest at `until` on the monotonic clock. The
    /// response is only a hint, as another client may take the item first.
    Watch {
        /// The query to watch, in the state machine's own encoding.
        query: Bytes,
        /// Monotonic deadline.
        until: Micros,
    },
    /// The next step of a backup, served by any member.
    Backup(BackupRequest),
    /// Like `Propose` for a block of one command, unless that would find nothing. It then waits like a `Watch`.
    /// [`Response::TimedOut`] says that it was not proposed. After [`Response::Ready`] it may have been, and the client
    /// proposes it to get its response.
    ProposeWhenReady {
        /// The block.
        block: Bytes,
        /// Monotonic deadline.
        until: Micros,
    },
}

/// An administrative request to the leader; see [`Replica::ask`](crate::replica::Replica::ask).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum Ask {
    /// Change the replicated settings. Answered with [`Response::Changed`].
    Settings(SettingsChange),
    /// Change a member's address. Works at any cluster level, and also during another membership change. Answered with
    /// [`Response::Changed`].
    Move {
        /// The member whose address changes.
        node: NodeId,
        /// The new address for peers and clients, `host:port`.
        address: String,
    },
    /// Change users or their rights. Answered with [`Response::Changed`].
    Access(AccessChange),
    /// Set the limit on the size of the replicated state, from 64 KiB to 128 GiB; with `None` it is derived from the
    /// members' memory. Since level 8. Answered with [`Response::Changed`].
    StateBytesMax(Option<u64>),
    /// Resume age-based message expiry, which is paused after a large jump of log time, or correct log time. Answered
    /// with [`Response::Changed`].
    Time(TimeRequest),
    /// Make a change, unless it would undo one after the entry `seen`. So it is safe to repeat and to arrive late. Needs a
    /// leader that supports level 11. Answered with [`Response::Changed`].
    AsOf {
        /// With `None`, the request only fetches this index, in [`AskError::Outdated`].
        seen: Option<LogIndex>,
        /// What to change.
        change: AdminChange,
    },
}

/// A change of the settings or the users.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
#[allow(clippy::large_enum_variant, reason = "such changes are rare")]
pub enum AdminChange {
    /// See [`Ask::Settings`].
    Settings(SettingsChange),
    /// See [`Ask::StateBytesMax`].
    StateBytesMax(Option<u64>),
    /// See [`Ask::Access`]. With `None`, it is refused if the user has dependents.
    Access(AccessChange, Option<Dependents>),
}

impl AdminChange {
    /// The request for this change that every release knows.
    #[must_use]
    pub fn without_conditions(&self) -> Ask {
        match self {
            Self::Settings(change) => Ask::Settings(*change),
            Self::StateBytesMax(bytes) => Ask::StateBytesMax(*bytes),
            Self::Access(change, _) => Ask::Access(change.clone()),
        }
    }
}

/// Why an administrative request ([`Ask`]) was refused. The refusal may be temporary. Nothing has changed.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode, thiserror::Error)]
#[non_exhaustive]
pub enum AskError {
    /// A general rejection that is not specific to administrative requests, such as "not the leader".
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The request needs a higher cluster level, which not all members support yet.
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
    #[error("another settings change is in progress; retry shortly")]
    Pending,
    /// A value is outside its range.
    #[error(transparent)]
    OutOfRange(#[from] OutOfRange),
    /// The node's build is too old to know the request.
    #[error("this node's version does not support the request; upgrade it")]
    Unknown,
    /// The change to users is invalid.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// The caller lacks the right.
    #[error("{0}")]
    Denied(String),
    /// Log time cannot be corrected, because the voters do not agree on the current time.
    #[error("the nodes do not agree on the time; `posthaste time` shows each node's clock")]
    TimeUnknown,
    /// An [`Ask::AsOf`] might undo a newer change.
    #[error(
        "the user or setting was modified concurrently; check `posthaste users` or `posthaste settings`, and retry if \
         the change is still wanted"
    )]
    Outdated {
        /// The last entry that the leader has applied.
        applied: LogIndex,
    },
}

fn level_error_text(level: u16, needed: u16, held_back_by: &[NodeId]) -> String {
    let mut words = alloc::format!(
        "this request needs feature level {needed}, but the cluster is at level {level}"
    );
    match held_back_by {
        [] => words.push_str("; try again in a moment"),
        nodes => {
            let nodes: Vec<_> = nodes.iter().map(|node| alloc::format!("node {node}")).collect();
            words += &alloc::format!(
                "; start {} with a newer build, and without --hold-feature-level",
                nodes.join(" and ")
            );
        }
    }
    words
}

/// A step of a backup; see [`crate::storage::backup`]. A member serves one backup at a time, and retains its data until the
/// backup ends or has been idle for [`BACKUP_IDLE_TIMEOUT`](crate::limits::BACKUP_IDLE_TIMEOUT).
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub enum BackupRequest {
    /// Prepare a snapshot that includes the entry `at_least`. Repeat the request until the snapshot is ready.
    Begin {
        /// The client's id for the backup; random, so that no other client has it.
        backup: u64,
        /// The snapshot must cover the log at least up to this index.
        at_least: LogIndex,
    },
    /// Read a chunk of the snapshot's serialised state.
    State {
        /// The id given in `Begin`.
        backup: u64,
        /// The byte offset into the state.
        offset: u64,
        /// Bytes wanted, at most 1 MiB.
        len: u32,
    },
    /// Read up to 4,096 log records, in index order.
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

/// The response to one [`BackupRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum BackupAnswer {
    /// Not ready: the member is still applying entries, or is saving the snapshot.
    Preparing {
        /// The last entry applied.
        applied: LogIndex,
    },
    /// The snapshot is ready to be downloaded.
    Ready {
        /// The Raft group that the snapshot belongs to.
        group: GroupId,
        /// The snapshot's metadata.
        meta: Box<SnapshotMeta>,
    },
    /// The requested chunk of the state, sent as the response's only body; empty at the end of the state.
    State,
    /// The first of the requested log records, each sent as one body of the response: as many as fit in 4 MiB, but at
    /// least one.
    Records,
    /// This member does not currently have the requested record; another member may have it.
    Absent {
        /// The index of the missing record.
        index: LogIndex,
    },
    /// Confirms that the backup has ended.
    Ended,
    /// The backup is unknown to the member or has expired. Begin a new backup, on this member or another.
    Gone,
    /// Another client is downloading a backup from this member.
    Busy {
        /// The time until that backup expires, if its client sends no further request.
        left: Micros,
    },
}

/// The outcome of a client request.
#[derive(Clone, PartialEq, Debug)]
pub enum Response<R> {
    /// The block was committed and applied; one result for each command, in order.
    Applied {
        /// The index of the log entry that contains the batch of commands.
        index: LogIndex,
        /// One result for each command.
        results: Vec<Result<R, CommandError>>,
        /// The message bodies (slices of log entries) that the replies refer to, in the order of the replies.
        bodies: Vec<Bytes>,
    },
    /// The session is open.
    SessionOpened(SessionId),
    /// The session is closed (or was already gone).
    SessionClosed,
    /// A query's answer.
    Answer {
        /// The log index of the state that the query was answered from.
        at: LogIndex,
        /// The state machine's reply.
        reply: R,
        /// The message bodies (slices of log entries) that the reply refers to, in order.
        bodies: Vec<Bytes>,
    },
    /// A stale read's answer.
    Stale {
        /// The log index of the state that the query was answered from.
        at: LogIndex,
        /// The timestamp of the entry at index `at`.
        log_time: Hlc,
        /// The state machine's reply.
        reply: R,
        /// The message bodies (slices of log entries) that the reply refers to, in order.
        bodies: Vec<Bytes>,
    },
    /// The membership or settings change is complete, and committed by the voters of the resulting membership.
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
    /// One command of the block is invalid, so none of the block's commands took effect.
    Invalid {
        /// The index of the invalid command within the block.
        command: u32,
        /// The state machine's reason for refusing the command.
        reply: R,
    },
    /// The block took effect (or the query was answered), but the response exceeds the maximum frame size. Retry in
    /// smaller parts: split a block into smaller ones, and keep the commands' sequence numbers.
    TooLarge {
        /// The size of the response, in bytes.
        bytes: u64,
        /// The maximum size of an answer, in bytes.
        max: u64,
    },
    /// The response to a backup request.
    Backup {
        /// The result of the backup request.
        answer: BackupAnswer,
        /// The requested records, or the requested chunk of the state.
        bodies: Vec<Bytes>,
    },
    /// The request took effect, as with [`TooLarge`](Self::TooLarge), but a body of the answer cannot be read: its
    /// entry is missing on this member and not fetched yet, or is lost.
    BodyMissing {
        /// The index of the log entry that contains the message body.
        entry: LogIndex,
        /// Whether no member has the entry. If false, retry as after [`Unknown`](Self::Unknown).
        is_lost: bool,
    },
    /// The long poll ended because an item that matches its query is available.
    Ready,
    /// The long poll (watch) reached its deadline.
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
    /// The message bodies attached to the response, if this kind of response has any.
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

/// Why a single command of an applied block has no reply. The error arises when the entry is applied, so it is final
/// and the same on every node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode, thiserror::Error)]
pub enum CommandError {
    /// The session is not known: it was never opened, was closed, or was idle for too long.
    #[error(
        "session unknown or expired; open a new one, and check the state before retrying unanswered commands"
    )]
    SessionExpired,
    /// An earlier command of the session is missing. Nothing was applied.
    #[error("an earlier command of the session is missing; resend from sequence {expected}")]
    SequenceGap {
        /// The sequence number that the session's next command must have.
        expected: Sequence,
    },
    /// A retry of a command whose reply the client has already acknowledged.
    #[error("the reply is no longer cached, because the client has acknowledged it")]
    ReplyForgotten,
}

/// Why a request was refused without any effect.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode, thiserror::Error)]
pub enum Rejection {
    /// Only the leader serves requests.
    #[error("this node is not the leader; ask {}", match .leader { Some(node) => alloc::format!("node {node}"), None => "again after the election".into() })]
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// A resource limit is reached. Retry later.
    #[error("the leader is overloaded: {used} of {max} {what} in use; retry later")]
    Full {
        /// The exhausted resource.
        what: LimitedResource,
        /// The amount in use.
        used: u64,
        /// The limit, in the same unit.
        max: u64,
    },
    /// The request is malformed. This variant is also used for a missing right; see [`as_denial`](Self::as_denial).
    #[error("malformed request: {reason}")]
    Malformed {
        /// A description of the fault.
        reason: String,
    },
    /// Too many disks are nearly full. Only commands that add stored data are refused.
    #[error("{0}")]
    NoSpace(Shortage),
    /// Leadership is being handed over; the next leader will serve this.
    #[error("leadership is being transferred to node {to}; retry there shortly")]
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
    #[error("this node is shutting down; use another node")]
    ShuttingDown,
}

/// A node's free disk space, and whether the cluster as a whole is low on space.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug, Encode, Decode)]
pub struct DiskSpace {
    /// Bytes that this node may still write; `None` if it does not know.
    pub free_bytes: Option<u64>,
    /// The node is short of space below this many free bytes; 0 for no reserve.
    pub reserve_bytes: u64,
    /// Set when free space falls below the reserve, cleared when it reaches twice the reserve.
    pub is_short: bool,
    /// Set if the cluster refuses new data because of low disk space, as of this node's last applied entry.
    pub shortage: Option<Shortage>,
}

/// Counters of the disk corruption that a node has found and repaired since the process started.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug, Encode, Decode)]
pub struct DamageStats {
    /// Bytes of a torn write that recovery cut off.
    pub torn_bytes: u64,
    /// The number of corrupt locations on disk found during recovery at startup; at most 1,000.
    pub damaged_at_start: u64,
    /// How often corruption was found since startup, by ordinary reads or by background scrubbing.
    pub damaged_since: u64,
    /// Entries that were missing, after damage or the installation of a snapshot, and have been repaired.
    pub repaired: u64,
}

/// A resource with a limit.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub enum LimitedResource {
    /// Bytes that are proposed and not yet committed.
    UncommittedBytes,
    /// Requests that wait for their answer.
    WaitingRequests,
    /// Bytes of pending queries, and of responses that wait for disk reads.
    WaitingBytes,
}

impl core::fmt::Display for LimitedResource {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::UncommittedBytes => "uncommitted bytes",
            Self::WaitingRequests => "waiting requests",
            Self::WaitingBytes => "bytes of waiting requests",
        })
    }
}
