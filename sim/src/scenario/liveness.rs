//! When a cluster has to make progress although faults are in force, and how soon.
//!
//! This follows from the scenario and the committed memberships, so it also holds for a scenario that was edited or
//! shrunk. In doubt, nothing is required. Next: `lasting_faults` generates such periods, and `contract` checks them.

use super::cuts::{Endpoint, links_cut_by};
use super::{Fault, IoKind, LatencyDistribution, LeaderFault, Scenario};
use engine::ids::NodeId;
use engine::raft::Membership;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A disk whose operations take longer than this counts as hanging.
const SLOW_IO_MS_MAX: u64 = 2_000;
/// The most random loss and disk stalls beside which progress is required.
pub(super) const LOSS_PPM_MAX: u32 = 50_000;
pub(super) const STALL_PPM_MAX: u32 = 20_000;
/// With a smaller cache, each new entry is read from disk for each node, so slow reads multiply the latency of writes.
pub(super) const LOG_CACHE_BYTES_MIN: usize = 2_000;
/// The time that nodes and clients need to notice a dead connection, and to reconnect.
pub(super) const RECONNECT_MS: u64 = 12_000;
/// After a restart, a node may have to hear all voters before it helps to elect a leader; see
/// `engine::raft::uncertain_tail`. This is enough time for that.
const RECOVERY_MS: u64 = 3_000;

/// A time in which no fault begins or ends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SteadyPeriod {
    pub(crate) span_ms: Range<u64>,
    /// Whether a majority of the nodes is running, connected to each other and to the clients, and has working disks.
    pub(crate) has_majority: bool,
    /// Whether all nodes are running, connected and able to write.
    pub(crate) is_complete: bool,
    /// If no fault is in force but slow or hanging reads: since when that has been so.
    only_read_faults_since_ms: Option<u64>,
}

impl SteadyPeriod {
    /// The part in which no request or response can be lost or delayed, other than by a read.
    pub(crate) fn reliable_span_ms(&self) -> Option<Range<u64>> {
        let from_ms = self.span_ms.start.max(self.only_read_faults_since_ms? + RECONNECT_MS);
        Some(from_ms..self.span_ms.end).filter(|span| !span.is_empty())
    }
}

/// What keeps a node from working, until the fault that repairs it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Impairment {
    Down,
    Paused,
    /// A write is going to stop the process.
    Doomed,
    SlowLoop,
    SlowDisk,
    FullDisk,
    /// Its timers run at the wrong rate.
    DriftingClock,
    /// Nothing repairs this.
    Corrupt,
}

/// The faults in force at one time.
#[derive(Default)]
struct Conditions<'a> {
    impaired: BTreeSet<(u64, Impairment)>,
    cuts: BTreeSet<(Endpoint, Endpoint)>,
    /// The nodes that have restarted, and may not have heard all voters since.
    recovering: BTreeSet<u64>,
    /// The faults that end by themselves, with the time of that.
    expiring: Vec<(u64, &'a Fault)>,
    /// Whether a fault has struck whose effect is not followed here.
    is_unknown: bool,
    /// Whether only a read can make a lease run out: there is no random loss or stall, no node outside the cluster, and
    /// no clock has been wrong.
    is_reliable: bool,
    /// When a fault other than of reads last ended, or was repaired.
    changed_ms: u64,
}

impl Scenario {
    /// The longest time for which a cluster with a [healthy majority](SteadyPeriod::has_majority) may confirm no send,
    /// or deliver no message. It allows for an election, and for a client that tries faulty nodes first.
    pub(crate) fn progress_limit_ms(&self) -> u64 {
        let (write_ms, read_ms) = self.slowest_io_ms();
        let round_trip_ms = self.network.latency_us_max / 500;
        RECONNECT_MS
            + 20 * (self.engine.election_timeout_ms + round_trip_ms + write_ms)
            + 10 * (read_ms + self.stall_ms())
            + 8 * self.workload.request_timeout_ms
    }

    /// The shortest timeout with which clients can use these disks.
    pub(super) fn request_timeout_ms_min(&self) -> u64 {
        let (write_ms, read_ms) = self.slowest_io_ms();
        // Half a second of a load fills a segment this small, and the next one takes two more syncs.
        let syncs = if write_ms >= 500 && self.engine.segment_bytes_max <= 4_096 { 3 } else { 1 };
        2_000 + 4 * syncs * write_ms + 2 * read_ms
    }

