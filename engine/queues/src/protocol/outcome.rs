//! The responses to operations and to inquiries (read-only requests).

use super::dropped::{DroppedPage, DroppedProgress, DroppedStatus};
use super::failure::Failure;
use super::invalid::BadValue;
use super::job::{Cancellation, CompletedJobs, JobPage, JobState};
use super::message::{Delivered, Sent};
use super::schedule::ScheduleInfo;
use super::settings::{QueueSettings, Retention, Setting};
use super::tenant::{HeldBack, TenantPage};
use super::topic::{Filter, Origin, Subscription, TopicDescription, TopicInfo};
use crate::protocol::accounting::{Loss, MessageDetails, QueueFlow, TopicRouting};
use crate::protocol::definitions::{AppliedDefinitions, PartHistory};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, MessageId};
use engine::limits::usage::LimitReached;

/// The answer to an [`Operation`](crate::Operation) or an [`Inquiry`](crate::Inquiry).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum Outcome {
    /// The operation had no effect.
    Refused(Refusal),
    /// A create, update or touch has taken effect.
    Done,
    /// Answers a send: one result for each message, in order.
    Sent(Vec<Accepted>),
    /// Answers a receive. The message bodies follow the reply, in delivery order.
    Received {
        /// The fencing token of the leases; 0 if the messages were taken instead of leased, or if there were none.
        token: LeaseToken,
        /// When the leases end, in log time.
        until: Hlc,
        /// The delivered messages, in delivery order.
        handouts: Vec<DeliveryInfo>,
    },
    /// Answers a settlement: one result for each delivery, in order.
    Settled(Vec<Settled>),
    /// The number of messages that were removed.
    Removed(u64),
    /// The redrive that was started or cancelled.
    Redrive(Redrive),
    /// The queue as it is now.
    Described(Box<Description>),
    /// For each position, the lease on that message of the queue, if there is one.
    Leases(Vec<Option<Lease>>),
    /// The operation had no effect, because a resource limit is reached. Also answers a
    /// [`Command`](crate::Command). Since level 8.
    Full(Box<LimitReached>),
    /// A transaction or an operation on a topic had no effect, because one of its values is wrong. Since level 8, like
    /// all below.
    BadValue(Box<BadValue>),
    /// A transaction has taken effect: one result for each message, in order.
    Committed(Vec<Published>),
    /// A transaction had no effect, because of the queue or topic of one of its messages.
    PutRefused {
        /// The message's index in the transaction.
        ordinal: u32,
        /// The reason.
        refusal: Refusal,
    },
    /// The subscription that was added or found.
    Subscribed {
        /// Its id.
        id: u64,
        /// Whether it was added.
        is_new: bool,
    },
    /// The topic as it is now.
    Topic(Box<TopicDescription>),
    /// A page of topics, ordered by name.
    Topics(Vec<TopicInfo>),
    /// A page of subscriptions, ordered by id.
    Subscriptions(Vec<Subscription>),
    /// A page of a topic's filter policies.
    Filters {
        /// The topic's revision at the last change of its policies; 0 if it never had any.
        revision: u64,
        /// The policies with the ids of their subscriptions, ascending.
        filters: Vec<(u64, Filter)>,
    },
    /// For each id, why that message of the queue became a dead letter, if it is one.
    Failures(Vec<Option<Failure>>),
    /// The details of each message that is still in the queue. Since level 9, like all below.
    #[doc(hidden)]
    Details(Vec<Option<MessageDetails>>),
    #[doc(hidden)]
    Flow(Box<QueueFlow>),
    #[doc(hidden)]
    Routing(TopicRouting),
    #[doc(hidden)]
    Losses(Vec<Loss>),
    #[doc(hidden)]
    Definitions(Box<AppliedDefinitions>),
    #[doc(hidden)]
    Schedules(Vec<ScheduleInfo>),
    /// In milliseconds; `None` for log order.
    #[doc(hidden)]
    OrderWindow(Option<u64>),
    /// Since level 10, like all below.
    #[doc(hidden)]
    Dropped(Box<DroppedPage>),
    #[doc(hidden)]
    DroppedProgress(Box<DroppedProgress>),
    #[doc(hidden)]
    DroppedStatus(Box<DroppedStatus>),
    #[doc(hidden)]
    DefinedParts(Vec<Option<PartHistory>>),
    /// Up to 16 queues or topics whose age limit outages have postponed, each with the milliseconds so far.
    Overdue(Vec<(super::topic::Target, u64)>),
    /// The records of jobs. Since level 11, like all below.
    Jobs(Box<JobPage>),
    /// The job that a cancellation has found, and its state afterwards.
    Cancelled(MessageId, JobState),
    /// The earliest first.
    Cancellations(Vec<Cancellation>),
    /// What a queue keeps of its completed jobs.
    CompletedJobs(CompletedJobs),
    /// How many completed jobs were discarded early, and up to 16 of their queues.
    EvictedJobs(u64, Vec<(String, CompletedJobs)>),
    /// Some of a queue's tenants.
    Tenants(TenantPage),
    /// What holds back a queue's first available message, or the whole queue.
    HeldBack(Option<HeldBack>),
}

