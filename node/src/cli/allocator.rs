//! Gives free memory back to the system. The programs allocate with mimalloc: glibc keeps what a purge has freed, or
//! else returns all of it in one long call.

use std::time::Duration;

/// mimalloc returns free memory to the system once in so many allocations of more than 1 KiB on a thread.
const ALLOCATIONS_PER_COLLECTION: usize = 10_000;
const COLLECT_EVERY: Duration = Duration::from_secs(1);

/// Makes this thread return its free memory even while it is idle. mimalloc's own function for that is unsafe.
pub(super) async fn keep_collecting() {
    loop {
        tokio::time::sleep(COLLECT_EVERY).await;
        for _ in 0..ALLOCATIONS_PER_COLLECTION {
            std::hint::black_box(Vec::<u8>::with_capacity(2_048));
        }
    }
}