    const fn stall_ms(&self) -> u64 {
        if self.disk.stall_ppm > 0 { self.disk.stall_us_max / 1_000 } else { 0 }
    }

    /// How long a synced write and a read take on the slowest disks that do not hang.
    fn slowest_io_ms(&self) -> (u64, u64) {
        let slowest = |kind| {
            let delays = self.faults.iter().filter_map(|timed| match timed.fault {
                Fault::SlowIo { io, delay_ms, .. } if io == kind => Some(delay_ms),
                _ => None,
            });
            let delay_ms = delays.filter(|it| *it <= SLOW_IO_MS_MAX).max().unwrap_or(0);
            delay_ms + self.disk.latency_us_max / 1_000
        };
        let metadata_ms = slowest(IoKind::Metadata);
        (
            slowest(IoKind::Write) + slowest(IoKind::Sync) + metadata_ms,
            slowest(IoKind::Read) + metadata_ms,
        )
    }

    /// Whether the latency of messages and disks has a bound, apart from moderate random loss and stalls.
    fn has_bounded_latency(&self) -> bool {
        let network = &self.network;
        let is_slow_read = |fault: &Fault| {
            matches!(fault, Fault::SlowIo { io: IoKind::Read, delay_ms: ..=SLOW_IO_MS_MAX, .. })
        };
        network.loss_ppm <= LOSS_PPM_MAX
            && network.straggler_ppm == 0
            && self.disk.stall_ppm <= STALL_PPM_MAX
            && self.stall_ms() <= SLOW_IO_MS_MAX
            && network.shape == LatencyDistribution::Uniform
            && network.latency_us_max / 100 <= self.engine.election_timeout_ms
            && network.poor_links.is_empty()
            && !self.streams.are_rough()
            && !self.performance_model().is_enabled()
            && (self.engine.log_cache_bytes_max >= LOG_CACHE_BYTES_MIN
                || !self.faults.iter().any(|it| is_slow_read(&it.fault)))
            && self.tape.is_none()
            && self.workload.request_timeout_ms >= self.request_timeout_ms_min()
    }

    /// The periods of the fault phase that are long enough for a checker to require something of them.
    pub(crate) fn steady_periods(&self) -> Vec<SteadyPeriod> {
        self.steady_periods_under(&[])
    }

    /// The same for a cluster that was seen to commit these memberships at these times.
    pub(crate) fn steady_periods_under(
        &self,
        memberships: &[(u64, Membership)],
    ) -> Vec<SteadyPeriod> {
        if !self.runs(super::WorkloadKind::Liveness) || !self.has_bounded_latency() {
            return Vec::new();
        }
        let mut changes = BTreeMap::<u64, Vec<&Fault>>::new();
        for timed in self.faults.iter().filter(|it| !it.fault.is_whole_run_setting()) {
            changes.entry(timed.at_ms).or_default().push(&timed.fault);
            changes.entry(timed.at_ms.saturating_add(duration_ms(&timed.fault))).or_default();
        }
        // The operator's last change has had the time to be committed or replaced by then.
        let settled_ms = match self.admin.pause_ms {
            0 => 0,
            _ => self.admin.until_ms.map_or(u64::MAX, |it| it.saturating_add(RECOVERY_MS)),
        };
        changes.entry(settled_ms).or_default();
        changes.retain(|at_ms, _| *at_ms < self.faults_ms);
        changes.insert(self.faults_ms, Vec::new());

        let founding = Membership::new((1..=self.nodes).map(NodeId).collect());
        let is_reliable = (self.network.loss_ppm, self.disk.stall_ppm) == (0, 0)
            && (self.spares, self.admin.pause_ms) == (0, 0);
        let mut conditions = Conditions { is_reliable, ..Conditions::default() };
        let (mut periods, mut from_ms, machines) = (Vec::new(), 0, self.machines());
        for (at_ms, faults) in changes {
            // A membership takes effect before it is committed, so all later ones count too.
            let (earlier, later) =
                memberships.split_at(memberships.partition_point(|it| it.0 < from_ms));
            let current = earlier.last().map_or(&founding, |it| &it.1);
            let possible = Vec::from_iter(later.iter().map(|it| &it.1).chain([current]));
            let mut period = conditions.period(from_ms..at_ms, machines, &possible);
            period.has_majority &= from_ms >= settled_ms;
            if period.is_complete && at_ms - from_ms >= RECOVERY_MS {
                conditions.recovering.clear();
            }
            if period.has_majority && at_ms - from_ms > self.progress_limit_ms()
                || period.reliable_span_ms().is_some()
            {
                periods.push(period);
            }
            faults.into_iter().for_each(|fault| conditions.apply(at_ms, fault, machines));
            conditions.expire(at_ms, machines);
            from_ms = at_ms;
        }
        periods
    }
}

