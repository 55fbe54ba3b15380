//! Generates the scenarios that have a performance model ("physics"): simulated link speeds, disk read rates and
//! processing time.
//!
//! Bandwidth and message sizes are scaled down together, so that runs stay short: 100 kB at 64 kB/s take as long as 1
//! MiB at 5 Mbit/s. The clients' load stays below the links' bandwidth, so that overload cannot explain a failure.

use crate::scenario::{
    Admin, DiskSettings, EngineSettings, EventLoopScheduling, Fault, LeaderFault, Mix, Network,
    Scenario, TcpFaultSettings, TimedFault, Workload,
};
use crate::support::bounds;
use crate::support::releases::UPGRADE_SEEDS;
use crate::support::streams::Stream;
use std::ops::Range;

/// A range in which every seed simulates link speeds, disk read rates or processing time.
pub const PERFORMANCE_MODEL_SEEDS: Range<u64> = 1_000_000_000..2_000_000_000;

/// The lowest bandwidth of a link. Heartbeats take a tenth of it.
const BYTES_PER_SECOND_MIN: u64 = 32_000;
/// Bytes on a link per message besides its body, including its share of other commands and of framing.
const MESSAGE_OVERHEAD_BYTES: u64 = 500;
/// Extra time to converge after the fault phase, because links stay slow.
const EXTRA_CONVERGENCE_MS: u64 = 60_000;
/// How long a unit of work takes on a real processor, in nanoseconds.
const REAL_WORK_UNIT_NS: u64 = 150;
/// The names of the limits on the work done in one event-loop iteration.
const WORK_LIMIT_NAMES: &[&str] = &[
    "APPLY_BYTES_PER_TURN",
    "APPLY_WORK_PER_TURN",
    "CORRECTED_PER_STEP_MAX",
    "DROPS_PER_ENTRY_MAX",
    "ENDINGS_PER_ENTRY_MAX",
    "EXPIRIES_PER_ADVANCE_MAX",
    "FORGET_PER_ADVANCE_MIN",
    "FORGOTTEN_PER_ENTRY_MAX",
    "FREED_PER_STEP_MAX",
    "HOLDS_ENDED_PER_ENTRY_MAX",
    "KEPT_PER_PURGE_MAX",
    "MOVES_PER_ENTRY_MAX",
    "PASSED_PER_TURN_MAX",
    "QUEUES_SEARCHED_PER_TURN",
    "RESTORE_STEPS_PER_TURN",
    "SNAPSHOT_BYTES_PER_TURN",
    "THAWED_PER_PIECE",
    "WEIGHED_AT_ONCE_MAX",
];

/// Whether a seed simulates link speeds, disk read rates or processing time. Seeds up to 32 never do, because many
/// tests modify their scenarios. Nor do those of upgrades.
pub(in crate::scenario) fn has_performance_model(seed: u64) -> bool {
    PERFORMANCE_MODEL_SEEDS.contains(&seed)
        || seed > 32 && seed % 6 == 3 && !UPGRADE_SEEDS.contains(&seed)
}

fn draw_round_trip_ms(stream: &mut Stream) -> u64 {
    stream.pick(&[0, 2, 20, 60, 100, 160, 160])
}

impl Scenario {
    /// Adds link speeds, disk read rates or processing time to a drawn scenario, if [`has_performance_model`] selects
    /// its seed.
    pub(in crate::scenario) fn with_performance_model(mut self) -> Self {
        if !has_performance_model(self.seed) {
            return self;
        }
        let stream = &mut Stream::new(self.seed, "physics");
        match stream.weighted(&[3, 2, 2, 2, 3]) {
            0 => self.draw_large_messages(stream),
            1 => self.draw_fail_overs(stream),
            2 => self.draw_lagging_member(stream),
            3 => self.draw_backlogs(stream),
            _ => self.draw_links_keeping_faults(stream),
        }
        if stream.one_in(2) {
            let bytes_per_second = stream.pick(&[4, 20, 200]) * 1_000_000;
            self.add_whole_run_setting(Fault::DiskReads { bytes_per_second });
        }
        self.healing_ms += EXTRA_CONVERGENCE_MS;
        self.raise_limits_for_workload();
        self
    }

    /// A scenario without faults, on links so slow that the largest messages take longer than any timeout.
    fn draw_large_messages(&mut self, stream: &mut Stream) {
        self.remove_faults(stream);
        let bytes_per_second = stream.pick(&[32, 32, 64, 64, 250, 2_500]) * 1_000;
        let longest_ms = stream.pick(&[400, 1_500, 2_000]);
        let (is_among_peers, is_to_clients) =
            stream.pick(&[(true, false), (false, true), (true, true)]);
        if is_among_peers {
            self.add_peer_links(stream, bytes_per_second);
        }
        if is_to_clients {
            let round_trip_ms = draw_round_trip_ms(stream);
            self.add_whole_run_setting(Fault::ClientLinks { round_trip_ms, bytes_per_second });
        }
        let workload = &mut self.workload;
        workload.body_bytes_max =
            (bytes_per_second * longest_ms / 1_000).min(self.engine.body_bytes_max.into());
        (workload.send_messages_max, workload.receive_max) = (1, stream.pick(&[1, 3]));
        (workload.window, workload.block_commands_max) = (stream.pick(&[1, 4]), 2);
        workload.request_timeout_ms = 15_000;
        workload.pause_us = workload.pause_us_for_rate(bytes_per_second / 3).max(50_000);
    }

