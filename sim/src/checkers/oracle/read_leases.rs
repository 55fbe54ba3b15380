//! No node votes while a read lease that it has granted is in force, and no leader counts on more (thesis §6.4.1).
//!
//! With leases, a leader answers reads locally while a quorum has promised to elect nobody else. A broken promise
//! causes a stale read only if the old leader is asked just then; these rules catch the vote and the belief.

use super::quorums::has_quorum;
use super::{Rule, Violation};
use engine::ids::{NodeId, Term};
use engine::raft::{Body, Message, Raft};
use std::collections::{BTreeMap, BTreeSet};

/// Tolerance for clock drift: a read lease may end early by its duration divided by this number.
const CLOCK_DRIFT_TOLERANCE_DIVISOR: u64 = 10;

/// The followers' promises not to vote during a leader's read lease, and the candidates exempt from them.
#[derive(Clone, Default, Debug)]
pub(super) struct ReadLeases {
    /// When the leader started each broadcast (round) of append messages, by term and round number.
    rounds: BTreeMap<(Term, u64), u64>,
    /// Until when each node has promised not to vote.
    bound_until_us: BTreeMap<NodeId, u64>,
    /// By term and follower: when the promise ends by the true time, which a leader's margin has to allow for.
    promised_until_us: BTreeMap<(Term, NodeId), u64>,
    /// The terms whose leader has told another node to take over.
    handed_over: BTreeSet<Term>,
    /// Targets of leadership transfers. Voting for them is allowed, because a leader gives up its read lease when it
    /// transfers leadership.
    transferees: BTreeSet<(Term, NodeId)>,
}

impl ReadLeases {
    /// Records a message that a node sends, and checks it if it is a vote.
    pub(super) fn on_send(
        &mut self,
        at_us: u64,
        (from, to): (NodeId, NodeId),
        &Message { term, ref body }: &Message,
    ) -> Result<(), Violation> {
        match *body {
            Body::Append { round, .. } | Body::Snapshot { round, .. } => {
                self.began(at_us, term, round)
            }
            Body::AppendResponse { round, standing, .. }
            | Body::SnapshotResponse { round, standing, .. }
                if standing.promise_ms > 0 =>
            {
                self.promised(from, term, round, standing.promise_ms);
            }
            Body::TimeoutNow => _ = self.handed_over.insert(term),
            Body::VoteRequest { is_transfer, .. } => self.stands(from, term, is_transfer),
            Body::VoteResponse { granted: true } => return self.voted(at_us, from, term, to),
            _ => {}
        }
        Ok(())
    }

    /// Checks a leader that believes that it has a lease. `latest_term` is the last one that has had a leader.
    pub(super) fn check_lease(
        &self,
        at_us: u64,
        raft: &Raft,
        latest_term: Term,
    ) -> Result<(), Violation> {
        let (leader, term) = (raft.node(), raft.term());
        let is_bound = |voter| {
            voter == leader
                || self.promised_until_us.get(&(term, voter)).is_some_and(|it| at_us < *it)
        };
        let why = if latest_term > term {
            "a later term has a leader"
        } else if self.handed_over.contains(&term) {
            "it has told another node to take over"
        } else if !has_quorum(raft.membership(), is_bound) {
            "the promises of its quorum have ended"
        } else {
            return Ok(());
        };
        let explanation = format!("node {leader} counts on its lease of term {term}, and {why}");
        Err(Violation::new(Rule::ReadLeases, at_us, explanation))
    }

    /// Records when a leader sends the first append of a round.
    fn began(&mut self, at_us: u64, term: Term, round: u64) {
        self.rounds.entry((term, round)).or_insert(at_us);
    }

    /// Records that a follower answers an append, and promises to elect nobody else for `promise_ms`.
    fn promised(&mut self, follower: NodeId, term: Term, round: u64, promise_ms: u32) {
        let Some(began_us) = self.rounds.get(&(term, round)) else { return };
        let promise_us = 1_000 * u64::from(promise_ms);
        let promised_until_us = self.promised_until_us.entry((term, follower)).or_default();
        *promised_until_us = (began_us + promise_us).max(*promised_until_us);
        let until_us = began_us + promise_us - promise_us / CLOCK_DRIFT_TOLERANCE_DIVISOR;
        let bound_until_us = self.bound_until_us.entry(follower).or_default();
        *bound_until_us = until_us.max(*bound_until_us);
    }

    /// Records that a candidate requests votes. After a leadership transfer it is exempt from read leases.
    fn stands(&mut self, candidate: NodeId, term: Term, is_transfer: bool) {
        if is_transfer {
            self.transferees.insert((term, candidate));
        }
    }

    /// Checks a vote for `candidate` against the voter's promises.
    fn voted(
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
