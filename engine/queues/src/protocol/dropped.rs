//! The requests and answers about dropped messages. Since level 10. Next: `verbs::dropped`.
//!
//! ```text
//!  the cluster's retention   | tag 14 | version 1 | milliseconds |
//!  the same, as of an entry  | tag 14 | version 2 | milliseconds | log index |
//!  a leader's disk budget    | 0 | bytes |
//! ```
//!
//! No step of a schedule, the other command of a leader, begins with 0.

use super::accounting::{LossCause, RemovalCause};
use super::failure::FailureCause;
use super::invalid::{Invalid, check_millis};
use super::message::Receipt;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, MessageId, Position};
use engine::{encoding, limits};

const RETENTION_PREFIX: [u8; 2] = [14, 1];
const RETENTION_PREFIX_WITH_INDEX: [u8; 2] = [14, 2];
const DISK_BUDGET_TAG: u8 = 0;

/// The rule that dropped a message. Part of the snapshot format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum DropCause {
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
    /// The queue had no consumer for its idle timeout.
    IdleQueue,
    /// It is a copy from a topic that the queue could not take. Since level 11.
    Missed,
    /// It is a job that was cancelled.
    Cancelled,
    /// It is a completed job, or its result. These are kept apart, and never listed as dropped.
    Completed,
}

impl DropCause {
    /// All causes for which a message can be restored.
    pub const ALL: &[Self] = &[
        Self::SizeLimit,
        Self::MaxAge,
        Self::TimeToLive,
        Self::MaxDeliveries,
        Self::Rejected,
        Self::IdleQueue,
        Self::Missed,
        Self::Cancelled,
    ];

    /// The name in flags and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::IdleQueue => "idle_queue",
            Self::Missed => "missed",
            Self::Cancelled => "cancelled",
            _ => self.as_removal().name(),
        }
    }

    /// The loss that is reported for its queue.
    pub(crate) fn as_loss(self) -> Option<LossCause> {
        match self {
            Self::IdleQueue => Some(LossCause::IdleQueue),
            Self::Missed => None,
            _ => self.as_removal().as_loss(),
        }
    }

    pub(crate) fn as_removal(self) -> RemovalCause {
        match self {
            Self::SizeLimit => RemovalCause::SizeLimit,
            Self::MaxAge => RemovalCause::MaxAge,
            Self::TimeToLive => RemovalCause::TimeToLive,
            Self::MaxDeliveries => RemovalCause::MaxDeliveries,
            Self::Rejected => RemovalCause::Rejected,
            Self::IdleQueue => RemovalCause::Purged,
            Self::Cancelled => RemovalCause::Deleted,
            Self::Completed => RemovalCause::Acknowledged,
            Self::Missed => unreachable!("a missed copy never was in its queue"),
        }
    }
}

/// Selects the dropped messages that match all its fields. The default selects all.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct DroppedFilter {
    /// Dropped for this cause.
    pub cause: Option<DropCause>,
    /// With this id.
    pub id: Option<MessageId>,
    /// Dropped at or after this time, in milliseconds since 1970-01-01 UTC by the cluster's clock.
    pub since_millis: Option<u64>,
    /// Dropped before this time.
    pub until_millis: Option<u64>,
    /// After this [place](DroppedInfo::place).
    pub after: Option<Position>,
    /// At or before this place.
    pub up_to: Option<Position>,
}

impl DroppedFilter {
    pub(super) fn needs_level_11(&self) -> bool {
        matches!(self.cause, Some(DropCause::Missed | DropCause::Cancelled | DropCause::Completed))
    }
}

/// A dropped message, without its contents.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct DroppedInfo {
    /// Its id.
    pub id: MessageId,
    /// The receipt of its send.
    pub receipt: Receipt,
    /// Its encoded size.
    pub len: u32,
    /// Identifies this drop; later drops have greater places.
    pub place: Position,
    /// Why it was dropped.
    pub cause: DropCause,
    /// When it was dropped, in UTC.
    pub dropped_at: Hlc,
    /// How often it had been delivered.
    pub attempts: u32,
    /// Its priority.
    pub priority: u8,
    /// The failure that dropped it, or that had made it a dead letter.
    pub last_error: Option<FailureCause>,
}