/// How long a fault lasts that ends by itself; 0 for any other.
const fn duration_ms(fault: &Fault) -> u64 {
    match *fault {
        Fault::SlowIo { for_ms, .. }
        | Fault::StrikeLeader { for_ms, .. }
        | Fault::CrashAtWrite { for_ms, .. } => for_ms,
        Fault::Lag { by_ms, for_ms, .. } => by_ms.saturating_add(for_ms),
        _ => 0,
    }
}

impl<'a> Conditions<'a> {
    fn apply(&mut self, at_ms: u64, fault: &'a Fault, nodes: u64) {
        self.expiring.push((at_ms.saturating_add(duration_ms(fault)), fault));
        self.is_reliable &= !fault.is_clock_fault();
        match *fault {
            Fault::Partition { .. }
            | Fault::OneWay { .. }
            | Fault::CutPair { .. }
            | Fault::Bridge { .. }
            | Fault::Chain { .. }
            | Fault::Deafen { .. }
            | Fault::Mute { .. }
            | Fault::HideFromClients { .. } => {
                for cut in links_cut_by(fault, nodes, 1) {
                    self.cuts.insert((cut.from, cut.to));
                    self.cuts.extend(cut.is_mutual.then_some((cut.to, cut.from)));
                }
            }
            Fault::Rejoin { node } => {
                self.cuts.retain(|(from, to)| ![from, to].contains(&&Endpoint::Node(node)));
            }
            Fault::Heal => self.cuts.clear(),
            Fault::Crash { node } | Fault::Kill { node } | Fault::Stop { node } => self.stop(node),
            Fault::CrashAll | Fault::Outage { .. } => (1..=nodes).for_each(|node| self.stop(node)),
            Fault::CrashAtWrite { node, .. } | Fault::DiskError { node } => {
                self.set(node, Impairment::Doomed, true);
            }
            Fault::Restart { node } => self.set(node, Impairment::Down, false),
            Fault::Pause { node } => self.set(node, Impairment::Paused, true),
            Fault::Resume { node } => self.set(node, Impairment::Paused, false),
            Fault::TurnSlow { node, by_us } => self.set(node, Impairment::SlowLoop, by_us > 0),
            Fault::DiskSlow { node, by_us } => self.set(node, Impairment::SlowDisk, by_us > 0),
            Fault::DiskFull { node, .. } => self.set(node, Impairment::FullDisk, true),
            Fault::DiskFree { node } => self.set(node, Impairment::FullDisk, false),
            Fault::DiskRot { node, .. }
            | Fault::DiskMisdirect { node }
            | Fault::DiskLies { node, .. }
            | Fault::DiskVanish { node }
            | Fault::CorruptLastWrite { node, .. } => self.set(node, Impairment::Corrupt, true),
            Fault::ClockRate { node, ppm } => self.set(node, Impairment::DriftingClock, ppm != 0),
            Fault::StrikeLeader { .. } | Fault::SlowIo { .. } | Fault::Lag { .. } => {}
            // Progress never depends on wall clocks or time servers.
            _ if fault.is_clock_fault() => {}
            _ => self.is_unknown = true,
        }
    }

    fn expire(&mut self, at_ms: u64, nodes: u64) {
        use LeaderFault::{Crash, IsolateAndCrash, Kill};
        let has_ended = |(until_ms, fault): &(u64, &Fault)| {
            matches!(fault, Fault::StrikeLeader { blow: Crash | IsolateAndCrash | Kill, .. })
                && *until_ms <= at_ms
        };
        // The leader that restarts now may be any node.
        if self.expiring.iter().any(has_ended) {
            self.recovering.extend(1..=nodes);
        }
        for (_, fault) in self.expiring.extract_if(.., |(until_ms, _)| *until_ms <= at_ms) {
            if !matches!(fault, Fault::SlowIo { io: IoKind::Read, .. }) {
                self.changed_ms = at_ms;
            }
        }
    }

