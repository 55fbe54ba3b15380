//! `sim raft-trace`: prints a lockstep run as steps of the specification.

use super::{ScenarioSource, Workloads, World};
use crate::sweep;
use crate::trace::Trace;
use crate::worlds::lockstep;
use clap::Args;
use std::io::Write;

/// The arguments of `sim raft-trace`.
#[derive(Args, Debug)]
pub struct Arguments {
    /// A seed, or a scenario file.
    #[arg(value_name = "SEED|FILE")]
    subject: ScenarioSource,
    #[command(flatten)]
    workloads: Workloads,
}

/// Prints one step a line. The simulator's checkers do not stop the run. Returns false if a node failed or the final
/// state is wrong.
///
/// # Errors
/// The file cannot be read, or the workloads do not run in the lockstep world.
pub fn run(Arguments { subject, workloads }: &Arguments) -> Result<bool, String> {
    let scenario = workloads.scenario(subject, World::Lockstep)?;
    let (mut out, mut is_read) = (std::io::BufWriter::new(std::io::stdout()), true);
    let lines = move |line: &str| is_read = is_read && writeln!(out, "{line}").is_ok();
    let trace = Trace::of_raft(&scenario, Box::new(lines));
    let outcome = sweep::outcome_catching_panic(scenario.seed, || {
        lockstep::run_traced(&scenario, trace).outcome
    });
    if !outcome.verdict.is_ok() {
        eprintln!("{subject}: {}", outcome.verdict);
    }
    Ok(outcome.verdict.is_ok())
}
