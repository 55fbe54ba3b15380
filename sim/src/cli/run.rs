//! `sim run`: runs a range of seeds, one seed, or one scenario file.

use super::{ScenarioSource, Workloads, World, print_line, progress_bar, threads, verdict_json};
use crate::checkers::clocks::{ClockErrorHistogram, Clocks};
use crate::checkers::coverage::Coverage;
use crate::checkers::outcome::{Outcome, RunStats};
use crate::search::watchdog::Watchdog;
use crate::support::terminal::round_to_hundredths;
use crate::sweep::{self, Seeds, Shard};
#[cfg(all(feature = "processes", not(feature = "sim")))]
use crate::worlds::processes::command;
use clap::Args;
use indicatif::ProgressBar;
use serde_json::json;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The arguments of `sim run`.
#[derive(Args, Debug)]
pub struct Arguments {
    /// A seed or a scenario file to run.
    #[arg(value_name = "SEED|FILE", conflicts_with = "seeds")]
    subject: Option<ScenarioSource>,
    /// Seeds to run, from A up to but excluding B.
    #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
    seeds: Option<Range<u64>>,
    /// The world to run in.
    #[arg(long, value_enum, default_value = "lockstep")]
    world: World,
    #[command(flatten)]
    workloads: Workloads,
    /// Print verdicts as JSON, one line each, and the figures as one more.
    #[arg(long)]
    json: bool,
    /// Number of threads; one per processor by default. The world `processes` runs one seed at a time.
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Run only one machine's part of the seeds: 2/4 is the second of four.
    #[arg(
        long,
        value_name = "I/N",
        requires = "seeds",
        default_value = "1/1",
        hide_default_value = true
    )]
    shard: Shard,
    /// Write to this file which states of the protocol and which bounds were reached and which were not.
    #[arg(long, value_name = "FILE")]
    coverage: Option<PathBuf>,
    /// Stop at the first seed that fails.
    #[arg(long)]
    until_failure: bool,
    /// Abort the sweep and report a seed as hanging once it has run this long in real time.
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..))]
    patience_s: u64,
    /// The `node` binary of the world `processes`; the one beside this program if not given.
    #[arg(long, value_name = "FILE")]
    node: Option<PathBuf>,
}

/// The error for `sim run` without a seed or file.
const NOTHING_TO_RUN: &str = "nothing to run: give many seeds (`sim run --seeds 0..100`), one (`sim run 5`), or a \
                              scenario file";

/// Runs the requested scenarios. Returns whether all passed.
///
/// # Errors
/// The reason why no scenario could be run.
pub fn run(arguments: Arguments) -> Result<bool, String> {
    arguments.world.check_workloads(&arguments.workloads.chosen)?;
    if arguments.world == World::Processes {
        return run_processes(arguments);
    }
    let began = Instant::now();
    let totals = match (&arguments.seeds, &arguments.subject) {
        (Some(range), _) => {
            let seeds = Seeds { range: range.clone(), shard: arguments.shard };
            run_seeds(&seeds, &arguments)?
        }
        (None, Some(subject)) => run_one(subject, &arguments)?,
        (None, None) => return Err(NOTHING_TO_RUN.to_owned()),
    };
    let wall_s = began.elapsed().as_secs_f64();
    if arguments.json {
        print_line(&totals.summary_json(arguments.world, wall_s));
    } else {
        // `run_one` has already printed the verdict of a single run.
        if arguments.subject.is_none() {
            print_line(&totals.summary_line());
        }
        print_line(&totals.work_summary(arguments.world, wall_s));
        totals.clock_accuracy_summary().map(|clocks| print_line(&clocks));
        if arguments.subject.is_none() {
            print_line(&totals.describe_unreached_bounds(arguments.world));
        }
    }
    if let Some(file) = &arguments.coverage {
        fs::write(file, totals.coverage.report())
            .map_err(|error| format!("cannot write {}: {error}", file.display()))?;
    }
    Ok(totals.failed.is_empty())
}

