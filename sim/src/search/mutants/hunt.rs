//! The search for one planted bug: runs the patched program, and counts the seeds and CPU time until it fails.
//!
//! Owns the child processes. Each runs under `sh`, which limits and reports its CPU time, so a mutant that loops
//! forever has a bounded cost.
//! Next: [`score`](super::score), which sums up the results.

use super::Error;
use super::patch::DetectionMethod;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Stdio};

/// Distance between starting seeds, so that searches do not overlap.
const SEED_STRIDE_PER_SEARCH: u64 = 100_000;
/// CPU limit of a child, in seconds.
const CPU_S_MAX: u64 = 300;
/// Timeout for one seed, in seconds; well below the CPU limit. A timeout counts as detecting the planted bug.
const HANG_TIMEOUT_S: &str = "60";
/// CPU limit for shrinking a failure, in seconds.
const SHRINK_CPU_S_MAX: u64 = 120;

const SIGILL: i32 = 4;
const SIGABRT: i32 = 6;
const SIGKILL: i32 = 9;
const SIGSEGV: i32 = 11;
const SIGXCPU: i32 = 24;

/// Limits on the searches for one planted bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SearchLimits {
    /// Number of searches, each from its own starting seed.
    pub starts: u64,
    /// Maximum number of seeds in one search.
    pub seeds_max: u64,
    /// Whether to shrink a failure.
    pub shrinks: bool,
}

/// The result of one search.
#[derive(Clone, PartialEq, Debug)]
pub struct Trial {
    /// The first seed.
    pub start: u64,
    /// The rule or test that detected the bug, if any.
    pub oracle: Option<String>,
    /// Number of seeds run, including the failing one; `None` if the search is a model check or a test suite.
    pub seeds: Option<u64>,
    /// CPU seconds, user and system.
    pub cpu_s: f64,
}

impl Trial {
    /// The seed that failed.
    #[must_use]
    pub fn failed_seed(&self) -> Option<u64> {
        self.oracle.as_ref()?;
        Some(self.start + self.seeds? - 1)
    }
}

/// The starting seed of the search with the zero-based index `ordinal`.
#[must_use]
pub const fn first_seed(ordinal: u64) -> u64 {
    ordinal * SEED_STRIDE_PER_SEARCH
}

/// The output, exit status and CPU time of a finished child process.
struct FinishedProcess {
    lines: Vec<String>,
    errors: String,
    /// The shell's exit status: 128 plus the signal's number if a signal ended the program.
    status: Option<i32>,
    cpu_s: f64,
}

impl FinishedProcess {
    fn run(program: &Path, arguments: &[&str], cpu_s_max: u64) -> Result<Self, Error> {
        const SCRIPT: &str = "ulimit -t \"$0\"; ulimit -v 8388608 2>/dev/null; \"$@\"; status=$?; times >&2; exit $status";
        let mut shell = Command::new("sh");
        shell.args(["-c", SCRIPT, &cpu_s_max.to_string()]).arg(program).args(arguments);
        // These failures are deliberate, so proptest must not save them as regression cases.
        let output = shell
            .env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1")
            .stdin(Stdio::null())
            .output()
            .map_err(Error::from_io_error("run", program))?;
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        Ok(Self {
            lines: stdout.lines().map(str::to_owned).collect(),
            cpu_s: children_cpu_s(&errors),
            errors,
            status: output.status.code(),
        })
    }

    /// Classifies a child that ended early without naming a broken rule. An abort counts as finding the bug, and
    /// hitting the CPU limit as not finding it. Any other exit means that the search did not run, and is reported as
    /// the error `what`.
    fn classify_early_exit(&self, what: String) -> Result<Option<String>, Error> {
        match self.status.map(|status| status - 128) {
            Some(SIGKILL | SIGXCPU) => Ok(None),
            Some(SIGILL | SIGABRT | SIGSEGV) => Ok(Some("abort".to_owned())),
            _ => Err(Error::Program { what, output: self.errors.clone() }),
        }
    }

    fn json(&self) -> impl DoubleEndedIterator<Item = Value> {
        self.lines.iter().filter_map(|line| serde_json::from_str(line).ok())
    }
}

/// Parses the CPU seconds of the shell's children from the last line that `times` prints: `0m1.230000s 0m0.010000s`.
fn children_cpu_s(errors: &str) -> f64 {
    let seconds = |text: &str| {
        let (minutes, seconds) = text.strip_suffix('s')?.split_once('m')?;
        Some(minutes.parse::<f64>().ok()? * 60.0 + seconds.replace(',', ".").parse::<f64>().ok()?)
    };
    let last = errors.lines().last().unwrap_or_default();
    last.split_whitespace().filter_map(seconds).sum()
}

