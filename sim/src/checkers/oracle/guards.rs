//! The cheap guards of the specification (`sim/spec/raft.qnt`), checked in a lockstep run that asks for them.
//!
//! A finding begins with the name of the action whose guard is false. The guards on counted votes and acknowledgements
//! are in `quorums` and `beliefs`, which every run has. Next: `crate::trace::raft` for the validation of whole runs.

use super::quorums::has_quorum;
use super::{Rule, Violation};
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::{AppendOutcome, Body, HardState, LogPosition, Message, Raft, RoleName};
use std::collections::{BTreeMap, BTreeSet};

type Finding = Result<(), String>;

fn require(holds: bool, finding: impl FnOnce() -> String) -> Finding {
    if holds { Ok(()) } else { Err(finding()) }
}

/// What is known of one node, across its restarts.
#[derive(Default, Debug)]
struct Member {
    /// The term and the vote on its disk, by the flushes that have completed.
    durable: HardState,
    /// The furthest entry that it has acknowledged, and that no leader has replaced since.
    acknowledged: LogPosition,
    /// Whether an injected fault may make it lose data without noticing.
    may_forget: bool,
    /// Its state after its last turn.
    term: Term,
    voted_for: Option<NodeId>,
    end: LogPosition,
    commit_index: LogIndex,
    /// Its incoming and outgoing voters, and the entry that made them so.
    voters: (Vec<NodeId>, Vec<NodeId>, LogIndex),
    /// Whether it was a leader or a candidate, and so has taken no entries from another.
    is_own_log: bool,
}

impl Member {
    fn observe(&mut self, raft: &Raft) {
        (self.term, self.voted_for, self.end) = (raft.term(), raft.voted_for(), vouched_end(raft));
        (self.commit_index, self.is_own_log) =
            (raft.commit_index(), raft.role() != RoleName::Follower);
        self.acknowledged = self.acknowledged.min(self.end);
        let membership = raft.membership();
        if self.has_other_voters(raft) {
            let (incoming, outgoing) = (membership.incoming(), membership.outgoing());
            self.voters = (incoming.into(), outgoing.into(), raft.membership_index());
        }
    }

    fn has_other_voters(&self, raft: &Raft) -> bool {
        self.voters.0 != raft.membership().incoming()
            || self.voters.1 != raft.membership().outgoing()
    }
}

/// How far a log has to reach to contain all that this node has certainly acknowledged.
fn vouched_end(raft: &Raft) -> LogPosition {
    let index = raft.last_index();
    let last = LogPosition { term: raft.term_at(index).unwrap_or_default(), index };
    last.max(raft.vouched()).max(raft.snapshot().map(|it| it.last).unwrap_or_default())
}

/// The state that the guards of one run refer to.
#[derive(Default, Debug)]
pub(crate) struct Guards {
    members: BTreeMap<NodeId, Member>,
    /// By term and candidate: the furthest end of its log that it has stated in a request for a pre-vote, and for a vote.
    stated_ends: BTreeMap<(Term, NodeId), [LogPosition; 2]>,
    /// Term, candidate and voter.
    pre_votes: BTreeSet<(Term, NodeId, NodeId)>,
    /// The nodes that were told to take over, with the term in which they were.
    successors: BTreeSet<(Term, NodeId)>,
}

impl Guards {
    /// From now on, any state is accepted at a restart of this node.
    pub(crate) fn allow_forgetting(&mut self, node: NodeId) {
        self.members.entry(node).or_default().may_forget = true;
    }

    /// A flush with this hard state has become durable.
    pub(crate) fn on_flushed(&mut self, node: NodeId, hard_state: HardState) {
        self.members.entry(node).or_default().durable = hard_state;
    }

    /// Checks what a node has recovered.
    pub(crate) fn on_started(&mut self, at_us: u64, raft: &Raft) -> Result<(), Violation> {
        let it = self.members.entry(raft.node()).or_default();
        let (term, voted_for, before) = (raft.term(), raft.voted_for(), it.durable);
        let keeps_vote = term > before.term
            || term == before.term && before.voted_for.is_none_or(|it| Some(it) == voted_for);
        let (end, acknowledged) =
            (vouched_end(raft).max(raft.uncertain_end().unwrap_or_default()), it.acknowledged);
        let result = require(it.may_forget || keeps_vote, || {
            format!("restart: has term {term} and the vote {voted_for:?}, after {before:?}")
        })
        .and(require(it.may_forget || end >= acknowledged, || {
            format!("restart: vouches for {end:?}, and has acknowledged {acknowledged:?}")
        }));
        it.durable = HardState { term, voted_for, ..before };
        it.observe(raft);
        violation(at_us, raft, result)
    }

    /// Checks a message that a node sends. `raft` is its state after that turn.
    pub(crate) fn on_send(
        &mut self,
        at_us: u64,
        raft: &Raft,
        to: NodeId,
        message: &Message,
    ) -> Result<(), Violation> {
        let result =
            self.check_transmit(raft.node(), to, message).and(self.check_body(raft, to, message));
        violation(at_us, raft, result)
    }

    /// Checks the change of a node's state in one turn, after its messages.
    pub(crate) fn after_turn(&mut self, at_us: u64, raft: &Raft) -> Result<(), Violation> {
        let before = &self.members[&raft.node()];
        let result = self.check_vote(before, raft).and(check_leader(before, raft));
        self.members.entry(raft.node()).or_default().observe(raft);
        violation(at_us, raft, result)
    }

