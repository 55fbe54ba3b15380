//! Extends a scenario with slow I/O, or with faults that last, like the liveness mode of TigerBeetle's simulator.
//!
//! The earlier faults are repaired, and the operator stops. Then a minority gets any faults, and all disks may become slow, for longer than the
//! others may take to make progress. Next: `liveness` for what is required meanwhile.

use super::exclusions::FaultClass;
use super::liveness::{LOG_CACHE_BYTES_MIN, LOSS_PPM_MAX, RECONNECT_MS, STALL_PPM_MAX};
use super::{Fault, IoKind, LatencyDistribution, LeaderFault, Network, Scenario, TimedFault};
use crate::support::streams::Stream;
use std::collections::BTreeSet;

/// A duration that outlasts every fault phase.
const FOR_EVER_MS: u64 = 86_400_000;
const SLOW_IO_DELAYS_MS: [u64; 6] = [10, 40, 100, 200, 400, 1_000];
/// A node reads and syncs far more often than it changes metadata.
const IO_KINDS: [IoKind; 8] = {
    use IoKind::{Metadata, Read, Sync, Write};
    [Read, Read, Read, Write, Sync, Sync, Sync, Metadata]
};

impl Scenario {
    /// In one scenario in six, makes some I/O slow or hang for a while, on one node or on all.
    pub(super) fn with_slow_io(mut self) -> Self {
        let stream = &mut Stream::new(self.seed, "slow I/O");
        if !stream.one_in(6) || self.has_only_restart_faults() {
            return self;
        }
        for _ in 0..stream.between(1, 4) {
            let (at_ms, for_ms) =
                (stream.between(0, self.faults_ms - 1), stream.skewed(100, 5_000));
            let delay_ms = if stream.one_in(3) { for_ms } else { stream.pick(&SLOW_IO_DELAYS_MS) };
            let (io, one) = (stream.pick(&IO_KINDS), stream.between(1, self.machines()));
            for node in if stream.one_in(2) { one..=one } else { 1..=self.machines() } {
                self.add(at_ms, Fault::SlowIo { node, io, delay_ms, for_ms });
            }
        }
        self.faults.sort_by_key(|timed| timed.at_ms);
        self
    }

    pub(super) fn add_lasting_faults(&mut self, stream: &mut Stream) {
        self.bound_latency(stream);
        // The progress limit allows for no small window or work budget, and for no fault that waits for an event.
        self.faults.retain(|timed| {
            (!timed.fault.is_whole_run_setting() || matches!(timed.fault, Fault::OldBuild { .. }))
                && !matches!(timed.fault, Fault::SlowIo { .. } | Fault::Ambush { .. })
        });
        let drawn = core::mem::take(&mut self.engine);
        if stream.one_in(4) {
            self.engine.election_timeout_ms = drawn.election_timeout_ms;
            self.engine.heartbeat_interval_ms = drawn.heartbeat_interval_ms;
        }
        stream.maybe_pick(3, &mut self.engine.snapshot_log_bytes, &[8_000, 64_000]);
        if !stream.one_in(4) {
            self.engine.log_cache_bytes_max = stream.pick(&[0, 1_000]);
        }
        stream.maybe_pick(3, &mut self.engine.segment_bytes_max, &[4_096, 16_384]);
        let minority = self.confine_corruption((self.nodes - 1) / 2);
        let repaired_ms = self.faults_ms;
        self.add_repairs(repaired_ms);
        self.admin.until_ms = (self.admin.pause_ms > 0).then_some(repaired_ms);

        let mut at_ms = repaired_ms + 9_000;
        let faulty_nodes = match stream.below(6) {
            0 | 1 => stream.between(minority.min(1), minority),
            2 => {
                self.slow_down_disks(0, stream);
                0
            }
            _ => {
                let slow_ms = repaired_ms + stream.pick(&[0, RECONNECT_MS, RECONNECT_MS]);
                self.slow_down_disks(slow_ms, stream);
                at_ms = at_ms.max(slow_ms + 4_000);
                stream.between(0, minority)
            }
        };
        for _ in 0..faulty_nodes {
            self.add_lasting_fault(at_ms, stream);
            at_ms += stream.between(0, 1_000);
        }
        if stream.one_in(2) {
            self.add_short_fault(
                at_ms,
                faulty_nodes > 0 || minority < (self.nodes - 1) / 2,
                stream,
            );
        }
        self.workload.request_timeout_ms = self.request_timeout_ms_min();
        self.faults_ms = at_ms + 2_000 + self.progress_limit_ms() * 9 / 8;
    }

    /// Random loss and stalls last for the whole fault phase. They excuse lapsed leases, so most runs have none.
    fn bound_latency(&mut self, stream: &mut Stream) {
        let Network { latency_us_min, latency_us_max, duplicate_ppm, encode, .. } = self.network;
        self.network = Network {
            latency_us_min,
            latency_us_max: latency_us_max.min(10_000),
            shape: LatencyDistribution::Uniform,
            duplicate_ppm,
            encode,
            ..Network::default()
        };
        (self.streams, self.disk.stall_ppm) = Default::default();
        if stream.one_in(3) {
            self.network.loss_ppm = stream.pick(&[0, 10_000, LOSS_PPM_MAX]);
            self.disk.stall_ppm = stream.pick(&[0, 1_000, STALL_PPM_MAX]);
        }
    }