/// Extra information that follows an [`Outcome`] if the client has asked for it.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum OutcomeDetail {
    /// An earlier attempt of this receive got the same messages.
    Repeated,
    /// Some received messages are dead letters. There is one such detail per source queue, ordered by queue name.
    Source {
        /// The queue from which these messages were dead-lettered.
        queue: String,
        /// The indexes of these dead letters among the received messages.
        handouts: Vec<u32>,
    },
    /// The messages that one redrive has skipped; an element of [`Description::redrive_skipped`].
    Skipped(RedriveSkippedMessages),
    /// How much of the replicated state a described queue uses.
    Usage {
        /// The queue's [`Description::state_bytes`].
        bytes: u64,
    },
    /// In a queue's description: a setting that was added after level 7; see [`Setting`].
    Setting(Setting),
    /// The received messages that are copies, by their indexes.
    Origins(Vec<(u32, Origin)>),
}

/// The messages that a [`Redrive`] has left in their queue, because they had no existing destination queue.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct RedriveSkippedMessages {
    /// The [`Redrive::id`].
    pub redrive: u64,
    /// The number of skipped messages.
    pub count: u64,
    /// The name of the first skipped message's source queue that no longer exists; `None` if no skipped message had a
    /// source queue.
    pub source: Option<String>,
}

impl RedriveSkippedMessages {
    /// A record of no skipped messages for this redrive.
    #[doc(hidden)]
    #[must_use]
    pub fn new(redrive: u64) -> Self {
        Self { redrive, count: 0, source: None }
    }
}

/// The current lease on a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Lease {
    /// The token of the receive that got the message.
    pub token: LeaseToken,
    /// When the lease ends, in log time.
    pub until: Hlc,
}

