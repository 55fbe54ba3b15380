//! Packets: what nodes, clients and time servers send each other.
//!
//! Owns sending and arrival. The oracles check a node's messages before they are sent. Next: `actors` for the clients.

use super::actors::OPERATOR_CLIENT_ID;
use super::users::USERS_CLIENT_ID;
use super::{QueueTest, QueueTestEvent};
use crate::checkers::coverage::State;
use crate::checkers::oracle::{Rule, Violation};
use crate::scenario::tape::{Address, Kind, OperatorAction};
use crate::scenario::{GROUP, IsolationTrigger};
use crate::support::releases::repairs_logs;
use crate::worlds::lockstep::node::{ClientRequest, Node, NodeInput, node_index};
use crate::worlds::lockstep::world::{CheckResult, World, kind};
use bytes::{Bytes, BytesMut};
use engine::agreement::LEVEL_MIN;
use engine::api::Response;
use engine::ids::NodeId;
use engine::raft::{AppendOutcome, Body, ChangeRequest, Message};
use engine::timekeeping::{PACKET_BYTES, TimeEffect};
use engine::wire::{peer, take_frame};
use queues::Reply;

/// The initial capacity of an encoding buffer: enough for most peer messages, excluding their log records.
const ENCODE_BUFFER_BYTES: usize = 128;

/// How many recent peer messages are kept, so that the network can repeat them.
const RECENT_MESSAGES_MAX: usize = 32;

/// The contents of a packet.
#[derive(Clone, Debug)]
pub(super) enum Payload {
    /// A Raft message between nodes.
    Peer(Message),
    /// An encoded Raft message between nodes, with its kind.
    PeerBytes(Kind, Bytes),
    /// A client's request to a node, with the request's number.
    Call(u64, ClientRequest),
    /// A client closes its connection to a node.
    Disconnect,
    /// A node's response to a client, with the request's number and the node's incarnation number.
    Response(u64, u64, Response<Reply>),
}

impl Payload {
    /// The packet's kind, which is part of its identity on the replay tape.
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Peer(message) => Kind::of(&message.body),
            Self::PeerBytes(kind, _) => *kind,
            Self::Call(..) => Kind::Request,
            Self::Disconnect => Kind::Goodbye,
            Self::Response(..) => Kind::Answer,
        }
    }
}

