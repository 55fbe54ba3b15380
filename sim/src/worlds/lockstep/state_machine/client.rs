//! A client of a user's state machine: one operation at a time, retried until it is answered.
//!
//! Owns its session, so that a resent command takes effect once. The caller decides when to send; the client chooses
//! the node and the request. Deliberately simpler than the queues' clients, because the engine is tested elsewhere.
//! Next: `reference` checks the answers.

use super::reference::Reference;
use crate::checkers::oracle::{Rule, Violation};
use crate::scenario::Scenario;
use crate::support::streams::Stream;
use crate::worlds::lockstep::node::ClientRequest;
use engine::api::{CommandError, Rejection, Response};
use engine::ids::{Sequence, SessionId};
use engine::session::block::BlockBuilder;
use engine::state_machine::StateMachine;

/// A client's request to the state machine, in the state machine's own encoding.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// A write: it is applied exactly once on every node.
    Command(Vec<u8>),
    /// A read: it changes nothing, and sees every command that was answered before. Any node may answer it.
    Query(Vec<u8>),
}

/// What a client does after an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NextStep<R> {
    /// The session is open: send the command now.
    Ask,
    /// Retry after a pause.
    Retry,
    /// The operation is finished; without a reply if its outcome is unknown.
    Rest(Option<R>),
}

pub(super) struct Client {
    id: u64,
    nodes: u64,
    /// The node to which the client sends its requests.
    target: u64,
    /// The client's session, and the sequence number of its next command.
    session: Option<(SessionId, Sequence)>,
    /// The current operation.
    pub(super) operation: Option<Operation>,
    /// The number of the latest request. Answers and wake-ups with another number are obsolete.
    pub(super) asked: u64,
    pub(super) is_waiting: bool,
    /// The number of the current operation among those of all clients.
    pub(super) ordinal: usize,
    pub(super) stream: Stream,
}

impl Client {
    pub(super) fn new(scenario: &Scenario, id: u64) -> Self {
        Self {
            id,
            nodes: scenario.machines(),
            target: 1 + id % scenario.nodes,
            session: None,
            operation: None,
            asked: 0,
            is_waiting: false,
            ordinal: 0,
            stream: Stream::of(scenario.seed, "client of a state machine", id),
        }
    }

    pub(super) fn has_session(&self, session: SessionId) -> bool {
        self.session.is_some_and(|(own, _)| own == session)
    }

    /// The next request and its destination. After a timeout, a new destination is chosen at random.
    ///
    /// # Panics
    /// If there is no current operation.
    pub(super) fn next_request(&mut self) -> (u64, ClientRequest) {
        if self.is_waiting {
            self.target = self.stream.between(1, self.nodes);
        }
        self.is_waiting = true;
        self.asked += 1;
        let call =
            match (self.operation.as_ref().expect("the client has an operation"), self.session) {
                (Operation::Query(query), _) => ClientRequest::QueryHere(query.clone().into()),
                (Operation::Command(_), None) => {
                    ClientRequest::Propose(BlockBuilder::open_session().into())
                }
                (Operation::Command(command), Some((session, sequence))) => {
                    let mut block = BlockBuilder::commands(session, sequence, sequence);
                    block.push(command);
                    ClientRequest::Propose(block.finish().into())
                }
            };
        (self.target, call)
    }

    /// Handles the answer to the latest request.
    ///
    /// # Errors
    /// The answer contradicts the log, or rejects the request as malformed.
    pub(super) fn on_response<S: StateMachine>(
        &mut self,
        now_us: u64,
        response: Response<S::Reply>,
        reference: &mut Reference<S>,
    ) -> Result<NextStep<S::Reply>, Violation> {
        self.is_waiting = false;
        let reply = match response {
            Response::SessionOpened(session) => {
                self.session = Some((session, Sequence(1)));
                return Ok(NextStep::Ask);
            }
            Response::Applied { results, .. } => {
                let (session, sequence) = self.session.expect("it has sent a command");
                let reply = match results.into_iter().next().expect("one command, one result") {
                    Ok(reply) => reply,
                    // Whether the command took effect can no longer be known.
                    Err(CommandError::SessionExpired) => return Ok(self.give_up(None)),
                    Err(error) => {
                        let explanation =
                            format!("command {sequence} of session {session} was refused: {error}");
                        return Err(Violation::new(Rule::ExactlyOnce, now_us, explanation));
                    }
                };
                reference.check_reply(now_us, session, sequence, &reply)?;
                self.session = Some((session, sequence.next()));
                reply
            }
            Response::Answer { at, reply, .. } => {
                reference.check_read(now_us, self.id, at, &reply)?;
                reply
            }
            // Abandon the session: an earlier copy of the command may still take effect under this sequence number.
            Response::Invalid { reply, .. } => return Ok(self.give_up(Some(reply))),
            Response::TooLarge { .. } => return Ok(self.give_up(None)),
            Response::Rejected(Rejection::Malformed { reason }) => {
                let explanation = format!("client {} asks what no node takes: {reason}", self.id);
                return Err(Violation::new(Rule::Application, now_us, explanation));
            }
            Response::Rejected(Rejection::NotLeader { leader }) => {
                let other = self.stream.between(1, self.nodes);
                self.target = leader.map_or(other, |leader| leader.0);
                return Ok(NextStep::Retry);
            }
            Response::Rejected(_) | Response::Unknown { .. } | Response::BodyMissing { .. } => {
                return Ok(NextStep::Retry);
            }
            Response::SessionClosed
            | Response::Stale { .. }
            | Response::Changed { .. }
            | Response::Transferred { .. }
            | Response::Backup { .. }
            | Response::Ready
            | Response::TimedOut => unreachable!("this client sends no such request"),
        };
        self.operation = None;
        Ok(NextStep::Rest(Some(reply)))
    }

    fn give_up<R>(&mut self, refusal: Option<R>) -> NextStep<R> {
        (self.session, self.operation) = (None, None);
        NextStep::Rest(refusal)
    }
}
