//! The pairs of worlds, workloads and faults that no generated scenario has. All other pairs occur.

use super::{Fault, Scenario, WorkloadKind, World};
use core::fmt;

/// One of the things that a scenario is composed of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Ingredient {
    World(World),
    Workload(WorkloadKind),
    /// Stands for each workload that is an application.
    Applications,
    /// Stands for each workload of embedded nodes.
    Embedded,
    /// Stands for each workload whose nodes begin with empty volumes.
    Supervised,
    Faults(FaultClass),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FaultClass {
    Partitions,
    Crashes,
    Pauses,
    SlowDisks,
    DiskErrors,
    Corruption,
    Clocks,
    Membership,
    Upgrades,
    PerformanceModel,
}

/// Each row excludes one ingredient with each of some others.
const EXCLUSIONS: &[(Ingredient, &[Ingredient], &str)] = {
    use FaultClass::*;
    use Ingredient::{Applications, Embedded, Faults, Supervised, Workload, World as In};
    use WorkloadKind::{
        Definitions, Disasters, Liveness, Locks, Map, Operations, Pipeline, Tour, Volumes,
    };
    &[
        (
            Workload(Operations),
            &[Applications, Workload(Tour)],
            "its reference model has to know every command in the log, and has no schedules",
        ),
        (
            Workload(Tour),
            &[In(World::Lockstep), In(World::Madsim)],
            "only the gateway world speaks HTTP",
        ),
        (
            Workload(Tour),
            &[Applications],
            "its scripts expect a cluster with nothing but their own queues",
        ),
        (
            Workload(Tour),
            &[
                Faults(Pauses),
                Faults(SlowDisks),
                Faults(DiskErrors),
                Faults(Corruption),
                Faults(Clocks),
                Faults(Membership),
                Faults(Upgrades),
                Faults(PerformanceModel),
            ],
            "its scripts are repeated only through partitions and graceful shutdowns",
        ),
        (
            Workload(Definitions),
            &[In(World::Lockstep)],
            "definitions are applied through the client library",
        ),
        (
            Workload(Pipeline),
            &[Applications],
            "it fills the cluster, which then refuses the others' queues",
        ),
        (
            Workload(Liveness),
            &[Faults(PerformanceModel)],
            "its time limit follows from the scenario's disks and latencies",
        ),
        (
            Embedded,
            &[In(World::Lockstep), In(World::Gateway), In(World::Processes)],
            "they start whole embedded nodes, which have no gateway; the tests of `embed` run them on real processes",
        ),
        (
            Embedded,
            &[Workload(Operations), Workload(Tour), Applications],
            "their nodes replicate a map, and no queues",
        ),
        (Workload(Map), &[Workload(Locks)], "its checker has to know every revision of the map"),
        (
            Embedded,
            &[Faults(PerformanceModel)],
            "the simulator sees only the ports of an embedded node, so it cannot count its work",
        ),
        (
            Supervised,
            &[In(World::Lockstep), In(World::Gateway), In(World::Processes)],
            "they start whole nodes on empty simulated disks; the test of the Helm chart does so with real processes",
        ),
        (
            Supervised,
            &[Workload(Operations), Workload(Tour), Applications, Embedded],
            "their checkers take a machine for one node, and here its node id changes",
        ),
        (
            Supervised,
            &[Faults(Upgrades), Faults(PerformanceModel)],
            "their budgets take a machine for one node too",
        ),
        (
            Workload(Disasters),
            &[Workload(Volumes), Faults(Membership)],
            "its operator alone exchanges volumes",
        ),
        (Workload(Disasters), &[Faults(Corruption)], "its operator alone corrupts copies"),
        (
            In(World::Processes),
            &[Applications, Workload(Tour)],
            "its clients are those of `operations`; the tests of `posthaste` run applications on real nodes",
        ),
        (Faults(PerformanceModel), &[Faults(Upgrades)], "each has a range of seeds of its own"),
    ]
};

