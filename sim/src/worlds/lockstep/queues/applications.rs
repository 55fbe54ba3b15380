//! The applications of the delivery contract as clients. They are one future, which is polled when a call ends or a
//! sleep is over.
//!
//! Each call has a connection and a session to itself. Sans-IO, like `client`. Next: `actors` for the driver.

use super::client::ClientOutput;
use super::fence;
use super::late_restore::Backup;
use crate::checkers::oracle::committed::CommitTracker;
use crate::checkers::oracle::{Rule, Violation};
use crate::history::request;
use crate::history::request::Request::{Operation, Topic};
use crate::scenario::{Scenario, WorkloadKind};
use crate::support::streams::Stream;
use crate::trace::TraceEventKind;
use crate::workloads::contract::broker::{
    Answer, Broker, LATE_MS_MAX, Listed, Request, Task, is_overtaken, item_of,
};
use crate::workloads::contract::{History, Observations, Restore, Scrutiny, Workload};
use crate::worlds::lockstep::clock::EPOCH_US;
use crate::worlds::lockstep::node::ClientRequest;
use crate::worlds::lockstep::time_servers::TimeServers;
use bytes::Bytes;
use engine::api::{CommandError, Rejection, Response};
use engine::ids::{LogIndex, Sequence, SessionId};
use engine::replica::Replica;
use engine::session::block::BlockBuilder;
use engine::timekeeping::Timeline;
use queues::{Action, LeaseRef, Message, Outcome, Queues, Refusal, Reply, Settled};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// The number under which the applications' timer is scheduled, which no client has.
pub(super) const APPLICATIONS_ID: u64 = u64::MAX - 2;
/// The first pause before a refused call is retried, in microseconds. It doubles a few times.
const RETRY_US: u64 = 4_000;

type AnswerSlot = Rc<Cell<Option<Answer>>>;
/// The answer to the read that precedes a change, with its log index.
type Read<'a> = Option<(LogIndex, &'a Reply)>;

#[derive(Default)]
struct Mailbox {
    now_ms: Cell<u64>,
    /// The end of the first sleep.
    wake_ms: Cell<Option<u64>>,
    timeline: Cell<Timeline>,
    has_level_11: Cell<bool>,
    restore: Cell<Option<Restore>>,
    requests: RefCell<Vec<(Request, AnswerSlot)>>,
}

#[derive(Default)]
struct Connection {
    /// With the sequence number of its next command.
    session: Option<(SessionId, Sequence)>,
    call: Option<Call>,
}

struct Call {
    /// Its number in the trace.
    operation: usize,
    bytes: Bytes,
    is_read: bool,
    slot: AnswerSlot,
    /// The change that follows this read, and gets its slot.
    change: Option<Request>,
    /// The number and the destination of the request in flight.
    attempt: Option<(u64, u64)>,
    attempts: u32,
    /// When that request times out, or the next one is sent.
    due_us: u64,
}

/// An input of the applications, with which they can be replayed.
enum Input {
    Wake { now_us: u64, timeline: Box<Timeline>, committed: LogIndex },
    Response { now_us: u64, connection: u64, number: u64, response: Response<Reply> },
}

pub(super) struct Applications {
    scenario: Scenario,
    workload: Workload,
    mailbox: Rc<Mailbox>,
    run: Task<'static, History>,
    observations: Observations,
    /// When a backup is due. Until it is taken, all inputs are recorded.
    backup_us: Option<u64>,
    inputs: Vec<Input>,
    backup: Option<Backup>,
    /// What the checker has judged, once they have finished.
    pub(super) scrutiny: Scrutiny,
    pub(super) is_finished: bool,
    connections: Vec<Connection>,
    /// The node that is taken for the leader.
    target: u64,
    machines: u64,
    timeout_us: u64,
    stream: Stream,
    requests: u64,
    /// The latest log entry that has answered a command.
    seen: LogIndex,
    /// Whether changes follow a read, and state it. Otherwise only a purge is fenced, by `seen`, as over HTTP.
    reads_first: bool,
    pub(super) calls: u64,
    pub(super) answered: u64,
    /// What each connection has to send.
    pub(super) outputs: Vec<(u64, ClientOutput)>,
    /// The calls of each connection that have begun or ended; `None` if the trace has no reader.
    pub(super) steps: Option<Vec<(u64, TraceEventKind)>>,
}

