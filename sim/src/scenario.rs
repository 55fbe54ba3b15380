//! A scenario: the complete input of a simulation run, which can be stored as a readable file.
//!
//! Defines the description that every runner takes: topology, workload, network, disks, clocks, timed faults, and the
//! seed of whatever is left to chance. Never runs anything. A run has two phases: faults and workload until
//! [`Scenario::faults_ms`]; then everything is repaired, and within [`Scenario::healing_ms`] the cluster must have
//! converged.
//! Next: `compose` generates a scenario from a seed, `file` reads and writes one, and `lockstep` runs it.

pub(crate) mod applications;
mod bounds;
mod compose;
pub(crate) mod corruption;
mod cost;
pub(crate) mod cuts;
pub(crate) mod dense;
mod describe;
mod draw;
mod exclusions;
mod fault;
mod file;
mod gateway;
mod last_write;
mod lasting_faults;
pub(crate) mod leaps;
mod levels;
mod liveness;
mod mix;
mod network;
mod physics;
mod pinned;
mod plan;
mod point;
pub(crate) mod seed_ranges;
mod service;
pub(crate) mod stalls;
mod streams;
pub mod tape;
pub(crate) mod timekeeping;
mod topics;
mod volumes;
mod workload_kind;
mod world;

#[doc(hidden)]
pub use fault::{
    Fault, IoKind, IsolationTrigger, LeaderFault, LogTimeRemedy, TimedFault, follow_time_server,
};
pub use mix::Mix;
pub use network::{LatencyDistribution, Network, PoorLink};
#[cfg(any(test, feature = "sim"))]
pub(crate) use physics::Link;
pub use physics::PERFORMANCE_MODEL_SEEDS;
pub(crate) use physics::PerformanceModel;
pub use point::{BuggifyPoint, InjectionPoints};
pub use streams::TcpFaultSettings;
pub use workload_kind::WorkloadKind;
pub use world::World;

use crate::support::streams::MILLION;
use engine::ids::{ClusterId, GroupId, NodeId};
use engine::limits::{self, Limits};
use engine::raft::Membership;
use engine::time::Micros;
use serde::{Deserialize, Serialize};
use std::ops::RangeBounds;
use tape::Tape;

/// The complete input of a simulation run: cluster, workload, faults and random seed.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(from = "file::ScenarioFile", into = "file::ScenarioFile")]
pub struct Scenario {
    /// The seed of all random choices that the other fields do not fix. At most 2^63 - 1, the largest TOML integer.
    pub seed: u64,
    /// Number of initial cluster members, 1 to 7. Their node ids count from 1.
    pub nodes: u64,
    /// Machines that can be added as members later; their ids follow the initial members'. At most 14 machines in
    /// total.
    pub spares: u64,
    /// Length of the phase with faults and workload, simulated milliseconds.
    pub faults_ms: u64,
    /// Time allowed for the cluster to converge after all faults have ended, in milliseconds.
    pub healing_ms: u64,
    /// The engine settings, which all nodes share.
    pub engine: EngineSettings,
    /// The settings of the clients. What they do is chosen by [`workloads`](Self::workloads).
    pub workload: Workload,
    /// How often the simulated operator changes the membership or transfers leadership.
    pub admin: Admin,
    /// The network's latency and faults during the fault phase.
    pub network: Network,
    /// TCP faults in the fault phase, `[tcp]` in a file; only the madsim runner simulates them.
    pub streams: TcpFaultSettings,
    /// The disks in the fault phase.
    pub disk: DiskSettings,
    /// How the nodes' event loops are scheduled; `[event_loop]` in a file.
    pub turns: EventLoopScheduling,
    /// Whether a lockstep run also checks the guards of the specification, as every run of a search does. It then fails
    /// at the first wrong step, and so does not show what harm that does.
    pub guards: bool,
    /// The faults to inject, sorted by time.
    pub faults: Vec<TimedFault>,
    /// Scripted events that replace random ones; `[script]` in a file. The lockstep runner follows the whole script, the
    /// real-process runner only its client operations; the madsim runner rejects it.
    pub tape: Option<Tape>,
}

