//! The client's belief about which node leads.
//!
//! Does no I/O: it is updated from the cluster views that nodes push and from their responses. The belief
//! only selects the node to ask first; that node checks for itself whether it leads.

use engine::api::Rejection;
use engine::ids::{NodeId, Term};
use engine::wire::client::ClusterView;
use std::time::Duration;

/// Pause after a node answered that it is not the leader, so that two nodes that redirect to each other cause no busy
/// loop.
pub(crate) const REDIRECT_RETRY_DELAY: Duration = Duration::from_millis(5);
/// Delay before a retry after the leader rejected a request as overloaded.
pub(crate) const OVERLOAD_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Which node the client presumes to be the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Leadership {
    leader: Option<NodeId>,
    term: Term,
    /// The node to try while no leader is known.
    guess: Option<NodeId>,
}

impl Leadership {
    /// The leader according to the nodes' reports and responses, if known.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// The node to send requests to: the known leader, or else the guessed one.
    pub(crate) fn presumed_leader(&self) -> Option<NodeId> {
        self.leader.or(self.guess)
    }

    /// The highest Raft term seen.
    pub(crate) fn term(&self) -> Term {
        self.term
    }

    /// Merges a node's view. A term has at most one leader (§5.2), so within a term a view with a leader wins over a
    /// view without, and a newer term always wins.
    pub(crate) fn on_view(&mut self, view: &ClusterView) {
        if view.term > self.term {
            *self = Self { leader: view.leader, term: view.term, guess: None };
        } else if view.term == self.term && view.leader.is_some() {
            self.leader = view.leader;
        }
    }

    /// Handles a rejection by `from`. Returns the pause before a retry, or `None` if a retry is pointless.
    pub(crate) fn on_rejection(&mut self, from: NodeId, rejection: &Rejection) -> Option<Duration> {
        match rejection {
            Rejection::NotLeader { leader } => self.on_not_leader(from, *leader),
            Rejection::ShuttingDown => self.on_not_leader(from, None),
            Rejection::Transferring { to } => self.on_not_leader(from, Some(*to)),
            Rejection::Full { .. } => return Some(OVERLOAD_RETRY_DELAY),
            Rejection::Malformed { .. }
            | Rejection::NoSpace(_)
            | Rejection::Change(_)
            | Rejection::Transfer(_) => return None,
        }
        Some(REDIRECT_RETRY_DELAY)
    }

    /// Handles a "not the leader" response from `from`. Its leader `hint` carries no term, so it is used only if `from`
    /// was the presumed leader or no leader is known.
    pub(crate) fn on_not_leader(&mut self, from: NodeId, hint: Option<NodeId>) {
        if self.leader == Some(from) || self.leader.is_none() {
            self.leader = hint.filter(|hinted| *hinted != from);
        }
        self.guess = self.guess.filter(|guess| *guess != from);
    }

    /// Confirms a guess: `from` has served a request that only a leader serves. No view would say so if a leader that
    /// refused for a moment is still in the same term.
    pub(crate) fn on_served(&mut self, from: NodeId) {
        if self.presumed_leader() == Some(from) {
            self.leader = Some(from);
        }
    }

    /// Selects `node` as the target of requests while no leader is known: any node knows at least as much about the
    /// leader as this client.
    pub(crate) fn set_leader_guess(&mut self, node: NodeId) {
        self.guess = Some(node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(term: u64, leader: Option<u64>) -> ClusterView {
        ClusterView { leader: leader.map(NodeId), term: Term(term), ..ClusterView::default() }
    }

    #[test]
    fn a_newer_term_replaces_the_belief_even_when_it_has_no_leader_yet() {
        let mut belief = Leadership::default();
        belief.on_view(&view(3, Some(1)));
        assert_eq!(belief.leader(), Some(NodeId(1)));
        belief.on_view(&view(4, None));
        assert_eq!(belief.leader(), None);
        belief.on_view(&view(4, Some(2)));
        assert_eq!(belief.leader(), Some(NodeId(2)));
    }

    #[test]
    fn an_older_or_less_informed_view_changes_nothing() {
        let mut belief = Leadership::default();
        belief.on_view(&view(4, Some(2)));
        belief.on_view(&view(3, Some(1)));
        belief.on_view(&view(4, None));
        assert_eq!(belief.leader(), Some(NodeId(2)));
    }

    #[test]
    fn a_refusal_by_somebody_else_does_not_shake_the_belief() {
        let mut belief = Leadership::default();
        belief.on_view(&view(4, Some(2)));
        belief.on_not_leader(NodeId(1), Some(NodeId(3)));
        assert_eq!(belief.leader(), Some(NodeId(2)));
        belief.on_not_leader(NodeId(2), Some(NodeId(3)));
        assert_eq!(belief.leader(), Some(NodeId(3)));
        belief.on_not_leader(NodeId(3), Some(NodeId(3)));
        assert_eq!(belief.leader(), None);
    }

    #[test]
    fn a_response_confirms_a_guess_but_revives_no_former_leader() {
        let mut belief = Leadership::default();
        belief.set_leader_guess(NodeId(1));
        belief.on_served(NodeId(1));
        assert_eq!(belief.leader(), Some(NodeId(1)));
        belief.on_view(&view(4, None));
        belief.on_served(NodeId(1));
        assert_eq!(belief.leader(), None);
    }

    #[test]
    fn a_guess_is_asked_and_never_told_until_it_refuses_or_somebody_is_known() {
        let mut belief = Leadership::default();
        belief.set_leader_guess(NodeId(1));
        assert_eq!((belief.presumed_leader(), belief.leader()), (Some(NodeId(1)), None));
        belief.on_not_leader(NodeId(1), None);
        assert_eq!(belief.presumed_leader(), None);
        belief.set_leader_guess(NodeId(1));
        belief.on_view(&view(0, Some(2)));
        assert_eq!(belief.presumed_leader(), Some(NodeId(2)));
    }
}
