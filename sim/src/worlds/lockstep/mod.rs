//! The lockstep simulator: whole clusters in one plain event loop, without threads and without async.
//!
//! Replicas with faulty disks, a faulty network, faulty clocks and clients that time out and retry, all driven by one
//! queue of events in the order of simulated time. Equal scenarios give equal runs, bit for bit. Next: `world` for the
//! event loop, `node` for a machine. Two tests (`SimulationTest`s) supply the clients and the rules: `queues` tests the
//! engine, and [`state_machine`] a state machine of your own.

pub(crate) mod clock;
mod drive;
mod event;
mod faults;
mod network;
mod node;
mod point;
mod power;
mod queues;
pub mod state_machine;
pub(crate) mod time_servers;
mod tracing;
mod turn;
mod world;

use crate::checkers::outcome::Outcome;
use crate::history::{CommittedLog, History};
use crate::scenario::Scenario;
use crate::scenario::tape::{Recorder, Tape};
use crate::sweep;
use crate::trace::Trace;
use crate::workloads::contract::Workload;
use engine::ids::LogIndex;

pub use queues::judge::judge_again;

/// The results of a run.
#[derive(Debug)]
pub struct Run {
    /// The verdict and statistics.
    pub outcome: Outcome,
    /// The clients' operations and their results.
    pub history: History,
    /// The committed log.
    pub log: CommittedLog,
}

/// Runs a scenario.
///
/// # Panics
/// If an engine panics: its invariants are checked after every turn. See [`crate::sweep::run_guarded`].
#[must_use]
pub fn run_scenario(scenario: &Scenario) -> Outcome {
    run_traced(scenario, Trace::hash_only()).outcome
}

/// Runs a scenario and writes to `trace`.
///
/// # Panics
/// As [`run_scenario`].
#[must_use]
pub fn run_traced(scenario: &Scenario, trace: Trace) -> Run {
    run_with_losses(scenario, trace).0
}

/// As [`run_traced`], with the committed entries that a violation has lost, if that is known.
pub(crate) fn run_with_losses(scenario: &Scenario, trace: Trace) -> (Run, Option<Vec<LogIndex>>) {
    run(scenario, trace, &Recorder::default())
}

/// Runs a scenario and records its random decisions on a replay tape, which reproduces the run. A panic is caught and
/// returned as an outcome, with its tape.
#[must_use]
pub fn record(scenario: &Scenario) -> (Outcome, Tape) {
    let recorder = Recorder::new();
    let run = || run(scenario, Trace::hash_only(), &recorder).0.outcome;
    (sweep::outcome_catching_panic(scenario.seed, run), recorder.tape())
}

/// Runs a scenario with other applications than its own.
#[doc(hidden)]
#[must_use]
pub fn run_applications(scenario: &Scenario, workload: Workload) -> Outcome {
    queues::run(scenario, Some(workload), Trace::hash_only(), &Recorder::default()).0.outcome
}

fn run(scenario: &Scenario, trace: Trace, recorder: &Recorder) -> (Run, Option<Vec<LogIndex>>) {
    queues::run(
        scenario,
        scenario.has_applications().then(|| Workload::of(scenario)),
        trace,
        recorder,
    )
}