    fn set(&mut self, node: u64, impairment: Impairment, is_on: bool) {
        if is_on {
            self.impaired.insert((node, impairment));
        } else {
            self.impaired.remove(&(node, impairment));
        }
    }

    fn stop(&mut self, node: u64) {
        self.set(node, Impairment::Down, true);
        self.set(node, Impairment::Doomed, false);
        self.recovering.insert(node);
    }

    fn period(&self, span_ms: Range<u64>, nodes: u64, memberships: &[&Membership]) -> SteadyPeriod {
        let mut faulty = BTreeSet::from_iter(self.impaired.iter().map(|(node, _)| *node));
        let (mut unreadable, mut struck_leaders, mut are_writes_slow) = (BTreeSet::new(), 0, false);
        for (_, fault) in &self.expiring {
            match **fault {
                Fault::SlowIo { node, io, delay_ms, .. } => {
                    are_writes_slow |= io != IoKind::Read;
                    let hanging = if io == IoKind::Read { &mut unreadable } else { &mut faulty };
                    hanging.extend((delay_ms > SLOW_IO_MS_MAX).then_some(node));
                }
                Fault::StrikeLeader { .. } => struck_leaders += 1,
                _ => faulty.extend(fault.nodes()),
            }
        }
        let is_known = !self.is_unknown;
        let is_complete =
            is_known && faulty.is_empty() && self.cuts.is_empty() && struck_leaders == 0;
        faulty.extend(unreadable);
        faulty.extend(self.recovering.iter().filter(|_| !is_complete));
        let is_quorum = |group: Vec<u64>| {
            let sets = memberships.iter().flat_map(|it| [it.incoming(), it.outgoing()]);
            sets.filter(|voters| !voters.is_empty()).all(|voters| {
                let healthy = voters.iter().filter(|it| group.contains(&it.0)).count();
                healthy > voters.len() / 2 + struck_leaders
            })
        };
        let has_majority = is_known && self.healthy_groups(nodes, &faulty).any(is_quorum);
        let only_read_faults_since_ms =
            (is_complete && !are_writes_slow && self.is_reliable).then_some(self.changed_ms);
        SteadyPeriod { span_ms, has_majority, is_complete, only_read_faults_since_ms }
    }

