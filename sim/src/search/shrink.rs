//! Shrinks a failing scenario to the parts that the failure needs.
//!
//! Owns the search. It removes lines (faults, requests of clients and the operator, message faults), machines, time and
//! settings, and keeps each candidate that still breaks the same rule. The run is first recorded as a
//! [tape](crate::scenario::tape) (a replay script), so that each event is a removable line.
//!
//! Removing events changes the timing, so a seed that failed in the long run may pass in the short one. Each candidate
//! is therefore tried with several seeds, and with more as it gets shorter: a short run takes less than a millisecond,
//! so there is time for thousands.
//!
//! Next: [`thin`] for removing lines, `steps` for the other simplifications, `text` for the printed script, [`apart`]
//! for candidates that hang or abort.

pub mod apart;
mod lines;
mod steps;
mod tasks;
mod text;
mod topic_tasks;

pub use crate::support::thin::thin;
pub use text::script;

use crate::checkers::outcome::{Outcome, Verdict};
use crate::scenario::tape::Tape;
use crate::scenario::{Fault, Scenario};
use crate::sweep::{outcome_catching_panic, run_guarded};
use crate::worlds::lockstep;
use engine::agreement::LEVEL_MAX;
use std::ops::Range;
use std::time::Instant;

/// Seeds tried on a candidate before it is finally rejected.
const SEEDS_PER_CANDIDATE_MAX: u64 = 256;

/// A function that runs a scenario.
pub type Runner = fn(&Scenario) -> Outcome;

/// The failure that a candidate must reproduce.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Target {
    oracle: String,
    finding: Option<String>,
    is_any: bool,
}

impl Target {
    /// A target that matches violations of the rule that `verdict` reports, and with `is_any` of any safety rule.
    /// `None` if `verdict` is not a failure.
    #[must_use]
    pub fn of(verdict: &Verdict, is_any: bool) -> Option<Self> {
        let finding = verdict.finding().map(str::to_owned);
        Some(Self { oracle: without_digits(&verdict.oracle()?), finding, is_any })
    }

    /// Whether `verdict` reproduces the failure.
    #[must_use]
    pub fn is_hit(&self, verdict: &Verdict) -> bool {
        match verdict {
            Verdict::Ok => false,
            Verdict::Safety(_) if self.is_any => true,
            Verdict::Safety(_) | Verdict::Liveness(_) | Verdict::Crash { .. } => {
                verdict.oracle().is_some_and(|oracle| without_digits(&oracle) == self.oracle)
                    && verdict.finding() == self.finding.as_deref()
            }
        }
    }
}

/// Strips the digits from a panic message, because they differ between runs.
fn without_digits(oracle: &str) -> String {
    oracle.chars().filter(|char| !char.is_ascii_digit()).collect()
}

/// A progress report of the search.
#[derive(Clone, Copy, Debug)]
pub struct Progress<'a> {
    /// Runs so far.
    pub runs: u64,
    /// Number of events in the shortest failing scenario so far.
    pub events: u64,
    /// The shortest failing scenario and its outcome, if it has changed since the last report.
    pub found: Option<(&'a Scenario, &'a Outcome)>,
}

/// A search for the shortest scenario.
pub struct Search<'a> {
    runner: Box<dyn FnMut(&Scenario) -> Outcome + 'a>,
    target: Target,
    until: Instant,
    /// The shortest failing scenario so far, and its outcome.
    best: (Scenario, Outcome),
    runs: u64,
    /// The range of attempts to make with each candidate, each with another seed; attempt 0 uses the candidate's own.
    throws: Range<u64>,
    report: &'a mut dyn FnMut(Progress<'_>),
}

impl core::fmt::Debug for Search<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Search").field("best", &self.best).finish_non_exhaustive()
    }
}

/// The number of events in a run: faults, requests and the other recorded events.
#[must_use]
pub fn events(scenario: &Scenario, outcome: &Outcome) -> u64 {
    let asked = if scenario.tape.is_some() { 0 } else { outcome.counts.operations };
    lines::event_count(scenario) + asked
}

/// Runs the scenario and returns it with its events recorded as an explicit list (a tape). `None` if it already has a
/// tape, or if replaying the tape does not reproduce the `target` failure.
#[must_use]
pub fn with_recorded_events(scenario: &Scenario, target: &Target) -> Option<Scenario> {
    if scenario.tape.is_some() {
        return None;
    }
    let (_, tape) = lockstep::record(scenario);
    let taped = scenario.with_tape(tape);
    let is_same = target.is_hit(&run_guarded(&taped, lockstep::run_scenario).verdict);
    is_same.then_some(taped)
}

