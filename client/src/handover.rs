//! Calls that a `Client` passes to its background task, the driver: the request, its deadline, and the channel for its
//! answer.

use crate::error::{CallError, Rejected, Unknown};
use crate::freshness::{Read, ReadFrom};
use crate::members::Changed;
use crate::wait::Wait;
use crate::withdrawal::Withdrawal;
use bytes::Bytes;
use engine::api::{AskError, BackupAnswer, BackupRequest};
use engine::ids::NodeId;
use engine::raft::ChangeRequest;
use engine::time::Micros;
use engine::wire::client::{Call, NodeStatus};
use engine::wire::operator::{AdminRequest, AdminResponse};
use queues::sequence_id::SequenceId;
use queues::wire::Answer;
use queues::{Action, Command, Message, Operation, Put, Reply, Transaction};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A state machine's reply, with the message bodies that it refers to.
pub(crate) type ReplyWithBodies = (Reply, Vec<Bytes>);

/// A waiting caller: its answer channel and deadline.
#[derive(Debug)]
pub(crate) struct WaitingCaller<R = ReplyWithBodies> {
    done: oneshot::Sender<Result<R, CallError>>,
    pub(crate) deadline: Instant,
    timeout: Duration,
    pub(crate) withdrawal: Option<Withdrawal>,
    /// Whether the call is a receive. A receive that is cancelled after its command was sent still gets its response.
    pub(crate) is_receiver: bool,
}

impl<R> WaitingCaller<R> {
    /// Creates a caller that times out after `timeout`, and the receiving end of its answer channel.
    pub(crate) fn new(
        timeout: Duration,
        withdrawal: Option<Withdrawal>,
    ) -> (Self, oneshot::Receiver<Result<R, CallError>>) {
        let (done, answer) = oneshot::channel();
        let deadline = Instant::now() + timeout;
        (Self { done, deadline, timeout, withdrawal, is_receiver: false }, answer)
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.withdrawal.as_ref().is_some_and(Withdrawal::is_withdrawn)
    }

    /// How long the caller has waited, capped at its timeout.
    fn elapsed_capped_at_timeout(&self) -> Duration {
        self.timeout.saturating_sub(self.deadline.saturating_duration_since(Instant::now()))
    }

    /// Sends the answer, which is discarded if the caller no longer waits.
    pub(crate) fn end(self, answer: Result<R, CallError>) {
        let _caller_gone = self.done.send(answer);
    }

    /// Sends a reply, or returns it if the caller no longer waits.
    pub(crate) fn hand_over(self, reply: R) -> Result<(), R> {
        self.done.send(Ok(reply)).map_err(|sent| sent.expect("it is the reply"))
    }

    /// Rejects a timed-out call that had no effect: it never reached a leader, or it is read-only.
    pub(crate) fn reject_as_timed_out(self, trouble: &str) {
        let timeout = self.elapsed_capped_at_timeout();
        self.end(Err(Rejected::Deadline { timeout, trouble: trouble.to_owned() }.into()));
    }

    pub(crate) fn started_at(&self) -> Instant {
        self.deadline - self.timeout
    }

    /// Rejects a call that had no effect, because the cluster denies this client access.
    pub(crate) fn fail_as_denied(self, why: &str) {
        self.end(Err(Rejected::Denied { reason: why.to_owned() }.into()));
    }

    /// Reports an unknown outcome: access was revoked, but a leader may already have applied the call.
    pub(crate) fn fail_as_revoked(self, now: Instant, why: &str) {
        let timeout = now - self.started_at();
        self.end(Err(Unknown::Deadline { timeout, trouble: why.to_owned() }.into()));
    }

    /// Reports an unknown outcome: the call timed out, but a leader may have applied it.
    pub(crate) fn fail_with_unknown_outcome(self, trouble: &str) {
        let timeout = self.elapsed_capped_at_timeout();
        self.end(Err(Unknown::Deadline { timeout, trouble: trouble.to_owned() }.into()));
    }
}

/// A command and its caller, waiting to be batched into a block.
#[derive(Debug)]
pub(crate) struct CommandCall {
    pub(crate) payload: Payload,
    /// Upper bound on the encoded size.
    pub(crate) bytes_max: usize,
    /// The maximum number of items in the command's reply. An item is one element of a result list, and counts towards
    /// the size limit of the response frame's header; see `BLOCK_ITEMS_MAX`.
    pub(crate) reply_items: usize,
    pub(crate) caller: WaitingCaller,
}

/// An upper bound on the size of a command's reply, in items (list elements). An item takes less than 40 bytes, not
/// counting a message body.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReplySize {
    Items(usize),
    /// The maximum number of messages that a receive delivers; each comes with a body.
    Deliveries(usize),
}

