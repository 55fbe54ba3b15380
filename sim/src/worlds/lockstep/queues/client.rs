//! A simulated client: sessions, pipelined blocks, retries, fail-over.
//!
//! Owns the client's side of the session protocol in its simplest form: commands get sequences, go out in blocks, and
//! are resent with the same session and sequences until answered. Sans-IO: takes the time and responses, and returns
//! what to send. Writes the history. Deliberately not the real client library, whose retries would hide bugs in nodes.
//! Next: `workload` for its operations, `actors` for its driver.

use super::session::{BlockOutcome, Session};
use crate::checkers::oracle::queues::QueueModel;
use crate::checkers::oracle::{Rule, Violation};
use crate::history::request::{PlannedRequest, Request};
use crate::history::{Action, Answer, History, OpenedSession, OperationId, Outcome, StaleRead};
use crate::scenario::Scenario;
use crate::scenario::tape::{Operation, ReadTarget, Recorder};
use crate::support::streams::Stream;
use crate::workloads::workload::{
    ClientOperation, Generator, has_single_use_ids, is_intact, next_page_query,
};
use crate::worlds::lockstep::clock::EPOCH_US;
use crate::worlds::lockstep::node::ClientRequest;
use bytes::Bytes;
use engine::api::{CommandError, Rejection, Response};
use engine::ids::{LogIndex, MessageId, NodeId, Sequence, SessionId};
use engine::session::block::BlockBuilder;
use engine::state_machine::{BodyRef, StateMachine};
use queues as queue;
use queues::{Command, MessageView, Query, Queues, Refusal, Reply};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// An action that a client asks the simulator to perform.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum ClientOutput {
    /// Send a request to node `to`; `request` is the client's id for the request.
    Send { to: u64, request: u64, call: ClientRequest },
    /// Close the connection to a node, abandoning all requests on it.
    Disconnect { from: u64 },
}

/// The kind of a request, with the data needed to handle its response.
#[derive(Clone, Debug)]
enum RequestKind {
    Open,
    Close,
    Block { session: SessionId, first: Sequence, bytes: Bytes },
    Query { operation: OperationId },
    Watch { then: Request },
}

#[derive(Clone, Debug)]
struct SentRequest {
    to: u64,
    sent_us: u64,
    purpose: RequestKind,
}

/// The maximum number of timed-out or superseded requests that a client remembers.
const LATE_REQUESTS_MAX: usize = 64;

/// Limit on command batches (blocks) in flight.
const BLOCKS_MAX: usize = 64;
/// Cap on the growing request timeout, microseconds, unless the initial timeout is longer.
const REQUEST_TIMEOUT_US_MAX: u64 = 3_000_000;
/// After this many consecutive redirects the pause before a retry doubles each time, up to about 25 ms.
const REDIRECTS_BEFORE_BACKOFF: u32 = 8;
/// The request timeout doubles at most this many times.
const TIMEOUT_DOUBLINGS_MAX: u32 = 5;

#[derive(Debug)]
pub(super) struct Client {
    id: u64,
    machines: u64,
    seed: u64,
    /// The random stream for the client's decisions; each request starts a new one.
    stream: Stream,
    generator: Generator,
    /// The operations from the replay tape; `None` if they are generated randomly.
    tape: Option<VecDeque<Operation>>,
    recorder: Recorder,
    /// Requests not yet sent, in order, with their destinations.
    script: VecDeque<(PlannedRequest, ReadTarget)>,
    request_timeout_us: u64,
    window: usize,
    target: u64,
    /// The open session; `None` while there is none, though a request to open one may be in flight.
    session: Option<Session>,
    /// The requests in flight that have neither timed out nor been superseded by a retry, by their numbers.
    requests: BTreeMap<u64, SentRequest>,
    /// The others. An answer may still arrive, and must still be correct.
    late_requests: BTreeMap<u64, SentRequest>,
    next_request: u64,
    next_operation_us: Option<u64>,
    retry_at_us: Option<u64>,
    /// Current limit on command batches in flight. Each failure halves it, so that retries do not overload a slow
    /// cluster.
    blocks_max: usize,
    /// Failures since the last success; each doubles the request timeout, up to its cap.
    failures: u32,
    is_generating: bool,
}

