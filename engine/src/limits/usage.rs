//! The usage of each limited resource (*pool*), and the error for reaching a limit.
//!
//! Defines the report types and the accounting weights. The *bytes of state* are counts times fixed weights, never a
//! measurement, so they are equal on every member and a refusal can be decided in the log. Next:
//! `queues::state::accounts` for the counts, `queues::verbs::admit` for what is refused, `engine::agreement` for the
//! bound.

use crate::ids::NodeId;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use core::fmt;

/// The accounted size of each kind of item in the state, in bytes: about its size in memory, including its copy during
/// a snapshot. Changing a value changes replicated behaviour, and needs a new cluster level.
#[doc(hidden)]
pub mod weight {
    /// The accounted size of a queued message, including its id.
    pub const MESSAGE_BYTES: u64 = 96;
    /// The additional accounted size, in bytes, of a message that is, or has been, leased or delayed.
    pub const LEASE_OR_DELAY_BYTES: u64 = 160;
    /// The additional accounted size, in bytes, of a message in a queue with message groups.
    pub const GROUPED_MESSAGE_EXTRA_BYTES: u64 = 160;
    /// The accounted size of an id that is kept for deduplication after its message has left the queue.
    pub const DEDUP_ID_BYTES: u64 = 40;
    /// The accounted size of a range of sequence ids, from their send on. Since level 10.
    pub const ID_RANGE_BYTES: u64 = 80;
    /// The additional accounted size of a range whose messages are unevenly spaced, not counting its gaps.
    pub const ID_GAPS_OVERHEAD_BYTES: u64 = 48;
    /// The accounted size of each gap between the messages of such a range.
    pub const ID_GAP_BYTES: u64 = 2;
    /// The accounted size of a dropped message, in the budget for those.
    pub const DROPPED_MESSAGE_BYTES: u64 = 256;
    /// The additional accounted size of a job with its first attempt, not counting its texts. Since level 11.
    pub const JOB_BYTES: u64 = 352;
    /// The accounted size of each further attempt.
    pub const ATTEMPT_BYTES: u64 = 64;
    /// The accounted size of a job's key in the indexes.
    pub const JOB_KEY_BYTES: u64 = 128;
    /// The accounted size of each text of a job, not counting its bytes.
    pub const JOB_TEXT_OVERHEAD_BYTES: u64 = 32;
    /// The additional accounted size of a message with a tenant, not counting the name. Since level 11.
    pub const TENANCY_BYTES: u64 = 192;
    /// The accounted size of a tenant with messages in a queue, and of a tenant's own limits, not counting the name.
    pub const TENANT_BYTES: u64 = 320;
    /// The accounted size of a tenant's snooze, and of its debt under a rate.
    pub const TENANT_DEBT_BYTES: u64 = 288;
    /// The accounted size of a deduplication key.
    pub const DEDUP_KEY_BYTES: u64 = 352;
    /// The additional accounted size of a key whose text is kept, not counting its bytes. Since level 9.
    pub const DEDUP_KEY_TEXT_OVERHEAD_BYTES: u64 = 64;
    /// The accounted size of a schedule, not counting its texts, body and headers.
    pub const SCHEDULE_OVERHEAD_BYTES: u64 = 1_024;
    /// The accounted size of a call id stored to recognise retries, and of each message in a receive result stored for
    /// retries.
    pub const CALL_RECORD_BYTES: u64 = 288;
    /// The accounted size of a queue, not counting the bytes of its name.
    pub const QUEUE_OVERHEAD_BYTES: u64 = 2_048;
    /// The accounted size of a queue's tag or attribute, not counting the bytes of its name and value.
    pub const LABEL_OVERHEAD_BYTES: u64 = 160;
    /// The additional accounted size of a copy from a topic, including its share of the published message.
    pub const COPY_EXTRA_BYTES: u64 = 128;
    /// The accounted size of a retained message's subject, not counting its bytes.
    pub const SUBJECT_OVERHEAD_BYTES: u64 = 48;
    /// The additional accounted size of a message with a priority or a time to live.
    pub const URGENCY_BYTES: u64 = 128;
    /// The accounted size of the cause of a dead letter's failure, not counting the bytes of a reason.
    pub const FAILURE_OVERHEAD_BYTES: u64 = 64;
    /// The accounted size of a retained message's delay and of the list of replays that are owed a copy.
    pub const PENDING_COPIES_OVERHEAD_BYTES: u64 = 64;
    /// The accounted size of each replay in that list.
    pub const PENDING_COPY_BYTES: u64 = 8;
    /// The accounted size of the delay that a dropped message keeps, and of the mark of a snoozed message.
    pub const DROPPED_DELAY_BYTES: u64 = 64;
    /// The accounted size of a subscription, not counting its texts, conditions and attributes.
    pub const SUBSCRIPTION_OVERHEAD_BYTES: u64 = 512;
    /// The accounted size of a subscription's condition, not counting its texts.
    pub const CONDITION_OVERHEAD_BYTES: u64 = 64;
    /// The accounted size of a client session.
    pub const SESSION_BYTES: u64 = 256;
    /// The accounted size of a reply that a session caches for retries.
    pub const CACHED_REPLY_BYTES: u64 = 96;
    /// A receipt or delivery in a large cached reply.
    pub const REPLY_ITEM_BYTES: u64 = 32;
    /// Large cached replies count only beyond this sum, so that a few idle clients cannot keep a small state full.
    pub const LARGE_REPLY_BYTES_FREE: u64 = 2 << 20;
}