impl Applications {
    pub(super) fn new(scenario: &Scenario, workload: Workload, is_traced: bool) -> Self {
        let mailbox = Rc::new(Mailbox { wake_ms: Some(0).into(), ..Mailbox::default() });
        let (broker, running) = (Rc::clone(&mailbox), workload.clone());
        let reads_first = workload.applications.contains(&WorkloadKind::Cleanup);
        Self {
            scenario: scenario.clone(),
            // Only today's applications know what a restore promises.
            backup_us: backup_time_us(scenario).filter(|_| workload.uses_level_10),
            workload,
            mailbox,
            run: Box::pin(async move { running.run(&*broker).await }),
            observations: Observations::new(scenario),
            inputs: Vec::new(),
            backup: None,
            scrutiny: Scrutiny::default(),
            is_finished: false,
            connections: Vec::new(),
            target: 1,
            machines: scenario.machines(),
            timeout_us: scenario.workload.request_timeout_ms * 1_000,
            stream: Stream::new(scenario.seed, "connections"),
            requests: 0,
            seen: LogIndex::ZERO,
            reads_first,
            calls: 0,
            answered: 0,
            outputs: Vec::new(),
            steps: is_traced.then(Vec::new),
        }
    }

    pub(super) fn next_wake_us(&self) -> Option<u64> {
        let calls = self.connections.iter().filter_map(|it| Some(it.call.as_ref()?.due_us));
        calls.chain(self.mailbox.wake_ms.get().map(|at_ms| at_ms * 1_000)).min()
    }

    /// Handles timeouts, lets the applications run, and sends what is due.
    ///
    /// # Errors
    /// They have ended, and their checker has a finding.
    pub(super) fn wake(
        &mut self,
        now_us: u64,
        timeline: Timeline,
        committed: &CommitTracker,
    ) -> Result<(), Violation> {
        self.observations
            .update(now_us / 1_000, committed.log(), |it| committed.memberships().at(it));
        if self.backup_us.is_some() {
            let committed = self.observations.last_index;
            self.inputs.push(Input::Wake { now_us, timeline: timeline.into(), committed });
        }
        self.step(now_us, timeline, self.observations.has_level_11())
    }

    /// Like [`wake`](Self::wake), for a restored node.
    pub(super) fn wake_beside(
        &mut self,
        now_us: u64,
        replica: &Replica<Queues>,
    ) -> Result<(), Violation> {
        self.observations.note_level(now_us / 1_000, replica.agreement().level);
        self.step(now_us, *replica.timeline(), self.observations.has_level_11())
    }

    pub(super) fn wants_backup(&self, now_us: u64) -> bool {
        !self.is_finished && self.backup_us.is_some_and(|at_us| at_us <= now_us)
    }

    pub(super) fn end_recording(&mut self, backup: Option<Backup>) {
        (self.backup_us, self.backup) = (None, backup);
    }

    /// The backup, and these applications as they were at the last time when no later entry was committed.
    pub(super) fn replay_to_backup(&mut self) -> Option<(Backup, Self, u64)> {
        let (backup, inputs) = (self.backup.take()?, std::mem::take(&mut self.inputs));
        let is_covered = |it: &Input| matches!(it, Input::Wake { committed, .. } if *committed <= backup.header.meta.last.index);
        let count = inputs.iter().rposition(is_covered)? + 1;
        let mut copy = Self::new(&self.scenario, self.workload.clone(), false);
        let (level_11_from_ms, mut last_us) = (self.observations.level_11_from_ms, 0);
        let mut was_at_level_11 = copy.observations.has_level_11();
        copy.backup_us = None;
        for input in inputs.into_iter().take(count) {
            let result = match input {
                Input::Wake { now_us, timeline, committed } => {
                    was_at_level_11 |= self.observations.is_level_11_at(committed);
                    last_us = now_us;
                    copy.step(now_us, *timeline, was_at_level_11)
                }
                Input::Response { now_us, connection, number, response } => {
                    copy.handle_response(now_us, connection, number, response)
                }
            };
            result.expect("it passed the first time");
        }
        if was_at_level_11 {
            copy.observations.level_11_from_ms = level_11_from_ms;
        }
        Some((backup, copy, last_us))
    }

