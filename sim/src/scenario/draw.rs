//! Draws a scenario from a seed.
//!
//! Owns the distribution of configurations. Swarm testing (Groce et al., ISSTA 2012): each
//! seed enables its own subset of fault classes, because a cluster with all kinds of faults at once rarely makes
//! progress. Never looks at the outcome of a run. Next: `plan` for the faults.

use super::{
    Admin, BuggifyPoint, DiskSettings, EngineSettings, EventLoopScheduling, InjectionPoints,
    LatencyDistribution, Mix, Network, PoorLink, Scenario, TcpFaultSettings, Workload,
};
use crate::support::streams::Stream;

impl Scenario {
    pub(super) fn for_operations(seed: u64) -> Self {
        if super::dense::SEEDS.contains(&seed) {
            return Self::dense(seed);
        }
        if super::corruption::CORRUPTION_SEEDS.contains(&seed) {
            return Self::for_corruption(seed);
        }
        if super::timekeeping::TIMEKEEPING_SEEDS.contains(&seed) {
            return Self::for_timekeeping(seed);
        }
        if super::stalls::STALL_SEEDS.contains(&seed) {
            return Self::for_stalls(seed);
        }
        Self::for_last_write(seed)
            .unwrap_or_else(|| Self::without_performance_model(seed).with_performance_model())
            .with_topics()
            .with_slow_io()
    }

    /// The scenario of a seed, without simulated link rates, disk rates or processing time, for callers that cannot
    /// simulate them.
    pub(crate) fn without_performance_model(seed: u64) -> Self {
        let mut shape = Stream::new(seed, "shape");
        let nodes = [3, 3, 3, 3, 5, 5, 1, 2, 4][shape.weighted(&[4, 4, 4, 4, 3, 3, 1, 1, 1])];
        let faults_ms = shape.skewed(3_000, 20_000);
        let engine = draw_engine_settings(&mut Stream::new(seed, "engine settings"));
        let (spares, admin) = draw_membership_churn(&mut Stream::new(seed, "churn"));
        let turns = EventLoopScheduling {
            delay_us_max: shape.pick(&[0, 5, 20, 20, 200, 2_000]),
            points: draw_injection_points(&mut Stream::new(seed, "injection points")),
        };
        let healing_ms = convergence_timeout_ms(&engine);
        let mut scenario = Self {
            seed,
            nodes,
            spares,
            faults_ms,
            healing_ms,
            engine,
            workload: draw_workload(&mut Stream::new(seed, "workload settings")),
            admin,
            network: draw_network(&mut Stream::new(seed, "network settings")),
            streams: TcpFaultSettings::draw(seed),
            disk: draw_disk(&mut Stream::new(seed, "disk settings")),
            turns,
            guards: false,
            faults: Vec::new(),
            tape: None,
        };
        scenario.faults = scenario.plan(Stream::new(seed, "faults")).draw();
        let nodes = scenario.machines();
        scenario.network.poor_links = draw_poor_links(&mut Stream::new(seed, "poor links"), nodes);
        draw_poor_link_faults(&mut Stream::new(seed, "poor ways"), &mut scenario.network);
        let mut scenario = match shape.weighted(&[60, 30, 10, 8]) {
            0 => scenario.with_damage().with_bad_sectors(),
            1 => scenario.into_election_storm().with_damage(),
            2 => scenario.into_stale_leader_run(),
            _ => scenario.into_long_quiet_run(),
        };
        scenario = scenario.with_upgrades().with_quick_restarts();
        scenario.draw_many_clients(&mut Stream::new(seed, "crowd"));
        scenario.draw_body_limit(&mut Stream::new(seed, "body limit"));
        let percent = Stream::new(seed, "operations").pick(&[0, 0, 0, 0, 0, 30, 60, 90]);
        scenario.workload.mix.set_operations_percent(percent);
        scenario.raise_limits_for_workload();
        scenario.draw_bounds();
        scenario.with_time_jump()
    }

