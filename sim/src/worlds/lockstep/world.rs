//! The event loop, for any state machine.
//!
//! Owns simulated time, the machines and the links. Handles one event at a time, ordered by time and then by creation.
//! Every random decision follows from the scenario's seed and the decision's name. Clients and rules belong to a
//! [`SimulationTest`]. Next: `turn` for the loops of the nodes, `faults` for the events that break things.

use super::event::{Event, EventQueue};
use super::network::{ArrivalDelays, Links};
use super::node::{Node, NodeInput, address, node_index};
use crate::checkers::coverage::Coverage;
use crate::checkers::oracle::committed::CommitTracker;
use crate::checkers::oracle::digests::Digests;
use crate::checkers::oracle::{Rule, Violation};
use crate::checkers::outcome::{Outcome, RunStats, Verdict};
use crate::scenario::tape::Recorder;
use crate::scenario::{CLUSTER, Fault, GROUP, PerformanceModel, Scenario};
use crate::support::streams::Stream;
use crate::trace::{Party, Step, Trace, TraceEventKind, format};
use crate::worlds::injector::Runner;
use engine::api::{Response, Token};
use engine::ids::NodeId;
use engine::raft::{Membership, Message};
use engine::record::ChecksumSeed;
use engine::replica;
use engine::replica::driver::Output;
use engine::state_machine::StateMachine;
use engine::storage::disk::Job;
use xxhash_rust::xxh3::xxh3_64;

/// The interval between convergence checks, microseconds.
pub(super) const CHECK_EVERY_US: u64 = 50_000;

/// A run is aborted after this many events: a hundred times what the busiest generated scenario needs.
const EVENTS_PER_RUN_MAX: u64 = 10_000_000;

/// Tags for the kinds of events that are hashed into the trace, to compare runs for determinism.
pub(super) mod kind {
    pub(crate) const TRACE_KIND_PEER: u8 = 1;
    pub(crate) const TRACE_KIND_CALL: u8 = 2;
    pub(crate) const TAG_DISCONNECT: u8 = 3;
    pub(crate) const TAG_RESPONSE: u8 = 4;
    pub(crate) const TAG_TURN: u8 = 5;
    pub(crate) const TAG_DISK: u8 = 6;
    pub(crate) const WAKE_TAG: u8 = 7;
    pub(crate) const FAULT_TAG: u8 = 8;
    pub(crate) const TRACE_KIND_REPAIR: u8 = 9;
    pub(crate) const APPLIED_TAG: u8 = 10;
    pub(crate) const TAG_ROLE: u8 = 11;
    pub(crate) const OTHER_EVENT_TAG: u8 = 12;
    pub(crate) const TIME_MESSAGE: u8 = 13;
}

/// The result of a step that checks rules. The first violation ends the run.
pub(super) type CheckResult<T = ()> = Result<T, Violation>;

type ReplyOf<T> = <<T as SimulationTest>::Machine as StateMachine>::Reply;

/// What the simulator tests: a state machine with its clients and rules. `queues` tests the engine, `state_machine` a
/// user's state machine. Only a test of the engine needs the functions that have a default.
pub(super) trait SimulationTest: Sized {
    type Machine: StateMachine;
    /// The test's own events, such as message arrivals and client timers.
    type Event: Clone;

    const RUNNER: Runner;
    /// Whether a node's turn runs exactly at its deadline, rather than after the usual scheduling delay.
    const TURNS_AT_DEADLINE: bool;

    /// Starts a node's process if it does not run, and schedules a turn.
    fn start_node(world: &mut World<Self>, node: u64) -> CheckResult;
    /// Schedules the first wake-up of each client.
    fn start_clients(world: &mut World<Self>);
    /// Handles one of the test's own events.
    fn handle(world: &mut World<Self>, event: Self::Event) -> CheckResult;
    /// A node reports an event.
    fn on_event(world: &mut World<Self>, node: u64, event: &replica::Event) -> CheckResult;
    /// A node sends a message to another.
    fn send_message(world: &mut World<Self>, from: u64, to: u64, message: Message) -> CheckResult;
    /// A node answers a request.
    fn respond(
        world: &mut World<Self>,
        node: u64,
        token: Token,
        response: Response<ReplyOf<Self>>,
    ) -> CheckResult;
    /// Checks a node after a turn, unless the turn stopped it.
    fn check_node(world: &mut World<Self>, node: u64) -> CheckResult;
    /// Called when the fault phase ends: stops the workload and schedules the first [`Event::Check`].
    fn on_fault_phase_end(world: &mut World<Self>);
    /// Whether the run is over. Fails once the time to converge has passed.
    fn has_converged(world: &mut World<Self>) -> CheckResult<bool>;

