//! All limits of the system in one place, with the relations between them checked at compile time.
//!
//! Each constant documents what happens when it is reached. The limits that a deployment may lower are fields of
//! [`Limits`], with the constant as their default.

pub mod bound;
#[doc(hidden)]
pub mod bounds;
pub mod memory_budget;
pub mod usage;
pub mod work;

use crate::time::Micros;

/// Largest body that can ever be configured, bytes. A larger body is refused as invalid.
pub const BODY_BYTES_MAX: u32 = 16 * 1024 * 1024;
/// The default size limit of a message body, in bytes.
pub const BODY_BYTES_DEFAULT: u32 = 1024 * 1024;
/// Longest queue name and longest sender name, bytes of UTF-8; at least 1 for a queue.
pub const NAME_BYTES_MAX: usize = 255;
/// Most headers on a message.
pub const HEADERS_MAX: usize = 32;
/// Longest header, key and value together, bytes.
pub const HEADER_BYTES_MAX: usize = 1024;
/// The maximum number of headers on a message that is sent with an `Operation` command.
pub const OPERATION_HEADERS_MAX: usize = 64;
/// The size limit of everything but the body in a message that is sent with an `Operation` command: enough for 1 MiB of
/// binary values encoded as text.
pub const OPERATION_HEADERS_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The maximum length of a message group's name, and of a deduplication key, in bytes.
pub const KEY_BYTES_MAX: usize = 512;
/// The longest reason of a nack, in bytes.
pub const REASON_BYTES_MAX: usize = 512;
/// The longest name of a worker in a job's record, in bytes.
pub const WORKER_NAME_BYTES_MAX: usize = 64;
/// The longest progress of a job, and the longest reason for its lack of a result, in bytes.
pub const JOB_NOTE_BYTES_MAX: usize = 128;
/// How many of its latest attempts a job's record shows, besides the first.
pub const LATEST_ATTEMPTS_MAX: usize = 4;
/// The most jobs, or cancellations, in the response to one read.
pub const JOBS_PER_READ_MAX: usize = 256;
/// The longest name of a tenant, in bytes.
pub const TENANT_BYTES_MAX: usize = 128;
/// The longest period of a rate, and the longest time in which its burst builds up.
pub const RATE_PERIOD_MILLIS_MAX: u64 = 31 * 24 * 60 * 60 * 1_000;
/// While the state is at its bound, a dead letter keeps only this much of its reason, and so weighs no more than it did
/// under its lease.
pub const REASON_BYTES_WHEN_FULL_MAX: usize = 96;
/// The leased and delayed messages that a queue may have however full the cluster is.
pub const LEASES_PER_QUEUE_GUARANTEED: u64 = 16;
/// Most dead letters whose failures one read returns.
pub const FAILURES_PER_READ_MAX: usize = 256;
/// Most deduplication keys in all queues; beyond it, sends with new keys are refused. Below level 8 the key that would
/// expire first is forgotten instead.
pub const KEYS_MAX: usize = 10_000_000;
/// The maximum number of call ids (idempotency keys) stored over all queues to recognise retries. The same limit
/// applies separately to the messages in the receive results that are stored for retries. Beyond it, calls with an id
/// are refused. A low limit on the state's size lowers this limit.
pub const CALLS_MAX: usize = 1_000_000;
/// The lowest limit on the size of the replicated state that an operator can set, in bytes.
pub(crate) const STATE_LIMIT_BYTES_MIN: u64 = 64 * 1024;
/// The highest limit on the size of the replicated state, and the default if memory allows. It is chosen so that the
/// state can never contain 2^32 message ids.
pub(crate) const STATE_LIMIT_BYTES_MAX: u64 = 128 << 30;
/// For how long, in log time, a receive that is retried with the same call id returns the same messages.
pub const RECEIVE_RETRY_WINDOW_MILLIS: u64 = 5 * 60 * 1_000;
/// Most bytes in the names and values of a queue's attributes and tags.
pub const QUEUE_LABELS_BYTES_MAX: usize = 64 * 1024;
/// The longest name of a topic, in bytes, as in SNS.
pub const TOPIC_NAME_BYTES_MAX: usize = 256;
/// The longest subject, and the longest pattern over subjects, in bytes.
pub const SUBJECT_BYTES_MAX: usize = 255;
/// Most conditions on headers in one subscription.
pub const CONDITIONS_MAX: usize = 16;
/// The longest filter policy, in bytes.
pub const FILTER_BYTES_MAX: usize = 64 * 1024;
/// Most subscriptions with a filter policy in one topic.
pub const FILTERS_PER_TOPIC_MAX: usize = 200;
/// Most subscriptions of one topic.
pub const SUBSCRIPTIONS_PER_TOPIC_MAX: usize = 10_000;
/// Most subscriptions that lead to one queue or topic. Its deletion removes them in one step.
pub const SUBSCRIPTIONS_PER_TARGET_MAX: usize = 1_024;
/// Most subscriptions that replay at a time, in all topics together.
pub const REPLAYS_MAX: usize = 64;
/// The longest time after an outage for which age limits and idle timeouts wait, in milliseconds.
pub const OUTAGE_GRACE_MILLIS_MAX: u64 = 15 * 60 * 1_000;
/// For each cause of loss, the number of queues or topics that a cluster names. Its totals count all.
pub const LOSSES_PER_CAUSE_MAX: usize = 16;
/// The number of definitions files that a cluster remembers having applied.
pub const DEFINITIONS_REMEMBERED_MAX: usize = 1_024;
/// The parts of definitions files, such as a queue's settings, whose last applied version a cluster remembers.
pub const DEFINED_PARTS_MAX: usize = 8_192;
/// The most parts of definitions files that one request reads or records.
pub const PARTS_PER_REQUEST_MAX: usize = 256;
/// Most work of one transaction or publish: the subscriptions that it tries, plus the copies that it makes.
pub const COMMAND_WORK_MAX: u64 = 65_536;
/// Most messages in one send command.
pub const MESSAGES_PER_SEND_MAX: usize = 4_096;
/// Most messages in one receive, browse or acknowledgement command.
pub const MESSAGES_PER_RECEIVE_MAX: usize = 4_096;
/// The maximum number of messages that retention drops while one log entry is applied: about a millisecond of work. The
/// rest are dropped with later entries.
pub const DROPS_PER_ENTRY_MAX: u32 = 4_096;
/// The maximum number of commands in one block, which is the batch that a client sends in one request.
pub const COMMANDS_PER_BLOCK_MAX: usize = 4_096;
/// Largest block of commands, bytes: one body of the largest size plus its overhead.
pub const BLOCK_BYTES_MAX: usize = BODY_BYTES_MAX as usize + 64 * 1024;
/// The leader stops adding client command blocks to a log entry once its payload has this many bytes.
pub const BATCH_BYTES_TARGET: usize = 1024 * 1024;
/// Largest record payload, bytes: a batch may exceed its target by one block.
pub const RECORD_PAYLOAD_BYTES_MAX: usize = BATCH_BYTES_TARGET + BLOCK_BYTES_MAX;
/// The limit on the total size of the message bodies in one reply to a receive or browse. Further messages are left for
/// the next call.
pub const DELIVERY_BYTES_TARGET: usize = 4 * 1024 * 1024;
/// The most messages of a receive while cached replies take too much of the state.
#[doc(hidden)]
pub const SHORT_RECEIVE_MAX: u32 = 64;
/// Largest frame head (the part that is decoded into structures), bytes.
pub const FRAME_HEAD_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Most body bytes in one answer: at least one message of any size fits. A block whose replies exceed this still takes
/// effect, and its client must request the replies in smaller parts.
pub const ANSWER_BODIES_BYTES_MAX: usize = RECORD_PAYLOAD_BYTES_MAX;
/// Largest frame on a connection, head and tail together, bytes. A larger one closes it.
pub const FRAME_BYTES_MAX: usize = ANSWER_BODIES_BYTES_MAX + FRAME_HEAD_BYTES_MAX;
/// Most records in one append message.
pub const APPEND_RECORDS_MAX: usize = 256;
/// An append message takes no further record once it has this many bytes.
pub const APPEND_BYTES_TARGET: usize = 2 * 1024 * 1024;
/// The maximum number of log records in one request to a peer for missing or damaged entries.
pub const RECORDS_REQUEST_MAX: usize = 256;
/// The maximum number of unacknowledged entries sent to one follower. At the limit the leader pauses sending.
pub const INFLIGHT_ENTRIES_MAX: u64 = 256;
/// The maximum number of unacknowledged bytes sent to one follower. At the limit the leader pauses sending.
pub const INFLIGHT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Uncommitted bytes at which a leader refuses further commands as full.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Once this many log entries are in progress (neither synced on the leader nor committed), the leader keeps filling
/// the next batch instead of appending it partly full.
pub const UNSETTLED_RECORDS_MAX: u64 = 2;
/// How many commands or messages are prefetched together: about as many memory reads as a processor keeps in flight.
pub const PREFETCH_MAX: usize = 32;
/// Recent records kept in memory for replication and delivery, bytes.
pub const LOG_CACHE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The maximum number of voters in a cluster. A membership change that would exceed it is refused.
pub const VOTERS_MAX: usize = 7;
/// The maximum number of members of a cluster: voters, outgoing voters during a change, and learners.
pub const MEMBERS_MAX: usize = 2 * VOTERS_MAX;
/// The maximum number of sessions. When one more opens, the one that was idle longest (in log time) expires.
pub const SESSIONS_MAX: usize = 100_000;
/// The maximum number of commands that one session may have in flight, and so of the replies cached for its retries.
pub const SESSION_WINDOW: usize = 4_096;
/// The maximum number of pending client requests on a leader; further ones are refused as full. Long polls (watches)
/// have a separate limit of the same size.
pub const WAITING_REQUESTS_MAX: usize = 65_536;
/// Bytes that wait to be written to one connection before it is closed as a slow reader.
pub const CONNECTION_OUTBOUND_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The maximum number of client connections to one node; further ones are refused.
pub const CLIENT_CONNECTIONS_MAX: usize = 10_000;
/// Bytes of new entries that trigger the next snapshot. If the last snapshot is larger, its size applies instead, so
/// that snapshots never cost more than the log itself. With this default, a busy node defers a large snapshot by up to
/// five seconds.
pub const SNAPSHOT_LOG_BYTES: u64 = 64 * 1024 * 1024;
/// The maximum size of a snapshot chunk, both in a network message and in a disk write.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// Largest snapshot that Raft or an engine collects in memory, bytes; a larger one is refused. A replica, and so a
/// node, streams snapshots to files and has no such bound.
pub const SNAPSHOT_BYTES_MAX: u64 = 4 * 1024 * 1024 * 1024;
/// The limit on the total size of a member's pending queries, and of its responses that wait for disk reads. At the
/// limit, requests are refused as full and no further entry is applied.
pub const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;
/// How often a node checks its free disk space, and retries operations that failed for lack of space.
pub const SPACE_CHECK_INTERVAL: Micros = Micros::from_millis(200);
/// A node is short of space if it has less free than this plus twice its newest snapshot. The reserve must cover the
/// writes that continue while a quorum is low on space: the active segment, one segment being compacted or created, and
/// twice the log between two snapshots. The allowance of twice the snapshot's size covers a third snapshot while it is
/// written, and the longer log between large snapshots.
pub const RESERVE_BYTES_DEFAULT: u64 = 2 * SEGMENT_BYTES_MAX + 2 * SNAPSHOT_LOG_BYTES;
/// Largest segment file, bytes; a record that does not fit opens the next segment.
pub const SEGMENT_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The compaction threshold, in bytes. Segment files may total the size of the log, plus twice the size of the archived
/// entries (those retained after log truncation), plus this. Above that, live records are copied out of the oldest
/// segment and its file is deleted. Also, once unreferenced bodies in old entries reach an eighth of this value, the
/// live bodies of those entries are copied to new entries. With little free disk space, the threshold is lower.
pub const SLACK_BYTES: u64 = 4 * SEGMENT_BYTES_MAX;