/// The parts of the simulator's state that a client's step needs.
pub(super) struct ClientContext<'a> {
    /// Simulated time, microseconds.
    pub(super) now_us: u64,
    /// The queues after the last committed entry.
    pub(super) model: &'a QueueModel,
    /// The history in which operations are recorded.
    pub(super) history: &'a mut History,
    /// Collects the sends and disconnects that the client asks the simulator to perform.
    pub(super) wishes: &'a mut Vec<ClientOutput>,
}

impl Client {
    /// A client of the scenario's workload.
    pub(super) fn new(scenario: &Scenario, id: u64, recorder: &Recorder) -> Self {
        let tape: Option<VecDeque<Operation>> = scenario.tape.as_ref().map(|tape| {
            tape.operations.iter().filter(|operation| operation.client == id).cloned().collect()
        });
        let mut stream = Stream::of(scenario.seed, "client", id);
        let mut generator = Generator::new(scenario.seed, id, &scenario.workload);
        let first_pause_us = generator.draw_pause_us();
        Self {
            id,
            machines: scenario.machines(),
            script: VecDeque::new(),
            request_timeout_us: scenario.workload.request_timeout_ms * 1_000,
            window: scenario.workload.window,
            target: stream.between(1, scenario.nodes),
            session: None,
            requests: BTreeMap::new(),
            late_requests: BTreeMap::new(),
            next_request: 1,
            next_operation_us: match &tape {
                Some(tape) => tape.front().map(|next| next.at_us),
                None => Some(first_pause_us),
            },
            tape,
            recorder: recorder.clone(),
            retry_at_us: None,
            blocks_max: BLOCKS_MAX,
            failures: 0,
            is_generating: true,
            seed: scenario.seed,
            stream,
            generator,
        }
    }

    /// A client that only runs `script`.
    pub(super) fn scripted(scenario: &Scenario, id: u64, script: Vec<Command>) -> Self {
        let mut client = Self::new(scenario, id, &Recorder::default());
        client.script =
            script.into_iter().map(|it| (Request::from(it).into(), ReadTarget::Leader)).collect();
        client.is_generating = false;
        // Only the final liveness probe is scripted. It runs after all faults, and a longer timeout would hide a lost
        // response.
        client.request_timeout_us = 1_000_000;
        client
    }

    /// Adds a command to those that the workload generates.
    pub(super) fn submit(&mut self, command: Command) {
        self.script.push_back((Request::from(command).into(), ReadTarget::Leader));
    }

    /// Starts no new operations; unanswered commands are still retried.
    pub(super) fn stop_generating(&mut self) {
        self.is_generating = false;
        self.script.clear();
    }

    /// The number of unanswered commands and unsent requests.
    pub(super) fn unanswered(&self) -> usize {
        self.session.as_ref().map_or(0, Session::unanswered) + self.script.len()
    }

    /// The operation id of `request` in the history, if it is a read that the client still tracks.
    pub(super) fn operation_id_of_read(&self, request: u64) -> Option<OperationId> {
        match self.requests.get(&request).or_else(|| self.late_requests.get(&request))?.purpose {
            RequestKind::Query { operation } => Some(operation),
            RequestKind::Open
            | RequestKind::Close
            | RequestKind::Block { .. }
            | RequestKind::Watch { .. } => None,
        }
    }

    /// The time at which [`wake`](Self::wake) should next be called.
    pub(super) fn next_wake_us(&self) -> Option<u64> {
        let timeout =
            self.pending_requests().next().map(|request| request.sent_us + self.timeout_us());
        let operation = self.next_operation_us.filter(|_| self.is_generating);
        [timeout, operation, self.retry_at_us].into_iter().flatten().min()
    }

    /// The requests in flight that have neither timed out nor been superseded, oldest first.
    fn pending_requests(&self) -> impl Iterator<Item = &SentRequest> {
        self.requests.values()
    }

    fn timeout_us(&self) -> u64 {
        let longest_us = self.request_timeout_us.max(REQUEST_TIMEOUT_US_MAX);
        longest_us.min(self.request_timeout_us << self.failures.min(TIMEOUT_DOUBLINGS_MAX))
    }

    /// Handles the timeouts, operations and retries that are due.
    pub(super) fn wake(&mut self, around: &mut ClientContext<'_>) {
        self.time_out_overdue_requests(around);
        if self.is_generating && self.next_operation_us.is_some_and(|at_us| at_us <= around.now_us)
        {
            let (spec, place) = self.next_operation(around.now_us, around.model);
            self.begin(&spec, place, around);
        }
        if self.retry_at_us.is_some_and(|at_us| at_us <= around.now_us) {
            self.retry_at_us = None;
            if let Some(session) = &mut self.session {
                session.mark_for_resend();
            }
            // Resent command batches supersede the ones in flight, whose responses are still accepted.
            self.mark_late(|request| matches!(request.purpose, RequestKind::Block { .. }));
        }
        self.send_pending(around);
    }