/// Some of a queue's dropped messages, oldest first. Their bodies follow the reply.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct DroppedPage {
    /// The matches among a bounded number of messages, so a page that is not the last may be empty.
    pub messages: Vec<DroppedInfo>,
    /// The filter for the next page.
    pub rest: Option<DroppedFilter>,
    /// How many dropped messages the queue keeps, matching or not.
    pub kept: u64,
}

/// What one step of a restore or discard has done.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct DroppedProgress {
    /// The messages that it restored or discarded.
    pub count: u64,
    /// The filter for the next step, which excludes later drops; `None` after the last.
    pub rest: Option<DroppedFilter>,
    /// Whether the next message waits for room in the queue or the cluster.
    pub is_blocked: bool,
}

/// What became of the dropped messages that a cluster no longer keeps. Part of the snapshot format.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct DroppedTotals {
    /// Restored to their queues.
    pub restored: u64,
    /// Removed by a discard, a purge or a deletion.
    pub deleted: u64,
    /// Discarded at the end of their retention, which may be zero.
    pub expired: u64,
    /// Discarded early, for the budget of memory or disk.
    pub evicted: u64,
}

/// The dropped messages of a cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct DroppedStatus {
    /// The retention in queues that set none.
    pub keep_millis: u64,
    /// How many are kept.
    pub kept: u64,
    /// Their encoded size.
    pub disk_bytes: u64,
    /// Their accounted size in memory.
    pub memory_bytes: u64,
    /// The current budget for that.
    pub memory_bytes_max: u64,
    /// Those that are no longer kept.
    pub totals: DroppedTotals,
    /// The 256 queues that keep most, each with its number of messages. They may have been deleted as idle.
    pub queues: Vec<(String, u64)>,
}

/// The command that sets the cluster's retention, in milliseconds. Needs the permission to administer, and gives
/// `Outcome::Done`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeepDropped(pub u64);

impl KeepDropped {
    /// Three days.
    pub const DEFAULT: Self = Self(3 * 24 * 60 * 60 * 1_000);

    /// Appends the command's encoding.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        encoding::encode_into(&(RETENTION_PREFIX, self.0), out);
    }

    /// Appends the encoding of a command that is refused if the retention was set after the log entry `as_of`. Since
    /// level 11.
    pub fn encode_as_of(&self, as_of: LogIndex, out: &mut Vec<u8>) {
        encoding::encode_into(&(RETENTION_PREFIX_WITH_INDEX, self.0, as_of), out);
    }

    /// `None` for any other command.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Self::decode_with_index(bytes).map(|(it, _)| it)
    }

    pub(crate) fn decode_with_index(bytes: &[u8]) -> Option<(Self, Option<LogIndex>)> {
        let (millis, as_of) = match bytes.split_first_chunk()? {
            (&RETENTION_PREFIX, rest) => (encoding::decode("a retention", rest).ok()?, None),
            (&RETENTION_PREFIX_WITH_INDEX, rest) => {
                let (millis, as_of) = encoding::decode("a retention", rest).ok()?;
                (millis, Some(as_of))
            }
            _ => return None,
        };
        Some((Self(millis), as_of))
    }

    pub(crate) fn check(self) -> Result<(), Invalid> {
        check_millis(self.0, 0, limits::RETENTION_MILLIS_MAX)
    }
}

/// A leader's command to discard dropped messages until they take at most this many bytes on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TrimDropped(pub u64);

impl TrimDropped {
    /// Appends the command's encoding.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        encoding::encode_into(&(DISK_BUDGET_TAG, self.0), out);
    }

    /// `None` for any other command of a leader.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        encoding::decode("a disk budget", bytes.strip_prefix(&[DISK_BUDGET_TAG])?).ok().map(Self)
    }
}