    /// Greatly raises the number of clients in one scenario in fifteen. The total request rate hardly rises, so the run
    /// stays short, but each client makes a few requests.
    fn draw_many_clients(&mut self, stream: &mut Stream) {
        if !stream.one_in(15) {
            return;
        }
        let clients = stream.between(50, 300);
        let workload = &mut self.workload;
        let shared_pause_us = workload.pause_us * clients / workload.clients;
        workload.pause_us = shared_pause_us.min(1_000 * self.faults_ms / 4);
        workload.clients = clients;
    }

    /// Chooses the limit on message body size. One scenario in fifteen sends bodies as large as the default limit; four
    /// in fifteen lower the limit as far as their workload allows.
    fn draw_body_limit(&mut self, stream: &mut Stream) {
        let workload = &mut self.workload;
        match stream.weighted(&[1, 4, 10]) {
            0 => {
                workload.body_bytes_max = self.engine.body_bytes_max.into();
                // Send few of these large messages: each stays in memory until the run ends, and only a few fit in one
                // batch.
                workload.send_messages_max = workload.send_messages_max.min(2);
                workload.block_commands_max = workload.block_commands_max.min(2);
                let few_us =
                    workload.clients * 1_000 * self.faults_ms / OPERATIONS_WITH_LARGE_BODIES;
                workload.pause_us = workload.pause_us.max(few_us);
            }
            1 => self.engine.body_bytes_max = BODY_LIMIT_MIN,
            _ => {}
        }
    }

    /// Raises any engine limit that is too low for the workload ever to be served.
    pub(super) fn raise_limits_for_workload(&mut self) {
        let Workload { clients, body_bytes_max, .. } = self.workload;
        let engine = &mut self.engine;
        let longest = u32::try_from(body_bytes_max).expect("bodies have a limit");
        engine.body_bytes_max = engine.body_bytes_max.max(longest);
        if clients >= MANY_CLIENTS_MIN {
            // With many clients and a low session limit, each session would be evicted before it is used.
            let clients = usize::try_from(clients).expect("clients have a limit");
            engine.sessions_max = engine.sessions_max.max(clients);
            engine.waiting_requests_max = engine.waiting_requests_max.max(32);
        }
        if longest > LONG_BODY_BYTES {
            engine.snapshot_chunk_bytes_max = engine.snapshot_chunk_bytes_max.max(100_000);
        }
    }

    /// Converts the scenario to a run of several minutes with little traffic and long timeouts. In it, leases, delays,
    /// dedup windows and sessions expire, tick entries advance log time, and a node may be down for a very long time.
    fn into_long_quiet_run(mut self) -> Self {
        let mut stream = Stream::new(self.seed, "vigil");
        self.faults_ms = stream.between(100_000, 600_000);
        self.engine.election_timeout_ms = stream.pick(&[1_000, 3_000, 5_000]);
        self.engine.heartbeat_interval_ms = self.engine.election_timeout_ms / 5;
        self.engine.dedup_window_millis = stream.pick(&[2_000, 20_000, 100_000]);
        self.healing_ms = convergence_timeout_ms(&self.engine);
        self.network.straggler_ppm = 0;
        self.workload.pause_us = stream.pick(&[500_000, 3_000_000, 10_000_000]);
        self.workload.lease_ms_max = stream.pick(&[5_000, 60_000, 300_000]);
        self.workload.request_timeout_ms = 3_000;
        if self.admin.pause_ms > 0 {
            self.admin.pause_ms = 20_000;
        }
        self.faults = self.plan(stream).draw_sparse();
        self
    }

