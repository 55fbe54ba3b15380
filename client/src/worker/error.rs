//! The errors that end a worker.

use crate::queue::QueueError;
use std::time::Duration;

/// Why a worker or a stream of jobs has ended.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WorkError {
    /// A call failed, for example for a missing permission. A worker ends only if a retry cannot help.
    #[error(transparent)]
    Queue(#[from] QueueError),
    /// Another cluster has taken over the addresses, as after a restore. Only a new client reaches it.
    #[error("the cluster was replaced: its addresses now belong to a new one; restart the worker")]
    ClusterReplaced,
    /// An option is out of range. Nothing was received.
    #[error("the worker's {option} is {found}; it must be {allowed}")]
    #[non_exhaustive]
    InvalidOption {
        /// The option's name.
        option: &'static str,
        /// Its value.
        found: String,
        /// The values that it may have.
        allowed: &'static str,
    },
    /// The worker has stopped, but the cluster did not answer a settlement or a recent receive.
    #[error(
        "the worker has stopped, and may have left messages leased (at most {count}): {cause}; they are delivered \
         again when their lease of {lease:?} ends"
    )]
    #[non_exhaustive]
    Unsettled {
        /// The most messages that may still be leased.
        count: usize,
        /// The duration of their leases.
        lease: Duration,
        /// The error of the last call that failed.
        cause: Box<QueueError>,
    },
}
