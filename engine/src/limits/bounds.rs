//! The engine's size limits and per-turn work budgets that the simulator can lower; see
//! [`TunableLimit`](crate::limits::bound::TunableLimit).

pub mod gateway;
pub mod network;

crate::bounds! {
    // ---- Work budgets per turn or per entry. Work beyond a budget is deferred to the next turn or entry.

    /// The most messages that are dropped, to enforce their queues' retention limits, while one log entry is applied.
    DROPS_PER_ENTRY_MAX: u32 = super::DROPS_PER_ENTRY_MAX, lowest 1;
    /// One event loop turn stops applying log entries once it has applied this many bytes: a millisecond or two of
    /// work.
    APPLY_BYTES_PER_TURN: usize = 256 * 1024, lowest 1;
    /// The work budget of one event loop turn for applying log entries; queries have an equal budget. Once it is used
    /// up, no further entry is started. At twice the budget, the current entry is suspended too.
    APPLY_WORK_PER_TURN: u64 = 16_384, lowest 1;
    /// The most leases and delays that expire while one log entry is applied. If a million are due at once, their
    /// messages become available over several entries.
    EXPIRIES_PER_ADVANCE_MAX: usize = 16_384, lowest 1;
    /// The most dead letters that a redrive moves to another queue while one log entry is applied.
    MOVES_PER_ENTRY_MAX: u32 = 4_096, lowest 1;
    /// The most tenants and queues whose rate or snooze is reconsidered while one log entry is applied.
    HOLDS_ENDED_PER_ENTRY_MAX: usize = 4_096, lowest 1;
    /// The most unused queues that are checked for automatic deletion while one log entry is applied.
    ENDINGS_PER_ENTRY_MAX: usize = 256, lowest 1;
    /// The base budget for removing expired message ids from the deduplication table while one log entry is applied.
    /// Each send in the previous entry adds two to it. So entries stay quick to apply after a busy period, yet ids are
    /// removed faster than they are added.
    FORGET_PER_ADVANCE_MIN: u64 = 4_096, lowest 1;
    /// The most ranges of one sequence of ids, which a lookup has to search. Further ids are remembered one by one.
    RANGES_PER_SEQUENCE_MAX: usize = 16, lowest 1;
    /// The base budget for removing expired deduplication keys, call ids or stored receive results while one log entry
    /// is applied. Each such item that the entry adds raises the budget by one.
    FORGOTTEN_PER_ENTRY_MAX: usize = 1_024, lowest 1;
    /// The most purged messages whose memory is freed in one step: by the purge command itself, or in each later turn.
    FREED_PER_STEP_MAX: usize = 1_024, lowest 1;
    /// Most newer messages that a partial purge relinks in order to keep them. If there are more, it removes the older
    /// messages one by one instead.
    KEPT_PER_PURGE_MAX: usize = 16_384, lowest 1;
    /// How many items log truncation processes per event loop turn. The limit applies separately to entries removed
    /// from the log, to retained (archived) entries that are released, and to sessions and cached replies that are
    /// scanned for references to entries.
    PASSED_PER_TURN_MAX: usize = 8_192, lowest 1;
    /// The most queues whose outdated retention deadline is recomputed in one step.
    CORRECTED_PER_STEP_MAX: usize = 4_096, lowest 1;
    /// The average number of values in a shard of a hash table, beyond which a shard is split. A shard is rehashed in
    /// one step.
    VALUES_PER_SHARD_MAX: usize = 4_096, lowest 1;
    /// The most unreferenced log entries whose sizes are looked up in one event loop turn, to estimate reclaimable disk
    /// space.
    WEIGHED_AT_ONCE_MAX: usize = 32_768, lowest 1;

    // ---- Sessions and deliveries.

    /// The maximum number of sessions; beyond it the least recently active one expires.
    SESSIONS_MAX: usize = super::SESSIONS_MAX;
    /// The maximum number of commands that one session may have in flight, and so of the replies cached for its
    /// retries.
    SESSION_WINDOW: usize = super::SESSION_WINDOW, lowest 1;
    /// A session's reply cache is not shrunk while its capacity is at most this many replies.
    REPLY_CAPACITY_KEPT: usize = 64, lowest 0;
    /// The limit on the total size of the message bodies in one reply to a receive or browse. Further messages are left
    /// for the next call.
    DELIVERY_BYTES_TARGET: usize = super::DELIVERY_BYTES_TARGET, lowest 100;
    /// The maximum number of deadlines in one chunk of the sorted deadline list. An insertion or removal shifts at most
    /// one chunk, which is 6 KiB.
    DEADLINES_PER_PART_MAX: usize = 256, lowest 4;

    // ---- State.

    /// A shard of the message id table with at most this many ids has expired ids removed immediately. Larger shards
    /// are swept periodically.
    IDS_PER_SMALL_SHARD_MAX: usize = 128, lowest 0;
    /// The most slots that are used in one chunk of the columns of messages. The default is all of them.
    SLOTS_PER_CHUNK_MAX: u32 = 1_024, lowest 16;
    /// The most values that a chunk of a sparse column holds as a list.
    SPARSE_LEN_MAX: usize = 128, lowest 2;
    /// The runs of slots in one allocation of the deduplication window. Its capacity is fixed, so they never move.
    RUNS_PER_CHUNK_MAX: usize = 1_024, lowest 1;
    /// The same for ranges of ids.
    RANGES_PER_CHUNK_MAX: usize = 256, lowest 1;
    /// How many of the most recent leases and delays are kept in an ordered list instead of the hash table.
    RECENT_HOLDS_MAX: usize = 8_192, lowest 1;
    /// About how many messages fit into the CPU cache. If the queues contain more, handling a message takes about twice
    /// as long, and counts as twice the work.
    MESSAGES_IN_CACHE_MAX: u64 = 1 << 20, lowest 1;

    // ---- Topics.

    /// The most subscriptions tried plus copies made by one command. A dearer command is refused.
    COMMAND_WORK_MAX: u64 = super::COMMAND_WORK_MAX, lowest 4;
    /// The same for all commands of one log entry. Further publishes are refused as busy.
    ENTRY_WORK_MAX: u64 = 4 * super::COMMAND_WORK_MAX, lowest 8;
    /// The most subscriptions of one topic.
    SUBSCRIPTIONS_PER_TOPIC_MAX: usize = super::SUBSCRIPTIONS_PER_TOPIC_MAX, lowest 2;
    /// The most subscriptions that lead to one queue or topic.
    SUBSCRIPTIONS_PER_TARGET_MAX: usize = super::SUBSCRIPTIONS_PER_TARGET_MAX, lowest 1;
    /// The most subscriptions with a filter policy in one topic.
    FILTERS_PER_TOPIC_MAX: usize = super::FILTERS_PER_TOPIC_MAX, lowest 1;
    /// The most subscriptions that replay at a time.
    REPLAYS_MAX: usize = super::REPLAYS_MAX, lowest 1;
    /// The most retained messages that a replay goes through while one log entry is applied.
    REPLAYED_PER_ENTRY_MAX: u64 = 4_096, lowest 1;
    /// A replay waits while its queue has this many available and delayed messages.
    REPLAY_BACKLOG_TARGET: u64 = 16_384, lowest 1;
    /// The most topics, subscriptions or tenants in one page of a list.
    LISTED_PER_PAGE_MAX: usize = 1_024, lowest 1;
    /// No more subscriptions or filter policies are added to a page that has this many bytes.
    PAGE_BYTES_TARGET: u64 = 1024 * 1024, lowest 1;

    // ---- Consensus.

    /// The leader stops adding client command blocks to a log entry once its payload has this many bytes.
    BATCH_BYTES_TARGET: usize = super::BATCH_BYTES_TARGET;
    /// The size limit of the batch of client commands in one log entry. A block of commands that would exceed it goes
    /// into the next entry.
    BATCH_BYTES_MAX: usize = super::RECORD_PAYLOAD_BYTES_MAX, lowest 100;
    /// Uncommitted bytes at which a leader refuses further commands.
    UNCOMMITTED_BYTES_MAX: usize = super::UNCOMMITTED_BYTES_MAX;
    /// Once this many log entries are in progress (neither synced on the leader nor committed), the leader keeps
    /// filling the next batch instead of appending it partly full.
    UNSETTLED_RECORDS_MAX: u64 = super::UNSETTLED_RECORDS_MAX, lowest 1;
    /// Recent records kept in memory, bytes.
    LOG_CACHE_BYTES_MAX: usize = super::LOG_CACHE_BYTES_MAX;
    /// Entries in flight to one follower.
    INFLIGHT_ENTRIES_MAX: u64 = super::INFLIGHT_ENTRIES_MAX;
    /// Bytes in flight to one follower.
    INFLIGHT_BYTES_MAX: usize = super::INFLIGHT_BYTES_MAX;
    /// Records in one append message.
    APPEND_RECORDS_MAX: usize = super::APPEND_RECORDS_MAX, lowest 1;
    /// No more log records are added to a message for a peer once it has this many bytes.
    APPEND_BYTES_TARGET: usize = super::APPEND_BYTES_TARGET, lowest 100;
    /// The most unconfirmed heartbeat rounds (for linearizable reads) whose start times the leader keeps. Confirming an
    /// older round does not extend the leader's read lease.
    READ_ROUNDS_MAX: usize = 64, lowest 1;
    /// Most voters that a membership change may result in.
    VOTERS_MAX: usize = super::VOTERS_MAX, lowest 1;
    /// Most members that a membership change may result in.
    MEMBERS_MAX: usize = super::MEMBERS_MAX, lowest 1;
    /// The size limit of the replicated state, unless an operator sets another or the members' memory requires a lower
    /// one. At the limit, commands that add to the state are refused.
    STATE_BYTES_MAX: u64 = super::STATE_LIMIT_BYTES_MAX, lowest 24 * 1024;
    /// A hard limit, regardless of the settings, on the ids kept for deduplication after their messages have left their
    /// queues. At the limit sends are refused.
    REMEMBERED_IDS_MAX: u64 = u32::MAX as u64, lowest 8;
    /// The maximum number of deduplication keys. At the limit, sends with new keys are refused.
    KEYS_MAX: u64 = super::KEYS_MAX as u64, lowest 1;
    /// The maximum number of call ids stored to recognise retries, and separately of the messages in the receive
    /// results stored for retries. At the limit, further calls with an id are refused.
    CALLS_MAX: u64 = super::CALLS_MAX as u64, lowest 1;
    /// A hard limit, regardless of the settings, on the pending long polls (watches) of a leader. Further ones are
    /// refused as full.
    WATCHES_MAX: u64 = u32::MAX as u64, lowest 1;
    /// A hard limit, regardless of the settings, on a member's pending requests other than watches. Further ones are
    /// refused as full.
    REQUESTS_MAX: u64 = u32::MAX as u64, lowest 2;
    /// The default limit on the total size of pending queries, and of responses that wait for disk reads.
    WAITING_BYTES_MAX: usize = super::WAITING_BYTES_MAX, lowest 500;
    /// The most tenants of one queue that have limits of their own.
    OVERRIDES_PER_QUEUE_MAX: usize = 10_000, lowest 1;
    /// How many redrives (moves of dead letters back to a queue) each queue keeps in its history.
    REDRIVES_MAX: usize = 10, lowest 1;

    // ---- Snapshots.

    /// Bytes of a snapshot that one turn serialises: 0.5 to 2 ms of work. A smaller configured chunk size takes
    /// precedence.
    SNAPSHOT_BYTES_PER_TURN: usize = 128 * 1024, lowest 16;
    /// Bytes of a snapshot that a busy member serialises in a millisecond, besides one for each byte that it applies.
    SNAPSHOT_BYTES_PER_MILLI: u64 = 16 * 1024, lowest 16;
    /// After a snapshot, its copy-on-write message chunks are freed at this many per event loop turn: a few megabytes.
    THAWED_PER_PIECE: usize = 256, lowest 1;
    /// While a snapshot is installed: how many items (messages, queues, keys, sessions or replies) one event loop turn
    /// frees or restores.
    RESTORE_STEPS_PER_TURN: usize = 4_096, lowest 4;
    /// Most snapshot bytes that wait for the disk. At the limit serialising pauses and the leader's chunks are not
    /// acknowledged, so that at most one more window of chunks arrives.
    SNAPSHOT_UNWRITTEN_BYTES_MAX: u64 = 4 * super::SNAPSHOT_CHUNK_BYTES_MAX as u64, lowest 1;
    /// Bytes of log that a leader keeps for a follower that gets a snapshot, in addition to four snapshot intervals of
    /// log. A follower that falls further behind starts over with a newer snapshot.
    KEPT_LOG_BYTES_MAX: u64 = 1024 * 1024 * 1024, lowest 1;
    /// The log time between two comparisons of the members' states, in milliseconds. It is longer for states over 30 MB.
    STATE_CHECK_MILLIS: u64 = 15_000, lowest 1_000;

    // ---- Reading bodies.

    /// The page size of a long record: each page of its payload has its own checksum. Records that were written with
    /// another page size are read whole.
    RECORD_PAGE_BYTES: usize = 1024, lowest 16;
    /// Bytes in the cache of entries that were read whole; the oldest is evicted first.
    FETCHED_BYTES_MAX: usize = 2 * super::RECORD_PAYLOAD_BYTES_MAX, lowest 0;
    /// The cap on the read-ahead budget, in bytes, which grows as messages are delivered. When the budget is used up,
    /// only the needed pages of a log entry are read.
    READ_CREDIT_BYTES_MAX: usize = super::DELIVERY_BYTES_TARGET, lowest 0;
    /// The largest gap between two entries that one disk read spans: enough for flush headers and a few overwritten
    /// entries. A longer gap ends the read.
    READ_GAP_BYTES_MAX: u64 = 4_096, lowest 0;

    // ---- Repair, cleaning and relocation.

    /// The maximum number of log records in one request to a peer for missing or damaged entries.
    RECORDS_REQUEST_MAX: usize = super::RECORDS_REQUEST_MAX, lowest 1;
    /// No further missing records are requested while this many bytes of repaired records wait to be written.
    REPAIR_WAITING_BYTES_MAX: usize = super::INFLIGHT_BYTES_MAX, lowest 100;
    /// The most bytes of repaired log records (refetched from peers) in one disk flush. If the new entries in that
    /// flush are larger than this, their size is the limit instead.
    REPAIRED_BYTES_PER_FLUSH: u64 = 1024 * 1024, lowest 100;
    /// The compaction threshold: segment files are compacted once they exceed, by this many bytes, the size of the log
    /// plus twice that of the archived entries (those retained after log truncation).
    SLACK_BYTES: u64 = super::SLACK_BYTES;
    /// The most disk space for data that yields to live data, such as dropped messages, however large the disk is.
    DISPENSABLE_BYTES_MAX: u64 = 1 << 40, lowest 100;
    /// The most bytes of live records that one segment compaction job reads.
    CLEANING_READ_BYTES_MAX: u64 = 1024 * 1024, lowest 100;
    /// The most read operations in one segment compaction job.
    CLEANING_READS_MAX: usize = 64, lowest 1;
    /// Segment compaction starts no read while this many bytes wait to be written: enough for a large flush.
    CLEANING_WAITING_BYTES_MAX: u64 = 4 * 1024 * 1024, lowest 100;
    /// A flush may always carry this many bytes of records copied by segment compaction, so that it also progresses on
    /// an idle node.
    MOVED_BYTES_PER_FLUSH: u64 = 64 * 1024, lowest 100;
    /// The target size of a relocation entry, which holds live message bodies copied out of old log entries. It is
    /// small enough not to delay clients' entries noticeably. It must be larger than a record's header, or the new
    /// entry would itself count as mostly garbage.
    RELOCATION_BYTES_TARGET: usize = 256 * 1024, lowest 400;
    /// The most sparse (mostly unreferenced) entries whose live bodies one compaction (relocation) pass copies out;
    /// newer ones are left to the next pass.
    SPARSE_ENTRIES_MAX: usize = 65_536, lowest 1;

    // ---- Storage.

    /// The size of a segment file.
    SEGMENT_BYTES_MAX: u64 = super::SEGMENT_BYTES_MAX;
    /// The largest flush for which the segment file is preallocated with filler bytes, which makes syncs cheaper. For
    /// larger flushes, writing the bytes twice would cost more than that saves.
    FILLED_FLUSH_BYTES_MAX: u64 = 32 * 1024, lowest 256;
    /// The most filler bytes that are written ahead at the end of a segment file to preallocate it.
    FILLER_BYTES_MAX: u64 = 256 * 1024, lowest 256;
    /// The most file locations of archived records in one chunk of the in-memory index; a full chunk is split.
    PLACES_PER_CHUNK_MAX: usize = 512, lowest 4;
    /// Bytes that recovery reads at a time.
    SCAN_WINDOW_BYTES: usize = 4 * 1024 * 1024, lowest 200;
    /// The largest difference between the numbers of two consecutive segment files. A directory with a larger gap is
    /// refused.
    SEGMENT_GAP_MAX: u64 = 1 << 16, lowest 1;
    /// The longest gap of missing log entries that is tracked for repair. At a longer gap, recovery resets the log
    /// instead.
    HOLE_ENTRIES_MAX: u64 = 1 << 20, lowest 1;
    /// The most damaged locations that recovery reports.
    RECOVERY_DAMAGES_MAX: usize = 1_000, lowest 1;
    /// The target duration of one scrub of the whole store, milliseconds.
    SCRUB_ROUND_MILLIS: u64 = super::SCRUB_ROUND.as_millis(), lowest 500;
    /// How many bytes one job of the background integrity check (scrub) reads.
    SCRUB_PIECE_BYTES: usize = super::SCRUB_PIECE_BYTES, lowest 512;
    /// How many damaged headers the background integrity check (scrub) tracks, so that each is reported only once.
    /// Further ones are not reported.
    SCRUB_DAMAGES_MAX: usize = 1_000, lowest 1;

    // ---- Time.

    /// The longest jump of log time, in milliseconds, after which age-based expiry continues. A longer jump pauses it.
    LEAP_MILLIS_MAX: u64 = 15 * 60 * 1_000, lowest 1_000;
    /// While expiry is paused after a jump of log time: how many queues a leader scans per turn for items that would
    /// otherwise expire.
    QUEUES_SEARCHED_PER_TURN: usize = 1_024, lowest 1;
}