    /// A message waits until the term and the vote that it relies on are durable.
    fn check_transmit(&self, from: NodeId, to: NodeId, message: &Message) -> Finding {
        let (durable, term) = (self.members[&from].durable, message.term);
        let has_vote =
            |it| durable.term > term || (durable.term, durable.voted_for) == (term, Some(it));
        let (is_durable, what) = match message.body {
            Body::PreVoteRequest { .. } => {
                (durable.term.next() >= term, "a request for a pre-vote")
            }
            Body::VoteRequest { .. } => (has_vote(from), "a request for a vote"),
            Body::VoteResponse { granted: true } => (has_vote(to), "a vote"),
            Body::AppendResponse { .. } => (durable.term >= term, "an acknowledgement"),
            _ => return Ok(()),
        };
        require(is_durable, || {
            format!(
                "transmit: sends {what} of term {term} to node {to}, and its disk has {durable:?}"
            )
        })
    }

    fn check_body(&mut self, raft: &Raft, to: NodeId, message: &Message) -> Finding {
        let (from, term) = (raft.node(), message.term);
        let member = self.members.get_mut(&from).expect("it has started");
        // The message left between these two states.
        let ends = [member.end, vouched_end(raft)];
        let mut state_end = |at: usize, end: LogPosition| {
            let stated = &mut self.stated_ends.entry((term, from)).or_default()[at];
            *stated = end.max(*stated);
        };
        match message.body {
            Body::PreVoteRequest { last } => state_end(0, last),
            Body::VoteRequest { last, .. } => {
                state_end(1, last);
                let is_candidate = raft.term() == term && raft.role() == RoleName::Candidate;
                return require(!is_candidate || last == ends[1], || {
                    format!("requestVote: states that its log ends at {last:?}, not {:?}", ends[1])
                });
            }
            Body::PreVoteResponse { granted: true } => {
                self.pre_votes.insert((term, to, from));
                let [stated, _] = self.stated_ends.get(&(term, to)).copied().unwrap_or_default();
                return require(ends.iter().any(|own| stated >= *own), || {
                    format!(
                        "grantPreVote: grants it to node {to} with {stated:?}, and has {ends:?}"
                    )
                });
            }
            Body::TimeoutNow => _ = self.successors.insert((term, to)),
            Body::AppendResponse {
                outcome: AppendOutcome::Matched { match_index: index }, ..
            } => {
                let entry = raft.term_at(index).filter(|_| raft.term() == term);
                let entry = entry.map(|term| LogPosition { term, index });
                member.acknowledged = member.acknowledged.max(entry.unwrap_or_default());
            }
            Body::Append { commit, .. } => {
                return require(commit <= raft.commit_index(), || {
                    format!("sendEntries: announces the commit index {commit} before it has it")
                });
            }
            Body::ReadResponse { index, .. } => {
                return require(raft.term_at(index).is_none_or(|it| it == term), || {
                    format!(
                        "answerRead: answers with entry {index}, which is from before term {term}"
                    )
                });
            }
            _ => {}
        }
        Ok(())
    }

    /// A new vote is for a log that is at least as up to date, or follows a pre-vote.
    fn check_vote(&self, before: &Member, raft: &Raft) -> Finding {
        let (me, term) = (raft.node(), raft.term());
        let is_new = (term, raft.voted_for()) != (before.term, before.voted_for);
        if is_new && term == before.term && before.voted_for.is_some() {
            return Err(format!(
                "grantVote: changes its vote of term {term} to {:?}",
                raft.voted_for()
            ));
        }
        match raft.voted_for().filter(|_| is_new) {
            Some(candidate) if candidate != me => {
                let [_, stated] =
                    self.stated_ends.get(&(term, candidate)).copied().unwrap_or_default();
                let own = before.end.min(vouched_end(raft));
                require(stated >= own, || {
                    format!(
                        "grantVote: votes for node {candidate} with {stated:?}, and has {own:?}"
                    )
                })
            }
            Some(_) if raft.role() == RoleName::Candidate => {
                let has_granted = |it| it == me || self.pre_votes.contains(&(term, me, it));
                let is_successor = self.successors.contains(&(Term(term.0 - 1), me));
                require(is_successor || has_quorum(raft.membership(), has_granted), || {
                    format!(
                        "winPreVote: is a candidate in term {term} without a quorum of pre-votes"
                    )
                })?;
                require(!raft.is_healing(), || {
                    format!("becomeCandidate: campaigns, and lacks {:?}", raft.vouched())
                })
            }
            _ => Ok(()),
        }
    }
}

/// A leader commits by counting, and changes the voters, only with an entry of its own term.
fn check_leader(before: &Member, raft: &Raft) -> Finding {
    let (term, commit) = (raft.term(), raft.commit_index());
    if !raft.is_leader() || !before.is_own_log || before.term != term {
        return Ok(());
    }
    let is_current = raft.term_at(commit) == Some(term);
    require(is_current || commit == before.commit_index, || {
        format!("advanceCommit: commits entry {commit}, which is from before its term {term}")
    })?;
    if !before.has_other_voters(raft) {
        return Ok(());
    }
    let (_, outgoing, since) = &before.voters;
    let (membership, is_own) = (raft.membership(), raft.term_at(*since) == Some(term));
    let is_withdrawn = is_own && !membership.is_joint() && membership.incoming() == outgoing;
    require(is_current && (*since <= commit || is_withdrawn), || {
        format!(
            "mayChangeVoters: changes those of entry {since} in term {term}, with the commit index {commit}"
        )
    })
}

fn violation(at_us: u64, raft: &Raft, result: Finding) -> Result<(), Violation> {
    result.map_err(|finding| {
        let (action, what) = finding.split_once(": ").expect("a finding names its action");
        Violation::new(Rule::Guards, at_us, format!("{action}: node {} {what}", raft.node()))
    })
}