/// Searches for the bug in `program`, beginning at the seed `start`.
///
/// # Errors
/// The program cannot be run, or ends without a result.
pub fn search(
    program: &Path,
    finder: &DetectionMethod,
    start: u64,
    seeds_max: u64,
) -> Result<Trial, Error> {
    match finder {
        DetectionMethod::Lockstep | DetectionMethod::Madsim | DetectionMethod::Gateway => {
            sweep(program, finder, start, seeds_max)
        }
        DetectionMethod::Check(profile) => {
            let arguments = ["check", "--profile", profile, "--threads", "1"];
            let child = FinishedProcess::run(program, &arguments, CPU_S_MAX)?;
            let property = child.lines.iter().find_map(|line| line.strip_prefix("VIOLATED: "));
            // Keep only the name of the violated property, which precedes the colon.
            let mut oracle = property.map(|it| it.split(':').next().unwrap_or(it).to_owned());
            if oracle.is_none() && child.status != Some(0) {
                oracle = child
                    .classify_early_exit(format!("{} did not end its check", program.display()))?;
            }
            Ok(Trial { start, oracle, seeds: None, cpu_s: child.cpu_s })
        }
        DetectionMethod::Test(suite) => {
            let module = suite.split_once('/').map_or(suite.as_str(), |(_, module)| module);
            let arguments = ["--quiet", &format!("{module}::")];
            let child = FinishedProcess::run(program, &arguments, CPU_S_MAX)?;
            let failed = child.lines.iter().find_map(|line| {
                Some(line.strip_prefix("---- ")?.strip_suffix(" stdout ----")?.to_owned())
            });
            let oracle = failed.or((child.status != Some(0)).then(|| suite.clone()));
            Ok(Trial { start, oracle, seeds: None, cpu_s: child.cpu_s })
        }
    }
}

/// Whether a test, or any test of a suite, fails.
pub(super) fn does_test_fail(program: &Path, test: &str) -> Result<bool, Error> {
    let filter = test.rsplit('/').next().unwrap_or(test);
    Ok(FinishedProcess::run(program, &["--quiet", filter], CPU_S_MAX)?.status != Some(0))
}

fn run_seeds(
    program: &Path,
    finder: &DetectionMethod,
    seeds: &str,
    more: &[&str],
) -> Result<FinishedProcess, Error> {
    let usual = ["run", "--seeds", seeds, "--world", &finder.name(), "--jobs", "1", "--json"];
    FinishedProcess::run(program, &[&usual, more].concat(), CPU_S_MAX)
}

fn sweep(
    program: &Path,
    finder: &DetectionMethod,
    start: u64,
    seeds_max: u64,
) -> Result<Trial, Error> {
    let seeds = format!("{start}..{}", start + seeds_max);
    let child =
        run_seeds(program, finder, &seeds, &["--until-failure", "--patience-s", HANG_TIMEOUT_S])?;
    let failed = child.json().find(|line| line["verdict"].as_str().is_some_and(|it| it != "ok"));
    let mut oracle = failed.as_ref().map(|line| line["oracle"].as_str().unwrap_or("?").to_owned());
    let mut run = child.json().filter(|line| line["verdict"].is_string()).count() as u64;
    if oracle.is_none() && run < seeds_max {
        oracle = child
            .classify_early_exit(format!("{} ran {run} seeds of {seeds}", program.display()))?;
        // Also count the seed that aborted, which printed no result line.
        run += u64::from(oracle.is_some());
    }
    Ok(Trial { start, oracle, seeds: Some(run), cpu_s: child.cpu_s })
}

/// A run that has failed, as arguments of `sim run`.
#[derive(Clone, Debug)]
pub(super) struct Witness {
    /// A seed, or a scenario file.
    pub(super) subject: String,
    pub(super) world: String,
}

impl Witness {
    pub(super) fn fails_in(&self, program: &Path) -> Result<bool, Error> {
        let child = FinishedProcess::run(
            program,
            &["run", &self.subject, "--world", &self.world],
            CPU_S_MAX,
        )?;
        match child.status {
            Some(2) => Err(Error::Program {
                what: format!("{} cannot be run", self.subject),
                output: child.errors,
            }),
            status => Ok(status != Some(0)),
        }
    }

    /// The number of events that are left. The scenario is written next to the program.
    pub(super) fn shrink(&self, program: &Path) -> Result<Option<u64>, Error> {
        let name = Path::new(&self.subject).file_stem().unwrap_or_default();
        let file = format!("{}.shrunk-{}.toml", program.display(), name.display());
        let arguments = ["shrink", &self.subject, "--world", &self.world, "--json", "--out", &file];
        let child = FinishedProcess::run(program, &arguments, SHRINK_CPU_S_MAX)?;
        Ok(child.json().rev().find_map(|line| line["shrunk_events"].as_u64()))
    }
}

