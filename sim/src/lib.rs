//! Posthaste's simulator: clusters on faulty networks, disks and clocks, replayed from a seed.
//!
//! A [`scenario::Scenario`] describes a run; a world runs it and writes a [`history::History`];
//! [`oracle`]s judge it. Two worlds are simulated: [`lockstep`], engines in one plain event loop, for sweeps
//! of thousands of seeds; and, with feature `sim`, the madsim cluster that runs the real node and client.
//! They are deterministic to the bit: neither reads a clock, entropy or the order of a hash map. The third
//! runs real processes in real time, with feature `processes` and without `sim`.
//!
//! Users can test their own code here too: [`state_machine`] is for replicated state machines, `app` (with feature
//! `sim`) for client applications.

pub mod admin;
pub mod atlas;
pub mod bench;
pub mod check;
pub mod cli;
pub mod clocks;
pub mod corpus;
pub mod coverage;
pub mod damage;
pub mod determinism;
pub mod disk;
mod fixed_hash;
pub mod history;
pub mod lockstep;
pub use lockstep::state_machine;
#[cfg(feature = "sim")]
pub mod madsim;
#[cfg(feature = "sim")]
pub use madsim::app;
pub mod mutants;
pub mod oracle;
pub mod outcome;
#[cfg(all(feature = "processes", not(feature = "sim")))]
pub mod processes;
#[cfg(any(feature = "sim", feature = "processes"))]
mod real_nodes;
pub mod report;
pub mod scenario;
pub mod shrink;
pub mod streams;
pub mod sweep;
pub mod trace;
pub mod watchdog;
pub mod words;
pub mod workload;

#[cfg(all(feature = "sim", not(madsim)))]
compile_error!(
    "feature `sim` needs `--cfg madsim`, which .cargo/config.toml sets; build inside the workspace"
);
