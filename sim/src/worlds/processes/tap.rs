//! Records the history of a run by decoding the client traffic that passes through the proxy.
//!
//! A command is invoked when the proxy first hands its block to a node, on any connection, and returns with the first
//! answer from a node. So each interval contains the moment of effect and excludes delays inside the client library.
//! Blocks carry their session and sequence, and answers their index, so nothing is guessed. Never changes a byte. Next:
//! `judge`, which checks the history.

use crate::checkers::oracle::{Rule, Violation};
use crate::history::{
    Action, Answer, History, OpenedSession, OperationId, Outcome, Request, StaleRead,
};
use crate::workloads::workload::is_intact;
use crate::worlds::real_nodes::library::is_placeholder;
use crate::worlds::real_nodes::{lock, node_index};
use bytes::{Bytes, BytesMut};
use engine::api::CommandError;
use engine::ids::{LogIndex, NodeId, Sequence, SessionId};
use engine::session::block::{Block, BlockKind};
use engine::state_machine::StateMachine;
use engine::wire::client::{Call, ClientFrame, read_client_frame};
use engine::wire::{Frame, operator, take_frame};
use queues::wire::{Answer as WireAnswer, ServerFrame, read_server_frame};
use queues::{Message, Queues, Reply};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// The message bodies of a response that are not yet assigned to one of its replies.
type Bodies = std::vec::IntoIter<Bytes>;

/// Builds the history from the client traffic that passes through the proxy.
#[derive(Debug)]
pub(super) struct Recorder {
    origin: Instant,
    pub(super) history: History,
    operations: BTreeMap<(SessionId, Sequence), OperationId>,
    /// Other commands sent under the same sequence number as an operation: the no-ops (placeholders) that the client
    /// library sends for an abandoned command, or the original if a placeholder arrived first.
    pub(super) placeholders: BTreeMap<OperationId, Vec<Request>>,
    /// For each session, the sequence below which the client has acknowledged all replies.
    acknowledged: BTreeMap<SessionId, Sequence>,
    /// For each node, the number of times that its process was started.
    pub(super) lives: Vec<u64>,
    /// The first violation found while recording.
    pub(super) violation: Option<Violation>,
}

impl Recorder {
    /// An empty recorder whose clock starts now.
    pub(super) fn new() -> Self {
        Self {
            origin: Instant::now(),
            history: History::default(),
            operations: BTreeMap::new(),
            placeholders: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            lives: Vec::new(),
            violation: None,
        }
    }