    /// The next operation, from the replay tape or generated randomly.
    fn next_operation(&mut self, now_us: u64, model: &QueueModel) -> (ClientOperation, ReadTarget) {
        if let Some(tape) = &mut self.tape {
            let operation = tape.pop_front().expect("a scheduled operation is on the tape");
            self.next_operation_us = tape.front().map(|next| next.at_us);
            self.recorder.note(|tape| tape.operations.push(operation.clone()));
            return (operation.ask, operation.place);
        }
        self.next_operation_us = Some(now_us + 1 + self.generator.draw_pause_us());
        let spec =
            self.generator.draw_churn().or_else(|| self.generator.draw_aimed(model.situations()));
        let spec = spec.unwrap_or_else(|| self.generator.draw_any());
        let place = if spec.is_read() {
            self.generator.draw_place(self.machines)
        } else {
            ReadTarget::Leader
        };
        let line = || Operation { at_us: now_us, client: self.id, ask: spec.clone(), place };
        self.recorder.note(|tape| tape.operations.push(line()));
        (spec, place)
    }

    fn begin(&mut self, spec: &ClientOperation, place: ReadTarget, around: &mut ClientContext<'_>) {
        match spec {
            ClientOperation::Leave => self.leave_session(around),
            ClientOperation::Resume => self.restart(around),
            _ if self.script.len() < self.window => {
                self.generator.set_time(EPOCH_US + around.now_us);
                self.script.extend(self.generator.plan(spec).map(|planned| (planned, place)));
            }
            _ => {}
        }
    }

    /// Starts queued requests and sends command batches, up to the limits on commands and batches in flight.
    fn send_pending(&mut self, around: &mut ClientContext<'_>) {
        while let Some((PlannedRequest { request, watch }, place)) = self.script.pop_front() {
            match watch {
                None if request.is_read() => self.send_query(request, place, around),
                None => {
                    let with_room =
                        self.session.as_mut().filter(|it| it.unanswered() < self.window);
                    let Some(session) = with_room else {
                        self.script.push_front((request.into(), place));
                        break;
                    };
                    let is_transient = around.model.level_supports_idempotent_calls()
                        && has_single_use_ids(&request);
                    session.invoke(self.id, around.now_us, request, is_transient, around.history);
                }
                Some((queue, timeout_ms)) => {
                    let query = Query::Available { queue };
                    let query = Bytes::from(query.encode());
                    let call = ClientRequest::Watch { query, timeout_us: timeout_ms * 1_000 };
                    self.request(call, RequestKind::Watch { then: request }, around);
                }
            }
        }
        if self.session.is_none() && !self.script.is_empty() {
            self.open_session(around);
        }
        if self.retry_at_us.is_some() {
            return;
        }
        let blocks =
            self.pending_requests().filter(|it| matches!(it.purpose, RequestKind::Block { .. }));
        let mut room = self.blocks_max.saturating_sub(blocks.count());
        while let Some(session) = &mut self.session
            && room > 0
        {
            room -= 1;
            let commands_max = self.generator.draw_block_len();
            let Some((first, bytes)) = session.next_block(commands_max, around.history) else {
                break;
            };
            let purpose = RequestKind::Block { session: session.id(), first, bytes: bytes.clone() };
            self.request(ClientRequest::Propose(bytes), purpose, around);
        }
    }

    fn send_query(&mut self, read: Request, place: ReadTarget, around: &mut ClientContext<'_>) {
        let bytes = Bytes::from(read.encode());
        let call = match place {
            ReadTarget::Stale(_) => ClientRequest::QueryStale(bytes),
            ReadTarget::Here(_) => ClientRequest::QueryHere(bytes),
            ReadTarget::Leader | ReadTarget::From(_) => ClientRequest::Query(bytes),
        };
        let action = Action::of(read, matches!(place, ReadTarget::Stale(_)));
        let operation = around.history.invoke(self.id, around.now_us, None, action);
        let target = self.target;
        self.target = place.node().unwrap_or(target);
        self.request(call, RequestKind::Query { operation }, around);
        self.target = target;
    }

