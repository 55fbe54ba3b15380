//! The scenarios of the delivery contract: random faults around a long outage. Next: `contract` for their applications.

use super::{Fault, Scenario};
use crate::streams::Stream;
use std::ops::Range;

/// In each simulated world, these seeds run whole applications, and are judged by the delivery contract.
pub const SEEDS: Range<u64> = 4_000_000_000..5_000_000_000;
/// Those of them that run schedules, also with wrong clocks and through outages of up to 400 days.
pub const SCHEDULE_SEEDS: Range<u64> = 4_800_000_000..SEEDS.end;
pub(crate) const OUTAGE_MS_MIN: u64 = 7_000;
/// The time that the applications have to drain their queues after the faults.
const DRAIN_MS: u64 = 300_000;

impl Scenario {
    pub(crate) fn tests_contract(&self) -> bool {
        SEEDS.contains(&self.seed)
    }

    pub(crate) fn tests_schedules(&self) -> bool {
        SCHEDULE_SEEDS.contains(&self.seed)
    }

    pub(crate) fn starts_full(&self) -> bool {
        self.seed % 5 == 4 && !self.tests_schedules()
    }

    pub(super) fn for_contract(seed: u64) -> Self {
        let stream = &mut Stream::new(seed, "contract scenario");
        let mut scenario = Self::without_faults(seed, stream, 8_000);
        match stream.below(4) {
            0 => {}
            1 => scenario = scenario.with_node_isolations(stream).with_rolling_restart(stream),
            _ => {
                let Self { nodes, network, disk, streams, mut faults, .. } =
                    Self::without_performance_model(seed);
                faults.retain(|it| {
                    (scenario.tests_schedules() || !it.fault.is_clock_fault())
                        && !it.fault.is_whole_run_setting()
                });
                // A cluster that loses a founder's disk at once stays at level 1, until an operator replaces that node.
                faults.retain(|it| {
                    !matches!(
                        it.fault,
                        Fault::DiskVanish { .. }
                            | Fault::DiskRot { .. }
                            | Fault::DiskMisdirect { .. }
                            | Fault::DiskLies { .. }
                    )
                });
                scenario = Self { nodes, network, disk, streams, faults, ..scenario };
            }
        }
        scenario.drop_faults_of_absent_nodes();
        if scenario.tests_schedules() && !stream.one_in(4) {
            scenario.add_time_jump_for_schedules(stream);
        } else if !stream.one_in(4) {
            scenario.insert_outage(
                stream.between(1_500, 6_000),
                OUTAGE_MS_MIN + stream.between(0, 5_000),
            );
        }
        scenario.lower_bound_to("REPLAYED_PER_ENTRY_MAX", stream.pick(&[1, 3, 100]));
        scenario.lower_bound_to("REPLAY_BACKLOG_TARGET", stream.pick(&[2, 4, 100]));
        if scenario.starts_full() {
            scenario.lower_bound_to("STATE_BYTES_MAX", stream.between(32, 64) << 10);
        }
        (scenario.healing_ms, scenario.workload.clients, scenario.workload.pause_us) =
            (DRAIN_MS, 8, 100);
        if !scenario.tests_schedules() && !scenario.starts_full() && stream.one_in(3) {
            scenario.add_lasting_faults(stream);
            // One for each task of the applications, so that none waits for another's slow call.
            scenario.workload.clients = 32;
        }
        scenario.faults.sort_by_key(|it| it.at_ms);
        scenario
    }

    fn insert_outage(&mut self, at_ms: u64, for_ms: u64) {
        self.faults.iter_mut().filter(|it| it.at_ms >= at_ms).for_each(|it| it.at_ms += for_ms);
        self.faults_ms += for_ms;
        self.add(at_ms, Fault::CrashAll);
        self.add(at_ms, Fault::Heal);
        (1..=self.nodes).for_each(|node| self.add(at_ms + for_ms, Fault::Restart { node }));
    }

    /// From each power failure of all nodes to the next start of any.
    pub(crate) fn outages_ms(&self) -> impl Iterator<Item = (u64, u64)> {
        self.faults.iter().enumerate().filter(|(_, it)| it.fault == Fault::CrashAll).map(
            |(at, crash)| {
                let restart =
                    self.faults[at..].iter().find(|it| matches!(it.fault, Fault::Restart { .. }));
                // These end with a restart of their own.
                let follow_ups = self.faults.iter().filter_map(|it| match it.fault {
                    Fault::CrashAtWrite { for_ms, .. } | Fault::StrikeLeader { for_ms, .. } => {
                        Some(it.at_ms + for_ms)
                    }
                    _ => None,
                });
                let starts = follow_ups
                    .filter(|at_ms| *at_ms >= crash.at_ms)
                    .chain(restart.map(|it| it.at_ms));
                (crash.at_ms, starts.fold(self.faults_ms, u64::min))
            },
        )
    }
}