impl World<'_, QueueTest> {
    pub(super) fn on_packet(
        &mut self,
        from: Address,
        to: Address,
        payload: Payload,
    ) -> CheckResult {
        if to != Address::Client(USERS_CLIENT_ID) {
            self.trace_received(from, to, &payload);
        }
        let [from, to] = [from, to].map(|address| match address {
            Address::Node(number) | Address::Client(number) => number,
            Address::Operator => OPERATOR_CLIENT_ID,
        });
        match payload {
            Payload::Peer(message) => self.on_message(NodeId(from), to, message)?,
            Payload::PeerBytes(_, bytes) => {
                self.on_message(NodeId(from), to, self.decode(bytes)?)?
            }
            Payload::Call(
                _,
                ClientRequest::Deed(OperatorAction::Change(ChangeRequest::Change(it))),
            ) if !self.permits_change(&it.steps) => {}
            Payload::Call(number, call) => {
                self.add_to_trace_hash(kind::TRACE_KIND_CALL, to, [from, number]);
                self.queue_input(to, NodeInput::Call(from, number, call));
            }
            Payload::Disconnect => {
                self.add_to_trace_hash(kind::TAG_DISCONNECT, to, [from, 0]);
                self.queue_input(to, NodeInput::Disconnected(from));
            }
            Payload::Response(number, life, response) => {
                self.on_response(to, number, from, life, response)?
            }
        }
        Ok(())
    }

    /// Sends a node's timekeeping messages to its peers and time servers.
    pub(super) fn send_time_messages(&mut self, node: u64) {
        for effect in std::mem::take(&mut self.node(node).driver.time_effects) {
            match effect {
                TimeEffect::Send { to: NodeId(to), message } if to <= self.scenario.machines() => {
                    let arrival = self.links.time_message_latency_us(self.now_us, node, to);
                    let ends = (Address::Node(node), Address::Node(to));
                    let arrivals = self.add_link_delay(ends, None, [arrival, None]);
                    self.deliver(arrivals, QueueTestEvent::Time { from: node, to, message });
                }
                TimeEffect::AskServer { server, packet } => {
                    self.poll_time_server(node, server, &packet)
                }
                _ => {}
            }
        }
    }

    /// These are lost, delayed and duplicated like the messages of the ordinary repair.
    pub(super) fn send_log_repairs(&mut self, from: u64) {
        for (NodeId(to), message) in std::mem::take(&mut self.node(from).driver.log_repairs) {
            if to > self.scenario.machines() {
                continue;
            }
            self.node(from).driver.idle_turns = 0;
            self.trace_text(from, format_args!("to node {to}: {message}"));
            let mut frame = BytesMut::new();
            peer::write_peer_message(&mut frame, GROUP, &peer::PeerMessage::LogRepair(message));
            let ends = (Address::Node(from), Address::Node(to));
            let kind = Kind::of(&Body::RecordsRequest { indices: Vec::new() });
            let arrivals = self.links.draw_arrival_delays(self.now_us, ends.0, ends.1, kind);
            let arrivals = self.add_link_delay(ends, None, arrivals);
            self.deliver(arrivals, QueueTestEvent::LogRepair { from, to, frame });
        }
    }

    pub(super) fn on_log_repair(&mut self, from: u64, to: u64, mut bytes: BytesMut) {
        self.add_to_trace_hash(kind::TRACE_KIND_PEER, from << 8 | to, [0, bytes.len() as u64]);
        let frame = take_frame(&mut bytes).ok().flatten().expect("a node has written it");
        let message = peer::read_peer_message(self.record_seed, GROUP, &frame);
        // A node that was rolled back meanwhile has new connections.
        if repairs_logs(self.node(to).level) && self.handshake(NodeId(from), to) {
            let message = message.expect("a node has written it");
            self.queue_input(to, NodeInput::LogRepair(NodeId(from), message));
        }
    }

    fn poll_time_server(&mut self, node: u64, server: usize, question: &[u8; PACKET_BYTES]) {
        let Some([there_us, back_us]) = self.links.server_latencies_us(node, server) else {
            return;
        };
        let answer = self.own.time_servers.answer(server, question, self.now_us + there_us);
        if let Some(packet) = answer {
            let life = self.node(node).life;
            self.schedule_after(back_us, QueueTestEvent::ServerTime { node, life, server, packet });
        }
    }

    pub(super) fn send_message(&mut self, from: u64, to: u64, message: Message) -> CheckResult {
        self.check(|it| it.check_message(from, to, &message))?;
        self.check(|it| it.note_sent(from, to, &message))?;
        let payload = if self.scenario.network.encode {
            let mut bytes = BytesMut::with_capacity(ENCODE_BUFFER_BYTES + tail_bytes(&message));
            peer::write_message(&mut bytes, GROUP, &message);
            Payload::PeerBytes(Kind::of(&message.body), bytes.freeze())
        } else {
            Payload::Peer(message)
        };
        self.send(Address::Node(from), Address::Node(to), payload);
        Ok(())
    }

    /// Runs the oracles' checks on an outgoing peer message.
    fn check_message(&mut self, from: u64, to: u64, message: &Message) -> CheckResult {
        let (now_us, sender, term) = (self.now_us, NodeId(from), message.term);
        match &message.body {
            Body::Append { records, .. } | Body::Records { records, .. } => {
                records.iter().try_for_each(|record| self.committed.saw_record(now_us, record))
            }
            Body::VoteRequest { .. } => self.own.votes.voted(now_us, sender, term, sender),
            Body::VoteResponse { granted: true } => {
                self.own.votes.voted(now_us, sender, term, NodeId(to))
            }
            Body::AppendResponse { outcome: AppendOutcome::Matched { match_index }, .. } => {
                self.check_match_is_durable(from, term, *match_index)
            }
            Body::AppendResponse { .. }
            | Body::PreVoteRequest { .. }
            | Body::PreVoteResponse { .. }
            | Body::VoteResponse { granted: false }
            | Body::SnapshotResponse { .. }
            | Body::ReadRequest { .. }
            | Body::ReadResponse { .. }
            | Body::Removed { .. }
            | Body::RecordsRequest { .. }
            | Body::OlderCopy { .. }
            | Body::Vouched { .. } => Ok(()),
            Body::Snapshot { meta, .. } => {
                self.isolate_leader_if_triggered(from, IsolationTrigger::SnapshotSent);
                self.own.snapshots.saw(now_us, sender, meta, &self.committed)
            }
            Body::TimeoutNow => {
                self.isolate_leader_if_triggered(from, IsolationTrigger::TransferBegun);
                Ok(())
            }
        }
    }

    fn on_message(&mut self, from: NodeId, node: u64, message: Message) -> CheckResult {
        self.add_to_trace_hash(kind::TRACE_KIND_PEER, from.0 << 8 | node, fingerprint(&message));
        self.record_state_coverage(from, node, &message);
        if self.handshake(from, node) {
            let receiver = (NodeId(node), self.node(node).life);
            self.own.timeliness.on_message_received(self.now_us, from, receiver, &message)?;
            if let (Some(rule), Body::Snapshot { meta, offset, .. }) =
                (&mut self.own.progress, &message.body)
            {
                rule.on_chunk(node, message.term, meta.last.index, *offset);
            }
            self.queue_input(node, NodeInput::Peer(from, message));
        }
        Ok(())
    }

    /// Simulates the connection handshake, which tells the receiver the sender's feature level. Returns false (no
    /// connection) if either node's build is too old for the cluster's agreed feature level, as known to either node.
    pub(super) fn handshake(&mut self, from: NodeId, node: u64) -> bool {
        let agreed =
            |machine: &Node| machine.latest_replica().map_or(LEVEL_MIN, |it| it.agreement().level);
        let spoken = self.node(from.0).level;
        let common = spoken.min(self.node(node).level);
        if common < agreed(self.node(from.0)).max(agreed(self.node(node))) {
            return false;
        }
        if let Some(replica) = &mut self.node(node).replica {
            replica.note_level(from, spoken);
        }
        true
    }

    /// Records, for coverage, the protocol state in which a message reaches a node.
    fn record_state_coverage(&mut self, from: NodeId, node: u64, message: &Message) {
        let (hears, speaks) = (&self.nodes[node_index(node)], &self.nodes[node_index(from.0)]);
        let (Some(receiver), Some(sender)) = (&hears.replica, speaks.latest_replica()) else {
            return;
        };
        let state = State::of(receiver.raft(), sender.raft(), message);
        // A disk that loses acknowledged data can cause otherwise impossible states.
        let may_have_forgotten = hears.drive.has_ever_failed() || speaks.drive.has_ever_failed();
        if !may_have_forgotten || state.is_impossible().is_none() {
            self.own.coverage.add(state);
        }
    }

    /// Sends duplicates of the most recent peer messages; those on cut links are lost.
    pub(super) fn resend_recent_messages(&mut self) {
        for (from, to, payload) in self.own.sent_lately.clone() {
            self.send(from, to, payload);
        }
    }

    pub(super) fn send(&mut self, from: Address, to: Address, payload: Payload) {
        if let (Address::Node(_), Address::Node(_)) = (from, to)
            && !self.own.ambush.0.is_empty()
        {
            if self.own.sent_lately.len() == RECENT_MESSAGES_MAX {
                self.own.sent_lately.pop_front();
            }
            self.own.sent_lately.push_back((from, to, payload.clone()));
        }
        if payload.kind() == Kind::Snapshot && self.now_us < self.scenario.healed_us() {
            let model = self.scenario.performance_model();
            engine::probes::Probe("a snapshot is sent under a performance model without links")
                .hit_if(model.is_enabled() && !model.has_links());
        }
        let arrivals = self.links.draw_arrival_delays(self.now_us, from, to, payload.kind());
        let arrivals = self.add_link_delay((from, to), Some(&payload), arrivals);
        self.trace_sent(from, to, &payload, arrivals);
        if let Some(connection) = self.connection(from, to) {
            self.deliver(arrivals, QueueTestEvent::Packet { from, to, connection, payload });
        }
    }

    pub(super) fn decode(&self, bytes: Bytes) -> CheckResult<Message> {
        let violation = |what: String| Violation::new(Rule::Integrity, self.now_us, what);
        let mut buffer = BytesMut::from(bytes);
        let frame = take_frame(&mut buffer)
            .map_err(|error| violation(format!("a frame of ours is bad: {error}")))?
            .ok_or_else(|| violation("a frame of ours is incomplete".to_owned()))?;
        peer::read_message(self.record_seed, GROUP, &frame)
            .map_err(|error| violation(format!("a message of ours is bad: {error}")))
    }
}

