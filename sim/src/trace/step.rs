//! What happens in a run, as values: one [`Step`] for each thing that somebody may want to see.
//!
//! Owns the texts and the symbols that all readers share: the trace that is read line by line, the compact log and the
//! report are made of these. Never influences a run. Next: `lockstep::queues::tracing` for who makes them, `report` for
//! who reads them.

use crate::line_parser::Seconds;
use core::fmt;
use engine::replica::Replica;
use engine::state_machine::StateMachine;
use serde::{Serialize, Serializer};

/// Smallest change in a wall clock's offset that is traced, in milliseconds.
const CLOCK_MOVED_MS_MIN: u64 = 5;

/// The subject of a step.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Party {
    /// The simulator, which injects and repairs faults.
    World,
    /// A node, from 1.
    Node(u64),
    /// A client, from 0.
    Client(u64),
    /// The operator.
    Operator,
    /// A user's program, by name.
    Program(String),
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::World => f.pad("--"),
            Self::Node(node) => f.pad(&format!("n{node}")),
            Self::Client(client) => f.pad(&format!("c{client}")),
            Self::Operator => f.pad("op"),
            Self::Program(name) => f.pad(name),
        }
    }
}

impl Serialize for Party {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A major event in the life of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Sign {
    /// Its process starts.
    Starts,
    /// Its process is gone.
    Crashes,
    /// It stops by itself, or cannot start.
    Refuses,
    /// Its process is paused.
    Pauses,
    /// Its process resumes.
    Resumes,
    /// It starts a pre-vote.
    Sounds,
    /// It asks for votes in a new term.
    Campaigns,
    /// It votes for another.
    Votes,
    /// It is elected.
    Leads,
    /// It is no longer the leader.
    StepsDown,
    /// It has found the leader of a term.
    Follows,
    /// It has heard of a later term, and knows no leader.
    Waits,
    /// It has committed more.
    Commits,
    /// It cuts entries off its log that another leader replaces.
    Truncates,
    /// It installs a snapshot in place of its log.
    Installs,
    /// It adopts a new membership.
    Members,
    /// It was removed from the cluster.
    Leaves,
    /// It finds or repairs damage.
    Damage,
    /// Space runs out, or is available again.
    Space,
}

impl Sign {
    /// All signs, in the order of the legend.
    pub const ALL: [Self; 19] = [
        Self::Starts,
        Self::Crashes,
        Self::Refuses,
        Self::Pauses,
        Self::Resumes,
        Self::Sounds,
        Self::Campaigns,
        Self::Votes,
        Self::Leads,
        Self::StepsDown,
        Self::Follows,
        Self::Waits,
        Self::Commits,
        Self::Truncates,
        Self::Installs,
        Self::Members,
        Self::Leaves,
        Self::Damage,
        Self::Space,
    ];

    /// The character that stands for it, and what it means.
    #[must_use]
    pub const fn meaning(self) -> (char, &'static str) {
        match self {
            Self::Starts => ('^', "starts"),
            Self::Crashes => ('x', "crashes"),
            Self::Refuses => ('!', "stops by itself, or cannot start"),
            Self::Pauses => ('z', "pauses"),
            Self::Resumes => ('w', "wakes"),
            Self::Sounds => ('p', "asks who would vote for it"),
            Self::Campaigns => ('C', "asks for votes"),
            Self::Votes => ('v', "votes"),
            Self::Leads => ('L', "is elected"),
            Self::StepsDown => ('s', "steps down"),
            Self::Follows => ('f', "follows a leader"),
            Self::Waits => ('t', "knows of a later term"),
            Self::Commits => ('c', "commits"),
            Self::Truncates => ('~', "cuts off entries"),
            Self::Installs => ('i', "installs a snapshot"),
            Self::Members => ('m', "changes membership"),
            Self::Leaves => ('r', "is removed"),
            Self::Damage => ('d', "lacks or repairs something"),
            Self::Space => ('#', "space runs out, or is back"),
        }
    }
}

/// A node's Raft role, or why it has none.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Its process is not running.
    #[default]
    Down,
    /// Its process is paused.
    Paused,
    /// It follows.
    Follower,
    /// It asks who would vote for it.
    PreCandidate,
    /// It asks for votes.
    Candidate,
    /// It leads, or believes so.
    Leader,
}

impl Role {
    /// The role's letter in a trace line.
    #[must_use]
    pub const fn letter(self) -> char {
        match self {
            Self::Down => '-',
            Self::Paused => 'Z',
            Self::Follower => 'F',
            Self::PreCandidate => 'P',
            Self::Candidate => 'C',
            Self::Leader => 'L',
        }
    }
}

/// The state of a node at an instant.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize)]
pub struct NodeState {
    /// Its Raft role, or whether it is down or paused.
    pub role: Role,
    /// How often its process was started.
    pub life: u64,
    /// Its current Raft term.
    pub term: u64,
    /// The leader of this term, 0 if it knows none.
    pub leader: u64,
    /// Whom it voted for in this term, 0 if nobody.
    pub vote: u64,
    /// The base index and the last index of its log.
    pub log: (u64, u64),
    /// The term of its last entry.
    pub log_term: u64,
    /// The last entry that is durable on its disk.
    pub durable: u64,
    /// Its commit index.
    pub commit: u64,
    /// Its applied index.
    pub applied: u64,
    /// The nodes that it does not hear because links are cut: a bit each, the lowest for node 1.
    pub deaf_to: u64,
    /// How far its wall clock is ahead of true time, milliseconds.
    pub clock_ms: i64,
}

