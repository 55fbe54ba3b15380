//! The scenarios of the workloads `volumes` and `disasters`: the usual faults, and volumes that are lost and return.

use super::{Fault, Scenario};
use crate::hardware::damage::Decay;
use crate::support::streams::Stream;

/// A replacement takes a few seconds, and several should fit into a run.
const STRETCH: u64 = 2;
const HEALING_MS: u64 = 90_000;
/// Corruption needs a log, so the faults of its seeds leave this much time for the bootstrap.
const BOOTSTRAP_MS: u64 = 4_000;

impl Scenario {
    /// The corruption that a node has to notice and repair.
    pub(crate) const VOLUME_DECAYS: [Decay; 6] = [
        Decay::Bit,
        Decay::Page,
        Decay::SnapshotBit,
        Decay::SnapshotPage,
        Decay::SnapshotTruncation,
        Decay::IndexBit,
    ];

    pub(super) fn for_volumes(seed: u64) -> Self {
        let stream = &mut Stream::new(seed, "volumes");
        let mut scenario = Self::for_service(seed).with_slow_io();
        (scenario.nodes, scenario.spares) = stream.pick(&[(3, 0), (3, 0), (3, 0), (3, 2), (5, 0)]);
        (scenario.healing_ms, scenario.streams.window_bytes) = (HEALING_MS, 0);
        scenario.faults_ms *= STRETCH;
        scenario.faults.iter_mut().for_each(|it| it.at_ms *= STRETCH);
        let has_corruption = seed % 3 == 2;
        if stream.one_in(2) && !has_corruption {
            scenario.disturb_bootstrap(stream);
        }
        for _ in 0..stream.between(1, 5) {
            let (node, at_ms) =
                (stream.between(1, scenario.machines()), stream.between(500, scenario.faults_ms));
            scenario.lose_volume(node, at_ms, 6_000, stream);
        }
        if has_corruption {
            scenario.corrupt_volumes(stream);
        }
        scenario.drop_faults_of_absent_nodes();
        scenario.faults.retain(|it| it.at_ms < scenario.faults_ms);
        scenario.faults.sort_by_key(|it| it.at_ms);
        scenario
    }

    /// The operator draws its actions during the run. It has three machines for production, and three for staging.
    pub(super) fn for_disasters(seed: u64) -> Self {
        let stream = &mut Stream::new(seed, "disasters");
        let mut scenario = Self::for_service(seed).with_slow_io();
        (scenario.nodes, scenario.spares) = (6, 0);
        (scenario.healing_ms, scenario.streams.window_bytes) = (2 * HEALING_MS, 0);
        scenario.faults_ms *= 2 * STRETCH;
        scenario.faults.iter_mut().for_each(|it| it.at_ms *= 2 * STRETCH);
        // So that bodies are in older segments than the snapshot.
        (scenario.engine.snapshot_log_bytes, scenario.engine.segment_bytes_max) = (2_000, 16_384);
        if stream.one_in(2) {
            scenario.faults.clear();
        }
        scenario.faults.sort_by_key(|it| it.at_ms);
        scenario
    }

    /// Half of the corruption is found by a restart, and the rest only when it is read.
    fn corrupt_volumes(&mut self, stream: &mut Stream) {
        // Most of a larger segment would be filler.
        (self.engine.segment_bytes_max, self.engine.snapshot_log_bytes) = (16_384, 2_000);
        self.faults_ms += BOOTSTRAP_MS;
        self.faults.iter_mut().for_each(|it| it.at_ms += BOOTSTRAP_MS);
        for _ in 0..stream.between(2, 10) {
            let node = stream.between(1, self.machines());
            let at_ms = stream.between(BOOTSTRAP_MS, self.faults_ms);
            self.add(at_ms, Fault::DiskRot { node, how: stream.pick(&Self::VOLUME_DECAYS) });
            if stream.one_in(2) {
                self.add_restart(node, at_ms + 1, at_ms + 1 + stream.skewed(1, 500));
            }
        }
    }

    /// A cut link lets some initial members finish long before the others.
    fn disturb_bootstrap(&mut self, stream: &mut Stream) {
        let one = stream.between(1, self.nodes);
        let (other, third) = (one % self.nodes + 1, (one + 1) % self.nodes + 1);
        let span_ms = stream.pick(&[300, 1_000, 8_000]);
        self.add(0, Fault::CutPair { one, other });
        self.add(stream.between(1, span_ms), Fault::Heal);
        for _ in 0..stream.between(1, 3) {
            self.lose_volume(
                stream.pick(&[one, third, third]),
                stream.between(1, span_ms),
                span_ms,
                stream,
            );
        }
    }

    /// The volume may return, and a partition may begin, within `span_ms`.
    fn lose_volume(&mut self, node: u64, at_ms: u64, span_ms: u64, stream: &mut Stream) {
        self.add(at_ms, Fault::VolumeLoss { node });
        self.add(at_ms + stream.skewed(1, 500), Fault::Restart { node });
        if stream.one_in(2) {
            let back_ms = at_ms + stream.between(1, span_ms);
            self.add(back_ms, Fault::VolumeReturn { node });
            self.add(back_ms + stream.skewed(1, 500), Fault::Restart { node });
        }
        if stream.one_in(2) {
            let (node, from_ms) =
                (stream.between(1, self.machines()), at_ms + stream.skewed(0, span_ms));
            self.add(from_ms, Fault::Partition { group: vec![node] });
            self.add(from_ms + stream.between(1, span_ms), Fault::Rejoin { node });
        }
    }
}
