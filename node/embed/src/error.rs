//! The errors of calls and of local reads.

use client::{CallError, ErrorKind, MachineName};
use serde::{Deserialize, Serialize};

/// Why a call has no reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The call was rejected, or its outcome is unknown.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A node has refused the request.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The map has refused the request.
    #[error(transparent)]
    Map(#[from] MapError),
    /// The node's own state cannot be read.
    #[error(transparent)]
    Local(#[from] LocalError),
    /// The request does not survive encoding and decoding.
    #[error("a value in `{type_name}` cannot be stored as MessagePack: {reason}")]
    #[non_exhaustive]
    Unencodable {
        /// The type of the command or query.
        type_name: &'static str,
        /// What serde has reported.
        reason: String,
    },
    /// An entry of a map is not of this build's types. Other keys are not affected; see [`scan_each`](crate::Handle::scan_each).
    #[error("key {key} at revision {revision}: {error}")]
    #[non_exhaustive]
    UndecodableEntry {
        /// The key, as JSON.
        key: String,
        /// The revision of the entry.
        revision: u64,
        /// What does not fit.
        error: DecodeError,
    },
    /// A command has taken effect, and its reply is not of this build's type.
    #[error("the command has taken effect, and this error holds its reply: {error}")]
    #[non_exhaustive]
    UndecodableReply {
        /// The reply as MessagePack. For a list's `pop_front` and `pop_back`, the item that was removed.
        bytes: Vec<u8>,
        /// What does not fit.
        error: DecodeError,
    },
    /// The reply to a query does not fit a frame.
    #[error("the reply is too large; request less data at a time")]
    ReplyTooLarge,
    /// The cluster replicates something else.
    #[error(
        "this cluster replicates {found}, and the client is for the state machine `{own}`; check the addresses"
    )]
    OtherMachine {
        /// The name of the client's machine.
        own: &'static str,
        /// What the nodes announce.
        found: MachineName,
    },
}

impl Error {
    /// The error's stable category, which says whether the call took effect and whether a retry can help.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Call(error) => error.kind(),
            Self::Refused(Refusal::Version { .. } | Refusal::Undecodable(_))
            | Self::Map(MapError::NotUpgraded)
            | Self::Local(LocalError::Undecodable | LocalError::Unconvertible)
            | Self::UndecodableEntry { .. }
            | Self::OtherMachine { .. } => ErrorKind::Unsupported,
            Self::UndecodableReply { .. } => ErrorKind::ReplyLost,
            Self::Refused(Refusal::StateFull { .. }) => ErrorKind::QuotaExceeded,
            Self::Refused(Refusal::Panicked(_))
            | Self::Map(MapError::TtlTooShort { .. })
            | Self::Unencodable { .. } => ErrorKind::InvalidArgument,
            Self::Refused(Refusal::QueryTimedOut)
            | Self::Map(MapError::Limit { .. })
            | Self::ReplyTooLarge => ErrorKind::TooLarge,
            Self::Map(MapError::Compacted { .. } | MapError::FutureRevision { .. })
            | Self::Local(LocalError::Lagged | LocalError::Migrated) => {
                ErrorKind::FailedPrecondition
            }
            Self::Map(MapError::LeaseEnded { .. }) => ErrorKind::LeaseLost,
            Self::Local(LocalError::Restoring) => ErrorKind::Unavailable,
            Self::Local(LocalError::Stopped) => ErrorKind::Closed,
        }
    }

    /// Whether the call had no effect and never will, so that it can be made again.
    #[must_use]
    pub fn has_no_effect(&self) -> bool {
        !matches!(self, Self::Call(CallError::Unknown(_)) | Self::UndecodableReply { .. })
    }
}

/// Why a node has refused a request. It had no effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// Not every member has the version that the command needs.
    #[error(
        "the command needs version {needed} of the state machine, and the members agree on {agreed}; it is accepted \
         once all of them are upgraded and reachable"
    )]
    Version {
        /// The command's [version](crate::Machine::version_of).
        needed: u8,
        /// The version that all members have.
        agreed: u8,
    },
    /// The request is not one of this machine's types.
    #[error("the node cannot decode the request: {0}; use the same types here and on the nodes")]
    Undecodable(String),
    /// The state has reached its limit, and the command [grows](crate::Machine::grows) it.
    #[error(
        "the state is full: it has {bytes} bytes, and state_bytes_max is {bytes_max}; remove data, or raise the limit \
         with `posthaste settings set`"
    )]
    #[non_exhaustive]
    StateFull {
        /// The estimated size of the state.
        bytes: u64,
        /// The limit.
        bytes_max: u64,
    },
    /// A query has panicked, or the check of a command before it enters the log.
    #[error("the state machine panicked on this request: {0}")]
    Panicked(String),
    /// A query has not returned in time.
    #[error("the query has exceeded the node's stall_timeout; ask for less, or raise the timeout")]
    QueryTimedOut,
}

/// Why a node's own state cannot be read or followed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LocalError {
    /// A snapshot replaces the state.
    #[error("a snapshot is replacing this node's state; read it again in a moment")]
    Restoring,
    /// A [migration](crate::Migration) has replaced the state that a feed followed.
    #[error("the change feed was closed because the state was migrated; call `follow` again")]
    Migrated,
    /// An older type of the machine still runs, and its state cannot be converted for a read.
    #[error(
        "the migration fails on this node's state; see its log, and correct the build or roll it back"
    )]
    Unconvertible,
    /// The feed's reader has fallen too far behind.
    #[error("the change feed was closed because its reader fell behind; call `follow` again")]
    Lagged,
    /// A command of a feed, or its reply, is not of this build's types.
    #[error(
        "the change feed was closed because this build cannot decode a command or reply; call `follow` again"
    )]
    Undecodable,
    /// The node has stopped.
    #[error("the node has stopped")]
    Stopped,
}

/// Why a map has refused a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum MapError {
    /// Changes that a watch needs are no longer kept.
    #[error(
        "the changes after revision {after} are compacted up to revision {compacted}; scan the keys again, and watch \
         from the revision of the scan"
    )]
    Compacted { after: u64, compacted: u64 },
    /// A watch begins at a revision that does not exist, as after a restore.
    #[error("revision {after} is ahead of the map's revision {current}; scan the keys again")]
    FutureRevision { after: u64, current: u64 },
    /// A lease has expired or was revoked, or the key of a lock was overwritten.
    #[error("lease {number} has ended; acquire a new lease or lock")]
    LeaseEnded { number: u64 },
    /// A lease could not be renewed in time.
    #[error("the time to live is {millis} ms; give at least 100 ms")]
    TtlTooShort { millis: u64 },
    /// The request exceeds a limit.
    #[error("too many {what}: {value}, and the limit is {max}")]
    Limit { what: String, value: u64, max: u64 },
    /// Not all members have the call.
    #[error(
        "this call needs a newer version of the map; it is accepted once all members are upgraded and reachable"
    )]
    NotUpgraded,
}

/// A stored value is not of this build's type.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot decode a value as `{type_name}`: {reason}; upgrade this program")]
pub struct DecodeError {
    pub(crate) type_name: &'static str,
    pub(crate) reason: String,
}