pub(super) fn reason_to_exclude(one: Ingredient, other: Ingredient) -> Option<&'static str> {
    let excludes = |(left, rights, _): &&(Ingredient, &[Ingredient], &str)| {
        let has = |a, b| left.includes(a) && rights.iter().any(|right| right.includes(b));
        one != other && (has(one, other) || has(other, one))
    };
    EXCLUSIONS.iter().find(excludes).map(|(.., reason)| *reason)
}

impl Ingredient {
    fn includes(self, other: Self) -> bool {
        self == other
            || matches!((self, other), (Self::Applications, Self::Workload(it)) if it.is_application())
            || matches!((self, other), (Self::Embedded, Self::Workload(it)) if it.is_embedded())
            || matches!((self, other), (Self::Supervised, Self::Workload(it)) if it.is_supervised())
    }
}

impl fmt::Display for Ingredient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::World(world) => write!(f, "the {} world", world.name()),
            Self::Workload(workload) => write!(f, "`{workload}`"),
            Self::Applications => f.write_str("applications"),
            Self::Embedded => f.write_str("`map` and `locks`"),
            Self::Supervised => f.write_str("`volumes` and `disasters`"),
            Self::Faults(class) => f.write_str(match class {
                FaultClass::Partitions => "partitions",
                FaultClass::Crashes => "crashes",
                FaultClass::Pauses => "pauses",
                FaultClass::SlowDisks => "slow disks",
                FaultClass::DiskErrors => "disk errors",
                FaultClass::Corruption => "corruption",
                FaultClass::Clocks => "clock faults",
                FaultClass::Membership => "membership changes",
                FaultClass::Upgrades => "upgrades",
                FaultClass::PerformanceModel => "the performance model",
            }),
        }
    }
}

impl Fault {
    pub(super) const fn class(&self) -> Option<FaultClass> {
        Some(match self {
            Self::Partition { .. }
            | Self::OneWay { .. }
            | Self::CutPair { .. }
            | Self::Bridge { .. }
            | Self::Chain { .. }
            | Self::Lag { .. }
            | Self::Deafen { .. }
            | Self::Mute { .. }
            | Self::HideFromClients { .. }
            | Self::Ambush { .. } => FaultClass::Partitions,
            Self::Crash { .. }
            | Self::CrashAtWrite { .. }
            | Self::CrashAll
            | Self::Kill { .. }
            | Self::Stop { .. }
            | Self::StrikeLeader { .. } => FaultClass::Crashes,
            Self::Pause { .. } | Self::TurnSlow { .. } => FaultClass::Pauses,
            Self::DiskSlow { .. } | Self::SlowIo { .. } => FaultClass::SlowDisks,
            Self::DiskError { .. } | Self::DiskFull { .. } => FaultClass::DiskErrors,
            Self::DiskRot { .. }
            | Self::DiskMisdirect { .. }
            | Self::DiskLies { .. }
            | Self::DiskVanish { .. }
            | Self::CorruptLastWrite { .. } => FaultClass::Corruption,
            Self::TimeServer { .. }
            | Self::ClockJump { .. }
            | Self::ClockRate { .. }
            | Self::ClockFreeze { .. }
            | Self::ClockRepair { .. }
            | Self::WrongTime { .. }
            | Self::Outage { .. }
            | Self::DecideOnTime { .. } => FaultClass::Clocks,
            Self::VolumeLoss { .. } | Self::VolumeReturn { .. } => FaultClass::Membership,
            Self::OldBuild { .. } => FaultClass::Upgrades,
            Self::PeerLinks { .. }
            | Self::ClientLinks { .. }
            | Self::DiskReads { .. }
            | Self::WorkPrice { .. } => FaultClass::PerformanceModel,
            Self::Rejoin { .. }
            | Self::Heal
            | Self::Send
            | Self::Restart { .. }
            | Self::Resume { .. }
            | Self::DiskFree { .. }
            | Self::LowerBound { .. }
            | Self::CancelCalls { .. }
            | Self::PinWorkload { .. }
            | Self::Workload { .. } => return None,
        })
    }

    /// Whether this is a clock fault or the repair of one.
    pub(crate) const fn is_clock_fault(&self) -> bool {
        matches!(self.class(), Some(FaultClass::Clocks))
    }
}

