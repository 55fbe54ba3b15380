//! Runs scenarios that must pass, and prints how to reproduce a failure.
//!
//! Owns the regression directories beside the tests, one per simulator backend: every file in them is run. Next:
//! `sim::scenario` for the file format.

use engine::agreement::LEVEL_MAX;
use engine::ids::NodeId;
use sim::cli::World;
use sim::coverage::Coverage;
use sim::lockstep::{Run, run_traced};
use sim::outcome::{Outcome, Verdict};
use sim::scenario::{Fault, Mix, Scenario, TimedFault};
use sim::sweep::{catch_panic, run_guarded};
use sim::trace::Trace;
use std::path::{Path, PathBuf};

/// A workload mix with all weights zero; a test sets those that it needs.
pub const NOTHING: Mix = Mix {
    send: 0,
    lease: 0,
    take: 0,
    acknowledge: 0,
    nack: 0,
    extend: 0,
    delete: 0,
    purge: 0,
    get: 0,
    browse: 0,
    list: 0,
    watch: 0,
    configure: 0,
};

/// A four-second scenario with three nodes, default settings and only these faults, each with its start time in
/// milliseconds.
#[must_use]
pub fn calm(seed: u64, faults: Vec<(u64, Fault)>) -> Scenario {
    let text = format!("seed = {seed}\nnodes = 3\nfaults_ms = 4000\nhealing_ms = 26000\n");
    let faults = faults.into_iter().map(|(at_ms, fault)| TimedFault { at_ms, fault }).collect();
    Scenario { faults, ..Scenario::parse(&text).expect("a scenario") }
}

/// A scenario whose busy clients mostly send queue `Operation`s, with frequent snapshots and a power failure of all
/// nodes.
#[must_use]
pub fn with_operations(seed: u64) -> Scenario {
    let restarts = (1..=3).map(|node| (2_100, Fault::Restart { node }));
    let mut scenario = calm(seed, [(2_000, Fault::CrashAll)].into_iter().chain(restarts).collect());
    scenario.engine.snapshot_log_bytes = 8_000;
    scenario.workload.pause_us = 9_000;
    scenario.workload.mix.set_operations_percent(90);
    scenario
}

/// Scenarios like [`with_operations`] that use topics, with slow replays and by turns with other low bounds.
pub fn scenarios_with_topics() -> impl Iterator<Item = Scenario> {
    let slow_replays = [("REPLAYED_PER_ENTRY_MAX", 1), ("REPLAY_BACKLOG_TARGET", 2)];
    let low: [&[(&str, u64)]; 3] = [
        &[("REPLAYS_MAX", 1), ("FILTERS_PER_TOPIC_MAX", 1), ("PAGE_BYTES_TARGET", 1)],
        &[("COMMAND_WORK_MAX", 24), ("ENTRY_WORK_MAX", 16), ("LISTED_PER_PAGE_MAX", 2)],
        &[("SUBSCRIPTIONS_PER_TOPIC_MAX", 6), ("SUBSCRIPTIONS_PER_TARGET_MAX", 4)],
    ];
    (0..24).map(move |number| {
        let mut scenario = with_operations(2_000_000_000 + number as u64);
        scenario.workload.mix.set_topics(true);
        for &(name, value) in slow_replays.iter().chain(low[number % low.len()]) {
            let fault = Fault::LowerBound { name: name.to_owned(), value };
            scenario.faults.insert(0, TimedFault { at_ms: 0, fault });
        }
        scenario
    })
}

/// Scenarios from [`with_operations`]. Those at the newest feature level are repeated once per resource pool, with that
/// pool's limit lowered.
pub fn scenarios_for_all_outcomes() -> impl Iterator<Item = Scenario> {
    let pools = [
        ("STATE_BYTES_MAX", 24 * 1024),
        ("REMEMBERED_IDS_MAX", 8),
        ("KEYS_MAX", 1),
        ("CALLS_MAX", 8),
    ];
    (0..24).flat_map(move |seed| {
        let is_newest =
            (1..=3).all(|node| with_operations(seed).level(NodeId(node), 1) == LEVEL_MAX);
        let small = pools.into_iter().filter(move |_| is_newest).map(move |(name, value)| {
            let mut scenario = with_operations(seed);
            let fault = Fault::LowerBound { name: name.to_owned(), value };
            scenario.faults.insert(0, TimedFault { at_ms: 0, fault });
            scenario
        });
        [with_operations(seed)].into_iter().chain(small)
    })
}

/// The kinds of operation outcome that no client saw in `runs`. Consumes four runs, and more while any kind is still
/// unseen.
pub fn unseen(runs: impl Iterator<Item = Outcome>) -> Vec<&'static str> {
    let mut coverage = Coverage::default();
    for (count, run) in (1..).zip(runs) {
        coverage.merge(&run.coverage);
        if count >= 4 && coverage.outcomes().all(|(_, is_seen)| is_seen) {
            break;
        }
    }
    coverage.outcomes().filter(|(_, is_seen)| !is_seen).map(|(name, _)| name).collect()
}

