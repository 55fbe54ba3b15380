//! Ranges of seeds that select a workload; docs/reference/sim.md lists them.

use super::{WorkloadKind, World};
use std::ops::Range;

pub(crate) const CONTRACT_SEEDS: Range<u64> = 4_000_000_000..SCHEDULE_SEEDS.start;
pub(crate) const SCHEDULE_SEEDS: Range<u64> = 4_800_000_000..5_000_000_000;
const TOUR_SEEDS: Range<u64> = 6_000_000_000..7_000_000_000;

/// The workload of a seed or a scenario file that names none.
pub(crate) fn workload_of_seed(world: World, seed: u64) -> WorkloadKind {
    match world {
        World::Processes => WorkloadKind::Operations,
        World::Gateway if TOUR_SEEDS.contains(&seed) => WorkloadKind::Tour,
        _ if CONTRACT_SEEDS.contains(&seed) => WorkloadKind::Contract,
        _ if SCHEDULE_SEEDS.contains(&seed) => WorkloadKind::Schedules,
        _ => WorkloadKind::Operations,
    }
}
