//! `sim run ... --world processes`: finds the `node` binary, runs scenarios and prints their reports.
//!
//! Next: `sim::processes` for what is run.

use super::{Report, run_scenario};
use crate::scenario::Scenario;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

/// The `node` binary beside this program, unless another is given.
///
/// # Errors
/// The binary does not exist.
pub fn node_binary(given: Option<PathBuf>) -> Result<PathBuf, String> {
    let beside = || {
        let program = std::env::current_exe().ok()?;
        Some(program.with_file_name(format!("node{}", std::env::consts::EXE_SUFFIX)))
    };
    let binary = given.or_else(beside).ok_or("give the `node` binary with --node FILE")?;
    if binary.is_file() {
        return Ok(binary);
    }
    Err(format!(
        "there is no {}; build it with `cargo build -p node`, with the same profile, or give it with \
         --node FILE",
        binary.display()
    ))
}

/// Runs named scenarios in sequence and prints their results; `until_failure` stops at the first failure. Returns
/// whether all passed.
///
/// # Errors
/// A run cannot be set up on this machine.
pub fn run(
    scenarios: impl Iterator<Item = (String, Scenario)>,
    binary: &Path,
    is_json: bool,
    until_failure: bool,
) -> Result<bool, String> {
    let mut is_ok = true;
    for (name, scenario) in scenarios {
        let report = run_scenario(&scenario, binary)?;
        is_ok &= report.outcome.verdict.is_ok();
        let line = if is_json { to_json(&report) } else { to_text(&name, &report) };
        if writeln!(std::io::stdout(), "{line}").is_err() || (until_failure && !is_ok) {
            break;
        }
    }
    Ok(is_ok)
}

fn to_text(name: &str, report: &Report) -> String {
    let Report { outcome, skipped, replaced, kept, .. } = report;
    let counts = &outcome.counts;
    let mut text = format!(
        "{name}: {}\n  {:.1} s, {} operations, {} answered; {} entries of {} terms; {} lives of processes",
        outcome.verdict,
        counts.simulated_us as f64 / 1e6,
        counts.operations,
        counts.answered,
        counts.entries,
        counts.leaders,
        counts.lives,
    );
    let list = |what: &BTreeMap<String, u64>| {
        let all: Vec<String> =
            what.iter().map(|(name, count)| format!("{name} ({count})")).collect();
        all.join(", ")
    };
    if !skipped.is_empty() {
        text.push_str(&format!("\n  skipped: {}", list(skipped)));
    }
    if !replaced.is_empty() {
        text.push_str(&format!("\n  approximated: {}", list(replaced)));
    }
    if let Some(kept) = kept {
        let kept = kept.display();
        text.push_str(&format!(
            "\n  data, logs, history and scenario are kept in {kept}\n  \
             what the disks hold: cargo run --bin node -- inspect --records {kept}/node-1\n  \
             the same in a simulation, which can be repeated: \
             cargo run --release --bin sim -- run {kept}/scenario.toml"
        ));
    }
    text
}

fn to_json(report: &Report) -> String {
    let Report { outcome, skipped, replaced, kept, .. } = report;
    json!({
        "seed": outcome.seed,
        "verdict": outcome.verdict.word(),
        "what": outcome.verdict.to_string(),
        "plan_hash": format!("{:016x}", outcome.trace_hash),
        "wall_s": outcome.counts.simulated_us / 1_000_000,
        "operations": outcome.counts.operations,
        "answered": outcome.counts.answered,
        "entries": outcome.counts.entries,
        "terms": outcome.counts.leaders,
        "lives": outcome.counts.lives,
        "skipped": skipped,
        "replaced": replaced,
        "kept": kept,
    })
    .to_string()
}