    /// Converts the scenario to one with elections in rapid succession. Subtle consensus bugs show when logs diverge,
    /// and logs diverge when leaders fail with entries in flight. So entries are sent one by one over a network that is
    /// slow compared with the election timeout, and a fault hits each leader soon after its election.
    pub(super) fn into_election_storm(mut self) -> Self {
        let mut stream = Stream::new(self.seed, "storm");
        self.nodes = stream.pick(&[3, 3, 5]);
        self.faults_ms = stream.between(3_000, 8_000);
        self.engine.election_timeout_ms = 100;
        self.engine.heartbeat_interval_ms = 20;
        self.healing_ms = 24_000;
        if stream.one_in(2) {
            self.engine.batch_bytes_target = 1;
            self.engine.inflight_entries_max = stream.pick(&[1, 1, 4]);
        }
        self.network = Network {
            latency_us_min: 500,
            latency_us_max: stream.pick(&[5_000, 30_000, 50_000]),
            loss_ppm: stream.pick(&[0, 20_000, 200_000]),
            duplicate_ppm: stream.pick(&[0, 20_000]),
            straggler_ppm: stream.pick(&[0, 50_000, 300_000]),
            straggler_us_max: stream.pick(&[100_000, 1_000_000]),
            ..Network::default()
        };
        self.workload.clients = stream.between(2, 5);
        self.workload.pause_us = 10_000;
        self.workload.window = stream.pick(&[4, 32]);
        self.workload.request_timeout_ms = stream.pick(&[50, 150]);
        self.workload.mix =
            Mix { send: 40, take: 10, get: 5, browse: 10, list: 10, ..self.workload.mix };
        if stream.one_in(3) {
            // A stalled flush may finish only after the leader that wrote its entries was replaced.
            self.disk.stall_ppm = 100_000;
            self.disk.stall_us_max = 500_000;
        }
        self.faults = self.plan(stream).draw_election_storm();
        self
    }

    /// Converts the scenario to one that provokes stale reads: successive leaders are replaced without noticing it,
    /// while clients read from all nodes.
    pub(super) fn into_stale_leader_run(mut self) -> Self {
        let mut stream = Stream::new(self.seed, "delusion");
        self.nodes = stream.pick(&[3, 3, 5]);
        (self.spares, self.admin) = (0, Admin::default());
        self.faults_ms = stream.between(5_000, 10_000);
        self.network.loss_ppm = 0;
        self.network.latency_us_max = self.network.latency_us_max.min(5_000);
        self.network.latency_us_min = self.network.latency_us_min.min(5_000);
        self.workload.clients = stream.between(3, 6);
        self.workload.pause_us = 10_000;
        self.workload.request_timeout_ms = stream.pick(&[50, 150, 300]);
        self.workload.mix = Mix { get: 10, browse: 20, list: 20, ..self.workload.mix };
        if stream.one_in(2) {
            // Another way to get a stale leader: isolate a leader that has a read lease while it transfers leadership.
            self.engine.lease_drift_ppm = Some(LEASE_DRIFT_PPM);
            self.admin.pause_ms = 50;
            self.workload.read_here_ppm = 0;
            self.faults = self.plan(stream).draw_interrupted_leader_transfers();
        } else {
            self.faults = self.plan(stream).draw_stale_leaders();
        }
        self
    }

    /// Adds bit rot, misdirected writes, ignored syncs and disk loss to half of the scenarios with at least three nodes
    /// and no operator.
    fn with_damage(mut self) -> Self {
        let mut stream = Stream::new(self.seed, "damage");
        if self.nodes < 3 || self.admin.pause_ms > 0 || !stream.one_in(2) {
            return self;
        }
        let mut plan = self.plan(stream);
        plan.faults = std::mem::take(&mut self.faults);
        self.faults = plan.draw_damage();
        self
    }

    /// Adds unreadable sectors, and corruption of files other than the log, to a third of the scenarios with at least
    /// three nodes and no operator. A small cache forces many reads. Half of them have no other faults, so that peers
    /// hold the damaged entries.
    fn with_bad_sectors(mut self) -> Self {
        let mut stream = Stream::new(self.seed, "bad sectors");
        if self.nodes < 3 || self.admin.pause_ms > 0 || !stream.one_in(3) {
            return self;
        }
        self.engine.log_cache_bytes_max = stream.pick(&[0, 1_000, 20_000]);
        if stream.one_in(2) {
            self.faults.clear();
        }
        let mut plan = self.plan(stream);
        plan.faults = std::mem::take(&mut self.faults);
        self.faults = plan.draw_bad_sectors();
        self
    }
}

