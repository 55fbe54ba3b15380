//! A few scenarios that together cover most of the states reached so far. Sweeps (multi-seed runs) mutate them.
//!
//! Owns the scenario files of a directory (`sim/corpus`), their selection, and their use in a sweep. A scenario that
//! reached a rare state is more likely than a fresh one to reach similar states, so most seeds of such a sweep mutate
//! one of these scenarios.
//! Next: [`coverage`](crate::coverage) for what counts as reached, `scenario::mutate` for the changes.

use crate::checkers::coverage::Coverage;
use crate::scenario::Scenario;
use crate::support::streams::Stream;
use std::fs;
use std::path::{Path, PathBuf};

/// One seed in this many generates a fresh scenario instead of mutating one from the corpus.
const FRESH_SCENARIO_ONE_IN: u32 = 4;

/// Scenarios with high coverage, used as the base for mutation.
#[derive(Clone, Debug)]
pub struct Corpus {
    /// Sorted by file name; never empty.
    scenarios: Vec<Scenario>,
}

impl Corpus {
    /// Reads the scenario files of a directory.
    ///
    /// # Errors
    /// The directory cannot be read, has no scenario file, or has an invalid one.
    pub fn read(directory: &Path) -> Result<Self, String> {
        let cannot = |error| format!("cannot read {}: {error}", directory.display());
        let mut scenarios = Vec::new();
        for file in scenario_files(directory).map_err(cannot)? {
            let text = fs::read_to_string(&file).map_err(cannot)?;
            let scenario = Scenario::parse(&text);
            scenarios.push(scenario.map_err(|error| format!("{}: {error}", file.display()))?);
        }
        if scenarios.is_empty() {
            return Err(format!("{} has no scenario files", directory.display()));
        }
        Ok(Self { scenarios })
    }

    /// The scenarios, sorted by file name.
    #[must_use]
    pub fn scenarios(&self) -> &[Scenario] {
        &self.scenarios
    }

    /// The scenario for a seed: usually a mutation of one in the corpus, otherwise a fresh one.
    #[must_use]
    pub fn vary(&self, seed: u64) -> Scenario {
        let mut stream = Stream::new(seed, "corpus");
        if stream.one_in(FRESH_SCENARIO_ONE_IN) {
            return Scenario::from_seed(seed);
        }
        self.scenarios[stream.below(self.scenarios.len())].vary(seed)
    }
}

/// The scenario files of a directory, sorted by name.
pub(crate) fn scenario_files(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let files = fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.path()));
    let mut files = files.collect::<Result<Vec<_>, _>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "toml"));
    files.sort();
    Ok(files)
}

/// Greedily chooses up to `max` runs and returns their indices. Each step takes the run that adds the most states, as
/// long as it adds at least `gain_min`.
#[must_use]
pub fn choose(reached: &[&Coverage], max: usize, gain_min: usize) -> Vec<usize> {
    let (mut chosen, mut all) = (Vec::new(), Coverage::default());
    while chosen.len() < max {
        let gains = reached.iter().map(|coverage| all.lacks(coverage));
        // If several runs add equally many states, choose the first.
        let best = gains.enumerate().max_by_key(|(ordinal, gain)| (*gain, usize::MAX - ordinal));
        let Some((ordinal, _)) = best.filter(|(_, gain)| *gain >= gain_min.max(1)) else { break };
        all.merge(reached[ordinal]);
        chosen.push(ordinal);
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::coverage::State;

    #[test]
    fn runs_are_chosen_by_what_they_add() {
        let states: Vec<State> = State::all().take(6).collect();
        let reached = |ordinals: &[usize]| {
            let mut coverage = Coverage::default();
            ordinals.iter().for_each(|ordinal| coverage.add(states[*ordinal]));
            coverage
        };
        let runs = [reached(&[0, 1]), reached(&[0, 1, 2]), reached(&[3, 4]), reached(&[2, 5])];
        let runs: Vec<&Coverage> = runs.iter().collect();
        assert_eq!(choose(&runs, 9, 1), [1, 2, 3]);
        assert_eq!(choose(&runs, 9, 2), [1, 2]);
        assert_eq!(choose(&runs, 1, 1), [1]);
    }
}