    fn open_session(&mut self, around: &mut ClientContext<'_>) {
        let is_asked =
            self.pending_requests().any(|request| matches!(request.purpose, RequestKind::Open));
        if !is_asked && self.retry_at_us.is_none() {
            let block = Bytes::from(BlockBuilder::open_session());
            self.request(ClientRequest::Propose(block), RequestKind::Open, around);
        }
    }

    /// Closes the session, or abandons it as a crashed client would. The outcome of unanswered commands stays unknown,
    /// and packets of the old session remain in flight.
    fn leave_session(&mut self, around: &mut ClientContext<'_>) {
        let Some(session) = self.session.take() else { return };
        if session.unanswered() == 0 || self.stream.one_in(2) {
            let block = Bytes::from(BlockBuilder::close_session(session.id()));
            self.request(ClientRequest::Propose(block), RequestKind::Close, around);
        }
    }

    /// The client crashes and restarts at once. Its session and unanswered commands survive on its disk; it forgets its
    /// requests in flight and its leases.
    fn restart(&mut self, around: &mut ClientContext<'_>) {
        let requests = self.requests.values().chain(self.late_requests.values());
        let asked: BTreeSet<u64> = requests.map(|request| request.to).collect();
        around.wishes.extend(asked.into_iter().map(|from| ClientOutput::Disconnect { from }));
        self.requests.clear();
        self.late_requests.clear();
        self.generator.forget_leases();
        self.retry_with(None, around.now_us);
    }

    fn request(
        &mut self,
        call: ClientRequest,
        purpose: RequestKind,
        around: &mut ClientContext<'_>,
    ) {
        let (request, to) = (self.next_request, self.target);
        self.next_request += 1;
        let sent_us = around.now_us;
        self.requests.insert(request, SentRequest { to, sent_us, purpose });
        self.stream = Stream::decision(self.seed, "after a request", [self.id, request]);
        around.wishes.push(ClientOutput::Send { to, request, call });
    }

    /// Stops waiting for these requests. Returns the node that the newest of them went to.
    fn mark_late(&mut self, is_late: impl Fn(&SentRequest) -> bool) -> Option<u64> {
        let late = self.requests.iter().filter(|(_, request)| is_late(request));
        let late: Vec<(u64, u64)> = late.map(|(number, request)| (*number, request.to)).collect();
        let removed = late.iter().filter_map(|(number, _)| self.requests.remove_entry(number));
        self.late_requests.extend(removed);
        late.last().map(|(_, to)| *to)
    }

    fn time_out_overdue_requests(&mut self, around: &mut ClientContext<'_>) {
        let (timeout_us, now_us) = (self.timeout_us(), around.now_us);
        let is_overdue = |request: &SentRequest| request.sent_us + timeout_us <= now_us;
        // The oldest request is the first to be overdue.
        let is_any_overdue = self.pending_requests().next().is_some_and(is_overdue);
        let gave_up_on = if is_any_overdue { self.mark_late(is_overdue) } else { None };
        while self.late_requests.len() > LATE_REQUESTS_MAX {
            self.late_requests.pop_first();
        }
        if let Some(node) = gave_up_on {
            if self.stream.one_in(2) {
                around.wishes.push(ClientOutput::Disconnect { from: node });
            }
            // Try the nodes round-robin: a random choice could hit only dead nodes for the whole run.
            self.retry_with(Some(node % self.machines + 1), around.now_us);
        }
    }

    /// Schedules a retry with `leader`, or else with a random node.
    fn retry_with(&mut self, leader: Option<u64>, now_us: u64) {
        self.target = match leader {
            Some(leader) if (1..=self.machines).contains(&leader) => leader,
            Some(_) | None => self.stream.between(1, self.machines),
        };
        if self.retry_at_us.is_none() {
            // Back off exponentially: during a leadership transfer, two nodes may keep redirecting to each other.
            let turns = self.failures.saturating_sub(REDIRECTS_BEFORE_BACKOFF).min(8);
            let pause_us =
                if leader.is_some() { 100 << turns } else { self.stream.between(1_000, 40_000) };
            self.retry_at_us = Some(now_us + pause_us);
            self.blocks_max = (self.blocks_max / 2).max(1);
            self.failures += 1;
        }
    }