/// Why the state of a queue does not allow an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The queue does not exist.
    #[error("the queue does not exist; check the name, or create it")]
    NoQueue,
    /// The queue has a different revision from the one in the precondition, or may have been created or deleted after
    /// the request's `as_of` log entry.
    #[error("the settings were modified concurrently; read them again, and retry")]
    Changed,
    /// The queue to create already exists.
    #[error("the name already exists; change the existing settings, or delete it first")]
    Exists,
    /// A message has a group, and the queue is not grouped.
    #[error(
        "message groups require a grouped queue; create it as grouped, or send without a group"
    )]
    NotGrouped,
    /// The `grouped` setting cannot change while the queue has messages.
    #[error("grouping cannot change while the queue has messages; empty it first")]
    NotEmpty,
    /// A redrive's destination does not exist, or is its source.
    #[error("invalid destination; it must be an existing queue other than the source")]
    NoDestination,
    /// A redrive of this queue is running.
    #[error("a redrive is already running; wait for it, or cancel it")]
    RedriveRunning,
    /// The redrive to cancel is not running.
    #[error("no such redrive is running")]
    NoRedrive,
    /// The queue name is reserved for a reorder buffer.
    #[error("the name is reserved; choose one that does not begin with a NUL character")]
    Reserved,
    /// An earlier attempt of the same call has taken effect.
    #[doc(hidden)]
    #[error("this call has taken effect already; no action needed")]
    Repeated {
        /// The earlier attempt's result: the number of messages removed, the id of the redrive, or else 0.
        result: u64,
    },
    /// A message has a priority, and the queue is grouped.
    #[error("a grouped queue does not support priorities; send without a priority")]
    PriorityInGroups,
    /// The topic does not exist.
    #[error("the topic does not exist; check the name, create it, or subscribe to it")]
    NoTopic,
    /// The topic has no subscription with this id and target.
    #[error("no such subscription; list the topic's subscriptions to see their ids")]
    NoSubscription,
    /// A delivery of a transaction can no longer be settled, or is listed twice.
    #[error(
        "transaction aborted: the lease of settlement {} is lost or listed twice, so nothing was settled or sent; \
         leave the message to its next consumer", ordinal + 1
    )]
    LeaseLost {
        /// The settlement's index in the transaction.
        ordinal: u32,
    },
    /// One command would try too many subscriptions and make too many copies.
    #[error(
        "fan-out too large: one command is limited to {max} subscription checks and copies; publish smaller batches, \
         or use fewer wildcard subscriptions"
    )]
    TooMuchWork {
        /// The most work of one command.
        max: u64,
    },
    /// The commands before this one have used up the work of a block or of a log entry.
    #[error("the leader is busy with the fan-out of earlier publishes; retry")]
    Busy,
    /// The topic's filter policies are not those that the publisher has evaluated.
    #[error("the topic's filter policies were modified concurrently; publish again")]
    NeedsChoice,
    /// The topic has its maximum of subscriptions.
    #[error(
        "the topic has reached its limit of {max} subscriptions; remove some, or use several topics"
    )]
    TooManySubscriptions {
        /// The maximum.
        max: u64,
    },
    /// The maximum of subscriptions leads to the target.
    #[error("the target has reached its limit of {max} subscriptions; remove some")]
    TooManySources {
        /// The maximum.
        max: u64,
    },
    /// The topic has its maximum of filter policies.
    #[error(
        "the topic has reached its limit of {max} filter policies; remove some, or use patterns and conditions"
    )]
    TooManyFilters {
        /// The maximum.
        max: u64,
    },
    /// The cluster runs its maximum of replays.
    #[error(
        "the cluster has reached its limit of {max} running replays; wait for one, or stop one by seeking to `now`"
    )]
    TooManyReplays {
        /// The maximum.
        max: u64,
    },
    /// The topic has no limit of retention, so it keeps nothing to replay.
    #[error(
        "the topic retains no messages; enable retention with max_age, max_bytes or max_messages"
    )]
    NotRetained,
    /// A replay would have to read old messages.
    #[error(
        "replay can filter only by subject; use a subscription without header conditions or a filter policy"
    )]
    NeedsBodies,
    /// The topic has to go on retaining while a subscription replays.
    #[error("a subscription is replaying the topic; wait for it, or stop it by seeking to `now`")]
    ReplayRunning,
    /// A subscription whose target does not exist has to outlive it.
    #[error("the subscription's target does not exist; create it first")]
    NoTarget,
    /// The queue has no available message with this id.
    #[error("no available message has this id; it may be removed, leased or delayed")]
    NoMessage,
    /// The destination is at its size limit or its quota, or too small for the message.
    #[error(
        "the destination is at its size limit or memory quota, or too small for the message; receive from it, or raise \
         the limit"
    )]
    NoRoom,
    /// A transaction's message would be discarded as a duplicate of a message that the transaction acknowledges.
    #[error(
        "the message has the id or key of one that this transaction acknowledges; give it a new id and key"
    )]
    DuplicateOfInput,
    /// A message's time to live is no longer than its delay.
    #[error(
        "the message would expire before its delay ends; give it a time to live that is longer than its delay"
    )]
    ExpiresBeforeDue,
    /// A seek names a time in the future.
    #[error("cannot seek to a time in the future; name an earlier time, or `now`")]
    SeekToFuture,
    /// A seek names a replayed copy, whose position does not identify one published message.
    #[error(
        "the position is that of a replayed copy; seek to a position that `posthaste topic browse` shows"
    )]
    AmbiguousPosition,
    /// The topic isolates its subscribers, and this subscription could make it refuse publishes.
    #[error(
        "the subscription is too expensive to route for a topic with subscriber isolation; subscribe a queue with an \
         exact subject"
    )]
    SubscriptionTooCostly,
    /// A message's delivery date is too far ahead.
    #[error(
        "the delivery date is more than 366 days ahead; choose an earlier date, or use a schedule"
    )]
    DateTooFar,
    /// The queue has no schedule of this name.
    #[error("no such schedule; `posthaste schedule list` shows the names")]
    NoSchedule,
    /// The queue has a schedule of this name with other settings.
    #[error(
        "a schedule of this name already exists with other settings; replace it, or choose another name"
    )]
    ScheduleExists,
    /// The cluster has its maximum of schedules.
    #[error("the cluster has reached its limit of {max} schedules; remove some")]
    TooManySchedules {
        /// The maximum.
        max: u64,
    },
    /// The call would destroy messages without its caller's consent. Since level 11, like all below.
    #[error("this would destroy messages, live or dropped, that the command did not expect")]
    HoldsMessages {
        /// The log time of the refusal.
        at: Hlc,
    },
    /// A topic would have both a filter policy, and another topic that forwards to it.
    #[error(
        "a filter policy cannot match messages that another topic forwards; use a subject pattern and header \
         conditions instead, or subscribe to the other topic"
    )]
    FilterBehindForwarding,
    /// New settings omit the queue's dead-letter queue.
    #[error(
        "the new limits omit its dead-letter queue; name it again, or remove it with an update"
    )]
    OmitsDeadLetterQueue,
    /// The queue has no job with this id or key.
    #[error("no such job; it was never sent or not tracked, or its record has ended")]
    NoJob,
    /// A message's tenant is empty or too long.
    #[error("invalid tenant; it must have 1 to 128 bytes")]
    InvalidTenant,
    /// A grouped queue would get a message with a tenant, or limits for tenants.
    #[error(
        "a grouped queue does not support tenants or their limits; use a queue without groups, or remove \
         them, as with `posthaste tenant reset`"
    )]
    TenantInGroups,
    /// The queue has its maximum of tenants with limits of their own.
    #[error(
        "the queue has reached its limit of {max} tenants with limits of their own; remove some with `posthaste \
         tenant reset`"
    )]
    TooManyOverrides {
        /// The maximum.
        max: u64,
    },
}

