//! The shared state of a run: the machines, the oracles' observations, and the clients' calls.
//!
//! One lock around all of it, never held across an await. Next: `machine` and `watcher`, which update it, `course`,
//! which checks it.

use super::calls::Call;
use super::cancellation::Cancellations;
use super::flow_control::SendWindows;
use super::hosts::address;
use super::machine::Machine;
use super::volume::Volumes;
use crate::checkers::oracle::beliefs::Beliefs;
use crate::checkers::oracle::committed::CommitTracker;
use crate::checkers::oracle::digests::Digests;
use crate::checkers::oracle::leaders::Leaders;
use crate::checkers::oracle::progress::{ClientState, obstacles};
use crate::checkers::oracle::quorums::Votes;
use crate::checkers::oracle::snapshots::Snapshots;
use crate::checkers::oracle::timeliness::TimelinessOracle;
use crate::checkers::oracle::true_time::TrueTime;
use crate::checkers::oracle::{Rule, Violation};
use crate::checkers::outcome::{Outcome, RunStats, Verdict};
use crate::history::ChangeAnswer;
use crate::scenario::{Fault, PerformanceModel, Scenario};
use crate::support::streams::Stream;
use crate::trace::{NodeEventKind, Party, Step, Trace, TraceEventKind};
use crate::worlds::damage_budget::CorruptionLedger;
use crate::worlds::lockstep::clock::EPOCH_US;
use crate::worlds::lockstep::time_servers::TimeServers;
use crate::worlds::real_nodes::{lock, node_index};
use client::{Client, Options};
use engine::agreement::{LEVEL_MAX, LEVEL_MIN};
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::Membership;
use madsim_tokio::time::Instant;
use node::security::Secret;
use std::cell::OnceCell;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// Tags for the kinds of events that are hashed into the trace, to compare runs for determinism.
pub(super) mod kind {
    pub(in crate::worlds::madsim) const START: u8 = 1;
    pub(in crate::worlds::madsim) const STOP: u8 = 2;
    pub(in crate::worlds::madsim) const TURN: u8 = 3;
    pub(in crate::worlds::madsim) const DISK: u8 = 4;
    pub(in crate::worlds::madsim) const FAULT: u8 = 5;
    pub(in crate::worlds::madsim) const REPAIR: u8 = 6;
    pub(in crate::worlds::madsim) const ROLE: u8 = 7;
    pub(in crate::worlds::madsim) const APPLIED: u8 = 8;
    pub(in crate::worlds::madsim) const OTHER: u8 = 9;
    pub(in crate::worlds::madsim) const CALL: u8 = 10;
    pub(in crate::worlds::madsim) const ANSWER: u8 = 11;
    pub(in crate::worlds::madsim) const STREAM: u8 = 12;
}

/// The shared state of a run: machines, oracles, recorded calls and the trace.
#[derive(Debug)]
pub(super) struct World {
    pub(super) scenario: Scenario,
    pub(super) physics: PerformanceModel,
    origin: Instant,
    pub(super) machines: Vec<Machine>,
    /// Those of each machine; empty unless the workload is `volumes`.
    pub(super) volumes: Vec<Volumes>,
    pub(super) is_healed: bool,
    /// The highest cluster level (protocol version) that any node knows the members to have agreed on.
    pub(super) agreed: u16,
    pub(super) committed: CommitTracker,
    /// When each committed entry was first applied anywhere, by index from 1, microseconds.
    pub(super) applied_us: Vec<u64>,
    pub(super) leaders: Leaders,
    /// The highest term with an observed leader, and that leader.
    pub(super) last_leader: Option<(Term, u64)>,
    /// The entry and the offset of the last command of a service that is in the trace.
    pub(super) last_traced_command: Option<(LogIndex, u32)>,
    pub(super) digests: Digests,
    pub(super) votes: Votes,
    pub(super) beliefs: Beliefs,
    pub(super) corruption: CorruptionLedger,
    pub(super) snapshots: Snapshots,
    pub(super) true_time: TrueTime,
    pub(super) timeliness: TimelinessOracle,
    /// The host whose timers resume nodes that are paused to simulate processing time.
    pub(super) work_timer: Option<madsim::task::NodeId>,
    pub(super) calls: Vec<Call>,
    pub(super) changes: Vec<ChangeAnswer>,
    pub(super) trace: Trace,
    pub(super) windows: SendWindows,
    /// The time servers, which all nodes query.
    pub(super) time_servers: TimeServers,
    /// The cluster's secret, if it is secured.
    pub(super) secret: Option<Secret>,
    /// Whether each node runs its gateway.
    pub(super) has_gateways: bool,
    /// The hosts of the nodes, if they run a service that embeds its node.
    pub(super) service_hosts: Vec<madsim::task::NodeId>,
    pub(super) cancellations: Cancellations,
    /// The faults and repairs injected so far, each with its time in microseconds.
    pub(super) injected: Vec<(u64, Fault)>,
    /// The first violation of a rule.
    pub(super) violation: Option<Violation>,
}

