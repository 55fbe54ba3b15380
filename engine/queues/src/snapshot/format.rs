//! The format of a snapshot.
//!
//! It holds all state that later replies depend on, but nothing derived: slots, tables, cursors and
//! browse indexes are rebuilt. For a removed message it has only the id and receipt. Next: `write` and `read`.
//!
//! ```text
//!  +-----+------------+----------------+--------+-----------------+----------+---------+
//!  | ver | last token | sends since    | queues | count x         | messages | count x |
//!  | u8  |            | the last entry |        | queue           |          | message |
//!  +-----+------------+----------------+--------+-----------------+----------+---------+
//!
//!  between version and last token, in version 5
//!  +--------+-------+
//!  | secret | since |
//!  +--------+-------+
//!
//!  queue
//!  +------+------+---------+---------------+-----+-------+-----+------------+-------------------+
//!  | name | gone | dropped | dead-lettered | age | bytes | max | deliveries | dead-letter queue |
//!  +------+------+---------+---------------+-----+-------+-----+------------+-------------------+
//!
//!  message
//!  +-----+----------+-------+------+-------+------+-------+-----+--------+-------+-------+
//!  |flags|    key   | index | term | stamp |offset| queue | len |attempts| until | token |
//!  | u8  | 16 bytes |  if another entry    |      |       |     |x4+2m+d |  if held      |
//!  +-----+----------+-------+------+-------+------+-------+-----+--------+-------+-------+
//!
//!  after the attempts field: for a dead letter (d = 1), and for a relocated body (m = 1)
//!  +-------------+--------------+-------+-------------------+---------+   +------------+-------------+
//!  | place index | place offset | stamp | deliveries before | sent to |   | body index | body offset |
//!  +-------------+--------------+-------+-------------------+---------+   +------------+-------------+
//! ```
//!
//! Version 5 is written from level 2 on, where ids are per queue. It begins with the secret and the entry that define
//! the keys (see `store::key`), and records the original queue of each dead letter sent after that entry. In version 4
//! a key is an id.
//!
//! Version 6 is written from level 7 on. After `since` it has the last serial number, the last rank of a ready group,
//! the last namespace of deduplication keys, and the number of those keys. Each queue ends with its `QueueMeta`;
//! tombstones count as queues. The attempts field is `attempts * 8 + 4e + 2m + d`; if e is 1, the message has its
//! `OptionalMessageFields` before its lease or delay. The `DedupKeyRecord`s follow the messages, in order of expiry.
//!
//! Version 7 is written from level 8 on. After the number of keys it has the `QueueDeletionTable`, and the numbers of
//! calls and of receives, whose records follow the keys. Each queue ends with its `QueueHistory` and its tagged
//! settings, and each dead letter with the queue in which it failed, counted from 1. `OptionalMessageFields` are
//! longer, and each key ends with its scope.
//!
//! Version 7 also holds topics. The header then ends with the last replay and the number of subscriptions, whose records
//! come last, each behind the number of its topic and its id. Each queue begins with whether it is a topic, and a topic
//! that exists ends with its `TopicCounters`; topics are numbered after the queues. The attempts field is
//! `attempts * 16 + 8x + 4e + 2m + d`; if x is 1, the message's `Extension` follows it at once, which also has
//! the cause of a dead letter's failure. A publication has no queue.
//! Its copies come behind all other messages of its entry, as their offsets say, and are written like dead letters.
//!
//! Version 8 is written from level 9 on. After the number of subscriptions it has the `Outage`, the `Losses`, the
//! `DefinitionsHistory`, the `ScheduleCounters` and the number of schedules, which follow the subscriptions. Each queue
//! and topic ends with its `Removals` and its `TopicRouting`, each key with its text, each subscription with its
//! `Replay`, and each `Extension` with what is `Pending`. `OptionalMessageFields` are longer.
//!
//! Version 9 is written from level 10 on. After the number of schedules it has the `Ledger` of dropped messages and
//! the number of `IdRange`s, which follow the schedules, oldest first. A queue begins with its `Namespace`, so dropped
//! queues follow the topics, and ends with its tolerated `Volume`. A dead letter ends with the cause of its last drop,
//! and whether it is an undated copy.
//!
//! Version 10 is written from level 11 on. After the number of `IdRange`s it has the tally of evictions, the entry
//! that last set the retention of dropped messages, and the number of evicted jobs. Each subscription and schedule ends with its creator. A delay may
//! end at a date, or when expiry resumes; see `store::holds`. Finished queues follow the dropped queues, and the `Extension`
//! of a job begins with a tag and its `Job`; a tag and a `Tenancy` may follow. The header ends with the numbers of `Debt`s and
//! of `Override`s, which come last, each override behind the number of its queue and its tenant. Each queue ends with its `Pace`.
//!
//! Numbers without a size are bincode's varints. A queue has the count of messages that have left it, how many of those
//! were dropped and dead-lettered, and its limits (0 or an empty name for none). Queues are ordered and numbered by
//! name. Messages are in log order. Below level 8 those with remembered ids therefore come last.
//!
//! Index, term and stamp are deltas from the previous entry; an offset is a delta from the previous message of the same
//! entry. The end of a lease or delay, a dead letter's stamp and place index, and a moved body's index are deltas from
//! the message's own stamp and index. The flags show which fields are omitted, as unchanged or absent.

