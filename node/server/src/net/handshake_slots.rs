//! Bounds the connections that have not finished their handshake.
//!
//! Anyone who reaches the port can open many connections and stay silent. So the slots are limited, and when all are
//! taken the oldest connection is evicted: it has had the most time. Next: `listener`, which does the handshake.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

const LOCK_NOT_POISONED: &str = "nothing panics while it holds this lock";

/// The slots of all unfinished handshakes.
#[derive(Debug)]
pub(crate) struct HandshakeSlots {
    slots: Mutex<VecDeque<Arc<Notify>>>,
    slots_max: usize,
}

/// The slot of one handshake, freed on drop.
#[derive(Debug)]
pub(crate) struct Slot {
    gone: Arc<Notify>,
    handshake_slots: Arc<HandshakeSlots>,
}

impl HandshakeSlots {
    pub(crate) fn new(slots_max: usize) -> Arc<Self> {
        Arc::new(Self { slots: Mutex::default(), slots_max })
    }

    /// Takes a slot, evicting the oldest handshake if none is free.
    pub(crate) fn acquire(self: &Arc<Self>) -> Slot {
        let gone = Arc::new(Notify::new());
        let mut slots = self.slots.lock().expect(LOCK_NOT_POISONED);
        if slots.len() >= self.slots_max
            && let Some(longest) = slots.pop_front()
        {
            longest.notify_one();
        }
        slots.push_back(gone.clone());
        Slot { gone, handshake_slots: self.clone() }
    }
}

impl Slot {
    /// Completes when a newer connection takes over this slot.
    pub(crate) async fn wait_until_evicted(&self) {
        self.gone.notified().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut slots = self.handshake_slots.slots.lock().expect(LOCK_NOT_POISONED);
        if let Some(at) = slots.iter().position(|slot| Arc::ptr_eq(slot, &self.gone)) {
            slots.remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Waker};

    fn wait_until_evicted(slot: &Slot) -> bool {
        pin!(slot.wait_until_evicted()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn the_oldest_handshake_is_evicted_when_all_slots_are_taken() {
        let handshake_slots = HandshakeSlots::new(2);
        let (first, second) = (handshake_slots.acquire(), handshake_slots.acquire());
        assert!(!wait_until_evicted(&first) && !wait_until_evicted(&second));
        let third = handshake_slots.acquire();
        assert!(wait_until_evicted(&first) && !wait_until_evicted(&second));
        drop(second);
        let fourth = handshake_slots.acquire();
        assert!(!wait_until_evicted(&third) && !wait_until_evicted(&fourth));
        drop(first);
        assert!(!wait_until_evicted(&third), "its place was another's already");
    }
}
