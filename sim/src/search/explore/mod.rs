//! Coverage-guided search: decides which scenario runs next. Runs nothing and reads no clock.
//!
//! Each `source` of scenarios gets a fixed share of the time. With feedback, a dense source makes a third of its runs by
//! continuing or mutating those that reached rare features. Next: `cli::explore` for the threads and the output.

pub(crate) mod directory;
pub(crate) mod feedback;
mod source;

use crate::checkers::coverage::Coverage;
use crate::checkers::outcome::Outcome;
use crate::scenario::{Scenario, WorkloadKind, World};
use crate::support::streams::Stream;
use feedback::Feedback;
use source::{Family, SOURCES, event_cost};
use std::collections::BTreeSet;
use std::sync::Arc;

/// What a run is charged when it begins, in events, so that threads spread over the sources.
const START_EVENTS: u64 = 500;
/// The fresh runs of a source before its first mutation. Until then every feature looks rare.
const WARM_UP_RUNS: u64 = 20;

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
    runs: u64,
    feedback: Feedback<Scenario>,
}

pub(crate) struct Search {
    stream: Stream,
    /// The workloads that the user has chosen, if any.
    workloads: Vec<WorkloadKind>,
    /// The scenarios of earlier searches, which run first.
    backlog: Vec<Input>,
    sources: Vec<Source>,
    reached: Vec<Reached>,
    uses_feedback: bool,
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
        uses_feedback: bool,
    ) -> Self {
        let sources = SOURCES.iter().filter(|it| worlds.contains(&it.0) && it.1.can_run(workloads));
        let sources = sources.map(|&(world, family, share)| Source {
            world,
            family,
            share,
            spent: 0,
            runs: 0,
            feedback: Feedback::new(),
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
            uses_feedback,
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
        let has_parent = self.uses_feedback && source.runs >= WARM_UP_RUNS && stream.one_in(3);
        let scenario = match has_parent.then(|| source.feedback.pick_with_moment(stream)).flatten()
        {
            Some((parent, moment)) => moment
                .and_then(|it| parent.continue_from(it, stream))
                .unwrap_or_else(|| parent.mutate(stream)),
            None => source.family.draw(source.world, &self.workloads, stream),
        };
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
            source.runs += 1;
            if is_ok && scenario.is_dense() && scenario.tape.is_none() {
                source.feedback.record(scenario, outcome);
            }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::dense::Focus;
    use crate::worlds::lockstep::run_scenario;

    #[test]
    fn a_continuation_reaches_the_states_of_its_parent_and_then_takes_another_course() {
        let stream = &mut Stream::new(1, "test");
        let parent = Scenario::from_seed(Focus::Consensus.draw_seed(stream));
        let first = run_scenario(&parent);
        let moments = first.coverage.moments.iter();
        let (feature, moment) = moments
            .filter(|(_, it)| it.at_us < parent.healed_us() / 2)
            .max_by_key(|(_, it)| it.at_us)
            .expect("it reaches some states");
        let second = run_scenario(&parent.continue_from(*moment, stream).expect("it is early"));
        assert_eq!(second.coverage.moments.get(feature), Some(moment));
        assert!(
            second.verdict.is_ok() && second.trace_hash != first.trace_hash,
            "{}",
            second.verdict
        );
    }
}