/// How often a leader broadcasts how far each member has acknowledged the log. If a node restarts from an older copy of
/// its directory, the next leader does not know of its acknowledgements since the last broadcast.
pub const VOUCHED_INTERVAL: Micros = Micros::from_secs(1);

/// After this long without a write, an empty flush is appended. It lets recovery distinguish damage in the previous
/// flush from a torn write.
pub const IDLE_SEAL_DELAY: Micros = Micros::from_secs(1);

/// Highest scrub rate, bytes per second; 0 turns scrubbing off. The whole store is checked once per [`SCRUB_ROUND`],
/// unless that would exceed this rate.
pub const SCRUB_BYTES_PER_SECOND: u64 = 16 * 1024 * 1024;
/// The target duration of one scrub of the whole store.
pub const SCRUB_ROUND: Micros = Micros::from_secs(24 * 60 * 60);
/// How many bytes one job of the background integrity check (scrub) reads.
pub const SCRUB_PIECE_BYTES: usize = 256 * 1024;

/// Default lease of a received message.
pub const LEASE_MILLIS_DEFAULT: u64 = 30_000;
/// Longest lease, and longest delay of a nack.
pub const LEASE_MILLIS_MAX: u64 = 12 * 60 * 60 * 1_000;
/// Longest delay of a send, and longest window of a deduplication key: 14 days.
pub const DELAY_MILLIS_MAX: u64 = 14 * 24 * 60 * 60 * 1_000;
/// How far ahead a message's delivery date may be, and the longest catch-up window of a schedule: 366 days.
pub const DATE_AHEAD_MILLIS_MAX: u64 = 366 * 24 * 60 * 60 * 1_000;
/// The most schedules in a cluster.
pub const SCHEDULES_MAX: usize = 10_000;
/// The most schedules in one page of a list, and the most whose ticks share a log entry.
pub const SCHEDULES_PER_BATCH_MAX: usize = 16;
/// The largest body and headers of a schedule, together. Every node keeps them in memory.
pub const SCHEDULE_MESSAGE_BYTES_MAX: usize = 16 * 1024;
/// Longest retention that a queue can have: 100 years.
pub const RETENTION_MILLIS_MAX: u64 = 100 * 366 * 24 * 60 * 60 * 1_000;
/// Default window, in log time, within which a message id or a retried command is recognised.
pub const DEDUP_WINDOW_MILLIS_DEFAULT: u64 = 10 * 60 * 1_000;

