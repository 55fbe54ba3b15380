//! `sim mutants` (mutation testing): its arguments, the scheduling of builds and searches, and its output.
//!
//! One thread builds, because a build locks the target directory; `--jobs` threads search in the built programs. At the
//! end an unpatched control build runs every seed and suite that the searches used: a failure that also occurs there
//! proves nothing.
//!
//! With `--json` a line is printed for each planted bug as soon as its searches end:
//!
//! | key | what it says |
//! |---|---|
//! | `mutant`, `found`, `finder` | its name, whether the median search found it, and how it is looked for |
//! | `oracle`, `seeds_to_find`, `cpu_s_to_find`, `shrunk_events` | the rule that saw it, and medians; `null` if there is none |
//! | `searches`, `searches_that_found` | how many there were, and how many of them found it |
//! | `error` | why it could not be tried; replaces the six keys of the two rows above |
//!
//! The last line sums up: `mutants`, `found`, `errors`, `median_seeds_to_find`, `median_shrunk_events`, and
//! `control_failed`, the seeds and suites that fail although nothing is planted.

use super::Error;
use super::hunt::{self, SearchLimits, Trial};
use super::patch::{self, DetectionMethod, Mutant};
use super::score::{self, Score};
use super::scratch::{self, BuildTarget, Scratch};
use crate::terminal::{print_line, threads};
use clap::Args;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, mpsc};

/// The arguments of `sim mutants`.
#[derive(Args, Debug)]
pub struct Arguments {
    /// Only this planted bug; may be repeated.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Only the few bugs that `.ci/run full` checks, with fewer searches for each.
    #[arg(long, conflicts_with = "only")]
    short: bool,
    /// Do not search: build a simulator with this mutant, and print its path. The checkout is not changed.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["only", "short", "json", "starts", "seeds_max", "no_shrink"])]
    build: Option<String>,
    /// Print one JSON object for each planted bug, and one at the end.
    #[arg(long)]
    json: bool,
    /// Number of parallel searches; one per processor by default.
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Searches for each planted bug, each from seeds of its own.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=99))]
    starts: Option<u64>,
    /// Seeds of one search, at most.
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    seeds_max: u64,
    /// Do not shrink the failures.
    #[arg(long)]
    no_shrink: bool,
    /// Where to copy and build; `target/mutants` of the workspace if not given.
    #[arg(long, value_name = "PATH")]
    dir: Option<PathBuf>,
}

impl Arguments {
    fn search_budget(&self) -> SearchLimits {
        SearchLimits {
            starts: self.starts.unwrap_or(if self.short { 3 } else { 5 }),
            seeds_max: self.seeds_max,
            shrinks: !self.no_shrink && !self.short,
        }
    }

    fn select_mutants(&self, mutants: Vec<Mutant>) -> Result<Vec<Mutant>, String> {
        let names = if self.build.is_some() { self.build.as_slice() } else { &self.only };
        let unknown = names.iter().find(|name| mutants.iter().all(|it| it.name != **name));
        if let Some(name) = unknown {
            return Err(format!("there is no sim/mutants/{name}.patch"));
        }
        let is_wanted = |mutant: &Mutant| {
            let is_named = names.is_empty() || names.contains(&mutant.name);
            is_named && (!self.short || mutant.is_in_short_form)
        };
        Ok(mutants.into_iter().filter(is_wanted).collect())
    }
}

/// The result for one mutant: its searches, and the number of events left after shrinking.
type SearchResult = Result<(Vec<Trial>, Option<u64>), Error>;

/// Looks for all planted bugs that `arguments` name and prints the score. Returns whether all were found and
/// the control run was clean.
///
/// # Errors
/// The reason why no mutant could be tested at all.
pub fn run(arguments: &Arguments) -> Result<bool, String> {
    let say = |error: Error| error.to_string();
    let workspace = scratch::workspace().map_err(say)?;
    let directory = arguments.dir.clone().unwrap_or_else(|| workspace.join("target/mutants"));
    let mut mutants = arguments.select_mutants(patch::catalogue(&workspace).map_err(say)?)?;
    // Group the mutants by kind of build.
    mutants.sort_by_key(|mutant| build_kind(&mutant.finder));
    let scratch = Scratch::new(&workspace, &directory).map_err(say)?;
    if let (Some(_), [mutant]) = (&arguments.build, &mutants[..]) {
        print_line(&build_simulator(&scratch, mutant)?.display().to_string());
        return Ok(true);
    }
    scratch.restore().map_err(say)?;
    let controls = build_controls(&scratch, &mutants).map_err(say)?;
    let jobs = threads(arguments.jobs).max(1);
    let total = mutants.len();
    let (mut scores, mut needed, mut broken) = (Vec::new(), MaxSeedsByBuild::new(), 0);
    search_all_mutants(&scratch, mutants, jobs, arguments.search_budget(), |mutant, hunted| {
        match hunted {
            Ok((trials, shrunk)) => {
                record_seeds_needed(&mut needed, &mutant.finder, &trials);
                let score = Score::of(&mutant, &trials, shrunk);
                if arguments.json {
                    print_line(&score.to_json().to_string());
                }
                eprintln!("[{}/{total}] {}", scores.len() + broken + 1, progress_line(&score));
                scores.push(score);
            }
            Err(error) => {
                broken += 1;
                if arguments.json {
                    print_line(&score::not_tried(&mutant, &error).to_string());
                }
                eprintln!("[{}/{total}] error: {error}", scores.len() + broken);
            }
        }
    });
    let failed = run_controls(&controls, &needed, jobs).map_err(say)?;
    scores.sort_by(|a, b| a.mutant.cmp(&b.mutant));
    print_summary(arguments, &scores, broken, &failed);
    let are_found = scores.iter().all(Score::is_found);
    Ok(are_found && broken == 0 && failed.is_empty())
}

