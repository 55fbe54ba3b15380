//! State shared by one user's requests for one queue: the watch for new messages, and a memory quota for fetches.

use crate::budget::FETCH_BYTES_MIN;
use engine::limits::DELIVERY_BYTES_TARGET;
use engine::limits::bounds::gateway::SMALL_RECEIVE_BYTES_MAX;
use server::locked::Locked;
use server::memory::pool::Pool;
use tokio::sync::{Mutex, Notify};
use tokio::time::Instant;

/// How many fetches of small messages may run at once. For messages of the maximum size, the limit is an eighth of
/// this.
const FETCHES_MAX: usize = 16;
/// How many small receives of the minimum size may run at once.
const SMALL_RECEIVES_MAX: usize = 256;
/// The minimum memory reservation of a small receive.
const SMALL_RECEIVE_BYTES_MIN: usize = 16 << 10;

pub(crate) struct QueueTraffic {
    pub(crate) fetches: Pool,
    pub(crate) small_receives: Pool,
    /// A decaying maximum of the bytes of recent fetches; `None` until one has brought messages.
    fetched_bytes: Locked<Option<usize>>,
    /// Held by the one poll that watches the queue. The others sleep, and take over in arrival order.
    pub(crate) watcher: Mutex<()>,
    /// Wakes a sleeping poll, which then receives at once.
    pub(crate) wake: Notify,
    pub(crate) polls: Locked<usize>,
    /// When the watching poll last got messages, and how many sleeping polls may be woken if more arrive right away.
    pub(crate) burst: Locked<Option<(Instant, usize)>>,
}

impl Default for QueueTraffic {
    fn default() -> Self {
        Self {
            fetches: Pool::new(FETCHES_MAX * FETCH_BYTES_MIN),
            small_receives: Pool::new(SMALL_RECEIVES_MAX * SMALL_RECEIVE_BYTES_MIN),
            fetched_bytes: Locked::default(),
            watcher: Mutex::new(()),
            wake: Notify::new(),
            polls: Locked::default(),
            burst: Locked::default(),
        }
    }
}

impl QueueTraffic {
    /// The bytes to reserve for the next fetch: twice the size of recent ones.
    pub(crate) fn next_fetch_reserve_bytes(&self) -> usize {
        (2 * self.fetched_bytes.lock().unwrap_or(DELIVERY_BYTES_TARGET)).max(FETCH_BYTES_MIN)
    }

    /// The bytes to reserve for the next receive, or `None` if it is not expected to be small. Before the first fetch,
    /// `described` gives the estimate.
    pub(crate) fn small_receive_bytes(&self, described: impl FnOnce() -> usize) -> Option<usize> {
        let fetched_bytes = *self.fetched_bytes.lock();
        let bytes = 2 * fetched_bytes.unwrap_or_else(described);
        (!SMALL_RECEIVE_BYTES_MAX.is_exceeded_by(bytes)).then(|| bytes.max(SMALL_RECEIVE_BYTES_MIN))
    }

    /// Records the size of a fetch. The estimate rises at once and falls by at most half, so that one small fetch among
    /// large ones does not let many more fetches run concurrently.
    pub(crate) fn record_fetch_size(&self, bytes: usize) {
        let mut estimate = self.fetched_bytes.lock();
        *estimate = Some(bytes.max(estimate.unwrap_or(0) / 2));
    }
}
