//! The performance model ("physics") of a run: the bandwidth and latency of its links, the read rate of its disks, and
//! processing time.
//!
//! These are not faults. They are described by the [conditions](Fault::is_condition) among a scenario's faults, and
//! still apply after the fault phase. Next: `draw` for the seeds that use a performance model, `crate::wire` for
//! queueing on a link or disk, `oracle::timeliness` for the rules.

mod draw;

pub use draw::PERFORMANCE_MODEL_SEEDS;
pub(super) use draw::has_performance_model;

use super::{
    DiskSettings, EngineSettings, Fault, LatencyDistribution, LeaderFault, Scenario,
    TcpFaultSettings,
};
use crate::history::CommittedLog;
use engine::record::EntryKind;

/// This many entries without a command show that a timer recurs.
const RECURRING_TICKS_MIN: usize = 50;
/// The longest latency of the network, disks and event loops that does not count as a fault, in microseconds.
const HEALTHY_LATENCY_US_MAX: u64 = 1_000;

/// The latency and bandwidth of one direction of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Link {
    pub(crate) round_trip_us: u64,
    /// Bandwidth in bytes per second; 0 for no limit.
    pub(crate) bytes_per_second: u64,
}

impl Link {
    pub(crate) const fn one_way_latency_us(self) -> u64 {
        self.round_trip_us / 2
    }

    /// The time to transmit `bytes` over this link, in microseconds.
    pub(crate) fn transfer_time_us(self, bytes: u64) -> u64 {
        crate::support::wire::transfer_time_us(bytes, self.bytes_per_second)
    }
}

/// A scenario's link speeds, disk read rate and processing time. By default all are unlimited or instant.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct PerformanceModel {
    pub(crate) peers: Option<Link>,
    /// If set, `peers` applies only to this node's links; otherwise to the links of all nodes.
    remote: Option<u64>,
    pub(crate) clients: Option<Link>,
    /// Bandwidth in bytes per second; 0 for no limit.
    pub(crate) read_bytes_per_second: u64,
    work_unit_ns: u64,
}

impl PerformanceModel {
    pub(crate) fn is_enabled(&self) -> bool {
        *self != Self::default()
    }

    pub(crate) const fn has_links(&self) -> bool {
        self.peers.is_some() || self.clients.is_some()
    }

    /// The link between `node` and the node `other`, or between `node` and a client if `other` is `None`.
    pub(crate) fn link(&self, node: u64, other: Option<u64>) -> Option<Link> {
        let Some(other) = other else { return self.clients };
        let is_remote = self.remote.is_none_or(|remote| remote == node || remote == other);
        self.peers.filter(|_| is_remote && node != other)
    }

    /// Recurring timers of queues can keep an entry in flight for ever on a far link, and nodes are compared only at
    /// rest. So a run that has long committed nothing else loses the latency between its nodes for its last seconds.
    pub(crate) fn let_timers_settle(&mut self, remaining_us: u64, log: &CommittedLog) {
        let idle = log.entries().iter().rev().take_while(|it| it.kind != EntryKind::Commands);
        if let Some(link) = &mut self.peers
            && remaining_us < 5_000_000
            && idle.count() >= RECURRING_TICKS_MIN
        {
            engine::probes::Probe("recurring timers keep a far link busy until the end of a run")
                .hit_if(link.round_trip_us > 0);
            link.round_trip_us = 0;
        }
    }

    /// The simulated processing time for `units` of work, in microseconds.
    pub(crate) const fn work_us(&self, units: u64) -> u64 {
        units.saturating_mul(self.work_unit_ns) / 1_000
    }
}

impl Scenario {
    pub(crate) fn performance_model(&self) -> PerformanceModel {
        let link = |round_trip_ms: u64, bytes_per_second| {
            Some(Link { round_trip_us: round_trip_ms.saturating_mul(1_000), bytes_per_second })
        };
        let mut physics = PerformanceModel::default();
        for timed in &self.faults {
            match timed.fault {
                Fault::PeerLinks { round_trip_ms, bytes_per_second, node } => {
                    (physics.peers, physics.remote) = (link(round_trip_ms, bytes_per_second), node);
                }
                Fault::ClientLinks { round_trip_ms, bytes_per_second } => {
                    physics.clients = link(round_trip_ms, bytes_per_second);
                }
                Fault::DiskReads { bytes_per_second } => {
                    physics.read_bytes_per_second = bytes_per_second;
                }
                Fault::WorkPrice { unit_ns } => physics.work_unit_ns = unit_ns,
                _ => {}
            }
        }
        physics
    }

