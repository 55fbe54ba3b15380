//! The requests and results of clients, with times: the input that the oracles check.
//!
//! Every runner (lockstep, madsim, real processes) records a history. An [`Operation`] is one command or one read as
//! its client sees it, retries included; an [`Answer`] is one reply to one block (a batch of commands), and is recorded
//! only by runners that see individual requests. Never checks anything. Next: `oracle` for the rules that check a
//! history.

pub(crate) mod request;

pub use request::{PlannedRequest, Request};

use bytes::Bytes;
use engine::agreement::Agreement;
use engine::api::CommandError;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, MessageId, NodeId, Sequence, SessionId, Term};
use engine::raft::Membership;
use engine::record::EntryKind;
use engine::timekeeping::TimeChange;
use queues::{Command, Reply, Sent};

/// What a client asked for.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    /// A write to the queues, made in a session.
    Command(Request),
    /// A linearizable read.
    Query(Request),
    /// A read of one node's local state, which may be arbitrarily stale.
    StaleQuery(Request),
}

impl Action {
    pub(crate) fn of(request: Request, is_stale: bool) -> Self {
        match (request.is_read(), is_stale) {
            (false, _) => Self::Command(request),
            (true, false) => Self::Query(request),
            (true, true) => Self::StaleQuery(request),
        }
    }

    pub(crate) const fn request(&self) -> &Request {
        let (Self::Command(request) | Self::Query(request) | Self::StaleQuery(request)) = self;
        request
    }

    /// The command, if this is a write in the compact encoding.
    #[must_use]
    pub const fn compact(&self) -> Option<&Command> {
        let Request::Command(command) = self.request() else { return None };
        Some(command)
    }
}

/// How an operation ended, as far as its client knows.
#[derive(Clone, PartialEq, Debug)]
pub enum Outcome {
    /// The request was never answered, or leadership or the session was lost. It may have taken effect, or may still
    /// take effect later.
    Unknown,
    /// The client received a reply.
    Replied {
        /// For a command, the log entry that contained it; for a read, the last entry applied to the state that was
        /// read.
        index: LogIndex,
        /// The state machine's reply.
        reply: Reply,
        /// The ids of the returned messages, in the reply's order.
        messages: Vec<MessageId>,
    },
    /// Permanently refused; this attempt had no effect.
    Failed {
        /// The log entry that contained the refused command.
        index: LogIndex,
        /// The reason for the refusal.
        error: CommandError,
    },
}

/// One command or read from the client's point of view, including all its retries.
#[derive(Clone, PartialEq, Debug)]
pub struct Operation {
    /// The client's number, from 0.
    pub client: u64,
    /// A command's session and sequence, the same for every attempt; `None` for a read.
    pub command: Option<(SessionId, Sequence)>,
    /// What was asked for.
    pub action: Action,
    /// Simulated time of the first try, microseconds.
    pub invoked_us: u64,
    /// Simulated time of the answer, `u64::MAX` if there is none.
    pub returned_us: u64,
    /// How the operation ended.
    pub outcome: Outcome,
}

/// An index into [`History::operations`].
pub type OperationId = usize;

/// A node's reply to one block, the batch of commands that a client sends in one request.
#[derive(Clone, PartialEq, Debug)]
pub struct Answer {
    /// When the reply arrived, in microseconds.
    pub at_us: u64,
    /// The log entry that contained the block of commands.
    pub index: LogIndex,
    /// The encoded block of commands, exactly as the client sent it.
    pub block: Bytes,
    /// One result for each command of the block.
    pub results: Vec<Result<Reply, CommandError>>,
}

/// A session that a client opened, recorded when the client received the confirmation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenedSession {
    /// The client's number.
    pub client: u64,
    /// When the confirmation arrived, microseconds.
    pub at_us: u64,
    /// The id that the cluster assigned.
    pub session: SessionId,
}

/// A stale read that was answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StaleRead {
    /// The read's operation in the history.
    pub operation: OperationId,
    /// The node that answered, and the incarnation of its process.
    pub by: (NodeId, u64),
    /// The log time that the node reported with its answer.
    pub log_time: Hlc,
}

/// The answer to an operator's membership change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangeAnswer {
    /// When the change was first requested, microseconds.
    pub asked_us: u64,
    /// When the answer arrived, microseconds.
    pub at_us: u64,
    /// The log entry that established the new membership.
    pub index: LogIndex,
    /// The membership after the change.
    pub membership: Membership,
}

/// All requests and results of the clients of a run.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct History {
    /// Commands and reads in the order of their invocation.
    pub operations: Vec<Operation>,
    /// Replies to blocks of commands, in order of arrival; empty if the runner does not see individual requests.
    pub answers: Vec<Answer>,
    /// Sessions in the order in which their clients learned of them.
    pub sessions: Vec<OpenedSession>,
    /// Stale reads in the order of their answers.
    pub stale_reads: Vec<StaleRead>,
    /// Membership changes in the order of their answers.
    pub changes: Vec<ChangeAnswer>,
}

