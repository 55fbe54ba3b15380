//! No node votes while a read lease that it has granted is in force (thesis §6.4.1).
//!
//! With leases, a leader answers reads locally while a quorum has promised to elect nobody else. A broken promise
//! causes a stale read only if the old leader is asked just then; this rule catches the vote itself.

use super::{Rule, Violation};
use engine::ids::{NodeId, Term};
use std::collections::{BTreeMap, BTreeSet};

/// Tolerance for clock drift: a read lease may end early by its duration divided by this number.
const CLOCK_DRIFT_TOLERANCE_DIVISOR: u64 = 10;

/// The followers' promises not to vote during a leader's read lease, and the candidates exempt from them.
#[derive(Clone, Default, Debug)]
pub struct ReadLeases {
    /// When the leader started each broadcast (round) of append messages, by term and round number.
    rounds: BTreeMap<(Term, u64), u64>,
    /// Until when each node has promised not to vote.
    bound_until_us: BTreeMap<NodeId, u64>,
    /// Targets of leadership transfers. Voting for them is allowed, because a leader gives up its read lease when it
    /// transfers leadership.
    transferees: BTreeSet<(Term, NodeId)>,
}

impl ReadLeases {
    /// Records when a leader sends the first append of a round.
    pub fn began(&mut self, at_us: u64, term: Term, round: u64) {
        self.rounds.entry((term, round)).or_insert(at_us);
    }

    /// Records that a follower answers an append, and promises to elect nobody else for `promise_ms`.
    pub fn promised(&mut self, follower: NodeId, term: Term, round: u64, promise_ms: u32) {
        let Some(began_us) = self.rounds.get(&(term, round)) else { return };
        let promise_us = 1_000 * u64::from(promise_ms);
        let until_us = began_us + promise_us - promise_us / CLOCK_DRIFT_TOLERANCE_DIVISOR;
        let bound_until_us = self.bound_until_us.entry(follower).or_default();
        *bound_until_us = until_us.max(*bound_until_us);
    }

    /// Records that a candidate requests votes. After a leadership transfer it is exempt from read leases.
    pub fn stands(&mut self, candidate: NodeId, term: Term, is_transfer: bool) {
        if is_transfer {
            self.transferees.insert((term, candidate));
        }
    }

    /// Checks a vote for `candidate` against the voter's promises.
    ///
    /// # Errors
    /// [`Rule::ReadLeases`].
    pub fn voted(
        &self,
        at_us: u64,
        voter: NodeId,
        term: Term,
        candidate: NodeId,
    ) -> Result<(), Violation> {
        let until_us = self.bound_until_us.get(&voter).copied().unwrap_or(0);
        if at_us >= until_us || self.transferees.contains(&(term, candidate)) {
            return Ok(());
        }
        let explanation = format!(
            "node {voter} votes for node {candidate} in term {term}, {} us before the end of a lease that it has granted",
            until_us - at_us
        );
        Err(Violation::new(Rule::ReadLeases, at_us, explanation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_within_a_lease_is_noticed_unless_the_leader_hands_over() {
        let (follower, other, mut leases) = (NodeId(2), NodeId(3), ReadLeases::default());
        leases.began(1_000, Term(4), 7);
        leases.promised(follower, Term(4), 7, 100);
        let violation = leases.voted(50_000, follower, Term(5), other).expect_err("a promise");
        assert_eq!(violation.rule, Rule::ReadLeases);
        assert_eq!(leases.voted(91_000, follower, Term(5), other), Ok(()), "it may be over");
        leases.stands(other, Term(5), true);
        assert_eq!(leases.voted(50_000, follower, Term(5), other), Ok(()));
    }
}
