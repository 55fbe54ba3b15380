//! Posthaste's simulator: clusters on faulty networks, disks and clocks, replayed from a seed.
//!
//! A [`scenario::Scenario`] describes a run; a *world* (an execution environment) runs it and writes a
//! [`history::History`]; [`oracle`]s judge it. Two worlds are simulated: [`lockstep`], engines in one plain event loop,
//! for sweeps of thousands of seeds; and, with feature `sim`, the madsim cluster that runs the real node and client.
//! They are deterministic to the bit: neither reads a clock, entropy or the order of a hash map. The third runs real
//! processes in real time, with feature `processes` and without `sim`.
//!
//! Users can test their own code here too: [`state_machine`] is for replicated state machines, `app` (with feature
//! `sim`) for client applications.
//!
//! # Map
//!
//! Read from the top. The last row can be skipped: only the command line imports it.
//!
//! | what | modules |
//! |---|---|
//! | parts | [`streams`] of random numbers, the [`disk`], its [`damage`] and the [`damage_budget`] |
//! | scenario | [`scenario`] and its [`line_parser`]; requests of clients ([`workload`]) and the operator ([`admin`]) |
//! | worlds | [`lockstep`], `madsim`, `processes` |
//! | rules | `request`, [`history`], [`oracle`], [`outcome`]; the black-box `contract` |
//! | many runs | [`sweep`], [`watchdog`], [`coverage`] with its `bounds`, [`clocks`], [`corpus`], the search `explore`, and the command line, [`cli`] |
//! | explaining a failure | [`trace`], [`report`], [`shrink`], [`determinism`]; for typed machines, `harness` |
//! | tools to skip | the model [`check`], planted bugs ([`mutants`]), [`bench`](mod@bench) |

pub mod admin;
pub mod bench;
mod bounds;
pub mod check;
pub mod cli;
pub mod clocks;
mod compat;
#[doc(hidden)]
pub mod contract;
pub mod corpus;
pub mod coverage;
pub mod damage;
pub mod damage_budget;
pub mod determinism;
mod difference;
pub mod disk;
mod explore;
mod fixed_hash;
#[doc(hidden)]
pub mod harness;
pub mod history;
mod injector;
pub mod lockstep;
pub use lockstep::state_machine;
#[cfg(feature = "sim")]
pub mod madsim;
#[cfg(feature = "sim")]
pub use madsim::app;
#[cfg(test)]
mod fixtures;
pub mod line_parser;
pub mod mutants;
pub mod oracle;
pub mod outcome;
#[cfg(all(feature = "processes", not(feature = "sim")))]
pub mod processes;
#[cfg(any(feature = "sim", feature = "processes"))]
mod real_nodes;
#[doc(hidden)]
pub mod releases;
pub mod report;
mod request;
pub mod scenario;
pub mod shrink;
pub mod streams;
pub mod sweep;
mod terminal;
pub mod trace;
pub mod watchdog;
mod wire;
pub mod workload;
mod world;

pub use compat::envelope;

#[doc(hidden)]
pub use {damage_budget as atlas, line_parser as words};

#[cfg(all(feature = "sim", not(madsim)))]
compile_error!(
    "feature `sim` needs `--cfg madsim`, which .cargo/config.toml sets; build inside the workspace"
);
