//! The madsim runner: the real node and the real client library on a simulated network.
//!
//! Runs `node::run` and `client::Client` as they are, on madsim's single-threaded runtime, with disks, clocks and
//! entropy of our own: every decision comes from the scenario's seed, so equal scenarios give equal runs. Scenarios,
//! histories and oracles are shared with the lockstep runner. Only lockstep loses, duplicates and reorders single
//! messages. Only this runner simulates framing, sockets, dialers, the driver's loop, and the client's session and
//! failover.
//!
//! Next: `course` for the phases of a run, `process` for a node, `machine` for its environment, `watcher` for its
//! observer, `clients` for the calls, `explain` for matching them with the log; [`app`] runs users' applications
//! instead of our clients, and [`gateway`] HTTP clients. Code shared with the real-process runner is in `real_nodes`.

mod admin;
pub mod app;
mod calls;
mod cancellation;
mod client_beliefs;
mod clients;
mod cluster;
mod contract;
mod course;
mod damage;
mod disasters;
mod disk;
mod explain;
mod faults;
mod flow_control;
pub mod gateway;
mod hosts;
mod machine;
mod matching;
mod process;
mod restore;
mod service;
mod shrinking;
mod stagger;
mod stranger;
mod supervised;
mod tcp_faults;
mod time_servers;
mod volume;
mod watcher;
mod work;
mod world;

use crate::checkers::outcome::Outcome;
use crate::history::{CommittedLog, History};
use crate::scenario::{Scenario, WorkloadKind};
use crate::sweep;
use crate::trace::Trace;
use ::madsim::runtime::Runtime;
use std::sync::OnceLock;
use std::time::Duration;

/// Runs the workloads of embedded nodes. The program `sim` sets it, because the crate `embed` depends on this one.
#[doc(hidden)]
pub static EMBEDDED_RUNNER: OnceLock<fn(&Scenario, Trace) -> Outcome> = OnceLock::new();

/// The results of a run.
#[derive(Debug)]
pub struct Run {
    /// The verdict and statistics of the run.
    pub outcome: Outcome,
    /// The clients' operations, each command with its session and sequence from the log.
    pub history: History,
    /// The committed log.
    pub log: CommittedLog,
}

/// Runs a scenario.
///
/// # Panics
/// If a node or a client panics; invariants are checked after every turn. See [`crate::sweep::catch_panic`].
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
    let without_history =
        |outcome| Run { outcome, history: History::default(), log: CommittedLog::default() };
    if scenario.has_applications() {
        return without_history(contract::run(scenario, None, trace));
    }
    if scenario.runs(WorkloadKind::Volumes) {
        let outcome = simulate(scenario.clone(), |scenario| supervised::run(scenario, trace));
        return without_history(outcome.unwrap_or_else(|message| panic!("{message}")));
    }
    if scenario.runs(WorkloadKind::Disasters) {
        let outcome = simulate(scenario.clone(), |scenario| disasters::run(scenario, trace));
        return without_history(outcome.unwrap_or_else(|message| panic!("{message}")));
    }
    if scenario.workloads()[0].is_embedded() {
        let run = EMBEDDED_RUNNER.get().expect("`map` and `locks` run only in the program `sim`");
        return without_history(run(scenario, trace));
    }
    simulate(scenario.clone(), |scenario| course::run(scenario, trace))
        .unwrap_or_else(|message| panic!("{message}"))
}

/// Runs `course` on a new runtime with the scenario's seed and network. The error is the message of a panic.
fn simulate<F: Future<Output: Send + 'static>>(
    scenario: Scenario,
    course: impl FnOnce(Scenario) -> F + Send + 'static,
) -> Result<F::Output, String> {
    let config = ::madsim::Config { net: network(&scenario), ..Default::default() };
    let run = || {
        let _lowered = scenario.apply_lowered_bounds();
        Runtime::with_seed_and_config(scenario.seed, config).block_on(course(scenario))
    };
    // Run on a new thread: madsim seeds a thread's hash maps only once, when its first runtime starts.
    let ended =
        std::thread::spawn(|| sweep::catch_panic(run).inspect_err(|_| world::close_trace())).join();
    ended.map_err(|_| "the thread of a run ended without a word: no result and no panic message")?
}

/// madsim's network configuration for the fault phase. Packet loss only causes delay, because TCP retransmits. If nodes
/// have fault-injecting proxies, those add the latency and loss instead, because madsim treats all links alike.
fn network(scenario: &Scenario) -> ::madsim::net::Config {
    if tcp_faults::needs_fault_proxies(scenario) {
        let (from, until) = (Duration::ZERO, Duration::from_micros(1));
        return ::madsim::net::Config { packet_loss_rate: 0.0, send_latency: from..until };
    }
    let settings = &scenario.network;
    let from = Duration::from_micros(settings.latency_us_min);
    let until = Duration::from_micros(settings.latency_us_max + 1);
    ::madsim::net::Config {
        packet_loss_rate: f64::from(settings.loss_ppm) / 1e6,
        send_latency: from..until,
    }
}
