//! Runs scenarios in a child process, so that the search survives a run that hangs, aborts or exhausts memory.
//!
//! Owns the child and its protocol: one line with a scenario, one line back with the result, even after a panic. Checks
//! no rules: a run without a result becomes a [`Verdict::Crash`] with the reason.

use super::Runner;
use crate::checkers::outcome::{Outcome, RunStats, Verdict};
use crate::scenario::Scenario;
use crate::sweep::run_guarded;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

/// Address space limit of a run, in KiB, so that a runaway allocation fails instead of freezing the machine.
const MEMORY_KIB_MAX: u64 = 8 << 20;

/// A run's verdict, counts and trace hash. The search does not need its coverage.
type RunResult = (Verdict, RunStats, u64);

/// Another process that runs scenarios one after the other, as [`serve`] does.
#[derive(Debug)]
pub struct ScenarioSubprocess {
    /// Program and arguments.
    command: Vec<String>,
    /// How long a run may take on the wall clock.
    pub patience: Duration,
    worker: Option<Worker>,
}

#[derive(Debug)]
struct Worker {
    child: Child,
    scenarios: ChildStdin,
    ends: Receiver<String>,
}

impl Drop for Worker {
    fn drop(&mut self) {
        // Ignore errors: the child may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl ScenarioSubprocess {
    /// `command` is the program and arguments of a child that calls [`serve`].
    #[must_use]
    pub const fn new(command: Vec<String>, patience: Duration) -> Self {
        Self { command, patience, worker: None }
    }

    /// Whether the child survived the last run.
    #[must_use]
    pub const fn is_alive(&self) -> bool {
        self.worker.is_some()
    }

    /// Runs a scenario. If the child hangs or dies, the next run starts a new one.
    pub fn run(&mut self, scenario: &Scenario) -> Outcome {
        self.run_in_child(scenario)
            .unwrap_or_else(|message| Outcome::crashed(scenario.seed, message))
    }

    fn run_in_child(&mut self, scenario: &Scenario) -> Result<Outcome, String> {
        let mut worker = match self.worker.take() {
            Some(worker) => worker,
            None => Worker::start(&self.command)
                .map_err(|error| format!("cannot start {:?}: {error}", self.command))?,
        };
        let line = serde_json::to_string(scenario).expect("a scenario is numbers, names and lists");
        // A failed write means that the child has exited, which is reported below.
        let _ = writeln!(worker.scenarios, "{line}");
        let end = match worker.ends.recv_timeout(self.patience) {
            Ok(end) => end,
            Err(RecvTimeoutError::Timeout) => return Err("hang".to_owned()),
            Err(RecvTimeoutError::Disconnected) => return Err(worker.exit_reason()),
        };
        let (verdict, counts, trace_hash) = serde_json::from_str::<RunResult>(&end)
            .map_err(|error| format!("{:?} says {end:?}: {error}", self.command))?;
        self.worker = Some(worker);
        Ok(Outcome { trace_hash, counts, ..Outcome::from_verdict(scenario.seed, verdict) })
    }
}

impl Worker {
    fn start(command: &[String]) -> std::io::Result<Self> {
        // If the system does not support the limit, the child runs without it.
        const SCRIPT: &str = "ulimit -v \"$0\" 2>/dev/null; ulimit -c 0; exec \"$@\"";
        let mut child = Command::new("sh")
            .args(["-c", SCRIPT, &MEMORY_KIB_MAX.to_string()])
            .args(command)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let scenarios = child.stdin.take().expect("it is a pipe");
        let output = BufReader::new(child.stdout.take().expect("it is a pipe"));
        let (sender, ends) = channel();
        thread::spawn(move || {
            let lines = output.lines().map_while(Result::ok);
            lines.map(|line| sender.send(line)).take_while(Result::is_ok).for_each(drop);
        });
        Ok(Self { child, scenarios, ends })
    }