/// How the engines are set up; the same on every node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[allow(missing_docs, reason = "the fields are those of `engine::limits::Limits`, unit by unit")]
pub struct EngineSettings {
    /// Shortest election timeout, milliseconds.
    pub election_timeout_ms: u64,
    /// Heartbeat interval, milliseconds.
    pub heartbeat_interval_ms: u64,
    pub body_bytes_max: u32,
    pub batch_bytes_target: usize,
    pub inflight_entries_max: u64,
    pub inflight_bytes_max: usize,
    pub uncommitted_bytes_max: usize,
    pub log_cache_bytes_max: usize,
    pub sessions_max: usize,
    pub waiting_requests_max: usize,
    pub dedup_window_millis: u64,
    pub segment_bytes_max: u64,
    pub snapshot_log_bytes: u64,
    pub snapshot_chunk_bytes_max: usize,
    /// Priorities of the nodes in id order, repeated if the list is too short; all 0 if it is empty.
    pub priorities: Vec<u8>,
    /// Enables read leases with this bound on clock drift, in parts per million. Without it, leaders confirm reads with
    /// a quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease_drift_ppm: Option<u32>,
}

/// Settings of the simulated operator, who changes the membership and transfers leadership.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Admin {
    /// Mean pause between two requests, in milliseconds; 0 disables the operator.
    pub pause_ms: u64,
    /// The operator makes no request from this time until the faults end, and leaves a change as it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
}

impl Default for EngineSettings {
    fn default() -> Self {
        let limits = Limits::default();
        Self {
            election_timeout_ms: limits::ELECTION_TIMEOUT_DEFAULT.as_millis(),
            heartbeat_interval_ms: limits::HEARTBEAT_INTERVAL_DEFAULT.as_millis(),
            body_bytes_max: limits.body_bytes_max,
            batch_bytes_target: limits.batch_bytes_target,
            inflight_entries_max: limits.inflight_entries_max,
            inflight_bytes_max: limits.inflight_bytes_max,
            uncommitted_bytes_max: limits.uncommitted_bytes_max,
            log_cache_bytes_max: limits.log_cache_bytes_max,
            sessions_max: limits.sessions_max,
            waiting_requests_max: limits.waiting_requests_max,
            dedup_window_millis: limits.dedup_window_millis,
            segment_bytes_max: limits.segment_bytes_max,
            snapshot_log_bytes: limits.snapshot_log_bytes,
            snapshot_chunk_bytes_max: limits.snapshot_chunk_bytes_max,
            priorities: Vec::new(),
            lease_drift_ppm: None,
        }
    }
}

/// What clients do. Rates are per client; a client that has [`Workload::window`] commands
/// unanswered sends no new ones.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Workload {
    /// Number of clients, 0 to 1,000.
    pub clients: u64,
    /// Number of queues that the clients share, named `q0`, `q1`, ...
    pub queues: u64,
    /// Probability that an operation targets `q0` instead of a random queue, in parts per million.
    pub hot_queue_ppm: u32,
    /// Mean pause between two operations of a client, microseconds.
    pub pause_us: u64,
    /// Probability that a client takes a long pause before its next operation, even with open leases, in parts per
    /// million.
    pub rest_ppm: u32,
    /// Longest pause that `rest_ppm` causes, in milliseconds.
    pub rest_ms_max: u64,
    /// Maximum number of commands that a client has in flight, 1 to 4,096.
    pub window: usize,
    /// Most commands that a client batches into one request, 1 to 4,096.
    pub block_commands_max: usize,
    /// Most messages in one send command.
    pub send_messages_max: u64,
    /// Maximum size of a message body, in bytes; small bodies are far more frequent.
    pub body_bytes_max: u64,
    /// Most messages asked for in one receive or browse.
    pub receive_max: u64,
    /// Longest lease asked for, milliseconds.
    pub lease_ms_max: u64,
    /// Timeout after which a client retries a request, in milliseconds.
    pub request_timeout_ms: u64,
    /// Probability of sending a message with an id that was sent before, in parts per million.
    pub duplicate_id_ppm: u32,
    /// Probability that a session is closed and a new one opened, for each operation, in parts per million.
    pub session_churn_ppm: u32,
    /// Probability that a client's process dies and comes back in its old session, for each operation, in parts
    /// per million. The real client library does not persist its session, so it restarts with a new session.
    pub session_resume_ppm: u32,
    /// Probability that a read is a linearizable read on a random node, in parts per million.
    pub read_here_ppm: u32,
    /// Probability that a read is a stale read on a random node, in parts per million.
    pub read_stale_ppm: u32,
    /// Relative frequencies of the operations.
    pub mix: Mix,
}

