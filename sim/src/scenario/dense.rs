//! Dense scenarios: short runs in which nearly every event tests one part of the engine.
//!
//! Next: `workload::swarm` for their requests, and `explore` for the search that draws them.

use super::draw::{
    LEASE_DRIFT_PPM, convergence_timeout_ms, draw_disk, draw_engine_settings,
    draw_injection_points, draw_network, draw_workload,
};
use super::{DiskSettings, Fault, LogTimeRemedy, Network, Scenario, TimedFault, Workload};
use crate::hardware::damage::Decay;
use crate::support::releases;
use crate::support::streams::Stream;
use core::ops::Range;

pub(crate) const SEEDS: Range<u64> = 5_000_000_000..6_000_000_000;
/// Seeds that differ by a multiple of this have the same focus, and their clients use the same features.
const FEATURE_SETS: u64 = 1_000_000;
/// The most [estimated events](Scenario::estimated_events) of a dense scenario.
pub(crate) const EVENTS_MAX: u64 = 16_000;
const ELECTION_TIMEOUT_MS: u64 = 100;
/// The work budgets of the queues. At their lowest, overdue work is still pending when the next request comes.
const QUEUE_BUDGETS: [(&str, u64); 9] = [
    ("EXPIRIES_PER_ADVANCE_MAX", 1),
    ("DROPS_PER_ENTRY_MAX", 1),
    ("MOVES_PER_ENTRY_MAX", 1),
    ("ENDINGS_PER_ENTRY_MAX", 1),
    ("FORGOTTEN_PER_ENTRY_MAX", 1),
    ("FREED_PER_STEP_MAX", 1),
    ("REPLAYED_PER_ENTRY_MAX", 1),
    ("REPLAY_BACKLOG_TARGET", 3),
    ("SNAPSHOT_BYTES_PER_MILLI", 16),
];

/// The part of the engine that a dense scenario tests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Focus {
    Queues,
    Topics,
    Consensus,
    Storage,
    Elections,
    Reads,
    LastWrite,
    Time,
}

impl Focus {
    const ALL: [Self; 8] = [
        Self::Queues,
        Self::Topics,
        Self::Consensus,
        Self::Storage,
        Self::Elections,
        Self::Reads,
        Self::LastWrite,
        Self::Time,
    ];

    pub(crate) const fn of(seed: u64) -> Self {
        Self::ALL[(seed % 8) as usize]
    }

    pub(crate) fn draw_seed(self, stream: &mut Stream) -> u64 {
        stream.between(SEEDS.start, SEEDS.end - 1) / 8 * 8 + self as u64
    }
}

/// The seed from which clients draw the features of a whole run.
pub(crate) fn feature_seed(seed: u64) -> u64 {
    if SEEDS.contains(&seed) { seed % FEATURE_SETS } else { seed }
}

impl Scenario {
    pub(crate) fn is_dense(&self) -> bool {
        SEEDS.contains(&self.seed)
    }

    pub(super) fn dense(seed: u64) -> Self {
        let stream = &mut Stream::new(seed, "dense scenario");
        let mut it = Self::without_faults(seed, stream, 0);
        (it.engine, it.workload) = (draw_engine_settings(stream), draw_dense_workload(stream));
        (it.engine.election_timeout_ms, it.engine.heartbeat_interval_ms) =
            (ELECTION_TIMEOUT_MS, ELECTION_TIMEOUT_MS / 5);
        it.engine.sessions_max = it.engine.sessions_max.max(4);
        (it.healing_ms, it.turns.points) =
            (convergence_timeout_ms(&it.engine), draw_injection_points(stream));
        match Focus::of(seed) {
            focus @ (Focus::Queues | Focus::Topics) => {
                it.focus_on_queues(stream, focus == Focus::Topics)
            }
            Focus::Consensus => it.focus_on_consensus(stream),
            Focus::Storage => it.focus_on_storage(stream),
            Focus::Elections => it = it.into_election_storm(),
            Focus::Reads => it = it.focus_on_reads(stream),
            Focus::LastWrite => it = Self::draw_last_write(seed, stream).with_fewer_requests(),
            Focus::Time => it = it.focus_on_time(stream),
        }
        it.faults_ms = it.faults_ms.min(it.faults_ms * EVENTS_MAX / it.estimated_events().max(1));
        it.faults.extend(it.draw_dense_faults(stream));
        it.faults.retain(|timed| timed.at_ms < it.faults_ms);
        if stream.one_in(if it.admin.pause_ms > 0 { 3 } else { 8 }) {
            it.add_upgrade(stream);
        }
        it.faults.sort_by_key(|it| it.at_ms);
        if stream.one_in(2) {
            it.lower_some_bounds(seed, stream.pick(&[2, 4, 12]));
        }
        if stream.one_in(2) { it } else { it.without_capacity_bounds() }
    }

