//! Released forms: the size of a seed once chose the workload, and some faults had other names.

use super::{Fault, WorkloadKind, World};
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

impl Fault {
    /// The name under which a run of real processes reports that it has skipped or approximated this fault.
    #[cfg_attr(any(feature = "sim", not(feature = "processes")), allow(dead_code))]
    pub(crate) fn released_name(&self) -> String {
        match self {
            Self::Ambush { .. } => "ambush",
            Self::TurnSlow { .. } => "turn_slow",
            Self::DecideOnTime { .. } => "decide_on_time",
            Self::DiskRot { .. } => "disk_rot",
            Self::DiskMisdirect { .. } => "disk_misdirect",
            Self::DiskLies { .. } => "disk_lies",
            Self::DiskVanish { .. } => "disk_vanish",
            _ => return self.name(),
        }
        .to_owned()
    }
}