    /// Whether the lockstep runner adapts the election timeout to the round-trip time, as a server does by default.
    pub(crate) fn has_adaptive_timeout(&self) -> bool {
        let is_set =
            self.engine.election_timeout_ms != EngineSettings::default().election_timeout_ms;
        self.performance_model().is_enabled() && !is_set
    }

    /// Whether the scenario simulates link, disk or CPU speeds ([`PerformanceModel`]), and its only faults are process
    /// stops and restarts. Latency limits are checked only in such scenarios.
    pub(crate) fn has_only_restart_faults(&self) -> bool {
        let is_restart = |fault: &Fault| {
            matches!(
                fault,
                Fault::Kill { .. }
                    | Fault::Crash { .. }
                    | Fault::Stop { .. }
                    | Fault::Restart { .. }
                    | Fault::StrikeLeader { blow: LeaderFault::Kill | LeaderFault::Crash, .. }
            )
        };
        self.performance_model().is_enabled()
            && self.faults.iter().all(|it| it.fault.is_whole_run_setting() || is_restart(&it.fault))
            && self.is_network_healthy()
            && self.are_machines_healthy()
            && self.has_default_cluster_settings()
    }

    /// Whether the scenario simulates link, disk or CPU speeds ([`PerformanceModel`]), and has no faults at all.
    pub(crate) fn is_faultless(&self) -> bool {
        self.has_only_restart_faults()
            && self.faults.iter().all(|timed| timed.fault.is_whole_run_setting())
    }

    fn is_network_healthy(&self) -> bool {
        let network = &self.network;
        (network.loss_ppm, network.duplicate_ppm, network.straggler_ppm) == (0, 0, 0)
            && network.shape == LatencyDistribution::Uniform
            && network.latency_us_max <= HEALTHY_LATENCY_US_MAX
            && network.poor_links.is_empty()
            && TcpFaultSettings { cut_ppm: 0, ..self.streams.clone() }
                == TcpFaultSettings::default()
            && self.tape.as_ref().is_none_or(|tape| tape.messages.is_empty())
    }

    fn are_machines_healthy(&self) -> bool {
        let DiskSettings { latency_us_max, stall_ppm, lying_sync, .. } = self.disk;
        latency_us_max.max(self.turns.delay_us_max) <= HEALTHY_LATENCY_US_MAX
            && stall_ppm == 0
            && !lying_sync
            && self.turns.points.on.is_empty()
            && self.tape.as_ref().is_none_or(|tape| tape.stalls.is_empty())
    }

    /// Whether the scenario has no leadership transfers, election priorities or membership changes, and keeps at least
    /// the default replication window, which high-latency links need.
    fn has_default_cluster_settings(&self) -> bool {
        let (engine, usual) = (&self.engine, EngineSettings::default());
        (self.spares, self.admin.pause_ms) == (0, 0)
            && self.tape.as_ref().is_none_or(|tape| tape.deeds.is_empty())
            && engine.priorities.is_empty()
            && engine.inflight_entries_max >= usual.inflight_entries_max
            && engine.inflight_bytes_max >= usual.inflight_bytes_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "seed = 1\nnodes = 3\nfaults_ms = 1000\nhealing_ms = 5000\n";
    const FAR: &str = "[[faults]]\nat_ms = 0\nfault = \"peer_links\"\nround_trip_ms = 80\n\
                       bytes_per_second = 1000\nnode = 3\n";

    fn parse(rest: &str) -> Scenario {
        Scenario::parse(&format!("{HEAD}{rest}")).expect("a scenario")
    }

    #[test]
    fn only_the_links_of_the_remote_node_are_far() {
        let physics = parse(FAR).performance_model();
        let far = Some(Link { round_trip_us: 80_000, bytes_per_second: 1_000 });
        assert_eq!([physics.link(1, Some(3)), physics.link(3, Some(2))], [far, far]);
        assert_eq!([physics.link(1, Some(2)), physics.link(3, Some(3))], [None, None]);
        assert_eq!(physics.link(3, None), None);
    }

    #[test]
    fn restarts_are_gentle_and_cuts_and_losses_are_not() {
        let with =
            |fault| parse(&format!("{FAR}[[faults]]\nat_ms = 5\nfault = {fault:?}\nnode = 1"));
        assert!(parse(FAR).is_faultless());
        assert!(with("kill").has_only_restart_faults() && !with("kill").is_faultless());
        assert!(!with("mute").has_only_restart_faults());
        assert!(!parse(&format!("{FAR}[network]\nloss_ppm = 1")).has_only_restart_faults());
        assert!(!parse("").has_only_restart_faults());
    }
}