    /// Injects a primitive fault that the `faults` module does not have.
    fn on_fault(_: &mut World<Self>, fault: Fault) -> CheckResult {
        unreachable!("the injector skips {fault:?}")
    }
    /// Called after all effects of a node's turn were performed.
    fn end_turn(_: &mut World<Self>, _node: u64) -> CheckResult {
        Ok(())
    }
    /// Checks a disk job as it is submitted.
    fn check_job(_: &World<Self>, _node: u64, _: &Job) -> CheckResult {
        Ok(())
    }
    /// The latency of a disk job, identified by node, incarnation and job number.
    fn job_latency_us(_: &World<Self>, _job: [u64; 3], usual_us: u64, _: &mut Stream) -> u64 {
        usual_us
    }
    /// A disk job is about to be performed.
    fn before_job(_: &mut World<Self>, _node: u64) {}
    /// Whether a requested power failure is carried out. If not, only the process is killed.
    fn loses_power(_: &mut World<Self>, _node: u64) -> bool {
        true
    }
    /// Called for each machine when the fault phase ends, before its process is started if it is down.
    fn before_restart(_: &mut World<Self>, _node: u64) {}
    /// Called after each event, even one that broke a rule.
    fn after_event(_: &mut World<Self>) {}
}

/// The whole simulation: machines, network, event queue, shared oracles and the test's own state.
pub(super) struct World<'s, T: SimulationTest> {
    pub(super) scenario: &'s Scenario,
    pub(super) physics: PerformanceModel,
    pub(super) now_us: u64,
    pub(super) events: EventQueue<Event<T::Event>>,
    pub(super) links: Links,
    pub(super) nodes: Vec<Node<T::Machine>>,
    pub(super) is_healed: bool,
    pub(super) committed: CommitTracker,
    pub(super) digests: Digests,
    pub(super) trace: Trace,
    pub(super) record_seed: ChecksumSeed,
    /// A buffer for the effects of a turn.
    pub(super) effects: Vec<Output<ReplyOf<T>>>,
    /// The test's own state, which the loop never looks at.
    pub(super) own: T,
}

impl<'s, T: SimulationTest> World<'s, T> {
    /// The simulation of a scenario at time 0, with nothing running yet.
    pub(super) fn new(scenario: &'s Scenario, own: T, trace: Trace, recorder: &Recorder) -> Self {
        let nodes = (1..=scenario.machines()).map(|id| {
            let mut node = Node::new(scenario, NodeId(id), recorder);
            node.tracer = trace.node_tracer();
            node
        });
        Self {
            scenario,
            physics: scenario.performance_model(),
            now_us: 0,
            events: EventQueue::default(),
            links: Links::new(scenario, recorder),
            nodes: nodes.collect(),
            is_healed: false,
            committed: CommitTracker::new(Membership::founding(
                scenario.founders(NodeId(1), address),
            )),
            digests: Digests::default(),
            trace,
            record_seed: ChecksumSeed::of(CLUSTER, GROUP),
            effects: Vec::new(),
            own,
        }
    }

    /// Runs to convergence, or to the first violation.
    pub(super) fn run(&mut self) -> CheckResult {
        let faults = self.scenario.faults.iter().enumerate();
        for (ordinal, fault) in faults.filter(|(_, timed)| !timed.fault.is_whole_run_setting()) {
            self.events.push(fault.at_ms * 1_000, Event::Fault(ordinal));
        }
        for timed in
            self.scenario.faults.iter().filter(|timed| timed.fault.is_performance_setting())
        {
            self.trace_step(Party::World, || TraceEventKind::Fault(format::fault(&timed.fault)));
        }
        self.events.push(self.scenario.healed_us(), Event::Repair);
        (1..=self.scenario.machines()).try_for_each(|node| T::start_node(self, node))?;
        T::start_clients(self);
        while self.trace.events() <= EVENTS_PER_RUN_MAX {
            let (at_us, event) = self.events.pop().expect("a repair or a check is always due");
            self.now_us = at_us;
            let has_converged = self.handle(event);
            T::after_event(self);
            if has_converged? {
                return Ok(());
            }
        }
        self.fail(Rule::Progress, format!("no end in sight after {EVENTS_PER_RUN_MAX} events"))
    }