    /// The sets of nodes without a fault that all reach each other, and whose leader the clients reach.
    fn healthy_groups(&self, nodes: u64, faulty: &BTreeSet<u64>) -> impl Iterator<Item = Vec<u64>> {
        let is_cut = |from, to| self.cuts.contains(&(Endpoint::Node(from), to));
        let has_clients = move |node| !is_cut(node, Endpoint::Client(0));
        let groups = (0..1_u32 << nodes).map(move |bits| {
            Vec::from_iter((1..=nodes).filter(|node| bits >> (node - 1) & 1 == 1))
        });
        groups.filter(move |group| {
            group.iter().all(|&node| {
                // Followers do not forward requests, so clients must reach every node that this one can follow.
                let may_follow = |other| !is_cut(other, Endpoint::Node(node));
                !faulty.contains(&node)
                    && group.iter().all(|other| may_follow(*other))
                    && (1..=nodes).all(|other| has_clients(other) || !may_follow(other))
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The periods of three nodes with these faults, as their start and whether they have a majority.
    fn periods(faults: &[(u64, &str)]) -> Vec<(u64, bool)> {
        let faults = faults.iter().map(|(at_ms, it)| format!("{{ at_ms = {at_ms}, {it} }}"));
        let text = format!(
            "seed = 1\nworkloads = ['liveness']\nnodes = 3\nfaults_ms = 100000\nhealing_ms = 1\nworkload.request_timeout_ms = 3000\nfaults = [{}]",
            Vec::from_iter(faults).join(",")
        );
        let periods = Scenario::parse(&text).expect("a scenario").steady_periods();
        periods.iter().map(|it| (it.span_ms.start, it.has_majority)).collect()
    }

    const KILL: &str = "fault = 'kill', node = 1";
    const RESTART: &str = "fault = 'restart', node = 1";
    const MUTE: &str = "fault = 'mute', node = 2";
    const STRIKE: &str = "fault = 'strike_leader', blow = 'pause', for_ms = 200000";

    #[test]
    fn clients_get_time_for_a_slow_disk_that_begins_a_segment_with_each_write() {
        let timeout_ms = |segment_bytes: u64| {
            let text = format!(
                "seed = 1\nnodes = 3\nfaults_ms = 9000\nhealing_ms = 1\nengine.segment_bytes_max = {segment_bytes}\n\
                 faults = [{{ at_ms = 1, fault = 'slow_io', node = 1, io = 'sync', delay_ms = 1000, for_ms = 5000 }}]"
            );
            Scenario::parse(&text).expect("a scenario").request_timeout_ms_min()
        };
        assert!(timeout_ms(1 << 20) < 7_000 && timeout_ms(4_096) > 12_000);
    }

    #[test]
    fn progress_is_required_while_a_majority_is_connected() {
        assert_eq!(periods(&[(10, KILL)]), [(10, true)]);
        assert_eq!(periods(&[(10, STRIKE)]), [(10, true)]);
        assert_eq!(periods(&[(10, "fault = 'bridge', node = 2")]), [(10, true)]);
        assert_eq!(periods(&[(10, KILL), (20, MUTE)]), []);
        assert_eq!(periods(&[(10, KILL), (20, STRIKE)]), []);
        assert_eq!(periods(&[(10, "fault = 'hide_from_clients', node = 2")]), []);
    }

    #[test]
    fn the_majority_is_one_of_each_membership_that_may_be_in_force() {
        let text = "seed = 1\nworkloads = ['liveness']\nnodes = 3\nspares = 1\nfaults_ms = 100000\nhealing_ms = 1\n\
             workload.request_timeout_ms = 3000\nadmin = { pause_ms = 50, until_ms = 1000 }\n\
             faults = [{ at_ms = 10, fault = 'mute', node = 1 }]";
        let scenario = Scenario::parse(text).expect("a scenario");
        let starts = |memberships: &[(u64, Membership)]| {
            let periods = scenario.steady_periods_under(memberships);
            Vec::from_iter(periods.iter().map(|it| it.span_ms.start))
        };
        let voters = |ids: &[u64]| Vec::from_iter(ids.iter().copied().map(NodeId));
        let joint = Membership::joint(voters(&[2, 4]), voters(&[1, 2]));
        let left = Membership::new(voters(&[2, 4]));
        assert_eq!(starts(&[]), [4_000]);
        assert_eq!(starts(&[(500, joint.clone()), (900, left.clone())]), [4_000]);
        assert!(starts(&[(500, joint.clone()), (100_100, left)]).is_empty());
        assert!(starts(&[(100_100, joint)]).is_empty());
    }

    #[test]
    fn only_a_clock_with_a_wrong_rate_keeps_its_node_out_of_the_majority() {
        let beside_a_dead_node = |fault| periods(&[(10, KILL), (10, fault)]);
        assert_eq!(beside_a_dead_node("fault = 'clock_freeze', node = 2"), [(10, true)]);
        assert_eq!(
            beside_a_dead_node("fault = 'clock_jump', node = 2, by_ms = 9000"),
            [(10, true)]
        );
        assert_eq!(beside_a_dead_node("fault = 'clock_rate', node = 2, ppm = -200000"), []);
    }

    #[test]
    fn a_restarted_node_counts_once_it_may_have_heard_all_voters() {
        assert_eq!(periods(&[(10, KILL), (20, RESTART), (30, MUTE)]), []);
        assert_eq!(periods(&[(10, KILL), (20, RESTART), (4_000, MUTE)]), [(4_000, true)]);
    }

    #[test]
    fn a_slow_disk_counts_as_working_and_a_hanging_one_does_not() {
        let disk = |delay_ms| {
            format!(
                "fault = 'slow_io', node = 2, io = 'sync', delay_ms = {delay_ms}, for_ms = 200000"
            )
        };
        assert_eq!(periods(&[(10, KILL), (10, &disk(100))]), [(10, true)]);
        assert_eq!(periods(&[(10, KILL), (10, &disk(200_000))]), []);
    }
}
