//! Exhaustive check of small groups: every order of every delivery, loss, timeout, flush, crash and corruption,
//! within [`Bounds`], with the engine itself as the model.
//!
//! A state consists of the members (each the real `Raft`, its disk and its unsynced writes), the messages in flight,
//! and the history of elections and commits. [stateright](https://docs.rs/stateright) searches breadth first, so a
//! violation comes with a shortest counterexample. Three things keep the search small: equal members are stored and
//! stepped once (`catalog`), states that differ only in node ids are merged (`state`), and time is relative to now
//! (`form`).
//!
//! Deviates from the real cluster where safety is unaffected or the simulations cover it: there are no commands and no
//! state machine, entries for a follower are read back at once, and a crashed member restarts at once (being down looks
//! like being slow). For symmetry, a departing leader may ask any other voter to campaign. Also left to the
//! simulations: snapshots, reads, joins and promotions, requested leadership transfers, and stalled disks. A corrupt
//! disk is modelled by what recovery reports, without the store's code.
//!
//! A standalone tool: it uses none of the simulator's runners, scenarios or oracles, and only the command line imports
//! it.
//! Next: `model` for the actions, `properties` for what must hold, `command` for the command line.

mod catalog;
pub mod command;
mod explain;
mod form;
mod member;
mod model;
mod profile;
mod properties;
mod state;
#[cfg(test)]
mod tests;

pub use profile::{Bounds, Profile};
pub use properties::Witness;

use crate::support::terminal::{round_to_hundredths, threads};
use model::{RaftGroupModel, SharedSearchState};
use profile::RecoveryBounds;
use properties::CoverageFlags;
use serde_json::{Value, json};
use stateright::{Checker, HasDiscoveries, Model};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Limits on the search, in addition to the model's bounds.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of steps from the start; `None` for unlimited. Exact with one thread; several threads visit
    /// states out of order and may skip a few of the deepest.
    pub depth: Option<usize>,
    /// The check gives up after this many states, of about 100 bytes each.
    pub states: usize,
    /// The number of search threads.
    pub threads: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { depth: None, states: 60_000_000, threads: threads(None) }
    }
}

/// A violated property with its counterexample.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The property's name.
    pub property: &'static str,
    /// The counterexample, one line per step.
    pub path: Vec<String>,
}

/// Why a check ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// Every state within the bounds was visited.
    Exhausted,
    /// Every state within the depth limit was visited.
    Depth,
    /// The search reached its depth limit, but parallel threads may have skipped a few of the deepest states.
    AboutDepth,
    /// The search stopped early because it exceeded the limit on visited states.
    GaveUp,
    /// A property was violated.
    Violated,
}

/// What a check found.
#[derive(Clone, Debug)]
pub struct Report {
    /// The bounds that the check ran with.
    pub bounds: Bounds,
    /// The number of distinct states in which all properties were checked.
    pub states: usize,
    /// The number of steps taken, including steps to known states.
    pub transitions: usize,
    /// The greatest search depth reached, in steps from the initial state.
    pub depth: usize,
    /// The number of distinct member states, each an engine with its disk.
    pub members: usize,
    /// Why the check ended.
    pub end: End,
    /// The coverage targets, such as a truncated log, that the check reached.
    pub witnesses: Vec<Witness>,
    /// The violated properties; empty if all hold.
    pub violations: Vec<Violation>,
    /// The elapsed wall-clock time.
    pub wall: Duration,
}

impl Report {
    /// The report as one JSON object.
    #[must_use]
    pub fn to_json(&self) -> Value {
        json!({
            "states": self.states,
            "transitions": self.transitions,
            "depth": self.depth,
            "members": self.members,
            "exhausted": self.end == End::Exhausted,
            "violations": self.violations.len(),
            "wall_s": seconds(self.wall),
            "witnesses": self.witnesses.iter().map(|w| w.name()).collect::<Vec<_>>(),
            "bounds": self.bounds.to_json(),
        })
    }
}

fn seconds(wall: Duration) -> f64 {
    round_to_hundredths(wall.as_secs_f64())
}

