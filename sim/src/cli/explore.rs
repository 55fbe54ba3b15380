//! `sim explore`: runs a coverage-guided search on several threads. Next: `explore` for what it tries.

use super::{Workloads, World, shrink};
use crate::checkers::outcome::{Outcome, Verdict};
use crate::search::explore::directory::{CorpusDirectory, RunningFile};
use crate::search::explore::{Input, Search};
use crate::search::shrink::Target;
use crate::search::watchdog::Watchdog;
use crate::support::progress::spinner;
use crate::support::terminal::{print_line, round_to_hundredths, threads};
use crate::sweep::run_guarded;
use clap::Args;
use indicatif::ProgressBar;
use serde_json::json;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// How often progress is shown on a terminal, and how often in a log.
const PROGRESS_INTERVALS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(30)];
/// Beyond this many failures, only the first of each rule is saved.
const FAILURE_FILES_MAX: u64 = 100;
/// The most probes that a summary lists as not reached; `--json` lists all.
const LISTED_PROBES_MAX: usize = 20;

/// The arguments of `sim explore`.
#[derive(Args, Debug)]
pub struct Arguments {
    /// How long to search, such as 90s, 10m or 8h.
    #[arg(long = "for", value_name = "TIME", default_value = "10m", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// Stop after this many runs, if that comes first.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    runs: Option<u64>,
    /// Search only this world; may be repeated. By default, all simulated worlds of this build.
    #[arg(long = "world", value_enum, value_name = "WORLD")]
    worlds: Vec<World>,
    #[command(flatten)]
    workloads: Workloads,
    /// Where scenarios that reach something new are kept, and those that fail. A later search continues from it.
    #[arg(long, value_name = "DIR", default_value = "target/explore")]
    corpus: PathBuf,
    /// Also start from the corpus of another search, and keep what it adds; may be repeated.
    #[arg(long, value_name = "DIR")]
    merge: Vec<PathBuf>,
    /// The seed of the search; a new one each time by default. With one job and an equal corpus, it repeats a search.
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Number of threads; one per processor by default.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1_024))]
    jobs: Option<u16>,
    /// Go on after a failure, and report the first one of each rule in each world.
    #[arg(long)]
    keep_going: bool,
    /// Do not shrink the failures.
    #[arg(long)]
    no_shrink: bool,
    /// Fail unless every probe is reached.
    #[arg(long)]
    require_probes: bool,
    /// Report a run as hanging once it has taken this long in real time.
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..))]
    patience_s: u64,
    /// Print the summary as JSON, on the last line.
    #[arg(long)]
    json: bool,
}

impl Arguments {
    fn selected_worlds(&self) -> Result<Vec<World>, String> {
        self.worlds.iter().try_for_each(|it| it.runner().map(drop))?;
        let built = [World::Lockstep, World::Madsim, World::Gateway]
            .into_iter()
            .filter(|it| it.runner().is_ok());
        let check = |world: &World| world.check_workloads(&self.workloads.chosen);
        self.worlds.iter().try_for_each(check)?;
        let mut worlds =
            Vec::from_iter(built.filter(|it| self.worlds.is_empty() || self.worlds.contains(it)));
        let refusal = worlds.iter().find_map(|it| check(it).err());
        worlds.retain(|it| check(it).is_ok());
        refusal.filter(|_| worlds.is_empty()).map_or(Ok(worlds), Err)
    }
}

struct Failure {
    world: World,
    verdict: Verdict,
    file: PathBuf,
}

/// What the threads share.
struct Progress<'a> {
    arguments: &'a Arguments,
    corpus: &'a CorpusDirectory,
    search: Search,
    began: Instant,
    shown: Instant,
    bar: ProgressBar,
    runs: u64,
    kept: u64,
    failed_runs: u64,
    failures: Vec<Failure>,
    /// An error that ends the search.
    error: Option<String>,
}

/// Searches, and returns whether nothing failed.
///
/// # Errors
/// A world is not in this build, or a corpus cannot be read or written.
pub fn run(arguments: &Arguments) -> Result<bool, String> {
    let worlds = arguments.selected_worlds()?;
    let mut backlog = Vec::new();
    for other in &arguments.merge {
        let found = CorpusDirectory(other.clone()).read(&worlds)?;
        if found.is_empty() {
            return Err(format!(
                "{} has no scenarios for these worlds; give the `--corpus` of another search",
                other.display()
            ));
        }
        backlog.extend(found);
    }
    let corpus = &CorpusDirectory::create(&arguments.corpus)?;
    backlog.extend(corpus.read(&worlds)?);
    let seed = arguments
        .seed
        .unwrap_or_else(|| UNIX_EPOCH.elapsed().map_or(0, |it| it.as_micros() as u64));
    let jobs = threads(arguments.jobs.map(usize::from)) as u64;
    let names = Vec::from_iter(worlds.iter().map(|it| it.name())).join(", ");
    eprintln!(
        "exploring {names} with --seed {seed} --jobs {jobs}, from {} stored scenarios",
        backlog.len()
    );

    let (search, began, bar) = (
        Search::new(seed, &worlds, &arguments.workloads.chosen, backlog),
        Instant::now(),
        spinner("{spinner} {msg}"),
    );
    let progress = &Mutex::new(Progress {
        arguments,
        corpus,
        search,
        began,
        shown: began,
        bar,
        runs: 0,
        kept: 0,
        failed_runs: 0,
        failures: Vec::new(),
        error: None,
    });
    let watchdog = &watchdog(arguments);
    std::thread::scope(|scope| {
        for thread in 0..jobs {
            scope.spawn(move || {
                if let Err(error) = work(thread, progress, watchdog) {
                    lock(progress).error = Some(error);
                }
            });
        }
    });
    lock(progress).finish(seed)
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().expect("runs panic outside the lock")
}