/// With at least this many clients, the limits on sessions and waiting requests are raised.
const MANY_CLIENTS_MIN: u64 = 50;
/// The body size, in bytes, that only a few scenarios exceed.
const LONG_BODY_BYTES: u32 = 100_000;
/// Approximate total number of operations in a scenario with the longest bodies.
const OPERATIONS_WITH_LARGE_BODIES: u64 = 200;
/// The lowest limit on message body size, in bytes: the liveness probe at the end of a run sends a body of this size.
const BODY_LIMIT_MIN: u32 = 16;

/// Time allowed for convergence after the fault phase, in milliseconds: enough for a slow node to catch up and for
/// leases to expire.
pub(super) fn convergence_timeout_ms(engine: &EngineSettings) -> u64 {
    20_000 + 40 * engine.election_timeout_ms
}

/// Draws spare machines and an operator who changes the membership, for half of all scenarios.
fn draw_membership_churn(stream: &mut Stream) -> (u64, Admin) {
    if stream.one_in(2) {
        return (0, Admin::default());
    }
    let pause_ms = stream.pick(&[50, 200, 700, 2_000]);
    (stream.between(0, 4), Admin { pause_ms, until_ms: None })
}

/// A lease is safe as long as no two clocks differ in speed by more than this, in parts per million.
pub(super) const LEASE_DRIFT_PPM: u32 = 50_000;
pub(super) fn draw_engine_settings(stream: &mut Stream) -> EngineSettings {
    let mut engine = EngineSettings::default();
    // Small limits are reached often, which exercises the code that handles them. Each is drawn independently.
    if stream.one_in(3) {
        engine.election_timeout_ms = stream.between(100, 1_000);
        engine.heartbeat_interval_ms = (engine.election_timeout_ms / stream.between(5, 10)).max(1);
    }
    stream.maybe_pick(3, &mut engine.batch_bytes_target, &[1, 300, 4_096]);
    stream.maybe_pick(3, &mut engine.inflight_entries_max, &[1, 1, 2, 8]);
    stream.maybe_pick(4, &mut engine.inflight_bytes_max, &[1, 1_000, 20_000]);
    stream.maybe_pick(4, &mut engine.uncommitted_bytes_max, &[2_000, 20_000]);
    stream.maybe_pick(3, &mut engine.log_cache_bytes_max, &[0, 1_000, 20_000]);
    stream.maybe_pick(5, &mut engine.sessions_max, &[2, 4, 8]);
    stream.maybe_pick(5, &mut engine.waiting_requests_max, &[2, 8, 32]);
    stream.maybe_pick(3, &mut engine.dedup_window_millis, &[500, 2_000, 5_000]);
    stream.maybe_pick(2, &mut engine.segment_bytes_max, &[4_096, 16_384, 100_000]);
    if !stream.one_in(4) {
        engine.snapshot_log_bytes = stream.pick(&[2_000, 8_000, 64_000]);
        engine.snapshot_chunk_bytes_max = stream.pick(&[200, 2_000, 1_000_000]);
    }
    if stream.one_in(4) {
        engine.priorities = (0..stream.between(2, 4)).map(|_| stream.pick(&[0, 1, 2])).collect();
    }
    if stream.one_in(4) {
        engine.lease_drift_ppm = Some(LEASE_DRIFT_PPM);
    }
    engine
}

/// Latency gets a non-uniform distribution only if `latency_us_max` is at most this.
const NON_UNIFORM_LATENCY_US_MAX: u64 = 10_000;

pub(super) fn draw_network(stream: &mut Stream) -> Network {
    let latency_us_min = stream.pick(&[1, 50, 100, 500, 5_000]);
    let mut network = Network {
        latency_us_min,
        latency_us_max: latency_us_min * stream.pick(&[1, 2, 5, 20]),
        encode: stream.one_in(4),
        ..Network::default()
    };
    if network.latency_us_max <= NON_UNIFORM_LATENCY_US_MAX {
        network.shape = stream.pick(&[
            LatencyDistribution::Uniform,
            LatencyDistribution::Exponential,
            LatencyDistribution::Bimodal,
        ]);
    }
    stream.maybe_pick(2, &mut network.loss_ppm, &[1_000, 10_000, 50_000, 200_000]);
    stream.maybe_pick(2, &mut network.duplicate_ppm, &[1_000, 20_000, 200_000]);
    if stream.one_in(2) {
        network.straggler_ppm = stream.pick(&[1_000, 10_000, 100_000]);
        network.straggler_us_max = stream.pick(&[10_000, 300_000, 3_000_000]);
    }
    network
}