impl Default for Workload {
    fn default() -> Self {
        Self {
            clients: 3,
            queues: 3,
            hot_queue_ppm: 0,
            pause_us: 20_000,
            rest_ppm: 0,
            rest_ms_max: 1_000,
            window: 32,
            block_commands_max: 8,
            send_messages_max: 3,
            body_bytes_max: 200,
            receive_max: 8,
            lease_ms_max: 2_000,
            request_timeout_ms: 1_000,
            duplicate_id_ppm: 50_000,
            session_churn_ppm: 0,
            session_resume_ppm: 0,
            read_here_ppm: 0,
            read_stale_ppm: 0,
            mix: Mix::default(),
        }
    }
}

/// The disks in the fault phase.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DiskSettings {
    /// Minimum latency of a disk job, in microseconds.
    pub latency_us_min: u64,
    /// Maximum latency of a disk job that does not stall, in microseconds.
    pub latency_us_max: u64,
    /// Probability that a disk job stalls, in parts per million.
    pub stall_ppm: u32,
    /// Longest stall, in microseconds.
    pub stall_us_max: u64,
    /// Whether a crash may tear a write. Otherwise each write is kept or dropped as a whole.
    pub torn_writes: bool,
    /// Whether syncs return without doing anything. No replicated system survives this on a majority; the setting
    /// exists to test that the oracles detect the data loss.
    pub lying_sync: bool,
}

impl Default for DiskSettings {
    fn default() -> Self {
        Self {
            latency_us_min: 50,
            latency_us_max: 500,
            stall_ppm: 0,
            stall_us_max: 200_000,
            torn_writes: true,
            lying_sync: false,
        }
    }
}

/// How the nodes' event loops are scheduled.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EventLoopScheduling {
    /// Maximum delay, in microseconds, between the arrival of an input and the event-loop iteration that handles it
    /// together with all other pending inputs.
    pub delay_us_max: u64,
    /// The enabled fault-injection points, which make rare code paths more likely.
    pub points: InjectionPoints,
}

impl Default for EventLoopScheduling {
    fn default() -> Self {
        Self { delay_us_max: 20, points: InjectionPoints::default() }
    }
}

/// Why a scenario cannot be run.
#[derive(Debug, thiserror::Error)]
pub enum ScenarioError {
    /// The file is not valid TOML or has the wrong fields.
    #[error("not a scenario: {0}")]
    Parse(#[from] toml::de::Error),
    /// A value is outside its range.
    #[error("{field} is {value}; it must be {range}")]
    Range {
        /// The field's name.
        field: &'static str,
        /// The rejected value.
        value: u64,
        /// The allowed range, in words.
        range: &'static str,
    },
    /// A lowered bound is unknown, or outside its range.
    #[error("{0}")]
    Bound(String),
}

/// The cluster that all simulated nodes belong to.
pub const CLUSTER: ClusterId = ClusterId(*b"simulated ph 001");
/// The id of the Raft group that all simulated nodes belong to.
pub const GROUP: GroupId = GroupId(0);

impl Scenario {
    /// A copy of the scenario that replays the event script `tape`, with the corresponding random events turned off.
    #[must_use]
    pub fn with_tape(&self, tape: Tape) -> Self {
        let mut scenario = Self { tape: Some(tape), admin: Admin::default(), ..self.clone() };
        scenario.network.loss_ppm = 0;
        scenario.network.duplicate_ppm = 0;
        scenario.network.straggler_ppm = 0;
        for link in &mut scenario.network.poor_links {
            *link = link.without_fates();
        }
        scenario.disk.stall_ppm = 0;
        scenario
    }

