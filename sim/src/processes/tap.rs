//! The history of a run, read from the clients' connections.
//!
//! A command is invoked when the proxy first hands its block to a node, on any connection, and returns with the first
//! answer from a node. So each interval contains the moment of effect and excludes delays inside the client library.
//! Blocks carry their session and sequence, and answers their index, so nothing is guessed. Never changes a byte. Next:
//! `judge`, which checks the history.

use crate::history::{Action, Answer, History, OpenedSession, OperationId, Outcome, StaleRead};
use crate::oracle::{Rule, Violation};
use crate::workload::is_intact;
use bytes::{Bytes, BytesMut};
use engine::api::CommandError;
use engine::block::{Block, BlockKind};
use engine::ids::{LogIndex, MessageId, NodeId, Sequence, SessionId};
use engine::queue::{Command, Message, Query, Reply};
use engine::wire::client::{
    Answer as WireAnswer, Call, ClientFrame, ServerFrame, read_client_frame, read_server_frame,
};
use engine::wire::{Frame, operator, take_frame};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// The client library replaces an abandoned command with a delete of a nonexistent message from this queue. If the
/// command is still in flight, either of the two may take effect.
const PLACEHOLDER_QUEUE: &str = "-";

/// What was seen of the clients so far.
#[derive(Debug)]
pub(super) struct Recorder {
    origin: Instant,
    history: History,
    operations: BTreeMap<(SessionId, Sequence), OperationId>,
    /// Other commands sent under an operation's sequence: placeholders, or the original if a placeholder overtook it.
    placeholders: BTreeMap<OperationId, Vec<Command>>,
    /// By session: the client has said that it has the replies below this.
    acknowledged: BTreeMap<SessionId, Sequence>,
    /// By node: how often its process was started.
    lives: BTreeMap<u64, u64>,
    violation: Option<Violation>,
}

impl Recorder {
    /// Nothing was seen yet; time begins now.
    pub(super) fn new() -> Self {
        Self {
            origin: Instant::now(),
            history: History::default(),
            operations: BTreeMap::new(),
            placeholders: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            lives: BTreeMap::new(),
            violation: None,
        }
    }

