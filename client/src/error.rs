//! The errors of a call.
//!
//! There are two cases, because callers react in two ways: after [`Rejected`] nothing happened and nothing will; after
//! [`Unknown`] the caller must check the outcome or retry idempotently.

mod kind;
mod queue;

pub use kind::{CallEffect, ErrorKind};
pub use queue::QueueError;

use engine::access::Denied;
use engine::api::{Shortage, TransferError};
use engine::ids::LogIndex;
use engine::limits::usage::LimitReached;
use engine::raft::ChangeError;
use engine::state_machine::MachineName;
use queues::{Invalid, Outcome, Reply};
use std::fmt;
use std::time::Duration;
use thiserror::Error;
use tokio::sync::oneshot;

pub(crate) const REPLACED: &str = "the cluster was replaced: its addresses now belong to a new one; connect again, or restart this process";

/// A call that was not acknowledged.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum CallError {
    /// The call had no effect and never will.
    #[error("rejected: {0}")]
    Rejected(#[from] Rejected),
    /// The call may have taken effect, or may still do so.
    #[error("outcome unknown: {0}")]
    Unknown(#[from] Unknown),
}

impl CallError {
    /// What the caller can do next, as a sentence without a full stop.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Rejected(rejected) => rejected.remedy(),
            Self::Unknown(unknown) => unknown.remedy(),
        }
    }

    /// The reason, if the call was [denied](Rejected::Denied).
    #[must_use]
    pub fn denied(&self) -> Option<String> {
        let Self::Rejected(Rejected::Denied { reason }) = self else { return None };
        Some(reason.clone())
    }

    pub(crate) fn is_cluster_replaced(&self) -> bool {
        let (Self::Rejected(Rejected::Deadline { trouble, .. })
        | Self::Unknown(Unknown::Deadline { trouble, .. })) = self
        else {
            return false;
        };
        trouble == REPLACED
    }

    /// The exhausted resource, if the cluster or the queue is [full](Rejected::Full).
    #[must_use]
    pub fn full(&self) -> Option<LimitReached> {
        let Self::Rejected(Rejected::Full(full)) = self else { return None };
        Some(LimitReached::clone(full))
    }
}

/// Why a call had no effect.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum Rejected {
    /// The request is not a valid queue operation.
    #[error("{0}")]
    Invalid(Invalid),
    /// The command exceeds the size limit of a block, the batch in which commands are sent.
    #[error("the request is too large: it has {bytes} bytes, and the limit is {max}")]
    TooLarge {
        /// Upper bound on the encoded size, in bytes.
        bytes: usize,
        /// The size limit of a block, in bytes.
        max: usize,
    },
    /// A node could not parse the request.
    #[error("the leader could not decode the request: {reason}")]
    Malformed {
        /// The reason given by the node.
        reason: String,
    },
    /// The user lacks a permission, or the credentials are no longer valid. A command that was in flight when they
    /// became invalid has an [`Unknown`] outcome instead.
    #[error("{reason}")]
    Denied {
        /// Who was denied what, and how to get the permission.
        reason: String,
    },
    /// The cluster or the queue is at capacity. A retry may succeed later.
    #[error("{0}")]
    Full(Box<LimitReached>),
    /// The call needs queues, and the cluster replicates this other state machine.
    #[error("this cluster has no queues: it replicates {0}")]
    NoQueues(MachineName),
    /// Too many of the cluster's disks are nearly full for anything to be added.
    #[error("{0}")]
    NoSpace(Shortage),
    /// The call timed out before it could be sent to a leader or, for a read, before a leader answered.
    #[error("timed out after {} ms: {trouble}", timeout.as_millis())]
    Deadline {
        /// The call's timeout.
        timeout: Duration,
        /// The likely cause.
        trouble: String,
    },
    /// A message in the answer is lost: no node has the log entry that holds it.
    #[error("message data lost: no node has log entry {entry}")]
    BodyLost {
        /// The index of the lost entry.
        entry: LogIndex,
    },
    /// No node with this number is known.
    #[error("unknown node {node}; the cluster has nodes {known}")]
    NoSuchNode {
        /// The requested node number.
        node: u64,
        /// The known node numbers, separated by commas.
        known: String,
    },
    /// The membership cannot be changed as asked, or not now.
    #[error("{0}")]
    Change(ChangeError),
    /// Leadership cannot be handed over as asked.
    #[error("{0}")]
    Transfer(TransferError),
    /// The client was closed.
    #[error("the client is closed")]
    Closed,
}

