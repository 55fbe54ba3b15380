//! The nodes' loops: schedules their turns and performs their effects.
//!
//! Owns turns, deadlines and disk jobs. The oracles check a node's messages before they are sent.
//! Next: `node` for the machine, `world` for delivery.

use super::event::{Event, Payload};
use super::node::{ADMIN, Standstill};
use super::world::World;
use crate::oracle::excuses::Excuse;
use crate::oracle::{Rule, Violation, levels};
use crate::scenario::GROUP;
use crate::scenario::Moment;
use crate::scenario::tape::{Address, Kind, Stall};
use crate::streams::Stream;
use bytes::BytesMut;
use engine::agreement::LEVEL_MAX;
use engine::api::{Response, Token};
use engine::ids::NodeId;
use engine::queue::Reply;
use engine::raft::{AppendOutcome, Body, Message};
use engine::record::Record;
use engine::replica::Effect;
use engine::storage::disk::{DiskOp, Job};
use engine::timekeeping::{PACKET_BYTES, TimeEffect};
use engine::wire::peer;

/// A node counts as spinning after this many consecutive turns without input or effect. Writing a snapshot in small
/// slices takes a few thousand.
const SPIN_TURNS_MAX: u32 = 10_000;
/// Enough bytes for most peer messages, excluding their records.
const HEAD_BYTES: usize = 128;
/// Longest disk job on a repaired disk, microseconds.
const HEALED_DISK_LATENCY_US_MAX: u64 = 500;

