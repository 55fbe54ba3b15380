//! Which protocol states the runs have reached.
//!
//! Owns the list of states: each combines a message with the condition of the member that receives it. A multi-seed run
//! without failures is meaningful only if it reached the rare states in which bugs occur. Line coverage cannot show
//! that, because one run covers all lines. Never influences a run.
//! Next: `lockstep::queues::peers`, which observes.

mod outcomes;
pub(crate) mod pairs;
pub(crate) mod probes;
mod strains;

pub(crate) use strains::SlowEvent;

use crate::checkers::clocks::Clocks;
use crate::history::History;
use crate::support::bounds;
use core::fmt;
use engine::engine::RoleName;
use engine::limits::bound::BoundDeclaration;
use engine::raft::{AppendOutcome, Body, Message, Raft};
use std::collections::BTreeSet;

/// The kind of a message, split by the values that affect the receiver's decision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the names are those of `engine::raft::Body`, with its values")]
pub enum RaftMessageKind {
    PreVoteRequest,
    PreVoteGranted,
    PreVoteRefused,
    VoteRequest,
    VoteRequestOfTransfer,
    VoteGranted,
    VoteRefused,
    Heartbeat,
    Append,
    Matched,
    Rejected,
    StaleTerm,
    WantsSnapshot,
    Lost,
    Snapshot,
    SnapshotResponse,
    TimeoutNow,
    ReadRequest,
    ReadResponse,
    Removed,
    RecordsRequest,
    Records,
    OlderCopy,
    Vouched,
}

impl RaftMessageKind {
    const ALL: [Self; 24] = [
        Self::PreVoteRequest,
        Self::PreVoteGranted,
        Self::PreVoteRefused,
        Self::VoteRequest,
        Self::VoteRequestOfTransfer,
        Self::VoteGranted,
        Self::VoteRefused,
        Self::Heartbeat,
        Self::Append,
        Self::Matched,
        Self::Rejected,
        Self::StaleTerm,
        Self::WantsSnapshot,
        Self::Lost,
        Self::Snapshot,
        Self::SnapshotResponse,
        Self::TimeoutNow,
        Self::ReadRequest,
        Self::ReadResponse,
        Self::Removed,
        Self::RecordsRequest,
        Self::Records,
        Self::OlderCopy,
        Self::Vouched,
    ];

    fn from_body(body: &Body) -> Self {
        match body {
            Body::PreVoteRequest { .. } => Self::PreVoteRequest,
            Body::PreVoteResponse { granted: true } => Self::PreVoteGranted,
            Body::PreVoteResponse { granted: false } => Self::PreVoteRefused,
            Body::VoteRequest { is_transfer: false, .. } => Self::VoteRequest,
            Body::VoteRequest { is_transfer: true, .. } => Self::VoteRequestOfTransfer,
            Body::VoteResponse { granted: true } => Self::VoteGranted,
            Body::VoteResponse { granted: false } => Self::VoteRefused,
            Body::Append { records, .. } if records.is_empty() => Self::Heartbeat,
            Body::Append { .. } => Self::Append,
            Body::AppendResponse { outcome, .. } => match outcome {
                AppendOutcome::Matched { .. } => Self::Matched,
                AppendOutcome::Rejected { .. } => Self::Rejected,
                AppendOutcome::StaleTerm => Self::StaleTerm,
                AppendOutcome::WantsSnapshot { .. } => Self::WantsSnapshot,
                AppendOutcome::Lost { .. } => Self::Lost,
            },
            Body::Snapshot { .. } => Self::Snapshot,
            Body::SnapshotResponse { .. } => Self::SnapshotResponse,
            Body::TimeoutNow => Self::TimeoutNow,
            Body::ReadRequest { .. } => Self::ReadRequest,
            Body::ReadResponse { .. } => Self::ReadResponse,
            Body::Removed { .. } => Self::Removed,
            Body::RecordsRequest { .. } => Self::RecordsRequest,
            Body::Records { .. } => Self::Records,
            Body::OlderCopy { .. } => Self::OlderCopy,
            Body::Vouched { .. } => Self::Vouched,
        }
    }
}