    fn focus_on_queues(&mut self, stream: &mut Stream, has_topics: bool) {
        self.nodes = 1;
        let workload = &mut self.workload;
        workload.pause_us = stream.pick(&[2_000, 5_000, 20_000]);
        workload.mix.configure = stream.pick(&[0, 3, 10]);
        workload.mix.set_operations_percent(stream.pick(&[
            if has_topics { 100 } else { 30 },
            80,
            95,
        ]));
        workload.mix.set_topics(has_topics);
        let requests = stream.pick(&[100, 200, 200, 600]);
        self.faults_ms =
            2 * ELECTION_TIMEOUT_MS + requests * workload.pause_us / workload.clients / 1_000;
        // A slow disk puts many commands into one entry.
        let latency_us_max = stream.pick(&[50, 50, 2 * workload.pause_us]);
        self.disk = DiskSettings { latency_us_max, ..DiskSettings::default() };
        for (name, value) in QUEUE_BUDGETS.into_iter().filter(|_| stream.one_in(3)) {
            self.lower_bound_to(name, value);
        }
        if !has_topics && Stream::new(self.seed, "large bodies").one_in(8) {
            self.use_large_bodies();
        }
    }

    /// Makes requests and responses compete for the server's buffers.
    fn use_large_bodies(&mut self) {
        self.workload.body_bytes_max = 200_000;
        self.raise_limits_for_workload();
        for name in ["UPLOAD_BYTES_MAX", "RESPONSE_BYTES_MAX"] {
            self.lower_bound_to(name, 16 * 1024);
        }
    }

    fn focus_on_consensus(&mut self, stream: &mut Stream) {
        (self.nodes, self.faults_ms) =
            (stream.pick(&[2, 3, 3, 3, 3, 3, 4, 5]), stream.between(1_500, 5_000));
        if stream.one_in(2) {
            (self.spares, self.admin.pause_ms) =
                (stream.between(0, 2), stream.pick(&[10, 50, 200]));
        }
        let latency_us_max = stream.pick(&[500, 5_000, 15_000, 40_000]);
        self.network = Network {
            latency_us_min: 100,
            latency_us_max,
            shape: Default::default(),
            ..draw_network(stream)
        };
        self.network.straggler_us_max = stream.pick(&[50_000, 300_000, 1_000_000]);
        self.disk = draw_disk(stream);
        stream.maybe_pick(4, &mut self.disk.latency_us_max, &[10_000, 60_000]);
        let workload = &mut self.workload;
        (workload.pause_us, workload.mix.list) =
            (stream.pick(&[15_000, 40_000, 150_000]), stream.pick(&[2, 60]));
    }

    fn focus_on_storage(&mut self, stream: &mut Stream) {
        (self.nodes, self.faults_ms, self.disk) =
            (stream.pick(&[1, 3, 3]), stream.between(1_500, 4_000), draw_disk(stream));
        let (engine, workload) = (&mut self.engine, &mut self.workload);
        engine.segment_bytes_max = stream.pick(&[4_096, 4_096, 16_384]);
        engine.snapshot_log_bytes = stream.pick(&[1_000, 4_000, 16_000, 1 << 20]);
        stream.maybe_pick(2, &mut engine.log_cache_bytes_max, &[0, 1_000]);
        (workload.pause_us, workload.body_bytes_max) =
            (workload.clients * stream.pick(&[10_000, 25_000]), stream.pick(&[100, 1_000, 6_000]));
        workload.send_messages_max = stream.pick(&[1, 3, 12]);
        workload.mix.set_operations_percent(stream.pick(&[0, 60]));
        workload.mix.set_topics(stream.one_in(2));
    }

    fn focus_on_reads(mut self, stream: &mut Stream) -> Self {
        self.network = draw_network(stream);
        self.disk.latency_us_max = stream.pick(&[500, 5_000, 20_000]);
        self.engine.lease_drift_ppm = stream.pick(&[None, Some(LEASE_DRIFT_PPM)]);
        let mut it = self.into_stale_leader_run();
        (it.nodes, it.workload.clients, it.workload.read_stale_ppm) = (3, 3, 0);
        (it.workload.mix.list, it.workload.mix.get) = (60, 60);
        it
    }

    fn focus_on_time(mut self, stream: &mut Stream) -> Self {
        self.nodes = stream.pick(&[1, 3]);
        self.workload.mix.set_operations_percent(stream.pick(&[0, 80, 80]));
        self.into_time_jump(stream).with_fewer_requests()
    }

    /// For faults that need their time, and little traffic.
    fn with_fewer_requests(mut self) -> Self {
        self.workload.pause_us =
            self.workload.pause_us.max(self.workload.clients * self.healed_us() / 150);
        self
    }

