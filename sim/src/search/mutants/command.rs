//! `sim mutants` (mutation testing): its arguments, the scheduling of builds and searches, and its output.
//!
//! All programs are built first, and then `--jobs` threads search. Each scenario or suite that fails is also run without
//! the mutant: a failure that occurs there too proves nothing.
//!
//! With `--json` a line is printed for each planted bug as soon as its searches end:
//!
//! | key | what it says |
//! |---|---|
//! | `mutant`, `found`, `finder` | its name, whether the median search found it, and how it is looked for |
//! | `oracle`, `seeds_to_find`, `cpu_s_to_find`, `shrunk_events` | the rule that saw it, and medians; `null` if there is none |
//! | `searches`, `searches_that_found` | how many there were, and how many of them found it |
//! | `what`, `reached` | the change, and whether a changed function ever ran; `null` for a mutant with its own build |
//! | `error` | why it could not be tried; replaces the keys of the three rows above |
//!
//! The last line sums up: `mutants`, `found`, `errors`, `median_seeds_to_find`, `median_shrunk_events`, and
//! `control_failed`, the seeds and suites that fail although nothing is planted.

use super::hunt::{self, SearchLimits, Witness};
use super::patch::{self, DetectionMethod, Mutant};
use super::schemata::Schemata;
use super::score::{self, Score};
use super::scratch::{self, BuildTarget, Scratch};
use super::{Error, sample};
use crate::search::explore::directory::scenario_files;
use crate::support::terminal::{print_line, threads};
use clap::Args;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, mpsc};
use std::time::Duration;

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
    /// Runs of one search, at most; with --sweep, 1,000 by default.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    seeds_max: Option<u64>,
    /// The processor time of one search: by default 20m, or 2m with --sample.
    #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
    duration: Option<Duration>,
    /// Search with consecutive seeds, as `sim run --seeds` does, and not with `sim explore`.
    #[arg(long, conflicts_with_all = ["duration", "sample"])]
    sweep: bool,
    /// Score this many random mutants of cargo-mutants, with one search each, and not the patches.
    #[arg(long, value_name = "N", conflicts_with_all = ["short", "build"], value_parser = clap::value_parser!(u16).range(1..=1_000))]
    sample: Option<u16>,
    /// The seed of the sample.
    #[arg(long, value_name = "N", default_value_t = 0, requires = "sample")]
    seed: u64,
    /// Do not shrink the failures.
    #[arg(long)]
    no_shrink: bool,
    /// Where to copy and build; `target/mutants` of the workspace if not given.
    #[arg(long, value_name = "PATH")]
    dir: Option<PathBuf>,
}

impl Arguments {
    fn search_budget(&self) -> SearchLimits {
        let starts = if self.sample.is_some() {
            1
        } else if self.short {
            3
        } else {
            5
        };
        SearchLimits {
            starts: self.starts.unwrap_or(starts),
            seeds_max: self.seeds_max.unwrap_or(if self.sweep { 1_000 } else { u64::MAX }),
            shrinks: !self.no_shrink && !self.short && self.sample.is_none(),
        }
    }

    /// The flags of `sim explore`. A mechanical mutant is searched in every world that runs its code.
    fn explore_flags(&self, finder: &DetectionMethod) -> Vec<String> {
        let worlds =
            ["lockstep", "madsim", "gateway"].into_iter().skip_while(|it| *it != finder.name());
        let worlds = worlds
            .take(if self.sample.is_some() { usize::MAX } else { 1 })
            .map(|it| format!("--world={it}"));
        let limits = ["--for=1y".to_owned(), format!("--runs={}", self.search_budget().seeds_max)];
        worlds.chain(limits).collect()
    }

