//! Requests outside the session: queries, watches, status, backups and operator requests.
//!
//! All are idempotent, so after any transient failure they are retried until their deadline. Next: `handover` for their
//! types.

use crate::error::Rejected;
use crate::freshness::Read;
use crate::handover::{AdminOutcome, IdempotentRequest, RawAnswer, Route, micros};
use crate::members::Changed;
use crate::peers::LinkId;
use bytes::Bytes;
use engine::api::{AskError, Rejection, Response};
use engine::ids::NodeId;
use engine::raft::ChangeError;
use engine::wire::client::{Call, ClientFrame, NodeStatus};
use engine::wire::operator::{AdminRequest, AdminResponse};
use queues::wire::Answer;
use queues::{Invalid, Reply};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// Delay before retrying a membership or settings change that was refused temporarily.
const CHANGE_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Pause before retrying after a node answered that it is not the leader.
const NOT_LEADER_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The unanswered requests.
#[derive(Debug, Default)]
pub(super) struct UnsequencedRequests {
    waiting: VecDeque<IdempotentRequest>,
    /// Requests in back-off, each with its retry time.
    held: Vec<(Instant, IdempotentRequest)>,
    /// Requests in flight with their connections, keyed by request number.
    sent: BTreeMap<u64, (LinkId, IdempotentRequest)>,
    outbound: Vec<(LinkId, OutgoingFrame)>,
}

/// A frame to write.
#[derive(Debug)]
pub(super) enum OutgoingFrame {
    Frame(ClientFrame, Bytes),
    /// An operator request, with its destination and request number.
    Question(NodeId, u64, AdminRequest),
    /// Cancels the watch (long poll) with this request number.
    Unwatch(u64),
}

impl UnsequencedRequests {
    pub(super) fn push(&mut self, ask: IdempotentRequest) {
        self.waiting.push_back(ask);
    }

    pub(super) fn waiting_request_count(&self) -> usize {
        self.waiting.len() + self.held.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting_request_count() == 0 && self.sent.is_empty()
    }

    pub(super) fn is_sent(&self, request: u64) -> bool {
        self.sent.contains_key(&request)
    }

    /// Sends every waiting request for which `connection` finds a node. `leader` is the known leader.
    pub(super) fn send(
        &mut self,
        now: Instant,
        leader: Option<NodeId>,
        requests: &mut u64,
        mut connection: impl FnMut(Route) -> Option<(NodeId, LinkId)>,
    ) {
        let due = self.held.extract_if(.., |(at, _)| *at <= now);
        self.waiting.extend(due.map(|(_, ask)| ask));
        for _ in 0..self.waiting.len() {
            let Some(ask) = self.waiting.pop_front() else { return };
            let Some(mut ask) = complete_if_leadership_transferred(ask, leader) else { continue };
            let Some((node, link)) = connection(ask.route()) else {
                self.waiting.push_back(ask);
                continue;
            };
            *requests += 1;
            self.outbound.push((link, encode(&mut ask, node, *requests, now)));
            self.sent.insert(*requests, (link, ask));
        }
    }

    /// Takes the frames to write.
    pub(super) fn take_outbound(&mut self) -> Vec<(LinkId, OutgoingFrame)> {
        std::mem::take(&mut self.outbound)
    }

    /// Handles a node's response to an admin request.
    pub(super) fn on_admin_response(&mut self, now: Instant, request: u64, told: AdminResponse) {
        let Some((_, ask)) = self.sent.remove(&request) else { return };
        match (ask, told) {
            (mut ask, AdminResponse::Refused(AskError::Rejected(why))) if is_transient(&why) => {
                ask.on_refused();
                self.held.push((now + NOT_LEADER_RETRY_DELAY, ask));
            }
            (mut ask, AdminResponse::Refused(AskError::Pending)) => {
                ask.on_refused();
                self.held.push((now + CHANGE_RETRY_DELAY, ask));
            }
            (IdempotentRequest::Operate { caller, .. }, AdminResponse::Refused(error)) => {
                caller.end(Ok(AdminOutcome::Refused(error)));
            }
            (IdempotentRequest::Operate { caller, .. }, told) => {
                caller.end(Ok(AdminOutcome::Told(told)))
            }
            (ask, _) => ask.reject(Rejected::Invalid(Invalid::Undecodable)),
        }
    }

