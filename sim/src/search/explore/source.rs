//! The families of scenarios from which a search draws, and their shares of its time.

use crate::checkers::outcome::RunStats;
use crate::scenario::WorkloadKind::{
    self, Contract, Disasters, Generated, Liveness, Locks, Map, Operations, Schedules, Tour,
    Volumes,
};
use crate::scenario::World::{self, Gateway, Lockstep, Madsim};
use crate::scenario::corruption::{CORRUPTION_SEEDS, RECOVERY_SEEDS};
use crate::scenario::dense::{self, Focus};
use crate::scenario::stalls::STALL_SEEDS;
use crate::scenario::timekeeping::TIMEKEEPING_SEEDS;
use crate::scenario::{PERFORMANCE_MODEL_SEEDS, Scenario};
use crate::support::releases;
use crate::support::streams::Stream;
use crate::worlds::has_embedded_runner;
use std::ops::Range;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Family {
    Dense(Focus),
    /// The seeds of sweeps, including those of upgrades.
    Ordinary,
    /// Slow links, disks and processors.
    Performance,
    /// Corruption on any number of nodes.
    Corruption,
    /// Restarts, with hardly any work but agreeing on the time.
    Timekeeping,
    /// Freezes and hanging disks, with little other work.
    Stalls,
    /// One node that is corrupted and restarted again and again.
    Recovery,
    /// This workload alone. `Contract` also stands for every other selection of applications.
    Workload(WorkloadKind),
}

/// Each family in each world, with its share in percent while no run reaches anything new.
pub(super) const SOURCES: &[(World, Family, u64)] = &[
    (Lockstep, Family::Dense(Focus::Queues), 5),
    (Lockstep, Family::Dense(Focus::Topics), 5),
    (Lockstep, Family::Dense(Focus::Consensus), 5),
    (Lockstep, Family::Dense(Focus::Storage), 4),
    (Lockstep, Family::Dense(Focus::Elections), 4),
    (Lockstep, Family::Dense(Focus::Reads), 3),
    (Lockstep, Family::Dense(Focus::LastWrite), 2),
    (Lockstep, Family::Dense(Focus::Time), 2),
    (Lockstep, Family::Timekeeping, 5),
    (Lockstep, Family::Stalls, 4),
    (Lockstep, Family::Recovery, 6),
    (Lockstep, Family::Ordinary, 3),
    (Lockstep, Family::Performance, 2),
    (Lockstep, Family::Corruption, 3),
    (Lockstep, Family::Workload(Contract), 4),
    (Lockstep, Family::Workload(Generated), 6),
    (Lockstep, Family::Workload(Liveness), 3),
    (Madsim, Family::Dense(Focus::Queues), 2),
    (Madsim, Family::Dense(Focus::Topics), 3),
    (Madsim, Family::Dense(Focus::Consensus), 3),
    (Madsim, Family::Ordinary, 3),
    (Madsim, Family::Performance, 2),
    (Madsim, Family::Corruption, 1),
    (Madsim, Family::Workload(Contract), 2),
    (Madsim, Family::Workload(Schedules), 2),
    (Madsim, Family::Workload(Map), 2),
    (Madsim, Family::Workload(Locks), 1),
    (Madsim, Family::Workload(Volumes), 1),
    (Madsim, Family::Workload(Disasters), 2),
    (Gateway, Family::Ordinary, 4),
    (Gateway, Family::Workload(Tour), 3),
    (Gateway, Family::Workload(Contract), 3),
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
    /// The processor time of a run, in lockstep events.
    pub(super) const fn cost(self, world: World, counts: &RunStats) -> u64 {
        match self {
            // The simulator sees few events of these nodes.
            Self::Workload(own) if own.is_embedded() || own.is_supervised() => {
                counts.simulated_us / 700
            }
            _ => counts.events * event_cost(world),
        }
    }

    pub(super) fn can_run(self, workloads: &[WorkloadKind]) -> bool {
        if matches!(self, Self::Workload(own) if own.is_embedded()) && !has_embedded_runner() {
            return false;
        }
        workloads.iter().all(|workload| match self {
            Self::Workload(Contract) => workload.is_application(),
            Self::Workload(own) => own == *workload && !own.is_application(),
            _ => *workload == Operations,
        })
    }

    pub(super) fn of(world: World, scenario: &Scenario, chosen: &[WorkloadKind]) -> Self {
        let workloads = scenario.workloads();
        if workloads != [Operations] {
            let own = Self::Workload(workloads[0]);
            let has_share = SOURCES.iter().any(|it| (it.0, it.1) == (world, own));
            if has_share && workloads.len() == 1 && own.can_run(chosen) {
                own
            } else {
                Self::Workload(Contract)
            }
        } else if scenario.is_dense() {
            Self::Dense(Focus::of(scenario.seed))
        } else if PERFORMANCE_MODEL_SEEDS.contains(&scenario.seed) {
            Self::Performance
        } else if RECOVERY_SEEDS.contains(&scenario.seed) {
            Self::Recovery
        } else if STALL_SEEDS.contains(&scenario.seed) {
            Self::Stalls
        } else if CORRUPTION_SEEDS.contains(&scenario.seed) {
            Self::Corruption
        } else if TIMEKEEPING_SEEDS.contains(&scenario.seed) {
            Self::Timekeeping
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
        match self {
            Self::Dense(focus) => {
                let mut scenario = world.draw(focus.draw_seed(stream));
                // At the rates of ordinary seeds, a flip rarely hits a frame that still decodes.
                if world == Madsim && stream.one_in(4) {
                    scenario.streams.flip_ppm = 20_000;
                }
                scenario
            }
            Self::Timekeeping => draw_from(TIMEKEEPING_SEEDS, world, stream),
            Self::Stalls => draw_from(STALL_SEEDS, world, stream),
            Self::Recovery => draw_from(RECOVERY_SEEDS, world, stream),
            Self::Workload(own) => {
                let seed = stream.between(0, PERFORMANCE_MODEL_SEEDS.start - 1);
                let workloads = if chosen.is_empty() { &[own] } else { chosen };
                world.draw_with(seed, workloads).expect("only worlds that run them are searched")
            }
            Self::Ordinary | Self::Performance | Self::Corruption => loop {
                let seeds = match self {
                    Self::Performance => PERFORMANCE_MODEL_SEEDS,
                    Self::Corruption => CORRUPTION_SEEDS.start..RECOVERY_SEEDS.start,
                    _ if world != Gateway && stream.one_in(10) => releases::UPGRADE_SEEDS,
                    _ => 0..PERFORMANCE_MODEL_SEEDS.start,
                };
                let scenario = draw_from(seeds, world, stream);
                // A run that is ten times too long is taken a tenth as often.
                if stream.between(0, scenario.estimated_events()) <= dense::EVENTS_MAX {
                    return scenario;
                }
            },
        }
    }
}

fn draw_from(seeds: Range<u64>, world: World, stream: &mut Stream) -> Scenario {
    world.draw(stream.between(seeds.start, seeds.end - 1))
}
