//! What a worker reports while it runs.

use crate::queue::QueueError;
use engine::ids::MessageId;
use std::fmt;
use std::time::Duration;

/// Something that happened in a worker; see [`WorkOptions::on_event`](crate::WorkOptions::on_event). It prints as a line
/// for a log.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum WorkEvent {
    /// A job has succeeded, and its message has left the queue.
    #[non_exhaustive]
    Acknowledged {
        /// The message's id.
        id: MessageId,
        /// The number of the delivery, from 1.
        attempt: u32,
    },
    /// A job has failed, or was cancelled by a stop. Its message is given back.
    #[non_exhaustive]
    Failed {
        /// The message's id.
        id: MessageId,
        /// The number of the delivery, from 1.
        attempt: u32,
        /// The handler's error, or what else ended the job.
        reason: String,
    },
    /// A job has rejected its message, which is not retried.
    #[non_exhaustive]
    Rejected {
        /// The message's id.
        id: MessageId,
        /// The number of the delivery, from 1.
        attempt: u32,
        /// The handler's reason.
        reason: String,
    },
    /// A job has snoozed its message, which comes again with the same attempt.
    #[non_exhaustive]
    Snoozed {
        /// The message's id.
        id: MessageId,
        /// The number of the delivery, from 1.
        attempt: u32,
        /// The delay that the job has asked for.
        delay: Duration,
    },
    /// A lease was lost before its job was acknowledged. The handler no longer runs.
    #[non_exhaustive]
    LeaseLost {
        /// The message's id.
        id: MessageId,
        /// The number of the delivery, from 1.
        attempt: u32,
    },
    /// A message was deleted while its job ran. The handler no longer runs.
    #[non_exhaustive]
    Deleted {
        /// The message's id.
        id: MessageId,
        /// The number of the delivery, from 1.
        attempt: u32,
    },
    /// A job was cancelled, and has not completed. The handler no longer runs.
    #[non_exhaustive]
    Cancelled {
        /// The message's id.
        id: MessageId,
        /// The number of the delivery, from 1.
        attempt: u32,
    },
    /// A call to the cluster has failed.
    CallFailed(QueueError),
    /// All recent jobs of one kind have failed, so the worker retries one of them per interval until one succeeds.
    #[non_exhaustive]
    Throttled {
        /// How many different messages have failed in a row.
        failures: usize,
        /// The interval doubles up to this.
        interval_max: Duration,
        /// The kind, which is the header `task` of its messages.
        task: Option<String>,
        /// The tenant, if only its jobs are throttled.
        tenant: Option<String>,
    },
    /// A job of a throttled kind has succeeded, and that kind is back at full speed.
    Recovered,
}

impl fmt::Display for WorkEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acknowledged { id, attempt } => {
                write!(f, "message {id}, attempt {attempt}, is acknowledged")
            }
            Self::Failed { id, attempt, reason } => {
                write!(f, "message {id}, attempt {attempt}, has failed: {reason}")
            }
            Self::Rejected { id, attempt, reason } => {
                write!(f, "message {id}, attempt {attempt}, is rejected: {reason}")
            }
            Self::Snoozed { id, attempt, delay } => {
                write!(f, "message {id}, attempt {attempt}, is snoozed for {delay:?}")
            }
            Self::LeaseLost { id, attempt } => write!(
                f,
                "message {id}, attempt {attempt}, has lost its lease; if this recurs, choose a longer lease"
            ),
            Self::CallFailed(error) => write!(f, "a call to the cluster has failed: {error}"),
            Self::Deleted { id, attempt } => {
                write!(f, "message {id} was deleted, so attempt {attempt} is cancelled")
            }
            Self::Cancelled { id, attempt } => {
                write!(f, "job {id} was cancelled, so attempt {attempt} is stopped")
            }
            Self::Throttled { failures, interval_max, task, tenant } => {
                let mut of = task.as_ref().map(|it| format!(" of task {it:?}")).unwrap_or_default();
                of.extend(tenant.as_ref().map(|it| format!(" of tenant {it:?}")));
                write!(
                    f,
                    "{failures} messages{of} in a row have failed, so their retries slow down to one every \
                     {interval_max:?} until one succeeds; check what these jobs depend on"
                )
            }
            Self::Recovered => {
                f.write_str("a throttled job has succeeded, so its kind is back at full speed")
            }
        }
    }
}
