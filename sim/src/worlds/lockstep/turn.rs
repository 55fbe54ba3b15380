//! Runs the nodes' event loops: schedules each iteration (turn) and performs its effects.
//!
//! Owns turns, deadlines and disk jobs. Events, messages and responses are passed to the test (`SimulationTest`). Next:
//! `node` for the machine.

use super::event::Event;
use super::node::{DownReason, NodeInput, node_index};
use super::world::{CheckResult, SimulationTest, World, kind};
use crate::checkers::oracle::Rule;
use crate::checkers::oracle::excuses::AcceptedDownReason;
use crate::scenario::tape::Address;
use crate::scenario::{CLUSTER, Fault, GROUP};
use crate::support::streams::Stream;
use crate::trace::{Party, format};
use engine::replica::Replica;
use engine::replica::driver::{Output, Packet};
use engine::storage::disk::{Job, JobId};
use engine::storage::format::Owner;
use engine::wire::peer::PeerMessage;

/// How long the digest of a state takes to reach another node, in microseconds.
const DIGEST_LATENCY_US: u64 = 1_000;

impl<T: SimulationTest> World<'_, T> {
    /// Queues an input for a node's next turn.
    pub(super) fn queue_input(&mut self, node: u64, arrival: NodeInput) {
        self.node(node).queue_input(arrival);
        self.schedule_turn(node);
    }

    /// Schedules a turn of a node, unless one is already scheduled.
    pub(super) fn schedule_turn(&mut self, node: u64) {
        let delay_us_max = if self.is_healed { 0 } else { self.scenario.turns.delay_us_max };
        let machine = &mut self.nodes[node_index(node)];
        if let Some(at_us) = machine.schedule_turn(self.now_us, delay_us_max) {
            self.events.push(at_us, Event::Turn { node, life: machine.life });
        }
    }

    /// Schedules the next deadline of a node's replica.
    pub(super) fn schedule_deadline(&mut self, node: u64) {
        let machine = &mut self.nodes[node_index(node)];
        if let Some(at_us) = machine.schedule_deadline(self.now_us) {
            self.events.push(at_us, Event::Deadline { node, life: machine.life });
        }
    }

    pub(super) fn on_deadline(&mut self, node: u64, life: u64) -> CheckResult {
        let now_us = self.now_us;
        let machine = self.node(node);
        if machine.life != life || machine.driver.deadline_us != Some(now_us) {
            return Ok(());
        }
        machine.driver.deadline_us = None;
        if !machine.is_running() || machine.driver.has_turn {
            return Ok(());
        }
        if machine.driver.next_turn_us_min() > now_us || !T::TURNS_AT_DEADLINE {
            self.schedule_turn(node);
            return Ok(());
        }
        let now = machine.clock.now(now_us).monotonic;
        let deadline = machine.replica.as_ref().and_then(|replica| replica.next_deadline());
        if deadline.is_some_and(|deadline| deadline <= now) {
            return self.run_turn(node);
        }
        self.schedule_deadline(node);
        Ok(())
    }

    pub(super) fn on_turn(&mut self, node: u64, life: u64) -> CheckResult {
        let machine = self.node(node);
        // A paused node skips the turn; resuming schedules another.
        if machine.life != life
            || !std::mem::take(&mut machine.driver.has_turn)
            || !machine.is_running()
        {
            return Ok(());
        }
        self.run_turn(node)
    }

    fn run_turn(&mut self, node: u64) -> CheckResult {
        let now_us = self.now_us;
        self.add_to_trace_hash(kind::TAG_TURN, node, [0, 0]);
        let mut effects = std::mem::take(&mut self.effects);
        let machine = self.node(node);
        machine.run_turn(now_us, &mut effects);
        if !effects.is_empty() {
            machine.driver.idle_turns = 0;
        }
        self.add_processing_time(node);

        // All effects of a turn are simultaneous, so the oracles may see its applied entries before its responses.
        for effect in &effects {
            if let Output::Event(event) = effect {
                self.check(|it| T::on_event(it, node, event))?;
            }
        }
        for effect in effects.drain(..) {
            match effect {
                // The receiver was added as a member but has no machine, so drop the message.
                Output::Send { to, .. } if to.0 > self.scenario.machines() => {}
                Output::Send { to, packet: Packet { message: PeerMessage::Raft(message), .. } } => {
                    T::send_message(self, node, to.0, message)?
                }
                Output::Disk(job) => self.submit(node, job)?,
                Output::Respond { token, response } => {
                    self.check(|it| T::respond(it, node, token, response))?
                }
                Output::Event(_) => {}
                _ => unreachable!("the simulator must perform every output of a replica"),
            }
        }
        self.effects = effects;
        self.check(|it| T::end_turn(it, node))?;
        self.check(|it| it.send_state_digest(node))?;
        // A failed replica stopped mid-step, so its state is not checked.
        if let Some(reason) =
            self.nodes[node_index(node)].replica.as_ref().and_then(Replica::failure)
        {
            return self.on_fatal(node, reason.to_owned());
        }
        self.check(|it| T::check_node(it, node))?;
        if self.node(node).wants_turn() {
            self.schedule_turn(node);
        }
        self.schedule_deadline(node);
        Ok(())
    }

    /// Sends a node's new digest to the others. No fault excuses a node that finds its own state to differ.
    fn send_state_digest(&mut self, from: u64) -> CheckResult {
        let Some(replica) = &mut self.node(from).replica else { return Ok(()) };
        if let Some(index) = replica.diverged_at() {
            return self.fail(
                Rule::EqualState,
                format!("node {from} finds its snapshot after entry {index} unlike the others'"),
            );
        }
        let Some(digest) = self.node(from).driver.digest.take() else { return Ok(()) };
        for to in (1..=self.scenario.machines()).filter(|to| *to != from) {
            if self.links.is_up(Address::Node(from), Address::Node(to)) {
                self.events
                    .push(self.now_us + DIGEST_LATENCY_US, Event::Digest { from, to, digest });
            }
        }
        Ok(())
    }

    /// Keeps a node busy for the simulated processing time of its last turn.
    fn add_processing_time(&mut self, node: u64) {
        let machine = &mut self.nodes[node_index(node)];
        let units = machine.replica.as_ref().map_or(0, |replica| replica.last_turn_work().units);
        let work_us = self.physics.work_us(units);
        machine.driver.works_until_us = self.now_us + work_us;
        if let Some(words) = format::describe_long_turn(units, work_us) {
            self.trace_step(Party::Node(node), || words);
        }
    }

    /// Handles a process that stops itself with a fatal error, which is allowed only after an injected disk fault.
    fn on_fatal(&mut self, node: u64, reason: String) -> CheckResult {
        let is_healed = self.is_healed;
        let machine = self.node(node);
        if !machine.drive.has_ever_failed() {
            let explanation = format!("node {node} stopped, and its disk is sound: {reason}");
            return self.fail(Rule::Recovery, explanation);
        }
        // After the fault phase, a node with a damaged disk is restarted once. If it fails again with the same error,
        // it is allowed to stay down.
        let why = DownReason::DiskFailed(reason);
        let is_excused = is_healed && machine.drive.is_struck && machine.standstill == why;
        machine.stop(
            if is_excused { DownReason::Refuses(AcceptedDownReason::StopsAgain) } else { why },
            false,
        );
        if is_healed && !is_excused { T::start_node(self, node) } else { Ok(()) }
    }

    fn submit(&mut self, node: u64, job: Job) -> CheckResult {
        let (now_us, life, id) = (self.now_us, self.node(node).life, job.id);
        let disk = &self.scenario.disk;
        let mut stream = Stream::decision(self.scenario.seed, "disk job", [node, life, id.0]);
        let usual_us = stream.between(disk.latency_us_min, disk.latency_us_max);
        self.check(|it| T::check_job(it, node, &job))?;
        let latency_us = T::job_latency_us(self, [node, life, id.0], usual_us, &mut stream);
        let machine = &mut self.nodes[node_index(node)];
        machine.seen.stalls.on_submitted(&job);
        if self.scenario.guards {
            machine.seen.flushes.on_submitted(&Owner::new(CLUSTER, GROUP, machine.id), &job);
        }
        let tell = |index, term| machine.note_record_write(now_us, index, term);
        let seen = self.committed.saw_job(now_us, self.record_seed, &job, tell);
        self.check(|_| seen)?;
        let machine = &mut self.nodes[node_index(node)];
        let latency_us = latency_us + machine.contention_delay_us(job.lane);
        let rate = self.physics.read_bytes_per_second;
        let latency_us = latency_us + machine.drive.read_latency_us(now_us, &job, rate);
        let at_us = machine.drive.submit(now_us, latency_us, job);
        self.events.push(at_us, Event::DiskDone { node, life, job: id });
        Ok(())
    }

    pub(super) fn on_disk_done(&mut self, node: u64, life: u64, job: JobId) {
        T::before_job(self, node);
        let machine = self.node(node);
        if machine.life != life {
            return;
        }
        if let Some(for_ms) = machine.drive.interrupt_job(job) {
            self.crash(node, true);
            self.schedule_follow_up(for_ms, Fault::Restart { node });
        } else if let Some(done) = machine.drive.perform(job) {
            self.add_to_trace_hash(kind::TAG_DISK, node, [job.0, u64::from(done.result.is_ok())]);
            self.queue_input(node, NodeInput::Disk(done));
        }
    }
}
