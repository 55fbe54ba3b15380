//! Scenarios that corrupt any number of nodes, amid elections and membership changes.
//!
//! In each round some or all nodes stop, are corrupted in several places, and start again. A round may begin before the
//! last one is repaired. The damage budget skips only what would destroy the last intact copy.
//!
//! The seeds of recovery alone leave all nodes but one intact, so that nothing is skipped, and restart that one every few
//! milliseconds.

use super::draw::{convergence_timeout_ms, draw_disk, draw_engine_settings, draw_network};
use super::exclusions::FaultClass;
use super::{Fault, Scenario, WorkloadKind, World};
use crate::hardware::damage::Decay;
use crate::support::streams::Stream;
use core::ops::Range;

pub(crate) const CORRUPTION_SEEDS: Range<u64> = 7_000_000_000..8_000_000_000;
pub(crate) const RECOVERY_SEEDS: Range<u64> = 7_900_000_000..CORRUPTION_SEEDS.end;

impl Scenario {
    /// A short run of the workload `operations`, for [`add_corruption_rounds`](Self::add_corruption_rounds).
    pub(super) fn for_corruption(seed: u64) -> Self {
        let stream = &mut Stream::new(seed, "corruption scenario");
        let mut it = Self::without_faults(seed, stream, 0);
        (it.nodes, it.faults_ms) = (stream.pick(&[2, 3, 3, 3, 4, 5]), stream.between(2_000, 5_000));
        (it.engine, it.disk) = (draw_engine_settings(stream), draw_disk(stream));
        (it.engine.election_timeout_ms, it.engine.heartbeat_interval_ms) = (100, 20);
        it.engine.sessions_max = it.engine.sessions_max.max(8);
        stream.maybe_pick(3, &mut it.engine.snapshot_log_bytes, &[1 << 20]);
        it.healing_ms = convergence_timeout_ms(&it.engine);
        it.workload.clients = stream.between(1, 3);
        it.workload.pause_us = it.workload.clients * stream.pick(&[15_000, 50_000, 500_000]);
        it.workload.body_bytes_max = stream.pick(&[100, 1_000]);
        it.workload.request_timeout_ms = 150;
        if RECOVERY_SEEDS.contains(&seed) {
            (it.nodes, it.faults_ms) = (3, stream.between(500, 1_200));
            it.engine.snapshot_log_bytes = stream.pick(&[1_000, 3_000, 1 << 20]);
            // In a short log, one corruption soon meets the traces of another.
            it.workload.pause_us = it.workload.clients * stream.pick(&[10_000, 40_000, 500_000]);
            it.disk = Default::default();
            return it;
        }
        if stream.one_in(3) {
            it.network = draw_network(stream);
            it.network.latency_us_max = it.network.latency_us_max.min(20_000);
        }
        if stream.one_in(2) {
            (it.spares, it.admin.pause_ms) = (stream.between(0, 3), stream.pick(&[20, 100, 300]));
        }
        let plan = it.plan(Stream::new(seed, "faults"));
        match stream.below(3) {
            0 => it.faults = plan.draw_election_storm(),
            1 => it.faults = plan.draw_with_mean_pause(500),
            _ => {}
        }
        it
    }