    /// The first line of the child's standard error, or else its exit status.
    fn exit_reason(mut self) -> String {
        let mut said = String::new();
        if let Some(mut errors) = self.child.stderr.take() {
            // On a read error the exit status is reported instead.
            let _ = errors.read_to_string(&mut said);
        }
        let status = self.child.wait().map_or_else(|error| error.to_string(), |it| it.to_string());
        format!("aborted: {}", said.lines().find(|line| !line.is_empty()).unwrap_or(&status))
    }
}

/// Runs one JSON scenario per input line, and writes one result line for each.
///
/// # Errors
/// A line is not a scenario, or the output is closed.
pub fn serve(runner: Runner, input: impl BufRead, mut output: impl Write) -> Result<(), String> {
    for line in input.lines() {
        let line = line.map_err(|error| format!("cannot read a scenario: {error}"))?;
        let scenario: Scenario =
            serde_json::from_str(&line).map_err(|error| format!("{line:?}: {error}"))?;
        let Outcome { verdict, counts, trace_hash, .. } = run_guarded(&scenario, runner);
        let end: RunResult = (verdict, counts, trace_hash);
        let end = serde_json::to_string(&end).expect("numbers and words");
        writeln!(output, "{end}").map_err(|error| format!("nobody reads: {error}"))?;
    }
    Ok(())
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;
    use crate::checkers::oracle::{Rule, Violation};
    use crate::search::shrink::{Search, Target};
    use std::time::Instant;

    fn broken(scenario: &Scenario) -> Outcome {
        assert!(scenario.seed != 3, "seed 3 is unlucky");
        let violation = Violation::new(Rule::Quorum, 7, format!("seed {}", scenario.seed));
        let verdict = Verdict::Safety(violation);
        Outcome { trace_hash: u64::MAX, ..Outcome::from_verdict(scenario.seed, verdict) }
    }

    /// The result line that a child process writes for the scenario of `seed`.
    fn answer(seed: u64) -> String {
        let mut answer = Vec::new();
        let line = serde_json::to_string(&Scenario::from_seed(seed)).expect("a scenario");
        serve(broken, line.as_bytes(), &mut answer).expect("a panic is told as well");
        String::from_utf8(answer).expect("it is text")
    }

    /// A fake child that runs `script` for each scenario and then gives a fixed answer.
    fn worker(script: &str, patience: Duration) -> ScenarioSubprocess {
        let script = format!("while read -r line; do {script}; echo '{}'; done", answer(1).trim());
        ScenarioSubprocess::new(["sh", "-c", &script].map(str::to_owned).into(), patience)
    }

    #[test]
    fn a_run_ends_apart_as_it_does_here() {
        let mut apart = worker(":", Duration::from_secs(60));
        let scenario = Scenario::from_seed(1);
        assert_eq!(apart.run(&scenario), broken(&scenario));
        assert!(apart.is_alive());
        assert!(answer(3).contains("seed 3 is unlucky"));
    }

    #[test]
    fn a_run_that_hangs_takes_only_its_own_process_along() {
        let mut apart = worker("while :; do :; done", Duration::from_millis(1));
        let scenario = Scenario::from_seed(1);
        for _ in 0..2 {
            assert_eq!(apart.run(&scenario).verdict.oracle().as_deref(), Some("panic: hang"));
            assert!(!apart.is_alive());
        }
    }

    #[test]
    fn a_search_goes_on_after_candidates_that_abort_and_takes_them_for_other_failures() {
        // This child aborts on scenarios without faults, so one fault must remain.
        let script =
            "case $line in *'\"faults\":[]'*) echo out of memory >&2; kill -ABRT $$;; esac";
        let mut apart = worker(script, Duration::from_secs(60));
        let text = "seed = 1\nnodes = 3\nfaults_ms = 1000\nhealing_ms = 5000\n[tape]\n\
                    [[faults]]\nat_ms = 10\nfault = \"crash\"\nnode = 1\n\
                    [[faults]]\nat_ms = 20\nfault = \"crash\"\nnode = 1\n";
        let scenario = Scenario::parse(text).expect("a scenario");
        let calm = Scenario { faults: Vec::new(), ..scenario.clone() };
        let aborted = apart.run(&calm).verdict.oracle();
        assert_eq!(aborted.as_deref(), Some("panic: aborted: out of memory"));
        let outcome = apart.run(&scenario);
        let target = Target::of(&outcome.verdict, false).expect("it fails");
        let until = Instant::now() + Duration::from_secs(60);
        let mut report = |_: crate::search::shrink::Progress<'_>| ();
        let runner = |candidate: &Scenario| apart.run(candidate);
        let search = Search::new(runner, target, (scenario, outcome), until, &mut report);
        let (short, _, _) = search.run();
        assert_eq!(short.faults.len(), 1);
    }
}
