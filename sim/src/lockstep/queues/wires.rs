//! Links with a rate and a round trip: packets queue by their size, as on a connection.
//!
//! Owns one wire for each direction between two parties. It breaks with the process at either end, and what is on it is
//! lost. Next: `network` for the fates of packets, which come on top.

use super::QueueTest;
use super::peers::Payload;
use crate::lockstep::network::Arrivals;
use crate::lockstep::node::{Call, slot};
use crate::lockstep::world::World;
use crate::scenario::GROUP;
use crate::scenario::tape::Address;
use crate::wire::Wire;
use bytes::BytesMut;
use engine::wire::{client, peer};
use std::collections::BTreeMap;

/// The size of a frame that has no body or block, in bytes.
pub(super) const SMALL_FRAME_BYTES: u64 = 48;

/// Tells the connections between two parties apart: the sum of the lives of their processes.
pub(super) type Connection = u64;

/// The wires by sender and receiver, each with its connection.
pub(super) type Wires = BTreeMap<(Address, Address), (Connection, Wire)>;

impl Payload {
    /// The size of its frame.
    pub(super) fn bytes(&self) -> u64 {
        let mut frame = BytesMut::new();
        match self {
            Self::Peer(message) => peer::write_message(&mut frame, GROUP, message),
            Self::PeerBytes(_, bytes) => return bytes.len() as u64,
            Self::Response(number, _, it) => {
                client::write_response(&mut frame, *number, it.clone())
            }
            Self::Call(_, Call::Propose(block) | Call::OfUser(_, block)) => {
                return SMALL_FRAME_BYTES + block.len() as u64;
            }
            Self::Call(..) | Self::Disconnect => return SMALL_FRAME_BYTES,
        }
        frame.len() as u64
    }
}

const fn node_of(address: Address) -> Option<u64> {
    match address {
        Address::Node(node) => Some(node),
        Address::Client(_) | Address::Operator => None,
    }
}

impl World<'_, QueueTest> {
    /// The connection between two parties; `None` while one is down. Without links of a rate, nothing ever breaks it.
    pub(super) fn connection(&self, from: Address, to: Address) -> Option<Connection> {
        if !self.physics.has_links() {
            return Some(0);
        }
        let machines = [from, to].into_iter().filter_map(node_of).map(|it| &self.nodes[slot(it)]);
        machines.map(|machine| machine.replica.as_ref().map(|_| machine.life)).sum()
    }

    /// Delays the arrivals of a frame by its sender's work and by its time on the wire.
    pub(super) fn carry(
        &mut self,
        (from, to): (Address, Address),
        bytes: impl FnOnce() -> u64,
        arrivals: Arrivals,
    ) -> Arrivals {
        if !self.physics.is_on() || arrivals == [None, None] {
            return arrivals;
        }
        let Some(connection) = self.connection(from, to) else { return [None, None] };
        let (sender, receiver) = (node_of(from), node_of(to));
        let works_until_us = sender.map_or(0, |node| self.node(node).driver.works_until_us);
        let mut last_us = self.now_us.max(works_until_us);
        let node = sender.or(receiver).expect("clients speak to nodes");
        if let Some(link) = self.physics.link(node, sender.and(receiver)) {
            let (known, wire) = self.own.wires.entry((from, to)).or_default();
            if std::mem::replace(known, connection) != connection {
                *wire = Wire::default();
            }
            let busy_us = link.busy_us(bytes());
            last_us = wire.carry(last_us, busy_us).end + link.way_us();
            self.own.timeliness.carried(sender.and(receiver).is_some(), busy_us);
        }
        arrivals.map(|span_us| Some(span_us? + last_us - self.now_us))
    }
}