/// The size of the records or the snapshot chunk that a message carries.
fn tail_bytes(message: &Message) -> usize {
    match &message.body {
        Body::Append { records, .. } | Body::Records { records, .. } => {
            records.iter().map(|record| record.bytes().len()).sum()
        }
        Body::Snapshot { chunk, .. } => chunk.len(),
        _ => 0,
    }
}

/// Two numbers that distinguish a message from most others, for the trace's hash.
fn fingerprint(message: &Message) -> [u64; 2] {
    let term = message.term.0;
    match &message.body {
        Body::PreVoteRequest { last } => [term << 4, last.term.0 << 32 | last.index.0],
        Body::PreVoteResponse { granted } => [term << 4 | 1, u64::from(*granted)],
        Body::VoteRequest { last, is_transfer } => {
            [term << 4 | 2, last.term.0 << 32 | last.index.0 << 1 | u64::from(*is_transfer)]
        }
        Body::VoteResponse { granted } => [term << 4 | 3, u64::from(*granted)],
        Body::Append { previous, commit, round, records } => {
            let end = previous.index.0 + records.len() as u64;
            [term << 4 | 4, end << 40 ^ commit.0 << 20 ^ round]
        }
        Body::AppendResponse { round, standing: _, outcome } => match outcome {
            AppendOutcome::Matched { match_index } => [term << 4 | 5, match_index.0 << 24 ^ round],
            AppendOutcome::Rejected { previous_index, hint } => {
                [term << 4 | 6, previous_index.0 << 40 ^ hint.index.0 << 20 ^ round]
            }
            AppendOutcome::StaleTerm => [term << 4 | 14, *round],
            AppendOutcome::WantsSnapshot { at_least } => [term << 4 | 7, at_least.0 << 20 ^ round],
            AppendOutcome::Lost { previous_index, hint } => {
                [term << 4 | 15, previous_index.0 << 40 ^ hint.index.0 << 20 ^ round]
            }
        },
        Body::Snapshot { round, meta, offset, chunk } => {
            let end = offset + chunk.len() as u64;
            [term << 4 | 8, meta.last.index.0 << 40 ^ end << 20 ^ round]
        }
        Body::SnapshotResponse { round, standing: _, last, next_offset } => {
            [term << 4 | 9, last.index.0 << 40 ^ next_offset << 20 ^ round]
        }
        Body::TimeoutNow => [term << 4 | 10, 0],
        Body::ReadRequest { id } => [term << 4 | 11, *id],
        Body::ReadResponse { id, index } => [term << 4 | 12, id << 20 ^ index.0],
        Body::Removed { membership_index } => [term << 4 | 13, membership_index.0],
        Body::RecordsRequest { indices } => {
            let first = indices.first().map_or(0, |index| index.0);
            [term << 4 | 15, first << 20 ^ indices.len() as u64]
        }
        Body::Records { records, absent, applied } => {
            let counts = (records.len() as u64) << 10 | absent.len() as u64;
            [term << 4 | 15, 1 << 63 | applied.0 << 20 ^ counts]
        }
        Body::OlderCopy { matched } => [term << 4 | 15, 1 << 62 | matched.index.0],
        Body::Vouched { by } => {
            let indices = by.values().fold(0, |all: u64, last| all.rotate_left(8) ^ last.index.0);
            [term << 4 | 15, 3 << 62 | (indices >> 2)]
        }
    }
}
