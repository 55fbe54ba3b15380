//! A simulated machine: its disk and clocks, which persist across restarts of the node's process.
//!
//! Also holds the state of the disk and clock faults in force. The network is handled elsewhere.
//! Next: `disk` for the port to the disk, `process` for what runs on it.

use super::hosts::address;
use crate::checkers::oracle::excuses::AcceptedDownReason;
use crate::checkers::oracle::progress::NodeState;
use crate::hardware::disk::{CrashMode, SimDisk};
use crate::scenario::{CLUSTER, GROUP, Scenario};
use crate::support::streams::Stream;
use crate::support::wire::FifoLink;
use crate::worlds::damage_budget::ObservedLog;
use crate::worlds::lockstep::clock::Clock;
use crate::worlds::real_nodes::verdict::QueueContentReplies;
use crate::worlds::slow_io::SlowIo;
use engine::ids::{LogIndex, NodeId, Term};
use engine::storage::{Identity, Store};
use madsim_tokio::sync::oneshot;
use node::NodeConfig;
use std::sync::Arc;

/// Longest disk operation on a repaired disk, microseconds.
const HEALED_LATENCY_US_MAX: u64 = 500;

/// Whether a node's process runs, and if not, why.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum ProcessState {
    Running,
    /// Stopped, as by SIGSTOP.
    Paused,
    /// The machine lost power. Its tasks are paused until the restart, so that peers learn nothing.
    PowerLost,
    /// The process was killed.
    Killed,
    /// The process has shut down gracefully.
    Stopped,
    /// The process exited after an injected disk failure, with this error message.
    DiskFailed(String),
    /// The process refuses to run on its damaged disk.
    Refuses(AcceptedDownReason),
}

/// The last observed state of a node.
#[derive(Clone, Debug)]
pub(super) struct ObservedState {
    /// The node's log indices, known leader and state digest.
    pub(super) state: NodeState,
    /// The contents of the node's queues; empty until the fault phase is over and the node has applied its whole log.
    pub(super) contents: Arc<QueueContentReplies>,
}

/// The times of a graceful shutdown, in microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct GracefulShutdown {
    pub(super) asked_us: u64,
    /// When the process was restarted, if it was.
    pub(super) restarted_us: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) id: NodeId,
    /// The incarnation number: how many times the node's process has been started.
    pub(super) life: u64,
    /// When the process was last started, in microseconds.
    began_us: u64,
    /// Asks the process to shut down gracefully.
    stop: Option<oneshot::Sender<()>>,
    /// The graceful shutdowns requested so far.
    pub(super) stops: Vec<GracefulShutdown>,
    /// The machine's wall clock and monotonic clock.
    pub(super) clock: Clock,
    pub(super) disk: SimDisk,
    pub(super) process: ProcessState,
    /// The last observed state of the node since its process started.
    pub(super) seen: Option<ObservedState>,
    /// The last log entry known to be durable on the machine's disk, in any incarnation; the term is `None` if a
    /// snapshot covers the entry.
    pub(super) durable: (Option<Term>, LogIndex),
    pub(super) log: ObservedLog,
    /// The voters without which the node elects no leader, after a torn write.
    pub(super) awaited_voters: Vec<NodeId>,
    /// Extra latency of each disk operation, in microseconds.
    pub(super) disk_slow_us: u64,
    pub(super) slow_io: SlowIo,
    /// The queue of disk reads, which share the disk's bandwidth.
    pub(super) reads: FifoLink,
    /// Accumulated processing time that is still to be simulated by pausing the process, in microseconds.
    pub(super) work_owed_us: u64,
    /// Whether the process is paused to simulate processing time.
    pub(super) is_working: bool,
    /// Whether the next write or sync fails.
    pub(super) fails_next_operation: bool,
    /// Whether a fault has ever made the machine's disk fail.
    pub(super) has_broken_disk: bool,
    /// For how many more writes a pending misdirected-write fault is attempted.
    pub(super) misdirects: u32,
    /// Whether a fault makes the disk acknowledge syncs without making anything durable.
    pub(super) is_lying: bool,
    /// Whether the machine's disk was ever damaged.
    pub(super) is_struck: bool,
    /// The highest index that was ever durable. Damage explains only the loss of entries up to it.
    pub(super) durable_index_max: LogIndex,
    /// The error message of the disk failure that last made the process exit.
    pub(super) last_failure: Option<String>,
    pub(super) identity: Identity,
    pub(super) stream: Stream,
    pace: Stream,
}

impl Machine {
    /// A machine with a freshly made data directory; its process does not run yet.
    pub(super) fn new(scenario: &Scenario, id: NodeId) -> Self {
        let mut stream = Stream::of(scenario.seed, "node", id.0);
        let mut disk = SimDisk::new();
        let identity = Identity {
            address: address(id.0),
            ..Identity::founder(CLUSTER, GROUP, id, scenario.founders(id, address))
        };
        Store::format(&mut disk, &identity).expect("an empty disk without faults");
        disk.set_sync_lying(scenario.disk.lying_sync);
        let skew_us = i64::try_from(stream.skewed(0, 100_000)).expect("0.1 s fits");
        let skew_us = if stream.one_in(2) { skew_us } else { -skew_us };
        Self {
            id,
            life: 0,
            began_us: 0,
            stop: None,
            stops: Vec::new(),
            clock: Clock::new(0, skew_us)
                .with_random_hardware(scenario.seed, id.0)
                .with_scenario_error_bound(scenario),
            disk,
            process: ProcessState::Killed,
            seen: None,
            durable: (None, LogIndex::ZERO),
            log: ObservedLog::default(),
            awaited_voters: Vec::new(),
            disk_slow_us: 0,
            slow_io: SlowIo::default(),
            reads: FifoLink::default(),
            work_owed_us: 0,
            is_working: false,
            fails_next_operation: false,
            has_broken_disk: scenario.disk.lying_sync,
            misdirects: 0,
            is_lying: false,
            is_struck: false,
            durable_index_max: LogIndex::ZERO,
            last_failure: None,
            identity,
            stream,
            pace: Stream::of(scenario.seed, "pace", id.0),
        }
    }

