//! Posthaste's simulator: clusters on faulty networks, disks and clocks, replayed from a seed.
//!
//! A [`scenario::Scenario`] describes a run; a *world* (an execution environment) runs it and writes a
//! [`history::History`]; [`oracle`]s judge it. Three worlds are simulated: [`lockstep`], engines in one plain event
//! loop, for sweeps of thousands of seeds; and, with feature `sim`, the real node and client, with or without gateways.
//! They are deterministic to the bit: none reads a clock, entropy or the order of a hash map. The fourth runs real
//! processes in real time, with feature `processes` and without `sim`.
//!
//! Users can test their own code here too: [`state_machine`] is for replicated state machines, `app` (with feature
//! `sim`) for client applications.
//!
//! # Map
//!
//! Each folder imports only those above it. Most public modules are in one of them, and are exported from the root.
//! `check`, `cli` and `mutants` need the feature `cli`.
//!
//! | folder | what | public modules |
//! |---|---|---|
//! | `support`, `hardware` | random numbers; the disk and its corruption | [`streams`], [`line_parser`], [`disk`], [`damage`] |
//! | `history`, `scenario`, `trace` | the input of a run, and what it records | [`history`], [`scenario`], [`trace`] |
//! | `workloads` | what clients, applications and the operator do | [`workload`], [`admin`] |
//! | `checkers` | the rules, and the verdict | [`oracle`], [`outcome`], [`coverage`], [`clocks`] |
//! | `sweep` | runs many seeds | [`sweep`] |
//! | `worlds` | run a scenario, and inject its faults | [`lockstep`], `madsim`, `processes`, [`damage_budget`] |
//! | `search` | finds and shrinks failures | [`shrink`], [`determinism`], [`watchdog`], `mutants` |
//! | `report`, `harness` | explain a run; test typed state machines | [`report`] |
//! | `check`, `bench`, `cli`, `playground` | the model checker, measurements, the command line, and runs for the browser | `check`, [`bench`](mod@bench), `cli` |

#![cfg_attr(not(feature = "cli"), allow(unused, reason = "much is only for the command line"))]

pub mod bench;
#[cfg(feature = "cli")]
pub mod check;
mod checkers;
#[cfg(feature = "cli")]
pub mod cli;
#[cfg(test)]
mod fixtures;
mod hardware;
#[doc(hidden)]
pub mod harness;
pub mod history;
#[doc(hidden)]
pub mod playground;
pub mod report;
pub mod scenario;
mod search;
mod support;
pub mod sweep;
pub mod trace;
mod workloads;
mod worlds;

pub use checkers::{clocks, coverage, oracle, outcome};
pub use hardware::{damage, disk};
#[cfg(feature = "cli")]
pub use search::mutants;
pub use search::{determinism, shrink, watchdog};
pub use support::{line_parser, streams};
pub use workloads::{admin, workload};
#[cfg(feature = "sim")]
pub use worlds::madsim::{self, app};
#[cfg(all(feature = "processes", not(feature = "sim")))]
pub use worlds::processes;
pub use worlds::{damage_budget, lockstep, lockstep::state_machine};
#[doc(hidden)]
pub use {support::releases, workloads::contract};

#[cfg(all(feature = "sim", not(madsim)))]
compile_error!(
    "feature `sim` needs `--cfg madsim`, which .cargo/config.toml sets; build inside the workspace"
);