impl Rejected {
    /// On the wire, a denial is the text of a malformed request.
    pub(crate) fn of_malformed(reason: String) -> Self {
        match Denied::of_text(&reason) {
            Some(Denied { reason, .. }) => Self::Denied { reason },
            None => Self::Malformed { reason },
        }
    }

    /// What the caller can do next, as a sentence without a full stop.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Invalid(_) => "correct the request",
            Self::TooLarge { .. } => "split it into several sends",
            Self::NoSpace(_) => "receive or delete messages, or add disk space, then retry",
            Self::Malformed { .. } => "check that client and nodes are of compatible versions",
            Self::Denied { .. } => "`posthaste whoami` shows this user's permissions",
            Self::Full(full) => full.remedy(),
            Self::NoQueues(_) => "check the addresses, or use the client for that state machine",
            Self::Deadline { .. } => {
                "check with `posthaste nodes` that a majority of the nodes is running, then retry"
            }
            Self::BodyLost { .. } => {
                "delete that message, and check the nodes with `posthaste doctor`"
            }
            Self::NoSuchNode { .. } => "use one of the listed nodes",
            Self::Change(_) | Self::Transfer(_) => "see `posthaste members`",
            Self::Closed => "connect again",
        }
    }
}

/// Why the outcome of a call is unknown.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum Unknown {
    /// The call was sent to a leader, and no answer arrived in time.
    #[error("the request was sent to the leader, but timed out after {} ms: {trouble}", timeout.as_millis())]
    Deadline {
        /// The call's timeout.
        timeout: Duration,
        /// The likely cause.
        trouble: String,
    },
    /// The session expired while the call was being retried.
    #[error("the session expired while this call was being retried")]
    SessionExpired,
    /// The command was applied, but its reply is no longer cached.
    #[error("the command was applied, but its result is no longer cached")]
    ReplyForgotten,
    /// This build cannot interpret the reply.
    #[error("invalid response: {reason}")]
    Reply {
        /// The decoding error, or a description of the reply.
        reason: String,
    },
    /// The background task ended before the answer came.
    #[error("the client was closed before the answer came")]
    Closed,
}

impl Unknown {
    /// What the caller can do next, as a sentence without a full stop.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Deadline { .. } | Self::SessionExpired | Self::Closed => {
                "resend with the same message id, which is safe, or check with get or browse first"
            }
            Self::ReplyForgotten => "check the result with get or browse",
            Self::Reply { .. } => "check that client and nodes are of compatible versions",
        }
    }
}

/// No node could be reached, or the cluster has [denied](Self::denied) access.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ConnectError {
    /// How long the client tried.
    pub waited: Duration,
    /// Each address with its last error.
    pub attempts: Vec<(String, String)>,
    pub(crate) denial: Option<String>,
}

impl ConnectError {
    /// The reason for the denial, if the credentials are missing or invalid. Trying again will not help.
    #[must_use]
    pub fn denied(&self) -> Option<String> {
        self.denial.clone()
    }
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(reason) = self.denied() {
            return write!(f, "denied: {reason}");
        }
        write!(f, "no node reached within {} ms", self.waited.as_millis())?;
        for (address, trouble) in &self.attempts {
            write!(f, "; {address}: {trouble}")?;
        }
        f.write_str("; check the addresses, and that the nodes are running")
    }
}

impl std::error::Error for ConnectError {}

pub(crate) fn entropy_unavailable_error(error: getrandom::Error) -> ConnectError {
    let attempts = vec![("entropy".to_owned(), error.to_string())];
    ConnectError { waited: Duration::ZERO, attempts, denial: None }
}

pub(crate) fn client_closed_error(_: oneshot::error::RecvError) -> CallError {
    Unknown::Closed.into()
}

pub(crate) fn invalid(invalid: Invalid) -> CallError {
    Rejected::Invalid(invalid).into()
}

/// Converts an unsuccessful reply to a command that stores data into an error: either "full" or "unexpected reply".
pub(crate) fn full_or_unexpected_error(reply: &Reply) -> CallError {
    match Outcome::of(reply) {
        Some(Outcome::Full(full)) => Rejected::Full(full).into(),
        _ => unexpected(reply),
    }
}

pub(crate) fn unexpected(reply: &impl fmt::Debug) -> CallError {
    let reason = format!("{reply:?}").chars().take(80).collect();
    Unknown::Reply { reason }.into()
}
