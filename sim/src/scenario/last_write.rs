//! Scenarios that aim corruption and power loss at the last write, in clusters of one to five nodes.
//!
//! In each round a minority falls behind, the others stop, and all but one of those have their last write corrupted.
//! The node with the intact copy usually starts last.

use super::draw::convergence_timeout_ms;
use super::physics::PERFORMANCE_MODEL_SEEDS;
use super::{EngineSettings, Fault, Scenario};
use crate::support::streams::Stream;

const ROUNDS: u64 = 2;

impl Scenario {
    /// Such a scenario, for one seed in twelve.
    pub(super) fn for_last_write(seed: u64) -> Option<Self> {
        let stream = &mut Stream::new(seed, "last write");
        (stream.one_in(12) && !PERFORMANCE_MODEL_SEEDS.contains(&seed))
            .then(|| Self::draw_last_write(seed, stream))
    }

    pub(super) fn draw_last_write(seed: u64, stream: &mut Stream) -> Self {
        let mut scenario = Self::without_faults(seed, stream, 0);
        scenario.nodes = stream.pick(&[1, 2, 3, 3, 3, 3, 4, 5]);
        scenario.engine = EngineSettings::default();
        if !stream.one_in(4) {
            scenario.engine.segment_bytes_max = stream.pick(&[4_096, 16_384]);
            scenario.engine.snapshot_log_bytes = 8_000;
        }
        scenario.healing_ms = convergence_timeout_ms(&scenario.engine);
        scenario.disk.torn_writes = true;
        scenario.workload.pause_us = stream.pick(&[10_000, 30_000, 500_000]);
        scenario.workload.body_bytes_max = stream.pick(&[100, 2_000]);
        for _ in 0..ROUNDS {
            scenario.add_last_write_round(stream);
        }
        scenario.faults.sort_by_key(|it| it.at_ms);
        scenario
    }

    fn add_last_write_round(&mut self, stream: &mut Stream) {
        let mut nodes: Vec<u64> = (1..=self.nodes).collect();
        nodes.rotate_left(stream.below(self.nodes as usize));
        let behind = if stream.one_in(4) { 0 } else { (nodes.len() - 1) / 2 };
        let (behind, quorum) = nodes.split_at(behind);
        let mut at_ms = self.faults_ms + stream.between(1_000, 2_000);
        behind.iter().for_each(|&node| self.add(at_ms, Fault::Kill { node }));
        at_ms += stream.between(50, 800);
        let ending = stream.below(4);
        for &node in quorum {
            self.add(
                at_ms,
                match ending {
                    0 => Fault::Stop { node },
                    1 => Fault::Kill { node },
                    2 => Fault::Crash { node },
                    _ => Fault::CrashAtWrite { node, operations: 1, for_ms: 400 },
                },
            );
        }
        at_ms += 300;
        let (keeper, victims) = (quorum[0], &quorum[usize::from(quorum.len() > 1)..]);
        for &node in victims {
            let (byte, blanks_sector) = (stream.between(0, 9_999), stream.one_in(4));
            self.add(at_ms, Fault::CorruptLastWrite { node, byte, blanks_sector });
        }
        for node in nodes.iter().copied().filter(|node| *node != keeper) {
            self.add(at_ms + stream.between(1, 50), Fault::Restart { node });
            // Recovery has removed the corrupt bytes by now.
            if stream.one_in(3) {
                self.add(at_ms + 100, Fault::Crash { node });
                self.add(at_ms + 110, Fault::Restart { node });
            }
        }
        at_ms += stream.pick(&[1, 1_000, 1_500]);
        self.add(at_ms, Fault::Restart { node: keeper });
        self.faults_ms = at_ms + 200;
    }
}