    /// Fails an operator request that the destination's build does not support.
    pub(super) fn on_unsupported_by_node(&mut self, node: NodeId, request: u64) {
        if let Some((_, IdempotentRequest::Operate { caller, .. })) = self.sent.remove(&request) {
            caller.end(Ok(AdminOutcome::TooOld(node)));
        }
    }

    /// Requeues the requests that were sent on a lost connection.
    pub(super) fn on_connection_lost(&mut self, lost: LinkId) {
        self.requeue(|link, _| link == lost);
    }

    /// Requeues the leader-only requests that were sent on any connection other than `leader`.
    pub(super) fn on_leader_change(&mut self, leader: LinkId) {
        self.requeue(|link, ask| link != leader && ask.route() == Route::Leader);
    }

    fn requeue(&mut self, is_lost: impl Fn(LinkId, &IdempotentRequest) -> bool) {
        for ask in self.take_in_flight_where(is_lost).into_iter().rev() {
            self.waiting.push_front(ask);
        }
    }

    /// Removes and returns the unsent requests that match the predicate.
    pub(super) fn take_waiting(
        &mut self,
        is_wanted: impl Fn(&IdempotentRequest) -> bool,
    ) -> VecDeque<IdempotentRequest> {
        let (wanted, others) = self.waiting.drain(..).partition(is_wanted);
        self.waiting = others;
        wanted
    }

    /// Removes and returns the in-flight requests that match the predicate, oldest first.
    fn take_in_flight_where(
        &mut self,
        is_wanted: impl Fn(LinkId, &IdempotentRequest) -> bool,
    ) -> Vec<IdempotentRequest> {
        let wanted = self.sent.iter().filter(|(_, (link, ask))| is_wanted(*link, ask));
        let wanted: Vec<u64> = wanted.map(|(request, _)| *request).collect();
        wanted.iter().filter_map(|request| self.sent.remove(request)).map(|(_, ask)| ask).collect()
    }

    /// Handles a node's status. False if the request was for the leader and this node is not the leader.
    pub(super) fn on_status(&mut self, now: Instant, request: u64, status: NodeStatus) -> bool {
        match self.sent.remove(&request) {
            Some((_, ask @ IdempotentRequest::Status { node: None, .. }))
                if status.leader != Some(status.node) =>
            {
                self.held.push((now + NOT_LEADER_RETRY_DELAY, ask));
                false
            }
            Some((_, IdempotentRequest::Status { caller, .. })) => {
                caller.end(Ok(status));
                true
            }
            Some(_) | None => true,
        }
    }

    pub(super) fn route_if_raw(&self, request: u64) -> Option<Route> {
        let (_, ask) = self.sent.get(&request)?;
        matches!(ask, IdempotentRequest::Raw { .. }).then(|| ask.route())
    }

    pub(super) fn on_raw_answer(&mut self, request: u64, answer: Answer, tail: Vec<Bytes>) {
        let Some((_, ask)) = self.sent.remove(&request) else { return };
        match (ask, answer) {
            (ask, Answer::Unknown { .. } | Answer::BodyMissing { is_lost: false, .. }) => {
                self.waiting.push_front(ask)
            }
            (mut ask, Answer::Rejected(why)) if is_transient(&why) => {
                ask.on_refused();
                self.waiting.push_front(ask);
            }
            (IdempotentRequest::Raw { caller, unanswered, .. }, answer) => {
                caller.end(Ok(RawAnswer { answer, tail, was_repeated: unanswered > 1 }));
            }
            _ => unreachable!("the driver has checked that the request is raw"),
        }
    }

