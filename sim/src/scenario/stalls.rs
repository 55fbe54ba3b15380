//! Scenarios of stalls alone: freezes, suspends and hanging disks that outlast every patience, with little other work.
//!
//! A dense run is over before a stall of a second is, and `oracle::stalls` judges each stall as it happens.

use super::draw::{LEASE_DRIFT_PPM, convergence_timeout_ms};
use super::{Fault, IoKind, LeaderFault, Scenario};
use crate::support::streams::Stream;
use core::ops::Range;

pub(crate) const STALL_SEEDS: Range<u64> = 9_000_000_000..10_000_000_000;

impl Scenario {
    pub(super) fn for_stalls(seed: u64) -> Self {
        let stream = &mut Stream::new(seed, "stall scenario");
        let mut it = Self::without_faults(seed, stream, 0);
        it.nodes = stream.pick(&[1, 2, 3, 3, 3]);
        let engine = &mut it.engine;
        (engine.election_timeout_ms, engine.heartbeat_interval_ms) =
            if Stream::new(seed, "timers").one_in(6) { (2_000, 400) } else { (200, 60) };
        engine.lease_drift_ppm = stream.pick(&[None, Some(LEASE_DRIFT_PPM)]);
        stream.maybe_pick(1, &mut engine.log_cache_bytes_max, &[0, 0, 1_000, 1 << 20]);
        it.healing_ms = convergence_timeout_ms(engine);
        // Followers that have missed entries need the leader's disk.
        it.network.loss_ppm = stream.pick(&[0, 0, 100_000]);
        let workload = &mut it.workload;
        workload.clients = stream.between(1, 2);
        workload.pause_us = workload.clients * stream.pick(&[25_000, 60_000, 200_000]);
        (workload.send_messages_max, workload.request_timeout_ms) = (1, 4_000);
        workload.body_bytes_max = stream.pick(&[100, 100, 300_000]);
        it.raise_limits_for_workload();
        let mut at_ms = 2 * it.engine.election_timeout_ms + stream.between(200, 800);
        for _ in 0..stream.between(1, 3) {
            let for_ms = stream.pick(&[500, 1_500, 3_500]);
            let for_ms = stream.between(for_ms / 3, for_ms);
            for _ in 0..stream.between(1, 2) {
                it.add_stall(at_ms + stream.skewed(0, 300), for_ms, stream);
            }
            at_ms += for_ms + stream.between(300, 800);
        }
        it.faults_ms = at_ms;
        it.faults.retain(|it| it.at_ms < at_ms);
        it.faults.sort_by_key(|it| it.at_ms);
        it
    }

    /// Stalls the leader, one node or all of them, or cuts the leader off so that it does not learn what it has missed.
    fn add_stall(&mut self, at_ms: u64, for_ms: u64, stream: &mut Stream) {
        use IoKind::{Metadata, Read, Sync, Write};
        use LeaderFault::{Deafen, Isolate, Pause};
        let one = stream.between(1, self.nodes);
        let nodes = if stream.one_in(2) { one..=one } else { 1..=self.nodes };
        match stream.weighted(&[2, 1, 5]) {
            0 => {
                let blow = stream.pick(&[Pause, Pause, Pause, Isolate, Deafen]);
                self.add(at_ms, Fault::StrikeLeader { blow, for_ms });
            }
            1 => nodes.for_each(|node| {
                self.add(at_ms, Fault::Pause { node });
                self.add(at_ms + for_ms, Fault::Resume { node });
            }),
            _ => {
                let io = stream.pick(&[Read, Read, Read, Write, Sync, Metadata]);
                let delay_ms = if stream.one_in(3) { stream.between(50, 600) } else { for_ms };
                nodes
                    .for_each(|node| self.add(at_ms, Fault::SlowIo { node, io, delay_ms, for_ms }));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenarios_of_stalls_are_valid_and_short() {
        for scenario in STALL_SEEDS.take(200).map(Scenario::from_seed) {
            assert_eq!(Scenario::parse(&scenario.to_short_text()).expect("it is valid"), scenario);
            assert!(!scenario.faults.is_empty() && scenario.faults_ms < 15_000);
        }
    }
}