/// The default limit on the ids that are kept for deduplication after their messages have left their queues. At the
/// limit sends are refused; below level 8 the oldest ids are forgotten early instead. Each id takes about 36 bytes,
/// plus 24 per log entry.
pub const REMEMBERED_IDS_DEFAULT: u64 = 50_000_000;

/// The default minimum election timeout. Actual timeouts are random, between this and twice this.
pub const ELECTION_TIMEOUT_DEFAULT: Micros = Micros::from_millis(150);
/// The longest round trip that timeouts adapt to; longer ones are clamped to it.
pub const ROUND_TRIP_MAX: Micros = Micros::from_secs(1);
/// Default heartbeat interval.
pub const HEARTBEAT_INTERVAL_DEFAULT: Micros = Micros::from_millis(30);
/// When a message becomes available, the longest-waiting long poll has this long to fetch it before further long polls
/// are woken.
pub const LONG_POLL_HEAD_START: Micros = Micros::from_millis(200);
/// The shortest lease that a leader offers. An offer that nobody confirms must be undone before its lease ends.
pub const OFFERED_LEASE_MILLIS_MIN: u64 = 1_000;
/// The largest block that may wait at the leader.
pub const WAITING_BLOCK_BYTES_MAX: usize = 1_024;

/// A member keeps a backup's data for this long after the client's last request.
pub const BACKUP_IDLE_TIMEOUT: Micros = Micros::from_secs(60);