    /// A node with corruption counts as faulty for good, so at most `minority` nodes keep theirs. Returns how many others
    /// may still fail.
    fn confine_corruption(&mut self, minority: u64) -> u64 {
        let mut corrupt = BTreeSet::new();
        self.faults.retain(|TimedFault { fault, .. }| {
            if fault.class() != Some(FaultClass::Corruption) {
                return true;
            }
            if (corrupt.len() as u64) < minority {
                corrupt.extend(fault.nodes());
            }
            fault.nodes().iter().all(|node| corrupt.contains(node))
        });
        minority.saturating_sub(corrupt.len() as u64)
    }

    fn add_repairs(&mut self, at_ms: u64) {
        self.faults.retain(|timed| timed.at_ms < at_ms);
        let mut repairs = vec![Fault::Heal];
        for timed in &self.faults {
            let needed = match timed.fault {
                Fault::Pause { node } => Fault::Resume { node },
                Fault::TurnSlow { node, .. } => Fault::TurnSlow { node, by_us: 0 },
                Fault::DiskSlow { node, .. } => Fault::DiskSlow { node, by_us: 0 },
                Fault::ClockRate { node, .. } => Fault::ClockRate { node, ppm: 0 },
                Fault::DiskFull { node, .. } => Fault::DiskFree { node },
                // These may not have struck yet.
                Fault::DiskError { node } | Fault::CrashAtWrite { node, .. } => {
                    Fault::Kill { node }
                }
                _ => continue,
            };
            if !repairs.contains(&needed) {
                repairs.push(needed);
            }
        }
        repairs.extend((1..=self.machines()).map(|node| Fault::Restart { node }));
        repairs.into_iter().for_each(|fault| self.add(at_ms, fault));
    }

    /// Makes one kind of I/O slow on all nodes, equally or not. Reads may also hang, since sends do not need them.
    fn slow_down_disks(&mut self, at_ms: u64, stream: &mut Stream) {
        let (io, is_uneven) = (stream.pick(&IO_KINDS), stream.one_in(3));
        let mut delay_ms = stream.pick(&SLOW_IO_DELAYS_MS);
        if io == IoKind::Read && stream.one_in(2) {
            delay_ms = FOR_EVER_MS;
        }
        if io == IoKind::Read {
            self.engine.log_cache_bytes_max =
                self.engine.log_cache_bytes_max.max(LOG_CACHE_BYTES_MIN);
        }
        for node in 1..=self.machines() {
            self.add(at_ms, Fault::SlowIo { node, io, delay_ms, for_ms: FOR_EVER_MS });
            if is_uneven {
                delay_ms = stream.pick(&SLOW_IO_DELAYS_MS);
            }
        }
    }

    fn add_lasting_fault(&mut self, at_ms: u64, stream: &mut Stream) {
        use LeaderFault::{Crash, Deafen, Kill, Mute, Pause};
        let [node, other] = [(); 2].map(|()| stream.between(1, self.machines()));
        let for_ms = FOR_EVER_MS;
        let fault = match stream.weighted(&[6, 6, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1]) {
            0 => Fault::SlowIo { node, io: stream.pick(&IO_KINDS), delay_ms: for_ms, for_ms },
            1 => Fault::StrikeLeader {
                blow: stream.pick(&[Crash, Kill, Pause, Deafen, Mute]),
                for_ms,
            },
            2 => Fault::Stop { node },
            3 => Fault::Crash { node },
            4 => Fault::Deafen { node },
            5 => Fault::Mute { node },
            6 => Fault::OneWay { from: node, to: other },
            7 => Fault::CutPair { one: node, other },
            8 => Fault::Bridge { node },
            9 => Fault::TurnSlow { node, by_us: stream.pick(&[20_000, 200_000, 1_000_000]) },
            10 => Fault::DiskFull { node, room_bytes: 0 },
            _ => Fault::DiskError { node },
        };
        self.add(at_ms, fault);
    }

    /// Forces an election under the lasting faults. Beside a faulty node it is mostly a pause, because nothing is required
    /// of a restarted node that cannot hear all voters.
    fn add_short_fault(&mut self, at_ms: u64, has_faulty_node: bool, stream: &mut Stream) {
        let (node, for_ms) = (stream.between(1, self.machines()), stream.between(1, 1_500));
        if has_faulty_node && !stream.one_in(4) {
            self.add(at_ms, Fault::StrikeLeader { blow: LeaderFault::Pause, for_ms });
        } else if stream.one_in(4) {
            self.add(at_ms, Fault::Stop { node });
            self.add(at_ms + for_ms, Fault::Restart { node });
        } else {
            let blow = stream.pick(&[LeaderFault::Kill, LeaderFault::Pause]);
            self.add(at_ms, Fault::StrikeLeader { blow, for_ms });
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::scenario::{WorkloadKind, World};

    #[test]
    fn most_scenarios_with_lasting_faults_require_progress() {
        let requires_progress = |seed: &u64| {
            let scenario = World::Lockstep.draw_with(*seed, &[WorkloadKind::Liveness]);
            scenario.expect("it runs there").steady_periods().iter().any(|it| it.has_majority)
        };
        let count = (0..100).filter(requires_progress).count();
        // Among the others, reads hang on all nodes, or a node restarts beside a faulty one.
        assert!(count > 60, "{count} of 100");
    }
}