    /// Checks that the scenario can be run.
    ///
    /// # Errors
    /// A value is outside its range.
    pub fn check(&self) -> Result<(), ScenarioError> {
        let (workload, network, disk) = (&self.workload, &self.network, &self.disk);
        let (voters_max, members_max) = (limits::VOTERS_MAX as u64, limits::MEMBERS_MAX as u64);
        check_range("nodes", self.nodes, 1..=voters_max, "1 to 7")?;
        check_range("nodes and spares", self.machines(), 1..=members_max, "1 to 14 together")?;
        check_range("faults_ms", self.faults_ms, 1..=86_400_000, "1 to 86400000 (a day)")?;
        check_range("healing_ms", self.healing_ms, 1..=86_400_000, "1 to 86400000 (a day)")?;
        let timeouts = self.engine.heartbeat_interval_ms.saturating_add(1)..=86_400_000;
        let range = "above engine.heartbeat_interval_ms, and at most a day";
        check_range(
            "engine.election_timeout_ms",
            self.engine.election_timeout_ms,
            timeouts,
            range,
        )?;
        check_range("workload.clients", workload.clients, 0..=1_000, "0 to 1000")?;
        check_range("workload.queues", workload.queues, 1..=1_000, "1 to 1000")?;
        check_range("workload.window", workload.window as u64, 1..=4_096, "1 to 4096")?;
        let commands = workload.block_commands_max as u64;
        check_range("workload.block_commands_max", commands, 1..=4_096, "1 to 4096")?;
        let (bytes, limit) = (workload.body_bytes_max, u64::from(self.engine.body_bytes_max));
        check_range("workload.body_bytes_max", bytes, 0..=limit, "at most engine.body_bytes_max")?;
        let percent = workload.mix.operations_percent().into();
        check_range("workload.mix.operations_percent", percent, 0..=100, "0 to 100")?;
        check_range("network.loss_ppm", network.loss_ppm.into(), 0..=999_999, "0 to 999999")?;
        let (min, max) = (network.latency_us_min, network.latency_us_max);
        check_range("network.latency_us_max", max, min.., "at least network.latency_us_min")?;
        let (min, max) = (disk.latency_us_min, disk.latency_us_max);
        check_range("disk.latency_us_max", max, min.., "at least disk.latency_us_min")?;
        let ppm = 0..=u64::from(MILLION);
        check_range(
            "disk.stall_ppm",
            disk.stall_ppm.into(),
            ppm,
            "0 to 1000000 (parts of a million)",
        )?;

        let a_node = "a node of the scenario, 1 to `nodes` + `spares`";
        for node in self.faults.iter().flat_map(|timed| timed.fault.nodes()) {
            check_range("a node of a fault", node, 1..=self.machines(), a_node)?;
        }
        self.check_bounds()?;
        for (_, level, starts) in self.old_builds() {
            check_range(
                "faults.level",
                level.into(),
                u64::from(engine::agreement::LEVEL_SERVED_MIN)
                    ..=engine::agreement::LEVEL_MAX.into(),
                "a feature level at which this build serves",
            )?;
            check_range("faults.starts", starts, 1..=levels::EXPLICIT_STARTS_MAX, "1 to 100")?;
        }
        for operation in self.tape.iter().flat_map(|tape| &tape.operations) {
            let (client, clients) = (operation.client, 0..workload.clients);
            check_range("the client of an operation", client, clients, "below `workload.clients`")?;
            if let Some(node) = operation.place.node() {
                check_range("the node of a read", node, 1..=self.machines(), a_node)?;
            }
        }
        Ok(())
    }

    /// How many machines there are; their nodes are numbered from 1.
    #[must_use]
    pub const fn machines(&self) -> u64 {
        self.nodes + self.spares
    }

    /// The initial members that `node` is configured with, and their addresses; empty for a spare machine.
    #[must_use]
    pub fn founders(&self, node: NodeId, address: fn(u64) -> String) -> Vec<(NodeId, String)> {
        let count = if node.0 <= self.nodes { self.nodes } else { 0 };
        (1..=count).map(|founder| (NodeId(founder), address(founder))).collect()
    }