/// A cloneable handle on the run's shared state.
#[derive(Clone, Debug)]
pub(super) struct SharedWorld(Arc<Mutex<World>>);

thread_local! {
    /// Each run has a thread of its own.
    static OF_THREAD: OnceCell<Weak<Mutex<World>>> = const { OnceCell::new() };
}

/// After a panic, which skips [`SharedWorld::release`]: lets the reader of this thread's trace finish.
pub(super) fn close_trace() {
    if let Some(world) = OF_THREAD.with(|it| it.get()?.upgrade()) {
        world.lock().unwrap_or_else(PoisonError::into_inner).trace = Trace::hash_only();
    }
}

impl SharedWorld {
    /// The shared state of a scenario at time 0.
    pub(super) fn new(scenario: Scenario, trace: Trace) -> Self {
        let machines = (1..=scenario.machines()).map(|node| Machine::new(&scenario, NodeId(node)));
        let machines = machines.collect();
        let founders = scenario.founders(NodeId(1), address);
        let time_servers = TimeServers::of_scenario(&scenario).without_leap_second();
        let shared = Self(Arc::new(Mutex::new(World {
            physics: scenario.performance_model(),
            timeliness: TimelinessOracle::new(&scenario),
            work_timer: None,
            cancellations: Cancellations::of(&scenario),
            scenario,
            origin: Instant::now(),
            machines,
            volumes: Vec::new(),
            is_healed: false,
            agreed: LEVEL_MIN,
            committed: CommitTracker::new(Membership::founding(founders)),
            applied_us: Vec::new(),
            leaders: Leaders::default(),
            last_leader: None,
            last_traced_command: None,
            digests: Digests::default(),
            votes: Votes::default(),
            beliefs: Beliefs::default(),
            corruption: CorruptionLedger::default(),
            snapshots: Snapshots::default(),
            true_time: TrueTime::default(),
            calls: Vec::new(),
            changes: Vec::new(),
            trace,
            windows: SendWindows::default(),
            time_servers,
            secret: None,
            has_gateways: false,
            service_hosts: Vec::new(),
            injected: Vec::new(),
            violation: None,
        })));
        OF_THREAD.with(|it| _ = it.set(Arc::downgrade(&shared.0)));
        shared
    }

    /// Locks the shared state. Never keep the guard across an await.
    pub(super) fn lock(&self) -> MutexGuard<'_, World> {
        lock(&self.0)
    }

    /// Resets the state after a run, so that its memory is freed and the trace's reader can finish. This must be
    /// explicit, because sockets and tasks that madsim never frees keep the shared state alive.
    pub(super) fn release(&self) {
        let empty = Self::new(self.lock().scenario.clone(), Trace::hash_only());
        std::mem::swap(&mut *self.lock(), &mut *empty.lock());
    }

    /// The addresses of all nodes.
    pub(super) fn addresses(&self) -> Vec<String> {
        (1..=self.lock().scenario.machines()).map(address).collect()
    }

    /// One attempt to connect the real client library, as the administrator if the cluster is secured.
    pub(super) async fn connect(&self, options: Options) -> Option<Client> {
        let secret = self.lock().secret.clone();
        let Some(secret) = secret else {
            return Client::connect(&self.addresses(), options).await.ok();
        };
        let pass = secret.administrator(self.addresses()).expect("deriving keys needs no entropy");
        Client::connect_as(pass, options).await.ok()
    }
}

/// A process's access to its machine: clocks (in `process`), `disk`, and send windows (in `flow_control`).
#[derive(Clone, Debug)]
pub(super) struct MachineHandle {
    pub(super) shared: SharedWorld,
    pub(super) node: u64,
}

impl MachineHandle {
    /// Traces a fault on one of the node's connections.
    pub(super) fn trace_connection(&self, what: &str) {
        let mut world = self.shared.lock();
        world.hash_event(kind::STREAM, self.node, [what.len() as u64, 0]);
        world.trace_text(Party::Node(self.node), format_args!("a connection {what}"));
    }
}

/// Whether the scenario's connections are encrypted. Never with old builds, which cannot encrypt, or with simulated TCP
/// flow control, whose byte counts encryption would upset.
pub(super) fn is_secured(scenario: &Scenario) -> bool {
    let is_new = |node| (1..=3).all(|life| scenario.level(NodeId(node), life) == LEVEL_MAX);
    Stream::new(scenario.seed, "secured").one_in(4)
        && scenario.streams.window_bytes == 0
        && (1..=scenario.machines()).all(is_new)
}