pub(super) fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let wrong = || format!("{text:?} is not a range of seeds; write it as 0..1000");
    let (from, to) = text.split_once("..").ok_or_else(wrong)?;
    let from = super::parse_seed(from).ok_or_else(wrong)?;
    let to = super::parse_seed(to).ok_or_else(wrong)?;
    if from < to { Ok(from..to) } else { Err(wrong()) }
}

/// The results of all runs, added up.
#[derive(Default)]
struct Totals {
    seeds: u64,
    failed: Vec<u64>,
    /// Number of runs with a membership change.
    churned: u64,
    counts: RunStats,
    coverage: Coverage,
}

impl Totals {
    fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        if !outcome.verdict.is_ok() {
            self.failed.push(outcome.seed);
        }
        self.churned += u64::from(outcome.counts.changes > 0);
        self.coverage.merge(&outcome.coverage);
        self.counts.events += outcome.counts.events;
        self.counts.simulated_us += outcome.counts.simulated_us;
        self.counts.operations += outcome.counts.operations;
        self.counts.answered += outcome.counts.answered;
        self.counts.entries += outcome.counts.entries;
        self.counts.leaders += outcome.counts.leaders;
        self.counts.changes += outcome.counts.changes;
        self.counts.installs += outcome.counts.installs;
        self.counts.lives += outcome.counts.lives;
        self.counts.damaged += outcome.counts.damaged;
        self.counts.excused += outcome.counts.excused;
        self.counts.scrutiny += outcome.counts.scrutiny;
    }

    /// A readable summary of how many runs passed and failed.
    fn summary_line(&self) -> String {
        let runs = if self.seeds == 1 { "run" } else { "runs" };
        if self.failed.is_empty() {
            return format!("{} {runs}: ok", self.seeds);
        }
        let failed: Vec<String> = self.failed.iter().map(u64::to_string).collect();
        format!("{} {runs}: {} FAILED: {}", self.seeds, failed.len(), failed.join(", "))
    }

    /// A readable summary of clock accuracy.
    fn clock_accuracy_summary(&self) -> Option<String> {
        let Clocks { claims, stamps } = self.coverage.clocks();
        let millis = |errors: &ClockErrorHistogram, percent| {
            Some(errors.percentile(percent)? as f64 / 1_000.0)
        };
        Some(format!(
            "  median and p99 of the clock error bound: {:.1} and {:.1} ms; of the timestamp error: {:.1} and {:.1} ms",
            millis(claims, 50)?,
            millis(claims, 99)?,
            millis(stamps, 50)?,
            millis(stamps, 99)?,
        ))
    }

    /// A readable list of the declared limits that no run has hit.
    fn describe_unreached_bounds(&self, world: World) -> String {
        let unreached = self.coverage.unreached_bounds(world.bounds_to_cover());
        match unreached[..] {
            [] => "  every bound of this world was reached".to_owned(),
            _ => format!("  bounds not reached: {}", unreached.join(", ")),
        }
    }

    /// A readable summary of how much was simulated in `wall_s` seconds of real time.
    fn work_summary(&self, world: World, wall_s: f64) -> String {
        let RunStats { events, simulated_us, operations, answered, .. } = self.counts;
        let work =
            format!("  {} simulated s in {wall_s:.1} s; {events} events", simulated_us / 1_000_000);
        // Elsewhere, only some workloads count their answers.
        if answered == 0 && world != World::Lockstep {
            return work;
        }
        format!("{work}; {operations} operations, {answered} answered")
    }

    /// All totals as one line of JSON.
    fn summary_json(&self, world: World, wall_s: f64) -> String {
        let RunStats { events, simulated_us, operations, answered, .. } = self.counts;
        let RunStats { entries, leaders, changes, installs, .. } = self.counts;
        let RunStats { lives, damaged, excused, .. } = self.counts;
        json!({
            "seeds": self.seeds,
            "failed": self.failed,
            "simulated_s": simulated_us / 1_000_000,
            "wall_s": round_to_hundredths(wall_s),
            "events": events,
            "events_per_s": (events as f64 / wall_s).round(),
            "simulated_per_wall": (simulated_us as f64 / 1e6 / wall_s).round(),
            "states": self.coverage.len(),
            "bounds_not_reached": self.coverage.unreached_bounds(world.bounds_to_cover()),
            "operations": operations,
            "answered": answered,
            "entries": entries,
            "leaders": leaders,
            "churned": self.churned,
            "changes": changes,
            "installs": installs,
            "lives": lives,
            "damaged": damaged,
            "excused": excused,
            "scrutiny": self.counts.scrutiny,
            "time_known_within_us": percentiles(&self.coverage.clocks().claims),
            "stamps_off_by_us": percentiles(&self.coverage.clocks().stamps),
        })
        .to_string()
    }
}