/// The message's term compared with the receiver's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "they say what they are")]
pub enum TermComparison {
    Earlier,
    Same,
    Later,
}

/// The receiver's log compared with the sender's when the message arrives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogComparison {
    /// The logs are equal.
    Equal,
    /// The receiver's log is a prefix of the sender's.
    Shorter,
    /// The sender's log is a prefix of the receiver's.
    Longer,
    /// The logs conflict.
    Forked,
}

/// A protocol state: a member and the message that it receives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct State {
    /// The member's role.
    pub role: RoleName,
    /// The kind of the message.
    pub said: RaftMessageKind,
    /// The message's term compared with the receiver's.
    pub term: TermComparison,
    /// The receiver's log compared with the sender's.
    pub log: LogComparison,
    /// Whether a part of the member's log is not durable yet.
    pub has_tail: bool,
    /// Whether the member is in a joint configuration.
    pub is_joint: bool,
}

const ROLES: [RoleName; 4] =
    [RoleName::Follower, RoleName::PreCandidate, RoleName::Candidate, RoleName::Leader];
const TERM_RELATIONS: [TermComparison; 3] =
    [TermComparison::Earlier, TermComparison::Same, TermComparison::Later];
const LOG_RELATIONS: [LogComparison; 4] =
    [LogComparison::Equal, LogComparison::Shorter, LogComparison::Longer, LogComparison::Forked];
/// The number of protocol states, including impossible ones.
const STATE_COUNT: usize =
    RaftMessageKind::ALL.len() * ROLES.len() * TERM_RELATIONS.len() * LOG_RELATIONS.len() * 4;

impl State {
    /// The state of `receiver` when this message from `sender` arrives.
    #[must_use]
    pub fn of(receiver: &Raft, sender: &Raft, message: &Message) -> Self {
        let (mine, others) = (receiver.last_index(), sender.last_index());
        let meeting = mine.min(others);
        let terms = (receiver.term_at(meeting), sender.term_at(meeting));
        Self {
            role: receiver.role(),
            said: RaftMessageKind::from_body(&message.body),
            term: match message.term.cmp(&receiver.term()) {
                core::cmp::Ordering::Less => TermComparison::Earlier,
                core::cmp::Ordering::Equal => TermComparison::Same,
                core::cmp::Ordering::Greater => TermComparison::Later,
            },
            // Logs with the same term at an index are equal up to it (§5.3). Entries in a snapshot never conflict.
            log: match (terms, mine.cmp(&others)) {
                ((Some(my_term), Some(other_term)), _) if my_term != other_term => {
                    LogComparison::Forked
                }
                (_, core::cmp::Ordering::Less) => LogComparison::Shorter,
                (_, core::cmp::Ordering::Equal) => LogComparison::Equal,
                (_, core::cmp::Ordering::Greater) => LogComparison::Longer,
            },
            has_tail: receiver.durable_index() < mine,
            is_joint: receiver.membership().is_joint(),
        }
    }

    fn ordinal(self) -> usize {
        let role = ROLES.iter().position(|role| *role == self.role).expect("all roles are listed");
        // A mixed-radix number with one digit per field; enum values count in the order of the lists above.
        let mut ordinal = self.said as usize;
        ordinal = ordinal * ROLES.len() + role;
        ordinal = ordinal * TERM_RELATIONS.len() + self.term as usize;
        ordinal = ordinal * LOG_RELATIONS.len() + self.log as usize;
        ordinal * 4 + 2 * usize::from(self.has_tail) + usize::from(self.is_joint)
    }