    /// Microseconds since the recorder was created.
    pub(super) fn now_us(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_micros()).expect("runs are short")
    }

    fn integrity_violation(&self, what: String) -> Violation {
        Violation::new(Rule::Integrity, self.now_us(), what)
    }

    /// Records a block (a batch of commands, or a session request) that a client sent to a node.
    fn record_block(&mut self, client: u64, bytes: &Bytes) -> Result<PendingRequest, Violation> {
        let block = Block::parse(bytes).map_err(|error| {
            self.integrity_violation(format!("client {client} sends what is no block: {error}"))
        })?;
        match block.kind {
            BlockKind::OpenSession => return Ok(PendingRequest::Open),
            BlockKind::CloseSession => return Ok(PendingRequest::Other),
            BlockKind::Commands => {}
        }
        let acknowledged = self.acknowledged.entry(block.session).or_default();
        *acknowledged = block.acked_below.max(*acknowledged);
        for (sequence, (_, command)) in (block.first_sequence.0..).zip(block.commands()) {
            let command = Request::decode_write(command).map_err(|error| {
                self.integrity_violation(format!(
                    "client {client} sends what is no command: {error:?}"
                ))
            })?;
            self.record_command(client, block.session, Sequence(sequence), command)?;
        }
        let (session, first) = (block.session, block.first_sequence);
        Ok(PendingRequest::Block { session, first, block: bytes.clone() })
    }

    /// Records a command or its retry.
    fn record_command(
        &mut self,
        client: u64,
        session: SessionId,
        sequence: Sequence,
        command: Request,
    ) -> Result<(), Violation> {
        let name = (session, sequence);
        let Some(operation) = self.operations.get(&name).copied() else {
            let action = Action::Command(command);
            let operation = self.history.invoke(client, self.now_us(), Some(name), action);
            self.operations.insert(name, operation);
            return Ok(());
        };
        let first = self.history.command(operation);
        let others = self.placeholders.entry(operation).or_default();
        if *first == command || others.contains(&command) {
            return Ok(());
        }
        others.push(command);
        // The placeholder for an abandoned command may arrive first, on another connection. But each sequence number
        // may have only one real command.
        let known: Vec<&Request> = others.iter().chain([first]).collect();
        if known.iter().filter(|command| !is_placeholder(command)).count() <= 1 {
            return Ok(());
        }
        let what = format!(
            "client {client} sends several commands {sequence} of session {session}: {known:?}"
        );
        Err(self.integrity_violation(what))
    }

    /// Records a read sent to a node.
    fn record_read(
        &mut self,
        client: u64,
        query: &[u8],
        is_stale: bool,
    ) -> Result<PendingRequest, Violation> {
        let query = Request::decode_read(query).map_err(|error| {
            self.integrity_violation(format!("client {client} sends what is no query: {error}"))
        })?;
        let action = if is_stale { Action::StaleQuery(query) } else { Action::Query(query) };
        Ok(PendingRequest::Query(self.history.invoke(client, self.now_us(), None, action)))
    }

    /// Records a node's answer.
    fn record_response(
        &mut self,
        client: u64,
        node: u64,
        purpose: PendingRequest,
        answer: WireAnswer,
        bodies: &mut Bodies,
    ) -> Result<(), Violation> {
        let now_us = self.now_us();
        match (answer, purpose) {
            (
                WireAnswer::Applied { index, results },
                PendingRequest::Block { session, first, block },
            ) => {
                let answer = Answer { at_us: now_us, index, block, results: results.clone() };
                self.history.answers.push(answer);
                self.record_block_results(session, first, index, results, bodies)
            }
            (WireAnswer::SessionOpened(session), PendingRequest::Open) => {
                self.history.sessions.push(OpenedSession { client, at_us: now_us, session });
                Ok(())
            }
            (WireAnswer::Answer { at, reply }, PendingRequest::Query(operation)) => {
                self.record_reply(operation, at, reply, bodies)
            }
            (WireAnswer::Stale { at, log_time, reply }, PendingRequest::Query(operation)) => {
                let by = (NodeId(node), self.lives[node_index(node)]);
                self.history.stale_reads.push(StaleRead { operation, by, log_time });
                self.record_reply(operation, at, reply, bodies)
            }
            // A refusal does not end the operation, because the client may retry.
            (_, _) => Ok(()),
        }
    }

    fn record_block_results(
        &mut self,
        session: SessionId,
        first: Sequence,
        index: LogIndex,
        results: Vec<Result<Reply, CommandError>>,
        bodies: &mut Bodies,
    ) -> Result<(), Violation> {
        let acknowledged = self.acknowledged.get(&session).copied().unwrap_or_default();
        let now_us = self.now_us();
        for (sequence, result) in (first.0..).map(Sequence).zip(results) {
            let operation = self.operations.get(&(session, sequence)).copied();
            let operation = operation.expect("its block was noted");
            match result {
                Ok(reply) => self.record_reply(operation, index, reply, bodies)?,
                Err(error @ CommandError::SessionExpired) => {
                    self.history.conclude(operation, now_us, Outcome::Failed { index, error });
                }
                Err(CommandError::SequenceGap { .. }) => {}
                Err(CommandError::ReplyForgotten) => {
                    let is_answered = self.history.operations[operation].returned_us != u64::MAX;
                    if !is_answered && sequence >= acknowledged {
                        let what = format!(
                            "command {sequence} of session {session}: its reply was forgotten at \
                             entry {index}, and the client never had it"
                        );
                        return Err(Violation::new(Rule::ExactlyOnce, now_us, what));
                    }
                }
            }
        }
        match bodies.next() {
            None => Ok(()),
            Some(_) => {
                Err(self.integrity_violation(format!("entry {index}: more bodies than replies")))
            }
        }
    }

    /// Records a reply, after checking the messages that came with it.
    fn record_reply(
        &mut self,
        operation: OperationId,
        index: LogIndex,
        reply: Reply,
        bodies: &mut Bodies,
    ) -> Result<(), Violation> {
        let (mut expected, mut messages) = (Vec::new(), Vec::new());
        Queues::bodies(&reply, &mut expected);
        for len in expected.iter().map(|body| body.len as usize) {
            let absent = || {
                self.integrity_violation(format!("{reply:?} came without a body of {len} bytes"))
            };
            let damaged =
                |why| self.integrity_violation(format!("a delivered message is damaged: {why}"));
            let body = bodies.next().filter(|body| body.len() == len).ok_or_else(absent)?;
            let message = Message::decode(&body).map_err(damaged)?;
            if !is_intact(message.id, &message.body) {
                return Err(self.integrity_violation(format!("{} has another's body", message.id)));
            }
            messages.push(message.id);
        }
        self.history.conclude(
            operation,
            self.now_us(),
            Outcome::Replied { index, reply, messages },
        );
        Ok(())
    }
}