/// Client options whose clock shows true time. The instant `origin` lies `origin_us` microseconds after the start of
/// the run.
pub(super) fn options_with_clock(origin: Instant, origin_us: u64) -> Options {
    let now_millis = move || (EPOCH_US + origin_us + origin.elapsed().as_micros() as u64) / 1_000;
    Options { now_millis: Arc::new(now_millis), ..Options::default() }
}

impl World {
    /// Simulated time, microseconds.
    pub(super) fn now_us(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_micros()).expect("runs are short")
    }

    /// The machine of a node.
    pub(super) fn machine(&mut self, node: u64) -> &mut Machine {
        &mut self.machines[node_index(node)]
    }

    /// Gives a stopped machine the detached volume at `place`, or else an empty one.
    pub(super) fn swap_volume(&mut self, node: u64, place: Option<usize>) {
        let (now_us, at) = (self.now_us(), node_index(node));
        let is_bootstrapped = Volumes::is_bootstrapped(&self.volumes);
        self.volumes[at].swap(place, &mut self.machines[at].disk, now_us, is_bootstrapped);
        let volume = self.volumes[at].attached.to_string();
        self.trace_text(Party::Node(node), format_args!("gets {volume}"));
    }

    /// The machines of the newest committed membership.
    pub(super) fn members(&self) -> impl Iterator<Item = &Machine> {
        let (_, membership) = self.committed.memberships().newest();
        self.machines.iter().filter(move |machine| membership.contains(machine.id))
    }

    /// Adds an event to the trace's hash, at the current time.
    pub(super) fn hash_event(&mut self, kind: u8, who: u64, numbers: [u64; 2]) {
        self.trace.event(self.now_us(), kind, who, numbers);
    }

    /// Traces a line of text, if the trace has a reader.
    pub(super) fn trace_text(&mut self, who: Party, what: std::fmt::Arguments<'_>) {
        self.trace_step(who, || TraceEventKind::Words(what.to_string()));
    }

    /// Traces a major event of a node, if the trace has a reader.
    pub(super) fn trace_node_event(&mut self, node: u64, sign: NodeEventKind, words: &str) {
        self.trace_step(Party::Node(node), || TraceEventKind::Turn(sign, words.to_owned()));
    }

    /// Traces a step at the current time, if the trace has a reader.
    pub(super) fn trace_step(&mut self, who: Party, what: impl FnOnce() -> TraceEventKind) {
        if self.trace.is_read() {
            self.trace.tell(Step { at_us: self.now_us(), who, role: ' ', what: what() });
        }
    }

    /// Reports that a rule is violated now.
    pub(super) fn report_violation(&mut self, rule: Rule, what: String) {
        self.record_if_violation(Err(Violation::new(rule, self.now_us(), what)));
    }

    /// Records `result` if it is the run's first violation.
    pub(super) fn record_if_violation(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.trace_text(Party::World, format_args!("{violation}"));
            self.violation.get_or_insert(violation);
        }
    }

    /// The reasons why the cluster has not converged, one string each; empty once it has.
    pub(super) fn convergence_blockers(
        &self,
        clients: &[ClientState],
        is_probe_served: bool,
    ) -> Vec<String> {
        let states = self.members().map(|machine| (machine.id, machine.state()));
        let mut found = obstacles(&states.collect::<Vec<_>>(), clients, is_probe_served);
        if !self.committed.memberships().is_settled() {
            found.push("the membership is joint".to_owned());
        }
        found
    }

    /// How the run ended.
    pub(super) fn outcome(&self, result: Result<(), Violation>) -> Outcome {
        Outcome {
            seed: self.scenario.seed,
            verdict: result.map_or_else(Verdict::from, |()| Verdict::Ok),
            trace_hash: self.trace.hash(),
            counts: RunStats {
                events: self.trace.events(),
                simulated_us: self.now_us(),
                operations: self.calls.len() as u64,
                answered: self.calls.iter().filter(|call| call.is_answered()).count() as u64,
                entries: self.committed.log().last_index().0,
                leaders: self.leaders.count() as u64,
                changes: self.changes.len() as u64,
                installs: self.committed.installs(),
                lives: self.machines.iter().map(|machine| machine.life).sum(),
                damaged: self.machines.iter().filter(|machine| machine.is_struck).count() as u64,
                excused: self
                    .machines
                    .iter()
                    .filter(|machine| machine.refuses_damaged_disk())
                    .count() as u64,
                ..RunStats::default()
            },
            coverage: self
                .timeliness
                .coverage()
                .clone()
                .with_clocks(&self.true_time.clocks)
                .with_reached_bounds(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_clusters_are_secured() {
        let secured = (0..800).filter(|seed| is_secured(&Scenario::from_seed(*seed))).count();
        assert!((40..160).contains(&secured), "{secured}");
    }
}