    pub(super) fn on_response(
        &mut self,
        now: Instant,
        node: NodeId,
        request: u64,
        response: Response<Reply>,
    ) {
        let Some((_, ask)) = self.sent.remove(&request) else { return };
        match (ask, response) {
            (ask, Response::Unknown { .. } | Response::BodyMissing { is_lost: false, .. }) => {
                self.waiting.push_front(ask);
            }
            (ask, Response::BodyMissing { entry, is_lost: true }) => {
                ask.reject(Rejected::BodyLost { entry });
            }
            // The client's back-off does not hold requests for one node.
            (ask @ IdempotentRequest::Barrier { .. }, Response::Rejected(why))
                if is_transient(&why) =>
            {
                self.held.push((now + NOT_LEADER_RETRY_DELAY, ask));
            }
            (mut ask, Response::Rejected(why)) if is_transient(&why) => {
                ask.on_refused();
                self.waiting.push_front(ask);
            }
            (
                ask,
                Response::Answer { reply: Reply::Invalid(invalid), .. }
                | Response::Stale { reply: Reply::Invalid(invalid), .. }
                | Response::Invalid { reply: Reply::Invalid(invalid), .. },
            ) => ask.reject(Rejected::Invalid(invalid)),
            (ask, Response::Rejected(Rejection::Malformed { reason })) => {
                ask.reject(Rejected::of_malformed(reason));
            }
            (mut ask, Response::Rejected(Rejection::Change(error))) => {
                if is_retryable(&ask, &error) {
                    ask.on_refused();
                    self.held.push((now + CHANGE_RETRY_DELAY, ask));
                } else {
                    ask.reject(Rejected::Change(error));
                }
            }
            (ask, Response::Rejected(Rejection::Transfer(error))) => {
                ask.reject(Rejected::Transfer(error));
            }
            (IdempotentRequest::Query { caller, .. }, Response::Answer { at, reply, bodies }) => {
                let value = (reply, bodies);
                caller.end(Ok(Read { value, at, log_time: None, node }));
            }
            (
                IdempotentRequest::Query { caller, .. },
                Response::Stale { at, log_time, reply, bodies },
            ) => {
                let (value, log_time) = ((reply, bodies), Some(log_time));
                caller.end(Ok(Read { value, at, log_time, node }));
            }
            (IdempotentRequest::Backup { caller, .. }, Response::Backup { answer, bodies }) => {
                caller.end(Ok((answer, bodies)));
            }
            (IdempotentRequest::Barrier { caller, .. }, Response::Answer { .. }) => {
                caller.end(Ok(()))
            }
            (IdempotentRequest::Watch { caller, .. }, Response::Ready) => caller.end(Ok(true)),
            (IdempotentRequest::Watch { caller, .. }, Response::TimedOut) => caller.end(Ok(false)),
            (IdempotentRequest::Change { caller, .. }, Response::Changed { index, membership }) => {
                caller.end(Ok(Changed { index, membership: *membership }));
            }
            (
                IdempotentRequest::Operate { caller, .. },
                Response::Changed { index, membership },
            ) => {
                caller.end(Ok(AdminOutcome::Done(Changed { index, membership: *membership })));
            }
            (IdempotentRequest::Transfer { caller, .. }, Response::Transferred { leader }) => {
                caller.end(Ok(leader));
            }
            (ask, _) => ask.reject(Rejected::Invalid(Invalid::Undecodable)),
        }
    }