/// The kind of a pending request, with the data needed to record its response.
#[derive(Clone, Debug)]
enum PendingRequest {
    Open,
    Block {
        session: SessionId,
        first: Sequence,
        block: Bytes,
    },
    Query(OperationId),
    /// A request that is not in the history, such as a watch or the closing of a session.
    Other,
}

/// One connection of a client to a node.
#[derive(Debug)]
pub(super) struct ConnectionTap {
    recorder: Arc<Mutex<Recorder>>,
    client: u64,
    node: u64,
    asked: FrameSplitter,
    answered: FrameSplitter,
    requests: BTreeMap<u64, PendingRequest>,
}

impl ConnectionTap {
    /// Starts recording a new connection from `client` to `node`.
    pub(super) fn new(recorder: Arc<Mutex<Recorder>>, client: u64, node: u64) -> Self {
        let (asked, answered) = (FrameSplitter::default(), FrameSplitter::default());
        Self { recorder, client, node, asked, answered, requests: BTreeMap::new() }
    }

    /// Records bytes sent to the node.
    pub(super) fn on_client_bytes(&mut self, bytes: &[u8]) {
        for frame in self.asked.push(bytes) {
            if let Err(violation) = self.on_request(&frame) {
                lock(&self.recorder).violation.get_or_insert(violation);
            }
        }
    }

    /// Records bytes received from the node.
    pub(super) fn on_node_bytes(&mut self, bytes: &[u8]) {
        for frame in self.answered.push(bytes) {
            if let Err(violation) = self.on_response(&frame) {
                lock(&self.recorder).violation.get_or_insert(violation);
            }
        }
    }

    fn on_request(&mut self, frame: &Frame) -> Result<(), Violation> {
        let Ok(ClientFrame::Call { request, call }) = read_client_frame(frame) else {
            return Ok(());
        };
        let mut recorder = lock(&self.recorder);
        let purpose = match call {
            Call::Propose => recorder.record_block(self.client, &frame.tail)?,
            Call::Query | Call::QueryHere => {
                recorder.record_read(self.client, &frame.tail, false)?
            }
            Call::QueryStale => recorder.record_read(self.client, &frame.tail, true)?,
            Call::ProposeWhenReady { .. } => {
                return Err(recorder.integrity_violation("a receive waits at the leader".into()));
            }
            Call::Watch { .. }
            | Call::EndWait
            | Call::Change(_)
            | Call::Transfer { .. }
            | Call::Status
            | Call::Backup(_) => PendingRequest::Other,
        };
        self.requests.insert(request, purpose);
        Ok(())
    }

    fn on_response(&mut self, frame: &Frame) -> Result<(), Violation> {
        let (mut recorder, node) = (lock(&self.recorder), self.node);
        if operator::is_admin_response(frame) {
            // A response to an operator's request; only its encoding is checked.
            return operator::read_admin_response(frame).map(drop).map_err(|why| {
                recorder.integrity_violation(format!(
                    "node {node} answers a question with no answer: {why}"
                ))
            });
        }
        let (frame, bodies) = read_server_frame(frame).map_err(|why| {
            recorder.integrity_violation(format!("node {node} says what is no frame: {why}"))
        })?;
        let ServerFrame::Response { request, answer, .. } = frame else { return Ok(()) };
        let Some(purpose) = self.requests.remove(&request) else { return Ok(()) };
        recorder.record_response(self.client, node, purpose, answer, &mut bodies.into_iter())
    }
}

/// Splits one direction of a connection into frames.
#[derive(Debug, Default)]
struct FrameSplitter {
    buffer: BytesMut,
    has_greeted: bool,
}

impl FrameSplitter {
    /// Returns the frames that these bytes complete, except the connection's first, which is the handshake.
    fn push(&mut self, bytes: &[u8]) -> Vec<Frame> {
        self.buffer.extend_from_slice(bytes);
        // The receiver closes the connection at a malformed frame, so nothing follows it.
        let frames = std::iter::from_fn(|| take_frame(&mut self.buffer).ok()?);
        frames.filter(|_| std::mem::replace(&mut self.has_greeted, true)).collect()
    }
}
