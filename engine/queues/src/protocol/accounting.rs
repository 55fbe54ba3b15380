//! Where messages went: a queue's removals by cause, and the cluster's recent losses. Since level 9.

use crate::protocol::failure::Failure;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use core::fmt;
use engine::hlc::Hlc;

/// Why a message left a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum RemovalCause {
    /// A consumer acknowledged it, or took it without a lease.
    Acknowledged,
    /// It moved on as a dead letter.
    DeadLettered,
    /// A redrive moved it.
    Redriven,
    /// A command deleted it by its id, or cancelled it.
    Deleted,
    /// A command purged the queue.
    Purged,
    /// The queue exceeded its limit of messages or bytes.
    SizeLimit,
    /// It exceeded the queue's maximum age.
    MaxAge,
    /// Its time to live ended.
    TimeToLive,
    /// It used up its deliveries, and the queue has no dead-letter queue.
    MaxDeliveries,
    /// A consumer rejected it, and the queue has no dead-letter queue.
    Rejected,
    /// It left before the cluster reached level 9, and its cause was not recorded.
    Unrecorded,
}

impl RemovalCause {
    pub(crate) const ALL: [Self; 11] = [
        Self::Acknowledged,
        Self::DeadLettered,
        Self::Redriven,
        Self::Deleted,
        Self::Purged,
        Self::SizeLimit,
        Self::MaxAge,
        Self::TimeToLive,
        Self::MaxDeliveries,
        Self::Rejected,
        Self::Unrecorded,
    ];

    /// The name in metrics and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Acknowledged => "acknowledged",
            Self::DeadLettered => "dead_lettered",
            Self::Redriven => "redriven",
            Self::Deleted => "deleted",
            Self::Purged => "purged",
            Self::SizeLimit => "size_limit",
            Self::MaxAge => "max_age",
            Self::TimeToLive => "ttl",
            Self::MaxDeliveries => "max_deliveries",
            Self::Rejected => "rejected",
            Self::Unrecorded => "unrecorded",
        }
    }

    /// The loss that this is, if the message was dropped.
    pub(crate) fn as_loss(self) -> Option<LossCause> {
        match self {
            Self::SizeLimit => Some(LossCause::SizeLimit),
            Self::MaxAge => Some(LossCause::MaxAge),
            Self::TimeToLive => Some(LossCause::TimeToLive),
            Self::MaxDeliveries => Some(LossCause::MaxDeliveries),
            Self::Rejected => Some(LossCause::Rejected),
            Self::Acknowledged
            | Self::DeadLettered
            | Self::Redriven
            | Self::Deleted
            | Self::Purged
            | Self::Unrecorded => None,
        }
    }
}

/// The balance of a queue since its creation: `entered` equals `held` plus all of `removed`.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct QueueFlow {
    /// The messages that came in any way.
    pub entered: u64,
    /// The messages that are available, leased or delayed.
    pub held: u64,
    /// Their encoded size.
    pub held_bytes: u64,
    /// When the first of them came, in UTC.
    pub oldest: Option<Hlc>,
    /// The messages that left, for each cause.
    pub removed: Vec<(RemovalCause, u64)>,
}

/// Why messages did not reach a consumer, although no command removed them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum LossCause {
    /// See [`RemovalCause::SizeLimit`].
    SizeLimit,
    /// See [`RemovalCause::MaxAge`].
    MaxAge,
    /// See [`RemovalCause::TimeToLive`].
    TimeToLive,
    /// See [`RemovalCause::MaxDeliveries`].
    MaxDeliveries,
    /// See [`RemovalCause::Rejected`].
    Rejected,
    /// A queue with messages or subscriptions was deleted by its idle timeout.
    IdleQueue,
    /// A subscription matched, and could make no copy; or its filter policy could not read the body.
    Missed,
    /// No subscription matched.
    Unroutable,
    /// A copy went to its subscription's fallback queue.
    Fallback,
    /// A schedule skipped ticks that were too late. The count is a lower bound.
    SkippedTick,
    /// Dropped messages were destroyed before the end of their retention, for a budget. Since level 11.
    Evicted,
}

impl LossCause {
    /// Those that the snapshots of level 9 have.
    pub(crate) const OF_LEVEL_9: [Self; 10] = [
        Self::SizeLimit,
        Self::MaxAge,
        Self::TimeToLive,
        Self::MaxDeliveries,
        Self::Rejected,
        Self::IdleQueue,
        Self::Missed,
        Self::Unroutable,
        Self::Fallback,
        Self::SkippedTick,
    ];

    pub(crate) fn is_of_topic(self) -> bool {
        matches!(self, Self::Missed | Self::Unroutable | Self::Fallback)
    }

    /// The name in metrics and logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::SizeLimit => "size_limit",
            Self::MaxAge => "max_age",
            Self::TimeToLive => "ttl",
            Self::MaxDeliveries => "max_deliveries",
            Self::Rejected => "rejected",
            Self::IdleQueue => "idle_queue",
            Self::Missed => "missed",
            Self::Unroutable => "unroutable",
            Self::Fallback => "fallback",
            Self::SkippedTick => "skipped_tick",
            Self::Evicted => "evicted",
        }
    }
}

/// The messages that one queue or topic has lost for one cause. Part of the snapshot format.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Loss {
    /// The cause, which also says whether `name` is a queue or a topic.
    pub cause: LossCause,
    /// The queue or topic. It may not exist any more.
    pub name: String,
    /// The number of messages from `first` to `last`. Since level 11, without those that were restored or discarded.
    pub count: u64,
    /// When the count began, in UTC.
    pub first: Hlc,
    /// When it last rose, in UTC.
    pub last: Hlc,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, verb, reason) = match self.cause {
            LossCause::SizeLimit => ("queue", "dropped", "that exceeded its size limit"),
            LossCause::MaxAge => ("queue", "dropped", "that exceeded its maximum age"),
            LossCause::TimeToLive => ("queue", "dropped", "whose time to live had ended"),
            LossCause::MaxDeliveries => ("queue", "dropped", "that had used up their deliveries"),
            LossCause::Rejected => ("queue", "dropped", "that a consumer rejected"),
            LossCause::SkippedTick => {
                ("queue", "skipped at least", "whose scheduled time had passed")
            }
            LossCause::IdleQueue => ("queue", "was deleted with", "because no consumer used it"),
            LossCause::Evicted => ("queue", "lost", "for good, to the budget for dropped messages"),
            LossCause::Missed => ("topic", "could not copy", "to a subscriber"),
            LossCause::Unroutable => ("topic", "got", "that no subscription matched"),
            LossCause::Fallback => ("topic", "sent", "to a fallback queue"),
        };
        write!(f, "{kind} `{}` {verb} {} message(s) {reason}", self.name, self.count)
    }
}

/// How a topic treats its subscribers, and what did not reach them. Part of the snapshot format.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct TopicRouting {
    /// Whether no subscriber can hold up publishers: a full one misses its copies, and a costly one is refused.
    pub isolates_subscribers: bool,
    /// The published messages that no subscription matched, unless the topic only retains.
    pub unroutable_total: u64,
    /// The copies that went to a fallback queue.
    pub fallback_total: u64,
}

/// What a queue knows of a message, beyond its contents and deliveries.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct MessageDetails {
    /// Its priority.
    pub priority: u8,
    /// When its time to live ends, in log time.
    pub expires_at: Option<Hlc>,
    /// Why it became a dead letter.
    pub failure: Option<Failure>,
    /// Its deduplication key and the end of the key's window, in log time, while the key is in effect.
    pub key: Option<(String, Hlc)>,
}