    /// Handles the response to request `number`.
    ///
    /// # Errors
    /// The response is not valid for its request.
    pub(super) fn handle_response(
        &mut self,
        number: u64,
        life: u64,
        response: Response<Reply>,
        around: &mut ClientContext<'_>,
    ) -> Result<(), Violation> {
        let is_late = !self.requests.contains_key(&number);
        let requests = if is_late { &mut self.late_requests } else { &mut self.requests };
        let Some(request) = requests.remove(&number) else { return Ok(()) };
        let is_refusal = matches!(
            response,
            Response::Rejected(_)
                | Response::Unknown { .. }
                | Response::BodyMissing { is_lost: false, .. }
        );
        // Reads are not retried: a refused read gives the oracles nothing to check.
        let is_read = matches!(request.purpose, RequestKind::Query { .. });
        if is_refusal && (is_late || is_read) {
            return Ok(());
        }
        match (response, request.purpose) {
            (
                Response::Applied { index, results, bodies },
                RequestKind::Block { session, first, bytes },
            ) => {
                self.failures = 0;
                self.blocks_max = (self.blocks_max + 1).min(BLOCKS_MAX);
                let (at_us, block) = (around.now_us, bytes);
                let answer = Answer { at_us, index, block, results: results.clone() };
                around.history.answers.push(answer);
                self.on_results(session, first, index, results, bodies, around)?;
            }
            (Response::SessionOpened(session), RequestKind::Open) => {
                self.on_opened(session, around)
            }
            (Response::SessionClosed, RequestKind::Close) => {}
            (Response::Answer { at, reply, bodies }, RequestKind::Query { operation }) => {
                let messages = decode(around.now_us, &reply, &mut bodies.into_iter())?;
                self.on_read(operation, &reply, ReadTarget::Here(request.to), around.history);
                let outcome = Outcome::Replied { index: at, reply, messages };
                around.history.conclude(operation, around.now_us, outcome);
            }
            (Response::Stale { at, log_time, reply, bodies }, RequestKind::Query { operation }) => {
                let messages = decode(around.now_us, &reply, &mut bodies.into_iter())?;
                self.on_read(operation, &reply, ReadTarget::Stale(request.to), around.history);
                let outcome = Outcome::Replied { index: at, reply, messages };
                around.history.conclude(operation, around.now_us, outcome);
                let by = (NodeId(request.to), life);
                around.history.stale_reads.push(StaleRead { operation, by, log_time });
            }
            (Response::Ready, RequestKind::Watch { then }) => {
                if self.is_generating {
                    self.script.push_back((then.into(), ReadTarget::Leader));
                }
            }
            (Response::TimedOut, RequestKind::Watch { .. }) => {}
            (Response::Rejected(Rejection::NotLeader { leader }), _)
            | (Response::Unknown { leader }, _) => {
                self.retry_with(leader.map(|leader| leader.0), around.now_us);
            }
            (Response::Rejected(Rejection::Transferring { to }), _) => {
                self.retry_with(Some(to.0), around.now_us);
            }
            // The leader takes only the first `command` commands of this block in one piece.
            (
                Response::Invalid { command: command @ 1.., reply },
                RequestKind::Block { first, .. },
            ) if queue::Outcome::of(&reply) == Some(queue::Outcome::Refused(Refusal::Busy)) => {
                if let Some(session) = &mut self.session {
                    session.end_blocks_before(Sequence(first.0 + u64::from(command)));
                }
                self.retry_with(Some(request.to), around.now_us);
            }
            // An overloaded node is still the leader, so retry there.
            (Response::Rejected(Rejection::Full { .. }), _) => {
                self.retry_with(None, around.now_us);
                self.target = request.to;
            }
            (
                Response::Rejected(Rejection::NoSpace(_) | Rejection::ShuttingDown)
                | Response::BodyMissing { is_lost: false, .. },
                _,
            ) => {
                self.retry_with(None, around.now_us);
            }
            (response, purpose) => {
                let explanation = format!("client {} got {response:?} to {purpose:?}", self.id);
                return Err(Violation::new(Rule::Integrity, around.now_us, explanation));
            }
        }
        self.send_pending(around);
        Ok(())
    }

    /// Handles the reply to a read: updates the workload's state from a queue description, or requests the next page of
    /// a list from the same node.
    fn on_read(&mut self, read: OperationId, reply: &Reply, place: ReadTarget, history: &History) {
        self.generator.observe(history.operations[read].action.request(), reply);
        if self.is_generating {
            self.script.extend(next_page_query(reply).map(|it| (Request::Query(it).into(), place)));
        }
    }

