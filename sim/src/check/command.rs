//! The arguments and output of `sim check`, the model checker.
//!
//! Next: `check::run`, which runs the check.

use super::profile::AnyProfile;
use super::{Bounds, End, Limits, Progress, Report, Witness, run_within, seconds};
use crate::support::progress::spinner;
use crate::support::terminal::print_line;
use clap::Args;
use serde_json::json;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// The arguments of `sim check`.
#[derive(Args, Debug)]
pub struct Arguments {
    /// Which bounds to start from; all profiles, one after another, if not given.
    #[arg(long, value_enum)]
    profile: Option<AnyProfile>,
    /// Search at most this many steps deep. Bounds that are not given are widened, so that depth ends the check.
    #[arg(long, value_name = "N")]
    depth: Option<usize>,
    /// Number of threads. Default: one per processor, or 1 with --depth, because several threads may skip a few of the
    /// deepest states.
    #[arg(long, value_name = "N")]
    threads: Option<usize>,
    /// Give up after this many states, of about 100 bytes each.
    #[arg(long, value_name = "N", default_value_t = Limits::default().states)]
    states_max: usize,
    /// End with a line of JSON.
    #[arg(long)]
    json: bool,
    /// Members, 1 to 4.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=4))]
    nodes: Option<u8>,
    /// Terms, 1 to 7.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    terms: Option<u8>,
    /// Entries appended besides the first of each term, at most 4.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=4))]
    proposals: Option<u8>,
    /// Most crashes in total.
    #[arg(long, value_name = "N")]
    crashes: Option<u8>,
    /// Most torn writes and corruptions in total, each with a restart.
    #[arg(long, value_name = "N")]
    corruptions: Option<u8>,
    /// Requests to change the membership.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=4))]
    changes: Option<u8>,
    /// Messages that arrive twice.
    #[arg(long, value_name = "N")]
    duplicates: Option<u8>,
    /// Messages in flight at once, 1 to 6.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=6))]
    in_flight: Option<u8>,
    /// Most unsynced persists per member; with 0, disks take no time.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=4))]
    unsynced: Option<u8>,
    /// Most entries per message and in flight to one follower, 1 to 4.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=4))]
    window: Option<u8>,
    /// Terms before the start, each with a leader whose entries no other member has.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=4))]
    feuds: Option<u8>,
}

impl Arguments {
    fn bounds(&self, profile: AnyProfile) -> Bounds {
        let base = profile.bounds();
        let base = if self.depth.is_some() { base.widened() } else { base };
        Bounds {
            members: self.nodes.unwrap_or(base.members),
            terms: self.terms.unwrap_or(base.terms),
            proposals: self.proposals.unwrap_or(base.proposals),
            crashes: self.crashes.unwrap_or(base.crashes),
            changes: self.changes.unwrap_or(base.changes),
            duplicates: self.duplicates.unwrap_or(base.duplicates),
            in_flight: self.in_flight.unwrap_or(base.in_flight),
            unsynced: self.unsynced.unwrap_or(base.unsynced),
            window: self.window.unwrap_or(base.window),
            feuds: self.feuds.unwrap_or(base.feuds),
        }
    }

    fn limits(&self) -> Limits {
        let threads = if self.depth.is_some() { 1 } else { Limits::default().threads };
        let threads = self.threads.unwrap_or(threads);
        Limits { depth: self.depth, states: self.states_max, threads }
    }
}

/// Runs the requested checks and prints the results. Returns true if there is no violation.
#[must_use]
pub fn check(arguments: &Arguments) -> bool {
    let began = Instant::now();
    let profiles = match &arguments.profile {
        Some(profile) => std::slice::from_ref(profile),
        None => &AnyProfile::ALL[..],
    };
    let mut reports = Vec::new();
    for profile in profiles {
        let bounds = arguments.bounds(*profile);
        let mut recovery = profile.recovery_bounds();
        recovery.corruptions = arguments.corruptions.unwrap_or(recovery.corruptions);
        let mut shown = bounds.to_json();
        shown["corruptions"] = recovery.corruptions.into();
        print_line(&format!("{}: {shown}", profile.name()));
        let report = run_within(bounds, recovery, arguments.limits(), progress_reporter());
        print_report(profile.name(), &report);
        let is_clean = report.violations.is_empty();
        reports.push((*profile, report));
        if !is_clean {
            break;
        }
    }
    let violations: usize = reports.iter().map(|(_, report)| report.violations.len()).sum();
    if arguments.json {
        let total = |of: fn(&Report) -> usize| reports.iter().map(|(_, r)| of(r)).sum::<usize>();
        let profiles = reports.iter().map(|(it, report)| (it.name().to_owned(), report.to_json()));
        let summary = json!({
            "states": total(|report| report.states),
            "depth": reports.iter().map(|(_, report)| report.depth).max(),
            "violations": violations,
            "exhausted": reports.iter().all(|(_, report)| report.end == End::Exhausted),
            "wall_s": seconds(began.elapsed()),
            "profiles": profiles.collect::<serde_json::Map<_, _>>(),
        });
        print_line(&summary.to_string());
    }
    violations == 0
}

fn print_report(name: &str, report: &Report) {
    for violation in &report.violations {
        print_line(&format!("VIOLATED: {}", violation.property));
        violation.path.iter().all(|line| print_line(line));
    }
    let end = match report.end {
        End::Exhausted => "exhausted, no violations",
        End::Depth => "not exhausted, no violations to this depth",
        End::AboutDepth => {
            "not exhausted, no violations, but a few of the deepest states may be left out; \
             --threads 1 visits them all"
        }
        End::GaveUp => "not exhausted, gave up at --states-max; no violations so far",
        End::Violated => "stopped at a violation",
    };
    print_line(&format!(
        "{name}: {} states, {} steps, depth {}, {} members, {} s: {end}",
        report.states,
        report.transitions,
        report.depth,
        report.members,
        seconds(report.wall)
    ));
    let is_missing = |witness: &Witness| !report.witnesses.contains(witness);
    let missing: Vec<_> = Witness::ALL.into_iter().filter(is_missing).map(Witness::name).collect();
    if report.violations.is_empty() && !missing.is_empty() {
        print_line(&format!("{name}: did not come upon: {}", missing.join(", ")));
    }
}

/// Returns a progress reporter. On a terminal it rewrites one line; otherwise it prints a line every ten seconds.
fn progress_reporter() -> impl FnMut(Progress) {
    let bar = std::io::stderr().is_terminal().then(|| spinner("{spinner} {msg}"));
    let mut due = Duration::from_secs(10);
    move |Progress { states, depth, wall }| {
        let line = format!("{states} states, depth {depth}, {} s", wall.as_secs());
        if let Some(bar) = &bar {
            bar.set_message(line);
            bar.tick();
        } else if wall >= due {
            due += Duration::from_secs(10);
            eprintln!("{line}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        arguments: Arguments,
    }

    #[test]
    fn a_check_to_a_depth_has_one_thread_unless_told_otherwise() {
        let threads = |line: &[&str]| Line::parse_from(line).arguments.limits().threads;
        assert_eq!(threads(&["check"]), Limits::default().threads);
        assert_eq!(threads(&["check", "--depth", "9"]), 1);
        assert_eq!(threads(&["check", "--depth", "9", "--threads", "3"]), 3);
    }
}