/// The outcome for one message of a send.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Accepted {
    /// The id of the stored message. If the deduplication key was already in use, this is the original message's id.
    pub id: MessageId,
    /// The message's receipt, and whether it was a duplicate by id or deduplication key.
    pub sent: Sent,
}

/// The outcome for one message of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Published {
    /// The id and receipt, and whether the message was a duplicate.
    pub accepted: Accepted,
    /// The number of queues that got the message; 0 for a duplicate.
    pub copies: u32,
}

impl Published {
    /// The outcome with these fields.
    #[doc(hidden)]
    #[must_use]
    pub fn new(accepted: Accepted, copies: u32) -> Self {
        Self { accepted, copies }
    }
}

/// A delivered message, with the times of its send and its first delivery.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct DeliveryInfo {
    /// The message's log position, length and number of deliveries.
    pub delivered: Delivered,
    /// When the message was stored: the timestamp in its receipt.
    pub stamp: Hlc,
    /// When an [`Action::Receive`](crate::Action::Receive) first delivered the message since it was sent or
    /// redriven.
    pub first_delivered: Hlc,
}

/// The outcome for one delivery of a settlement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Settled {
    /// The settlement took effect.
    Done,
    /// This lease is no longer valid, though the message is still in the queue: leased, delayed or available again.
    Expired,
    /// The message has left the queue since, or its lease ended before the cluster reached level 7.
    Gone,
}