    /// Fails the requests that timed out or were cancelled. `trouble` returns the likely cause of the timeout for a
    /// request's destination.
    pub(super) fn fail_timed_out(&mut self, now: Instant, trouble: impl Fn(Route) -> String) {
        let end = |ask: IdempotentRequest| {
            let trouble = trouble(ask.route());
            ask.fail_timed_out(&trouble);
        };
        let held = self.held.extract_if(.., |(_, ask)| ask.is_timed_out_or_cancelled(now));
        held.for_each(|(_, ask)| end(ask));
        for ask in std::mem::take(&mut self.waiting) {
            if ask.is_timed_out_or_cancelled(now) {
                end(ask);
            } else {
                self.waiting.push_back(ask);
            }
        }
        // Tell the leader about cancelled watches (long polls), or they would consume wake-ups meant for active ones.
        for (request, (link, ask)) in &self.sent {
            if matches!(ask, IdempotentRequest::Watch { caller, .. } if caller.is_withdrawn()) {
                self.outbound.push((*link, OutgoingFrame::Unwatch(*request)));
            }
        }
        self.take_in_flight_where(|_, ask| ask.is_timed_out_or_cancelled(now))
            .into_iter()
            .for_each(end);
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Instant> {
        let sent = self.sent.values().map(|(_, ask)| ask.deadline());
        let held = self.held.iter().map(|(_, ask)| ask.deadline());
        self.waiting.iter().map(IdempotentRequest::deadline).chain(held).chain(sent)
    }

    /// The earliest retry time of any request in back-off.
    pub(super) fn next_retry_time(&self) -> Option<Instant> {
        self.held.iter().map(|(at, _)| *at).min()
    }
}

/// Completes an already sent leadership transfer request if leadership has moved as requested, without waiting for the
/// old leader's answer. Otherwise returns `ask`, which must still be sent.
fn complete_if_leadership_transferred(
    ask: IdempotentRequest,
    leader: Option<NodeId>,
) -> Option<IdempotentRequest> {
    match (ask, leader) {
        (IdempotentRequest::Transfer { to, asked: Some(asked), caller, .. }, Some(leader))
            if leader != asked && to.is_none_or(|to| to == leader) =>
        {
            caller.end(Ok(leader));
            None
        }
        (ask, _) => Some(ask),
    }
}

fn encode(ask: &mut IdempotentRequest, node: NodeId, request: u64, now: Instant) -> OutgoingFrame {
    let (call, tail) = match ask {
        IdempotentRequest::Query { query, from, .. } => (from.call(), query.clone()),
        IdempotentRequest::Raw { call, tail, unanswered, .. } => {
            *unanswered += 1;
            (call.clone(), tail.clone())
        }
        IdempotentRequest::Watch { query, until, .. } => {
            let timeout = micros(until.saturating_duration_since(now));
            (Call::Watch { timeout }, query.clone())
        }
        IdempotentRequest::Barrier { .. } => (Call::QueryHere, Bytes::new()),
        IdempotentRequest::Status { .. } => (Call::Status, Bytes::new()),
        IdempotentRequest::Backup { request, .. } => (Call::Backup(request.clone()), Bytes::new()),
        IdempotentRequest::Change { change, unanswered, .. } => {
            *unanswered += 1;
            (Call::Change(change.clone()), Bytes::new())
        }
        IdempotentRequest::Transfer { to, asked, unanswered, .. } => {
            *unanswered += 1;
            *asked = Some(node);
            (Call::Transfer { to: *to }, Bytes::new())
        }
        IdempotentRequest::Operate { question, unanswered, .. } => {
            *unanswered += 1;
            return OutgoingFrame::Question(node, request, AdminRequest::clone(question));
        }
    };
    OutgoingFrame::Frame(ClientFrame::Call { request, call }, tail)
}

/// Whether another node, or this one later, may accept the request.
pub(super) fn is_transient(rejection: &Rejection) -> bool {
    use Rejection::{Full, NotLeader, ShuttingDown, Transferring};
    matches!(rejection, NotLeader { .. } | Full { .. } | ShuttingDown | Transferring { .. })
}

/// Whether a refused membership change should be retried: the leader is new, or the change that blocks it may be an
/// earlier, unanswered attempt of the same request.
fn is_retryable(ask: &IdempotentRequest, error: &ChangeError) -> bool {
    let IdempotentRequest::Change { unanswered, .. } = ask else { return false };
    match error {
        ChangeError::LeaderTooNew => true,
        ChangeError::Pending { .. } | ChangeError::Joint => *unanswered > 1,
        ChangeError::NotJoint
        | ChangeError::Cancelled
        | ChangeError::Unknown { .. }
        | ChangeError::Removed { .. }
        | ChangeError::AddressTaken { .. }
        | ChangeError::NotCaughtUp { .. }
        | ChangeError::NoVoters
        | ChangeError::TooMany { .. } => false,
    }
}