/// Runs a scenario in the lockstep simulator, as [`run_well`] does.
pub fn run_lockstep(scenario: &Scenario) -> Run {
    let run = |scenario: &Scenario| run_traced(scenario, Trace::hash_only());
    run_well(scenario, World::Lockstep, run, |run| &run.outcome.verdict)
}

/// Runs a scenario and returns the result of `run`.
///
/// # Panics
/// If the run fails. The message has the scenario and the commands that replay and shrink it.
pub fn run_well<R>(
    scenario: &Scenario,
    world: World,
    run: impl FnOnce(&Scenario) -> R,
    verdict: impl Fn(&R) -> &Verdict,
) -> R {
    let run = catch_panic(|| run(scenario));
    let failure = match &run {
        Ok(run) if verdict(run).is_ok() => None,
        Ok(run) => Some(verdict(run).to_string()),
        Err(message) => Some(message.clone()),
    };
    if let Some(failure) = failure {
        panic!(
            "{failure}\n{}\n{}",
            scenario.to_text(),
            reproduction_commands(&seed_or_file_argument(scenario, world), world)
        );
    }
    run.expect("it did not panic")
}

/// The commands that replay and shrink a failing seed or file.
fn reproduction_commands(subject: &str, world: World) -> String {
    let (replay, shrink) = (world.replay_command(subject), world.shrink_command(subject));
    format!("replay: {replay}\nshrink: {shrink}")
}

/// The command-line argument for a scenario: its seed if that generates it, otherwise a temporary file.
fn seed_or_file_argument(scenario: &Scenario, world: World) -> String {
    if *scenario == world.draw(scenario.seed) {
        return scenario.seed.to_string();
    }
    let test = std::thread::current().name().unwrap_or("scenario").replace("::", "-");
    let file = std::env::temp_dir().join(format!("{test}-{}.toml", scenario.seed));
    std::fs::write(&file, scenario.to_text()).expect("the temporary directory is writable");
    file.display().to_string()
}

/// The scenarios in `directory`, which is beside the tests, sorted by their files.
///
/// # Panics
/// If one cannot be read.
#[must_use]
pub fn read_scenarios(directory: &str) -> Vec<(PathBuf, Scenario)> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(directory);
    let files = std::fs::read_dir(directory).expect("the directory is part of the sources");
    let mut files: Vec<PathBuf> =
        files.map(|file| file.expect("a readable entry").path()).collect();
    files.sort();
    let read =
        |file: &Path| Scenario::parse(&std::fs::read_to_string(file).expect("a readable file"));
    files.into_iter().map(|file| (file.clone(), read(&file).expect("a scenario"))).collect()
}

/// How many further seeds a regression scenario gets, if a change of timing has made its own miss its probe.
const REGRESSION_SEEDS_MAX: u64 = 30;

/// Runs every scenario in `directory`, and returns their number.
///
/// # Panics
/// If a scenario fails, with the commands that replay and shrink it, or if it does not show that it reaches its bug.
pub fn run_regressions(directory: &str, world: World, run: fn(&Scenario) -> Outcome) -> usize {
    let (files, mut missed) = (read_scenarios(directory), Vec::new());
    for (file, scenario) in &files {
        let text = std::fs::read_to_string(file).expect("a readable file");
        let probes = Vec::from_iter(text.lines().filter_map(|it| it.strip_prefix("# Reaches: ")));
        let file = file.display().to_string();
        assert!(
            !probes.is_empty() || text.contains("# Mutant: "),
            "{file} needs a line `# Reaches: PROBE` or `# Mutant: NAME`"
        );
        let reaches = |seed| {
            let Outcome { verdict, coverage, .. } =
                run_guarded(&Scenario { seed, ..scenario.clone() }, run);
            let commands = reproduction_commands(&file, world);
            assert!(verdict.is_ok(), "{file} with `seed = {seed}`: {verdict}\n{commands}");
            probes.iter().all(|probe| coverage.has_hit(probe))
        };
        if !(scenario.seed..=scenario.seed + REGRESSION_SEEDS_MAX).any(reaches) {
            missed.push(format!("{file}: {probes:?}"));
        }
    }
    assert!(
        missed.is_empty(),
        "these no longer reach their probes; take replacements from the corpus of `sim explore`: {missed:#?}"
    );
    files.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "shrink: cargo run --release --features sim --bin sim -- \
                               shrink 3 --world madsim")]
    fn a_failure_says_how_to_make_it_short() {
        let fail =
            |scenario: &Scenario| Outcome::crashed(scenario.seed, "it is to fail".to_owned());
        run_well(&Scenario::from_seed(3), World::Madsim, fail, |outcome| &outcome.verdict);
    }
}
