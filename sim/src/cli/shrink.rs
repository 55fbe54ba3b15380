//! `sim shrink`: minimises a failing scenario.

use super::{OneRun, ScenarioSource, World, print_line};
use crate::checkers::outcome::Outcome;
use crate::scenario::Scenario;
use crate::search::shrink::apart::{self, ScenarioSubprocess};
use crate::search::shrink::{self, Progress, Search, Target};
use crate::support::progress::spinner;
use clap::Args;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Timeout of the first run, whose duration is not known yet.
const FIRST_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for each candidate scenario if the first run hung or aborted.
const TIMEOUT_AFTER_HANG: Duration = Duration::from_secs(3);
/// If the first run finished, each candidate scenario times out after four times that run's duration, plus this margin
/// for a busy machine.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(200);

const BUDGET_S_DEFAULT: u64 = 60;

/// The arguments of `sim shrink`.
#[derive(Args, Debug)]
pub struct Arguments {
    #[command(flatten)]
    one: OneRun,
    /// Stop after this many seconds and keep the shortest scenario found.
    #[arg(long, value_name = "SECONDS", default_value_t = BUDGET_S_DEFAULT)]
    budget_s: u64,
    /// Accept a violation of any safety rule, not only of the original one.
    #[arg(long)]
    any_rule: bool,
    /// Where to write the scenario; `shrunk-SEED.toml` here if not given.
    #[arg(short, long, visible_alias = "output", value_name = "FILE")]
    out: Option<PathBuf>,
    /// Print a line of JSON at the end.
    #[arg(long)]
    json: bool,
}

impl Arguments {
    /// Shrinks `NAME.toml` to `NAME.shrunk.toml`.
    pub(super) fn beside(file: &Path, world: World) -> Self {
        let one = OneRun {
            subject: ScenarioSource::File(file.to_owned()),
            world,
            workloads: Default::default(),
        };
        Self {
            one,
            budget_s: BUDGET_S_DEFAULT,
            any_rule: false,
            out: Some(file.with_extension("shrunk.toml")),
            json: false,
        }
    }
}

/// Shrinks a failing scenario, writes it to a file and prints its events. The file always holds the shortest scenario
/// so far, even if the search is interrupted or a run hangs.
///
/// # Errors
/// The scenario does not fail, or the file cannot be written.
pub fn run(arguments: &Arguments) -> Result<bool, String> {
    let Arguments { one: one @ OneRun { subject, world, .. }, budget_s, any_rule, out, json } =
        arguments;
    let (mut apart, scenario) = (candidate_runner(*world)?, one.scenario()?);
    let began = Instant::now();
    let until = deadline(began, *budget_s);
    let outcome = apart.run(&scenario);
    // The tape (the list of a run's events) is recorded in this process, not in the child, so a run that hangs or
    // aborts cannot be recorded.
    let has_tape = apart.is_alive() && *world == World::Lockstep;
    apart.patience =
        if apart.is_alive() { TIMEOUT_MARGIN + 4 * began.elapsed() } else { TIMEOUT_AFTER_HANG };
    let target = Target::of(&outcome.verdict, *any_rule)
        .ok_or_else(|| format!("{subject} does not fail, so there is nothing to shrink"))?;
    let taped = if has_tape { shrink::with_recorded_events(&scenario, &target) } else { None };
    let failed = (taped.unwrap_or_else(|| scenario.clone()), outcome);
    let events_before = shrink::events(&failed.0, &failed.1);
    let file = out.clone().unwrap_or_else(|| format!("shrunk-{}.toml", scenario.seed).into());
    let about = |events, runs| {
        format!(
            "{subject} in the {} world, shrunk from {events_before} events to {events} in {runs} runs",
            world.name()
        )
    };
    write(&file, &scenario_file_text(&failed.0, &failed.1, &about(events_before, 0)))?;
    let bar = spinner("{spinner} {elapsed} {msg}");
    let mut report = |Progress { runs, events, found }: Progress<'_>| {
        bar.set_message(format!("shrunk from {events_before} events to {events} in {runs} runs"));
        if let Some((scenario, outcome)) = found {
            // Ignore a write error here: if it persists, the final write reports it.
            let _ = write(&file, &scenario_file_text(scenario, outcome, &about(events, runs)));
        }
    };
    let runner = |candidate: &Scenario| apart.run(candidate);
    let search = Search::new(runner, target.clone(), failed, until, &mut report);
    let (short, outcome, runs) = search.run();
    bar.finish_and_clear();
    let settled = if has_tape { shrink::with_recorded_disk_faults(&short, &target) } else { None };
    let short = settled.unwrap_or(short);
    let short = shrink::with_needed_builds(short, |it| target.is_hit(&apart.run(it).verdict));
    let events = shrink::events(&short, &outcome);
    let about = about(events, runs);
    write(&file, &scenario_file_text(&short, &outcome, &about))?;
    let file = file.display().to_string();
    print_line(&format!("{about}:\n\n{}", shrink::script(&short)));
    print_line(&format!("{}\n\n{}", cluster_summary(&short), outcome.verdict));
    print_line(&format!("replay: {}", world.replay_command(&file)));
    if *json {
        let oracle = outcome.verdict.oracle();
        let line = json!({
            "seed": scenario.seed, "oracle": oracle, "shrunk_events": events, "runs": runs, "file": file,
        });
        print_line(&line.to_string());
    }
    Ok(true)
}

