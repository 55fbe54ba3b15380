//! `sim`: sweeps seeds, replays one, runs a scenario file, and more.
//!
//! Owns the list of commands. Next: `sim::cli` for what each does.

use clap::{Parser, Subcommand};
use sim::cli::{Workloads, World, bench, explore, raft_trace, replay, report, run, shrink};
use sim::{check, mutants};
use std::process::ExitCode;

/// With mimalloc, the history checkers (oracles) are a sixth faster than with the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs simulated clusters under faults and checks what they do.
#[derive(Parser, Debug)]
#[command(name = "sim", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run many seeds, one seed, or a scenario file. Fails if any run does.
    Run(run::Arguments),
    /// Search for bugs on all processors: keep the scenarios that reach something new, and shrink what fails.
    Explore(explore::Arguments),
    /// Run one seed or scenario file twice, compare the runs, and print what happened line by line.
    Replay(replay::Arguments),
    /// Run one seed or scenario file and write a page that shows what happened, for any browser.
    Report(report::Arguments),
    /// Run one seed or scenario file and print its Raft steps as JSON, for `sim/spec/validate`.
    RaftTrace(raft_trace::Arguments),
    /// Shrink a failing seed or scenario file to a few events that still break the same rule.
    Shrink(shrink::Arguments),
    /// Run the candidates of `shrink`, one per line of standard input.
    #[command(hide = true)]
    Candidates {
        /// Where to run them.
        #[arg(long, value_enum)]
        world: World,
    },
    /// Visit every state of small groups: every order of deliveries, losses, timeouts, flushes, crashes and
    /// corruptions within bounds. Fails if a promise is broken in any, and prints how.
    Check(check::command::Arguments),
    /// Mutation testing: plant bugs into a copy of this workspace, one at a time, and measure how soon each is
    /// found. Fails if a bug is not found or its patch no longer applies.
    Mutants(mutants::command::Arguments),
    /// Measure a simulated node.
    #[command(subcommand)]
    Bench(bench::Bench),
    /// Print the scenario that a seed draws, as a file that `run` takes.
    Show {
        /// The seed to draw the scenario from.
        seed: u64,
        /// The world to draw for: the gateway world has scenarios of its own.
        #[arg(long, value_enum, default_value = "lockstep")]
        world: World,
        #[command(flatten)]
        workloads: Workloads,
    },
}

fn main() -> ExitCode {
    #[cfg(feature = "sim")]
    sim::madsim::EMBEDDED_RUNNER.get_or_init(|| simulator::embedded::run);
    let arguments = Arguments::parse();
    let result = match arguments.command {
        Command::Run(arguments) => run::run(arguments),
        Command::Explore(arguments) => explore::run(&arguments),
        Command::Replay(arguments) => replay::run(&arguments),
        Command::Report(arguments) => report::run(&arguments),
        Command::RaftTrace(arguments) => raft_trace::run(&arguments),
        Command::Shrink(arguments) => shrink::run(&arguments),
        Command::Candidates { world } => shrink::serve(world),
        Command::Check(arguments) => Ok(check::command::check(&arguments)),
        Command::Mutants(arguments) => mutants::command::run(&arguments),
        Command::Bench(what) => Ok(bench::run(what)),
        Command::Show { seed, world, workloads } => show(seed, world, &workloads),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(message) => {
            eprintln!("error: {message}");
            ExitCode::from(2)
        }
    }
}

fn show(seed: u64, world: World, workloads: &Workloads) -> Result<bool, String> {
    print!("{}", workloads.draw(world, seed)?.to_text());
    Ok(true)
}
