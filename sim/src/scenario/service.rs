//! The scenarios of services that embed their nodes. No fault in them needs an operator to replace a node.

use super::{Fault, Scenario};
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

    /// Restarts each node once, and returns when.
    pub(crate) fn add_service_upgrades(&mut self) -> Vec<u64> {
        let mut stream = Stream::new(self.seed, "service upgrades");
        let upgrades_ms: Vec<_> =
            (0..self.nodes).map(|_| stream.between(1, self.faults_ms / 2)).collect();
        for (node, at_ms) in (1..).zip(&upgrades_ms) {
            self.add_restart(node, *at_ms, at_ms + stream.skewed(1, 500));
        }
        self.faults.sort_by_key(|it| it.at_ms);
        upgrades_ms
    }
}