    /// Gives up the calls in flight, as the old cluster is gone.
    pub(super) fn move_to_restored(&mut self, restore: Restore) {
        self.mailbox.restore.set(Some(restore));
        self.outputs.clear();
        for at in 0..self.connections.len() {
            match self.connections[at].call {
                Some(_) => self.give_up(at, Answer::Unknown),
                None => self.connections[at].session = None,
            }
        }
    }

    fn step(
        &mut self,
        now_us: u64,
        timeline: Timeline,
        has_level_11: bool,
    ) -> Result<(), Violation> {
        (0..self.connections.len()).for_each(|at| self.time_out(at, now_us));
        self.mailbox.now_ms.set(now_us / 1_000);
        self.mailbox.wake_ms.set(None);
        self.mailbox.timeline.set(timeline);
        self.mailbox.has_level_11.set(has_level_11);
        if !self.is_finished
            && let Poll::Ready(history) =
                self.run.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            self.is_finished = true;
            let has_leap = TimeServers::of_scenario(&self.scenario).has_leap;
            let restore = self.mailbox.restore.get();
            let verdict = history.check_in(&self.scenario, &self.observations, has_leap, restore);
            self.scrutiny =
                verdict.map_err(|what| Violation::new(Rule::Application, now_us, what))?;
            return Ok(());
        }
        for (request, slot) in self.mailbox.requests.take() {
            if let Some(read) = fence::read_before(&request).filter(|_| self.reads_first) {
                self.begin(read, None, slot, now_us).change = Some(request);
            } else if matches!(request, Request::Queue(_, Action::Purge)) {
                self.begin_with_late_copy(request, None, slot, now_us);
            } else {
                self.begin(request, None, slot, now_us);
            }
        }
        (0..self.connections.len()).for_each(|at| self.send_if_due(at, now_us));
        Ok(())
    }

    /// The copy stands for an earlier attempt in another session, which is still on its way.
    fn begin_with_late_copy(
        &mut self,
        request: Request,
        read: Read<'_>,
        slot: AnswerSlot,
        now_us: u64,
    ) {
        if self.stream.one_in(2) {
            let due_us = now_us + self.stream.between(0, LATE_MS_MAX * 1_000);
            self.begin(request.clone(), read, AnswerSlot::default(), due_us);
        }
        self.begin(request, read, slot, now_us);
    }

    fn begin(
        &mut self,
        request: Request,
        read: Read<'_>,
        slot: AnswerSlot,
        due_us: u64,
    ) -> &mut Call {
        let idle = self.connections.iter().position(|it| it.call.is_none());
        let at = idle.unwrap_or(self.connections.len());
        self.connections.extend(idle.is_none().then(Connection::default));
        let operation = self.calls as usize;
        self.calls += 1;
        if let Some(steps) = &mut self.steps {
            steps.push((at as u64, TraceEventKind::Asks { operation, what: request.to_string() }));
        }
        let mut request = request.for_queues().expect("the others are answered at once");
        if let Some((at, reply)) = read {
            fence::add_what_was_read(&mut request, at, reply);
            if !self.mailbox.has_level_11.get() {
                remove_consent(&mut request, at);
            }
        } else if let Operation(it) = &mut request
            && it.action == Action::Purge
        {
            it.options.as_of = Some(self.seen);
        }
        let (bytes, is_read) = (request.encode().into(), request.is_read());
        let (change, attempt) = (None, None);
        let call = Call { operation, bytes, is_read, slot, change, attempt, attempts: 0, due_us };
        self.connections[at].call.insert(call)
    }

    fn send_if_due(&mut self, at: usize, now_us: u64) {
        let Connection { session, call: Some(call) } = &mut self.connections[at] else { return };
        if call.due_us > now_us {
            return;
        }
        let message = match *session {
            _ if call.is_read => ClientRequest::Query(call.bytes.clone()),
            None => ClientRequest::Propose(BlockBuilder::open_session().into()),
            Some((session, sequence)) => {
                let mut block = BlockBuilder::commands(session, sequence, sequence);
                block.push(&call.bytes);
                ClientRequest::Propose(block.finish().into())
            }
        };
        self.requests += 1;
        let (request, to) = (self.requests, self.target);
        (call.attempt, call.due_us) = (Some((request, to)), now_us + self.timeout_us);
        call.attempts += 1;
        self.outputs.push((at as u64, ClientOutput::Send { to, request, call: message }));
    }

    /// A call that times out is repeated in its session, as by the client library, or given up, as by an HTTP client.
    fn time_out(&mut self, at: usize, now_us: u64) {
        let Some(call) = self.connections[at].call.as_mut().filter(|it| it.due_us <= now_us) else {
            return;
        };
        let Some((_, from)) = call.attempt.take() else { return };
        self.outputs.push((at as u64, ClientOutput::Disconnect { from }));
        self.avoid(from);
        if self.stream.one_in(2) {
            self.give_up(at, Answer::Unknown);
        }
    }

    fn avoid(&mut self, node: u64) {
        if self.target == node {
            self.target = node % self.machines + 1;
        }
    }

    /// Abandons the session too, because an earlier copy of the command may still take effect in it.
    fn give_up(&mut self, at: usize, answer: Answer) {
        self.connections[at].session = None;
        self.end(at, answer);
    }

    fn end(&mut self, at: usize, answer: Answer) {
        let Call { operation, slot, .. } = self.connections[at].call.take().expect("it has a call");
        self.answered += u64::from(answer != Answer::Unknown);
        if let Some(steps) = &mut self.steps {
            steps.push((at as u64, TraceEventKind::IsTold { operation, what: answer.to_string() }));
        }
        slot.set(Some(answer));
    }

    /// Handles the response to request `number`; [`wake`](Self::wake) has to follow.
    ///
    /// # Errors
    /// The response is not valid for its request.
    pub(super) fn handle_response(
        &mut self,
        now_us: u64,
        connection: u64,
        number: u64,
        response: Response<Reply>,
    ) -> Result<(), Violation> {
        if self.backup_us.is_some() {
            let response = response.clone();
            self.inputs.push(Input::Response { now_us, connection, number, response });
        }
        let at = connection as usize;
        let Connection { session, call: Some(call) } = &mut self.connections[at] else {
            return Ok(());
        };
        let Some((_, node)) = call.attempt.take_if(|it| it.0 == number) else { return Ok(()) };
        call.due_us = now_us + (RETRY_US << call.attempts.min(6));
        match response {
            Response::SessionOpened(id) => {
                (*session, call.due_us) = (Some((id, Sequence(1))), now_us)
            }
            Response::Applied { index, results, bodies } => match &results[..] {
                [Ok(reply)] => {
                    self.seen = self.seen.max(index);
                    *session = session.map(|(id, sequence)| (id, sequence.next()));
                    self.end(at, decode(reply, &bodies));
                }
                [Err(CommandError::SessionExpired)] => self.give_up(at, Answer::Unknown),
                other => {
                    let explanation = format!("client {connection} got {other:?} to one command");
                    return Err(Violation::new(Rule::ExactlyOnce, now_us, explanation));
                }
            },
            Response::Answer { at: index, reply, bodies } => {
                let change = call.change.take().map(|it| (it, std::mem::take(&mut call.slot)));
                self.end(at, decode(&reply, &bodies));
                if let Some((change, slot)) = change {
                    self.begin_with_late_copy(change, Some((index, &reply)), slot, now_us);
                }
            }
            Response::Invalid { reply, .. } => self.give_up(at, decode(&reply, &[])),
            Response::Rejected(
                Rejection::NotLeader { leader: Some(leader) }
                | Rejection::Transferring { to: leader },
            ) if leader.0 <= self.machines => {
                self.target = leader.0;
            }
            Response::Rejected(Rejection::Full { .. }) => {}
            Response::Rejected(_)
            | Response::Unknown { .. }
            | Response::BodyMissing { is_lost: false, .. } => {
                self.avoid(node);
            }
            other => {
                let explanation = format!("client {connection} got {other:?}");
                return Err(Violation::new(Rule::Integrity, now_us, explanation));
            }
        }
        Ok(())
    }
}

