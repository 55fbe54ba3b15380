//! `sim replay`: runs a scenario twice, compares the runs, and prints the trace.

use super::{OneRun, print_line, verdict_json};
use crate::report::compact::CompactLogPrinter;
use crate::scenario::Scenario;
use crate::search::determinism::run_twice_and_compare;
use crate::sweep;
use crate::trace::{LineSink, StepCallback, line_formatting_reader};
use clap::Args;
use std::io::Write;

/// The arguments of `sim replay`.
#[derive(Args, Debug)]
pub struct Arguments {
    #[command(flatten)]
    one: OneRun,
    /// Print the verdict without the trace.
    #[arg(long, conflicts_with = "compact")]
    quiet: bool,
    /// Print a column per node and a symbol for each major event, without the messages.
    #[arg(long)]
    compact: bool,
}

/// Runs the scenario twice, side by side, and prints the trace. Returns whether every rule held.
///
/// # Errors
/// The selected `--world` is not in this build, the file cannot be read, or the two runs differ.
pub fn run(arguments: &Arguments) -> Result<bool, String> {
    let Arguments { one: one @ OneRun { subject, world, .. }, quiet, compact } = arguments;
    let (traced, scenario) = (world.traced()?, one.scenario()?);
    let run = |trace| sweep::outcome_catching_panic(scenario.seed, || traced(&scenario, trace));
    let mut reader = (!quiet).then(|| step_printer(&scenario, *compact));
    let ([first, second], parting) = run_twice_and_compare(run, |step| {
        if let Some(reader) = &mut reader {
            reader(step);
        }
    });
    // Dropping the reader flushes its buffered output.
    drop(reader);
    print_line(&format!("{subject}: {}", second.verdict));
    print_line(&verdict_json(&second));
    let differ =
        format!("two runs of {subject} differ: something in the simulation is not deterministic");
    match parting {
        Some(parting) => Err(format!("{differ}\n{parting}")),
        None if first != second => {
            Err(format!("{differ}: {} and {}", first.verdict, second.verdict))
        }
        None => Ok(second.verdict.is_ok()),
    }
}

/// Returns a callback that prints the steps of a run on standard output.
fn step_printer(scenario: &Scenario, is_compact: bool) -> StepCallback {
    let mut out = std::io::BufWriter::new(std::io::stdout());
    let mut is_read = true;
    let lines: LineSink = Box::new(move |line: &str| {
        is_read = is_read && writeln!(out, "{line}").is_ok();
    });
    if !is_compact {
        eprintln!(
            "roles: F follower, P pre-candidate, C candidate, L leader, Z paused, - down; \
             position 7.42 is byte 42 of entry 7; message 1/5 is the fifth of client 1"
        );
        return line_formatting_reader(lines);
    }
    let mut compact = CompactLogPrinter::new(scenario.machines(), lines);
    Box::new(move |step| compact.read(step))
}
