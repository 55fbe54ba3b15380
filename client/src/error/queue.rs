//! The error of calls on queues, topics and transactions.

use super::{CallError, Rejected};
use engine::limits::usage::LimitReached;
use queues::{BadValue, Invalid, Refusal};

/// Why a call on a [`Queue`](crate::Queue), a [`Topic`](crate::Topic) or a
/// [`Transaction`](crate::Transaction) failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum QueueError {
    /// The call was rejected, or its outcome is unknown.
    #[error(transparent)]
    Call(CallError),
    /// The state of the queue does not allow the call. Nothing has changed.
    #[error("queue `{queue}`: {refusal}")]
    Refused {
        /// The queue's name.
        queue: String,
        /// The reason.
        refusal: Refusal,
    },
    /// The cluster or the queue has no room for what the call would add. Nothing has changed, and it may succeed later.
    #[error("{0}; {remedy}", remedy = .0.remedy())]
    Full(Box<LimitReached>),
    /// A value is too long or empty. Nothing has changed.
    #[error("invalid number of {what}: {found}; it must be 1 to {max}")]
    Bounds {
        /// The quantity that is out of bounds, such as "headers of a message".
        what: &'static str,
        /// The actual size or count.
        found: usize,
        /// The greatest count allowed.
        max: usize,
    },
    /// The cluster's feature level is too low for this call. Nothing has changed.
    #[error(
        "the cluster's feature level is too low for this call; upgrade all nodes, end any hold, and start any that `posthaste \
         doctor` reports as down"
    )]
    TooOld,
    /// The handle has a precondition, and this call cannot check one. Nothing has changed.
    #[error(
        "`{call}` does not support preconditions; use a handle without one, or `send`, `receive`, `settle` or `update`"
    )]
    NoPrecondition {
        /// The method's name.
        call: &'static str,
    },
    /// The state of the topic does not allow the call. Nothing has changed.
    #[error("topic `{topic}`: {refusal}")]
    TopicRefused {
        /// The topic's name.
        topic: String,
        /// The reason.
        refusal: Refusal,
    },
    /// A transaction or publish was refused as a whole, as for a lost lease or too much work. Nothing has changed.
    #[error("{0}")]
    Aborted(Refusal),
    /// A pattern, a policy, a name or a size is wrong. Nothing has changed.
    #[error(transparent)]
    BadValue(#[from] BadValue),
}

impl QueueError {
    /// Why the state of the cluster does not allow the call, if that is the error.
    #[must_use]
    pub fn refusal(&self) -> Option<Refusal> {
        match self {
            Self::Refused { refusal, .. }
            | Self::TopicRefused { refusal, .. }
            | Self::Aborted(refusal) => Some(*refusal),
            _ => None,
        }
    }
}

impl From<CallError> for QueueError {
    fn from(error: CallError) -> Self {
        match error {
            // A cluster decodes no request of a higher feature level than its own.
            CallError::Rejected(Rejected::Invalid(Invalid::Undecodable)) => Self::TooOld,
            CallError::Rejected(Rejected::Full(full)) => Self::Full(full),
            error => Self::Call(error),
        }
    }
}