/// Builds a simulator with one mutant, for the user to run.
fn build_simulator(scratch: &Scratch, mutant: &Mutant) -> Result<PathBuf, String> {
    let Mutant { name, finder, .. } = mutant;
    if let DetectionMethod::Test(suite) = finder {
        return Err(format!(
            "{name} is found by the test suite {suite}, not by the simulator; run `sim mutants --only {name}`"
        ));
    }
    eprintln!(
        "building a copy of the workspace with sim/mutants/{name}.patch; the first build takes minutes"
    );
    build_mutant(scratch, mutant).map_err(|error| error.to_string())
}

fn build_kind(finder: &DetectionMethod) -> u8 {
    match finder {
        DetectionMethod::Lockstep | DetectionMethod::Check(_) => 0,
        DetectionMethod::Madsim | DetectionMethod::Gateway => 1,
        DetectionMethod::Test(_) => 2,
    }
}

fn build_target_for(finder: &DetectionMethod) -> BuildTarget<'_> {
    match finder {
        DetectionMethod::Lockstep | DetectionMethod::Check(_) => BuildTarget::Sim,
        DetectionMethod::Madsim | DetectionMethod::Gateway => BuildTarget::SimWithMadsim,
        DetectionMethod::Test(suite) => BuildTarget::Test(suite),
    }
}

/// For each method of detecting bugs, the path of a program built without any planted bug, as a control.
type ControlBuilds = Vec<(DetectionMethod, PathBuf)>;

fn build_controls(scratch: &Scratch, mutants: &[Mutant]) -> Result<ControlBuilds, Error> {
    let mut controls = ControlBuilds::new();
    for Mutant { finder, .. } in mutants {
        // The model checker needs no unpatched control build: the test suite `model_check` already shows that it passes
        // without a planted bug.
        if matches!(finder, DetectionMethod::Check(_))
            || controls.iter().any(|(known, _)| known == finder)
        {
            continue;
        }
        eprintln!("building what nothing is planted into, for {}", finder.name());
        let name = format!("control-{}", finder.name().replace(' ', "-"));
        let program = scratch.build(&name, build_target_for(finder))?;
        controls.push((finder.clone(), program));
    }
    Ok(controls)
}

/// Applies the mutant's patch to the scratch copy, builds it, and returns the program's path.
fn build_mutant(scratch: &Scratch, mutant: &Mutant) -> Result<PathBuf, Error> {
    scratch.restore()?;
    scratch.apply(mutant)?;
    scratch.build(&mutant.name, build_target_for(&mutant.finder))
}

/// Builds the mutants in sequence while `jobs` threads search the finished builds for their bugs. Passes each result to
/// `take` as soon as it is ready.
fn search_all_mutants(
    scratch: &Scratch,
    mutants: Vec<Mutant>,
    jobs: usize,
    effort: SearchLimits,
    mut take: impl FnMut(Mutant, SearchResult),
) {
    // Queue one built program per search thread: more would only fill the disk.
    let (ready, waiting) = mpsc::sync_channel::<(Mutant, PathBuf)>(jobs);
    let waiting = Mutex::new(waiting);
    let (sender, results) = mpsc::channel();
    std::thread::scope(|scope| {
        let failures = sender.clone();
        scope.spawn(move || {
            for mutant in mutants {
                let sent = match build_mutant(scratch, &mutant) {
                    Ok(program) => ready.send((mutant, program)).is_ok(),
                    Err(error) => failures.send((mutant, Err(error))).is_ok(),
                };
                if !sent {
                    break;
                }
            }
        });
        for _ in 0..jobs {
            let (waiting, sender) = (&waiting, sender.clone());
            scope.spawn(move || {
                loop {
                    let next = waiting.lock().expect("the lock is not poisoned").recv();
                    let Ok((mutant, program)) = next else { break };
                    let hunted = search_mutant(&mutant, &program, effort);
                    let _ = std::fs::remove_file(&program);
                    if sender.send((mutant, hunted)).is_err() {
                        break;
                    }
                }
            });
        }
        drop(sender);
        results.into_iter().for_each(|(mutant, hunted)| take(mutant, hunted));
    });
}

