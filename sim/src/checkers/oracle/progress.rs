//! Progress: once all faults have ended, all nodes converge on the same state, and clients are served.
//!
//! A node may stay down only if injected disk damage explains it; see [`excuses`](super::excuses). Next:
//! `during_faults` for the time before.

pub(crate) mod during_faults;

use super::excuses::AcceptedDownReason;
use super::{Rule, Violation};
use engine::ids::{LogIndex, NodeId, Term};

/// A node's state for the convergence check, after all faults have ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NodeState {
    /// The node is running.
    Up {
        /// Its current term.
        term: Term,
        /// The leader it knows, possibly itself.
        leader: Option<NodeId>,
        /// The index of its last entry.
        last: LogIndex,
        /// Its commit index.
        commit: LogIndex,
        /// Its applied index.
        applied: LogIndex,
        /// The digest of its state, once it has applied its whole log.
        digest: u64,
    },
    /// The node refuses to run because of injected disk damage.
    Excused(AcceptedDownReason),
    /// The node is down, and no injected disk damage explains that.
    Down {
        /// The cause, for the report.
        reason: String,
    },
}

/// A client's state for the convergence check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientState {
    /// The client's number.
    pub client: u64,
    /// How many of its requests are unanswered.
    pub unanswered: usize,
}

/// How long a backlog may go without shrinking, once the time for recovery is over.
const CATCH_UP_US: u64 = 5_000_000;

/// Gives nodes that are catching up the time that their backlog needs.
#[derive(Default, Debug)]
pub(crate) struct CatchUp {
    /// The fewest entries that the nodes have lacked, since shortly before the time for recovery ended.
    least: Option<u64>,
    shrunk_us: Option<u64>,
}

impl CatchUp {
    /// When the cluster has to have converged. Only a backlog that is smaller than ever moves that beyond `end_us`.
    pub(crate) fn deadline_us(
        &mut self,
        now_us: u64,
        end_us: u64,
        nodes: &[(NodeId, NodeState)],
    ) -> u64 {
        if now_us + CATCH_UP_US < end_us {
            return end_us;
        }
        let applied = nodes.iter().filter_map(|(_, state)| match state {
            NodeState::Up { applied, .. } => Some(applied.0),
            _ => None,
        });
        let newest = applied.clone().max().unwrap_or(0);
        let backlog = applied.map(|index| newest - index).sum();
        if backlog < *self.least.get_or_insert(backlog) {
            (self.least, self.shrunk_us) = (Some(backlog), Some(now_us));
        }
        engine::probes::Probe("a node is still catching up when the time for recovery ends")
            .hit_if(now_us >= end_us && self.shrunk_us.is_some());
        self.shrunk_us.map_or(end_us, |at_us| end_us.max(at_us + CATCH_UP_US))
    }
}

/// Why the cluster has not converged, one line each; empty once it has. Nodes that are down because of injected disk
/// damage are ignored while they are a minority.
#[must_use]
pub fn obstacles(
    nodes: &[(NodeId, NodeState)],
    clients: &[ClientState],
    is_probe_answered: bool,
) -> Vec<String> {
    let mut obstacles = Vec::new();
    let excused = nodes.iter().filter(|(_, state)| matches!(state, NodeState::Excused(_)));
    if 2 * excused.count() >= nodes.len() {
        obstacles.push("a majority refuses to run".to_owned());
    }
    let mut first: Option<(NodeId, &NodeState)> = None;
    for (node, state) in nodes {
        match state {
            NodeState::Excused(_) => {}
            NodeState::Down { reason } => obstacles.push(format!("node {node} is down: {reason}")),
            NodeState::Up { leader, last, commit, applied, .. } => {
                if leader.is_none() {
                    obstacles.push(format!("node {node} knows no leader"));
                }
                if commit != last || applied != last {
                    obstacles.push(format!(
                        "node {node} ends at entry {last}, committed {commit}, applied {applied}"
                    ));
                }
                match first {
                    None => first = Some((*node, state)),
                    Some((other, first)) if first != state => obstacles
                        .push(format!("nodes {other} and {node} differ: {first:?} and {state:?}")),
                    Some(_) => {}
                }
            }
        }
    }
    for client in clients.iter().filter(|client| client.unanswered > 0) {
        obstacles.push(format!("client {} waits for {} answers", client.client, client.unanswered));
    }
    if !is_probe_answered {
        obstacles.push("the probe was not sent and received".to_owned());
    }
    obstacles
}

/// The violation to report for a cluster that has not converged in time.
#[must_use]
pub fn no_progress_violation(at_us: u64, healed_us: u64, obstacles: &[String]) -> Violation {
    let waited_us = at_us.saturating_sub(healed_us);
    let explanation =
        format!("{} ms after everything was repaired: {}", waited_us / 1_000, obstacles.join("; "));
    Violation::new(Rule::Progress, at_us, explanation)
}