impl Scenario {
    pub(crate) fn has_clock_faults(&self) -> bool {
        self.faults.iter().any(|timed| timed.fault.is_clock_fault())
    }

    pub(super) fn remove_excluded_faults(&mut self, workloads: &[WorkloadKind]) {
        let is_allowed = |class| {
            let excludes =
                |it| reason_to_exclude(Ingredient::Workload(it), Ingredient::Faults(class));
            workloads.iter().all(|it| excludes(*it).is_none())
        };
        self.faults.retain(|timed| timed.fault.class().is_none_or(is_allowed));
        if !is_allowed(FaultClass::Membership) {
            (self.spares, self.admin) = Default::default();
            self.drop_faults_of_absent_nodes();
        }
    }

    /// Drops the faults of nodes that the scenario does not have, and those after its fault phase.
    pub(crate) fn drop_faults_of_absent_nodes(&mut self) {
        let (machines, end_ms) = (self.machines(), self.faults_ms);
        self.faults.retain(|timed| {
            timed.at_ms <= end_ms && timed.fault.nodes().iter().all(|node| *node <= machines)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::agreement::LEVEL_MAX;
    use engine::ids::NodeId;

    fn ingredients(world: World, scenario: &Scenario) -> Vec<Ingredient> {
        let is_old = |node| scenario.level(NodeId(node), 1) < LEVEL_MAX;
        let classes = (scenario.faults.iter().filter_map(|timed| timed.fault.class()))
            .chain((scenario.admin.pause_ms > 0).then_some(FaultClass::Membership))
            .chain((1..=scenario.nodes).any(is_old).then_some(FaultClass::Upgrades));
        let workloads = scenario.workloads().into_iter().map(Ingredient::Workload);
        distinct(workloads.chain(classes.map(Ingredient::Faults)).chain([Ingredient::World(world)]))
    }

    fn distinct(all: impl Iterator<Item = Ingredient>) -> Vec<Ingredient> {
        let mut all = Vec::from_iter(all);
        all.sort_by_cached_key(Ingredient::to_string);
        all.dedup();
        all
    }

    #[test]
    fn exactly_the_listed_pairs_are_never_generated() {
        use WorkloadKind::{Contract, Disasters, Locks, Map, Operations, Tour, Volumes};
        let mut runs = Vec::new();
        for world in [World::Lockstep, World::Madsim, World::Gateway] {
            for (seed, workload) in (0..2_100).zip(
                [Operations, Tour, Contract, Map, Locks, Volumes, Disasters].into_iter().cycle(),
            ) {
                runs.extend(
                    world.draw_with(seed / 7, &[workload]).map(|it| ingredients(world, &it)),
                );
            }
        }
        let corrupted = crate::scenario::corruption::CORRUPTION_SEEDS.take(20);
        runs.extend(corrupted.map(|it| ingredients(World::Lockstep, &Scenario::from_seed(it))));
        let all = distinct(runs.iter().flatten().copied());
        assert_eq!(all.len(), 3 + 19 + 10, "worlds, workloads and classes of faults: {all:?}");
        let mut wrong = Vec::new();
        for (at, &one) in all.iter().enumerate() {
            for &other in &all[at + 1..] {
                let occurs = runs.iter().any(|it| it.contains(&one) && it.contains(&other));
                let are_worlds =
                    matches!((one, other), (Ingredient::World(_), Ingredient::World(_)));
                if occurs == reason_to_exclude(one, other).is_some() && !are_worlds {
                    wrong.push(format!("{one} with {other} occurs: {occurs}"));
                }
            }
        }
        assert_eq!(wrong, [""; 0]);
    }

    #[test]
    fn the_manual_has_this_table() {
        let manual = std::fs::read_to_string("../docs/internals/testing.md").expect("the page");
        for (one, others, reason) in EXCLUSIONS {
            let others = Vec::from_iter(others.iter().map(Ingredient::to_string)).join(", ");
            let row = format!("| {one} | {others} | {reason} |");
            assert!(manual.contains(&row), "{row}");
        }
    }
}
