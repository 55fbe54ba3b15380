//! Continues a run from the moment at which it reached a rare state, with other faults.
//!
//! A run is deterministic, so a scenario with the same seed and the same earlier faults reaches that state again.

use super::{Fault, IoKind, LeaderFault, Scenario};
use crate::support::streams::Stream;

/// When and on which node a run reached a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BranchPoint {
    pub(crate) at_us: u64,
    pub(crate) node: u64,
}

impl Scenario {
    /// Adds one to three faults right after `moment`, mostly on its node. `None` if that is not in the fault phase.
    pub(crate) fn continue_from(&self, moment: BranchPoint, stream: &mut Stream) -> Option<Self> {
        use LeaderFault::{Crash, Deafen, Isolate, Kill, Mute, Pause};
        let mut at_ms = Some(moment.at_us / 1_000 + 1).filter(|it| *it < self.faults_ms)?;
        let (mut it, timeout_ms) = (self.clone(), self.engine.election_timeout_ms);
        for _ in 0..stream.between(1, 3) {
            let node = if stream.one_in(3) { stream.between(1, self.nodes) } else { moment.node };
            let for_ms = stream.skewed(1, 5 * timeout_ms);
            let steps = match stream.below(if self.nodes == 1 { 4 } else { 10 }) {
                0 => stream.pick(&[Crash, Kill, Pause]).against(node, for_ms),
                1 => Crash.against(node, for_ms),
                2 => {
                    vec![(0, Fault::CrashAtWrite { node, operations: stream.skewed(0, 8), for_ms })]
                }
                3 => {
                    let io = stream.pick(&[IoKind::Read, IoKind::Sync]);
                    vec![(0, Fault::SlowIo { node, io, delay_ms: for_ms, for_ms })]
                }
                4 | 5 => stream.pick(&[Isolate, Deafen, Mute]).against(node, for_ms),
                6 => vec![(0, Fault::Lag { node, by_ms: for_ms, for_ms })],
                7 => (1..=self.machines()).flat_map(|node| Crash.against(node, for_ms)).collect(),
                _ => vec![(
                    0,
                    Fault::StrikeLeader { blow: stream.pick(&[Crash, Isolate, Pause]), for_ms },
                )],
            };
            steps.into_iter().for_each(|(after_ms, fault)| it.add(at_ms + after_ms, fault));
            at_ms += stream.skewed(0, 3 * timeout_ms);
        }
        it.faults.retain(|timed| timed.at_ms < self.faults_ms);
        it.faults.sort_by_key(|timed| timed.at_ms);
        Some(it)
    }
}