    /// Generates a fail-over scenario: leaders fail, and their successors are elected over high-latency links.
    fn draw_fail_overs(&mut self, stream: &mut Stream) {
        self.remove_faults(stream);
        let bytes_per_second = stream.pick(&[64, 1_000, 0]) * 1_000;
        self.add_peer_links(stream, bytes_per_second);
        self.workload.pause_us = 30_000 * self.workload.clients;
        let mut at_ms = stream.between(2_000, 4_000);
        for _ in 0..stream.between(1, 2) {
            let (blow, for_ms) =
                (stream.pick(&[LeaderFault::Kill, LeaderFault::Crash]), stream.pick(&[100, 7_000]));
            self.faults.push(TimedFault { at_ms, fault: Fault::StrikeLeader { blow, for_ms } });
            at_ms += 8_000;
        }
        self.faults_ms = at_ms;
    }

    /// Generates a scenario in which a member with a low-bandwidth link restarts and needs a snapshot, while the
    /// message backlog keeps growing.
    fn draw_lagging_member(&mut self, stream: &mut Stream) {
        self.remove_faults(stream);
        let (node, back_ms) = (stream.between(1, self.nodes), stream.between(4_000, 8_000));
        let (round_trip_ms, bytes_per_second) = (draw_round_trip_ms(stream), BYTES_PER_SECOND_MIN);
        self.add_whole_run_setting(Fault::PeerLinks {
            round_trip_ms,
            bytes_per_second,
            node: Some(node),
        });
        self.faults.push(TimedFault { at_ms: 1, fault: Fault::Kill { node } });
        self.faults.push(TimedFault { at_ms: back_ms, fault: Fault::Restart { node } });
        self.faults_ms = back_ms + stream.pick(&[4_000, 15_000]);
        self.engine.snapshot_log_bytes = stream.pick(&[2_000, 8_000]);
        let workload = &mut self.workload;
        workload.mix = Mix { send: 200, ..Mix::default() };
        (workload.body_bytes_max, workload.send_messages_max) = (16, 20);
        // An average send has five messages of 60 bytes, which makes an entry of about 500 bytes.
        workload.pause_us = workload.clients * stream.pick(&[35_000, 60_000]);
    }

    /// Slows processing so much that a backlog of hundreds of messages takes as long to process as a million normally
    /// do. Clients lease and purge it, and a restarted node may have to catch up.
    fn draw_backlogs(&mut self, stream: &mut Stream) {
        self.remove_faults(stream);
        self.slow_down_processing(stream.pick(&[300, 1_000, 1_000]));
        self.engine.snapshot_log_bytes = self.engine.snapshot_log_bytes.max(64_000);
        let workload = &mut self.workload;
        let percent = workload.mix.operations_percent().min(30);
        workload.mix = Mix { send: 200, lease: 100, purge: 1, ..Mix::default() };
        workload.mix.set_operations_percent(percent);
        (workload.queues, workload.body_bytes_max) = (1, 16);
        (workload.send_messages_max, workload.receive_max) = (30, 30);
        (workload.lease_ms_max, workload.request_timeout_ms) = (10_000, 5_000);
        workload.pause_us = 25_000 * workload.clients;
        if stream.one_in(3) {
            let (node, back_ms) = (stream.between(1, self.nodes), self.faults_ms * 2 / 3);
            self.faults.push(TimedFault { at_ms: 1_000, fault: Fault::Kill { node } });
            self.faults.push(TimedFault { at_ms: back_ms, fault: Fault::Restart { node } });
        }
    }