/// A resource of which a cluster holds a limited amount.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum Pool {
    /// The accounted size of the whole replicated state, in bytes.
    State,
    /// The accounted size of one queue, which is limited by its quota.
    Share,
    /// Message ids kept for deduplication after their messages have left their queues.
    Ids,
    /// Deduplication keys.
    Keys,
    /// The deduplication keys of one queue, which has a lower limit than the cluster.
    QueueKeys,
    /// Call ids (idempotency keys) that are stored to recognise retries.
    Calls,
    /// The messages of receives whose results are stored so that a retry gets the same messages.
    Receives,
    /// Sessions. At the limit the least recently active one expires, and its client gets an error.
    Sessions,
    /// Pending long polls (watches) on a node.
    Watches,
    /// Pending requests on a node, other than watches.
    Requests,
    /// The accounted size of leases and delays, in bytes. Limited only while the state is far beyond its own limit.
    Leases,
    /// The messages of a queue that rejects sends at its size limit.
    QueueMessages,
    /// The encoded size of those messages.
    QueueBytes,
}

impl Pool {
    /// The name in metrics and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::State => "state_bytes",
            Self::Share => "share_bytes",
            Self::Ids => "ids",
            Self::Keys => "keys",
            Self::QueueKeys => "queue_keys",
            Self::Calls => "calls",
            Self::Receives => "receives",
            Self::Sessions => "sessions",
            Self::Watches => "watches",
            Self::Requests => "requests",
            Self::Leases => "lease_bytes",
            Self::QueueMessages => "queue_messages",
            Self::QueueBytes => "queue_bytes",
        }
    }

    /// Advice on how to free capacity in this pool, as a sentence without a full stop.
    #[must_use]
    pub fn remedy(self) -> &'static str {
        match self {
            Self::State => {
                "receive or purge messages, delete queues, or give the nodes more memory; the limit is \
                 state_bytes_max in `posthaste settings`, and message ids count towards it for dedup_window"
            }
            Self::Share => {
                "receive its messages, raise its memory quota (--share), or purge it, which also frees its \
                 deduplication keys"
            }
            Self::Ids => {
                "send more slowly, or shorten dedup_window or raise remembered_ids_max with `posthaste settings set`"
            }
            Self::Keys | Self::QueueKeys => {
                "wait until deduplication keys expire, use shorter key windows, or purge or delete their queue"
            }
            Self::Calls => {
                "wait until idempotency keys expire, or shorten dedup_window with `posthaste settings set`"
            }
            Self::Receives => "wait up to five minutes, or receive without an attempt id",
            Self::Sessions => "share clients within each process, and close those that are done",
            Self::Leases => {
                "acknowledge the messages that consumers hold, or wait until leases and delays end"
            }
            Self::QueueMessages => "receive its messages, or raise its limit (--max-messages)",
            Self::QueueBytes => "receive its messages, or raise its limit (--max-bytes)",
            Self::Watches => "reduce the number of waiting consumers",
            Self::Requests => {
                "reduce the number of concurrent calls, or raise waiting_requests_max"
            }
        }
    }

    fn unit(self) -> &'static str {
        match self {
            Self::State => "bytes of state",
            Self::Share => "bytes of its memory quota",
            Self::Ids => "remembered message ids",
            Self::Keys | Self::QueueKeys => "deduplication keys",
            Self::Calls => "remembered calls",
            Self::Receives => "messages of remembered receives",
            Self::Sessions => "sessions",
            Self::Watches => "waiting consumers",
            Self::Requests => "waiting requests",
            Self::Leases => "bytes of leases and delays",
            Self::QueueMessages => "messages",
            Self::QueueBytes => "bytes of messages",
        }
    }
}

/// The usage and the limit of one resource pool.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct PoolUse {
    /// The resource that these figures describe.
    pub pool: Pool,
    /// The amount in use. It can exceed `max`: the last admitted command may overshoot, leases are added to it, and
    /// the limit may have been lowered.
    pub used: u64,
    /// The pool's limit, in the same unit as `used`.
    pub max: u64,
}