/// A progress report of a running check.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The number of distinct states so far.
    pub states: usize,
    /// The greatest search depth so far, in steps from the initial state.
    pub depth: usize,
    /// Wall-clock time since the check began.
    pub wall: Duration,
}

/// Audits state deduplication: visits every state within `bounds`, then checks that member states with the same
/// canonical form send the same messages and reach the same form for every known input. Returns the number compared.
///
/// # Panics
/// If two such member states behave differently, which means that a check may miss states.
#[must_use]
pub fn audit_state_deduplication(bounds: Bounds) -> usize {
    explore_all_states(bounds, true).catalog.assert_canonical_forms_sound()
}

/// Audits symmetry reduction: visits every state within `bounds`, then checks that steps which differ only in node ids
/// have results which differ only in node ids. Returns the number of pairs compared.
///
/// # Panics
/// If behaviour depends on a node id: then a check may miss states.
#[must_use]
pub fn audit_symmetry_reduction(bounds: Bounds) -> usize {
    explore_all_states(bounds, false).catalog.assert_node_id_symmetry()
}

fn explore_all_states(bounds: Bounds, keeps_aliases: bool) -> Arc<SharedSearchState> {
    let group = RaftGroupModel::new(bounds, keeps_aliases);
    let shared = Arc::clone(&group.shared);
    let checker = group.checker().spawn_bfs().join();
    assert!(checker.discoveries().is_empty(), "only sound groups are worth an audit");
    shared
}

/// How often progress is reported.
const PROGRESS_EVERY: Duration = Duration::from_millis(200);

/// Visits every state within `bounds`, or as many as `limits` allow, and calls `on_progress` periodically.
#[must_use]
pub fn run(bounds: Bounds, limits: Limits, on_progress: impl FnMut(Progress)) -> Report {
    run_within(bounds, RecoveryBounds::default(), limits, on_progress)
}

fn run_within(
    bounds: Bounds,
    recovery: RecoveryBounds,
    limits: Limits,
    mut on_progress: impl FnMut(Progress),
) -> Report {
    let began = Instant::now();
    let group = RaftGroupModel { recovery, ..RaftGroupModel::new(bounds, false) };
    let shared = Arc::clone(&group.shared);
    let mut builder = group.checker().threads(limits.threads.max(1));
    builder = builder.finish_when(HasDiscoveries::AnyFailures);
    if let Some(depth) = limits.depth {
        // Add 2: the checker's depth counts states rather than steps, and it does not check the deepest state.
        builder = builder.target_max_depth(depth.saturating_add(2));
    }
    let mut checker = builder.spawn_bfs();
    let handles = checker.handles();
    while handles.iter().any(|handle| !handle.is_finished()) {
        let states = checker.unique_state_count();
        if states > limits.states {
            shared.is_stopped.store(true, Ordering::Relaxed);
        }
        on_progress(Progress { states, depth: checker.max_depth(), wall: began.elapsed() });
        std::thread::park_timeout(PROGRESS_EVERY);
    }
    let is_whole = handles.into_iter().all(|handle| handle.join().is_ok());
    assert!(is_whole, "a thread of the check panicked");
    let violations = explain::violations(&checker);
    let depth = checker.max_depth().saturating_sub(1);
    let end = match limits.depth {
        _ if !violations.is_empty() => End::Violated,
        _ if shared.is_stopped.load(Ordering::Relaxed) => End::GaveUp,
        Some(limit) if depth > limit && limits.threads > 1 => End::AboutDepth,
        Some(limit) if depth > limit => End::Depth,
        Some(_) | None => End::Exhausted,
    };
    Report {
        bounds,
        states: shared.visited.load(Ordering::Relaxed),
        transitions: checker.state_count(),
        depth: limits.depth.map_or(depth, |limit| limit.min(depth)),
        members: shared.catalog.members_count(),
        end,
        witnesses: CoverageFlags::seen_witnesses(&shared.witnesses),
        violations,
        wall: began.elapsed(),
    }
}