/// The maximum number of records in one backup request.
pub const BACKUP_RECORDS_MAX: usize = 4_096;

const _: () = {
    assert!(BODY_BYTES_DEFAULT <= BODY_BYTES_MAX);
    assert!(RECORD_PAYLOAD_BYTES_MAX < FRAME_BYTES_MAX);
    assert!(FRAME_BYTES_MAX < u32::MAX as usize);
    assert!(FRAME_HEAD_BYTES_MAX < FRAME_BYTES_MAX);
    assert!(DELIVERY_BYTES_TARGET <= ANSWER_BODIES_BYTES_MAX);
    assert!(SEGMENT_BYTES_MAX > RECORD_PAYLOAD_BYTES_MAX as u64 + 4_096);
    assert!(BATCH_BYTES_TARGET <= APPEND_BYTES_TARGET);
    assert!(LOG_CACHE_BYTES_MAX >= 2 * RECORD_PAYLOAD_BYTES_MAX);
    assert!(SESSION_WINDOW >= COMMANDS_PER_BLOCK_MAX);
    assert!(SNAPSHOT_CHUNK_BYTES_MAX < FRAME_BYTES_MAX - FRAME_HEAD_BYTES_MAX);
    // A follower must hear several heartbeats within its shortest timeout (§5.6).
    assert!(HEARTBEAT_INTERVAL_DEFAULT.0 * 4 < ELECTION_TIMEOUT_DEFAULT.0);
};