    /// Starts a new incarnation of the process, and returns its configuration and seed.
    pub(super) fn start_incarnation(
        &mut self,
        scenario: &Scenario,
        now_us: u64,
    ) -> (NodeConfig, u64) {
        self.life += 1;
        self.began_us = now_us;
        if let Some(stop) = self.stops.last_mut() {
            stop.restarted_us.get_or_insert(now_us);
        }
        self.process = ProcessState::Running;
        self.seen = None;
        self.fails_next_operation = false;
        (self.work_owed_us, self.is_working) = (0, false);
        let seed = self.stream.next_u64();
        let engine = scenario.engine_config(self.id, address, seed);
        let mut config = NodeConfig::new(self.identity.clone());
        config.election_timeout = engine.election_timeout;
        config.heartbeat_interval = engine.heartbeat_interval;
        config.priority = engine.priority;
        config.lease_drift_ppm = engine.lease_drift_ppm;
        config.limits = engine.limits;
        (config, seed)
    }

    /// A future that completes when the current process is asked to stop.
    pub(super) fn shutdown(&mut self) -> impl Future<Output = ()> + use<> {
        let (stop, asked) = oneshot::channel();
        self.stop = Some(stop);
        async {
            if asked.await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// Asks the process to shut down gracefully, unless it is dead or was asked before.
    pub(super) fn ask_to_stop(&mut self, now_us: u64) {
        if self.is_alive() && self.stop.take().is_some_and(|stop| stop.send(()).is_ok()) {
            self.stops.push(GracefulShutdown { asked_us: now_us, restarted_us: None });
        }
    }

    /// The current incarnation number; `None` if the process has restarted since `since_us`.
    pub(super) fn incarnation_if_started_by(&self, since_us: u64) -> Option<u64> {
        (self.began_us <= since_us).then_some(self.life)
    }

    /// Records the end of the process.
    pub(super) fn end_incarnation(&mut self, why: ProcessState) {
        self.process = why;
        self.seen = None;
    }

    /// Simulates a power failure: writes that no sync covered may be lost, kept or torn.
    pub(super) fn lose_power(&mut self, is_torn: bool) {
        let is_random = is_torn && !self.stream.one_in(4);
        let mode = if is_random { CrashMode::Random } else { CrashMode::LoseAll };
        self.disk.crash(mode, self.stream.rng());
    }

    /// Ends the machine's disk and clock faults. Damaged bytes stay damaged.
    pub(super) fn repair(&mut self, now_us: u64) {
        self.disk.set_room(None);
        self.disk.mend();
        self.fails_next_operation = false;
        self.disk_slow_us = 0;
        self.misdirects = 0;
        if self.is_lying {
            self.set_ignores_syncs(false);
        }
        self.clock.repair(now_us);
        self.clock.set_rate(now_us, 0);
    }

    /// Whether the process is running or paused.
    pub(super) fn is_alive(&self) -> bool {
        matches!(self.process, ProcessState::Running | ProcessState::Paused)
    }

    /// Whether the process was asked to stop, and has not ended yet.
    pub(super) fn is_stopping(&self) -> bool {
        self.is_alive() && self.stops.last().is_some_and(|stop| stop.restarted_us.is_none())
    }

    /// Whether the node refuses to run on its damaged disk.
    pub(super) fn refuses_damaged_disk(&self) -> bool {
        matches!(self.process, ProcessState::Refuses(_))
    }

    /// Whether the disk may hold the entry, judged only by its last durable entry: if that has a later term, the entry
    /// at `index` may differ. Always true for a disk that was ever damaged, which may have dropped acknowledged
    /// entries.
    pub(super) fn may_have_entry(&self, index: LogIndex, term: Term) -> bool {
        let (last, durable) = self.durable;
        self.is_struck && index <= self.durable_index_max
            || durable >= index && last.is_none_or(|last| last >= term)
    }

    /// How long the next disk operation takes, microseconds.
    pub(super) fn disk_latency_us(&mut self, scenario: &Scenario, is_healed: bool) -> u64 {
        let disk = &scenario.disk;
        let latency_us = self.pace.between(disk.latency_us_min, disk.latency_us_max);
        if is_healed {
            return latency_us.min(HEALED_LATENCY_US_MAX);
        }
        let is_stalled = self.pace.chance(disk.stall_ppm);
        let stall_us = if is_stalled { self.pace.between(0, disk.stall_us_max) } else { 0 };
        latency_us + stall_us + self.disk_slow_us
    }

    /// The node's state, for the progress oracle.
    pub(super) fn state(&self) -> NodeState {
        match (&self.process, &self.seen) {
            (ProcessState::Refuses(excuse), _) => NodeState::Excused(*excuse),
            _ if self.is_stopping() => NodeState::Down { reason: "stopping".to_owned() },
            (ProcessState::Running, Some(seen)) => seen.state.clone(),
            (process, _) => NodeState::Down { reason: format!("{process:?}") },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gets_every_setting_that_the_scenario_has_for_its_engine() {
        for seed in 0..50 {
            let scenario = Scenario::from_seed(seed);
            for node in (1..=scenario.machines()).map(NodeId) {
                let (config, seed) = Machine::new(&scenario, node).start_incarnation(&scenario, 0);
                assert_eq!(config.engine(seed), scenario.engine_config(node, address, seed));
            }
        }
    }
}
