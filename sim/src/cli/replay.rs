//! `sim replay`: runs a scenario twice, compares the runs, and prints the trace.

use super::{OneRun, print_line, verdict_json};
use crate::determinism::side_by_side;
use crate::report::compact::Compact;
use crate::scenario::Scenario;
use crate::sweep;
use crate::trace::{LineSink, Reader, in_lines};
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
    let Arguments { one: OneRun { subject, world }, quiet, compact } = arguments;
    let (traced, scenario) = (world.traced()?, subject.scenario(*world)?);
    let run = |trace| sweep::outcome_catching_panic(scenario.seed, || traced(&scenario, trace));
    let mut reader = (!quiet).then(|| printer(&scenario, *compact));
    let ([first, second], parting) = side_by_side(run, |step| {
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
fn printer(scenario: &Scenario, is_compact: bool) -> Reader {
    let mut out = std::io::BufWriter::new(std::io::stdout());
    let mut is_read = true;
    let lines: LineSink = Box::new(move |line: &str| {
        is_read = is_read && writeln!(out, "{line}").is_ok();
    });
    if !is_compact {
        return in_lines(lines);
    }
    let mut compact = Compact::new(scenario.machines(), lines);
    Box::new(move |step| compact.read(step))
}