/// The counters and limits of a queue.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct QueueInfo {
    /// The queue's name, 1 to 255 bytes.
    pub name: String,
    /// Messages that are neither leased nor delayed.
    pub available: u64,
    /// Messages under a lease.
    pub leased: u64,
    /// Messages delayed by their send or a nack, or in the queue's reorder buffer.
    pub delayed: u64,
    /// All messages ever enqueued, including dead letters.
    pub sent_total: u64,
    /// The total size of the available messages, in bytes.
    pub bytes: u64,
    /// All messages ever dropped because of the queue's limits.
    pub dropped_total: u64,
    /// All messages ever moved from this queue to a dead-letter queue.
    pub dead_lettered_total: u64,
    /// The queue's current limits.
    pub retention: Retention,
}

/// A queue's counters and settings.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Description {
    /// The name and the counters.
    pub info: QueueInfo,
    /// The settings.
    pub settings: QueueSettings,
    /// The version of the settings: 0 until they are first set, and new after each change. Revisions and redrive ids
    /// come from one cluster-wide counter.
    pub revision: u64,
    /// When the queue was created; zero if that was before the cluster reached level 7.
    pub created: Hlc,
    /// When its settings last changed, or else when it was created.
    pub modified: Hlc,
    /// Whether a receive would get a message now.
    pub is_ready: bool,
    /// The last ten redrives, the newest first.
    pub redrives: Vec<Redrive>,
    /// The skipped messages of each listed redrive that has any, the newest first. Transmitted as [`OutcomeDetail`]s,
    /// not as part of the encoded description.
    pub redrive_skipped: Vec<RedriveSkippedMessages>,
    /// The bytes of replicated state that the queue's messages, deduplication keys and settings use; `None` below
    /// cluster level 8. Transmitted as a [`OutcomeDetail`], not as part of the encoded description.
    pub state_bytes: Option<u64>,
}

impl Description {
    /// A description with these counters and limits, and defaults for all other fields.
    #[must_use]
    pub fn new(info: QueueInfo) -> Self {
        Self {
            settings: QueueSettings { retention: info.retention.clone(), ..Default::default() },
            revision: 0,
            created: Hlc::ZERO,
            modified: Hlc::ZERO,
            is_ready: info.available > 0,
            redrives: Vec::new(),
            redrive_skipped: Vec::new(),
            state_bytes: None,
            info,
        }
    }
}

/// The move of a queue's available messages, oldest first, to the end of other queues. It is part of the replicated
/// state, so it survives the failure of any node. A moved message keeps its id, receipt and group; its deliveries and
/// age count from zero.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Redrive {
    /// Unique in the cluster.
    pub id: u64,
    /// The destination; `None` for the queue in which each message failed.
    pub to: Option<String>,
    /// The most messages to move in a second.
    pub per_second: Option<u32>,
    /// When the redrive began.
    pub started: Hlc,
    /// The number of messages that were available when the redrive began.
    pub total: u64,
    /// The messages moved so far.
    pub moved: u64,
    /// Whether the redrive is running, or how it ended.
    pub state: RedriveState,
}

/// Whether and how a [`Redrive`] has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub enum RedriveState {
    /// Messages are being moved.
    Running,
    /// All messages were moved, or none is available any more.
    Completed,
    /// The redrive was cancelled.
    Cancelled,
    /// The destination was deleted, or some messages had no destination and were skipped; see
    /// [`Description::redrive_skipped`]. Below level 8 the first such message ends the redrive.
    Failed,
}
