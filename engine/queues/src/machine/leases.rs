//! Finds the leases of one queue, from which a node lists the queue's receivers.
//!
//! Leases are not indexed by queue, so this walks those of all queues, up to a bound. It changes nothing.

use super::Queues;
use crate::protocol::outcome::Lease;
use crate::state::queue::watch_key;
use crate::store::message::MessageState;
use alloc::vec::Vec;
use engine::hlc::Hlc;

/// The most leases and delays that one call looks at, so that no client can stall the node.
const HOLDS_EXAMINED_MAX: usize = 8_192;

/// The leases of a queue.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct QueueLeases {
    /// The key on which the queue's watchers wait.
    pub watch_key: u64,
    /// How many of its messages are leased.
    pub count: u64,
    /// Those of the leases that are among the first in the cluster to end, the earliest first.
    pub earliest: Vec<Lease>,
}

impl Queues {
    /// The leases of a queue; none if there is no such queue.
    #[doc(hidden)]
    #[must_use]
    pub fn leases_of(&self, name: &str) -> QueueLeases {
        let state = &self.state;
        let queue = state.queues.find(name);
        let count = queue.map_or(0, |queue| state.queues[queue].leased);
        let holds = state.leases.due(Hlc(u64::MAX)).take(HOLDS_EXAMINED_MAX);
        let own = holds.filter(|hold| {
            state.is_in_queue(hold.slot, queue)
                && state.messages[hold.slot].state() == MessageState::Leased
        });
        let leases = own.map(|hold| Lease { token: hold.token, until: hold.until });
        let earliest = leases.take(count as usize).collect();
        QueueLeases { watch_key: watch_key(name), count, earliest }
    }
}
