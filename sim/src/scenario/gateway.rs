//! Generates the scenarios of the gateway runner.
//!
//! The gateway's availability rules hold only with few faults, so most seeds have one kind of fault on a healthy
//! network. Next: `madsim::gateway` for the clients, which are derived from the seed.

use super::physics::has_performance_model;
use super::{Admin, EngineSettings, Fault, Scenario, TimedFault, Workload};
use crate::support::releases::PREVIOUS_LEVEL;
use crate::support::streams::Stream;
use std::collections::BTreeSet;

/// Longest fault phase, in milliseconds.
const FAULTS_MS_MAX: u64 = 10_000;
/// Time before the first fault.
const FAULT_FREE_WARMUP_MS: u64 = 1_000;
/// Time allowed after the fault phase, in milliseconds: enough for reconnect backoffs, message delays and visibility
/// timeouts to end, and for the queues to be drained.
const CONVERGENCE_TIMEOUT_MS: u64 = 90_000;
/// Time between two graceful shutdowns; long enough for a node to stop and restart.
const STOP_INTERVAL_MS: u64 = 4_000;

impl Scenario {
    /// Whether the gateways have a public URL, and trust the forwarding headers of their callers.
    #[cfg(feature = "sim")]
    pub(crate) fn is_tour_behind_proxy(&self) -> bool {
        self.runs(super::WorkloadKind::Tour) && self.seed % 4 >= 2
    }

    pub(super) fn for_tour(seed: u64) -> Self {
        let stream = &mut Stream::new(seed, "tour");
        let calm = Self::without_faults(seed, stream, 8_000);
        let mut it = match stream.below(3) {
            0 => calm,
            1 => calm.with_node_isolations(stream),
            _ => calm.with_rolling_restart(stream),
        };
        it.faults.retain(|timed| timed.at_ms < it.faults_ms);
        it
    }

    pub(super) fn for_http_operations(seed: u64) -> Self {
        let stream = &mut Stream::new(seed, "gateway scenario");
        let mut scenario = match stream.weighted(&[8, 6, 4, 2]) {
            _ if Self::has_overloading_client(seed) => Self::without_faults(seed, stream, 4_000),
            _ if has_performance_model(seed) => {
                Self::with_random_faults(seed, stream).with_slower_client_links()
            }
            0 => Self::with_random_faults(seed, stream),
            1 => Self::without_faults(seed, stream, 10_000).with_node_isolations(stream),
            2 => Self::without_faults(seed, stream, 10_000)
                .with_rolling_restart(stream)
                .with_upgrade(),
            _ => Self::without_faults(seed, stream, 8_000),
        };
        scenario.healing_ms = CONVERGENCE_TIMEOUT_MS;
        let clients = stream.between(3, 6);
        let pause_us = clients * stream.pick(&[30_000, 60_000, 120_000]);
        scenario.workload = Workload { clients, pause_us, ..Workload::default() };
        scenario.faults.retain(|timed| timed.at_ms < scenario.faults_ms);
        scenario.faults.sort_by_key(|timed| timed.at_ms);
        scenario.draw_bounds();
        // Keep the default limit on client connections: each gateway opens several, and cannot serve requests if one is
        // refused.
        let scenario =
            scenario.without_capacity_bounds().without_bounds(&["CLIENT_CONNECTIONS_MAX"]);
        // Keep these too: every call of SNS is valid, so none may be refused.
        scenario.without_bounds(&[
            "COMMAND_WORK_MAX",
            "ENTRY_WORK_MAX",
            "SUBSCRIPTIONS_PER_TOPIC_MAX",
            "FILTERS_PER_TOPIC_MAX",
        ])
    }

    /// Whether the gateway runner adds clients that publish through SNS.
    #[doc(hidden)]
    #[must_use]
    pub fn has_topic(&self) -> bool {
        Stream::new(self.seed, "topic").one_in(3)
    }

    /// Whether the gateway runner may add a client that varies the options of its calls.
    #[cfg(feature = "sim")]
    pub(crate) fn has_varied_options(&self) -> bool {
        Stream::new(self.seed, "varied options").one_in(2)
    }

    /// Among how many edges each gateway spreads its connections.
    #[doc(hidden)]
    #[must_use]
    pub fn gateway_edges(&self) -> usize {
        Stream::new(self.seed, "gateway edges").pick(&[1, 2, 3, 4])
    }

    /// Whether this seed has a client that requests 100 MB at once, which makes the run several times as expensive.
    pub(crate) fn has_overloading_client(seed: u64) -> bool {
        Stream::new(seed, "greedy reader").one_in(30)
    }

    /// A gateway scenario without any faults.
    pub(super) fn without_faults(seed: u64, stream: &mut Stream, faults_ms: u64) -> Self {
        let election_timeout_ms = stream.pick(&[150, 400, 400, 400]);
        let mut engine = EngineSettings {
            election_timeout_ms,
            heartbeat_interval_ms: election_timeout_ms / 5,
            ..EngineSettings::default()
        };
        if !Self::has_overloading_client(seed) {
            stream.maybe_pick(3, &mut engine.snapshot_log_bytes, &[8_000, 64_000]);
        }
        Self {
            seed,
            nodes: stream.pick(&[3, 3, 3, 3, 3, 5]),
            spares: 0,
            faults_ms,
            healing_ms: CONVERGENCE_TIMEOUT_MS,
            engine,
            workload: Default::default(),
            admin: Admin::default(),
            network: Default::default(),
            streams: Default::default(),
            disk: Default::default(),
            turns: Default::default(),
            guards: false,
            faults: Vec::new(),
            tape: None,
        }
    }

