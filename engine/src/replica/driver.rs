//! The interface between a replica and its driver: one method, with one enum for each direction.
//!
//! ```text
//! handle(Start)
//! loop {
//!     wait for an input, or until next_deadline()
//!     handle(SteadyClock), then every input that waits, then Turn
//!     perform the outputs
//! }
//! ```

pub use super::packet::Packet;

use super::{Effects, Event, Replica};
use crate::access::Who;
use crate::agreement::{LEVEL_IDEMPOTENT_CALLS, LEVEL_LOG_REPAIR, LEVEL_MAX};
use crate::api::{Ask, AskError, Request, Response, Token};
use crate::engine::ResponseBudget;
use crate::ids::NodeId;
use crate::raft::{LogPosition, Message};
use crate::state_machine::StateMachine;
use crate::storage::disk::{Job, JobDone};
use crate::time::{Micros, Now};
use crate::timekeeping::{PACKET_BYTES, TimeEffect};
use crate::wire::peer::PeerMessage;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

/// How often a member tells the leader how much memory it has.
const MEMORY_REPORT_INTERVAL: Micros = Micros::from_millis(150);

/// What a driver knows when it starts a replica.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Setup {
    /// The highest feature level to agree to; by default the newest.
    pub level_max: u16,
    /// As a leader, raises the feature level no further than this, so that an older build can still open the log.
    pub level_hold: Option<u16>,
    /// Whether the members compare their states, which they do by default.
    pub compares_states: bool,
    /// See [`Replica::set_adaptive_timeout`].
    pub is_timeout_adaptive: Option<bool>,
    /// The memory that this member may use, from which the limit on the state is derived.
    pub memory_bytes: Option<u64>,
    /// The polling interval of each time server.
    pub time_servers: Vec<Micros>,
    /// See [`Replica::remember_vouched`].
    pub log_positions: BTreeMap<NodeId, LogPosition>,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            level_max: LEVEL_MAX,
            level_hold: None,
            compares_states: true,
            is_timeout_adaptive: None,
            memory_bytes: None,
            time_servers: Vec::new(),
            log_positions: BTreeMap::new(),
        }
    }
}

/// All that a driver can tell a replica. Those after [`Turn`](Self::Turn) are optional.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[allow(missing_docs, reason = "each variant explains its fields")]
pub enum Input {
    /// The first input.
    Start(Box<Setup>),
    /// A packet has come from another member.
    Packet { from: NodeId, packet: Packet },
    /// A client's request, answered under its `token`. `who` is the caller in a secured cluster.
    Request { token: Token, who: Option<Who>, request: Request },
    /// A disk job has completed.
    Disk(JobDone),
    /// Ends a batch of inputs. Also due at [`Replica::next_deadline`].
    Turn,
    /// An administrative request, which the driver has authorised.
    Ask { token: Token, ask: Box<Ask> },
    /// The client no longer needs the response. The request may still take effect.
    Cancel { token: Token },
    /// Lets a [`Request::ProposeWhenReady`] time out now, if it still waits.
    EndWait { token: Token },
    /// Begins a batch of inputs; see [`Replica::note_steady`].
    SteadyClock(Micros),
    /// The time server with this index in [`Setup::time_servers`] has answered.
    TimeResponse { server: usize, datagram: Vec<u8> },
    /// Something has happened on the connection with a member.
    Link { peer: NodeId, event: LinkEvent },
    /// See [`Replica::note_places`].
    Addresses(Vec<(NodeId, String)>),
    #[doc(hidden)]
    ResponseBudget(ResponseBudget),
}

/// What a driver with connections can observe.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum LinkEvent {
    /// See [`Replica::note_disconnected`].
    Disconnected,
    /// See [`Replica::note_round_trip`].
    RoundTrip(Micros),
    /// See [`Replica::note_long_message_progress`].
    Progress,
    /// From a handshake. An encoded [`Packet`] carries this and the next itself.
    #[doc(hidden)]
    Level(u16),
    #[doc(hidden)]
    MachineVersion(Option<u8>),
    /// The process that has reported a level has stopped.
    #[doc(hidden)]
    UnknownLevel,
}

/// All that a replica asks of its driver. Each is safe to perform at once; only disk jobs must keep their order. A
/// driver may ignore the variants that it does not know.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
#[allow(missing_docs, reason = "each variant explains its fields")]
pub enum Output<R> {
    /// Perform this job, and report its result with [`Input::Disk`].
    Disk(Job),
    /// Send a packet to a member.
    Send { to: NodeId, packet: Packet },
    /// Send a packet to all other members.
    Broadcast(Packet),
    /// Send a response to a client.
    Respond { token: Token, response: Response<R> },
    /// An [`Input::Ask`] is refused, and gets no other response.
    Refuse { token: Token, error: AskError },
    /// Send an NTP request to a time server.
    TimeRequest { server: usize, datagram: [u8; PACKET_BYTES] },
    /// A notification. Only [`Event::Fatal`] requires action.
    Event(Event),
}

/// What `handle` keeps between calls.
#[derive(Default, Debug)]
pub(super) struct State {
    memory_bytes: Option<u64>,
    report_memory_at: Micros,
}