    fn from_ordinal(ordinal: usize) -> Self {
        let (rest, flags) = (ordinal / 4, ordinal % 4);
        let (rest, log) = (rest / LOG_RELATIONS.len(), LOG_RELATIONS[rest % LOG_RELATIONS.len()]);
        let (rest, term) =
            (rest / TERM_RELATIONS.len(), TERM_RELATIONS[rest % TERM_RELATIONS.len()]);
        let (said, role) = (RaftMessageKind::ALL[rest / ROLES.len()], ROLES[rest % ROLES.len()]);
        Self { role, said, term, log, has_tail: flags & 2 != 0, is_joint: flags & 1 != 0 }
    }

    /// Iterates over all protocol states, including those that [`Self::is_impossible`] rules out.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..STATE_COUNT).map(Self::from_ordinal)
    }

    /// The reason why this state is impossible, if it is. A member whose disk dropped acknowledged writes may still
    /// reach it.
    #[must_use]
    pub fn is_impossible(self) -> Option<&'static str> {
        let is_of_leader = matches!(
            self.said,
            RaftMessageKind::Heartbeat
                | RaftMessageKind::Append
                | RaftMessageKind::Snapshot
                | RaftMessageKind::TimeoutNow
                | RaftMessageKind::ReadResponse
                | RaftMessageKind::OlderCopy
                | RaftMessageKind::Vouched
        );
        if is_of_leader && self.term == TermComparison::Same && self.role == RoleName::Leader {
            return Some("a term has one leader (§5.2)");
        }
        let is_answer_in_term = matches!(
            self.said,
            RaftMessageKind::VoteGranted
                | RaftMessageKind::Matched
                | RaftMessageKind::Rejected
                | RaftMessageKind::SnapshotResponse
        );
        if is_answer_in_term && self.term == TermComparison::Later {
            return Some(
                "it is an answer in the term of the question, and terms never fall (§5.1)",
            );
        }
        None
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { role, said, term, log, has_tail, is_joint } = self;
        let (role, said) = (format!("{role:?}"), format!("{said:?}"));
        let (term, log) = (format!("{term:?}"), format!("{log:?}"));
        let tail = if *has_tail { "writing" } else { "durable" };
        let membership = if *is_joint { "joint" } else { "simple" };
        write!(f, "{role:<12} {said:<21} {term:<7} {log:<7} {tail} {membership}")
    }
}

/// The coverage of one or more runs: the protocol states, operation outcomes and limits that they reached, and their
/// clock accuracy.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Coverage {
    /// One bit per state; empty until a state is added.
    words: Vec<u64>,
    outcomes: u64,
    /// The names of the declared limits and probes that were hit.
    bounds: BTreeSet<&'static str>,
    strains: u64,
    pub(crate) pairs: pairs::FeaturePairs,
    clocks: Clocks,
}

impl Coverage {
    /// Whether this state was reached.
    #[must_use]
    pub fn has(&self, state: State) -> bool {
        let at = state.ordinal();
        self.words.get(at / 64).is_some_and(|word| word >> (at % 64) & 1 == 1)
    }

    /// Adds a state.
    pub fn add(&mut self, state: State) {
        let at = state.ordinal();
        if self.words.is_empty() {
            self.words = vec![0; STATE_COUNT.div_ceil(64)];
        }
        self.words[at / 64] |= 1 << (at % 64);
    }

    /// Records which kinds of operation outcome the clients received in `history`.
    pub(crate) fn add_outcomes(&mut self, history: &History) {
        self.outcomes |= outcomes::seen_outcomes_mask(history);
    }

    /// The name of each kind of operation outcome, and whether any client received it.
    pub fn outcomes(&self) -> impl Iterator<Item = (&'static str, bool)> {
        outcomes::names().enumerate().map(|(at, name)| (name, self.outcomes >> at & 1 == 1))
    }