fn search_mutant(mutant: &Mutant, program: &Path, effort: SearchLimits) -> SearchResult {
    let finder = &mutant.finder;
    let starts = if finder.has_seeds() { effort.starts } else { 1 };
    let search = |ordinal| {
        hunt::search(
            program,
            finder,
            mutant.first_seed() + hunt::first_seed(ordinal),
            effort.seeds_max,
        )
    };
    let trials = (0..starts).map(search).collect::<Result<Vec<Trial>, Error>>()?;
    let seed = score::median_trial(&trials).failed_seed().filter(|_| effort.shrinks);
    let shrunk = seed.map(|seed| hunt::shrink(program, finder, seed)).transpose()?;
    Ok((trials, shrunk.flatten()))
}

/// The most seeds that a successful search needed, by kind of build and starting seed.
type MaxSeedsByBuild = BTreeMap<(u8, u64), u64>;

fn record_seeds_needed(needed: &mut MaxSeedsByBuild, finder: &DetectionMethod, trials: &[Trial]) {
    for trial in trials.iter().filter(|trial| trial.oracle.is_some()) {
        if let Some(seeds) = trial.seeds {
            let most = needed.entry((build_kind(finder), trial.start)).or_default();
            *most = seeds.max(*most);
        }
    }
}

/// Repeats the searches without any planted bug: runs each seed range up to the seed that found a bug, and all test
/// suites, on the unpatched programs. Returns the names of the seeds and suites that fail.
fn run_controls(
    controls: &ControlBuilds,
    needed: &MaxSeedsByBuild,
    jobs: usize,
) -> Result<Vec<String>, Error> {
    let work: Vec<_> = controls
        .iter()
        .flat_map(|(finder, program)| {
            let of_world = needed.iter().filter(|((kind, _), _)| *kind == build_kind(finder));
            let ranges = of_world.map(move |((_, start), seeds)| (finder, program, *start, *seeds));
            let suite = (!finder.has_seeds()).then_some((finder, program, 0, 0));
            ranges.chain(suite)
        })
        .collect();
    let next = Mutex::new(work.iter());
    let results = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let taken = next.lock().expect("the lock is not poisoned").next();
                    let Some((finder, program, start, seeds)) = taken else { break };
                    let named = if finder.has_seeds() {
                        let name = |seed: &u64| format!("{} seed {seed}", finder.name());
                        let failed = hunt::run_unpatched_baseline(program, finder, *start, *seeds);
                        failed.map(|failed| failed.iter().map(name).collect::<Vec<String>>())
                    } else {
                        let found = hunt::search(program, finder, *start, *seeds);
                        found.map(|trial| trial.oracle.into_iter().collect())
                    };
                    results.lock().expect("the lock is not poisoned").push(named);
                }
            });
        }
    });
    let results = results.into_inner().expect("the lock is not poisoned");
    let lists = results.into_iter().collect::<Result<Vec<_>, Error>>()?;
    let mut failed = lists.concat();
    failed.sort();
    Ok(failed)
}

fn progress_line(score: &Score) -> String {
    let Score { mutant, finder, found, trials, .. } = score;
    let Some(oracle) = &score.oracle else {
        return format!("{mutant}: NOT FOUND, {found} of {trials} searches ({finder})");
    };
    let seeds = score.seeds.map_or(String::new(), |seeds| format!(", {seeds} seeds"));
    let cpu_s = score.cpu_s.unwrap_or_default();
    format!("{mutant}: {oracle}{seeds}, {cpu_s:.2} CPU s, {found} of {trials} searches ({finder})")
}

fn print_summary(arguments: &Arguments, scores: &[Score], broken: usize, failed: &[String]) {
    let mut summary = score::summary(scores);
    summary["errors"] = broken.into();
    summary["control_failed"] = failed.into();
    if arguments.json {
        print_line(&summary.to_string());
        return;
    }
    print_line(score::table(scores).trim_end());
    let number = |name: &str| summary[name].as_u64().map_or("-".to_owned(), |it| it.to_string());
    print_line(&format!(
        "{} of {} found, {broken} could not be tried; median {} seeds, {} events",
        number("found"),
        number("mutants"),
        number("median_seeds_to_find"),
        number("median_shrunk_events")
    ));
    print_line(&format!("control: {} failed", failed.len()));
    failed.iter().all(|seed| print_line(&format!("  {seed}")));
}