impl Broker for Mailbox {
    fn now_ms(&self) -> u64 {
        self.now_ms.get()
    }

    fn utc_ms(&self) -> u64 {
        EPOCH_US / 1_000 + self.now_ms() + self.restore.get().map_or(0, |it| it.late_ms)
    }

    fn has_level_11(&self) -> bool {
        self.has_level_11.get()
    }

    fn sleep(&self, millis: u64) -> Task<'_> {
        let until = self.now_ms() + millis;
        Box::pin(poll_fn(move |_| {
            if until <= self.now_ms() {
                return Poll::Ready(());
            }
            self.wake_ms.update(|first| Some(first.map_or(until, |it| it.min(until))));
            Poll::Pending
        }))
    }

    fn call<'a>(&'a self, request: &'a Request) -> Task<'a, Answer> {
        let slot = AnswerSlot::default();
        match request {
            Request::Apply { .. } => slot.set(Some(Answer::Refused)),
            Request::Timeline => slot.set(Some(Answer::Timeline(self.timeline.get().into()))),
            _ => self.requests.borrow_mut().push((request.clone(), Rc::clone(&slot))),
        }
        Box::pin(poll_fn(move |_| slot.take().map_or(Poll::Pending, Poll::Ready)))
    }
}

/// Below level 11 the client library states only which entry it has read.
fn remove_consent(request: &mut request::Request, read_at: LogIndex) {
    if let Operation(it) = request {
        (it.options.consent, it.options.as_of) = (None, Some(read_at));
    } else if let Topic(it) = request {
        it.consent = None;
    }
}

