//! The structured events of a trace: one [`Step`] for each event that can be displayed.
//!
//! Owns the texts and symbols that the line-by-line trace, the compact log and the HTML report share. Never influences
//! a run. Next: `lockstep::queues::tracing` for the producer, `report` for the consumers.

use crate::support::line_parser::Seconds;
use core::fmt;
use engine::replica::Replica;
use engine::state_machine::StateMachine;
use serde::{Serialize, Serializer};

/// Smallest change in a wall clock's offset that is traced, in milliseconds.
const TRACED_CLOCK_CHANGE_MS_MIN: u64 = 5;

/// The actor in a trace step: a node, a client, the operator, a user's program or the simulator.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Party {
    /// The simulator, which injects and repairs faults.
    World,
    /// A node, numbered from 1.
    Node(u64),
    /// A client, numbered from 0.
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

/// The kind of a major event at a node. Each has a symbol in reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeEventKind {
    /// The node's process starts.
    Starts,
    /// The node's process crashes or is killed.
    Crashes,
    /// The node stops on a fatal error, or cannot start.
    Refuses,
    /// The node's process is paused.
    Pauses,
    /// The node's process resumes.
    Resumes,
    /// The node starts a pre-vote.
    Sounds,
    /// The node becomes a candidate in a new term.
    Campaigns,
    /// The node votes for another node.
    Votes,
    /// The node is elected leader.
    Leads,
    /// The node steps down as leader.
    StepsDown,
    /// The node learns who leads the current term.
    Follows,
    /// The node learns of a later term, but not of its leader.
    Waits,
    /// The node's commit index advances.
    Commits,
    /// The node truncates entries that conflict with the leader's log.
    Truncates,
    /// The node installs a snapshot in place of its log.
    Installs,
    /// The node adopts a new membership.
    Members,
    /// The node was removed from the cluster.
    Leaves,
    /// The node finds or repairs damage on its disk.
    Damage,
    /// The node runs out of space, or has space again.
    Space,
}

impl NodeEventKind {
    /// All kinds of major event, in the order of the report's legend.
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

    /// The event's symbol in reports, and its description in the legend.
    #[must_use]
    pub const fn meaning(self) -> (char, &'static str) {
        match self {
            Self::Starts => ('^', "starts"),
            Self::Crashes => ('x', "crashes"),
            Self::Refuses => ('!', "stops with an error, or cannot start"),
            Self::Pauses => ('z', "pauses"),
            Self::Resumes => ('w', "resumes"),
            Self::Sounds => ('p', "starts a pre-vote"),
            Self::Campaigns => ('C', "becomes candidate"),
            Self::Votes => ('v', "votes"),
            Self::Leads => ('L', "becomes leader"),
            Self::StepsDown => ('s', "steps down"),
            Self::Follows => ('f', "follows a leader"),
            Self::Waits => ('t', "learns of a later term"),
            Self::Commits => ('c', "commits"),
            Self::Truncates => ('~', "truncates its log"),
            Self::Installs => ('i', "installs a snapshot"),
            Self::Members => ('m', "changes membership"),
            Self::Leaves => ('r', "is removed"),
            Self::Damage => ('d', "finds or repairs corruption"),
            Self::Space => ('#', "disk is full, or has space again"),
        }
    }
}

/// A node's Raft role, or that it is down or paused.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// The node's process is not running.
    #[default]
    Down,
    /// The node's process is paused.
    Paused,
    /// The node is a follower.
    Follower,
    /// The node is running a pre-vote.
    PreCandidate,
    /// The node is a candidate in an election.
    Candidate,
    /// The node considers itself the leader.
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
    /// The node that it voted for in this term, 0 if none.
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
    /// A bitmask of the nodes whose links to this node are cut; the lowest bit is node 1.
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

    /// Whether the change is worth tracing. A change of only the clock's offset counts once it reaches
    /// `TRACED_CLOCK_CHANGE_MS_MIN`.
    #[must_use]
    pub fn differs_from(&self, before: &Self) -> bool {
        let has_clock_moved = self.clock_ms.abs_diff(before.clock_ms) >= TRACED_CLOCK_CHANGE_MS_MIN;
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
    /// Read-index requests and their responses.
    Read,
    /// Requests of clients and the operator, and their responses.
    Client,
}

