//! The simulated network: loses, duplicates, delays and so reorders messages, and has partitions.
//!
//! Never changes a message. Next: `world`, which sets the faults.

use crate::ids::NodeId;
use crate::time::Micros;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use rand::{Rng, RngExt};

#[derive(Default)]
pub(super) struct Network {
    /// By time of arrival, and then in the order of sending.
    in_flight: BTreeMap<(Micros, u64), (NodeId, Vec<u8>)>,
    sent_count: u64,
    /// The links that drop everything, as sender and receiver.
    pub(super) cut: Vec<(NodeId, NodeId)>,
    /// The chance of each of loss, duplication and a long delay.
    pub(super) fault_percent: u32,
}

impl Network {
    pub(super) fn send(
        &mut self,
        (from, to): (NodeId, NodeId),
        message: Vec<u8>,
        now: Micros,
        rng: &mut impl Rng,
    ) {
        let [is_lost, is_duplicated, is_late] =
            [(); 3].map(|()| rng.random_ratio(self.fault_percent, 100));
        if is_lost || self.cut.contains(&(from, to)) {
            return;
        }
        if is_duplicated {
            self.deliver_at(now + Micros(rng.random_range(0..500_000)), to, message.clone());
        }
        let delay = Micros(rng.random_range(0..if is_late { 500_000 } else { 5_000 }));
        self.deliver_at(now + delay, to, message);
    }

    pub(super) fn deliver_at(&mut self, at: Micros, to: NodeId, message: Vec<u8>) {
        self.sent_count += 1;
        self.in_flight.insert((at, self.sent_count), (to, message));
    }

    /// The next message that has arrived, and its receiver.
    pub(super) fn take_arrived(&mut self, now: Micros) -> Option<(NodeId, Vec<u8>)> {
        Some(self.in_flight.first_entry().filter(|it| it.key().0 <= now)?.remove())
    }
}
