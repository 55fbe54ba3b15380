//! Links with a bandwidth and a round-trip time: each packet delays later ones by its size, as on a connection.
//!
//! Owns one wire (a one-way link) for each direction between two endpoints. A wire breaks when the process at either
//! end stops, and packets in flight are lost. Stands in for the server, which reports round-trip times and partial
//! transfers to a replica. Next: `network` for the loss, duplication and delay that apply in addition.

use super::peers::Payload;
use super::{QueueTest, QueueTestEvent};
use crate::scenario::GROUP;
use crate::scenario::tape::{Address, Kind};
use crate::support::wire::FifoLink;
use crate::worlds::lockstep::network::ArrivalDelays;
use crate::worlds::lockstep::node::{ClientRequest, NodeInput, node_index};
use crate::worlds::lockstep::world::World;
use bytes::BytesMut;
use engine::ids::NodeId;
use engine::time::Micros;
use engine::wire::{client, peer};
use std::collections::BTreeMap;

/// The size of a frame that carries no message body or command batch, in bytes.
const SMALL_FRAME_BYTES: u64 = 48;

/// Identifies a connection between two endpoints: the sum of their processes' incarnation numbers, which changes when
/// either restarts.
pub(super) type ConnectionId = u64;

/// The one-way links by sender and receiver, each with the id of its current connection.
pub(super) type Wires = BTreeMap<(Address, Address), (ConnectionId, FifoLink)>;

/// A long frame on its way between two nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameInTransit {
    from: u64,
    to: u64,
    connection: ConnectionId,
    /// When the frame's last byte arrives.
    ends_us: u64,
}

impl Payload {
    /// The size of the payload's frame on the wire, in bytes. Overwrites the buffer `frame`.
    fn bytes(&self, frame: &mut BytesMut) -> u64 {
        frame.clear();
        match self {
            Self::Peer(message) => peer::write_message(frame, GROUP, message),
            Self::PeerBytes(_, bytes) => return bytes.len() as u64,
            Self::Response(number, _, it) => client::write_response(frame, *number, it.clone()),
            Self::Call(_, ClientRequest::Propose(block) | ClientRequest::OfUser(_, block)) => {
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
    /// The id of the connection between two endpoints; `None` while either is down. If the scenario does not simulate
    /// bandwidth, connections never break.
    pub(super) fn connection(&self, from: Address, to: Address) -> Option<ConnectionId> {
        if !self.physics.has_links() {
            return Some(0);
        }
        let machines =
            [from, to].into_iter().filter_map(node_of).map(|it| &self.nodes[node_index(it)]);
        machines.map(|machine| machine.replica.as_ref().map(|_| machine.life)).sum()
    }

    /// Delays a frame's arrivals by the sender's processing time and the transmission time. `payload` is `None` for a
    /// timekeeping message.
    pub(super) fn add_link_delay(
        &mut self,
        (from, to): (Address, Address),
        payload: Option<&Payload>,
        arrivals: ArrivalDelays,
    ) -> ArrivalDelays {
        if !self.physics.is_enabled() || arrivals == [None, None] {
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
                *wire = FifoLink::default();
            }
            let bytes = payload.map_or(SMALL_FRAME_BYTES, |it| it.bytes(&mut self.own.frame));
            let busy_us = link.transfer_time_us(bytes);
            last_us = wire.enqueue_transfer(last_us, busy_us).end + link.one_way_latency_us();
            let has_tail = matches!(
                payload.map(Payload::kind),
                Some(Kind::Append | Kind::Snapshot | Kind::Fetched)
            );
            if let Some((from, to)) = sender.zip(receiver).filter(|_| has_tail) {
                self.schedule_frame_progress(
                    last_us - busy_us,
                    FrameInTransit { from, to, connection, ends_us: last_us },
                );
            }
            self.own.timeliness.note_frame_duration(sender.and(receiver).is_some(), busy_us);
        }
        arrivals.map(|span_us| Some(span_us? + last_us - self.now_us))
    }

    /// Schedules a progress event for a long frame one heartbeat interval after `since_us`, unless the frame has fully
    /// arrived by then.
    fn schedule_frame_progress(&mut self, since_us: u64, crossing: FrameInTransit) {
        let at_us = since_us + self.scenario.engine.heartbeat_interval_ms * 1_000;
        if at_us < crossing.ends_us {
            self.schedule_after(at_us - self.now_us, QueueTestEvent::Part(crossing));
        }
    }

    pub(super) fn on_frame_progress(&mut self, crossing: FrameInTransit) {
        let FrameInTransit { from, to, connection, .. } = crossing;
        if self.report_bytes_moving(from, to, connection) && self.node(to).is_running() {
            let way_us =
                self.physics.link(to, Some(from)).map_or(0, |link| link.one_way_latency_us());
            self.schedule_after(way_us, QueueTestEvent::PartHeard(crossing));
        }
        self.schedule_frame_progress(self.now_us, crossing);
    }

    pub(super) fn on_frame_progress_acked(
        &mut self,
        FrameInTransit { from, to, connection, .. }: FrameInTransit,
    ) {
        self.report_bytes_moving(to, from, connection);
    }

    /// Tells `to` that bytes of a long frame are being transferred, if the connection is up. Returns whether it is.
    fn report_bytes_moving(&mut self, from: u64, to: u64, connection: ConnectionId) -> bool {
        let ends = (Address::Node(from), Address::Node(to));
        let is_up =
            self.links.is_up(ends.0, ends.1) && self.connection(ends.0, ends.1) == Some(connection);
        if is_up {
            self.queue_input(to, NodeInput::BytesMoving(NodeId(from)));
        }
        is_up
    }

    /// Measures the round-trip times between a node that has just started and the running nodes.
    pub(super) fn report_round_trips(&mut self, node: u64) {
        for other in 1..=self.scenario.machines() {
            let Some(link) = self.physics.link(node, Some(other)) else { continue };
            if self.node(other).replica.is_some() {
                let round_trip = Micros(link.round_trip_us);
                self.queue_input(node, NodeInput::RoundTrip(NodeId(other), round_trip));
                self.queue_input(other, NodeInput::RoundTrip(NodeId(node), round_trip));
            }
        }
    }
}
