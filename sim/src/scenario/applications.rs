//! Adapts the settings and faults of a seed to applications, and adds what some of them need. Next: `contract`.

use super::corruption::CORRUPTION_SEEDS;
use super::exclusions::FaultClass;
use super::{EngineSettings, Fault, IoKind, Scenario, Workload, WorkloadKind};
use crate::support::streams::Stream;

pub(crate) const OUTAGE_MS_MIN: u64 = 7_000;
/// An age limit whose grace period never fits between two of the repeated stalls.
pub(crate) const STALLED_AGE_LIMIT_MS: u64 = 3_000;
/// The time that the applications have to drain their queues after the faults.
const DRAIN_MS: u64 = 300_000;
/// Longer runs have timeouts of seconds, and would be too expensive at the pace of applications.
const FAULTS_MS_MAX: u64 = 20_000;
/// At their lowest, these bounds refuse the applications' calls, truncate their reads, or make an outage a clock jump.
const BOUNDS_KEPT: [&str; 6] = [
    "CLIENT_CONNECTIONS_MAX",
    "REQUESTS_MAX",
    "DELIVERY_BYTES_TARGET",
    "PAGE_BYTES_TARGET",
    "LISTED_PER_PAGE_MAX",
    "LEAP_MILLIS_MAX",
];

impl Scenario {
    pub(super) fn for_applications(seed: u64, workloads: &[WorkloadKind]) -> Self {
        use WorkloadKind::{Deadlines, Liveness, Pipeline, Schedules};
        let stream = &mut Stream::new(seed, "contract scenario");
        let mut it = Self::without_performance_model(seed);
        if it.faults_ms > FAULTS_MS_MAX || stream.one_in(3) {
            it = Self::without_faults(seed, stream, 8_000);
            if stream.one_in(2) {
                it = it.with_node_isolations(stream).with_rolling_restart(stream);
            }
        }
        it = it.with_slow_io().without_capacity_bounds().without_bounds(&BOUNDS_KEPT);
        it.use_default_capacities();
        (it.healing_ms, it.workload) = (DRAIN_MS, Workload::default());
        if stream.one_in(6) {
            it.draw_links_keeping_faults(stream);
        }
        // Wrong clocks excuse much, so most runs have none.
        if !stream.one_in(3) {
            it.faults.retain(|timed| timed.fault.class() != Some(FaultClass::Clocks));
        }
        it.drop_faults_of_absent_nodes();
        let builds = &mut Stream::new(seed, "builds of applications");
        let has_one_build = it.performance_model().is_enabled() || CORRUPTION_SEEDS.contains(&seed);
        if !has_one_build && builds.one_in(3) {
            it.add_rolling_upgrade(builds);
        }
        if workloads.contains(&Schedules) && stream.below(workloads.len() + 3) < 3 {
            it.add_outage_or_wrong_time(stream);
        } else if workloads.contains(&Deadlines) && stream.below(workloads.len() + 3) < 3 {
            match stream.one_in(3) {
                true => it.add_repeated_stalls(stream),
                false => it.add_outage_or_wrong_time(stream),
            }
        } else if !it.has_clock_faults() && !stream.one_in(3) {
            let at_ms = stream.between(it.faults_ms / 5, it.faults_ms * 3 / 4);
            let for_ms = OUTAGE_MS_MIN + stream.between(0, 5_000);
            match Stream::new(seed, "kind of outage").one_in(4) {
                true => it.insert_hanging_reads(at_ms, 2 * for_ms),
                false => it.insert_outage(at_ms, for_ms),
            }
        }
        it.remove_excluded_faults(workloads);
        if workloads.contains(&Liveness) {
            it.add_lasting_faults(stream);
        }
        it.lower_bound_to("REPLAYED_PER_ENTRY_MAX", stream.pick(&[1, 3, 100]));
        it.lower_bound_to("REPLAY_BACKLOG_TARGET", stream.pick(&[2, 4, 100]));
        if workloads.contains(&Pipeline) {
            it.lower_bound_to("STATE_BYTES_MAX", stream.between(32, 64) << 10);
        }
        it.faults.sort_by_key(|timed| timed.at_ms);
        it
    }

    /// Restores the settings at whose limits a valid request is refused, or its retry takes effect again.
    pub(super) fn use_default_capacities(&mut self) {
        let (engine, usual) = (&mut self.engine, EngineSettings::default());
        engine.body_bytes_max = usual.body_bytes_max;
        engine.dedup_window_millis = usual.dedup_window_millis;
        engine.sessions_max = usual.sessions_max;
        engine.waiting_requests_max = usual.waiting_requests_max;
    }

    fn postpone_faults(&mut self, from_ms: u64, by_ms: u64) {
        self.faults.iter_mut().filter(|it| it.at_ms >= from_ms).for_each(|it| it.at_ms += by_ms);
        self.faults_ms += by_ms;
    }

