//! What one user's requests for one queue share: a watch, and a share of the room for messages.

use crate::budget::FETCH_BYTES_MIN;
use crate::pool::Pool;
use engine::limits::DELIVERY_BYTES_TARGET;
use engine::limits::bounds::gateway::SMALL_RECEIVE_BYTES_MAX;
use std::cell::Cell;
use tokio::sync::{Mutex, Notify};
use tokio::time::Instant;

/// How many fetches of small messages may run at once. Of the largest it is an eighth.
const FETCHES_MAX: usize = 16;
/// The same for the smallest receives.
const SMALL_RECEIVES_MAX: usize = 256;
/// What a small receive reserves at least.
const SMALL_RECEIVE_BYTES_MIN: usize = 16 << 10;

pub(crate) struct Traffic {
    pub(crate) fetches: Pool,
    pub(crate) small_receives: Pool,
    /// What the last fetches brought; `None` until one has brought messages.
    fetched_bytes: Cell<Option<usize>>,
    /// Held by the one poll that watches the queue. The others sleep, and take over in the order of their coming.
    pub(crate) watcher: Mutex<()>,
    /// Sends a sleeping poll to receive at once.
    pub(crate) wake: Notify,
    pub(crate) polls: Cell<usize>,
    /// When the watcher last got messages, and how many sleepers it may wake if it is woken again at once.
    pub(crate) burst: Cell<Option<(Instant, usize)>>,
}

impl Default for Traffic {
    fn default() -> Self {
        Self {
            fetches: Pool::new(FETCHES_MAX * FETCH_BYTES_MIN),
            small_receives: Pool::new(SMALL_RECEIVES_MAX * SMALL_RECEIVE_BYTES_MIN),
            fetched_bytes: Cell::new(None),
            watcher: Mutex::new(()),
            wake: Notify::new(),
            polls: Cell::new(0),
            burst: Cell::new(None),
        }
    }
}

impl Traffic {
    /// The bytes that the next fetch is taken to need: twice what the last ones brought.
    pub(crate) fn fetch_bytes(&self) -> usize {
        (2 * self.fetched_bytes.get().unwrap_or(DELIVERY_BYTES_TARGET)).max(FETCH_BYTES_MIN)
    }

    /// The same for a receive, if that is little. Before the first fetch, `described` says what it would bring.
    pub(crate) fn small_receive_bytes(&self, described: impl FnOnce() -> usize) -> Option<usize> {
        let bytes = 2 * self.fetched_bytes.get().unwrap_or_else(described);
        (!SMALL_RECEIVE_BYTES_MAX.is_exceeded_by(bytes)).then(|| bytes.max(SMALL_RECEIVE_BYTES_MIN))
    }

    /// The guess rises at once and falls in steps, so that one small answer among large ones does not open the gate.
    pub(crate) fn note_fetched(&self, bytes: usize) {
        self.fetched_bytes.update(|before| Some(bytes.max(before.unwrap_or(0) / 2)));
    }
}
