//! `sim corpus`: selects the high-coverage scenarios that multi-seed runs mutate.

use super::{World, print_line, progress_bar, run, threads};
use crate::checkers::coverage::Coverage;
use crate::scenario::Scenario;
use crate::search::corpus::{Corpus, choose, scenario_files};
use crate::sweep::{self, Seeds, Shard};
use clap::Args;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The arguments of `sim corpus`.
#[derive(Args, Debug)]
pub struct Arguments {
    /// The corpus directory. Its scenarios run first, and are kept unless others cover more.
    directory: PathBuf,
    /// Additional seeds to choose from, from A up to but excluding B.
    #[arg(long, value_name = "A..B", value_parser = run::parse_seeds)]
    seeds: Range<u64>,
    /// Scenarios to keep at most.
    #[arg(long, value_name = "N", default_value_t = 12)]
    max: usize,
    /// Keep a scenario only if it covers at least this many new states.
    #[arg(long, value_name = "N", default_value_t = 10)]
    gain_min: usize,
    /// Number of threads; one per processor by default.
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
}

/// Runs the existing corpus and the seeds, and keeps the scenarios that together cover the most states.
///
/// # Errors
/// A file cannot be read or written.
pub fn run(arguments: &Arguments) -> Result<bool, String> {
    let directory = &arguments.directory;
    let world = World::Lockstep.runner()?;
    let mut runs: Vec<(Scenario, Coverage)> = Vec::new();
    if directory.exists() {
        for scenario in Corpus::read(directory)?.scenarios() {
            let coverage = sweep::run_guarded(scenario, world).coverage;
            runs.push((scenario.clone(), coverage));
        }
    }
    let seeds = Seeds { range: arguments.seeds.clone(), shard: Shard::WHOLE };
    let bar = progress_bar(seeds.count());
    let run = |seed| sweep::run_guarded(&Scenario::from_seed(seed), world);
    sweep::sweep(&seeds, threads(arguments.jobs), &run, |outcome| {
        bar.inc(1);
        runs.push((Scenario::from_seed(outcome.seed), outcome.coverage));
        true
    });
    bar.finish_and_clear();
    let reached: Vec<&Coverage> = runs.iter().map(|(_, coverage)| coverage).collect();
    let chosen = choose(&reached, arguments.max, arguments.gain_min);
    write(directory, chosen.iter().map(|ordinal| &runs[*ordinal].0))?;
    let (mut all, mut kept) = (Coverage::default(), Coverage::default());
    reached.iter().for_each(|coverage| all.merge(coverage));
    chosen.iter().for_each(|ordinal| kept.merge(reached[*ordinal]));
    print_line(&format!(
        "{} scenarios reach {} of the {} states that {} runs reach",
        chosen.len(),
        kept.len(),
        all.len(),
        runs.len()
    ));
    Ok(true)
}

/// Replaces the scenario files in the directory.
fn write<'a>(
    directory: &Path,
    scenarios: impl Iterator<Item = &'a Scenario>,
) -> Result<(), String> {
    let cannot = |error| format!("cannot write to {}: {error}", directory.display());
    fs::create_dir_all(directory).map_err(cannot)?;
    let old = scenario_files(directory).map_err(cannot)?;
    old.iter().try_for_each(fs::remove_file).map_err(cannot)?;
    for scenario in scenarios {
        let file = directory.join(format!("{}.toml", scenario.seed));
        fs::write(file, scenario.to_text()).map_err(cannot)?;
    }
    Ok(())
}
