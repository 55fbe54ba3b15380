//! The bounds and rations that the simulator lowers; see [`Bound`](crate::bound::Bound). Here are the engine's.

pub mod gateway;
pub mod network;

crate::bounds! {
    // ---- Work in one turn or entry. What is left waits for the next.

    /// Messages that one entry drops for the limits of their queues.
    DROPS_PER_ENTRY_MAX: u32 = super::DROPS_PER_ENTRY_MAX, lowest 1;
    /// Bytes of entries after which a turn begins no further entry: a millisecond or two of work.
    APPLY_BYTES_PER_TURN: usize = 256 * 1024, lowest 1;
    /// Units of work after which a turn begins no further entry, and likewise no further query. At twice as many it
    /// pauses within an entry.
    APPLY_WORK_PER_TURN: u64 = 16_384, lowest 1;
    /// Leases and delays that one entry ends. If a million are due at once, their messages return over several entries.
    EXPIRIES_PER_ADVANCE_MAX: usize = 16_384, lowest 1;
    /// Messages that one entry moves for a redrive.
    MOVES_PER_ENTRY_MAX: u32 = 4_096, lowest 1;
    /// Unused queues that one entry checks for deletion.
    ENDINGS_PER_ENTRY_MAX: usize = 256, lowest 1;
    /// Message ids that one entry may forget, plus two for each send of the previous entry. This keeps entries short
    /// after a busy period, yet forgets ids faster than they are added.
    FORGET_PER_ADVANCE_MIN: u64 = 4_096, lowest 1;
    /// Expired deduplication keys, calls or receives that one entry forgets, plus one for each that it adds.
    FORGOTTEN_PER_ENTRY_MAX: usize = 1_024, lowest 1;
    /// Purged messages that a turn frees, and that the purge itself frees.
    FREED_PER_STEP_MAX: usize = 1_024, lowest 1;
    /// Most newer messages that a partial purge relinks in order to keep them. If there are more, it removes the older
    /// messages one by one instead.
    KEPT_PER_PURGE_MAX: usize = 16_384, lowest 1;
    /// Per turn of a log purge, each of: entries removed from the log, archived entries released, and sessions and
    /// remembered bodies searched for references.
    PASSED_PER_TURN_MAX: usize = 8_192, lowest 1;
    /// Queues for which one step recomputes an outdated deadline for dropping messages.
    CORRECTED_PER_STEP_MAX: usize = 4_096, lowest 1;
    /// The average number of values in a shard of a hash table, beyond which a shard is split. A shard is rehashed in
    /// one step.
    VALUES_PER_SHARD_MAX: usize = 4_096, lowest 1;
    /// Dead entries whose sizes one turn adds up.
    WEIGHED_AT_ONCE_MAX: usize = 32_768, lowest 1;

    // ---- Sessions and deliveries.

    /// Sessions before the idlest is expired.
    SESSIONS_MAX: usize = super::SESSIONS_MAX;
    /// Commands of one session that may be unanswered; also the replies remembered for it.
    SESSION_WINDOW: usize = super::SESSION_WINDOW, lowest 1;
    /// Capacity for replies that is never given back while the session is open.
    REPLY_CAPACITY_KEPT: usize = 64, lowest 0;
    /// Body bytes in one reply to receive or browse; further messages wait for the next call.
    DELIVERY_BYTES_TARGET: usize = super::DELIVERY_BYTES_TARGET, lowest 100;
    /// Deadlines in one chunk of the sorted deadline list: 6 KiB, which bounds the bytes shifted by a change in the
    /// middle.
    DEADLINES_PER_PART_MAX: usize = 256, lowest 4;

    // ---- State.

    /// The largest shard of the id table from which ids are removed at once. Larger shards are swept from time to time.
    IDS_PER_SMALL_SHARD_MAX: usize = 128, lowest 0;
    /// The latest leases and delays that are kept in order, and not in a hash table.
    RECENT_HOLDS_MAX: usize = 8_192, lowest 1;
    /// Messages that fit the CPU cache. With more, each takes about twice as long, and counts as twice the work.
    MESSAGES_IN_CACHE_MAX: u64 = 1 << 20, lowest 1;

    // ---- Consensus.

    /// A batch takes no further block once it has this many payload bytes.
    BATCH_BYTES_TARGET: usize = super::BATCH_BYTES_TARGET;
    /// A block that would take a batch beyond this many bytes begins the next.
    BATCH_BYTES_MAX: usize = super::RECORD_PAYLOAD_BYTES_MAX, lowest 100;
    /// Uncommitted bytes at which a leader refuses further commands.
    UNCOMMITTED_BYTES_MAX: usize = super::UNCOMMITTED_BYTES_MAX;
    /// Once this many records are neither durable on the leader nor committed, small batches wait and grow.
    UNSETTLED_RECORDS_MAX: u64 = super::UNSETTLED_RECORDS_MAX, lowest 1;
    /// Recent records kept in memory, bytes.
    LOG_CACHE_BYTES_MAX: usize = super::LOG_CACHE_BYTES_MAX;
    /// Entries in flight to one follower.
    INFLIGHT_ENTRIES_MAX: u64 = super::INFLIGHT_ENTRIES_MAX;
    /// Bytes in flight to one follower.
    INFLIGHT_BYTES_MAX: usize = super::INFLIGHT_BYTES_MAX;
    /// Records in one append message.
    APPEND_RECORDS_MAX: usize = super::APPEND_RECORDS_MAX, lowest 1;
    /// A message with records takes no further one once it has this many bytes.
    APPEND_BYTES_TARGET: usize = super::APPEND_BYTES_TARGET, lowest 100;
    /// Unconfirmed read rounds whose start is kept for the lease. An older one extends no lease.
    READ_ROUNDS_MAX: usize = 64, lowest 1;
    /// Most voters that a membership change may result in.
    VOTERS_MAX: usize = super::VOTERS_MAX, lowest 1;
    /// Most members that a membership change may result in.
    MEMBERS_MAX: usize = super::MEMBERS_MAX, lowest 1;
    /// Most bytes of state, unless an operator or the members' memory sets another bound. At the bound, commands that
    /// add to the state are refused.
    STATE_BYTES_MAX: u64 = super::STATE_BYTES_SET_MAX, lowest 24 * 1024;
    /// Remembered ids of messages that have left their queues, whatever the settings allow; then sends are refused.
    REMEMBERED_IDS_MAX: u64 = u32::MAX as u64, lowest 8;
    /// Deduplication keys; then sends with new keys are refused.
    KEYS_MAX: u64 = super::KEYS_MAX as u64, lowest 1;
    /// Remembered calls, and likewise the messages of remembered receives; then further ones are refused.
    CALLS_MAX: u64 = super::CALLS_MAX as u64, lowest 1;
    /// Watches that wait on a leader, whatever the settings allow; further ones are refused as full.
    WATCHES_MAX: u64 = u32::MAX as u64, lowest 1;
    /// Requests other than watches that wait on a member, whatever the settings allow; further ones are refused as
    /// full.
    REQUESTS_MAX: u64 = u32::MAX as u64, lowest 2;
    /// Bytes of queries, and of answers that wait for the disk, unless the node is configured otherwise.
    WAITING_BYTES_MAX: usize = super::WAITING_BYTES_MAX, lowest 500;
    /// The redrives that a queue remembers.
    REDRIVES_MAX: usize = 10, lowest 1;

    // ---- Snapshots.

    /// Bytes of a snapshot that one turn serialises: 0.5 to 2 ms of work. Smaller chunks lower it.
    SNAPSHOT_BYTES_PER_TURN: usize = 128 * 1024, lowest 16;
    /// Copied chunks of messages that one turn frees after a snapshot: a few megabytes.
    THAWED_PER_PIECE: usize = 256, lowest 1;
    /// Messages, queues, keys, sessions or replies that one turn of an install frees or restores.
    RESTORE_STEPS_PER_TURN: usize = 4_096, lowest 4;
    /// Most snapshot bytes that wait for the disk. At the limit serialising pauses and the leader's chunks are not
    /// acknowledged, so that at most one more window of chunks arrives.
    SNAPSHOT_UNWRITTEN_BYTES_MAX: u64 = 4 * super::SNAPSHOT_CHUNK_BYTES_MAX as u64, lowest 1;
    /// Bytes of log that a leader keeps for a follower that gets a snapshot, in addition to four snapshot intervals of
    /// log. A follower that falls further behind starts over with a newer snapshot.
    KEPT_LOG_BYTES_MAX: u64 = 1024 * 1024 * 1024, lowest 1;

    // ---- Reading bodies.

    /// The part of a long record's payload that one checksum covers. Records that were written with another value are
    /// read whole.
    RECORD_PAGE_BYTES: usize = 1024, lowest 16;
    /// Bytes in the cache of entries that were read whole; the oldest is evicted first.
    FETCHED_BYTES_MAX: usize = 2 * super::RECORD_PAYLOAD_BYTES_MAX, lowest 0;
    /// Most bytes of read-ahead credit that deliveries can accumulate. Without credit, only the needed pages of an
    /// entry are read.
    READ_CREDIT_BYTES_MAX: usize = super::DELIVERY_BYTES_TARGET, lowest 0;
    /// The gap between two entries of one read: room for flush headers and a few replaced entries. A longer one ends
    /// the read.
    READ_GAP_BYTES_MAX: u64 = 4_096, lowest 0;

    // ---- Repair, cleaning and relocation.

    /// Records in one repair request.
    RECORDS_REQUEST_MAX: usize = super::RECORDS_REQUEST_MAX, lowest 1;
    /// Repair asks for nothing while this many bytes wait to be written.
    REPAIR_WAITING_BYTES_MAX: usize = super::INFLIGHT_BYTES_MAX, lowest 100;
    /// A flush carries repairs up to this many bytes, or up to the size of its new entries if that is more.
    REPAIRED_BYTES_PER_FLUSH: u64 = 1024 * 1024, lowest 100;
    /// Bytes that segments may hold beyond the log plus twice the archive, before cleaning begins.
    SLACK_BYTES: u64 = super::SLACK_BYTES;
    /// Bytes of live records that one job of cleaning reads.
    CLEANING_READ_BYTES_MAX: u64 = 1024 * 1024, lowest 100;
    /// Read operations in one job of cleaning.
    CLEANING_READS_MAX: usize = 64, lowest 1;
    /// Cleaning starts no read while this many bytes wait to be written: enough for a large flush.
    CLEANING_WAITING_BYTES_MAX: u64 = 4 * 1024 * 1024, lowest 100;
    /// A flush may always carry this many moved bytes, so that cleaning also progresses on an idle node.
    MOVED_BYTES_PER_FLUSH: u64 = 64 * 1024, lowest 100;
    /// A relocation entry is closed at this size, so that it does not noticeably delay clients' entries. It must be
    /// larger than a record's header, or the new entry would itself count as mostly dead.
    RELOCATION_BYTES_TARGET: usize = 256 * 1024, lowest 400;
    /// Sparse entries in one pass of relocation; newer ones are left to the next pass.
    SPARSE_ENTRIES_MAX: usize = 65_536, lowest 1;

    // ---- Storage.

    /// The size of a segment file.
    SEGMENT_BYTES_MAX: u64 = super::SEGMENT_BYTES_MAX;
    /// The largest flush for which the segment is pre-extended with filler. Beyond it, writing the bytes twice would
    /// cost more than the cheaper sync saves.
    FILLED_FLUSH_BYTES_MAX: u64 = 32 * 1024, lowest 256;
    /// Filler at the end of a segment, bytes.
    FILLER_BYTES_MAX: u64 = 256 * 1024, lowest 256;
    /// Places of archived records in one chunk; a full chunk is split.
    PLACES_PER_CHUNK_MAX: usize = 512, lowest 4;
    /// Bytes that recovery reads at a time.
    SCAN_WINDOW_BYTES: usize = 4 * 1024 * 1024, lowest 200;
    /// The greatest step from one segment's number to the next. A directory with a greater one is refused.
    SEGMENT_GAP_MAX: u64 = 1 << 16, lowest 1;
    /// Consecutive missing entries that are kept as holes. After a larger gap the log restarts.
    HOLE_ENTRIES_MAX: u64 = 1 << 20, lowest 1;
    /// Places of damage that recovery reports.
    RECOVERY_DAMAGES_MAX: usize = 1_000, lowest 1;
    /// The target duration of one scrub of the whole store, milliseconds.
    SCRUB_ROUND_MILLIS: u64 = super::SCRUB_ROUND.as_millis(), lowest 500;
    /// Bytes that one job of scrubbing reads.
    SCRUB_PIECE_BYTES: usize = super::SCRUB_PIECE_BYTES, lowest 512;
    /// Damaged headers that scrubbing remembers, so that each is reported once. Further ones are not reported.
    SCRUB_DAMAGES_MAX: usize = 1_000, lowest 1;

    // ---- Time.

    /// The longest step of log time, in milliseconds, that does not pause age-based drops.
    LEAP_MILLIS_MAX: u64 = 15 * 60 * 1_000, lowest 1_000;
    /// Queues that a leader checks per turn for items that the hold after a leap of log time protects from expiring.
    QUEUES_SEARCHED_PER_TURN: usize = 1_024, lowest 1;
}