/// A command's payload, before or after encoding.
#[derive(Debug)]
pub(crate) enum Payload {
    Fresh(Command),
    /// A send whose message ids the client generated and never reuses, so the cluster need not remember them for
    /// deduplication; see `transient`.
    Transient(Vec<Message>),
    /// A plain send to one queue, with [generated](IdOrigin::Generated) ids. Its reply has no ids, so if the driver
    /// replaces them, it sets `first_id`.
    Generated {
        messages: Vec<Message>,
        first_id: Arc<OnceLock<SequenceId>>,
    },
    /// A send with options, whose messages have no `sent_at` timestamp yet.
    Unstamped(Box<Operation>, IdOrigin),
    /// A transaction, whose messages have no `sent_at` timestamp yet. Its caller may have to repeat it.
    Transaction(Arc<Transaction>, IdOrigin),
    /// An already encoded command: any other operation, or a command taken over from an expired session.
    Encoded(Bytes),
    /// An encoded receive that waits at the leader, outside the client's main session.
    Waiting(Bytes, Arc<Wait>),
}

/// Where the ids of a command's messages come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum IdOrigin {
    /// The client has generated all, and the caller learns them only from the result. So the driver may replace them.
    Generated,
    /// The caller has chosen at least one.
    Chosen,
}

impl Payload {
    /// A send without options. The cluster forgets transient ids as soon as their messages leave their queues.
    pub(crate) fn of_send(messages: Vec<Message>, are_ids_transient: bool) -> Self {
        if are_ids_transient {
            Self::Transient(messages)
        } else {
            Self::Fresh(Command::Send { messages })
        }
    }

    /// The queue or topic of each message whose id the driver may replace.
    pub(crate) fn generated_id_destinations(&self) -> impl Iterator<Item = &str> {
        let message = move |at| match self {
            Self::Generated { messages, .. } => messages.get(at),
            Self::Unstamped(operation, IdOrigin::Generated) => match &operation.action {
                Action::Send(messages) => messages.get(at).map(|it: &(Message, _)| &it.0),
                _ => None,
            },
            Self::Transaction(steps, IdOrigin::Generated) => {
                steps.put.get(at).map(|it: &Put| &it.message)
            }
            _ => None,
        };
        (0_usize..).map_while(message).map(|it: &Message| it.to.as_str())
    }
}

/// An idempotent request, which needs no session or sequence number.
#[derive(Debug)]
pub(crate) enum IdempotentRequest {
    /// A read-only query, answered by a node that `from` selects.
    Query { query: Bytes, from: ReadFrom, caller: WaitingCaller<Read<ReplyWithBodies>> },
    /// A query, or a block that has its sequence numbers, for a custom state machine. The caller decodes the answer.
    Raw { call: Call, tail: Bytes, unanswered: u32, caller: WaitingCaller<RawAnswer> },
    /// Answered by `node` once it has applied all that was committed before.
    Barrier { node: NodeId, caller: WaitingCaller<()> },
    /// A long poll, answered by the leader: true once a message is available, false at `until`.
    Watch { query: Bytes, until: Instant, caller: WaitingCaller<bool> },
    /// A status request, answered from local state by `node`, or by the leader if `None`.
    Status { node: Option<NodeId>, caller: WaitingCaller<NodeStatus> },
    /// One request of a backup download, answered by `node`.
    Backup {
        node: NodeId,
        request: BackupRequest,
        caller: WaitingCaller<(BackupAnswer, Vec<Bytes>)>,
    },
    /// A membership change, answered by the leader once it is committed.
    Change { change: ChangeRequest, unanswered: u32, caller: WaitingCaller<Changed> },
    /// An admin request that needs a cluster feature level above 1. Goes to `node`, or to the leader if `None`.
    Operate {
        question: Box<AdminRequest>,
        node: Option<NodeId>,
        unanswered: u32,
        caller: WaitingCaller<AdminOutcome>,
    },
    /// A leadership transfer. Completes when the leader answers, or when leadership is seen to have moved away from the
    /// node `asked`.
    Transfer {
        to: Option<NodeId>,
        asked: Option<NodeId>,
        unanswered: u32,
        caller: WaitingCaller<NodeId>,
    },
}

#[derive(Debug)]
pub(crate) struct RawAnswer {
    pub(crate) answer: Answer,
    pub(crate) tail: Vec<Bytes>,
    /// Whether an earlier attempt may have taken effect.
    pub(crate) was_repeated: bool,
}