    /// Time since the beginning, microseconds.
    pub(super) fn now_us(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_micros()).expect("runs are short")
    }

    /// Records how often a node's process has been started.
    pub(super) fn lives(&mut self, node: u64, lives: u64) {
        self.lives.insert(node, lives);
    }

    /// Keeps the first violation.
    pub(super) fn judge(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.violation.get_or_insert(violation);
        }
    }

    /// The first violation found while recording.
    pub(super) fn violation(&self) -> Option<Violation> {
        self.violation.clone()
    }

    /// The numbers of all operations and of answered ones.
    pub(super) fn counts(&self) -> (u64, u64) {
        let operations = &self.history.operations;
        let answered = operations.iter().filter(|it| it.returned_us != u64::MAX).count();
        (operations.len() as u64, answered as u64)
    }

    /// Takes the history and the placeholders.
    pub(super) fn take(&mut self) -> (History, BTreeMap<OperationId, Vec<Command>>) {
        (std::mem::take(&mut self.history), std::mem::take(&mut self.placeholders))
    }

    fn integrity(&self, what: String) -> Violation {
        Violation::new(Rule::Integrity, self.now_us(), what)
    }

    /// Records a block sent to a node.
    fn propose(&mut self, client: u64, bytes: &Bytes) -> Result<Purpose, Violation> {
        let block = Block::parse(bytes).map_err(|error| {
            self.integrity(format!("client {client} sends what is no block: {error}"))
        })?;
        match block.kind {
            BlockKind::OpenSession => return Ok(Purpose::Open),
            BlockKind::CloseSession => return Ok(Purpose::Other),
            BlockKind::Commands => {}
        }
        let acknowledged = self.acknowledged.entry(block.session).or_default();
        *acknowledged = block.acked_below.max(*acknowledged);
        let now_us = self.now_us();
        for (sequence, (_, command)) in (block.first_sequence.0..).zip(block.commands()) {
            let command = Command::decode(command).map_err(|error| {
                self.integrity(format!("client {client} sends what is no command: {error:?}"))
            })?;
            self.note((client, now_us), (block.session, Sequence(sequence)), command)?;
        }
        let (session, first) = (block.session, block.first_sequence);
        Ok(Purpose::Block { session, first, bytes: bytes.clone() })
    }

    /// Records a command or its retry.
    fn note(
        &mut self,
        (client, now_us): (u64, u64),
        name: (SessionId, Sequence),
        command: Command,
    ) -> Result<(), Violation> {
        let Some(operation) = self.operations.get(&name).copied() else {
            let action = Action::Command(command);
            let operation = self.history.invoke(client, now_us, Some(name), action);
            self.operations.insert(name, operation);
            return Ok(());
        };
        let Action::Command(first) = &self.history.operations[operation].action else {
            unreachable!("only commands have a session and sequence");
        };
        let others = self.placeholders.entry(operation).or_default();
        if *first == command || others.contains(&command) {
            return Ok(());
        }
        others.push(command);
        // A placeholder may overtake its command on another connection, but only one real command is allowed.
        let known: Vec<&Command> = others.iter().chain([first]).collect();
        if known.iter().filter(|command| !is_placeholder(command)).count() <= 1 {
            return Ok(());
        }
        let (session, sequence) = name;
        let what = format!(
            "client {client} sends several commands {sequence} of session {session}: {known:?}"
        );
        Err(Violation::new(Rule::Integrity, now_us, what))
    }

    /// Records a read sent to a node.
    fn ask(&mut self, client: u64, query: &[u8], is_stale: bool) -> Result<Purpose, Violation> {
        let query = Query::decode(query).map_err(|error| {
            self.integrity(format!("client {client} sends what is no query: {error}"))
        })?;
        let action = if is_stale { Action::StaleQuery(query) } else { Action::Query(query) };
        let now_us = self.now_us();
        Ok(Purpose::Query(self.history.invoke(client, now_us, None, action)))
    }

    /// Records a node's answer.
    fn answer(
        &mut self,
        (client, node): (u64, u64),
        purpose: Purpose,
        answer: WireAnswer,
        bodies: Vec<Bytes>,
    ) -> Result<(), Violation> {
        let now_us = self.now_us();
        match (answer, purpose) {
            (
                WireAnswer::Applied { index, results },
                Purpose::Block { session, first, bytes: block },
            ) => {
                let results_of_block = results.clone();
                let answer = Answer { at_us: now_us, index, block, results: results_of_block };
                self.history.answers.push(answer);
                self.conclude_block((session, first), index, results, bodies)
            }
            (WireAnswer::SessionOpened(session), Purpose::Open) => {
                self.history.sessions.push(OpenedSession { client, at_us: now_us, session });
                Ok(())
            }
            (WireAnswer::Answer { at, reply }, Purpose::Query(operation)) => {
                self.conclude_query(operation, at, reply, bodies)
            }
            (WireAnswer::Stale { at, log_time, reply }, Purpose::Query(operation)) => {
                let by = (NodeId(node), self.lives.get(&node).copied().unwrap_or(0));
                self.history.stale_reads.push(StaleRead { operation, by, log_time });
                self.conclude_query(operation, at, reply, bodies)
            }
            // A refusal does not conclude the operation, because the client may retry.
            (_, _) => Ok(()),
        }
    }

    fn conclude_query(
        &mut self,
        operation: OperationId,
        index: LogIndex,
        reply: Reply,
        bodies: Vec<Bytes>,
    ) -> Result<(), Violation> {
        let messages = self.messages(&reply, &mut bodies.into_iter())?;
        let outcome = Outcome::Replied { index, reply, messages };
        let now_us = self.now_us();
        self.history.conclude(operation, now_us, outcome);
        Ok(())
    }

    fn conclude_block(
        &mut self,
        (session, first): (SessionId, Sequence),
        index: LogIndex,
        results: Vec<Result<Reply, CommandError>>,
        bodies: Vec<Bytes>,
    ) -> Result<(), Violation> {
        let mut bodies = bodies.into_iter();
        let acknowledged = self.acknowledged.get(&session).copied().unwrap_or_default();
        let now_us = self.now_us();
        for (sequence, result) in (first.0..).map(Sequence).zip(results) {
            let operation = self.operations.get(&(session, sequence)).copied();
            let operation = operation.expect("its block was noted");
            match result {
                Ok(reply) => {
                    let messages = self.messages(&reply, &mut bodies)?;
                    let outcome = Outcome::Replied { index, reply, messages };
                    self.history.conclude(operation, now_us, outcome);
                }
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
            Some(_) => Err(self.integrity(format!("entry {index}: more bodies than replies"))),
        }
    }

    /// Checks the messages that came with a reply, and gives their ids.
    fn messages(
        &self,
        reply: &Reply,
        bodies: &mut impl Iterator<Item = Bytes>,
    ) -> Result<Vec<MessageId>, Violation> {
        let lens: Vec<u32> = match reply {
            Reply::Received { deliveries, .. } => deliveries.iter().map(|it| it.len).collect(),
            Reply::Got(found) => found.iter().map(|it| it.len).collect(),
            Reply::Browsed(found) => found.iter().map(|it| it.len).collect(),
            Reply::SentOne(_)
            | Reply::SentMany(_)
            | Reply::Settled(_)
            | Reply::Deleted(_)
            | Reply::Purged(_)
            | Reply::Queues(_)
            | Reply::Available(_)
            | Reply::Configured
            | Reply::Moved { .. }
            | Reply::Invalid(_) => Vec::new(),
        };
        let mut ids = Vec::with_capacity(lens.len());
        for len in lens {
            let body = bodies.next().filter(|body| body.len() == len as usize);
            let message = body.map(|body| Message::decode(&body));
            match message {
                Some(Ok(message)) if is_intact(message.id, &message.body) => ids.push(message.id),
                Some(Ok(message)) => {
                    return Err(self.integrity(format!("{} has another's body", message.id)));
                }
                Some(Err(error)) => {
                    return Err(self.integrity(format!("a delivered message is damaged: {error}")));
                }
                None => {
                    let what = format!("{reply:?} came without a body of {len} bytes");
                    return Err(self.integrity(what));
                }
            }
        }
        Ok(ids)
    }
}

