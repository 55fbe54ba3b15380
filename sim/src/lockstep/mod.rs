//! The lockstep world: whole clusters in one plain event loop, without threads and without async.
//!
//! Replicas on lying disks, a faulty network, faulty clocks and impatient clients, all driven by one
//! queue of events in the order of simulated time. Equal scenarios give equal runs, bit for bit.
//! Next: `world` for the event loop, `turn` for the nodes' loops, `faults` for what breaks, `client` and `node` for the
//! actors; [`state_machine`] for clusters that replicate something other than queues.

mod admin;
mod client;
pub(crate) mod clock;
mod damage;
mod event;
mod faults;
mod judge;
mod network;
mod node;
mod point;
mod power;
mod session;
pub mod state_machine;
pub(crate) mod time_servers;
mod tracing;
mod turn;
mod users;
mod verify;
mod world;

use crate::history::{CommittedLog, History};
use crate::oracle::Violation;
use crate::outcome::Outcome;
use crate::scenario::tape::{Recorder, Tape};
use crate::scenario::{EngineSettings, Scenario};
use crate::sweep;
use crate::trace::Trace;

/// The results of a run.
#[derive(Debug)]
pub struct Run {
    /// The verdict and statistics.
    pub outcome: Outcome,
    /// What clients saw.
    pub history: History,
    /// What was committed.
    pub log: CommittedLog,
}

/// Runs a scenario.
///
/// # Panics
/// If an engine does: its invariants are checked after every turn. See [`crate::sweep::guarded`].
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
    run(scenario, trace, &Recorder::default())
}

/// Checks a finished run again, as this world checks a live one. Sorts the answers by index.
///
/// # Errors
/// The first rule that does not hold.
pub fn judge_again(
    engine: &EngineSettings,
    history: &mut History,
    log: &CommittedLog,
) -> Result<(), Violation> {
    judge::judge_again(engine, history, log)
}

/// Runs a scenario and records its random decisions on a tape that reproduces the run. A panic is caught and returned
/// as an outcome, with its tape.
#[must_use]
pub fn record(scenario: &Scenario) -> (Outcome, Tape) {
    let recorder = Recorder::new();
    let outcome = sweep::guarded(|| run(scenario, Trace::hash_only(), &recorder).outcome);
    let crashed = |message| Outcome::crashed(scenario.seed, message);
    (outcome.unwrap_or_else(crashed), recorder.tape())
}

fn run(scenario: &Scenario, trace: Trace, recorder: &Recorder) -> Run {
    let mut world = world::World::new(scenario, trace, recorder);
    let result = world.run();
    let outcome = world.outcome(result);
    let (history, log) = world.into_records();
    Run { outcome, history, log }
}