    /// An outage in which only the responses wait that need a body from the disk. It outlasts a time limit and its grace
    /// period.
    fn insert_hanging_reads(&mut self, at_ms: u64, for_ms: u64) {
        self.postpone_faults(at_ms, for_ms);
        // Snapshots evict bodies from the cache, but new entries have to fit into it.
        self.engine.snapshot_log_bytes = self.engine.snapshot_log_bytes.min(2_000);
        self.engine.log_cache_bytes_max = self.engine.log_cache_bytes_max.max(20_000);
        for node in 1..=self.machines() {
            self.add(at_ms, Fault::SlowIo { node, io: IoKind::Read, delay_ms: for_ms, for_ms });
        }
    }

    fn insert_outage(&mut self, at_ms: u64, for_ms: u64) {
        self.postpone_faults(at_ms, for_ms);
        self.add(at_ms, Fault::CrashAll);
        self.add(at_ms, Fault::Heal);
        (1..=self.machines()).for_each(|node| self.add(at_ms + for_ms, Fault::Restart { node }));
    }

    /// Freezes all nodes again and again, after the other faults.
    fn add_repeated_stalls(&mut self, stream: &mut Stream) {
        for _ in 0..8 {
            let (at_ms, for_ms) = (self.faults_ms, stream.between(1_100, 1_600));
            for node in 1..=self.machines() {
                self.add(at_ms, Fault::Pause { node });
                self.add(at_ms + for_ms, Fault::Resume { node });
            }
            self.faults_ms += for_ms + stream.between(1_500, STALLED_AGE_LIMIT_MS - 500);
        }
    }

    /// Whether a response may wait for a disk read for so long that the leader takes it for an outage.
    pub(crate) fn may_delay_reads(&self) -> bool {
        use FaultClass::{Corruption, DiskErrors, PerformanceModel, SlowDisks};
        let mut classes = self.faults.iter().filter_map(|it| it.fault.class());
        classes.any(|it| matches!(it, SlowDisks | DiskErrors | Corruption | PerformanceModel))
    }

    /// The time in which reads hang, if that is the first fault and nothing else can keep a response from its client.
    pub(crate) fn only_hanging_reads_ms(&self) -> Option<(u64, u64)> {
        let network = &self.network;
        let is_calm = (network.loss_ppm, self.disk.stall_ppm, self.spares, self.admin.pause_ms)
            == (0, 0, 0, 0)
            && network.latency_us_max <= 10_000
            && !network.is_uneven()
            && !self.streams.are_rough()
            && !self.performance_model().is_enabled()
            && !self.faults.iter().any(|it| matches!(it.fault, Fault::CancelCalls { .. }))
            && self.tape.is_none();
        let hangs_for_ms = |fault: &Fault| match *fault {
            Fault::SlowIo { io: IoKind::Read, delay_ms, for_ms, .. } if delay_ms >= for_ms => {
                Some(for_ms)
            }
            _ => None,
        };
        let mut faults = self.faults.iter().filter(|it| !it.fault.is_whole_run_setting());
        let first = faults.next().filter(|_| is_calm)?;
        let other = faults.find(|it| hangs_for_ms(&it.fault).is_none());
        let end_ms = first.at_ms.saturating_add(hangs_for_ms(&first.fault)?);
        Some((first.at_ms, end_ms.min(other.map_or(self.faults_ms, |it| it.at_ms))))
    }

    /// The time of the first fault that is not one of the links.
    pub(crate) fn first_machine_fault_ms(&self) -> Option<u64> {
        let is_of_machine = |fault: &Fault| {
            !fault.is_whole_run_setting()
                && fault.class().is_some_and(|it| it != FaultClass::Partitions)
                || matches!(fault, Fault::Ambush { blink: true, .. })
        };
        self.faults.iter().filter(|it| is_of_machine(&it.fault)).map(|it| it.at_ms).min()
    }

    /// From each power failure of all nodes to the next start of any.
    pub(crate) fn outages_ms(&self) -> impl Iterator<Item = (u64, u64)> {
        self.faults.iter().enumerate().filter(|(_, it)| it.fault == Fault::CrashAll).map(
            |(at, crash)| {
                let restart =
                    self.faults[at..].iter().find(|it| matches!(it.fault, Fault::Restart { .. }));
                // These end with a restart of their own.
                let follow_ups = self.faults.iter().filter_map(|it| match it.fault {
                    Fault::CrashAtWrite { for_ms, .. } | Fault::StrikeLeader { for_ms, .. } => {
                        Some(it.at_ms + for_ms)
                    }
                    _ => None,
                });
                let starts = follow_ups
                    .filter(|at_ms| *at_ms >= crash.at_ms)
                    .chain(restart.map(|it| it.at_ms));
                (crash.at_ms, starts.fold(self.faults_ms, u64::min))
            },
        )
    }
}