/// The median and the 99th percentile.
fn percentiles(errors: &ClockErrorHistogram) -> [Option<u64>; 2] {
    [50, 99].map(|percent| errors.percentile(percent))
}

fn run_seeds(seeds: &Seeds, arguments: &Arguments) -> Result<Totals, String> {
    let world = arguments.world;
    let runner = world.runner()?;
    let draw = |seed| arguments.workloads.draw(world, seed).expect("the workloads were checked");
    let bar = progress_bar(seeds.count());
    let watchdog = watchdog(arguments, &bar);
    let run = |seed| watchdog.watch(seed, || sweep::run_guarded(&draw(seed), runner));
    let mut totals = Totals::default();
    sweep::sweep(seeds, threads(arguments.jobs), &run, |outcome| {
        totals.add(&outcome);
        bar.inc(1);

        let goes_on = outcome.verdict.is_ok() || !arguments.until_failure;
        let is_read = if arguments.json {
            bar.suspend(|| print_line(&verdict_json(&outcome)))
        } else if outcome.verdict.is_ok() {
            true
        } else {
            bar.set_message(format!("{} failed", totals.failed.len()));
            let failure = failure_text(&outcome, world, &arguments.workloads);
            bar.suspend(|| print_line(&failure))
        };
        is_read && goes_on
    });
    bar.finish_and_clear();
    Ok(totals)
}

/// Starts a watchdog that reports a hanging seed and exits the process, because a single thread cannot be killed.
fn watchdog(arguments: &Arguments, bar: &ProgressBar) -> Watchdog {
    let Arguments { world, json, patience_s, .. } = arguments;
    let workloads = arguments.workloads.clone();
    let (world, is_json) = (*world, *json);
    let (patience_s, bar) = (*patience_s, bar.clone());
    Watchdog::new(Duration::from_secs(patience_s), move |seed| {
        let what = format!("has run for more than {patience_s} s and seems to hang");
        let replay = world.replay_command(&workloads.arguments(&seed.to_string()));
        bar.suspend(|| {
            if is_json {
                let line =
                    json!({ "seed": seed, "verdict": "hang", "oracle": "hang", "what": what });
                print_line(&line.to_string());
            }
            eprintln!("seed {seed}: {what}\n  replay: {replay}");
        });
        std::process::exit(1);
    })
}

fn failure_text(outcome: &Outcome, world: World, workloads: &Workloads) -> String {
    let (seed, verdict) = (outcome.seed, &outcome.verdict);
    let subject = workloads.arguments(&seed.to_string());
    let (replay, shrink) = (world.replay_command(&subject), world.shrink_command(&subject));
    format!("seed {seed}: {verdict}\n  replay: {replay}\n  shrink: {shrink}")
}

#[cfg(all(feature = "processes", not(feature = "sim")))]
fn run_processes(arguments: Arguments) -> Result<bool, String> {
    let Arguments { subject, seeds, shard, json, node, until_failure, .. } = arguments;
    if subject.is_none() && seeds.is_none() {
        return Err(NOTHING_TO_RUN.to_owned());
    }
    if arguments.coverage.is_some() {
        return Err("nobody sees which states real processes reach: leave --coverage out, or \
                    run it in the lockstep world"
            .to_owned());
    }
    let node = command::node_binary(node)?;
    let one = match subject {
        Some(subject) => Some((subject.to_string(), subject.scenario(World::Processes)?)),
        None => None,
    };
    let seeds = seeds.map(|range| Seeds { range, shard });
    let seeds = (0..).map_while(|ordinal| seeds.as_ref()?.at(ordinal));
    let drawn = seeds.map(|seed| (format!("seed {seed}"), World::Processes.draw(seed)));
    command::run(one.into_iter().chain(drawn), &node, json, until_failure)
}

