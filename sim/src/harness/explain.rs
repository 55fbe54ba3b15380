//! Runs the seeds of a typed machine, shrinks the first case that fails, and reports it on one screen.
//!
//! The search is bounded by a number of runs, so a seed always gives the same report. Next: `crate::report` for the
//! page that a named seed gets.

use crate::checkers::outcome::{Outcome, Verdict};
use crate::report::{self, page::Caption};
use crate::scenario::{DiskSettings, EngineSettings, EventLoopScheduling, Network};
use crate::search::shrink::Target;
use crate::support::thin::thin;
use crate::sweep::{self, SEED_VARIABLE};
use crate::trace::Trace;
use crate::trace::story::{REPORT_LINES_MAX, Story};
use crate::worlds::lockstep::state_machine::case::Case;
use std::fmt;
use std::ops::Range;

/// The most runs that are spent on shrinking a failure.
const SHRINK_RUNS_MAX: u32 = 600;
/// The most lines of a report that say what is wrong.
const EXPLANATION_LINES_MAX: usize = 14;

/// Changes that make a case calmer or smaller, from the boldest on.
const SIMPLIFIERS: [fn(&mut Case); 10] = [
    |it| it.scenario.faults.clear(),
    |it| it.scenario.network = Network::default(),
    |it| {
        (it.scenario.disk, it.scenario.turns) =
            (DiskSettings::default(), EventLoopScheduling::default())
    },
    |it| {
        it.scenario.engine = EngineSettings {
            snapshot_log_bytes: it.scenario.engine.snapshot_log_bytes,
            ..EngineSettings::default()
        }
    },
    // A snapshot after every entry needs the fewest calls.
    |it| it.scenario.engine.snapshot_log_bytes = 1,
    |it| (it.scenario.spares, it.changes) = (0, Vec::new()),
    |it| it.changes.truncate(1),
    |it| it.upgrades.clear(),
    |it| it.scenario.nodes = if it.changes.is_empty() { 1 } else { it.scenario.nodes },
    |it| {
        it.scenario.nodes =
            if it.changes.is_empty() { it.scenario.nodes.min(3) } else { it.scenario.nodes }
    },
];

/// A seed that fails. Its `Display` is the report.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Failure {
    /// The seed that repeats it.
    pub seed: u64,
    /// What is wrong, and the calls and faults that lead there, in at most 50 lines.
    pub report: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.report)
    }
}

pub(super) type Runner<'r> = &'r dyn Fn(&Case, Trace) -> Outcome;

/// A finished run, with its calls and faults. They are always kept: a machine that is not deterministic may not fail
/// again.
#[derive(Clone)]
struct Attempt {
    case: Case,
    outcome: Outcome,
    story: Story,
}

impl Attempt {
    fn run(case: Case, run: Runner<'_>) -> Self {
        let story = Story::default();
        let outcome =
            sweep::outcome_catching_panic(case.scenario.seed, || run(&case, story.trace()));
        Self { case, outcome, story }
    }

    fn size(&self) -> String {
        format!(
            "{} call(s) and {} fault(s) on {} node(s)",
            self.outcome.counts.operations,
            self.story.fault_count(),
            self.case.scenario.machines()
        )
    }
}

/// Runs the case of each seed, or only of the seed in [`SEED_VARIABLE`], and returns the first failure. The first seed
/// runs twice, to check determinism.
pub fn find_and_explain(
    seeds: Range<u64>,
    case_of: &dyn Fn(u64) -> Case,
    run: Runner<'_>,
) -> Option<Failure> {
    match sweep::named_lineage() {
        Some(lineage) => run_and_explain(&lineage, true, case_of, run).err(),
        None => seeds
            .clone()
            .find_map(|seed| run_and_explain(&[seed], seed == seeds.start, case_of, run).err()),
    }
}

