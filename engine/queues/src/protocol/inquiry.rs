//! Inquiries: the reads that go with operations. Next: `outcome` for the replies.

use super::definitions::Part;
use super::dropped::DroppedFilter;
use super::job::{JobRef, JobState};
use super::topic::TopicInquiry;
use crate::protocol::topic::Target;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::ids::{MessageId, Position};

/// A read-only request that is answered with an [`Outcome`](crate::Outcome). It is not written to the log.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum Inquiry {
    /// Gives [`Outcome::Described`](crate::Outcome::Described), or
    /// [`Refusal::NoQueue`](crate::Refusal::NoQueue). Allowed for users with any right to the queue, and for
    /// observers.
    Describe {
        /// The queue's name.
        queue: String,
    },
    /// Gives [`Outcome::Leases`](crate::Outcome::Leases). Allowed for users who may receive from the queue or
    /// manage it.
    Leases {
        /// The queue's name.
        queue: String,
        /// The positions of messages, as in their receipts; any beyond the first 4,096 are ignored.
        positions: Vec<Position>,
    },
    /// Like `Describe`, with [`OutcomeDetail`](crate::OutcomeDetail)s. Since level 8.
    #[doc(hidden)]
    DescribeInDetail {
        /// The queue's name.
        queue: String,
    },
    /// A read of topics. Since level 8.
    #[doc(hidden)]
    Topics(TopicInquiry),
    /// Gives [`Outcome::Failures`](crate::Outcome::Failures) for the first 256 ids. Allowed for users who may
    /// browse the queue or receive from it. Since level 8.
    #[doc(hidden)]
    Failures { queue: String, ids: Vec<MessageId> },
    /// Like `Failures`, but gives `Outcome::Details`. Copies share their id, so each message is also named by the position
    /// in its receipt. Since level 9, like all below.
    #[doc(hidden)]
    Details { queue: String, messages: Vec<(MessageId, Position)> },
    /// Gives `Outcome::Flow` for a queue, or for what a topic retains. Allowed for users who may describe it.
    #[doc(hidden)]
    Flow(Target),
    /// Gives `Outcome::Routing`. Allowed for users who may describe the topic.
    #[doc(hidden)]
    Routing { topic: String },
    /// Gives `Outcome::Losses`. Allowed for observers.
    #[doc(hidden)]
    Losses,
    /// Gives `Outcome::Definitions`. Allowed for observers.
    #[doc(hidden)]
    Definitions,
    /// Gives `Outcome::Schedules`: a page of the schedules of a queue, or of all, after this queue and name. Allowed for
    /// observers, and for users who may browse or manage the queue.
    #[doc(hidden)]
    Schedules { queue: Option<String>, after: (String, String) },
    /// Like `Schedules`, for the one with this name.
    #[doc(hidden)]
    Schedule { queue: String, name: String },
    /// Gives `Outcome::OrderWindow`. Allowed for users who may describe the queue.
    #[doc(hidden)]
    Order { queue: String },
    /// Gives `Outcome::Dropped` with at most `max` messages, and at most 256. Allowed for users who may browse the queue,
    /// which need not exist. Since level 10, like all below.
    #[doc(hidden)]
    Dropped { queue: String, filter: Box<DroppedFilter>, max: u32 },
    /// Gives `Outcome::DroppedStatus`. Allowed for observers.
    #[doc(hidden)]
    DroppedStatus,
    /// Gives `Outcome::Schedules`: the first page of those with an error. Allowed for observers.
    #[doc(hidden)]
    BlockedSchedules,
    /// Gives `Outcome::DefinedParts` for the first 256. Allowed for observers.
    #[doc(hidden)]
    DefinedParts(Vec<Part>),
    /// Gives [`Outcome::Overdue`](crate::Outcome::Overdue). Allowed for observers. Since level 11, like all below.
    Overdue,
    /// Gives [`Outcome::Jobs`](crate::Outcome::Jobs) with that job, or with none. As a watch, it waits until the job is
    /// finished or gone. Allowed for users who may browse the queue, which need not exist.
    Job {
        /// The queue's name.
        queue: String,
        /// Which job.
        job: JobRef,
    },
    /// Like `Job`, for a page of them.
    Jobs {
        /// The queue's name.
        queue: String,
        /// Only jobs in this state.
        state: Option<JobState>,
        /// Only jobs that were sent before this position.
        before: Option<Position>,
        /// At most this many, and at most 256.
        max: u32,
    },
    /// Gives [`Outcome::Cancellations`](crate::Outcome::Cancellations) for up to 256 jobs that still run.
    /// Allowed for users who may receive from the queue.
    Cancellations {
        /// The queue's name.
        queue: String,
        /// Only cancellations by commands after this position.
        after: Position,
    },
    /// Gives [`Outcome::CompletedJobs`](crate::Outcome::CompletedJobs). Allowed for users who may describe the queue.
    CompletedJobs {
        /// The queue's name.
        queue: String,
    },
    /// Gives [`Outcome::EvictedJobs`](crate::Outcome::EvictedJobs). Allowed for observers.
    EvictedJobs,
    /// Gives [`Outcome::Tenants`](crate::Outcome::Tenants). Allowed for users who may browse or manage the queue.
    Tenants {
        /// The queue's name.
        queue: String,
        /// Only tenants with this name or a greater one.
        from: String,
        /// At most this many, and at least 1.
        max: u32,
    },
    /// Gives [`Outcome::HeldBack`](crate::Outcome::HeldBack). Allowed for users who may describe the queue.
    HeldBack {
        /// The queue's name.
        queue: String,
    },
}