/// Evaluates `$then` with the `caller` field of any request variant. A macro, because the field's type differs between
/// variants.
macro_rules! with_caller {
    ($ask:expr, |$caller:ident| $then:expr) => {
        match $ask {
            IdempotentRequest::Query { caller: $caller, .. } => $then,
            IdempotentRequest::Raw { caller: $caller, .. } => $then,
            IdempotentRequest::Barrier { caller: $caller, .. } => $then,
            IdempotentRequest::Watch { caller: $caller, .. } => $then,
            IdempotentRequest::Status { caller: $caller, .. } => $then,
            IdempotentRequest::Backup { caller: $caller, .. } => $then,
            IdempotentRequest::Change { caller: $caller, .. } => $then,
            IdempotentRequest::Operate { caller: $caller, .. } => $then,
            IdempotentRequest::Transfer { caller: $caller, .. } => $then,
        }
    };
}

impl IdempotentRequest {
    pub(crate) fn deadline(&self) -> Instant {
        with_caller!(self, |caller| caller.deadline)
    }

    /// Whether the request has timed out or was cancelled.
    pub(crate) fn is_timed_out_or_cancelled(&self, now: Instant) -> bool {
        with_caller!(self, |caller| caller.is_withdrawn() || caller.deadline <= now)
    }

    /// Which nodes may answer this request.
    pub(crate) fn route(&self) -> Route {
        match self {
            Self::Status { node: Some(node), .. }
            | Self::Operate { node: Some(node), .. }
            | Self::Barrier { node, .. }
            | Self::Backup { node, .. } => Route::Node(*node),
            Self::Query { from: ReadFrom::Anywhere | ReadFrom::Stale, .. }
            | Self::Raw { call: Call::QueryHere | Call::QueryStale, .. } => Route::Anybody,
            Self::Raw { .. }
            | Self::Query { from: ReadFrom::Leader, .. }
            | Self::Watch { .. }
            | Self::Status { node: None, .. }
            | Self::Change { .. }
            | Self::Operate { node: None, .. }
            | Self::Transfer { .. } => Route::Leader,
        }
    }

    /// Fails the request because its deadline has passed.
    pub(crate) fn fail_timed_out(self, trouble: &str) {
        match self {
            Self::Change { caller, unanswered: 1.., .. } => {
                caller.fail_with_unknown_outcome(trouble)
            }
            Self::Operate { caller, unanswered: 1.., .. } => {
                caller.fail_with_unknown_outcome(trouble)
            }
            Self::Transfer { caller, unanswered: 1.., .. } => {
                caller.fail_with_unknown_outcome(trouble)
            }
            Self::Raw { caller, unanswered: 1.., call: Call::Propose, .. } => {
                caller.fail_with_unknown_outcome(trouble)
            }
            ask => with_caller!(ask, |caller| caller.reject_as_timed_out(trouble)),
        }
    }

    pub(crate) fn started_at(&self) -> Instant {
        with_caller!(self, |caller| caller.started_at())
    }

    /// Fails the request because the cluster denies this client access.
    pub(crate) fn fail_as_denied(self, now: Instant, why: &str) {
        match self {
            Self::Change { caller, unanswered: 1.., .. } => caller.fail_as_revoked(now, why),
            Self::Operate { caller, unanswered: 1.., question, .. }
                if matches!(*question, AdminRequest::Ask(_)) =>
            {
                caller.fail_as_revoked(now, why)
            }
            Self::Transfer { caller, unanswered: 1.., .. } => caller.fail_as_revoked(now, why),
            Self::Raw { caller, unanswered: 1.., call: Call::Propose, .. } => {
                caller.fail_as_revoked(now, why)
            }
            ask => ask.reject(Rejected::Denied { reason: why.to_owned() }),
        }
    }

    /// Records that one transmission of the request was refused, and so had no effect; the request may be retried.
    pub(crate) fn on_refused(&mut self) {
        match self {
            Self::Query { .. }
            | Self::Watch { .. }
            | Self::Status { .. }
            | Self::Barrier { .. }
            | Self::Backup { .. } => {}
            Self::Change { unanswered, .. }
            | Self::Operate { unanswered, .. }
            | Self::Raw { unanswered, .. } => *unanswered -= 1,
            Self::Transfer { unanswered, asked, .. } => {
                *unanswered -= 1;
                if *unanswered == 0 {
                    *asked = None;
                }
            }
        }
    }

    pub(crate) fn reject(self, rejected: Rejected) {
        with_caller!(self, |caller| caller.end(Err(rejected.into())));
    }
}

/// The outcome of an operator request.
#[derive(Debug)]
pub(crate) enum AdminOutcome {
    Told(AdminResponse),
    Done(Changed),
    Refused(AskError),
    /// This node's build does not support the request.
    TooOld(NodeId),
}

/// Which nodes may answer a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Route {
    Leader,
    Node(NodeId),
    Anybody,
}

/// Converts a duration to microseconds, saturating.
pub(crate) fn micros(span: Duration) -> Micros {
    Micros(u64::try_from(span.as_micros()).unwrap_or(u64::MAX))
}