/// Runs the case of a `lineage`: a seed, followed by the seeds of its mutations.
pub(super) fn run_and_explain(
    lineage: &[u64],
    runs_twice: bool,
    case_of: &dyn Fn(u64) -> Case,
    run: Runner<'_>,
) -> Result<Outcome, Failure> {
    let (seed, name) = (lineage[0], Vec::from_iter(lineage.iter().map(u64::to_string)).join("."));
    let mut attempt =
        Attempt::run(lineage[1..].iter().copied().fold(case_of(seed), Case::mutate), run);
    if runs_twice && attempt.outcome.verdict.is_ok() {
        let hash = attempt.outcome.trace_hash;
        attempt = Attempt::run(attempt.case, run);
        if attempt.outcome.verdict.is_ok() && attempt.outcome.trace_hash != hash {
            let report = format!(
                "seed {name} ran differently the second time: the machine or a client depends on the system's clock \
                 or entropy, on threads, or on the order of a hash map"
            );
            return Err(Failure { seed, report });
        }
    }
    let Some(target) = Target::of(&attempt.outcome.verdict, false) else {
        return Ok(attempt.outcome);
    };
    let size = attempt.size();
    let short =
        Shrinker { best: attempt.clone(), shortest: attempt, target, run, runs: 0 }.shrink();
    let last_line = match sweep::named_lineage() {
        Some(_) => write_page(&name, &short.case, run),
        None => format!(
            "to run it again, and get a page with every message: {SEED_VARIABLE}={name} cargo test"
        ),
    };
    Err(Failure { seed, report: write_report(&name, &short, &size, &last_line) })
}

fn write_report(seed: &str, short: &Attempt, first_size: &str, last_line: &str) -> String {
    let headline = match &short.outcome.verdict {
        Verdict::Safety(it) | Verdict::Liveness(it) => {
            format!("seed {seed} breaks `{}`: {}", it.rule, it.explanation)
        }
        other => format!("seed {seed}: {other}"),
    };
    let mut lines: Vec<String> =
        headline.lines().take(EXPLANATION_LINES_MAX).map(str::to_owned).collect();
    lines.push(format!("shrunk from {first_size} to {}:", short.size()));
    lines.extend(short.story.lines(REPORT_LINES_MAX - lines.len() - 1));
    lines.push(last_line.to_owned());
    lines.join("\n")
}

/// Writes the page of a case to the temporary directory, and returns a line that says where.
fn write_page(seed: &str, case: &Case, run: Runner<'_>) -> String {
    let case = Case { is_detailed: true, ..case.clone() };
    let (name, replay) =
        (format!("seed {seed}, shrunk"), format!("{SEED_VARIABLE}={seed} cargo test"));
    let caption = Caption { name, replay, healed_us: case.scenario.healed_us() };
    let (_, page) = report::report_of(&case.scenario, &caption, &|_, trace| run(&case, trace));
    let file = std::env::temp_dir().join(format!("posthaste-seed-{seed}.html"));
    match std::fs::write(&file, page) {
        Ok(()) => format!("every message of this run, for any browser: {}", file.display()),
        Err(error) => format!("cannot write {}: {error}", file.display()),
    }
}

struct Shrinker<'r> {
    /// The smallest case that fails.
    best: Attempt,
    /// The failure with the shortest story. A smaller case may fail later.
    shortest: Attempt,
    target: Target,
    run: Runner<'r>,
    runs: u32,
}

impl Shrinker<'_> {
    fn shrink(mut self) -> Attempt {
        // Rounds that race go on racing when others are removed, if all begin together.
        self.try_change(|it| {
            it.scenario.faults.clear();
            it.rounds.iter_mut().for_each(|round| round.at_us = it.scenario.healed_us() / 2);
        });
        loop {
            let before = self.best.case.clone();
            if let Verdict::Safety(violation) = &self.best.outcome.verdict {
                let end_us = violation.at_us;
                self.try_change(|it| {
                    it.rounds.retain(|round| round.at_us <= end_us);
                    it.scenario.faults_ms = it.scenario.faults_ms.min(end_us / 1_000 + 1);
                });
            }
            SIMPLIFIERS.into_iter().for_each(|simpler| _ = self.try_change(simpler));
            thin(&self.best.case.scenario.faults.clone(), |left| {
                self.try_change(|it| it.scenario.faults = left.to_vec())
            });
            thin(&self.best.case.rounds.clone(), |left| {
                self.try_change(|it| it.rounds = left.to_vec())
            });
            if self.best.case == before {
                return self.shortest;
            }
        }
    }

    /// Keeps a changed copy of the best case if it breaks the same rule, and returns whether it does.
    fn try_change(&mut self, change: impl FnOnce(&mut Case)) -> bool {
        let mut case = self.best.case.clone();
        change(&mut case);
        case.scenario.drop_faults_of_absent_nodes();
        if case == self.best.case || self.runs == SHRINK_RUNS_MAX {
            return false;
        }
        self.runs += 1;
        let attempt = Attempt::run(case, self.run);
        let is_hit = self.target.is_hit(&attempt.outcome.verdict);
        if is_hit {
            let length = |it: &Attempt| it.story.lines(usize::MAX).len();
            if length(&attempt) <= length(&self.shortest) {
                self.shortest = attempt.clone();
            }
            self.best = attempt;
        }
        is_hit
    }
}