    /// The seed's ordinary scenario with random faults, sometimes with graceful shutdowns added. It has no clock
    /// faults, so that timeouts can be checked.
    fn with_random_faults(seed: u64, stream: &mut Stream) -> Self {
        let mut scenario = Self::for_operations(seed);
        scenario.faults_ms = scenario.faults_ms.min(FAULTS_MS_MAX);
        scenario.faults.retain(|timed| !timed.fault.is_clock_fault());
        // Delay all faults, so that the queues are usually set up before the first.
        scenario.faults.iter_mut().for_each(|timed| timed.at_ms += FAULT_FREE_WARMUP_MS);
        scenario.faults_ms += FAULT_FREE_WARMUP_MS;
        scenario.use_default_capacities();
        let engine = &mut scenario.engine;
        engine.election_timeout_ms = engine.election_timeout_ms.min(1_000);
        engine.heartbeat_interval_ms = engine.heartbeat_interval_ms.min(200);
        if stream.one_in(2) { scenario.with_rolling_restart(stream) } else { scenario }
    }

    /// Divides the bandwidth of rate-limited client links by 8; otherwise the small requests of gateway runs would
    /// never be slow.
    fn with_slower_client_links(mut self) -> Self {
        for timed in &mut self.faults {
            if let Fault::ClientLinks { bytes_per_second, .. } = &mut timed.fault {
                *bytes_per_second /= 8;
            }
        }
        self
    }

    /// Cuts one node after the other off from its peers, in one direction or both. Clients still reach it.
    pub(super) fn with_node_isolations(mut self, stream: &mut Stream) -> Self {
        let mut at_ms = stream.between(1_200, 2_500);
        while at_ms + 2_000 < self.faults_ms {
            let node = stream.between(1, self.nodes);
            let (is_mute, is_deaf) = stream.pick(&[(true, true), (true, false), (false, true)]);
            let cuts = [(is_mute, Fault::Mute { node }), (is_deaf, Fault::Deafen { node })];
            cuts.into_iter()
                .filter(|(is_cut, _)| *is_cut)
                .for_each(|(_, cut)| self.add(at_ms, cut));
            // TCP connections survive a short partition, and deliver their buffered data when it ends.
            let (ms_min, ms_max) = stream.pick(&[(400, 1_000), (1_000, 6_000)]);
            at_ms += stream.between(ms_min, ms_max);
            self.add(at_ms, Fault::Heal);
            at_ms += stream.between(500, 4_000);
        }
        self
    }

    /// Adds a rolling restart: one node after the other stops gracefully and starts again.
    pub(super) fn with_rolling_restart(mut self, stream: &mut Stream) -> Self {
        let mut at_ms = stream.between(1_200, 3_000);
        while at_ms < self.faults_ms {
            let node = stream.between(1, self.machines());
            self.add(at_ms, Fault::Stop { node });
            self.add(at_ms + stream.between(1, 1_000), Fault::Restart { node });
            at_ms += STOP_INTERVAL_MS + stream.between(0, 1_000);
        }
        self
    }

    /// In half of the seeds, the nodes that stop begin with the last release, so the feature level rises under load once
    /// the last has restarted. Otherwise the seed chooses the builds, as in the other worlds.
    fn with_upgrade(mut self) -> Self {
        let stopped = BTreeSet::from_iter(self.faults.iter().filter_map(|timed| {
            if let Fault::Stop { node } = timed.fault { Some(node) } else { None }
        }));
        if Stream::new(self.seed, "gateway upgrade").one_in(2) {
            for node in stopped {
                self.add(0, Fault::OldBuild { node, level: PREVIOUS_LEVEL, starts: 1 });
            }
        }
        self
    }

    pub(super) fn add(&mut self, at_ms: u64, fault: Fault) {
        self.faults.push(TimedFault { at_ms, fault });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenarios_can_be_written_and_read_and_some_have_only_orderly_stops() {
        let scenarios: Vec<Scenario> = (0..200).map(Scenario::for_gateway).collect();
        for scenario in &scenarios {
            assert_eq!(&Scenario::parse(&scenario.to_text()).expect("it can be run"), scenario);
        }
        let is_orderly =
            |it: &TimedFault| matches!(it.fault, Fault::Stop { .. } | Fault::Restart { .. });
        let has_only_stops = |it: &&Scenario| {
            let mut faults = it.faults.iter().filter(|timed| !timed.fault.is_whole_run_setting());
            faults.clone().next().is_some() && faults.all(is_orderly)
        };
        let count = scenarios.iter().filter(has_only_stops).count();
        assert!((25..70).contains(&count), "{count} of 200");
    }
}