/// The kind and details of a trace event.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TraceEventKind {
    /// Free text.
    Words(String),
    /// A fault, or its end.
    Fault(String),
    /// A major event of a node.
    Turn(NodeEventKind, String),
    /// A node applies an entry.
    Applies(u64),
    /// A node's state has changed.
    State(NodeState),
    /// A network message is sent. It is lost if `arrives_us` is empty.
    Sends {
        /// The receiver of the message.
        to: Party,
        /// The message's category.
        topic: Topic,
        /// A short description of the message.
        what: String,
        /// The arrival time of each copy of the message, in microseconds.
        arrives_us: Vec<u64>,
    },
    /// A message arrives.
    Hears {
        /// The sender of the message.
        from: Party,
        /// The message's category.
        topic: Topic,
        /// A short description of the message.
        what: String,
    },
    /// An operation begins.
    Asks {
        /// The operation's index in the history.
        operation: usize,
        /// The request in words.
        what: String,
    },
    /// An operation ends.
    IsTold {
        /// The operation's index in the history.
        operation: usize,
        /// The result in words.
        what: String,
    },
}

/// One event of a trace, with its time and actor.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Step {
    /// Simulated time, microseconds.
    pub at_us: u64,
    /// The node, client or other actor that caused the event or was affected by it.
    pub who: Party,
    /// The letter of the node's role at that moment; otherwise a space.
    pub role: char,
    /// The event itself.
    pub what: TraceEventKind,
}

impl Step {
    /// The step's text. `None` for a state change, and for the sending of a message that will arrive.
    #[must_use]
    pub fn words(&self) -> Option<String> {
        Some(match &self.what {
            TraceEventKind::Words(words)
            | TraceEventKind::Fault(words)
            | TraceEventKind::Turn(_, words) => words.clone(),
            TraceEventKind::Applies(index) => format!("applies entry {index}"),
            TraceEventKind::State(_) => return None,
            TraceEventKind::Sends { to, what, arrives_us, .. } => {
                if !arrives_us.is_empty() {
                    return None;
                }
                format!("message to {to} is lost: {what}")
            }
            TraceEventKind::Hears { from, what, .. } if self.role == Role::Down.letter() => {
                format!("is down, and misses from {from}: {what}")
            }
            TraceEventKind::Hears { from, what, .. } => format!("receives from {from}: {what}"),
            TraceEventKind::Asks { operation, what } => format!("request #{operation}: {what}"),
            TraceEventKind::IsTold { operation, what } => format!("response #{operation}: {what}"),
        })
    }
}

/// Formats a time in microseconds as seconds with six decimals.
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
        let signs: BTreeSet<char> =
            NodeEventKind::ALL.iter().map(|sign| sign.meaning().0).collect();
        assert_eq!(signs.len(), NodeEventKind::ALL.len());
    }

    #[test]
    fn a_node_that_is_down_receives_nothing() {
        let (from, topic, what) = (Party::Node(2), Topic::Election, "a vote".to_owned());
        let what = TraceEventKind::Hears { from, topic, what };
        let step = Step { at_us: 0, who: Party::Node(1), role: '-', what };
        assert_eq!(step.words().as_deref(), Some("is down, and misses from n2: a vote"));
    }

    #[test]
    fn a_message_has_words_when_it_arrives_or_is_lost() {
        let sends = |arrives_us| {
            let (to, topic, what) = (Party::Node(2), Topic::Election, "a vote".to_owned());
            let what = TraceEventKind::Sends { to, topic, what, arrives_us };
            Step { at_us: 1_000_007, who: Party::Node(1), role: 'F', what }
        };
        assert_eq!(sends(vec![2_000_000]).words(), None);
        assert_eq!(
            sends(Vec::new()).to_string(),
            "   1.000007 n1  F message to n2 is lost: a vote"
        );
    }
}
