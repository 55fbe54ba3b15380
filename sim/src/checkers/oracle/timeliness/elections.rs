//! No election without a fault: a leader whom all running members follow stays leader for as long as it runs and has a
//! majority, and a cluster without such a leader soon has one.

use super::member_index;
use crate::checkers::oracle::{Rule, Violation};
use engine::ids::{NodeId, Term};

/// Randomised timeouts make a split vote unlikely, but not impossible (§5.2). Each of this many extends the time limit
/// by half, which is one more election timeout.
const SPLIT_VOTES_MAX: u64 = 6;

/// A member's view of the current term and leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LeaderView {
    pub(super) term: Term,
    pub(super) leader: Option<NodeId>,
}

#[derive(Clone, Copy, Debug)]
struct Member {
    is_up: bool,
    /// The term and the leader that the member last knew. A restart keeps the term and clears the leader.
    view: LeaderView,
    /// The last term in which it was a candidate.
    campaigned_in: Term,
}

#[derive(Debug)]
pub(super) struct Elections {
    members: Vec<Member>,
    patience_us: u64,
    /// The term and the leader on which all running members agree, if they do.
    settled: Option<LeaderView>,
    /// When the members agreed on the current leader; without such a leader, when the time limit for an election
    /// started.
    since_us: u64,
    /// How many times the members have agreed on a leader.
    count: u64,
    /// The terms with several candidates since the time limit started.
    split_votes: u64,
}

impl Elections {
    pub(super) fn new(members: usize, patience_us: u64) -> Self {
        let view = LeaderView { term: Term::ZERO, leader: None };
        let member = Member { is_up: false, view, campaigned_in: Term::ZERO };
        Self {
            members: vec![member; members],
            patience_us,
            settled: None,
            since_us: 0,
            count: 0,
            split_votes: 0,
        }
    }

    pub(super) const fn has_agreed_leader(&self) -> bool {
        self.settled.is_some()
    }

    pub(super) const fn count(&self) -> u64 {
        self.count
    }

    /// Records that a member's process has stopped, or was asked to stop.
    pub(super) fn note_stopped(&mut self, at_us: u64, node: NodeId) {
        let member = &mut self.members[member_index(node)];
        (member.is_up, member.view.leader) = (false, None);
        let is_unharmed = |view: LeaderView| {
            view.leader != Some(node) && self.is_majority(|member| member.view == view)
        };
        if !self.settled.is_some_and(is_unharmed) {
            self.restart_time_limit(at_us);
        }
    }

    /// Restarts the time limit for an election, because a leader that was asked to stop still leads while its clients
    /// disconnect.
    pub(super) fn note_leader_draining(&mut self, at_us: u64) {
        if self.settled.is_none() {
            self.restart_time_limit(at_us);
        }
    }

    fn restart_time_limit(&mut self, at_us: u64) {
        (self.settled, self.since_us, self.split_votes) = (None, at_us, 0);
    }

    pub(super) fn note_candidate(&mut self, node: NodeId, term: Term) {
        let earlier = self.members.iter().filter(|it| it.campaigned_in == term).count();
        let before = core::mem::replace(&mut self.members[member_index(node)].campaigned_in, term);
        self.split_votes += u64::from(before != term && earlier == 1);
    }

    pub(super) fn on_node_started(&mut self, at_us: u64, node: NodeId) {
        let member = &mut self.members[member_index(node)];
        member.is_up = true;
        // A member that crashed as a candidate restarts with a higher term, which forces the leader to step down.
        if self.settled.is_none_or(|view| member.view.term > view.term) {
            self.restart_time_limit(at_us);
        }
    }

    /// Records and checks the term and the leader that a running member knows after an event-loop turn. Returns whether
    /// all running members have just agreed on a leader.
    pub(super) fn check_view(
        &mut self,
        at_us: u64,
        node: NodeId,
        view: LeaderView,
    ) -> Result<bool, Violation> {
        self.members[member_index(node)].view = view;
        if let Some(settled) = self.settled {
            return self.check_leader_stays(at_us, node, settled).map(|()| false);
        }
        if !self.is_majority(|_| true) {
            self.restart_time_limit(at_us);
            return Ok(false);
        }
        let leads = view.leader.is_some_and(|leader| self.members[member_index(leader)].is_up);
        if leads && self.members.iter().all(|member| !member.is_up || member.view == view) {
            (self.settled, self.since_us, self.count) = (Some(view), at_us, self.count + 1);
            return Ok(true);
        }
        self.check_election_deadline(at_us).map(|()| false)
    }