use crate::legacy::Legacy;
use engine::agreement::{LEVEL_IDEMPOTENT_CALLS, LEVEL_OPERATIONS};

/// The format version while message ids are unique across all queues.
pub(crate) const VERSION: u8 = 4;
/// The format version once message ids are unique per queue.
pub(crate) const VERSION_WITH_PER_QUEUE_IDS: u8 = 5;
/// The format version from level 7 on, which adds the state that operations need.
pub(crate) const VERSION_WITH_OPERATIONS: u8 = 6;
/// The format version from level 8 on, which adds the state of idempotent calls.
pub(crate) const VERSION_WITH_IDEMPOTENT_CALLS: u8 = 7;
/// The format version from level 9 on.
pub(crate) const VERSION_WITH_DELIVERY_CONTRACT: u8 = 8;
/// The format version from level 10 on.
pub(crate) const VERSION_WITH_DROPPED_MESSAGES: u8 = 9;
/// The format version from level 11 on.
pub(crate) const VERSION_WITH_SAFE_DEFAULTS: u8 = 10;

/// The lowest two bits of the flags hold the message's state, encoded by `MessageState::bits`.
pub(crate) const STATE_MASK: u8 = 0b11;
/// Flag: the message's id is within the dedup window.
pub(crate) const FLAG_IN_DEDUP_WINDOW: u8 = 1 << 2;
/// Flag: the log entry differs from the previous message's; the offset is then absolute.
pub(crate) const FLAG_ENTRY_CHANGED: u8 = 1 << 3;
/// Flag: the queue differs from the previous message's.
pub(crate) const FLAG_QUEUE_CHANGED: u8 = 1 << 4;
/// Flag: the length differs from the previous message's.
pub(crate) const FLAG_LEN_CHANGED: u8 = 1 << 5;
/// Flag: the attempts field is present, because the message was delivered before, is a dead letter, or has a moved body
/// or extras.
pub(crate) const FLAG_HAS_ATTEMPTS: u8 = 1 << 6;
/// Flag: the deadline or lease token differs from that of the previous leased or delayed message.
pub(crate) const FLAG_LEASE_OR_DELAY_CHANGED: u8 = 1 << 7;

/// The number of flag bits below the delivery count in the attempts field.
pub(crate) fn attempts_shift(legacy: Legacy) -> u32 {
    2 + u32::from(legacy.has_level(LEVEL_OPERATIONS))
        + u32::from(legacy.has_level(LEVEL_IDEMPOTENT_CALLS))
}

/// The bit of the attempts field that says that an `Extension` follows. Only in version 7.
pub(crate) const HAS_EXTENSION: u32 = 0b1000;

/// No counter reaches this in a cluster's lifetime. A greater value means a damaged snapshot, so restored counters
/// cannot overflow.
pub(super) const COUNTER_MAX: u64 = 1 << 62;
/// An upper bound on restored stamps. No clock reaches it, and it leaves room for greater stamps after a restore.
pub(super) const STAMP_MAX: u64 = 1 << 62;