    /// Only a survivor uses all of it, and survivors are expected only in a sample.
    fn cpu_s_max(&self) -> u64 {
        let default = 60 * if self.sample.is_some() { 2 } else { 20 };
        self.duration.map_or(default, |it| it.as_secs().max(1))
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

/// A mutant that is ready to be searched.
struct Job {
    mutant: Mutant,
    program: Result<PathBuf, Error>,
    control: PathBuf,
    is_switched: bool,
}

impl Job {
    fn build(
        schemata: &mut Schemata<'_>,
        mutant: &Mutant,
        target: BuildTarget<'_>,
    ) -> Result<Self, Error> {
        let (control, program) =
            (schemata.control(target)?, schemata.program(&mutant.name, target));
        Ok(Self {
            mutant: mutant.clone(),
            program,
            control,
            is_switched: schemata.is_switched(&mutant.name),
        })
    }
}

/// The result for one mutant.
struct Searched {
    score: Score,
    is_reached: Option<bool>,
    /// The scenarios and tests that also fail without it.
    control_failed: Vec<String>,
}

/// Looks for all planted bugs that `arguments` name and prints the score. Returns whether all were found and
/// the control run was clean.
///
/// # Errors
/// The reason why no mutant could be tested at all.
pub fn run(arguments: &Arguments) -> Result<bool, String> {
    let say = |error: Error| error.to_string();
    let workspace = scratch::workspace().map_err(say)?;
    let directory = arguments.dir.clone().unwrap_or_else(|| workspace.join("target/mutants"));
    let scratch = Scratch::new(&workspace, &directory).map_err(say)?;
    let mut jobs = match arguments.sample {
        Some(count) => build_sample(arguments, count.into(), &workspace, &scratch).map_err(say)?,
        None => build_patches(arguments, &workspace, &scratch)?,
    };
    if arguments.build.is_some() {
        print_line(&jobs.remove(0).program.map_err(say)?.display().to_string());
        return Ok(true);
    }
    let (total, regressions) = (jobs.len(), regressions(&workspace).map_err(say)?);
    let (mut scores, mut failed, mut broken) = (Vec::new(), BTreeSet::new(), 0);
    let search = |job: Job| (job.mutant.clone(), search_mutant(job, arguments, &regressions));
    in_parallel(jobs, threads(arguments.jobs).max(1), &search, |(mutant, searched)| {
        let (json, text) = match searched {
            Ok(Searched { score, is_reached, control_failed }) => {
                let (mut json, mut text) = (score.to_json(), progress_line(&score));
                (json["what"], json["reached"]) = (mutant.what.as_str().into(), is_reached.into());
                if !score.is_found() {
                    text += &format!(
                        "{}: {}",
                        if is_reached == Some(false) { ", never reached" } else { "" },
                        mutant.what
                    );
                }
                failed.extend(control_failed);
                scores.push(score);
                (json, text)
            }
            Err(error) => {
                broken += 1;
                (score::not_tried(&mutant, &error), format!("error: {error}"))
            }
        };
        if arguments.json {
            print_line(&json.to_string());
        }
        eprintln!("[{}/{total}] {text}", scores.len() + broken);
    });
    scores.sort_by(|a, b| a.mutant.cmp(&b.mutant));
    let failed = Vec::from_iter(failed);
    print_summary(arguments, &scores, broken, &failed);
    // A mechanical mutant may be equivalent to the original.
    let are_found = arguments.sample.is_some() || scores.iter().all(Score::is_found);
    Ok(are_found && broken == 0 && failed.is_empty())
}

/// Builds the selected patches. The copy has the switches of all, so that another selection needs no new build.
fn build_patches(
    arguments: &Arguments,
    workspace: &Path,
    scratch: &Scratch,
) -> Result<Vec<Job>, String> {
    let catalogue = patch::catalogue(workspace).map_err(|it| it.to_string())?;
    let mut mutants = arguments.select_mutants(catalogue.clone())?;
    if let (Some(name), [Mutant { finder: DetectionMethod::Test(suite), .. }]) =
        (&arguments.build, &mutants[..])
    {
        return Err(format!(
            "{name} is found by the test suite {suite}, not by the simulator; run `sim mutants --only {name}`"
        ));
    }
    let patched =
        catalogue.iter().filter_map(|it| Some((it.name.clone(), scratch.patched(it).ok()?)));
    let mut schemata = Schemata::new(scratch, patched.collect());
    // A separate build changes the copy, so those come last.
    mutants.sort_by_key(|it| !schemata.is_switched(&it.name));
    let build = |mutant: &Mutant| {
        let job = Job::build(&mut schemata, mutant, build_target_for(&mutant.finder))
            .map_err(|it| it.to_string())?;
        Ok(Job { program: scratch.patched(mutant).and(job.program), ..job })
    };
    mutants.iter().map(build).collect()
}

fn build_sample(
    arguments: &Arguments,
    count: usize,
    workspace: &Path,
    scratch: &Scratch,
) -> Result<Vec<Job>, Error> {
    let strata = sample::draw(workspace, scratch, count, arguments.seed)?;
    let all = strata
        .iter()
        .flat_map(|it| &it.candidates)
        .map(|(it, files)| (it.name.clone(), files.clone()));
    let (mut schemata, mut jobs) = (Schemata::new(scratch, all.collect()), Vec::new());
    schemata.control(BuildTarget::SimWithMadsim)?;
    for stratum in &strata {
        let named = stratum
            .candidates
            .iter()
            .filter(|it| arguments.only.is_empty() || arguments.only.contains(&it.0.name));
        // The others do not compile, or would each take a build of several minutes.
        let switched = Vec::from_iter(named.filter(|it| schemata.is_switched(&it.0.name)));
        for (mutant, _) in switched.into_iter().take(stratum.quota) {
            jobs.push(Job::build(&mut schemata, mutant, BuildTarget::SimWithMadsim)?);
        }
    }
    Ok(jobs)
}

fn build_target_for(finder: &DetectionMethod) -> BuildTarget<'_> {
    match finder {
        DetectionMethod::Lockstep | DetectionMethod::Check(_) => BuildTarget::Sim,
        DetectionMethod::Madsim | DetectionMethod::Gateway => BuildTarget::SimWithMadsim,
        DetectionMethod::Test(suite) => BuildTarget::Test(suite),
    }
}

/// The regression scenarios that have a line `# Mutant: NAME`, each with that name.
fn regressions(workspace: &Path) -> Result<Vec<(String, Witness)>, Error> {
    let mut found = Vec::new();
    for (folder, world) in [
        ("regressions", "lockstep"),
        ("regressions_madsim", "madsim"),
        ("regressions_gateway", "gateway"),
    ] {
        let folder = workspace.join("tests/tests").join(folder);
        for file in scenario_files(&folder).map_err(Error::from_io_error("list", &folder))? {
            let text =
                std::fs::read_to_string(&file).map_err(Error::from_io_error("read", &file))?;
            let witness = Witness { subject: file.display().to_string(), world: world.to_owned() };
            let names = text.lines().filter_map(|it| it.strip_prefix("# Mutant: "));
            found.extend(names.map(|it| (it.to_owned(), witness.clone())));
        }
    }
    Ok(found)
}

/// Passes each result to `take` as soon as it is ready.
fn in_parallel<T: Send, R: Send>(
    items: Vec<T>,
    threads: usize,
    work: &(dyn Fn(T) -> R + Sync),
    take: impl FnMut(R),
) {
    let (waiting, (sender, results)) = (Mutex::new(items.into_iter()), mpsc::channel());
    let next = || waiting.lock().expect("the lock is not poisoned").next();
    std::thread::scope(|scope| {
        for sender in vec![sender; threads] {
            scope.spawn(move || core::iter::from_fn(next).try_for_each(|it| sender.send(work(it))));
        }
        results.into_iter().for_each(take);
    });
}

fn search_mutant(
    job: Job,
    arguments: &Arguments,
    regressions: &[(String, Witness)],
) -> Result<Searched, Error> {
    let Job { mutant, program, control, is_switched } = job;
    let (program, finder, limits) = (program?, &mutant.finder, arguments.search_budget());
    for (name, regression) in regressions.iter().filter(|it| it.0 == mutant.name) {
        if regression.world != finder.name() {
            let what =
                format!("{name} is not found in this scenario's world; name a probe instead");
            return Err(Error::Program { what, output: regression.subject.clone() });
        }
        if !regression.fails_in(&program)? {
            let what = format!(
                "a regression scenario no longer finds {name}; shrink a new failure to replace it"
            );
            return Err(Error::Program { what, output: regression.subject.clone() });
        }
    }
    let (mut trials, mut witnesses, mut control_failed) = (Vec::new(), BTreeMap::new(), Vec::new());
    for start in (0..if finder.has_seeds() { limits.starts } else { 1 }).map(hunt::first_seed) {
        let (mut trial, witness) = if finder.has_seeds() && !arguments.sweep {
            hunt::explore(&program, start, &arguments.explore_flags(finder), arguments.cpu_s_max())?
        } else {
            let trial =
                hunt::search(&program, finder, mutant.first_seed() + start, limits.seeds_max)?;
            let witness = trial
                .failed_seed()
                .map(|seed| Witness { subject: seed.to_string(), world: finder.name() });
            (trial, witness)
        };
        let false_alarms = control_failed.len();
        match (witness, finder, &trial.oracle) {
            (Some(it), ..) if it.fails_in(&control)? => {
                control_failed.push(format!("{} {}", it.world, it.subject))
            }
            (Some(it), ..) => drop(witnesses.insert(trial.start, it)),
            (None, DetectionMethod::Test(_), Some(test))
                if hunt::does_test_fail(&control, test)? =>
            {
                control_failed.push(test.clone())
            }
            // The suite `model_check` shows that the model checker passes without a mutant.
            _ => {}
        }
        trial.oracle.take_if(|_| control_failed.len() > false_alarms);
        trials.push(trial);
    }
    let median = witnesses.get(&score::median_trial(&trials).start).filter(|_| limits.shrinks);
    let shrunk = median.map(|it| it.shrink(&program)).transpose()?.flatten();
    let is_reached = is_switched.then(|| program.with_extension("reached").exists());
    Ok(Searched { score: Score::of(&mutant, &trials, shrunk), is_reached, control_failed })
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
