//! An application on a simulated cluster: an order service that must not charge twice.
//!
//! ```text
//! cargo run -p sim --features sim --example order_service               # 50 seeds: nobody is charged twice
//! cargo run -p sim --features sim --example order_service -- --remembers  # the first seed that charges twice
//! cargo run -p sim --features sim --example order_service -- --remembers --seed 9   # all that happened in it
//! ```
//!
//! `service` is the application. docs/guide/test-your-app.md walks through it.

mod service;

use clap::Parser;
use service::{DedupStrategy, Payments, run_billing_service, run_order_test};
use sim::app::{Simulation, find_failure};
use sim::outcome::Outcome;
use sim::trace::Trace;
use std::process::ExitCode;

/// The seeds to run unless `--seed` is given.
const SEEDS: std::ops::Range<u64> = 0..50;

#[derive(Parser)]
struct Arguments {
    /// Billing remembers in memory what it has charged: the planted bug.
    #[arg(long)]
    remembers: bool,
    /// Runs this seed alone and prints what happens.
    #[arg(long)]
    seed: Option<u64>,
}

fn run(seed: u64, care: DedupStrategy, trace: Trace) -> Outcome {
    let payments = Payments::default();
    let ledger = payments.clone();
    Simulation::from_seed(seed)
        .program("billing", move |cluster| run_billing_service(cluster, payments.clone(), care))
        .run_traced(trace, move |cluster| run_order_test(cluster, ledger))
}

fn main() -> ExitCode {
    let Arguments { remembers, seed } = Arguments::parse();
    let care = if remembers { DedupStrategy::Remembers } else { DedupStrategy::GivesTheId };
    let failure = match seed {
        Some(seed) => {
            let trace = Trace::readable(Box::new(|line| println!("{line}")));
            let verdict = run(seed, care, trace).verdict;
            (!verdict.is_ok()).then_some((seed, verdict))
        }
        None => find_failure(SEEDS, |seed| run(seed, care, Trace::hash_only())),
    };
    match failure {
        Some((seed, verdict)) => {
            println!("seed {seed}: {verdict}");
            ExitCode::FAILURE
        }
        None => {
            println!("every customer was charged once");
            ExitCode::SUCCESS
        }
    }
}
