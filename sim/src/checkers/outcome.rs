//! How a run ended: the verdict, and statistics of the run.

use crate::checkers::coverage::Coverage;
use crate::checkers::oracle::{Rule, Violation};
use crate::workloads::contract::Scrutiny;
use crate::workloads::contract::checker::name_of;
use core::fmt;
use serde::{Deserialize, Serialize};

/// How a run ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Verdict {
    /// Every rule held, and the cluster converged.
    Ok,
    /// A safety rule was violated.
    Safety(Violation),
    /// A liveness rule was violated: something required did not happen in time.
    Liveness(Violation),
    /// The simulator or the code under test panicked.
    Crash {
        /// The panic's location and message.
        message: String,
    },
}

impl Verdict {
    /// One word: `ok`, `safety`, `liveness` or `crash`.
    #[must_use]
    pub const fn word(&self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Safety(_) => "safety",
            Self::Liveness(_) => "liveness",
            Self::Crash { .. } => "crash",
        }
    }

    /// The short name of the violated rule or invariant, or else the panic's text; `None` if the run passed.
    #[must_use]
    pub fn oracle(&self) -> Option<String> {
        match self {
            Self::Ok => None,
            Self::Safety(violation) | Self::Liveness(violation) => Some(violation.rule.to_string()),
            Self::Crash { message } => Some(panic_label(message)),
        }
    }

    /// The name of a finding of the delivery contract, such as `lost`.
    pub(crate) fn finding(&self) -> Option<&str> {
        match self {
            Self::Safety(Violation { rule: Rule::Application, explanation, .. }) => {
                name_of(explanation)
            }
            _ => None,
        }
    }

    /// Whether every rule held.
    #[must_use]
    pub const fn is_ok(&self) -> bool {
        matches!(self, Self::Ok)
    }
}

/// The invariant named at the end of a panic's first line of text, or else that whole line.
///
/// The message is `panic_label at FILE:LINE:COLUMN:`, and what was asserted on the lines after it.
fn panic_label(message: &str) -> String {
    let said = message.lines().nth(1).unwrap_or(message);
    let last = said.rsplit(' ').next().unwrap_or_default();
    let is_name = last.contains('_') && last.chars().all(|c| c.is_ascii_lowercase() || c == '_');
    if is_name { format!("invariant {last}") } else { format!("panic: {said}") }
}

impl From<Violation> for Verdict {
    fn from(violation: Violation) -> Self {
        let is_liveness = matches!(
            violation.rule,
            Rule::Progress | Rule::FailOver | Rule::CatchUp | Rule::CallsServed
        );
        if is_liveness { Self::Liveness(violation) } else { Self::Safety(violation) }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ok => f.write_str("ok"),
            Self::Safety(violation) => write!(f, "safety: {violation}"),
            Self::Liveness(violation) => write!(f, "liveness: {violation}"),
            Self::Crash { message } => write!(f, "crash: {message}"),
        }
    }
}

/// Statistics of a run: its numbers of events, operations, leaders and so on.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RunStats {
    /// Number of simulated events: messages, disk jobs, event-loop turns, wake-ups, faults.
    pub events: u64,
    /// Simulated time, microseconds.
    pub simulated_us: u64,
    /// Operations of clients.
    pub operations: u64,
    /// Operations that were answered.
    pub answered: u64,
    /// Entries committed.
    pub entries: u64,
    /// Terms that had a leader.
    pub leaders: u64,
    /// Membership change requests that were answered.
    pub changes: u64,
    /// Snapshots that nodes installed.
    pub installs: u64,
    /// Process starts, over all nodes.
    pub lives: u64,
    /// Disks that were damaged, excluding attempts that the damage budget refused.
    pub damaged: u64,
    /// Nodes that refused to run at the end because of disk damage.
    pub excused: u64,
    /// What the rules on delivery and progress have judged; counted in the lockstep world.
    #[serde(default)]
    pub scrutiny: Scrutiny,
}

/// A finished run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// The scenario's seed.
    pub seed: u64,
    /// Whether the run passed, and if not, why.
    pub verdict: Verdict,
    /// Hash of all events; equal for equal runs. 0 after a panic.
    pub trace_hash: u64,
    /// The run's counts of events, operations, entries and so on.
    pub counts: RunStats,
    /// The protocol states reached; empty if the runner does not track them.
    pub coverage: Coverage,
}

impl Outcome {
    /// The outcome of a run that panicked.
    #[must_use]
    pub fn crashed(seed: u64, message: String) -> Self {
        Self::from_verdict(seed, Verdict::Crash { message })
    }

    /// An outcome with the given verdict, and with empty statistics and coverage.
    pub(crate) fn from_verdict(seed: u64, verdict: Verdict) -> Self {
        let (counts, coverage) = (RunStats::default(), Coverage::default());
        Self { seed, verdict, trace_hash: 0, counts, coverage }
    }
}