impl History {
    /// Records that a client has invoked an operation, and returns the operation's id.
    pub fn invoke(
        &mut self,
        client: u64,
        at_us: u64,
        command: Option<(SessionId, Sequence)>,
        action: Action,
    ) -> OperationId {
        assert!(
            self.operations.last().is_none_or(|last| last.invoked_us <= at_us),
            "operations are noted in the order of time"
        );
        self.operations.push(Operation {
            client,
            command,
            action,
            invoked_us: at_us,
            returned_us: u64::MAX,
            outcome: Outcome::Unknown,
        });
        self.operations.len() - 1
    }

    /// The command of an operation.
    ///
    /// # Panics
    /// If the operation is a read.
    #[must_use]
    pub fn command(&self, operation: OperationId) -> &Request {
        match &self.operations[operation].action {
            Action::Command(command) => command,
            read @ (Action::Query(_) | Action::StaleQuery(_)) => unreachable!("{read:?}"),
        }
    }

    /// Records an operation's outcome and return time, unless it already has an outcome.
    pub fn conclude(&mut self, operation: OperationId, at_us: u64, outcome: Outcome) {
        let operation = &mut self.operations[operation];
        if operation.returned_us == u64::MAX {
            assert!(at_us >= operation.invoked_us, "no answer before its question");
            operation.returned_us = at_us;
            operation.outcome = outcome;
        }
    }
}

impl Operation {
    /// The log index and the reply, if the operation was answered.
    #[must_use]
    pub fn reply(&self) -> Option<(LogIndex, &Reply)> {
        match &self.outcome {
            Outcome::Replied { index, reply, .. } => Some((*index, reply)),
            Outcome::Unknown | Outcome::Failed { .. } => None,
        }
    }

    /// The result for each message of an answered send; otherwise empty.
    #[must_use]
    pub fn sent(&self) -> &[Sent] {
        match self.reply() {
            Some((_, Reply::SentOne(sent))) => core::slice::from_ref(sent),
            Some((_, Reply::SentMany(sent))) => sent,
            Some(_) | None => &[],
        }
    }

    /// The log index that came with the reply or the refusal; `None` if the outcome is unknown.
    #[must_use]
    pub fn revealed_index(&self) -> Option<LogIndex> {
        match &self.outcome {
            Outcome::Unknown => None,
            Outcome::Replied { index, .. } | Outcome::Failed { index, .. } => Some(*index),
        }
    }
}

/// A committed log entry, as recorded when it was first applied.
#[derive(Clone, PartialEq, Debug)]
pub struct CommittedEntry {
    /// Its index in the log.
    pub index: LogIndex,
    /// The term in which it was appended.
    pub term: Term,
    /// The timestamp that the leader assigned to the entry.
    pub stamp: Hlc,
    /// How to interpret the payload.
    pub kind: EntryKind,
    /// The record's bytes after its header.
    pub payload: Bytes,
}

impl CommittedEntry {
    /// The cluster-wide feature level and settings, if this entry sets them.
    ///
    /// # Panics
    /// If the agreement does not decode, in which case no node could have applied it.
    #[must_use]
    pub fn agreement(&self) -> Option<Agreement> {
        Agreement::read(self.kind, &self.payload).expect("a node has applied it")
    }

    /// The change of log time that this entry makes, if any.
    pub(crate) fn time_change(&self) -> Option<TimeChange> {
        TimeChange::read(self.kind, &self.payload).expect("a node has applied it")
    }
}

/// The committed entries of a run from index 1 on without gaps. A runner that can read its nodes' logs passes this to
/// the oracles with the history, so that replies can be checked exactly.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct CommittedLog {
    entries: Vec<CommittedEntry>,
}

impl CommittedLog {
    /// Adds the next entry.
    ///
    /// # Panics
    /// If the entry's index does not directly follow the last one.
    pub fn push(&mut self, entry: CommittedEntry) {
        assert_eq!(entry.index.0, self.entries.len() as u64 + 1, "entries come without gaps");
        self.entries.push(entry);
    }

    /// The last entry's index, 0 if there is none.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.entries.len() as u64)
    }

    /// The entry at `index`, if it is committed.
    #[must_use]
    pub fn entry(&self, index: LogIndex) -> Option<&CommittedEntry> {
        self.entries.get(usize::try_from(index.0.checked_sub(1)?).ok()?)
    }

    /// All entries, in order.
    #[must_use]
    pub fn entries(&self) -> &[CommittedEntry] {
        &self.entries
    }
}