    fn on_opened(&mut self, session: SessionId, around: &mut ClientContext<'_>) {
        let (client, at_us) = (self.id, around.now_us);
        around.history.sessions.push(OpenedSession { client, at_us, session });
        // If a session is already open, this response belongs to a duplicate open request; the extra session is left to
        // expire.
        if self.session.is_none() {
            self.session = Some(Session::new(session));
        }
    }

    fn on_results(
        &mut self,
        id: SessionId,
        first: Sequence,
        index: LogIndex,
        results: Vec<Result<Reply, CommandError>>,
        bodies: Vec<Bytes>,
        around: &mut ClientContext<'_>,
    ) -> Result<(), Violation> {
        let at_us = around.now_us;
        let mut bodies = bodies.into_iter();
        let decoded = results.into_iter().map(|result| match result {
            Ok(reply) => decode(at_us, &reply, &mut bodies).map(|ids| Ok((reply, ids))),
            Err(error) => Ok(Err(error)),
        });
        let decoded = decoded.collect::<Result<_, _>>()?;
        if bodies.next().is_some() {
            let explanation = format!("entry {index}: more bodies than replies speak of");
            return Err(Violation::new(Rule::Integrity, at_us, explanation));
        }
        let Some(session) = self.session.as_mut().filter(|it| it.id() == id) else { return Ok(()) };
        match session.finish(at_us, first, index, decoded, around.history)? {
            BlockOutcome::Replies(replies) => {
                for operation in replies {
                    let (_, reply) = around.history.operations[operation]
                        .reply()
                        .expect("`finish` recorded the reply");
                    self.generator.observe(around.history.command(operation), reply);
                }
            }
            BlockOutcome::Gap => self.retry_with(Some(self.target), at_us),
            BlockOutcome::Expired(lost) => {
                self.session = None;
                self.send_in_next_session(&lost, around.history);
            }
        }
        Ok(())
    }

    /// Queues the sends that were in flight when a session was lost, to be retried in the next session. They keep their
    /// message ids, which makes the retry safe. The outcome of other commands, and of sends with single-use ids, stays
    /// unknown.
    fn send_in_next_session(&mut self, lost: &[OperationId], history: &History) {
        if !self.is_generating {
            return;
        }
        let commands = lost.iter().rev().map(|operation| history.command(*operation));
        for command in commands.filter(|it| it.is_send() && !has_single_use_ids(it)) {
            self.script.push_front((command.clone().into(), ReadTarget::Leader));
        }
    }
}

/// Checks the messages that came with a reply and returns their ids.
fn decode(
    at_us: u64,
    reply: &Reply,
    bodies: &mut impl Iterator<Item = Bytes>,
) -> Result<Vec<MessageId>, Violation> {
    let mut promised = Vec::new();
    Queues::bodies(reply, &mut promised);
    promised
        .into_iter()
        .map(|BodyRef { len, .. }| {
            let violation = |what: String| Violation::new(Rule::Integrity, at_us, what);
            let body = bodies.next().ok_or_else(|| violation(format!("{reply:?}: no body")))?;
            if body.len() != len as usize {
                let explanation = format!("a body of {} bytes, {len} were promised", body.len());
                return Err(violation(explanation));
            }
            let MessageView { id, body, .. } = MessageView::parse(&body)
                .map_err(|error| violation(format!("a delivered message is damaged: {error}")))?;
            if !is_intact(id, body) {
                return Err(violation(format!("message {id} has another's body")));
            }
            Ok(id)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::{Mix, Workload};
    use crate::trace::Trace;
    use crate::worlds::lockstep::run_traced;

    #[test]
    fn clients_list_all_queues_page_by_page() {
        let text = "seed = 1\nnodes = 3\nfaults_ms = 3000\nhealing_ms = 20000\n";
        let mut scenario = Scenario::parse(text).expect("a scenario");
        let mix = Mix { list: 20, ..Mix::default() };
        scenario.workload = Workload { queues: 300, pause_us: 2_000, mix, ..Workload::default() };
        let run = run_traced(&scenario, Trace::hash_only());
        assert!(run.outcome.verdict.is_ok(), "{}", run.outcome.verdict);
        let names = run.history.operations.iter().filter_map(|operation| match &operation.action {
            Action::Query(Request::Query(Query::List { after, .. })) => after.as_deref(),
            _ => None,
        });
        assert!(names.clone().count() > 10);
        assert!(names.collect::<BTreeSet<_>>().len() > 1, "there is a second page and a third");
    }
}