/// Searches with `sim explore` and these `flags`, on one thread and from an empty corpus.
pub(super) fn explore(
    program: &Path,
    start: u64,
    flags: &[String],
    cpu_s_max: u64,
) -> Result<(Trial, Option<Witness>), Error> {
    let corpus = format!("{}.corpus-{start}", program.display());
    // It need not exist.
    let _ = std::fs::remove_dir_all(&corpus);
    let seed = start.to_string();
    let mut arguments =
        vec!["explore", "--seed", &seed, "--corpus", &corpus, "--patience-s", HANG_TIMEOUT_S];
    arguments.extend(
        ["--jobs=1", "--no-shrink", "--json"].into_iter().chain(flags.iter().map(String::as_str)),
    );
    let child = FinishedProcess::run(program, &arguments, cpu_s_max)?;
    let Some(summary) = child.json().next_back() else {
        let oracle =
            child.classify_early_exit(format!("{} did not end its search", program.display()))?;
        return Ok((Trial { start, oracle, seeds: None, cpu_s: child.cpu_s }, None));
    };
    let [oracle, file, world] = ["oracle", "file", "world"]
        .map(|key| summary["failures"][0][key].as_str().map(str::to_owned));
    let witness = file.zip(world).map(|(subject, world)| Witness { subject, world });
    Ok((Trial { start, oracle, seeds: summary["runs"].as_u64(), cpu_s: child.cpu_s }, witness))
}

/// Shrinks a failing seed and returns the number of events left; `None` if shrinking fails. The scenario is written
/// next to the program.
///
/// # Errors
/// The program cannot be run.
pub fn shrink(program: &Path, finder: &DetectionMethod, seed: u64) -> Result<Option<u64>, Error> {
    Witness { subject: seed.to_string(), world: finder.name() }.shrink(program)
}

/// Runs `seeds` seeds from `start` on the unpatched program, and returns the failing ones.
///
/// # Errors
/// The program cannot be run, or did not finish all seeds.
pub fn run_unpatched_baseline(
    program: &Path,
    finder: &DetectionMethod,
    start: u64,
    seeds: u64,
) -> Result<Vec<u64>, Error> {
    let range = format!("{start}..{}", start + seeds);
    let child = run_seeds(program, finder, &range, &[])?;
    let summary = child.json().rev().find(|line| line["seeds"] == seeds);
    let Some(failed) = summary.as_ref().and_then(|line| line["failed"].as_array()) else {
        let what = format!("the control run of {range} did not end");
        return Err(Error::Program { what, output: child.errors });
    };
    Ok(failed.iter().filter_map(Value::as_u64).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_the_children_is_the_last_line_of_what_the_shell_prints() {
        let errors = "noise\n0m0.000000s 0m0.010000s\n1m1.230000s 0m0.020000s\n";
        assert!((children_cpu_s(errors) - 61.25).abs() < 1e-9);
        assert!((children_cpu_s("nothing of the kind")).abs() < 1e-9);
    }

    #[test]
    fn property_tests_keep_no_case_of_a_planted_bug() {
        let arguments = ["PROPTEST_DISABLE_FAILURE_PERSISTENCE"];
        let child = FinishedProcess::run(Path::new("printenv"), &arguments, 5).expect("it runs");
        assert_eq!(child.lines, ["1"]);
    }

    #[test]
    fn a_child_that_takes_too_long_is_ended_and_its_time_is_counted() {
        let arguments = ["-c", "while :; do :; done"];
        // The kernel samples the time for its limit, so on a busy machine it ends a child early.
        let child = FinishedProcess::run(Path::new("/bin/sh"), &arguments, 2).expect("sh runs");
        assert_ne!(child.status, Some(0));
        assert!(child.cpu_s >= 1.0, "{}", child.cpu_s);
    }

    #[test]
    fn a_program_that_aborts_has_shown_its_bug_and_shrinks_into_a_file_of_its_own() {
        let directory = std::env::temp_dir().join(format!("sim-hunt-{}", std::process::id()));
        // Write the script from a child process: executing a file fails while this process has it open for writing.
        let make =
            r#"mkdir -p "$0" && printf '#!/bin/sh\n%s\n' "$1" >"$0/bug" && chmod +x "$0/bug""#;
        let program = |script| {
            let made = Command::new("sh").args(["-c", make]).arg(&directory).arg(script).status();
            assert!(made.is_ok_and(|status| status.success()));
            directory.join("bug")
        };
        let found = |script| search(&program(script), &DetectionMethod::Lockstep, 10, 5).ok();
        let ends = ["ulimit -c 0; kill -ABRT $$", "kill -KILL $$", "exit 2"];
        let seeds = ends.map(|end| found(end).map(|trial| trial.failed_seed()));
        shrink(&program(r#"touch "$7""#), &DetectionMethod::Lockstep, 3).expect("it runs");
        let has_own_file = directory.join("bug.shrunk-3.toml").exists();
        std::fs::remove_dir_all(&directory).expect("it was made");
        assert_eq!((seeds, has_own_file), ([Some(Some(10)), Some(None), None], true));
    }
}