impl<S: StateMachine> Replica<S> {
    /// Handles one input, and adds what the driver has to do to `outputs`. Never panics on external input.
    pub fn handle(&mut self, now: Now, input: Input, outputs: &mut Vec<Output<S::Reply>>) {
        match input {
            Input::Start(setup) => self.on_start(*setup),
            Input::Packet { from, packet } => self.on_packet(now, from, packet, outputs),
            Input::Request { token, who: None, request } => {
                self.on_request(now, token, request, outputs)
            }
            Input::Request { token, who: Some(who), request } => {
                self.request_of(now, who, (token, request), outputs)
            }
            Input::Disk(done) => self.on_disk(now, done, outputs),
            Input::Turn => {
                self.end_turn(now, outputs);
                self.add_periodic_outputs(now, outputs);
            }
            Input::Ask { token, ask } => {
                outputs.extend(
                    self.ask(now, token, &ask).err().map(|error| Output::Refuse { token, error }),
                );
            }
            Input::Cancel { token } => self.on_cancel(now, token, outputs),
            Input::EndWait { token } => self.on_end_of_wait(now, token, outputs),
            Input::SteadyClock(steady) => self.note_steady(now, steady),
            Input::TimeResponse { server, datagram } => self.on_time_server(now, server, &datagram),
            Input::Link { peer, event } => match event {
                LinkEvent::Disconnected => self.note_disconnected(now, peer),
                LinkEvent::RoundTrip(span) => self.note_round_trip(now, peer, span),
                LinkEvent::Progress => self.note_long_message_progress(now, peer),
                LinkEvent::Level(level) => self.note_level(peer, level),
                LinkEvent::UnknownLevel => self.engine.forget_level(peer),
                LinkEvent::MachineVersion(version) => self.note_machine_version(peer, version),
            },
            Input::Addresses(addresses) => self.note_places(addresses),
            Input::ResponseBudget(budget) => self.set_response_budget(budget),
        }
    }

    #[inline]
    pub(super) fn raft_output(&self, to: NodeId, message: Message) -> Output<S::Reply> {
        Output::Send { to, packet: self.packet(PeerMessage::Raft(message)) }
    }

    fn packet(&self, message: PeerMessage) -> Packet {
        Packet { build: Some(self.build()), message }
    }

    fn on_start(&mut self, setup: Setup) {
        let node = self.raft().node();
        self.remember_vouched(setup.log_positions);
        self.note_level(node, setup.level_max);
        self.engine.hold_level(setup.level_hold);
        self.log_repair.is_enabled = setup.level_max >= LEVEL_LOG_REPAIR;
        self.set_time_servers(setup.time_servers);
        if setup.compares_states {
            self.enable_state_checks();
        }
        setup.is_timeout_adaptive.into_iter().for_each(|it| self.set_adaptive_timeout(it));
        setup.memory_bytes.into_iter().for_each(|bytes| self.note_memory(node, bytes));
        self.driven.memory_bytes = setup.memory_bytes;
    }

    fn on_packet(&mut self, now: Now, from: NodeId, packet: Packet, outputs: &mut Effects<S>) {
        if let Some((level, version)) = packet.build {
            self.note_level(from, level);
            self.note_machine_version(from, Some(version));
        }
        match packet.message {
            PeerMessage::Raft(message) => self.on_message(now, from, message, outputs),
            PeerMessage::Time(message) => self.on_time_message(now, from, &message),
            PeerMessage::Memory(bytes) => self.note_memory(from, bytes),
            PeerMessage::Digest(digest) => self.on_state_digest(from, digest, outputs),
            PeerMessage::LogRepair(message) => self.on_log_repair(now, from, message, outputs),
            // Only drivers exchange it.
            PeerMessage::Evidence(_) => {}
        }
    }

    fn add_periodic_outputs(&mut self, now: Now, outputs: &mut Vec<Output<S::Reply>>) {
        // A digest that shows this member to have diverged must leave before the fatal event stops the driver.
        if let Some(digest) = self.take_state_digest() {
            outputs.insert(0, Output::Broadcast(self.packet(PeerMessage::Digest(digest))));
        }
        for (to, message) in core::mem::take(&mut self.log_repair.outbox) {
            outputs.push(Output::Send { to, packet: self.packet(PeerMessage::LogRepair(message)) });
        }
        for effect in self.take_time_effects() {
            outputs.push(match effect {
                TimeEffect::Send { to, message } => {
                    Output::Send { to, packet: self.packet(PeerMessage::Time(message)) }
                }
                TimeEffect::AskServer { server, packet } => {
                    Output::TimeRequest { server, datagram: packet }
                }
            });
        }
        if let Some((bytes, to)) = self.driven.memory_bytes.zip(self.raft().leader())
            && to != self.raft().node()
            && now.monotonic >= self.driven.report_memory_at
            && self.agreement().level >= LEVEL_IDEMPOTENT_CALLS
        {
            self.driven.report_memory_at = now.monotonic + MEMORY_REPORT_INTERVAL;
            outputs.push(Output::Send { to, packet: self.packet(PeerMessage::Memory(bytes)) });
        }
    }
}