impl NodeState {
    /// A copy with the terms, vote, leader and indices of a running replica.
    #[must_use]
    pub fn with_numbers_of<S: StateMachine>(self, replica: &Replica<S>) -> Self {
        let raft = replica.raft();
        Self {
            term: raft.term().0,
            leader: raft.leader().map_or(0, |leader| leader.0),
            vote: raft.voted_for().map_or(0, |vote| vote.0),
            log: (raft.base().index.0, raft.last_index().0),
            log_term: raft.term_at(raft.last_index()).map_or(0, |term| term.0),
            durable: raft.durable_index().0,
            commit: raft.commit_index().0,
            applied: replica.applied_index().0,
            ..self
        }
    }

    /// Whether the change is worth tracing. Clock drift alone counts only once it has added up.
    #[must_use]
    pub fn differs_from(&self, before: &Self) -> bool {
        let has_clock_moved = self.clock_ms.abs_diff(before.clock_ms) >= CLOCK_MOVED_MS_MIN;
        has_clock_moved || Self { clock_ms: before.clock_ms, ..*self } != *before
    }
}

/// What a message is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Topic {
    /// Votes and leadership transfers.
    Election,
    /// Entries, heartbeats, and the answers to them.
    Log,
    /// A snapshot.
    Snapshot,
    /// A read round.
    Read,
    /// Requests of clients and the operator, and their responses.
    Client,
}

/// What happens.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum What {
    /// Free text.
    Words(String),
    /// A fault, or its end.
    Fault(String),
    /// A major event of a node.
    Turn(Sign, String),
    /// A node applies an entry.
    Applies(u64),
    /// A node's state has changed.
    State(NodeState),
    /// A message is sent, and arrives at these times; lost if there are none.
    Sends {
        /// The receiver of the message.
        to: Party,
        /// What it is about.
        topic: Topic,
        /// The message in words.
        what: String,
        /// When it arrives, microseconds: once for each copy.
        arrives_us: Vec<u64>,
    },
    /// A message arrives.
    Hears {
        /// The sender of the message.
        from: Party,
        /// What it is about.
        topic: Topic,
        /// The message in words.
        what: String,
    },
    /// An operation begins.
    Asks {
        /// Its ordinal in the history.
        operation: usize,
        /// The request in words.
        what: String,
    },
    /// An operation ends.
    IsTold {
        /// Its ordinal in the history.
        operation: usize,
        /// The result in words.
        what: String,
    },
}

/// One thing that happened.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Step {
    /// Simulated time, microseconds.
    pub at_us: u64,
    /// Who did it, or to whom it was done.
    pub who: Party,
    /// The letter of the node's role at that moment; otherwise a space.
    pub role: char,
    /// The event itself.
    pub what: What,
}

impl Step {
    /// The step's text. `None` for a state change, and for the sending of a message that will arrive.
    #[must_use]
    pub fn words(&self) -> Option<String> {
        Some(match &self.what {
            What::Words(words) | What::Fault(words) | What::Turn(_, words) => words.clone(),
            What::Applies(index) => format!("applies {index}"),
            What::State(_) => return None,
            What::Sends { to, what, arrives_us, .. } => {
                if !arrives_us.is_empty() {
                    return None;
                }
                format!("to {to}, lost: {what}")
            }
            What::Hears { from, what, .. } => format!("hears {from}: {what}"),
            What::Asks { operation, what } => format!("asks #{operation}: {what}"),
            What::IsTold { operation, what } => format!("is told #{operation}: {what}"),
        })
    }
}

/// A time of a run, in seconds with all its microseconds.
#[must_use]
pub fn seconds(at_us: u64) -> String {
    Seconds(at_us).to_string()
}

impl fmt::Display for Step {
    /// One line: the time, who (`n1`, `c2`), a letter for its role, and what happened.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at_us, who, role, .. } = self;
        let words = self.words().unwrap_or_default();
        write!(f, "{:>11} {who:<4}{role} {words}", seconds(*at_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_sign_is_one_character_and_no_other_signs() {
        let signs: BTreeSet<char> = Sign::ALL.iter().map(|sign| sign.meaning().0).collect();
        assert_eq!(signs.len(), Sign::ALL.len());
    }

    #[test]
    fn a_message_has_words_when_it_arrives_or_is_lost() {
        let sends = |arrives_us| {
            let (to, topic, what) = (Party::Node(2), Topic::Election, "a vote".to_owned());
            let what = What::Sends { to, topic, what, arrives_us };
            Step { at_us: 1_000_007, who: Party::Node(1), role: 'F', what }
        };
        assert_eq!(sends(vec![2_000_000]).words(), None);
        assert_eq!(sends(Vec::new()).to_string(), "   1.000007 n1  F to n2, lost: a vote");
    }
}
