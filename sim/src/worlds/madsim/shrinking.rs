//! Shrinks the failed run of a user's service, and tells its story.
//!
//! The user's closure builds each simulation from a seed, and it can be run only once. So that closure is called again,
//! and its simulation is given a calmer scenario here, through the test's thread.

use crate::checkers::outcome::{Outcome, Verdict};
use crate::scenario::{DiskSettings, Network, Scenario};
use crate::support::thin::thin;
use crate::sweep::{self, SEED_VARIABLE};
use crate::trace::Trace;
use crate::trace::story::{REPORT_LINES_MAX, Story};
use std::cell::RefCell;
use std::ops::Range;

/// The most runs that are spent on shrinking a failure. Each starts whole nodes.
const SHRINK_RUNS_MAX: u32 = 60;

/// Changes that make a scenario calmer or smaller.
const SIMPLIFIERS: [fn(&mut Scenario); 4] = [
    |it| it.nodes = 1,
    |it| it.nodes = it.nodes.min(3),
    |it| it.network = Network::default(),
    |it| it.disk = DiskSettings::default(),
];

/// What runs in place of the scenario that has failed.
struct Replacement {
    failed: Scenario,
    scenario: Scenario,
    trace: Trace,
}

thread_local! {
    /// The scenario of the last service that has failed.
    static FAILED: RefCell<Option<Scenario>> = const { RefCell::new(None) };
    static REPLACEMENT: RefCell<Option<Replacement>> = const { RefCell::new(None) };
}

/// Calls `run` for each seed, or only for the seed in [`SEED_VARIABLE`] if that is set. The first seed runs twice to
/// check determinism. A [service](super::app::Simulation::service) that fails is shrunk. If the seed from the variable
/// fails, it is rerun with its trace printed.
///
/// # Panics
/// At the first failure, with the command that reproduces it; or if two runs of a seed differ.
pub fn each_seed(seeds: Range<u64>, run: impl Fn(u64) -> Outcome) {
    sweep::each_seed(seeds, |seed| {
        FAILED.set(None);
        let outcome = run(seed);
        if let Some(failed) = FAILED.take().filter(|_| !outcome.verdict.is_ok()) {
            panic!("{}", explain(seed, &failed, &outcome.verdict, &|| run(seed)));
        }
        outcome
    });
}

/// Runs a service in `scenario`, or in what replaces that while it is shrunk.
pub(super) fn run_service(
    scenario: Scenario,
    run: impl FnOnce(Scenario, Trace) -> Outcome,
) -> Outcome {
    if let Some(it) = REPLACEMENT.with_borrow_mut(|it| it.take_if(|it| it.failed == scenario)) {
        return run(it.scenario, it.trace);
    }
    let outcome = run(scenario.clone(), sweep::trace_for_user_test());
    if !outcome.verdict.is_ok() {
        FAILED.set(Some(scenario));
    }
    outcome
}

fn explain(seed: u64, failed: &Scenario, verdict: &Verdict, run: &dyn Fn() -> Outcome) -> String {
    let rerun = |scenario: &Scenario, trace| {
        REPLACEMENT.set(Some(Replacement {
            failed: failed.clone(),
            scenario: scenario.clone(),
            trace,
        }));
        let verdict = run().verdict;
        REPLACEMENT.set(None);
        verdict
    };
    // All of a user's checks share one rule, so the words have to be the same too.
    let words = |it: &Verdict| it.to_string().replace(|it: char| it.is_ascii_digit(), "");
    let short = shrink(failed, &|it| words(&rerun(it, Trace::hash_only())) == words(verdict));
    let story = Story::default();
    let again = rerun(&short, story.trace());
    if again.is_ok() {
        return format!(
            "seed {seed}: {verdict}; it did not fail again, so something depends on the system's clock or entropy, on \
             threads, or on the order of a hash map"
        );
    }
    let size = |it: &Scenario| format!("{} fault(s) on {} node(s)", it.faults.len(), it.nodes);
    let mut lines = vec![
        format!("seed {seed}: {again}"),
        format!("shrunk from {} to {}:", size(failed), size(&short)),
    ];
    lines.extend(story.lines(REPORT_LINES_MAX - 3));
    lines.push(if sweep::named_lineage().is_some() {
        rerun(&short, Trace::readable(Box::new(|line| println!("{line}"))));
        "all that happened in this run is printed above".to_owned()
    } else {
        format!("to see all that happened in this run: {SEED_VARIABLE}={seed} cargo test ...")
    });
    lines.join("\n")
}

fn shrink(failed: &Scenario, fails: &dyn Fn(&Scenario) -> bool) -> Scenario {
    let (mut best, mut runs) = (failed.clone(), 0);
    let mut try_change = |best: &mut Scenario, change: &dyn Fn(&mut Scenario)| {
        let mut scenario = best.clone();
        change(&mut scenario);
        scenario.drop_faults_of_absent_nodes();
        let is_new = scenario != *best && runs < SHRINK_RUNS_MAX;
        runs += u32::from(is_new);
        let is_hit = is_new && fails(&scenario);
        if is_hit {
            *best = scenario;
        }
        is_hit
    };
    loop {
        let before = best.clone();
        SIMPLIFIERS.iter().for_each(|simpler| _ = try_change(&mut best, simpler));
        thin(&best.faults.clone(), |left| try_change(&mut best, &|it| it.faults = left.to_vec()));
        if best == before {
            return best;
        }
    }
}
