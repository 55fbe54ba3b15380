//! After each turn, what a node believes about Raft is true, and what it derives equals its source.
//!
//! A wrong belief harms a client only if further faults happen to follow; these rules catch the belief itself. The
//! truth is taken from the messages that were sent, the logs of the leaders and the committed log. Next: `read_leases`
//! for the belief in a lease, `guards` for the steps that lead from one state to the next.

use super::committed::CommitTracker;
use super::read_leases::ReadLeases;
use super::{Rule, Violation};
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::{AppendOutcome, Body, LogPosition, Membership, Message, Raft};
use engine::time::Micros;
use std::collections::{BTreeMap, BTreeSet};

/// What was wrong, in words that follow "node N".
type Finding = Result<(), String>;

/// The log of one term's leader, which only grows by entries of that term.
#[derive(Debug)]
struct LeaderLog {
    leader: NodeId,
    /// The index of the first of `terms`.
    first: LogIndex,
    /// The terms of the entries that it had when it was first seen to lead.
    terms: Vec<Term>,
}

impl LeaderLog {
    fn of(raft: &Raft) -> Self {
        let first = raft.base().index;
        let terms = (first.0..=raft.last_index().0).map(|it| raft.term_at(LogIndex(it)));
        Self { leader: raft.node(), first, terms: terms.map(Option::unwrap_or_default).collect() }
    }

    /// `None` if the leader of `term` had purged that entry.
    fn term_at(&self, index: LogIndex, term: Term) -> Option<Term> {
        let at = usize::try_from(index.0.checked_sub(self.first.0)?).expect("logs are short");
        Some(self.terms.get(at).copied().unwrap_or(term))
    }
}

/// The most that a follower has told the leader of one term.
#[derive(Clone, Copy, Default, Debug)]
struct Answers {
    match_index: LogIndex,
    round: u64,
}

/// The truth about a run, against which beliefs are checked.
#[derive(Default, Debug)]
pub(crate) struct Beliefs {
    leases: ReadLeases,
    logs: BTreeMap<Term, LeaderLog>,
    answers: BTreeMap<(Term, NodeId), Answers>,
    /// The nodes that led at the end of their last turn.
    leaders: BTreeSet<NodeId>,
    /// The highest commit index of any leader.
    commit_index: LogIndex,
    /// The last entry that each node has ever had on its disk.
    stored: BTreeMap<NodeId, LogIndex>,
}

impl Beliefs {
    /// Records a message that a node sends.
    pub(crate) fn on_send(
        &mut self,
        at_us: u64,
        (from, to): (NodeId, NodeId),
        message: &Message,
    ) -> Result<(), Violation> {
        let mut answer = |round: u64, index: LogIndex| {
            let told = self.answers.entry((message.term, from)).or_default();
            *told =
                Answers { match_index: index.max(told.match_index), round: round.max(told.round) };
        };
        match message.body {
            // Its turn may end with a failure, and is then not checked.
            Body::Append { commit, .. } => self.commit_index = self.commit_index.max(commit),
            Body::AppendResponse {
                round, outcome: AppendOutcome::Matched { match_index }, ..
            } => {
                answer(round, match_index);
                self.note_stored(from, match_index);
            }
            Body::AppendResponse { round, .. } | Body::SnapshotResponse { round, .. } => {
                answer(round, LogIndex::ZERO);
            }
            _ => {}
        }
        self.leases.on_send(at_us, (from, to), message)
    }

    /// Checks a node after a turn. `now` is the reading of its monotonic clock.
    pub(crate) fn after_turn(
        &mut self,
        at_us: u64,
        now: Micros,
        raft: &Raft,
        committed: &CommitTracker,
    ) -> Result<(), Violation> {
        self.note_stored(raft.node(), raft.durable_index());
        if raft.is_leader() {
            self.logs.entry(raft.term()).or_insert_with(|| LeaderLog::of(raft));
            self.leaders.insert(raft.node());
        }
        // A leader may commit and be deposed in one turn.
        if raft.is_leader() || self.leaders.remove(&raft.node()) {
            self.commit_index = self.commit_index.max(raft.commit_index());
        }
        let beliefs = raft.beliefs(now);
        if beliefs.has_read_lease {
            let latest_term = self.logs.last_key_value().map_or(Term::ZERO, |(term, _)| *term);
            self.leases.check_lease(at_us, raft, latest_term)?;
        }
        self.check_commit(raft, committed)
            .and_then(|()| self.check_leader(raft, beliefs.validated_index))
            .and_then(|()| self.check_followers(raft))
            .and_then(|()| self.check_positions(raft, committed))
            .and_then(|()| check_summaries(raft, committed))
            .and_then(|()| check_candidacy(raft, &beliefs))
            .map_err(|it| {
                Violation::new(Rule::Beliefs, at_us, format!("node {} {it}", raft.node()))
            })
    }

    fn note_stored(&mut self, node: NodeId, index: LogIndex) {
        let stored = self.stored.entry(node).or_default();
        *stored = index.max(*stored);
    }