/// The deadline for a budget of `budget_s` seconds. Capped at 136 years, so that the `Instant` cannot overflow.
fn deadline(began: Instant, budget_s: u64) -> Instant {
    began + Duration::from_secs(budget_s.min(u32::MAX.into()))
}

/// A child process of this program that runs the candidate scenarios; see [`serve`].
fn candidate_runner(world: World) -> Result<ScenarioSubprocess, String> {
    world.runner()?;
    let program = std::env::current_exe()
        .map_err(|error| format!("cannot tell where this program is: {error}"))?;
    let program = program.display().to_string();
    let command = [&program, "candidates", "--world", world.name()].map(str::to_owned);
    Ok(ScenarioSubprocess::new(command.into(), FIRST_TIMEOUT))
}

/// Runs the candidates that the parent process sends, until standard input is closed.
///
/// # Errors
/// The selected `--world` is not in this build, or the input is not a scenario.
pub fn serve(world: World) -> Result<bool, String> {
    apart::serve(world.runner()?, std::io::stdin().lock(), std::io::stdout().lock())?;
    Ok(true)
}

fn cluster_summary(scenario: &Scenario) -> String {
    let Scenario { nodes, spares, faults, faults_ms, workload, .. } = scenario;
    let clients = workload.clients;
    let repaired =
        if faults.is_empty() { String::new() } else { format!(", repaired after {faults_ms} ms") };
    format!("nodes: {nodes}, spares: {spares}, clients: {clients}{repaired}")
}

/// Replaces the file atomically, so that an interrupted search leaves a complete scenario. Anything but a regular file,
/// such as a symlink or a device, is written in place.
fn write(file: &Path, text: &str) -> Result<(), String> {
    let is_plain = file.symlink_metadata().map_or(true, |found| found.is_file());
    let result = if is_plain {
        let unfinished = file.with_extension("unfinished");
        std::fs::write(&unfinished, text).and_then(|()| std::fs::rename(&unfinished, file))
    } else {
        std::fs::write(file, text)
    };
    result.map_err(|error| format!("cannot write {}: {error}", file.display()))
}

/// The scenario file, with `about` and the verdict as a leading comment.
fn scenario_file_text(scenario: &Scenario, outcome: &Outcome, about: &str) -> String {
    let verdict = outcome.verdict.to_string();
    let comment: String =
        [about].into_iter().chain(verdict.lines()).map(|line| format!("# {line}\n")).collect();
    comment + &scenario.to_short_text()
}

#[cfg(all(test, unix))]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::{MetadataExt, symlink};

    #[test]
    fn a_file_is_replaced_as_a_whole_and_a_link_stays_one() {
        let directory = std::env::temp_dir().join(format!("sim-shrink-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let [file, link] = ["short.toml", "link"].map(|name| directory.join(name));
        write(&file, "first").unwrap();
        let held = fs::File::open(&file).unwrap();
        write(&file, "second").unwrap();
        assert_ne!(held.metadata().unwrap().ino(), fs::metadata(&file).unwrap().ino());
        symlink(&file, &link).unwrap();
        write(&link, "third").unwrap();
        assert!(link.is_symlink());
        assert_eq!(fs::read_to_string(&file).unwrap(), "third");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
        fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn the_largest_budget_ends_in_the_future() {
        assert!(deadline(Instant::now(), u64::MAX) > Instant::now());
    }
}
