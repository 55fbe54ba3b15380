//! The command line of `sim`: one module for each subcommand, and their shared helpers.
//!
//! Owns arguments and what is printed. Every failure prints the command that replays it. The model checker, mutation
//! testing and the real-process runner define their commands in their own modules. Next: [`run`], then
//! [`sweep`](crate::sweep) for the pool and [`lockstep`](crate::lockstep) for a run.

pub mod bench;
#[doc(hidden)]
pub mod explore;
#[doc(hidden)]
pub mod raft_trace;
pub mod replay;
pub mod report;
pub mod run;
pub mod shrink;
mod workloads;

use crate::checkers::outcome::Outcome;
use crate::scenario::Scenario;
use crate::support::progress::progress_bar;
use crate::support::terminal::{print_line, threads};
use crate::worlds::read_scenario;
use clap::Args;
use serde_json::json;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

pub use crate::scenario::World;
#[doc(hidden)]
pub use workloads::Workloads;

/// The source of the scenario that a subcommand runs: a seed or a file.
#[derive(Clone, Debug)]
pub enum ScenarioSource {
    /// The scenario drawn from this seed.
    Seed(u64),
    /// The scenario in this file.
    File(PathBuf),
}

impl FromStr for ScenarioSource {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(parse_seed(text).map_or_else(|| Self::File(text.into()), Self::Seed))
    }
}

/// Digits may be grouped, as in the manual.
fn parse_seed(text: &str) -> Option<u64> {
    text.replace([',', '_'], "").parse().ok()
}

impl fmt::Display for ScenarioSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Seed(seed) => write!(f, "seed {seed}"),
            Self::File(file) => write!(f, "{}", file.display()),
        }
    }
}

impl ScenarioSource {
    /// Generates or reads the scenario, to be run in `world`.
    ///
    /// # Errors
    /// The file cannot be read, is not a valid scenario, or cannot run in this world.
    pub fn scenario(&self, world: World) -> Result<Scenario, String> {
        match self {
            Self::Seed(seed) => Ok(world.draw(*seed)),
            Self::File(file) if !file.exists() && run::parse_seeds(&self.argument()).is_ok() => {
                Err(format!("{self} is a range of seeds; run it with `sim run --seeds {self}`"))
            }
            Self::File(file) => read_scenario(file, world),
        }
    }

    /// The seed or the file's path, as a command-line argument.
    #[must_use]
    pub fn argument(&self) -> String {
        match self {
            Self::Seed(seed) => seed.to_string(),
            Self::File(file) => file.display().to_string(),
        }
    }
}

/// The one run that a command is about.
#[derive(Args, Debug)]
pub struct OneRun {
    /// A seed, or a scenario file.
    #[arg(value_name = "SEED|FILE")]
    subject: ScenarioSource,
    /// The world to run in. Only the lockstep world shows messages between nodes.
    #[arg(long, value_enum, default_value = "lockstep")]
    world: World,
    #[command(flatten)]
    workloads: Workloads,
}

impl OneRun {
    fn scenario(&self) -> Result<Scenario, String> {
        self.workloads.scenario(&self.subject, self.world)
    }
}

/// A run's seed, verdict, trace hash and size, as one line of JSON.
fn verdict_json(outcome: &Outcome) -> String {
    json!({
        "seed": outcome.seed,
        "verdict": outcome.verdict.word(),
        "oracle": outcome.verdict.oracle(),
        "what": outcome.verdict.to_string(),
        "trace_hash": format!("{:016x}", outcome.trace_hash),
        "events": outcome.counts.events,
        "simulated_s": outcome.counts.simulated_us / 1_000_000,
    })
    .to_string()
}