    /// Handles one event, and returns whether the cluster has converged.
    fn handle(&mut self, event: Event<T::Event>) -> CheckResult<bool> {
        match event {
            Event::Own(event) => self.check(|it| T::handle(it, event))?,
            Event::Turn { node, life } => self.on_turn(node, life)?,
            Event::Deadline { node, life } => self.on_deadline(node, life)?,
            Event::DiskDone { node, life, job } => self.on_disk_done(node, life, job),
            Event::Digest { from, to, digest } => {
                self.queue_input(to, NodeInput::Digest(NodeId(from), digest))
            }
            Event::Fault(ordinal) => {
                let fault = self.scenario.faults[ordinal].fault.clone();
                // Two runs may differ only in a fault that no other event shows.
                let what = xxh3_64(fault.to_string().as_bytes());
                self.add_to_trace_hash(kind::FAULT_TAG, 0, [ordinal as u64, what]);
                self.on_fault(fault)?;
            }
            // Ignore the remaining steps of faults once the fault phase has ended.
            Event::FollowUp(_) if self.is_healed => {}
            Event::FollowUp(fault) => {
                self.add_to_trace_hash(kind::FAULT_TAG, 1, [0, 0]);
                self.on_fault(fault)?;
            }
            Event::Repair => {
                self.add_to_trace_hash(kind::TRACE_KIND_REPAIR, 0, [0, 0]);
                self.end_fault_phase()?;
            }
            Event::Check if T::has_converged(self)? => return Ok(true),
            Event::Check => self.events.push(self.now_us + CHECK_EVERY_US, Event::Check),
        }
        Ok(false)
    }

    /// How the run ended. Adds the event loop's statistics to the test's `counts`.
    pub(super) fn outcome(
        &self,
        result: CheckResult,
        counts: RunStats,
        coverage: Coverage,
    ) -> Outcome {
        let counts = RunStats {
            events: self.trace.events(),
            simulated_us: self.now_us,
            entries: self.committed.log().last_index().0,
            lives: self.nodes.iter().map(|node| node.life).sum(),
            ..counts
        };
        let verdict = result.map_or_else(Verdict::from, |()| Verdict::Ok);
        Outcome {
            seed: self.scenario.seed,
            verdict,
            trace_hash: self.trace.hash(),
            counts,
            coverage: coverage.with_reached_bounds(),
        }
    }

    pub(super) fn node(&mut self, node: u64) -> &mut Node<T::Machine> {
        &mut self.nodes[node_index(node)]
    }

    /// Schedules one of the test's own events, `span_us` from now.
    pub(super) fn schedule_after(&mut self, span_us: u64, event: T::Event) {
        self.events.push(self.now_us + span_us, Event::Own(event));
    }

    /// Schedules `event` once for each copy of a message that arrives.
    pub(super) fn deliver(&mut self, arrivals: ArrivalDelays, event: T::Event) {
        match arrivals {
            [None, None] => {}
            [Some(span_us), None] | [None, Some(span_us)] => self.schedule_after(span_us, event),
            [Some(first_us), Some(second_us)] => {
                self.schedule_after(first_us, event.clone());
                self.schedule_after(second_us, event);
            }
        }
    }

    /// Runs a step that checks rules. In a run for the specification, a violation is ignored and the run goes on.
    pub(super) fn check(&mut self, step: impl FnOnce(&mut Self) -> CheckResult) -> CheckResult {
        step(self).or_else(|it| if self.trace.is_for_specification() { Ok(()) } else { Err(it) })
    }

    /// Returns a violation of `rule` at the current time, which ends the run.
    pub(super) fn fail(&self, rule: Rule, explanation: String) -> CheckResult {
        Err(Violation::new(rule, self.now_us, explanation))
    }

    /// Adds an event to the trace's hash.
    pub(super) fn add_to_trace_hash(&mut self, kind: u8, who: u64, numbers: [u64; 2]) {
        self.trace.event(self.now_us, kind, who, numbers);
    }

    /// Adds a step to the readable trace, if that is enabled, without showing a Raft role.
    pub(super) fn trace_step(&mut self, who: Party, what: impl FnOnce() -> TraceEventKind) {
        if self.trace.is_read() {
            self.trace.tell(Step { at_us: self.now_us, who, role: ' ', what: what() });
        }
    }
}