impl PoolUse {
    /// Creates a usage report: `used` out of `max` in `pool`.
    #[must_use]
    pub fn new(pool: Pool, used: u64, max: u64) -> Self {
        Self { pool, used, max }
    }

    /// Whether the bound is reached.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.used >= self.max
    }

    /// Whether at least 80% of the limit is in use.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.used >= self.max - self.max / 5
    }
}

impl fmt::Display for PoolUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} {}", self.used, self.max, self.pool.unit())
    }
}

/// The accounted size of one queue in the replicated state.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct QueueUsage {
    /// The queue's name.
    pub name: String,
    /// The accounted size of the queue's messages, keys and settings, in bytes.
    pub bytes: u64,
    /// Whether the name is that of a topic, whose messages are those that it retains.
    pub is_topic: bool,
}

impl QueueUsage {
    /// Creates the usage report of the queue `name`, whose accounted size is `bytes`.
    #[must_use]
    pub fn new(name: impl Into<String>, bytes: u64) -> Self {
        Self { name: name.into(), bytes, is_topic: false }
    }

    /// `queue` or `topic`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        if self.is_topic { "topic" } else { "queue" }
    }
}

/// A call was refused because it needs more of a resource that is at its limit. Nothing has changed.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct LimitReached {
    /// The pool that is full, with its usage and limit.
    pub usage: PoolUse,
    /// If a per-queue limit was reached, that queue. If the cluster-wide limit on state size or deduplication keys was
    /// reached, the largest queue (sizes are compared only to within 12.5%).
    pub queue: Option<QueueUsage>,
}

impl LimitReached {
    /// Creates the error for a full pool, optionally naming the queue concerned.
    #[must_use]
    pub fn new(usage: PoolUse, queue: Option<QueueUsage>) -> Self {
        Self { usage, queue }
    }

    /// Advice on how to make room, given what takes it up.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match (&self.queue, self.usage.pool) {
            (Some(QueueUsage { is_topic: true, .. }), Pool::State) => {
                "retain fewer messages with `posthaste topic change TOPIC --max-messages N`, or give the nodes more \
                 memory"
            }
            (Some(QueueUsage { is_topic: true, .. }), Pool::Keys | Pool::QueueKeys) => {
                "wait until keys expire, or publish with shorter key windows"
            }
            // No queue is to blame, so this may be an embedded cluster.
            (None, Pool::State) => {
                "remove data (messages and queues, or the state of an embedded state machine), or give the nodes \
                 more memory; the limit is state_bytes_max in `posthaste settings`, and recent calls count towards \
                 it for dedup_window"
            }
            (_, pool) => pool.remedy(),
        }
    }
}

/// Says which pool is full, or nearly full when used as a warning. [`LimitReached::remedy`] says what to do about it.
impl fmt::Display for LimitReached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let usage = self.usage;
        let full = if usage.is_full() { "full" } else { "nearly full" };
        match (&self.queue, usage.pool) {
            (
                Some(queue),
                Pool::Share | Pool::QueueKeys | Pool::QueueMessages | Pool::QueueBytes,
            ) => {
                write!(f, "{} `{}` is {full}: it has {usage}", queue.kind(), queue.name)
            }
            (Some(queue @ QueueUsage { name, bytes, .. }), _) => write!(
                f,
                "the cluster is {full}: it has {usage}, and its largest {} is `{name}`, with {bytes} bytes",
                queue.kind()
            ),
            (None, _) => write!(f, "the cluster is {full}: it has {usage}"),
        }
    }
}

impl core::error::Error for LimitReached {}

/// A member's view of all pools, for operators.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Usage {
    /// The pools of the cluster and of this member.
    pub pools: Vec<PoolUse>,
    /// The approximately largest queue: sizes are compared only to within 12.5%.
    pub largest: Option<QueueUsage>,
    /// Up to 16 queues that have used 80% of their size quota or of the per-queue limit on deduplication keys.
    pub crowded: Vec<(QueueUsage, PoolUse)>,
    /// Whether an operator has set the limit on the state's size. Otherwise it is derived from the members' memory.
    pub is_bound_set: bool,
    /// The memory of each member that has reported it, in bytes. Only the leader hears from all.
    pub memory: Vec<(NodeId, u64)>,
}

impl Usage {
    /// The usage of `pool`, if this report includes it.
    #[must_use]
    pub fn pool(&self, pool: Pool) -> Option<PoolUse> {
        self.pools.iter().find(|it| it.pool == pool).copied()
    }

    /// If an operator has set the limit on the state's size: the members whose memory is less than twice that limit,
    /// each with its memory in bytes.
    pub fn members_with_too_little_memory(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let max = self.pool(Pool::State).filter(|_| self.is_bound_set).map_or(0, |it| it.max);
        self.memory.iter().copied().filter(move |(_, bytes)| bytes / 2 < max)
    }
}