/// Draws one or two links that are worse than the others, for a quarter of all scenarios.
fn draw_poor_links(stream: &mut Stream, nodes: u64) -> Vec<PoorLink> {
    if nodes < 2 || !stream.one_in(4) {
        return Vec::new();
    }
    let links = (0..stream.between(1, 2)).map(|_| {
        let from = stream.between(1, nodes);
        let to = 1 + (from - 1 + stream.between(1, nodes - 1)) % nodes;
        let slower = stream.pick(&[1, 10, 100]);
        let loss_ppm = stream.pick(&[0, 100_000, 700_000]);
        PoorLink { slower, loss_ppm, ..PoorLink::calm(from, to) }
    });
    links.collect()
}

/// Randomly gives each degraded link extra duplication, extra delays, or its own latency distribution.
fn draw_poor_link_faults(stream: &mut Stream, network: &mut Network) {
    for link in &mut network.poor_links {
        stream.maybe_pick(3, &mut link.duplicate_ppm, &[20_000, 200_000, 700_000]);
        stream.maybe_pick(3, &mut link.straggler_ppm, &[10_000, 100_000, 700_000]);
        if network.latency_us_max <= NON_UNIFORM_LATENCY_US_MAX && stream.one_in(3) {
            link.shape = Some(stream.pick(&[
                LatencyDistribution::Uniform,
                LatencyDistribution::Exponential,
                LatencyDistribution::Bimodal,
            ]));
        }
    }
}

/// In a third of all scenarios, enables a random subset of the injection points.
pub(super) fn draw_injection_points(stream: &mut Stream) -> InjectionPoints {
    if !stream.one_in(3) {
        return InjectionPoints::default();
    }
    let on = BuggifyPoint::ALL.into_iter().filter(|_| stream.one_in(2)).collect();
    InjectionPoints { ppm: stream.pick(&[10_000, 100_000, 300_000]), on }
}

pub(super) fn draw_disk(stream: &mut Stream) -> DiskSettings {
    let latency_us_min = stream.pick(&[1, 50, 100, 1_000]);
    let mut disk = DiskSettings {
        latency_us_min,
        latency_us_max: latency_us_min * stream.pick(&[1, 2, 10]),
        torn_writes: !stream.one_in(4),
        ..DiskSettings::default()
    };
    if stream.one_in(3) {
        disk.stall_ppm = stream.pick(&[1_000, 20_000]);
        disk.stall_us_max = stream.pick(&[20_000, 200_000, 1_000_000]);
    }
    disk
}