    fn check_leader_stays(
        &self,
        at_us: u64,
        node: NodeId,
        settled: LeaderView,
    ) -> Result<(), Violation> {
        let view = self.members[member_index(node)].view;
        let what = match settled.leader {
            Some(leader) if view.term > settled.term => {
                format!("node {node} enters term {}, and node {leader}", view.term)
            }
            Some(leader) if leader == node && view != settled => {
                format!("node {node} leaves office, and it")
            }
            Some(_) | None => return Ok(()),
        };
        let explanation = format!(
            "{what} was followed by all in term {} since {} ms; nothing has happened to it or to its majority",
            settled.term,
            self.since_us / 1_000
        );
        Err(Violation::new(Rule::NeedlessElection, at_us, explanation))
    }

    fn check_election_deadline(&self, at_us: u64) -> Result<(), Violation> {
        let limit_us = self.patience_us * (2 + self.split_votes.min(SPLIT_VOTES_MAX)) / 2;
        if at_us - self.since_us <= limit_us {
            engine::probes::Probe("split votes prolong an election beyond the usual time limit")
                .hit_if(at_us - self.since_us > self.patience_us);
            return Ok(());
        }
        let up = (1..).zip(&self.members).filter(|(_, member)| member.is_up);
        let views = Vec::from_iter(up.map(|(node, Member { view, .. }): (u64, _)| {
            let leader = view.leader.map_or("nobody".to_owned(), |it| format!("node {it}"));
            format!("node {node} follows {leader} in term {}", view.term)
        }));
        let explanation = format!(
            "no leader is followed by all {} ms after the last process started or ended: {}",
            limit_us / 1_000,
            views.join(", ")
        );
        Err(Violation::new(Rule::FailOver, at_us, explanation))
    }

    fn is_majority(&self, counts: impl Fn(&Member) -> bool) -> bool {
        let count = self.members.iter().filter(|member| member.is_up && counts(member)).count();
        2 * count > self.members.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn view(term: u64, leader: Option<u64>) -> LeaderView {
        LeaderView { term: Term(term), leader: leader.map(NodeId) }
    }

    /// A cluster in which all members follow node 1 in term 1.
    fn settled() -> Elections {
        let mut elections = Elections::new(3, 1_000);
        NODES.into_iter().for_each(|node| elections.on_node_started(0, node));
        let settles = NODES.map(|node| elections.check_view(10, node, view(1, Some(1))));
        assert_eq!(settles, [Ok(false), Ok(false), Ok(true)]);
        elections
    }

    fn broken(result: Result<bool, Violation>) -> Option<Rule> {
        result.err().map(|violation| violation.rule)
    }

    #[test]
    fn a_leader_that_steps_down_or_is_deposed_for_nothing_is_noticed() {
        assert_eq!(
            broken(settled().check_view(20, NODES[0], view(1, None))),
            Some(Rule::NeedlessElection)
        );
        assert_eq!(
            broken(settled().check_view(20, NODES[1], view(2, None))),
            Some(Rule::NeedlessElection)
        );
    }

    #[test]
    fn the_end_of_one_follower_excuses_no_election_and_that_of_two_does() {
        for (ended, rule) in [(1, Some(Rule::NeedlessElection)), (2, None)] {
            let mut elections = settled();
            NODES[1..=ended].iter().for_each(|node| elections.note_stopped(20, *node));
            assert_eq!(broken(elections.check_view(30, NODES[0], view(1, None))), rule);
        }
    }

    #[test]
    fn a_dead_leader_must_be_replaced_in_time() {
        let mut elections = settled();
        elections.note_stopped(20, NODES[0]);
        assert_eq!(elections.check_view(1_020, NODES[1], view(2, None)), Ok(false));
        assert_eq!(
            broken(elections.check_view(1_021, NODES[1], view(3, None))),
            Some(Rule::FailOver)
        );
    }

    #[test]
    fn a_new_time_limit_is_not_extended_by_earlier_split_votes() {
        let mut elections = settled();
        elections.note_stopped(20, NODES[0]);
        NODES[1..].iter().for_each(|node| elections.note_candidate(*node, Term(2)));
        elections.on_node_started(30, NODES[0]);
        assert_eq!(
            broken(elections.check_view(1_031, NODES[1], view(2, None))),
            Some(Rule::FailOver)
        );
    }

    #[test]
    fn split_votes_extend_the_time_limit_but_not_without_end() {
        for (candidates, terms, limit_us) in [(1, 9, 1_000), (2, 1, 1_500), (2, 9, 4_000)] {
            let mut elections = settled();
            elections.note_stopped(20, NODES[0]);
            for term in 2..2 + terms {
                for node in NODES[1..=candidates].repeat(2) {
                    elections.note_candidate(node, Term(term));
                }
            }
            let results = [20, 21]
                .map(|us| broken(elections.check_view(us + limit_us, NODES[1], view(11, None))));
            assert_eq!(results, [None, Some(Rule::FailOver)]);
        }
    }
}
