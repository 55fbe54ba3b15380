//! What the HTTP clients of a run share: the history, which nodes are ready, and the phase of the run.

use super::super::world::{SharedWorld, World};
use super::history::{FaultSummary, GracefulShutdown, History, Limits, NEVER_US, SECOND_US};
use crate::checkers::oracle::Violation;
use crate::scenario::{DiskSettings, Fault, Network};
use crate::support::streams::Stream;
use crate::worlds::real_nodes::lock;
use crate::worlds::real_nodes::pause::pause_us;
use client::Pass;
use engine::record::EntryKind;
use engine::timekeeping::TimeChange;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

/// How often a client checks whether the run has reached the phase it waits for, in microseconds.
const POLL_INTERVAL_US: u64 = 50_000;
/// The network round trips allowed for one call, and again for each concurrent change of settings. The gateway may
/// connect, open a session, and read a queue's settings or a topic's filters.
const CALL_ROUND_TRIPS_MAX: u64 = 8;
/// Upper bound on the size of a request and its response together, in bytes.
const CALL_BYTES_MAX: u64 = 8_000;
/// How long after its start a node waits for its time servers.
const TIME_SERVER_WAIT_US: u64 = 1_500_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Phase {
    /// The queues are being created.
    SettingUp,
    Working,
    /// Everything is repaired, and clients finish their last calls.
    Finishing,
    Drained,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) history: History,
    pub(super) phase: Phase,
    /// The number of calls started so far.
    pub(super) calls: usize,
    pub(super) setting_changes_us: BTreeMap<usize, Range<u64>>,
    /// The nodes whose latest health check succeeded.
    pub(super) ready: Vec<u64>,
    pub(super) has_greedy_caller: bool,
    /// The violation that the test with many concurrent receivers (`crowd`) found; its requests are not in the history.
    pub(super) crowd_violation: Option<Violation>,
}

#[derive(Clone, Debug)]
pub(super) struct Context {
    pub(super) shared: SharedWorld,
    pub(super) seed: u64,
    pub(super) machines: u64,
    pub(super) limits: Limits,
    /// Extra time allowed for an answer because of slow links, disks or processing, in microseconds.
    pub(super) slowness_us: u64,
    /// The administrator's credentials, if the cluster is secured.
    pub(super) pass: Option<Arc<Pass>>,
    state: Arc<Mutex<State>>,
}

impl Context {
    pub(super) fn new(shared: &SharedWorld) -> Self {
        let addresses = shared.addresses();
        let world = shared.lock();
        let (seed, machines) = (world.scenario.seed, world.scenario.machines());
        let stream = &mut Stream::new(seed, "queue limits");
        let limits = Limits {
            receives_max: stream.pick(&[1, 1, 2, 3]),
            age_us: stream.pick(&[2, 3]) * SECOND_US,
        };
        let pass = world.secret.as_ref().map(|secret| {
            Arc::new(secret.administrator(addresses).expect("deriving keys needs no entropy"))
        });
        let state = State {
            history: History { limits, calls: Vec::new(), probes: Vec::new() },
            phase: Phase::SettingUp,
            calls: 0,
            setting_changes_us: BTreeMap::new(),
            ready: Vec::new(),
            has_greedy_caller: false,
            crowd_violation: None,
        };
        let state = Arc::new(Mutex::new(state));
        let links = [world.physics.peers, world.physics.clients].into_iter().flatten();
        let slowness_us = links
            .map(|it| CALL_ROUND_TRIPS_MAX * it.round_trip_us + it.transfer_time_us(CALL_BYTES_MAX))
            .sum();
        Self { shared: shared.clone(), seed, machines, limits, slowness_us, pass, state }
    }

    /// Locks the clients' shared state. Never keep the guard across an await.
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(super) fn now_us(&self) -> u64 {
        self.shared.lock().now_us()
    }

    pub(super) fn phase(&self) -> Phase {
        self.lock().phase
    }

    /// Advances the run to `phase`, unless it is already in a later one.
    pub(super) fn enter(&self, phase: Phase) {
        let mut state = self.lock();
        state.phase = state.phase.max(phase);
    }

    pub(super) async fn wait_for_phase(&self, phase: Phase) {
        while self.phase() < phase {
            pause_us(POLL_INTERVAL_US).await;
        }
    }

    /// A summary of the faults injected so far, which decides which guarantees are checked.
    pub(super) fn fault_summary(&self) -> FaultSummary {
        let has_greedy_caller = self.lock().has_greedy_caller;
        let setting_changes_us = self.lock().setting_changes_us.clone();
        let world = self.shared.lock();
        let stops = world.machines.iter().flat_map(|machine| {
            machine.stops.iter().map(|stop| GracefulShutdown {
                node: machine.id.0,
                asked_us: stop.asked_us,
                restarted_us: stop.restarted_us.unwrap_or(NEVER_US),
            })
        });
        let entries = world.committed.log().entries().iter().zip(&world.applied_us);
        let mut has_served = false;
        let outages = entries.filter(|(entry, _)| {
            // A step before a leader's first commands belongs to the outage that its election ended.
            let is_late_step =
                has_served && matches!(entry.time_change(), Some(TimeChange::Step { .. }));
            engine::probes::Probe("a leader sets its log time after it has served clients")
                .hit_if(is_late_step);
            let is_outage = is_late_step || entry.kind == EntryKind::Noop;
            has_served = !is_outage && (has_served || entry.kind == EntryKind::Commands);
            is_outage
        });
        FaultSummary {
            nodes: world.scenario.nodes,
            calm_until_us: first_disallowed_fault_us(&world, |fault| {
                matches!(fault, Fault::Stop { .. } | Fault::Restart { .. })
            }),
            steady_until_us: first_disallowed_fault_us(&world, |fault| {
                matches!(fault, Fault::Mute { .. } | Fault::Deafen { .. } | Fault::OneWay { .. })
            })
            .min(world.scenario.healed_us()),
            slowness_us: self.slowness_us,
            setting_changes_us,
            time_known_us: if world.time_servers.are_all_healthy() {
                0
            } else {
                TIME_SERVER_WAIT_US
            },
            are_clocks_sound: !world.injected.iter().any(|(_, fault)| fault.is_clock_fault())
                && !world.time_servers.can_mislead(),
            outages_us: outages.map(|(_, at_us)| *at_us).collect(),
            has_greedy_caller,
            stops: stops.collect(),
        }
    }
}

/// The time of the first fault that is not `allowed`; 0 if the scenario has network, disk or membership faults.
fn first_disallowed_fault_us(world: &World, allowed: impl Fn(&Fault) -> bool) -> u64 {
    let scenario = &world.scenario;
    let is_sound = scenario.network == Network::default()
        && scenario.disk == DiskSettings::default()
        && !scenario.streams.are_rough()
        && scenario.admin.pause_ms == 0
        && scenario.spares == 0;
    let first = world.injected.iter().find(|(_, fault)| !allowed(fault));
    if is_sound { first.map_or(NEVER_US, |(at_us, _)| *at_us) } else { 0 }
}
