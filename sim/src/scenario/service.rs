//! The scenarios of services that embed their nodes. No fault in them needs an operator to replace a node.

use super::{Fault, Scenario};
use crate::hardware::damage::Decay;
use crate::support::releases;
use crate::support::streams::Stream;

const FAULTS_MS: u64 = 8_000;

impl Scenario {
    pub(crate) fn for_service(seed: u64) -> Self {
        let stream = &mut Stream::new(seed, "service scenario");
        let mut scenario = Self::without_faults(seed, stream, FAULTS_MS);
        if stream.one_in(4) {
            scenario = scenario.with_node_isolations(stream).with_rolling_restart(stream);
        } else {
            let Self { nodes, network, disk, streams, mut faults, .. } =
                Self::without_performance_model(seed);
            faults.retain(|it| {
                !it.fault.is_whole_run_setting()
                    && !matches!(
                        it.fault,
                        Fault::DiskError { .. }
                            | Fault::DiskVanish { .. }
                            | Fault::DiskRot { .. }
                            | Fault::DiskMisdirect { .. }
                            | Fault::DiskLies { .. }
                            | Fault::CorruptLastWrite { .. }
                    )
            });
            scenario = Self { nodes, network, disk, streams, faults, ..scenario };
        }
        scenario.engine.snapshot_log_bytes = stream.pick(&[2_000, 20_000, 1 << 26]);
        scenario.admin.pause_ms = 0;
        scenario.drop_faults_of_absent_nodes();
        scenario.faults.sort_by_key(|it| it.at_ms);
        scenario
    }

    pub(super) fn for_embedded_workload(seed: u64) -> Self {
        let mut scenario = Self::for_service(seed).with_slow_io();
        if seed % 2 == 1 {
            scenario.add_service_upgrades();
        }
        if seed % 3 == 2 && scenario.nodes >= 3 {
            scenario.add_service_corruption();
        }
        scenario.add_service_operator();
        scenario
    }

    /// In two seeds of five, an operator changes the members.
    fn add_service_operator(&mut self) {
        let mut stream = Stream::new(self.seed, "service operator");
        self.admin.pause_ms = stream.pick(&[0, 0, 0, 150, 600]);
        if self.admin.pause_ms == 0 {
            return;
        }
        self.spares = stream.between(0, 2);
        for node in self.nodes + 1..=self.machines() {
            let at_ms = stream.between(1, self.faults_ms);
            self.add_restart(node, at_ms, at_ms + stream.skewed(1, 2_000));
        }
        self.faults.sort_by_key(|it| it.at_ms);
    }

    /// Corrupts one node, because the simulator cannot see which entries an embedded node has acknowledged.
    fn add_service_corruption(&mut self) {
        let mut stream = Stream::new(self.seed, "service corruption");
        let node = stream.between(1, self.nodes);
        // Most of a larger segment would be filler.
        self.engine.segment_bytes_max = 16_384;
        for _ in 0..stream.between(1, 4) {
            let at_ms = stream.between(self.faults_ms / 8, self.faults_ms - 600);
            let how = stream.pick(&[
                Decay::Bit,
                Decay::Bit,
                Decay::Page,
                Decay::SnapshotBit,
                Decay::IndexBit,
            ]);
            self.add(at_ms, Fault::DiskRot { node, how });
            self.add(at_ms + 1, Fault::Kill { node });
            self.add(at_ms + 1 + stream.skewed(1, 500), Fault::Restart { node });
        }
        self.faults.sort_by_key(|it| it.at_ms);
    }

    /// Starts each node with the previous release, and restarts it with the newest build.
    pub(crate) fn add_service_upgrades(&mut self) {
        let mut stream = Stream::new(self.seed, "service upgrades");
        let level = releases::PREVIOUS_LEVEL;
        for node in 1..=self.nodes {
            let at_ms = stream.between(1, self.faults_ms / 2);
            self.add(0, Fault::OldBuild { node, level, starts: 1 });
            self.add_restart(node, at_ms, at_ms + stream.skewed(1, 500));
        }
        self.faults.sort_by_key(|it| it.at_ms);
    }

    /// The feature level of a service's node in an incarnation, if it runs an older release then.
    #[cfg(feature = "sim")]
    pub(crate) fn old_service_level(&self, node: u64, life: u64) -> Option<u16> {
        self.old_builds().find(|it| it.0 == node && life <= it.2).map(|it| it.1)
    }
}