impl World<'_> {
    /// Schedules a turn of a node, unless one is already scheduled.
    pub(super) fn schedule_turn(&mut self, node: u64) {
        let delay_us_max = if self.is_healed { 0 } else { self.scenario.turns.delay_us_max };
        let now_us = self.now_us;
        let machine = self.node(node);
        let life = machine.life;
        if let Some(at_us) = machine.schedule_turn(now_us, delay_us_max) {
            self.events.push(at_us, Event::Turn { node, life });
        }
    }

    /// Schedules the next deadline of a node's replica.
    pub(super) fn schedule_deadline(&mut self, node: u64) {
        let now_us = self.now_us;
        let machine = self.node(node);
        let life = machine.life;
        if let Some(at_us) = machine.schedule_deadline(now_us) {
            self.events.push(at_us, Event::Deadline { node, life });
        }
    }

    pub(super) fn on_deadline(&mut self, node: u64, life: u64) -> Result<(), Violation> {
        let now_us = self.now_us;
        let machine = self.node(node);
        if machine.life != life || machine.deadline_us != Some(now_us) {
            return Ok(());
        }
        machine.deadline_us = None;
        if !machine.is_running() || machine.has_turn {
            return Ok(());
        }
        if machine.busy_until_us > now_us {
            self.schedule_turn(node);
            return Ok(());
        }
        let now = machine.clock.now(now_us).monotonic;
        let deadline = machine.replica.as_ref().and_then(|replica| replica.next_deadline());
        if deadline.is_some_and(|deadline| deadline <= now) {
            return self.turn(node);
        }
        self.schedule_deadline(node);
        Ok(())
    }

    pub(super) fn on_turn(&mut self, node: u64, life: u64) -> Result<(), Violation> {
        let machine = self.node(node);
        // A paused node skips the turn; resuming schedules another.
        if machine.life != life || !std::mem::take(&mut machine.has_turn) || !machine.is_running() {
            return Ok(());
        }
        self.turn(node)
    }

    fn turn(&mut self, node: u64) -> Result<(), Violation> {
        let now_us = self.now_us;
        self.trace_turn(node);
        let mut effects = std::mem::take(&mut self.effects);
        let machine = self.node(node);
        machine.turn(now_us, &mut effects);
        if !effects.is_empty() {
            machine.idle_turns = 0;
        } else if machine.idle_turns > SPIN_TURNS_MAX {
            let explanation = format!("node {node} turns without end and does nothing");
            return Err(Violation::new(Rule::Progress, now_us, explanation));
        }
        let mut fatal = None;
        // A turn is one instant: handle its applied entries before its responses.
        for effect in &effects {
            if let Effect::Event(event) = effect {
                self.on_event(node, event, &mut fatal)?;
            }
        }
        for effect in effects.drain(..) {
            match effect {
                // A member that was added but has no machine.
                Effect::Send { to, .. } if to.0 > self.scenario.machines() => {}
                Effect::Send { to, message } => self.send_message(node, to.0, message)?,
                Effect::Disk(job) => self.submit(node, job)?,
                Effect::Respond { token, response } => self.respond(node, token, response)?,
                Effect::Event(_) => {}
            }
        }
        self.effects = effects;
        self.send_time_messages(node);
        if let Some(reason) = fatal {
            return self.on_fatal(node, reason);
        }
        self.watch(node)?;
        if self.node(node).wants_turn() {
            self.schedule_turn(node);
        }
        self.schedule_deadline(node);
        Ok(())
    }

    /// Sends a node's messages to peers and servers about the time.
    fn send_time_messages(&mut self, node: u64) {
        let life = self.node(node).life;
        let Some(replica) = &mut self.node(node).replica else { return };
        for effect in replica.take_time_effects() {
            let (to, message) = match effect {
                TimeEffect::Send { to, message } => (to, message),
                TimeEffect::AskServer { server, packet } => {
                    self.ask_server((node, life), server, &packet);
                    continue;
                }
                _ => continue,
            };
            if to.0 > self.scenario.machines() {
                continue;
            }
            if let Some(span_us) = self.links.time_arrival(self.now_us, node, to.0) {
                let arrival = Event::Time { from: node, to: to.0, message };
                self.events.push(self.now_us + span_us, arrival);
            }
        }
    }

    fn ask_server(&mut self, to: (u64, u64), server: usize, question: &[u8; PACKET_BYTES]) {
        let Some([there_us, back_us]) = self.links.server_ways(to.0, server) else { return };
        let answer = self.time_servers.answer(server, question, self.now_us + there_us);
        if let Some(packet) = answer.map(Box::new) {
            self.events.push(self.now_us + back_us, Event::ServerTime { to, server, packet });
        }
    }

    /// The process stops itself, which is allowed only after an injected disk fault.
    fn on_fatal(&mut self, node: u64, reason: String) -> Result<(), Violation> {
        let now_us = self.now_us;
        let is_healed = self.is_healed;
        let machine = self.node(node);
        if !machine.has_broken_disk() {
            let explanation = format!("node {node} stopped, and its disk is sound: {reason}");
            return Err(Violation::new(Rule::Recovery, now_us, explanation));
        }
        if is_healed && machine.is_struck {
            // Restart once on the damaged disk; a second stop for the same reason is excused.
            let stopped_before = machine.standstill == Standstill::DiskFailed(reason.clone());
            let why = match stopped_before {
                true => Standstill::Refuses(Excuse::StopsAgain),
                false => Standstill::DiskFailed(reason),
            };
            machine.stop(why, false, false);
            return if stopped_before { Ok(()) } else { self.start_node(node) };
        }
        machine.stop(Standstill::DiskFailed(reason), false, false);
        if self.is_healed { self.start_node(node) } else { Ok(()) }
    }

    fn send_message(&mut self, from: u64, to: u64, message: Message) -> Result<(), Violation> {
        self.check_message(from, to, &message)?;
        let payload = if self.scenario.network.encode {
            let mut bytes = BytesMut::with_capacity(HEAD_BYTES);
            peer::write_message(&mut bytes, GROUP, &message);
            Payload::PeerBytes(Kind::of(&message.body), bytes.freeze())
        } else {
            Payload::Peer(message)
        };
        self.send(Address::Node(from), Address::Node(to), payload);
        Ok(())
    }

    /// Shows an outgoing message to the oracles.
    fn check_message(&mut self, from: u64, to: u64, message: &Message) -> Result<(), Violation> {
        let (now_us, sender, term) = (self.now_us, NodeId(from), message.term);
        match &message.body {
            Body::Append { records, .. } | Body::Records { records, .. } => {
                if let Body::Append { round, .. } = message.body
                    && self.scenario.engine.lease_drift_ppm.is_some()
                {
                    self.read_leases.began(now_us, term, round);
                }
                for record in records {
                    self.committed.saw_record(now_us, record)?;
                }
                Ok(())
            }
            Body::VoteRequest { is_transfer, .. } => {
                self.read_leases.stands(sender, term, *is_transfer);
                self.votes.voted(now_us, sender, term, sender)
            }
            Body::VoteResponse { granted: true } => {
                self.read_leases.voted(now_us, sender, term, NodeId(to))?;
                self.votes.voted(now_us, sender, term, NodeId(to))
            }
            Body::AppendResponse {
                round,
                standing,
                outcome: AppendOutcome::Matched { match_index },
            } => {
                self.read_leases.promised(sender, term, *round, standing.promise_ms);
                self.check_vouched(from, term, *match_index)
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
                self.spring_ambush(from, Moment::SnapshotSent);
                self.snapshots.saw(now_us, sender, meta, &self.committed)
            }
            Body::TimeoutNow => {
                self.spring_ambush(from, Moment::TransferBegun);
                Ok(())
            }
        }
    }

    fn submit(&mut self, node: u64, job: Job) -> Result<(), Violation> {
        let (now_us, id) = (self.now_us, job.id);
        self.check_levels(node, &job)?;
        let machine = &mut self.nodes[usize::try_from(node - 1).expect("nodes are few")];
        let tell = |index, term| machine.writes(now_us, index, term);
        self.committed.saw_job(now_us, self.record_seed, &job, tell)?;
        let life = self.node(node).life;
        let latency_us = self.disk_latency_us([node, life, id.0]);
        let machine = self.node(node);
        let at_us = machine.submit(now_us, latency_us, job);
        self.events.push(at_us, Event::DiskDone { node, life, job: id });
        Ok(())
    }

    /// Checks that an older build stores no record above its level.
    fn check_levels(&self, node: u64, job: &Job) -> Result<(), Violation> {
        let machine = &self.nodes[usize::try_from(node - 1).expect("nodes are few")];
        let spoken = self.scenario.level(machine.id, machine.life);
        if spoken == LEVEL_MAX {
            return Ok(());
        }
        let parts = job.ops.iter().filter_map(|op| match op {
            DiskOp::Write { parts, .. } => Some(parts),
            _ => None,
        });
        let records = parts.flatten().filter_map(|part| {
            Record::peek_entry(part)?;
            Record::take(self.record_seed, &mut part.clone()).ok()
        });
        for record in records {
            levels::check_stored(self.now_us, (machine.id, spoken), &record)?;
        }
        Ok(())
    }

    /// The latency of a disk job, identified by node, life and job number.
    fn disk_latency_us(&self, job: [u64; 3]) -> u64 {
        let (seed, disk) = (self.scenario.seed, &self.scenario.disk);
        let mut stream = Stream::decision(seed, "disk job", job);
        let latency_us = stream.between(disk.latency_us_min, disk.latency_us_max);
        if self.is_healed {
            return latency_us.min(HEALED_DISK_LATENCY_US_MAX);
        }
        let by_us = match &self.stalls {
            Some(stalls) => stalls.get(&job).copied().unwrap_or(0),
            None if stream.chance(disk.stall_ppm) => stream.between(0, disk.stall_us_max),
            None => 0,
        };
        if by_us > 0 {
            self.recorder.note(|tape| tape.stalls.push(Stall { job, by_us }));
        }
        latency_us + by_us
    }

    /// Checks a response against the model, if it answers a read.
    fn judge_read(
        &mut self,
        client: u64,
        number: u64,
        response: &Response<Reply>,
    ) -> Result<(), Violation> {
        let (Response::Answer { at, reply, .. } | Response::Stale { at, reply, .. }) = response
        else {
            return Ok(());
        };
        let client = usize::try_from(client).ok().and_then(|client| self.clients.get(client));
        // The client has forgotten this request, so nobody sees the answer.
        let Some(read) = client.and_then(|client| client.read(number)) else { return Ok(()) };
        self.judge.read(self.now_us, &self.history, read, (*at, reply))
    }

    fn respond(
        &mut self,
        node: u64,
        token: Token,
        response: Response<Reply>,
    ) -> Result<(), Violation> {
        let now_us = self.now_us;
        if let Response::Applied { index, .. }
        | Response::Answer { at: index, .. }
        | Response::Stale { at: index, .. } = &response
            && *index > self.committed.log().last_index()
        {
            let explanation =
                format!("node {node} answers from entry {index} before it applies it");
            return Err(Violation::new(Rule::NothingLost, now_us, explanation));
        }
        if let Response::Changed { index, .. } = &response {
            self.check_change_is_committed(node, *index)?;
        }
        let machine = self.node(node);
        machine.wake_ups.answered(now_us, NodeId(node), token, &response)?;
        let life = machine.life;
        if let Some((client, number)) = machine.resolve(now_us, token)? {
            self.judge_read(client, number, &response)?;
            let payload = Payload::Response(number, life, response);
            let to = if client == ADMIN { Address::Operator } else { Address::Client(client) };
            self.send(Address::Node(node), to, payload);
        }
        Ok(())
    }
}