    fn draw_dense_faults(&self, stream: &mut Stream) -> Vec<TimedFault> {
        let mut it = Self { faults: Vec::new(), ..self.clone() };
        let plan = self.plan(Stream::new(stream.next_u64(), "faults"));
        match (Focus::of(self.seed), stream.below(8)) {
            // These have planned their faults with their settings.
            (Focus::Elections | Focus::Reads | Focus::LastWrite | Focus::Time, _) => {}
            (Focus::Consensus, 0..3) => return plan.draw_election_storm(),
            (Focus::Consensus, _) | (Focus::Storage, 0) => {
                return plan.draw_with_mean_pause(stream.pick(&[100, 300]));
            }
            (Focus::Storage, _) => {
                (0..stream.between(2, 14)).for_each(|_| it.add_disk_fault(stream))
            }
            (Focus::Queues | Focus::Topics, 0..2) => it.add_long_outage(stream),
            (Focus::Queues | Focus::Topics, _) => {
                (0..stream.below(3)).for_each(|_| it.add_quick_restart(stream, 1))
            }
        }
        it.faults.retain(|it| it.at_ms < self.faults_ms);
        it.faults
    }

    fn draw_time_ms(&self, stream: &mut Stream) -> u64 {
        stream.between(self.faults_ms / 5, self.faults_ms - 1)
    }

    fn add_quick_restart(&mut self, stream: &mut Stream, node: u64) {
        let at_ms = self.draw_time_ms(stream);
        self.add_restart(node, at_ms, at_ms + stream.skewed(1, 50));
    }

    fn add_long_outage(&mut self, stream: &mut Stream) {
        let at_ms = stream.between(self.faults_ms / 4, self.faults_ms / 2);
        self.add(at_ms, Fault::Outage { for_ms: stream.pick(&[8_000, 600_000, 86_400_000]) });
        self.add(at_ms + 1, Fault::Restart { node: 1 });
        let decision = stream.pick(&[LogTimeRemedy::Release, LogTimeRemedy::Keep]);
        self.add(
            self.faults_ms - stream.skewed(1, self.faults_ms - at_ms),
            Fault::DecideOnTime { decision },
        );
    }

    /// A power failure within a write, or corruption, usually with a recovery right after it.
    fn add_disk_fault(&mut self, stream: &mut Stream) {
        let (node, at_ms, for_ms) =
            (stream.between(1, self.nodes), self.draw_time_ms(stream), stream.skewed(1, 600));
        let weights = if self.nodes < 3 { [1, 0, 0, 0, 0] } else { [6, 3, 3, 2, 1] };
        let fault = match stream.weighted(&weights) {
            0 => {
                return self.add(
                    at_ms,
                    Fault::CrashAtWrite { node, operations: stream.skewed(0, 8), for_ms },
                );
            }
            1 => Fault::CorruptLastWrite {
                node,
                byte: stream.skewed(0, 9_999),
                blanks_sector: stream.one_in(4),
            },
            2 => Fault::DiskRot { node, how: stream.pick(&Decay::SILENT) },
            3 => Fault::DiskRot { node, how: stream.pick(&Decay::OTHERS) },
            _ => Fault::DiskMisdirect { node },
        };
        if !stream.one_in(4) {
            self.add_restart(node, at_ms, at_ms + for_ms);
        }
        self.add(at_ms, fault);
    }

    fn add_upgrade(&mut self, stream: &mut Stream) {
        let level = releases::PREVIOUS_LEVEL;
        // While an initial member is absent, the first raise waits.
        if self.nodes > 2 && stream.one_in(2) {
            self.add_restart(stream.between(1, self.nodes), 0, self.draw_time_ms(stream));
        }
        // An upgrade that has stalled at its last node ends when the operator removes that.
        if self.admin.pause_ms > 0 && stream.one_in(2) {
            let node = stream.between(1, self.nodes);
            return self.add(0, Fault::OldBuild { node, level, starts: 1 });
        }
        for node in 1..=self.machines() {
            self.add(0, Fault::OldBuild { node, level, starts: 1 });
            self.add_quick_restart(stream, node);
        }
    }
}

fn draw_dense_workload(stream: &mut Stream) -> Workload {
    Workload {
        clients: stream.between(1, 3),
        queues: stream.between(1, 2),
        rest_ppm: 0,
        window: stream.pick(&[4, 32]),
        send_messages_max: stream.pick(&[1, 3, 8]),
        body_bytes_max: stream.pick(&[0, 40, 300]),
        request_timeout_ms: stream.pick(&[50, 150]),
        session_churn_ppm: stream.pick(&[0, 0, 5_000]),
        session_resume_ppm: stream.pick(&[0, 0, 20_000]),
        ..draw_workload(stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dense_scenarios_are_valid_and_short() {
        for scenario in SEEDS.take(200).map(Scenario::from_seed) {
            assert_eq!(Scenario::parse(&scenario.to_short_text()).expect("it is valid"), scenario);
            assert!(scenario.estimated_events() < EVENTS_MAX * 11 / 10, "{}", scenario.seed);
        }
    }
}