/// Records in the scenario where disks are damaged and which writes survive each power failure; `None` if it then no
/// longer reproduces the `target` failure. This is done only after shrinking: during the search the files keep
/// changing, so these choices are left to the seed.
#[must_use]
pub fn with_recorded_disk_faults(scenario: &Scenario, target: &Target) -> Option<Scenario> {
    let mut settled = scenario.clone();
    let tape = settled.tape.as_mut()?;
    Tape { damages: tape.damages, crashes: tape.crashes, .. } = lockstep::record(scenario).1;
    let is_same = target.is_hit(&run_guarded(&settled, lockstep::run_scenario).verdict);
    is_same.then_some(settled)
}

/// Writes into the scenario the old builds that its seed implies, if the failure needs them.
pub(crate) fn with_needed_builds(
    scenario: Scenario,
    mut fails: impl FnMut(&Scenario) -> bool,
) -> Scenario {
    let explicit = scenario.with_explicit_builds();
    let mut newest = explicit.clone();
    for timed in &mut newest.faults {
        if let Fault::OldBuild { level, .. } = &mut timed.fault {
            *level = LEVEL_MAX;
        }
    }
    if explicit != scenario && !fails(&newest) && fails(&explicit) { explicit } else { scenario }
}

/// The first seed of the range that has this seed's builds and checks.
const fn seed_family(seed: u64) -> u64 {
    if seed < 2_000_000_000 { 0 } else { seed - seed % 1_000_000 }
}

impl<'a> Search<'a> {
    /// A search that starts from a failing scenario and has the deadline `until`.
    #[must_use]
    pub fn new(
        runner: impl FnMut(&Scenario) -> Outcome + 'a,
        target: Target,
        failed: (Scenario, Outcome),
        until: Instant,
        report: &'a mut dyn FnMut(Progress<'_>),
    ) -> Self {
        let runner = Box::new(runner);
        Self { runner, target, until, best: failed, runs: 0, throws: 0..1, report }
    }

    /// Searches until nothing more can be removed or the deadline passes. Returns the scenario, its outcome and the
    /// number of runs.
    #[must_use]
    pub fn run(mut self) -> (Scenario, Outcome, u64) {
        self.shorten_fault_phase();
        while !self.is_past_deadline() {
            if self.run_all_passes() {
                self.throws = 0..1;
            } else if self.throws.end >= SEEDS_PER_CANDIDATE_MAX {
                break;
            } else {
                self.throws = self.throws.end..4 * self.throws.end;
            }
        }
        let (scenario, outcome) = self.best;
        (scenario, outcome, self.runs)
    }

    fn is_past_deadline(&self) -> bool {
        Instant::now() >= self.until
    }

    fn best(&self) -> &Scenario {
        &self.best.0
    }

    /// Whether a candidate reproduces the failure. If so, it becomes the best scenario.
    fn try_candidate(&mut self, candidate: Scenario) -> bool {
        // Skip a candidate that differs from the best scenario only in its seed.
        let is_new = Scenario { seed: self.best().seed, ..candidate.clone() } != *self.best();
        is_new && self.throws.clone().any(|throw| self.try_with_seed(&candidate, throw))
    }

    fn try_with_seed(&mut self, candidate: &Scenario, throw: u64) -> bool {
        let seed = if throw == 0 { candidate.seed } else { seed_family(candidate.seed) + throw };
        let candidate = Scenario { seed, ..candidate.clone() };
        if self.is_past_deadline() {
            return false;
        }
        let outcome = outcome_catching_panic(seed, || (self.runner)(&candidate));
        self.runs += 1;
        let is_hit = self.target.is_hit(&outcome.verdict);
        if is_hit {
            self.best = (candidate, outcome);
        }
        self.report_progress(is_hit);
        is_hit
    }

    /// Reports progress, including the best scenario if it has changed.
    fn report_progress(&mut self, is_other: bool) {
        let (scenario, outcome) = &self.best;
        let events = events(scenario, outcome);
        let found = is_other.then_some((scenario, outcome));
        (self.report)(Progress { runs: self.runs, events, found });
    }
}
