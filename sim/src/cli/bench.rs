//! `sim bench`: measures the disk usage of a simulated node and the throughput of the oracles.

use super::{print_line, progress_bar};
use crate::bench::{self, DISK_OVERHEAD_BYTES_MAX, Load};
use crate::checkers::oracle;
use crate::scenario::Scenario;
use crate::trace::Trace;
use crate::worlds::lockstep::{self, Run};
use clap::{Args, Subcommand};
use serde_json::json;
use std::time::{Duration, Instant};

/// What `sim bench` measures.
#[derive(Subcommand, Clone, Copy, Debug)]
pub enum Bench {
    /// Send, receive and acknowledge steadily for hours, and compare disk usage with live bytes. Fails if usage ever
    /// exceeds twice the live bytes plus 512 MiB.
    Space(SpaceBenchArgs),
    /// Measure how many operations per second the oracles check on one core, both after a run and during it.
    Oracles(OraclesBenchArgs),
}

/// The arguments of `sim bench oracles`.
#[derive(Args, Clone, Copy, Debug)]
pub struct OraclesBenchArgs {
    /// Number of runs, starting with seed 0.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..))]
    runs: u64,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

/// The arguments of `sim bench space`.
#[derive(Args, Clone, Copy, Debug)]
pub struct SpaceBenchArgs {
    /// Simulated hours.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    hours: u64,
    /// Messages in a simulated second.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=4_096))]
    rate: u32,
    /// Bytes in each body.
    #[arg(long, default_value_t = 1_024, value_parser = clap::value_parser!(u32).range(0..=4_096))]
    payload: u32,
    /// Size of the standing backlog, in messages.
    #[arg(long, default_value_t = 100_000)]
    backlog: u64,
    /// Messages that are sent first and that nobody receives.
    #[arg(long, default_value_t = 0)]
    cold: u64,
    /// Delay one in this many received messages, so that it stays live among acknowledged ones.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(2..))]
    keep_one_in: u64,
    /// Print one JSON object for every simulated quarter of an hour, and one at the end.
    #[arg(long)]
    json: bool,
}

/// Runs the benchmark. Returns false if a check fails or standard output is closed.
#[must_use]
pub fn run(what: Bench) -> bool {
    match what {
        Bench::Space(SpaceBenchArgs { hours, rate, payload, backlog, cold, keep_one_in, json }) => {
            let (messages_per_s, payload) = (rate, payload as usize);
            let load = Load { hours, messages_per_s, payload, backlog, cold, keep_one_in };
            bench_space(load, json)
        }
        Bench::Oracles(arguments) => {
            if cfg!(debug_assertions) {
                eprintln!(
                    "warning: this is an unoptimised build, which is many times slower; to measure \
                     speed, build with `cargo build --release`"
                );
            }
            bench_oracles(arguments)
        }
    }
}

/// Runs each seed, then times the oracles on its history in both modes: incrementally, as during a lockstep run, and
/// all at once, as after the other kinds of run.
fn bench_oracles(OraclesBenchArgs { runs, json }: OraclesBenchArgs) -> bool {
    let bar = progress_bar(runs);
    let (mut operations, mut entries) = (0, 0);
    let (mut took, mut online_took) = (Duration::ZERO, Duration::ZERO);
    for seed in 0..runs {
        let scenario = Scenario::from_seed(seed);
        let Run { mut history, log, .. } = lockstep::run_traced(&scenario, Trace::hash_only());
        let (engine, _lowered) = (&scenario.engine, scenario.apply_lowered_bounds());
        let began = Instant::now();
        let (window, sessions) = (engine.dedup_window_millis, engine.sessions_max);
        let checked = oracle::check_history(&history, Some(&log), window, sessions);
        took += began.elapsed();
        operations += history.operations.len();
        entries += log.entries().len();
        let began = Instant::now();
        let judged = lockstep::judge_again(engine, &mut history, &log);
        online_took += began.elapsed();
        if let Err(violation) = checked.map(drop).and(judged) {
            print_line(&format!("seed {seed}: {violation}"));
            return false;
        }
        bar.inc(1);
    }
    bar.finish_and_clear();
    let per_s = |took: Duration| (operations as f64 / took.as_secs_f64()).round();
    let (after_per_s, online_per_s) = (per_s(took), per_s(online_took));
    if json {
        let total = json!({
            "operations": operations, "entries": entries,
            "wall_s": took.as_secs_f64(), "operations_per_s": after_per_s,
            "online_wall_s": online_took.as_secs_f64(), "online_operations_per_s": online_per_s,
        });
        return print_line(&total.to_string());
    }
    print_line(&format!(
        "{operations} operations\n  after a run     {took:.2?}: {after_per_s} a second\n  while it goes \
         on  {online_took:.2?}: {online_per_s} a second"
    ))
}

/// Runs a load and prints its peak disk usage. Returns whether that was within the bound.
fn bench_space(load: Load, json: bool) -> bool {
    let bar = progress_bar(load.hours * 60);
    let (mut disk_max, mut beyond_max, mut ratio_max) = (0, 0, 0.0_f64);
    let mut last = None;
    bench::measure_disk_usage(load, |sample| {
        bar.inc(1);
        disk_max = disk_max.max(sample.disk_bytes);
        beyond_max = beyond_max.max(sample.beyond_twice_bytes());
        if sample.waiting >= load.backlog + load.cold {
            ratio_max = ratio_max.max(sample.ratio());
        }
        if json && sample.minute.is_multiple_of(15) {
            bar.suspend(|| print_line(&json!(sample).to_string()));
        }
        last = Some(sample);
    });
    bar.finish_and_clear();
    let live = last.map_or(0, |sample| sample.live_bytes);
    let is_within = beyond_max <= DISK_OVERHEAD_BYTES_MAX;
    let ratio = (ratio_max * 100.0).round() / 100.0;
    let sent = load.hours * 3_600 * u64::from(load.messages_per_s);
    if json {
        let total = json!({
            "hours": load.hours, "messages": sent, "live_bytes": live, "disk_bytes_max": disk_max,
            "beyond_twice_bytes_max": beyond_max, "ratio_max": ratio,
            "is_within_bound": is_within,
        });
        return print_line(&total.to_string()) && is_within;
    }
    let mib = |bytes: u64| bytes >> 20;
    let verdict = if is_within { "within" } else { "NOT within" };
    let is_read = print_line(&format!(
        "{sent} messages in {} simulated hours\n  live   {} MiB at the end\n  disk   {} MiB at most, {} MiB \
         beyond twice the live bytes at most, {verdict} the bound of {} MiB\n  ratio  {ratio} at most, once \
         the backlog was there",
        load.hours,
        mib(live),
        mib(disk_max),
        mib(beyond_max),
        mib(DISK_OVERHEAD_BYTES_MAX)
    ));
    is_read && is_within
}
