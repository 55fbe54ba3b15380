//! The coverage-guided search for a typed machine. Next: `explain`, which runs and reports each case.

use super::explain::{Runner, run_and_explain};
use super::feedback::Feedback;
use crate::checkers::coverage::Coverage;
use crate::support::streams::Stream;
use crate::sweep;
use crate::worlds::lockstep::state_machine::case::Case;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The most mutations of a seed, which all stand in the command that replays it.
const MUTATIONS_MAX: usize = 16;

/// Makes one run for each seed: its own case, or a mutation by it of a case that has reached something rare.
///
/// # Errors
/// The report of the first run that fails, or the `probes` that none has reached.
pub fn explore(
    seeds: Range<u64>,
    probes: &[&str],
    case_of: &dyn Fn(u64) -> Case,
    run: Runner<'_>,
) -> Result<(), String> {
    if let Some(lineage) = sweep::named_lineage() {
        return run_and_explain(&lineage, true, case_of, run).map(drop).map_err(|it| it.report);
    }
    let (mut feedback, mut reached) = (Feedback::<Vec<u64>>::new(), Coverage::default());
    // For each named state, how often it was reached or picked, and the last case that reached it. In `feedback` they
    // are a few among hundreds of the engine's features.
    let mut named: BTreeMap<&str, (u64, Vec<u64>)> = BTreeMap::new();
    for seed in seeds.clone() {
        let stream = &mut Stream::new(seed, "search");
        let parent = match (stream.below(3), named.values_mut().min_by_key(|(uses, _)| *uses)) {
            (0, _) => None,
            (1, Some((uses, rarest))) => {
                *uses += 1;
                Some(&*rarest)
            }
            _ => feedback.pick(stream),
        };
        let mut lineage =
            parent.filter(|it| it.len() <= MUTATIONS_MAX).cloned().unwrap_or_default();
        lineage.push(seed);
        let outcome =
            run_and_explain(&lineage, seed == seeds.start, case_of, run).map_err(|it| it.report)?;
        reached.merge(&outcome.coverage);
        for name in probes.iter().filter(|it| outcome.coverage.has_hit(it)) {
            let (uses, case) = named.entry(name).or_default();
            *uses += 1;
            if lineage.len() <= MUTATIONS_MAX {
                case.clone_from(&lineage);
            }
        }
        feedback.record(&Arc::new(lineage), &outcome);
    }
    match &Vec::from_iter(probes.iter().filter(|it| !reached.has_hit(it)))[..] {
        [] => Ok(()),
        missed => Err(format!(
            "no run of the seeds {seeds:?} reached {missed:?}; search more seeds, or let the clients get there"
        )),
    }
}