pub(super) fn draw_workload(stream: &mut Stream) -> Workload {
    let mut mix = Mix::default();
    if stream.one_in(2) {
        let Mix { lease, take, nack, extend, delete, purge, get, browse, list, watch, .. } =
            &mut mix;
        for weight in [lease, take, nack, extend, delete, purge, get, browse, list, watch] {
            stream.maybe_pick(3, weight, &[0, 0, 1, 10, 30]);
        }
    }
    // Queues with limits, and receivers that often nack.
    if stream.one_in(3) {
        mix.configure = stream.pick(&[1, 2, 5]);
        mix.nack = mix.nack.max(10);
    }
    Workload {
        clients: stream.between(1, 6),
        queues: if stream.one_in(12) { 300 } else { stream.skewed(1, 12) },
        hot_queue_ppm: stream.pick(&[0, 0, 500_000, 900_000]),
        pause_us: stream.pick(&[2_000, 10_000, 20_000, 50_000, 200_000]),
        rest_ppm: stream.pick(&[0, 0, 5_000, 50_000]),
        rest_ms_max: stream.pick(&[300, 3_000]),
        window: stream.pick(&[1, 4, 32, 128]),
        block_commands_max: stream.pick(&[1, 2, 8, 64]),
        send_messages_max: stream.pick(&[1, 1, 3, 20]),
        body_bytes_max: stream.pick(&[0, 100, 100, 100, 1_000, 1_000, 20_000, 100_000]),
        receive_max: stream.pick(&[1, 8, 100]),
        lease_ms_max: stream.pick(&[5, 300, 2_000, 20_000]),
        request_timeout_ms: stream.pick(&[100, 500, 1_000, 3_000]),
        duplicate_id_ppm: stream.pick(&[0, 20_000, 300_000]),
        session_churn_ppm: stream.pick(&[0, 0, 5_000, 50_000]),
        session_resume_ppm: stream.pick(&[0, 0, 5_000, 50_000]),
        read_here_ppm: stream.pick(&[0, 300_000, 1_000_000]),
        read_stale_ppm: stream.pick(&[0, 0, 300_000]),
        mix,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_seeds_draw_equal_scenarios_and_different_ones_differ() {
        assert_eq!(Scenario::from_seed(42), Scenario::from_seed(42));
        assert_ne!(Scenario::from_seed(42), Scenario::from_seed(43));
    }

    #[test]
    fn every_cluster_size_and_calm_runs_are_drawn_by_some_seed() {
        let scenarios: Vec<Scenario> = (0..500).map(Scenario::from_seed).collect();
        for nodes in 1..=5 {
            assert!(scenarios.iter().any(|scenario| scenario.nodes == nodes), "{nodes} nodes");
        }
        let three = scenarios.iter().filter(|scenario| scenario.nodes == 3).count();
        assert!(three > 250, "{three} of 500 have three nodes");
        let calm = scenarios
            .iter()
            .filter(|it| it.faults.iter().all(|timed| timed.fault.is_whole_run_setting()))
            .count();
        assert!(calm > 0, "some seeds break nothing");
    }

    #[test]
    fn each_injection_point_is_on_for_some_seeds_and_none_for_most() {
        let scenarios: Vec<Scenario> = (0..500).map(Scenario::from_seed).collect();
        for point in BuggifyPoint::ALL {
            let on = scenarios.iter().filter(|one| one.turns.points.ppm(point) > 0).count();
            assert!((25..250).contains(&on), "{point:?} is on for {on} of 500");
        }
    }

    #[test]
    fn poor_links_are_poor_in_every_respect_for_some_seeds() {
        let poor_links: Vec<PoorLink> =
            (0..1_000).flat_map(|seed| Scenario::from_seed(seed).network.poor_links).collect();
        let count =
            |is_poor: fn(&PoorLink) -> bool| poor_links.iter().filter(|link| is_poor(link)).count();
        let respects = [
            count(|link| link.slower > 1),
            count(|link| link.loss_ppm > 0),
            count(|link| link.duplicate_ppm > 0),
            count(|link| link.straggler_ppm > 0),
            count(|link| link.shape.is_some()),
        ];
        assert!(respects.iter().all(|count| *count > 30), "{respects:?} of {}", poor_links.len());
    }

    #[test]
    fn some_seeds_draw_crowds_and_some_the_longest_bodies_and_all_can_be_served() {
        let scenarios: Vec<Scenario> = (0..1_000).map(Scenario::from_seed).collect();
        let count = |is_such: fn(&Scenario) -> bool| {
            scenarios.iter().filter(|scenario| is_such(scenario)).count()
        };
        let usual = EngineSettings::default().body_bytes_max;
        let crowds = count(|it| (50..=300).contains(&it.workload.clients));
        assert!((40..100).contains(&crowds), "{crowds} crowds");
        let long = count(|it| it.workload.body_bytes_max == 1024 * 1024);
        assert!((40..100).contains(&long), "{long} with the longest bodies");
        let low = scenarios.iter().filter(|it| it.engine.body_bytes_max < usual).count();
        assert!((150..400).contains(&low), "{low} with a low limit");
        for scenario in &scenarios {
            scenario.check().expect("it can be run");
        }
    }
}