fn decode(reply: &Reply, bodies: &[Bytes]) -> Answer {
    let messages = bodies.iter().map(|it| Message::decode(it).expect("a body is a message"));
    if let Reply::Browsed(all) = reply {
        return Answer::Listed(Vec::from_iter(messages.zip(all).map(|(message, it)| Listed {
            message,
            stamp: it.receipt.stamp,
            due: it.unavailable_until,
        })));
    }
    // The cluster has not reached its level yet.
    let Some(outcome) = Outcome::of(reply) else { return Answer::Unavailable };
    match outcome {
        Outcome::Refused(it) if it == Refusal::Busy || is_overtaken(it) => Answer::Unavailable,
        Outcome::Refused(_) | Outcome::PutRefused { .. } | Outcome::BadValue(_) => Answer::Refused,
        Outcome::Full(_) => Answer::Full,
        Outcome::Received { token, handouts, .. } => {
            let items = messages.map(|it| item_of(&it));
            Answer::Received(
                items
                    .zip(
                        handouts
                            .iter()
                            .map(|it| LeaseRef { position: it.delivered.position, token }),
                    )
                    .collect(),
            )
        }
        Outcome::Settled(all) => Answer::done_if(all == [Settled::Done]),
        Outcome::Described(it) => Answer::of_info(&it.info),
        Outcome::Dropped(page) => Answer::of_dropped(messages, page.rest),
        Outcome::DroppedStatus(it) => Answer::of_discards(&it),
        Outcome::Jobs(page) => page.jobs.first().map_or(Answer::Refused, |it| {
            Answer::of_record(it, messages.map(|it| it.body).nth(1).as_deref())
        }),
        Outcome::Cancelled(_, state) => Answer::of_job(state.name(), None),
        Outcome::EvictedJobs(total, _) => Answer::Done(total),
        Outcome::Flow(it) => Answer::of_flow(&it),
        Outcome::Topic(it) => Answer::Done(it.info.replaying),
        Outcome::Schedules(all) => {
            all.first().map_or(Answer::Refused, |it| Answer::Done(it.sent_total + it.skipped_total))
        }
        Outcome::Redrive(it) => Answer::Done(it.id),
        Outcome::Subscribed { id, .. } => Answer::Done(id),
        _ => Answer::Done(0),
    }
}

/// When the backup is due: in a quarter of the runs whose clocks are right.
fn backup_time_us(scenario: &Scenario) -> Option<u64> {
    let stream = &mut Stream::new(scenario.seed, "backup of applications");
    let has_wrong_time = || scenario.has_clock_faults() || scenario.has_misleading_time_servers();
    (stream.one_in(4) && !has_wrong_time()).then(|| stream.between(0, scenario.healed_us()))
}
