//! Coverage-guided search: decides which scenario runs next. Runs nothing and reads no clock.
//!
//! Each `source` of scenarios gets a fixed share of the time. Next: `cli::explore` for the threads and the output.

pub(crate) mod directory;
mod source;

use crate::checkers::coverage::Coverage;
use crate::checkers::outcome::Outcome;
use crate::scenario::{Scenario, WorkloadKind, World};
use crate::support::streams::Stream;
use source::{Family, SOURCES, event_cost};
use std::collections::BTreeSet;
use std::sync::Arc;

/// What a run is charged when it begins, in events, so that threads spread over the sources.
const START_EVENTS: u64 = 500;

#[derive(Clone, Debug)]
pub(crate) struct Input {
    pub(crate) world: World,
    pub(crate) scenario: Arc<Scenario>,
}

struct Source {
    world: World,
    family: Family,
    share: u64,
    spent: u64,
}

pub(crate) struct Search {
    stream: Stream,
    /// The workloads that the user has chosen, if any.
    workloads: Vec<WorkloadKind>,
    /// The scenarios of earlier searches, which run first.
    backlog: Vec<Input>,
    sources: Vec<Source>,
    reached: Vec<Reached>,
}

struct Reached {
    world: World,
    coverage: Coverage,
    features: BTreeSet<u64>,
}

impl Search {
    pub(crate) fn new(
        seed: u64,
        worlds: &[World],
        workloads: &[WorkloadKind],
        backlog: Vec<Input>,
    ) -> Self {
        let sources = SOURCES.iter().filter(|it| worlds.contains(&it.0) && it.1.can_run(workloads));
        let sources =
            sources.map(|&(world, family, share)| Source { world, family, share, spent: 0 });
        let reached = worlds.iter().map(|&world| Reached {
            world,
            coverage: Coverage::default(),
            features: BTreeSet::new(),
        });
        Self {
            stream: Stream::new(seed, "search"),
            workloads: workloads.to_vec(),
            backlog,
            sources: sources.collect(),
            reached: reached.collect(),
        }
    }

    pub(crate) fn backlog_len(&self) -> usize {
        self.backlog.len()
    }

    pub(crate) fn next_input(&mut self) -> Input {
        if let Some(input) = self.backlog.pop() {
            return input;
        }
        let source = self.sources.iter_mut().min_by_key(|it| it.spent / it.share);
        let (source, stream) =
            (source.expect("each simulated world has sources"), &mut self.stream);
        source.spent += START_EVENTS * event_cost(source.world);
        let scenario = source.family.draw(source.world, &self.workloads, stream);
        Input { world: source.world, scenario: Arc::new(scenario) }
    }

    /// If the run passed and reached something new, and so belongs in the corpus: the new probes among that.
    pub(crate) fn record(
        &mut self,
        Input { world, scenario }: &Input,
        outcome: &Outcome,
    ) -> Option<Vec<&'static str>> {
        let (family, is_ok) =
            (Family::of(*world, scenario, &self.workloads), outcome.verdict.is_ok());
        if let Some(source) =
            self.sources.iter_mut().find(|it| (it.world, it.family) == (*world, family))
        {
            source.spent += family.cost(*world, &outcome.counts);
        }
        let reached = self.reached.iter_mut().find(|it| is_ok && it.world == *world)?;
        let known = reached.features.len();
        let probes = outcome.coverage.hits_beyond(&reached.coverage).collect();
        reached.coverage.merge(&outcome.coverage);
        reached.features.extend(outcome.coverage.features());
        (reached.features.len() > known).then_some(probes)
    }

    pub(crate) fn feature_count(&self) -> usize {
        self.reached.iter().map(|it| it.features.len()).sum()
    }

    /// The probes of the searched worlds, and whether each was reached.
    pub(crate) fn probes(&self) -> Vec<(String, bool)> {
        let mut all = Vec::new();
        for Reached { world, coverage, .. } in &self.reached {
            all.extend(coverage.bound_probes(world.bounds_to_cover()));
            match world {
                World::Lockstep => all.extend(coverage.lockstep_probes()),
                World::Madsim => all.extend(coverage.library_probes()),
                _ => {}
            }
        }
        all
    }
}