    /// A leader has committed up to its commit index, and its own log has those very entries.
    fn check_commit(&self, raft: &Raft, committed: &CommitTracker) -> Finding {
        let (commit, known) = (raft.commit_index(), committed.log().last_index());
        if commit > self.commit_index.max(known) {
            let truth = self.commit_index;
            return Err(format!("takes entry {commit} for committed; leaders got to {truth}"));
        }
        let index = commit.min(raft.last_index()).min(known);
        match raft.term_at(index).zip(committed.log().entry(index)) {
            Some((term, entry)) if term != entry.term => Err(format!(
                "takes its entry {index} of term {term} for committed; that is of term {}",
                entry.term
            )),
            _ => Ok(()),
        }
    }

    /// Its leader was elected, and has the entries that the node has validated.
    fn check_leader(&self, raft: &Raft, validated: LogIndex) -> Finding {
        let term = raft.term();
        let Some(log) = self.logs.get(&term) else { return Ok(()) };
        if let Some(leader) = raft.leader().filter(|it| *it != log.leader) {
            return Err(format!(
                "follows node {leader} in term {term}, which {} leads",
                log.leader
            ));
        }
        // The leader of an old term need not have what later ones have committed.
        let is_validated = validated > raft.commit_index();
        match raft.term_at(validated).zip(log.term_at(validated, term)) {
            Some((own, leaders)) if is_validated && own != leaders => Err(format!(
                "takes its entry {validated} of term {own} for its leader's, which is of term {leaders}"
            )),
            _ => Ok(()),
        }
    }

    /// A leader counts only on what its followers have told it.
    fn check_followers(&self, raft: &Raft) -> Finding {
        for it in raft.follower_beliefs() {
            let (node, index) = (it.node, it.match_index);
            let told = self.answers.get(&(raft.term(), node)).copied().unwrap_or_default();
            // A new leader starts from the committed entries that the follower is known to have.
            if index > told.match_index && !self.has_stored_committed(node, index) {
                let told = told.match_index;
                return Err(format!(
                    "counts on entry {index} of node {node}, which has acknowledged {told}"
                ));
            }
            if it.confirmed_round > told.round {
                return Err(format!(
                    "counts on round {} of node {node}, which has answered {}",
                    it.confirmed_round, told.round
                ));
            }
        }
        Ok(())
    }

    fn has_stored_committed(&self, node: NodeId, index: LogIndex) -> bool {
        index <= self.commit_index.min(self.stored.get(&node).copied().unwrap_or_default())
    }

    /// Each member has had the committed entry that the node remembers for it. A wrong one would stop that member.
    fn check_positions(&self, raft: &Raft, committed: &CommitTracker) -> Finding {
        for (&node, &LogPosition { term, index }) in raft.vouched_by() {
            let is_other = committed.log().entry(index).is_some_and(|it| it.term != term);
            if is_other || !self.has_stored_committed(node, index) {
                return Err(format!(
                    "believes that entry {index} of term {term} is committed, and that node {node} has stored it"
                ));
            }
        }
        Ok(())
    }
}

/// An intact node is ready to campaign exactly if it votes in a membership that may be in force: the committed one or any
/// later one. Otherwise the only node with the last entry may never ask for votes (thesis §4.2.2).
fn check_candidacy(raft: &Raft, beliefs: &engine::raft::Beliefs) -> Finding {
    let earlier = |it: &&(LogIndex, Membership)| {
        let before = (it.0 > raft.commit_index()).then(|| raft.membership_at(it.0.previous()));
        before.filter(|before| before.0 < it.0)
    };
    let newest = raft.membership_at(raft.last_index().max(raft.commit_index()));
    let votes = std::iter::successors(Some(newest), earlier).any(|it| it.1.is_voter(raft.node()));
    match (beliefs.may_campaign, votes && !raft.is_removed()) {
        (false, true) if beliefs.is_intact => Err("may be a voter, and would not campaign".into()),
        (true, false) => Err("is no voter, and would campaign".into()),
        _ => Ok(()),
    }
}

/// The membership, the last timestamp and the snapshot's description are those of the entries that they summarise.
fn check_summaries(raft: &Raft, committed: &CommitTracker) -> Finding {
    let log = committed.log();
    let index = raft.commit_index().min(log.last_index());
    let (own, truth) = (raft.membership_at(index), committed.memberships().at(index));
    // It keeps no membership from before its snapshot, and a node that has joined knows none at first.
    if own.0 <= index && own.0 != truth.0 {
        return Err(format!(
            "has the membership of entry {} at {index}, not that of {}",
            own.0, truth.0
        ));
    }
    if own.0 == truth.0 && truth.1.contains(raft.node()) && own.1 != *truth.1 {
        return Err(format!("takes {:?} for the membership of entry {}", own.1, own.0));
    }
    let last = raft.last_index();
    let entry = log.entry(last).filter(|it| raft.term_at(last) == Some(it.term));
    if let Some(entry) = entry.filter(|it| last > raft.base().index && it.stamp > raft.last_stamp())
    {
        let stamp = raft.last_stamp();
        return Err(format!(
            "gives its last entry {last} the timestamp {stamp}, not {}",
            entry.stamp
        ));
    }
    let Some(meta) = raft.snapshot() else { return Ok(()) };
    let is_right = log
        .entry(meta.last.index)
        .is_some_and(|it| (it.term, it.stamp) == (meta.last.term, meta.stamp))
        && committed.memberships().at(meta.last.index).0 == meta.membership.0;
    if is_right {
        Ok(())
    } else {
        Err(format!("has a snapshot that is not of the committed log: {meta:?}"))
    }
}