    /// Keeps the seed's faults, and adds rate-limited links that are fast enough for its workload.
    pub(in crate::scenario) fn draw_links_keeping_faults(&mut self, stream: &mut Stream) {
        let (engine, usual) = (&mut self.engine, EngineSettings::default());
        // Use the default replication window: with a small one, each entry would cost a round trip.
        engine.inflight_entries_max = usual.inflight_entries_max;
        engine.inflight_bytes_max = usual.inflight_bytes_max;
        let is_timeout_set = engine.election_timeout_ms != usual.election_timeout_ms;
        let round_trip_ms_max = if is_timeout_set { engine.election_timeout_ms / 4 } else { 160 };
        let workload = &mut self.workload;
        workload.request_timeout_ms = workload.request_timeout_ms.max(1_000);
        workload.pause_us = workload.pause_us.max(10_000 * workload.clients);
        let offered = workload.pause_us_for_rate(1_000_000) * 1_000_000 / workload.pause_us;
        let largest = workload.body_bytes_max * workload.send_messages_max.min(4);
        let bytes_per_second = (4 * offered).max(2 * largest).max(BYTES_PER_SECOND_MIN);
        let round_trip_ms = draw_round_trip_ms(stream).min(round_trip_ms_max);
        let node = stream.one_in(3).then(|| stream.between(1, self.nodes));
        self.add_whole_run_setting(Fault::PeerLinks { round_trip_ms, bytes_per_second, node });
        if stream.one_in(2) {
            let round_trip_ms = stream.pick(&[0, 20, 60]);
            self.add_whole_run_setting(Fault::ClientLinks { round_trip_ms, bytes_per_second });
        }
        if stream.one_in(3) {
            self.slow_down_processing(30);
        }
    }

    /// Removes all faults, and resets all settings except those that select which code paths a message takes.
    fn remove_faults(&mut self, stream: &mut Stream) {
        self.nodes = stream.pick(&[3, 3, 3, 5]);
        (self.spares, self.admin, self.faults) = (0, Admin::default(), Vec::new());
        self.faults_ms = stream.between(8_000, 16_000);
        self.network = Network { encode: self.network.encode, ..Network::default() };
        (self.streams, self.turns) = (TcpFaultSettings::default(), EventLoopScheduling::default());
        self.disk = DiskSettings::default();
        self.engine = EngineSettings {
            log_cache_bytes_max: self.engine.log_cache_bytes_max,
            segment_bytes_max: self.engine.segment_bytes_max,
            snapshot_log_bytes: self.engine.snapshot_log_bytes,
            snapshot_chunk_bytes_max: self.engine.snapshot_chunk_bytes_max.max(2_000),
            lease_drift_ppm: self.engine.lease_drift_ppm,
            ..EngineSettings::default()
        };
        self.healing_ms = crate::scenario::draw::convergence_timeout_ms(&self.engine);
        let Workload { read_here_ppm, read_stale_ppm, .. } = self.workload;
        let (clients, percent) = (stream.between(1, 4), self.workload.mix.operations_percent());
        self.workload = Workload { clients, read_here_ppm, read_stale_ppm, ..Workload::default() };
        self.workload.mix.set_operations_percent(percent);
    }

    /// Makes the links of all nodes slow, or those of one.
    fn add_peer_links(&mut self, stream: &mut Stream, bytes_per_second: u64) {
        let round_trip_ms = draw_round_trip_ms(stream);
        let node = stream.one_in(3).then(|| stream.between(1, self.nodes));
        self.add_whole_run_setting(Fault::PeerLinks { round_trip_ms, bytes_per_second, node });
    }

    /// Makes processing `factor` times slower than on a real processor, and divides the work limits per loop iteration
    /// by it.
    fn slow_down_processing(&mut self, factor: u64) {
        self.add_whole_run_setting(Fault::WorkPrice { unit_ns: factor * REAL_WORK_UNIT_NS });
        for name in WORK_LIMIT_NAMES {
            let bound = bounds::find_by_name(name).expect("each ration is a bound");
            self.lower_bound_to(name, (bound.default / factor).max(bound.lowest));
        }
    }

    fn add_whole_run_setting(&mut self, fault: Fault) {
        self.faults.insert(0, TimedFault { at_ms: 0, fault });
    }
}

impl Workload {
    /// The pause between requests, in microseconds, at which all clients together send at most about
    /// `bytes_per_second`.
    fn pause_us_for_rate(&self, bytes_per_second: u64) -> u64 {
        // Sizes and counts are log-uniform, and at most every second operation is a send.
        let body_bytes = self.body_bytes_max / 8 * self.send_messages_max.div_ceil(3) / 2;
        self.clients * (body_bytes + MESSAGE_OVERHEAD_BYTES) * 1_000_000 / bytes_per_second
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_draw_physics_without_faults_with_restarts_and_with_all_faults() {
        let scenarios = Vec::from_iter(PERFORMANCE_MODEL_SEEDS.take(300).map(Scenario::from_seed));
        for scenario in &scenarios {
            assert!(scenario.performance_model().is_enabled(), "seed {}", scenario.seed);
            assert_eq!(&Scenario::parse(&scenario.to_text()).expect("it can be run"), scenario);
        }
        let faultless = scenarios.iter().filter(|it| it.is_faultless()).count();
        let gentle = scenarios.iter().filter(|it| it.has_only_restart_faults()).count();
        assert!(faultless > 50 && gentle > faultless + 50 && gentle < 250, "{faultless}, {gentle}");
    }
}
