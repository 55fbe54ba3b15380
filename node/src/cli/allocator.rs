//! Gives free memory back to the system, off the node's thread.
//!
//! Left to itself, mimalloc returns all that was freed in the last seconds in one call, on whichever thread allocates
//! next. After a large purge that would stall the node for tens of milliseconds.

use mimalloc::sys::{mi_option_arena_purge_immediate_size, mi_option_purge_delay};
use std::ffi::c_long;
use std::time::Duration;

const COLLECT_EVERY: Duration = Duration::from_secs(2);

/// Disables mimalloc's timed release of memory, and returns free memory from a blocking thread instead.
pub(super) async fn release_free_memory_periodically() {
    mimalloc::option_set(mi_option_purge_delay, c_long::MAX);
    mimalloc::option_set(mi_option_arena_purge_immediate_size, c_long::MAX);
    loop {
        tokio::time::sleep(COLLECT_EVERY).await;
        // Returns this thread's empty pages to the allocator's process-wide pool, without a system call.
        mimalloc::collect(false);
        // A failure means that the runtime is stopping.
        let _ = tokio::task::spawn_blocking(|| mimalloc::collect(true)).await;
    }
}
