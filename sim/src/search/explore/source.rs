//! The families of scenarios from which a search draws, and their shares of its time.

use crate::scenario::World::{self, Gateway, Lockstep, Madsim};
use crate::scenario::dense::{self, Focus};
use crate::scenario::{PERFORMANCE_MODEL_SEEDS, Scenario, WorkloadKind};
use crate::support::releases;
use crate::support::streams::Stream;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Family {
    Dense(Focus),
    /// The seeds of sweeps, including those of upgrades.
    Ordinary,
    /// Slow links, disks and processors.
    Performance,
    Contract,
    /// Schedules alone, which have more clock jumps. In other worlds than madsim, they count as `Contract`.
    Schedules,
    Tour,
}

/// Each family in each world, with its share in percent.
pub(super) const SOURCES: &[(World, Family, u64)] = &[
    (Lockstep, Family::Dense(Focus::Queues), 6),
    (Lockstep, Family::Dense(Focus::Topics), 6),
    (Lockstep, Family::Dense(Focus::Consensus), 8),
    (Lockstep, Family::Dense(Focus::Storage), 6),
    (Lockstep, Family::Dense(Focus::Elections), 7),
    (Lockstep, Family::Dense(Focus::Reads), 5),
    (Lockstep, Family::Dense(Focus::LastWrite), 4),
    (Lockstep, Family::Dense(Focus::Time), 4),
    (Lockstep, Family::Ordinary, 5),
    (Lockstep, Family::Performance, 4),
    (Lockstep, Family::Contract, 12),
    (Madsim, Family::Dense(Focus::Queues), 2),
    (Madsim, Family::Dense(Focus::Topics), 3),
    (Madsim, Family::Dense(Focus::Consensus), 3),
    (Madsim, Family::Ordinary, 4),
    (Madsim, Family::Performance, 3),
    (Madsim, Family::Contract, 2),
    (Madsim, Family::Schedules, 2),
    (Gateway, Family::Ordinary, 8),
    (Gateway, Family::Tour, 3),
    (Gateway, Family::Contract, 3),
];

/// The processor time of an event, relative to the lockstep world. Shares are of these units and not of measured
/// time, so that a search on one thread repeats exactly.
pub(super) const fn event_cost(world: World) -> u64 {
    match world {
        Lockstep => 1,
        Madsim => 5,
        _ => 8,
    }
}

impl Family {
    pub(super) fn can_run(self, workloads: &[WorkloadKind]) -> bool {
        workloads.iter().all(|workload| match self {
            Self::Contract => workload.is_application(),
            Self::Schedules => false,
            Self::Tour => *workload == WorkloadKind::Tour,
            _ => *workload == WorkloadKind::Operations,
        })
    }

    pub(super) fn of(world: World, scenario: &Scenario, chosen: &[WorkloadKind]) -> Self {
        if world == Madsim && chosen.is_empty() && scenario.workloads() == [WorkloadKind::Schedules]
        {
            Self::Schedules
        } else if scenario.has_applications() {
            Self::Contract
        } else if scenario.runs(WorkloadKind::Tour) {
            Self::Tour
        } else if scenario.is_dense() {
            Self::Dense(Focus::of(scenario.seed))
        } else if PERFORMANCE_MODEL_SEEDS.contains(&scenario.seed) {
            Self::Performance
        } else {
            Self::Ordinary
        }
    }

    pub(super) fn draw(
        self,
        world: World,
        chosen: &[WorkloadKind],
        stream: &mut Stream,
    ) -> Scenario {
        let mut draw_with = |own| {
            let seed = stream.between(0, PERFORMANCE_MODEL_SEEDS.start - 1);
            let workloads = if chosen.is_empty() { &[own] } else { chosen };
            world.draw_with(seed, workloads).expect("only worlds that run them are searched")
        };
        match self {
            Self::Dense(focus) => {
                let mut scenario = world.draw(focus.draw_seed(stream));
                // At the rates of ordinary seeds, a flip rarely hits a frame that still decodes.
                if world == Madsim && stream.one_in(4) {
                    scenario.streams.flip_ppm = 20_000;
                }
                scenario
            }
            Self::Schedules => draw_with(WorkloadKind::Schedules),
            Self::Contract => draw_with(WorkloadKind::Contract),
            Self::Tour => draw_with(WorkloadKind::Tour),
            Self::Ordinary | Self::Performance => loop {
                let seeds = match self {
                    Self::Performance => PERFORMANCE_MODEL_SEEDS,
                    _ if world != Gateway && stream.one_in(10) => {
                        stream.pick(releases::below_newest_level()).upgrade_seeds()
                    }
                    _ => 0..PERFORMANCE_MODEL_SEEDS.start,
                };
                let scenario = world.draw(stream.between(seeds.start, seeds.end - 1));
                // A run that is ten times too long is taken a tenth as often.
                if stream.between(0, scenario.estimated_events()) <= dense::EVENTS_MAX {
                    return scenario;
                }
            },
        }
    }
}
