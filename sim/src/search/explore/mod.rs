//! Coverage-guided search: decides which scenario runs next. Runs nothing and reads no clock.
//!
//! Each `source` of scenarios gets a share of the time, which grows while its runs reach something new. Next: `cli::explore` for the threads and the output.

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

/// A source whose every run reaches something new gets this many times its share.
const NOVELTY_FACTOR_MAX: u64 = 8;
/// About this many of a source's latest runs count towards its novelty.
const NOVELTY_RUNS: u64 = 32;
const NOVELTY_MAX: u64 = 1 << 16;

#[derive(Clone, Debug)]
pub(crate) struct Input {
    pub(crate) world: World,
    pub(crate) scenario: Arc<Scenario>,
}

struct Source {
    world: World,
    family: Family,
    share: u64,
    /// The cost of its runs, each discounted by the novelty at that time.
    spent: u64,
    /// The moving average of the runs that reached something new, of `NOVELTY_MAX`.
    novelty: u64,
}

impl Source {
    fn charge(&mut self, cost: u64) {
        self.spent += cost * NOVELTY_MAX / (NOVELTY_MAX + (NOVELTY_FACTOR_MAX - 1) * self.novelty);
    }

    fn note_run(&mut self, is_new: bool) {
        self.novelty =
            (self.novelty * (NOVELTY_RUNS - 1) + u64::from(is_new) * NOVELTY_MAX) / NOVELTY_RUNS;
    }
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
        let sources = sources.map(|&(world, family, share)| Source {
            world,
            family,
            share,
            spent: 0,
            novelty: 0,
        });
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
        source.charge(START_EVENTS * event_cost(source.world));
        let mut scenario = source.family.draw(source.world, &self.workloads, stream);
        scenario.guards = source.world == World::Lockstep;
        Input { world: source.world, scenario: Arc::new(scenario) }
    }

    /// If the run passed and reached something new, and so belongs in the corpus: the new probes among that.
    pub(crate) fn record(
        &mut self,
        Input { world, scenario }: &Input,
        outcome: &Outcome,
    ) -> Option<Vec<&'static str>> {
        let probes = self.merge(*world, outcome);
        let family = Family::of(*world, scenario, &self.workloads);
        if let Some(source) =
            self.sources.iter_mut().find(|it| (it.world, it.family) == (*world, family))
        {
            source.note_run(probes.is_some());
            source.charge(family.cost(*world, &outcome.counts));
        }
        probes
    }

    fn merge(&mut self, world: World, outcome: &Outcome) -> Option<Vec<&'static str>> {
        let reached =
            self.reached.iter_mut().find(|it| outcome.verdict.is_ok() && it.world == world)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_gets_more_time_only_while_it_reaches_something_new() {
        let mut source = Source {
            world: World::Lockstep,
            family: Family::Ordinary,
            share: 1,
            spent: 0,
            novelty: 0,
        };
        let mut price_after = |runs, is_new| {
            (0..runs).for_each(|_| source.note_run(is_new));
            source.spent = 0;
            source.charge(800);
            source.spent
        };
        assert_eq!(price_after(10, false), 800);
        assert!((100..110).contains(&price_after(100, true)));
        assert!((790..=800).contains(&price_after(300, false)));
    }
}