/// The limits that a deployment or a test may lower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest body of a message, bytes, at most [`BODY_BYTES_MAX`].
    pub body_bytes_max: u32,
    /// The leader stops adding client command blocks to a log entry once its payload has this many bytes.
    pub batch_bytes_target: usize,
    /// Most entries in flight to one follower.
    pub inflight_entries_max: u64,
    /// Most bytes in flight to one follower.
    pub inflight_bytes_max: usize,
    /// Uncommitted bytes at which a leader refuses further commands.
    pub uncommitted_bytes_max: usize,
    /// Recent records kept in memory, bytes.
    pub log_cache_bytes_max: usize,
    /// The maximum number of sessions; beyond it the least recently active one expires.
    pub sessions_max: usize,
    /// The maximum number of pending requests on a leader.
    pub waiting_requests_max: usize,
    /// The window, in log time, within which repeated message ids and retries are recognised. It affects the replicated
    /// state, so it must be equal on all nodes of a cluster.
    pub dedup_window_millis: u64,
    /// The maximum number of ids kept for deduplication after their messages have left their queues; see
    /// [`REMEMBERED_IDS_DEFAULT`]. It affects the replicated state, so it must be equal on all nodes of a cluster.
    pub remembered_ids_max: u64,
    /// Largest segment file, bytes.
    pub segment_bytes_max: u64,
    /// How many bytes of garbage the segment files may hold before they are compacted; see [`SLACK_BYTES`].
    pub slack_bytes: u64,
    /// Highest scrub rate, bytes per second; 0 turns scrubbing off.
    pub scrub_bytes_per_second: u64,
    /// Bytes of new entries that trigger the next snapshot.
    pub snapshot_log_bytes: u64,
    /// Most bytes of a snapshot in one message.
    pub snapshot_chunk_bytes_max: usize,
    /// The limit on the total size of pending queries, and of responses that wait for disk reads.
    pub waiting_bytes_max: usize,
    /// A node is short of space if it has less free than this plus twice the size of its newest snapshot; 0 turns the
    /// check off.
    pub reserve_bytes: u64,
    /// Quota for a node's files, bytes: at this size it has no space left, whatever its disk reports.
    pub data_bytes_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes_max: BODY_BYTES_DEFAULT,
            batch_bytes_target: BATCH_BYTES_TARGET,
            inflight_entries_max: INFLIGHT_ENTRIES_MAX,
            inflight_bytes_max: INFLIGHT_BYTES_MAX,
            uncommitted_bytes_max: UNCOMMITTED_BYTES_MAX,
            log_cache_bytes_max: LOG_CACHE_BYTES_MAX,
            sessions_max: SESSIONS_MAX,
            waiting_requests_max: WAITING_REQUESTS_MAX,
            dedup_window_millis: DEDUP_WINDOW_MILLIS_DEFAULT,
            remembered_ids_max: REMEMBERED_IDS_DEFAULT,
            segment_bytes_max: SEGMENT_BYTES_MAX,
            slack_bytes: SLACK_BYTES,
            scrub_bytes_per_second: SCRUB_BYTES_PER_SECOND,
            snapshot_log_bytes: SNAPSHOT_LOG_BYTES,
            snapshot_chunk_bytes_max: SNAPSHOT_CHUNK_BYTES_MAX,
            waiting_bytes_max: bounds::WAITING_BYTES_MAX.get(),
            reserve_bytes: RESERVE_BYTES_DEFAULT,
            data_bytes_max: u64::MAX,
        }
    }
}
