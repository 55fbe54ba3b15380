//! Readable views of a run: the compact log and an HTML page.
//!
//! Only reads a run's trace. [`compact`] is printed as the run goes on, [`recording`] keeps the part of the trace that
//! the page needs, and [`page()`] writes that into one self-contained file.

pub mod compact;
pub mod page;
pub mod recording;

use crate::checkers::outcome::{Outcome, Verdict};
use crate::scenario::Scenario;
use crate::sweep;
use crate::trace::{NodeEventKind, Step, Trace, TraceEventKind};
use page::{Caption, page};
use recording::Recording;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// A function that runs a scenario and writes to the given trace.
pub type TracedRunner = fn(&Scenario, Trace) -> Outcome;

/// If no rule was violated, the report focuses on the moment this many microseconds after the last election.
const FOCUS_AFTER_ELECTION_US: u64 = 20_000;

/// Runs a scenario and renders its page. It runs twice: to find the moment to focus on, and to record the steps around
/// it.
///
/// # Panics
/// If a reader of the trace panics.
#[must_use]
pub fn report(scenario: &Scenario, caption: &Caption, traced: TracedRunner) -> (Outcome, String) {
    report_of(scenario, caption, &traced)
}

/// Like [`report`], with a closure.
pub(crate) fn report_of(
    scenario: &Scenario,
    caption: &Caption,
    traced: &dyn Fn(&Scenario, Trace) -> Outcome,
) -> (Outcome, String) {
    let elected_us = Arc::new(AtomicU64::new(0));
    let reader = elected_us.clone();
    let first = run(scenario, traced, move |step| {
        if matches!(step.what, TraceEventKind::Turn(NodeEventKind::Leads, _)) {
            reader.store(step.at_us, Ordering::Relaxed);
        }
    });
    let focus_us = match &first.verdict {
        Verdict::Ok => elected_us.load(Ordering::Relaxed) + FOCUS_AFTER_ELECTION_US,
        // A violation found by checking the whole log has no timestamp; the page then focuses on the end of the run.
        Verdict::Safety(violation) | Verdict::Liveness(violation) if violation.at_us > 0 => {
            violation.at_us
        }
        Verdict::Safety(_) | Verdict::Liveness(_) | Verdict::Crash { .. } => u64::MAX,
    };
    let recording = Arc::new(Mutex::new(Recording::new(scenario.machines(), focus_us)));
    let reader = recording.clone();
    let outcome = run(scenario, traced, move |step| {
        reader.lock().expect("the lock is not poisoned").read(step);
    });
    let recording = recording.lock().expect("the lock is not poisoned").clone();
    let page = page(caption, &outcome, recording);
    (outcome, page)
}

fn run(
    scenario: &Scenario,
    traced: &dyn Fn(&Scenario, Trace) -> Outcome,
    reader: impl FnMut(Step) + Send + 'static,
) -> Outcome {
    sweep::outcome_catching_panic(scenario.seed, || {
        traced(scenario, Trace::read_by(Box::new(reader)))
    })
}
