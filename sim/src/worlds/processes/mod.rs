//! The real-process runner: real `node` processes on the loopback interface, with real time.
//!
//! Runs a [`Scenario`] as the simulations do: the same client operations, fault schedule and oracles. All traffic
//! passes through a proxy that delays, cuts and resets; processes are killed with SIGKILL and stopped with SIGSTOP. The
//! proxy decodes client traffic, so the history has the session and sequence of every command and the index of every
//! answer. The committed log is read from the data directories after the processes have ended.
//!
//! The scenario fixes the requests and the fault schedule, but the timing depends on the machine. So a run cannot be
//! replayed, and the evidence of a violation is kept on disk. Unsupported features are listed in [`Report::skipped`]:
//! clock and disk faults, duplicated messages, spare nodes, the operator, and all tape lines except client operations.
//! `crash` and `crash_all` use SIGKILL, so all writes survive. Settings are clamped to the ranges that a real node
//! accepts, and snapshots are off, so that the whole log is kept. A node's internals (votes, commit indices, digests)
//! are not observed.
//!
//! Next: `course` for a run from beginning to end, `proxy` and `links` for the network, `tap` for the history, `nodes`
//! for the processes, `clients` for the workload, [`judge()`] for the verdict. The code shared with the madsim runner
//! is in `real_nodes`.

mod clients;
pub mod command;
mod course;
mod direct;
mod faults;
mod judge;
mod links;
mod nodes;
mod proxy;
mod tap;

pub use judge::{Evidence, judge};

use crate::checkers::outcome::Outcome;
use crate::scenario::Scenario;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The result of a run, and the parts of its scenario that were skipped or approximated.
#[derive(Debug)]
pub struct Report {
    /// The outcome, without the counts that only a simulation knows. Its hash is that of the scenario.
    pub outcome: Outcome,
    /// How often each unsupported feature was skipped, by its name in scenario files.
    pub skipped: BTreeMap<String, u64>,
    /// How often each unsupported feature was approximated, keyed by its name and what replaced it.
    pub replaced: BTreeMap<String, u64>,
    /// The recorded history and committed log, if the nodes could be started and their disks read.
    pub evidence: Option<Evidence>,
    /// After a violation, the directory that keeps the nodes' data, their logs and the history.
    pub kept: Option<PathBuf>,
}

/// Limit on clients: each has its own proxy for every node, and all share the machine.
const CLIENTS_MAX: u64 = 20;

/// Runs a scenario with processes of this `node` binary. Takes at least the fault phase's length in real time.
///
/// # Errors
/// The binary is missing, or a port, directory or process cannot be created.
pub fn run_scenario(scenario: &Scenario, node_binary: &Path) -> Result<Report, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("cannot start a runtime: {error}"))?;
    let mut scenario = scenario.clone();
    scenario.workload.clients = scenario.workload.clients.min(CLIENTS_MAX);
    runtime.block_on(course::run(&scenario, node_binary))
}
