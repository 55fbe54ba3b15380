//! The limits on state size, remembered ids and idempotent calls, derived from the settings that the members agreed on.
//! Next: `verbs::admit` for what is refused.

use engine::agreement::Agreement;
use engine::limits::bounds::{CALLS_MAX, KEYS_MAX, REMEMBERED_IDS_MAX};
use engine::limits::usage::weight;

/// At least this many results of idempotent calls can be stored, however low the limit on the state's size.
const STORED_CALL_RESULTS_MIN: u64 = 1_024;

/// A full cluster lends state to its consumers, up to this multiple of its bound.
pub(crate) const RESERVE_FACTOR: u64 = 2;

#[derive(Debug)]
pub(crate) struct Quotas {
    pub(crate) state_bytes: u64,
    pub(crate) ids: u64,
    pub(crate) calls: u64,
}

impl Quotas {
    pub(crate) const NONE: Self = Self { state_bytes: u64::MAX, ids: u64::MAX, calls: u64::MAX };

    pub(crate) fn of(agreement: &Agreement) -> Self {
        let state_bytes = agreement.state.bytes_max;
        // Idempotent calls (such as purges) are admitted even when the state is full, since they may free memory. So
        // the limit on their stored results must scale with the limit on the state's size.
        let calls = (state_bytes / 4 / weight::CALL_RECORD_BYTES)
            .max(STORED_CALL_RESULTS_MIN)
            .min(CALLS_MAX.get());
        let ids = agreement.settings.remembered_ids_max.min(REMEMBERED_IDS_MAX.get());
        Self { state_bytes, ids, calls }
    }
}

/// Seven eighths of the resource limit `max`; the rest is reserved for other queues, or for calls that free state.
pub(crate) fn limit_minus_reserve(max: u64) -> u64 {
    max - max / 8
}

pub(crate) fn keys_per_queue_max() -> u64 {
    limit_minus_reserve(KEYS_MAX.get())
}