    /// The resource limits of every node's engine.
    #[must_use]
    pub fn limits(&self) -> Limits {
        let engine = &self.engine;
        Limits {
            body_bytes_max: engine.body_bytes_max,
            batch_bytes_target: engine.batch_bytes_target,
            inflight_entries_max: engine.inflight_entries_max,
            inflight_bytes_max: engine.inflight_bytes_max,
            uncommitted_bytes_max: engine.uncommitted_bytes_max,
            log_cache_bytes_max: engine.log_cache_bytes_max,
            sessions_max: engine.sessions_max,
            waiting_requests_max: engine.waiting_requests_max,
            dedup_window_millis: engine.dedup_window_millis,
            segment_bytes_max: engine.segment_bytes_max,
            // Tolerate so little garbage that runs with frequent snapshots also trigger segment compaction.
            slack_bytes: engine.snapshot_log_bytes / 2,
            snapshot_log_bytes: engine.snapshot_log_bytes,
            snapshot_chunk_bytes_max: engine.snapshot_chunk_bytes_max,
            ..Limits::default()
        }
    }

    /// The configuration of a node's engine for one incarnation of its process.
    #[must_use]
    pub fn engine_config(
        &self,
        node: NodeId,
        address: fn(u64) -> String,
        seed: u64,
    ) -> engine::engine::Config {
        let priorities = &self.engine.priorities;
        let ordinal = usize::try_from(node.0 - 1).expect("nodes are few");
        engine::engine::Config {
            cluster: CLUSTER,
            group: GROUP,
            node,
            founding: Membership::founding(self.founders(node, address)),
            priority: priorities.get(ordinal % priorities.len().max(1)).copied().unwrap_or(0),
            lease_drift_ppm: self.engine.lease_drift_ppm,
            election_timeout: Micros::from_millis(self.engine.election_timeout_ms),
            heartbeat_interval: Micros::from_millis(self.engine.heartbeat_interval_ms),
            limits: self.limits(),
            seed,
        }
    }

    /// When the fault phase ends, microseconds.
    #[must_use]
    pub const fn healed_us(&self) -> u64 {
        self.faults_ms * 1_000
    }

    /// When a fault ends that begins at `now_us` and is to last `for_ms`.
    pub(crate) fn fault_end_us(&self, now_us: u64, for_ms: u64) -> u64 {
        now_us.saturating_add(for_ms.saturating_mul(1_000)).min(self.healed_us())
    }

    /// When the cluster must have converged, microseconds.
    #[must_use]
    pub const fn end_us(&self) -> u64 {
        (self.faults_ms + self.healing_ms) * 1_000
    }
}

/// Checks the value of a field; `range` is `allowed` in words.
fn check_range(
    field: &'static str,
    value: u64,
    allowed: impl RangeBounds<u64>,
    range: &'static str,
) -> Result<(), ScenarioError> {
    allowed.contains(&value).then_some(()).ok_or(ScenarioError::Range { field, value, range })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drawn_scenario_survives_being_written_and_read() {
        for seed in 0..200 {
            let scenario = Scenario::from_seed(seed);
            for text in [scenario.to_text(), scenario.to_short_text()] {
                let read = Scenario::parse(&text).expect("what we write is a scenario");
                assert_eq!(read, scenario, "seed {seed}");
            }
        }
    }

    #[test]
    fn a_file_needs_no_more_than_the_essentials() {
        let text = "seed = 1\nnodes = 3\nfaults_ms = 1000\nhealing_ms = 5000\n\
                    [[faults]]\nat_ms = 10\nfault = \"crash\"\nnode = 2\n";
        let scenario = Scenario::parse(text).expect("a scenario");
        assert_eq!(scenario.workload, Workload::default());
        assert_eq!(scenario.faults, [TimedFault { at_ms: 10, fault: Fault::Crash { node: 2 } }]);
    }

    #[test]
    fn a_fault_of_a_node_that_is_not_there_is_refused() {
        let text = "seed = 1\nnodes = 3\nfaults_ms = 1000\nhealing_ms = 5000\n\
                    [[faults]]\nat_ms = 10\nfault = \"crash\"\nnode = 4\n";
        let error = Scenario::parse(text).expect_err("there is no node 4");
        assert!(error.to_string().contains("a node of a fault is 4"), "{error}");
    }
}
