//! Composes a scenario for a world and some workloads.
//!
//! Next: `draw` for the settings and faults, `applications` for what applications need of them, and `exclusions` for the
//! pairs that are left out.

use super::corruption::CORRUPTION_SEEDS;
use super::exclusions::{Ingredient, reason_to_exclude};
use super::{Fault, Scenario, TimedFault, WorkloadKind, World, seed_ranges};
use crate::support::streams::Stream;

impl Scenario {
    /// Generates a random scenario, determined entirely by `seed`.
    #[must_use]
    pub fn from_seed(seed: u64) -> Self {
        World::Lockstep.draw(seed)
    }

    /// Generates the gateway runner's scenario for a seed.
    #[must_use]
    pub fn for_gateway(seed: u64) -> Self {
        World::Gateway.draw(seed)
    }

    /// The workloads that run side by side.
    #[must_use]
    pub fn workloads(&self) -> Vec<WorkloadKind> {
        let named = Vec::from_iter(self.named_workloads());
        if named.is_empty() { vec![WorkloadKind::Operations] } else { named }
    }

    fn named_workloads(&self) -> impl Iterator<Item = WorkloadKind> {
        self.faults.iter().filter_map(|timed| match timed.fault {
            Fault::Workload { name } => Some(name),
            _ => None,
        })
    }

    pub(crate) fn runs(&self, workload: WorkloadKind) -> bool {
        self.workloads().contains(&workload)
    }

    pub(crate) fn has_applications(&self) -> bool {
        self.named_workloads().any(WorkloadKind::is_application)
    }

    fn add_cancellations(&mut self) {
        let percent = Stream::new(self.seed, "cancellations").pick(&[0, 0, 5, 30]);
        if percent > 0 {
            self.faults.insert(0, TimedFault { at_ms: 0, fault: Fault::CancelCalls { percent } });
        }
    }

    pub(super) fn with_workloads(mut self, workloads: &[WorkloadKind]) -> Self {
        let named = workloads.iter().filter(|it| **it != WorkloadKind::Operations);
        let settings = named.map(|&name| TimedFault { at_ms: 0, fault: Fault::Workload { name } });
        self.faults.splice(..0, settings);
        self
    }
}

impl World {
    /// Generates the scenario of a seed for this environment.
    #[must_use]
    pub fn draw(self, seed: u64) -> Scenario {
        self.compose(seed, &[seed_ranges::workload_of_seed(self, seed)])
    }

    /// Like [`draw`](Self::draw), for these workloads, if there are any.
    ///
    /// # Errors
    /// Why the workloads cannot run together, or not in this world.
    pub fn draw_with(self, seed: u64, workloads: &[WorkloadKind]) -> Result<Scenario, String> {
        self.check_workloads(workloads)?;
        Ok(if workloads.is_empty() { self.draw(seed) } else { self.compose(seed, workloads) })
    }

    pub(crate) fn check_workloads(self, workloads: &[WorkloadKind]) -> Result<(), String> {
        let ingredients = workloads.iter().copied().map(Ingredient::Workload);
        let all = Vec::from_iter(ingredients.chain([Ingredient::World(self)]));
        for (at, &one) in all.iter().enumerate() {
            for &other in &all[at + 1..] {
                if let Some(reason) = reason_to_exclude(one, other) {
                    let fits = |world: &Self| {
                        *world != self
                            && workloads.iter().all(|it| {
                                reason_to_exclude(
                                    Ingredient::Workload(*it),
                                    Ingredient::World(*world),
                                )
                                .is_none()
                            })
                    };
                    let advice = match (
                        other,
                        [Self::Lockstep, Self::Madsim, Self::Gateway].into_iter().find(fits),
                    ) {
                        (Ingredient::World(_), Some(world)) => {
                            format!("; use --world {}", world.name())
                        }
                        _ => String::new(),
                    };
                    return Err(format!("{one} cannot be combined with {other}: {reason}{advice}"));
                }
            }
        }
        Ok(())
    }

    fn compose(self, seed: u64, chosen: &[WorkloadKind]) -> Scenario {
        let workloads = self.resolve_workloads(seed, chosen);
        let mut scenario = match (self, workloads[0]) {
            (Self::Processes, _) => Scenario::without_performance_model(seed),
            (Self::Gateway, WorkloadKind::Operations) => Scenario::for_http_operations(seed),
            (_, WorkloadKind::Operations) => Scenario::for_operations(seed),
            (_, WorkloadKind::Volumes) => Scenario::for_volumes(seed),
            (_, WorkloadKind::Disasters) => Scenario::for_disasters(seed),
            (_, WorkloadKind::Tour) => Scenario::for_tour(seed),
            (_, it) if it.is_embedded() => Scenario::for_embedded_workload(seed),
            _ => Scenario::for_applications(seed, &workloads),
        };
        let can_corrupt =
            |it: &WorkloadKind| *it == WorkloadKind::Operations || it.is_application();
        if CORRUPTION_SEEDS.contains(&seed) && workloads.iter().all(can_corrupt) {
            scenario.add_corruption_rounds(self, &workloads);
        }
        // A cancelled call makes no progress, and delays the next, so not where every call has to be served.
        if self == Self::Madsim
            && !workloads.contains(&WorkloadKind::Liveness)
            && !scenario.is_faultless()
        {
            scenario.add_cancellations();
        }
        scenario.with_workloads(&workloads)
    }

    /// Replaces [`WorkloadKind::Contract`] with applications that go with this world and with the other workloads.
    pub(super) fn resolve_workloads(self, seed: u64, chosen: &[WorkloadKind]) -> Vec<WorkloadKind> {
        use WorkloadKind::*;
        let mut all = Vec::from_iter(chosen.iter().copied().filter(|it| *it != Contract));
        if chosen.contains(&Contract) {
            let mut stream = Stream::new(seed, "applications");
            let usual = [Generated, Workers, Replay, TimeLimits, Housekeeping];
            let mut drawn = Vec::from_iter((seed % 5 == 4).then_some(Pipeline));
            drawn.push(usual[stream.weighted(&[4, 1, 1, 1, 1])]);
            drawn.extend(usual.into_iter().chain([Definitions]).filter(|_| stream.one_in(4)));
            drawn.extend([Schedules, Liveness].into_iter().filter(|_| stream.one_in(6)));
            drawn.extend([Cleanup, Deadlines].into_iter().filter(|_| stream.one_in(4)));
            drawn.extend(stream.one_in(4).then_some(Jobs));
            drawn.extend(stream.one_in(4).then_some(Tenants));
            for workload in drawn {
                all.push(workload);
                if self.check_workloads(&all).is_err() {
                    all.pop();
                }
            }
        }
        all.sort_unstable();
        all.dedup();
        all
    }
}