    /// Replaces the scenario's corruption.
    pub(super) fn add_corruption_rounds(&mut self, world: World, workloads: &[WorkloadKind]) {
        let stream = &mut Stream::new(self.seed, "corruption rounds");
        // Only the operator of the lockstep world keeps a voter that has the last copy of something.
        if world != World::Lockstep {
            (self.spares, self.admin) = Default::default();
        }
        // Most of a larger segment would be filler.
        self.engine.segment_bytes_max = stream.pick(&[4_096, 16_384]);
        self.faults.retain(|timed| timed.fault.class() != Some(FaultClass::Corruption));
        let mut kinds = vec![Decay::Bit; 3];
        let optional = [Decay::Page, Decay::SnapshotBit, Decay::IndexBit];
        kinds.extend(optional.into_iter().filter(|_| stream.one_in(2)));
        kinds.extend((self.admin.pause_ms == 0 && stream.one_in(3)).then_some(Decay::Truncation));
        let mut at_ms = stream.between(self.faults_ms / 8, self.faults_ms / 2);
        if RECOVERY_SEEDS.contains(&self.seed) {
            at_ms = self.add_recovery_rounds(stream);
        }
        while at_ms < self.faults_ms {
            self.add_corruption_round(at_ms, &kinds, stream);
            at_ms += stream.between(1, self.faults_ms / 2) / stream.pick(&[1, 1, 8]);
        }
        self.drop_faults_of_absent_nodes();
        self.remove_excluded_faults(workloads);
        self.faults.sort_by_key(|timed| timed.at_ms);
    }

    /// Stops, corrupts and starts one node again and again, often before it is repaired. Returns when that ends.
    fn add_recovery_rounds(&mut self, stream: &mut Stream) -> u64 {
        let node = stream.between(1, self.nodes);
        self.engine.segment_bytes_max = 4_096;
        // A node that has lost files may stay down, which would end the rounds.
        let odds = |it: &Decay| if *it == Decay::File { 10 } else { 3 };
        let mut kinds =
            Vec::from_iter(Decay::SILENT.into_iter().filter(|it| stream.one_in(odds(it))));
        kinds.extend([stream.pick(&[Decay::Bit, Decay::Bit, Decay::Page, Decay::IndexBit])]);
        let (lies, count_max) = (stream.one_in(4), stream.pick(&[2, 4, 10]));
        let pause_ms_max = stream.pick(&[40, 200]);
        if lies {
            (self.workload.pause_us, self.workload.body_bytes_max) =
                (5_000 * self.workload.clients, 3_000);
            self.raise_limits_for_workload();
        }
        let mut at_ms = stream.between(200, 350);
        while at_ms < self.faults_ms {
            if lies {
                self.add(at_ms, Fault::DiskLies { node, lies: true });
                at_ms += stream.between(20, 150);
            }
            let stop =
                if lies || stream.one_in(2) { Fault::Crash { node } } else { Fault::Kill { node } };
            self.add(at_ms, stop);
            if lies {
                self.add(at_ms, Fault::DiskLies { node, lies: false });
            } else {
                for _ in 0..stream.between(0, count_max) {
                    self.add(at_ms + 1, draw_corruption(node, &kinds, stream));
                }
            }
            self.add(at_ms + 2, Fault::Restart { node });
            at_ms += 3 + stream.skewed(1, pause_ms_max);
        }
        at_ms
    }

    fn add_corruption_round(&mut self, at_ms: u64, kinds: &[Decay], stream: &mut Stream) {
        let (stops_all, count_max) = (!stream.one_in(3), stream.pick(&[1, 3, 8]));
        for node in 1..=self.machines() {
            if stops_all || stream.one_in(2) {
                let stop =
                    if stream.one_in(2) { Fault::Kill { node } } else { Fault::Crash { node } };
                let earlier_ms =
                    if stream.one_in(5) { stream.between(0, at_ms.min(1_500)) } else { 0 };
                self.add(at_ms - earlier_ms, stop);
                self.add(at_ms + 10 + stream.skewed(1, 600), Fault::Restart { node });
            }
            for _ in 0..stream.between(1, count_max) {
                let fault = draw_corruption(node, kinds, stream);
                self.add(at_ms + stream.between(1, 9), fault);
            }
        }
    }
}

fn draw_corruption(node: u64, kinds: &[Decay], stream: &mut Stream) -> Fault {
    if stream.one_in(8) {
        let (byte, blanks_sector) = (stream.between(0, 9_999), stream.one_in(2));
        Fault::CorruptLastWrite { node, byte, blanks_sector }
    } else {
        Fault::DiskRot { node, how: stream.pick(kinds) }
    }
}