fn is_placeholder(command: &Command) -> bool {
    matches!(command, Command::Delete { queue, .. } if queue == PLACEHOLDER_QUEUE)
}

/// What a request was about.
#[derive(Clone, Debug)]
enum Purpose {
    Open,
    Block {
        session: SessionId,
        first: Sequence,
        bytes: Bytes,
    },
    Query(OperationId),
    /// A request that is not in the history, such as a watch or the closing of a session.
    Other,
}

/// One connection of a client to a node.
#[derive(Debug)]
pub(super) struct Conversation {
    recorder: Arc<Mutex<Recorder>>,
    client: u64,
    node: u64,
    asked: BytesMut,
    answered: BytesMut,
    /// The first frame each way is a greeting.
    has_greeted: [bool; 2],
    requests: BTreeMap<u64, Purpose>,
}

impl Conversation {
    /// A connection that was just made.
    pub(super) fn new(recorder: Arc<Mutex<Recorder>>, client: u64, node: u64) -> Self {
        Self {
            recorder,
            client,
            node,
            asked: BytesMut::new(),
            answered: BytesMut::new(),
            has_greeted: [false; 2],
            requests: BTreeMap::new(),
        }
    }

    /// Records bytes sent to the node.
    pub(super) fn asked(&mut self, bytes: &[u8]) {
        self.asked.extend_from_slice(bytes);
        while let Some(frame) = self.take(0) {
            let recorder = Arc::clone(&self.recorder);
            let mut recorder = recorder.lock().expect("the lock is not poisoned");
            let Ok(ClientFrame::Call { request, call }) = read_client_frame(&frame) else {
                continue;
            };
            let noted = match call {
                Call::Propose => recorder.propose(self.client, &frame.tail),
                Call::Query | Call::QueryHere => recorder.ask(self.client, &frame.tail, false),
                Call::QueryStale => recorder.ask(self.client, &frame.tail, true),
                Call::Watch { .. }
                | Call::Change(_)
                | Call::Transfer { .. }
                | Call::Status
                | Call::Backup(_) => Ok(Purpose::Other),
            };
            match noted {
                Ok(purpose) => drop(self.requests.insert(request, purpose)),
                Err(violation) => recorder.judge(Err(violation)),
            }
        }
    }

    /// Records bytes received from the node.
    pub(super) fn answered(&mut self, bytes: &[u8]) {
        self.answered.extend_from_slice(bytes);
        while let Some(frame) = self.take(1) {
            let recorder = Arc::clone(&self.recorder);
            let mut recorder = recorder.lock().expect("the lock is not poisoned");
            let node = self.node;
            if operator::is_told(&frame) {
                // An answer about the time; only its encoding is checked.
                if let Err(error) = operator::read_told(&frame) {
                    let what = format!("node {node} answers a question with no answer: {error}");
                    let violation = recorder.integrity(what);
                    recorder.judge(Err(violation));
                }
                continue;
            }
            match read_server_frame(&frame) {
                Ok((ServerFrame::Response { request, answer, .. }, bodies)) => {
                    let Some(purpose) = self.requests.remove(&request) else { continue };
                    let ends = (self.client, node);
                    let result = recorder.answer(ends, purpose, answer, bodies);
                    recorder.judge(result);
                }
                Ok((
                    ServerFrame::Status { .. } | ServerFrame::View(_) | ServerFrame::Pong(_),
                    _,
                )) => {}
                Err(error) => {
                    let what = format!("node {node} says what is no frame: {error}");
                    let violation = recorder.integrity(what);
                    recorder.judge(Err(violation));
                }
            }
        }
    }

    /// The next whole frame in one direction, 0 to the node and 1 from it, behind the greeting.
    fn take(&mut self, way: usize) -> Option<Frame> {
        let buffer = if way == 0 { &mut self.asked } else { &mut self.answered };
        loop {
            // The receiver closes the connection at a malformed frame, so nothing follows it.
            let frame = take_frame(buffer).ok()??;
            if std::mem::replace(&mut self.has_greeted[way], true) {
                return Some(frame);
            }
        }
    }
}