    /// Like [`outcomes`](Self::outcomes), for transactions and requests on topics.
    pub fn topic_outcomes(&self) -> impl Iterator<Item = (&'static str, bool)> {
        let all = (outcomes::TOPIC_OUTCOME_BIT_FIRST..).zip(outcomes::TOPIC_OUTCOME_MATCHERS);
        all.map(|(at, (name, _))| (name, self.outcomes >> at & 1 == 1))
    }

    /// Adds the declared limits that the run on this thread has hit.
    pub(crate) fn with_reached_bounds(mut self) -> Self {
        self.bounds.extend(engine::limits::bound::lowered::reached_limit_names());
        self
    }

    /// The names of the size and work limits in `table` that no run has hit.
    pub(crate) fn unreached_bounds(&self, table: &[BoundDeclaration]) -> Vec<&'static str> {
        table.iter().map(|bound| bound.name).filter(|name| !self.bounds.contains(name)).collect()
    }

    /// The clock accuracy of the runs.
    #[must_use]
    pub fn clocks(&self) -> &Clocks {
        &self.clocks
    }

    /// Adds clock samples.
    #[must_use]
    pub fn with_clocks(mut self, clocks: &Clocks) -> Self {
        self.clocks.merge(clocks);
        self
    }

    /// Adds the coverage of other runs.
    pub fn merge(&mut self, other: &Self) {
        self.clocks.merge(&other.clocks);
        self.outcomes |= other.outcomes;
        self.bounds.extend(&other.bounds);
        self.strains |= other.strains;
        self.pairs.merge(&other.pairs);
        self.words.resize(self.words.len().max(other.words.len()), 0);
        for (word, others) in self.words.iter_mut().zip(&other.words) {
            *word |= others;
        }
    }

    /// The number of states reached.
    #[must_use]
    pub fn len(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether no state was reached.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of protocol states that may be reachable: all but those known to be impossible.
    #[must_use]
    pub fn possible() -> usize {
        State::all().filter(|state| state.is_impossible().is_none()).count()
    }

    /// A text report with one line for each protocol state: reached, missed, or impossible and why. Lines for operation
    /// outcomes, limits and the probes that were hit follow.
    #[must_use]
    pub fn report(&self) -> String {
        let mut report = format!("{} of {} states reached\n", self.len(), Self::possible());
        for state in State::all() {
            let line = match (self.has(state), state.is_impossible()) {
                (true, None) => format!("reached    {state}\n"),
                (false, None) => format!("missed     {state}\n"),
                (true, Some(reason)) => format!("REACHED    {state} though {reason}\n"),
                (false, Some(reason)) => format!("impossible {state} {reason}\n"),
            };
            report.push_str(&line);
        }
        for (name, is_seen) in
            self.outcomes().chain(self.topic_outcomes()).chain(self.slow_events())
        {
            report.push_str(&format!("{:<10} {name}\n", if is_seen { "seen" } else { "unseen" }));
        }
        for name in bounds::all().map(|bound| bound.name) {
            let word = if self.bounds.contains(name) { "hit" } else { "not hit" };
            report.push_str(&format!("{word:<10} {name}\n"));
        }
        for name in self.bounds.iter().filter(|name| bounds::all().all(|it| it.name != **name)) {
            report.push_str(&format!("{:<10} {name}\n", "probe"));
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_has_a_place_of_its_own() {
        for (ordinal, state) in State::all().enumerate() {
            assert_eq!(state.ordinal(), ordinal, "{state}");
        }
        for (at, said) in RaftMessageKind::ALL.into_iter().enumerate() {
            assert_eq!(said as usize, at, "{said:?}");
        }
    }

    #[test]
    fn a_merge_adds_what_was_lacking() {
        let (mut one, mut other) = (Coverage::default(), Coverage::default());
        let states: Vec<State> = State::all().take(3).collect();
        one.add(states[0]);
        one.add(states[1]);
        other.add(states[1]);
        other.add(states[2]);
        one.merge(&other);
        assert_eq!(one.len(), 3);
        assert!(!other.has(states[0]) && one.has(states[2]));
    }
}
