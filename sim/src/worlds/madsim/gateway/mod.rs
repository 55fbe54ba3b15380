//! The gateway runner: a madsim simulation in which each node runs its HTTP gateway, and all clients speak HTTP.
//!
//! The nodes, their faults and the rules about consensus are the same as in other madsim runs. The guarantees to
//! callers are checked using only the responses that they got. Sockets here have no send window, so a caller who does
//! not read never blocks the gateway's writes.
//!
//! Next: `course` for the phases of a run, `workload` and `fan_out` for what clients ask, `sdk` for how they ask it, `history` for
//! what is recorded, `judge` for the rules. `options` is a client with a model of its own, and the `tour` has seeds of its own.

mod balancer;
mod context;
mod contract;
mod course;
mod crowd;
mod fan_out;
mod greedy;
mod history;
mod http;
mod judge;
mod options;
mod plain;
mod sdk;
mod signature;
mod sns;
mod sqs;
mod tour;
mod workload;

use crate::checkers::outcome::Outcome;
use crate::scenario::{Scenario, WorkloadKind};
use crate::trace::Trace;

/// Runs a scenario, such as one of [`Scenario::for_gateway`]. Of its workload settings, only `clients` and `pause_us`
/// are used.
///
/// # Panics
/// If a node or a gateway panics. See [`crate::sweep::guarded`].
#[must_use]
pub fn run_scenario(scenario: &Scenario) -> Outcome {
    run_traced(scenario, Trace::hash_only())
}

/// Runs a scenario and writes to `trace`.
///
/// # Panics
/// As [`run_scenario`].
#[must_use]
pub fn run_traced(scenario: &Scenario, trace: Trace) -> Outcome {
    if scenario.runs(WorkloadKind::Tour) {
        return tour::run(scenario, trace);
    }
    if scenario.has_applications() {
        return super::contract::run(scenario, Some(contract::broker), trace);
    }
    super::simulate(scenario.clone(), |scenario| course::run(scenario, trace))
        .unwrap_or_else(|message| panic!("{message}"))
}