#[cfg(not(all(feature = "processes", not(feature = "sim"))))]
fn run_processes(_: Arguments) -> Result<bool, String> {
    Err("this build has no world of processes, as time in it is not real; run it with \
         `cargo run --release --bin sim -- run ...`, without the feature `sim`"
        .to_owned())
}

fn run_one(
    subject: &ScenarioSource,
    &Arguments { world, json, ref workloads, .. }: &Arguments,
) -> Result<Totals, String> {
    let runner = world.runner()?;
    let scenario = workloads.scenario(subject, world)?;
    let again = workloads.arguments(&subject.argument());
    let late = scenario.faults.iter().filter(|it| it.at_ms > scenario.faults_ms);
    for timed in late.filter(|_| matches!(subject, ScenarioSource::File(_))) {
        eprintln!("skipped, because {} ms is after faults_ms: {}", timed.at_ms, timed.fault);
    }
    let outcome = sweep::run_guarded(&scenario, runner);
    if json {
        print_line(&verdict_json(&outcome));
    } else {
        print_line(&format!("{subject}: {}", outcome.verdict));
        if !outcome.verdict.is_ok() {
            print_line(&format!("  replay: {}", world.replay_command(&again)));
            print_line(&format!("  shrink: {}", world.shrink_command(&again)));
        }
    }
    let mut totals = Totals::default();
    totals.add(&outcome);
    Ok(totals)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(clap::Parser)]
    struct Command {
        #[command(flatten)]
        arguments: Arguments,
    }

    fn run_line(line: &[&str]) -> Result<bool, String> {
        let Command { arguments } = clap::Parser::parse_from(line);
        run(arguments)
    }

    #[test]
    fn one_seed_is_run_as_well_as_many_and_who_names_none_is_told_how() {
        assert_eq!(run_line(&["run", "5"]), Ok(true));
        let advice = run_line(&["run"]).expect_err("nothing is run");
        assert!(advice.contains("--seeds 0..100") && advice.contains("sim run 5"), "{advice}");
    }

    #[test]
    fn seeds_are_read_as_the_manual_prints_them() {
        assert_eq!(parse_seeds("1,000..1_002"), Ok(1_000..1_002));
        assert!(matches!("8,000,000,000".parse(), Ok(ScenarioSource::Seed(8_000_000_000))));
        let advice = run_line(&["run", "0..3"]).expect_err("it is no file");
        assert!(advice.contains("sim run --seeds 0..3"), "{advice}");
    }

    #[test]
    fn people_are_told_ok_or_which_seeds_failed() {
        let mut totals = Totals { seeds: 3, ..Totals::default() };
        assert_eq!(totals.summary_line(), "3 runs: ok");
        totals.failed = vec![4, 9];
        assert_eq!(totals.summary_line(), "3 runs: 2 FAILED: 4, 9");
    }

    #[test]
    fn a_failure_says_how_to_replay_and_shrink_it() {
        let outcome = Outcome::crashed(5, "it is to fail".to_owned());
        let text = failure_text(&outcome, World::Madsim, &Workloads::default());
        let sim = "cargo run --release --features sim --bin sim --";
        for command in ["replay", "shrink"] {
            assert!(text.contains(&format!("{sim} {command} 5 --world madsim")), "{text}");
        }
    }

    #[cfg(all(feature = "processes", not(feature = "sim")))]
    #[test]
    fn real_processes_take_no_option_that_would_do_nothing() {
        let line = ["run", "--seeds", "0..1", "--world", "processes", "--coverage", "somewhere"];
        let refusal = run_line(&line).expect_err("nothing is run");
        assert!(refusal.contains("--coverage"), "{refusal}");
    }
}
