//! Defers a snapshot while the log grows so fast that snapshots would take a large share of the disk and the processor.
//!
//! The log that a restart replays stays bounded, both in bytes and in the time that its entries took to arrive. Requested
//! snapshots, such as those that free space, are never deferred. Next: `snapshots` for the schedule.

use crate::hlc::Hlc;
use crate::limits::{Limits, SNAPSHOT_LOG_BYTES};

/// The log may grow to this many times the size of a snapshot (thesis §5.1.3).
const EXPANSION_FACTOR: u64 = 8;
const DEFERRED_LOG_BYTES_MAX: u64 = 4 * SNAPSHOT_LOG_BYTES;
/// In log time, so that all members choose the same entry.
const DEFERRAL_MILLIS_MAX: u64 = 5_000;

/// The log since the newest snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogGrowth {
    pub(super) bytes: u64,
    pub(super) from: Hlc,
    pub(super) to: Hlc,
}

/// The bytes of log up to which a snapshot of this size may be deferred.
pub(super) fn log_bytes_max(limits: &Limits, snapshot_bytes: u64) -> u64 {
    // A configured interval is kept. Without a reserve, nothing would shorten the log on a small disk.
    if limits.snapshot_log_bytes != SNAPSHOT_LOG_BYTES || limits.reserve_bytes == 0 {
        return 0;
    }
    snapshot_bytes.saturating_mul(EXPANSION_FACTOR).min(DEFERRED_LOG_BYTES_MAX)
}

pub(super) fn is_deferred(limits: &Limits, snapshot_bytes: u64, log: LogGrowth) -> bool {
    log.bytes < log_bytes_max(limits, snapshot_bytes)
        && log.to < log.from.after_millis(DEFERRAL_MILLIS_MAX)
}