fn work(thread: u64, progress: &Mutex<Progress<'_>>, watchdog: &Watchdog) -> Result<(), String> {
    let mut running = RunningFile::create(lock(progress).corpus.running_file(thread))?;
    loop {
        let Some(input) = lock(progress).next_input() else { return Ok(()) };
        running.set(&input)?;
        let runner = input.world.runner()?;
        let outcome = watchdog.watch(thread, || run_guarded(&input.scenario, runner));
        lock(progress).record(&input, outcome)?;
    }
}

/// Ends the process at a hang, because a single thread cannot be killed.
fn watchdog(&Arguments { ref corpus, patience_s, json, .. }: &Arguments) -> Watchdog {
    let corpus = CorpusDirectory(corpus.clone());
    Watchdog::new(Duration::from_secs(patience_s), move |thread| {
        let file = corpus.running_file(thread).display().to_string();
        eprintln!(
            "{file} has run for more than {patience_s} s and seems to hang; its first line names its world"
        );
        if json {
            print_line(&json!({"failures": [{"oracle": "hang", "file": file}]}).to_string());
        }
        std::process::exit(1);
    })
}

impl Progress<'_> {
    fn next_input(&mut self) -> Option<Input> {
        let Arguments { duration, runs, keep_going, .. } = *self.arguments;
        let has_failed = self.error.is_some() || self.failed_runs > 0 && !keep_going;
        if has_failed || runs == Some(self.runs) || self.began.elapsed() >= duration {
            return None;
        }
        self.runs += 1;
        Some(self.search.next_input())
    }

    fn record(&mut self, input: &Input, outcome: Outcome) -> Result<(), String> {
        if let Some(probes) = self.search.record(input, &outcome) {
            self.corpus.keep(input, &probes)?;
            self.kept += 1;
        }
        let (world, verdict) = (input.world, outcome.verdict);
        if let Some(rule) = Target::of(&verdict, false) {
            self.failed_runs += 1;
            if !self.failures.iter().any(|it| it.world == world && rule.is_hit(&it.verdict)) {
                let file = self.corpus.keep_failure(input)?;
                let replay = world.replay_command(&file.display().to_string());
                let after =
                    format!("after {} runs in {} s", self.runs, self.began.elapsed().as_secs());
                self.bar.suspend(|| {
                    print_line(&format!("{verdict}\n  found {after}\n  replay: {replay}"))
                });
                self.failures.push(Failure { world, verdict, file });
            } else if self.failed_runs <= FAILURE_FILES_MAX {
                // The same rule may have another cause.
                self.corpus.keep_failure(input)?;
            }
        }
        if self.shown.elapsed() >= PROGRESS_INTERVALS[usize::from(self.bar.is_hidden())] {
            self.shown = Instant::now();
            if self.bar.is_hidden() {
                eprintln!("{}", self.status());
            } else {
                self.bar.set_message(self.status());
            }
        }
        Ok(())
    }

    fn status(&self) -> String {
        let (probes, seconds) = (self.search.probes(), self.began.elapsed().as_secs());
        let (reached, all) = (probes.iter().filter(|it| it.1).count(), probes.len());
        let Self { runs, failed_runs, kept, .. } = self;
        let mut text = format!(
            "{runs} runs in {seconds} s, {failed_runs} failed; {kept} scenarios reach {reached} of {all} probes"
        );
        if let left @ 1.. = self.search.backlog_len() {
            text += &format!("; {left} stored scenarios have not run yet");
        }
        text
    }

    fn finish(&self, seed: u64) -> Result<bool, String> {
        self.bar.finish_and_clear();
        self.error.clone().map_or(Ok(()), Err)?;
        let (probes, wall_s) = (self.search.probes(), self.began.elapsed().as_secs_f64());
        let missed = Vec::from_iter(probes.iter().filter(|it| !it.1).map(|it| &it.0));
        print_line(&self.status());
        if self.failures.is_empty() && !self.arguments.json {
            missed
                .iter()
                .take(LISTED_PROBES_MAX)
                .for_each(|it| _ = print_line(&format!("  not reached: {it}")));
            if missed.len() > LISTED_PROBES_MAX {
                print_line(&format!("  and {} more", missed.len() - LISTED_PROBES_MAX));
            }
        }
        for Failure { world, file, .. } in
            self.failures.iter().filter(|_| !self.arguments.no_shrink)
        {
            shrink::run(&shrink::Arguments::beside(file, *world))?;
        }
        if self.arguments.json {
            let failures = Vec::from_iter(self.failures.iter().map(|Failure { world, verdict, file }| {
                let file = file.display().to_string();
                json!({"world": world.name(), "oracle": verdict.oracle(), "what": verdict.to_string(), "file": file})
            }));
            let summary = json!({
                "seed": seed,
                "runs": self.runs,
                "wall_s": round_to_hundredths(wall_s),
                "kept": self.kept,
                "features": self.search.feature_count(),
                "probes": probes.len(),
                "probes_not_reached": missed,
                "failures": failures,
            });
            print_line(&summary.to_string());
        }
        Ok(self.failures.is_empty() && (missed.is_empty() || !self.arguments.require_probes))
    }
}
