//! The families of scenarios from which a search draws, and their shares of its time.

use crate::releases;
use crate::scenario::contract::{self, SCHEDULE_SEEDS};
use crate::scenario::dense::{self, Focus};
use crate::scenario::{PERFORMANCE_MODEL_SEEDS, Scenario, TOUR_SEEDS};
use crate::streams::Stream;
use crate::world::World::{self, Gateway, Lockstep, Madsim};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Family {
    Dense(Focus),
    /// The seeds of sweeps, including those of upgrades.
    Ordinary,
    /// Slow links, disks and processors.
    Performance,
    Contract,
    /// In other worlds than madsim, these seeds count as `Contract`.
    Schedules,
    Tour,
}

/// Each family in each world, with its share in percent.
pub(super) const SOURCES: &[(World, Family, u64)] = &[
    (Lockstep, Family::Dense(Focus::Queues), 7),
    (Lockstep, Family::Dense(Focus::Topics), 7),
    (Lockstep, Family::Dense(Focus::Consensus), 9),
    (Lockstep, Family::Dense(Focus::Storage), 6),
    (Lockstep, Family::Dense(Focus::Elections), 8),
    (Lockstep, Family::Dense(Focus::Reads), 6),
    (Lockstep, Family::Dense(Focus::LastWrite), 4),
    (Lockstep, Family::Dense(Focus::Time), 5),
    (Lockstep, Family::Ordinary, 6),
    (Lockstep, Family::Performance, 4),
    (Lockstep, Family::Contract, 3),
    (Madsim, Family::Dense(Focus::Queues), 2),
    (Madsim, Family::Dense(Focus::Topics), 3),
    (Madsim, Family::Dense(Focus::Consensus), 3),
    (Madsim, Family::Ordinary, 4),
    (Madsim, Family::Performance, 3),
    (Madsim, Family::Contract, 2),
    (Madsim, Family::Schedules, 2),
    (Gateway, Family::Ordinary, 10),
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
    pub(super) fn of(world: World, scenario: &Scenario) -> Self {
        if scenario.is_dense() {
            Self::Dense(Focus::of(scenario.seed))
        } else if world == Madsim && scenario.tests_schedules() {
            Self::Schedules
        } else if scenario.tests_contract() {
            Self::Contract
        } else if scenario.is_tour() {
            Self::Tour
        } else if PERFORMANCE_MODEL_SEEDS.contains(&scenario.seed) {
            Self::Performance
        } else {
            Self::Ordinary
        }
    }

    pub(super) fn draw(self, world: World, stream: &mut Stream) -> Scenario {
        match self {
            Self::Dense(focus) => {
                let mut scenario = world.draw(focus.draw_seed(stream));
                // At the rates of ordinary seeds, a flip rarely hits a frame that still decodes.
                if world == Madsim && stream.one_in(4) {
                    scenario.streams.flip_ppm = 20_000;
                }
                scenario
            }
            Self::Schedules => {
                world.draw(stream.between(SCHEDULE_SEEDS.start, SCHEDULE_SEEDS.end - 1))
            }
            Self::Contract => {
                world.draw(stream.between(contract::SEEDS.start, contract::SEEDS.end - 1))
            }
            Self::Tour => world.draw(stream.between(TOUR_SEEDS.start, TOUR_SEEDS.end - 1)),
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
