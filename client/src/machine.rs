//! The client of a custom state machine: one call at a time, each command applied at most once.
//!
//! Owns the session. A command keeps its sequence number through every retry. If its outcome stays unknown, the session
//! is closed, so that it cannot take effect after a later command. The driver's sliding window cannot be used: it
//! needs a no-op command, which such a machine may lack. Next: `engine::wire::machine` for how replies are encoded.

use crate::api::Client;
use crate::error::{CallError, ConnectError, Rejected, Unknown};
use crate::handover::RawAnswer;
use crate::options::Options;
use crate::pass::Pass;
use bytes::Bytes;
use engine::api::{CommandError, Rejection, Shortage};
use engine::ids::{LogIndex, NodeId, Sequence, SessionId};
use engine::limits::{BLOCK_BYTES_MAX, COMMANDS_PER_BLOCK_MAX};
use engine::session::block::{BLOCK_HEADER_BYTES, BlockBuilder, LENGTH_BYTES};
use engine::state_machine::{MachineName, StateMachine};
use engine::wire::WireError;
use engine::wire::client::Call;
use engine::wire::machine::read_reply;
use queues::Reply;
use queues::wire::Answer;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;
use tokio::time::Instant;

/// A state machine's answer to a command or query.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct MachineAnswer<R> {
    /// The decoded reply.
    pub reply: R,
    /// The bodies that the reply refers to ([`StateMachine::bodies`]), in order; most machines have none.
    pub bodies: Vec<Bytes>,
}

/// Why a call of a [`MachineClient`] has no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MachineError<R: fmt::Debug> {
    /// The state machine refuses a command. None of the call's commands takes effect.
    #[error("the state machine rejected command {command} of the batch: {reply:?}")]
    Refused {
        /// The index of the command in the call, from 0.
        command: usize,
        /// The reason, from [`StateMachine::validate`].
        reply: R,
    },
    /// The commands exceed the count or size limit of one call. Nothing was sent.
    #[error(
        "batch too large: {count} commands and {bytes} bytes, and the limits are {COMMANDS_PER_BLOCK_MAX} commands \
         and {BLOCK_BYTES_MAX} bytes; split it"
    )]
    TooLarge {
        /// The number of commands in the call.
        count: usize,
        /// The encoded size of the commands, in bytes.
        bytes: usize,
    },
    /// Too many disks are nearly full to accept commands that store data. Nothing took effect.
    #[error(
        "writes are rejected: {} of {} voters are low on disk space; delete data or add disk space, then retry",
        .0.short.len(), .0.voters
    )]
    NoSpace(Shortage),
    /// A node could not read the call. Nothing took effect.
    #[error(
        "the leader rejected the call: {reason}; check that client and nodes are of compatible versions"
    )]
    Malformed {
        /// The reason given by the node.
        reason: String,
    },
    /// The call timed out before it reached a leader. Nothing took effect.
    #[error(
        "no leader reached within {} ms: {trouble}; check that a majority of the nodes is running, then retry",
        timeout.as_millis()
    )]
    Unreached {
        /// The call's timeout.
        timeout: Duration,
        /// The likely cause.
        trouble: String,
    },
    /// The commands may have taken effect, or may still do so until this client's next command is answered.
    #[error("outcome unknown: {trouble}; query the state machine before you retry")]
    Unknown {
        /// The likely reason why no answer arrived.
        trouble: String,
    },
    /// The answer is too large for the network, though a command took effect.
    #[error(
        "response too large: {bytes} bytes, and the limit is {max}; request less data at a time"
    )]
    AnswerTooLarge {
        /// The size of the answer, in bytes.
        bytes: u64,
        /// The size limit, in bytes.
        max: u64,
    },
    /// The log entry that the reply refers to is lost. A command still took effect.
    #[error(
        "data lost: no node has log entry {entry}, which the reply refers to; run `posthaste doctor`"
    )]
    BodyLost {
        /// The index of the lost entry.
        entry: LogIndex,
    },
    /// A reply that this build of the state machine cannot read, though a command took effect.
    #[error("{0}; use the same version of the state machine here and on the nodes")]
    Unreadable(WireError),
}

impl<R: fmt::Debug> MachineError<R> {
    /// Whether the call had no effect and never will, so that it can be made again.
    #[must_use]
    pub fn has_no_effect(&self) -> bool {
        match self {
            Self::Refused { .. }
            | Self::TooLarge { .. }
            | Self::NoSpace(_)
            | Self::Malformed { .. }
            | Self::Unreached { .. } => true,
            Self::Unknown { .. }
            | Self::AnswerTooLarge { .. }
            | Self::BodyLost { .. }
            | Self::Unreadable(_) => false,
        }
    }
}

type Outcome<M, T> = Result<T, MachineError<<M as StateMachine>::Reply>>;
type MachineAnswerOf<M> = MachineAnswer<<M as StateMachine>::Reply>;

#[derive(Clone, Copy, Debug)]
enum Session {
    Closed,
    Open {
        id: SessionId,
        next: Sequence,
    },
    /// The last command's outcome is unknown: it is in flight, or was when its call ended.
    Doubtful(SessionId),
}

/// A client of a cluster that replicates the custom state machine `M`, served by `node::run_machine`.
///
/// Makes one call at a time, each with a timeout, initially [`Options::timeout`]. Whatever happens to nodes and
/// connections, a command takes effect at most once. For throughput, batch commands in one call or use several clients.
///
/// For cluster operations (`nodes`, `members`, `status` and `transfer`), connect a [`Client`] to the
/// same cluster.
pub struct MachineClient<M> {
    client: Client,
    session: Session,
    timeout: Duration,
    machine: PhantomData<fn() -> M>,
}

impl<M> fmt::Debug for MachineClient<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MachineClient").field("session", &self.session).finish_non_exhaustive()
    }
}

impl<M: StateMachine> MachineClient<M> {
    /// Connects to a cluster of which at least one address (`host:port`) answers; the others are learned from it.
    ///
    /// # Errors
    /// Nobody answered within [`Options::connect_timeout`], or the cluster [denies](ConnectError::denied) access: it is
    /// secured, or replicates another machine.
    pub async fn connect(addresses: &[String], options: Options) -> Result<Self, ConnectError> {
        Self::begin(addresses, options, None).await
    }

    /// As [`connect`](Self::connect), to a secured cluster, with the credentials in `pass`.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub async fn connect_as(pass: Pass, options: Options) -> Result<Self, ConnectError> {
        Self::begin(&pass.nodes.clone(), options, Some(pass)).await
    }

    async fn begin(
        addresses: &[String],
        options: Options,
        pass: Option<Pass>,
    ) -> Result<Self, ConnectError> {
        let Options { timeout, connect_timeout, .. } = options;
        let client = Client::spawn(addresses, options, pass, Some(MachineName::of::<M>()))?;
        let client = client.connected(addresses, connect_timeout, connect_timeout).await?;
        Ok(Self { client, session: Session::Closed, timeout, machine: PhantomData })
    }

    /// Sets the timeout of later calls.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Applies a command and returns its reply.
    ///
    /// # Errors
    /// See [`MachineError`]: [`has_no_effect`](MachineError::has_no_effect) tells whether it can be repeated.
    pub async fn command(&mut self, command: &[u8]) -> Outcome<M, MachineAnswerOf<M>> {
        let answers = self.commands(&[command]).await?;
        Ok(answers.into_iter().next().expect("there is one answer per command"))
    }

    /// Applies up to 4,096 commands consecutively, with no others between them, and returns their replies in order. If
    /// the state machine refuses one, none takes effect.
    ///
    /// # Errors
    /// As [`command`](Self::command).
    pub async fn commands(
        &mut self,
        commands: &[impl AsRef<[u8]>],
    ) -> Outcome<M, Vec<MachineAnswerOf<M>>> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let bytes = commands.iter().map(|command| LENGTH_BYTES + command.as_ref().len());
        let (count, bytes) = (commands.len(), BLOCK_HEADER_BYTES + bytes.sum::<usize>());
        if count > COMMANDS_PER_BLOCK_MAX || bytes > BLOCK_BYTES_MAX {
            return Err(MachineError::TooLarge { count, bytes });
        }
        let until = Instant::now() + self.timeout;
        loop {
            let (id, first) = self.open_session(until).await?;
            // If the caller drops this future, the next command must not be mistaken for a retry of this one.
            self.session = Session::Doubtful(id);
            let ended = self.propose(id, first, commands, until).await;
            match &ended {
                Ok(Some(_)) => {
                    self.session = Session::Open { id, next: Sequence(first.0 + count as u64) };
                }
                Ok(None) => {
                    self.session = Session::Closed;
                    continue;
                }
                Err(error) if error.has_no_effect() => {
                    self.session = Session::Open { id, next: first };
                }
                Err(_) => {}
            }
            return ended.map(Option::unwrap_or_default);
        }
    }

    /// Runs a linearizable query: it sees every command already acknowledged to any client.
    ///
    /// # Errors
    /// See [`MachineError`]; a query never has an effect.
    pub async fn query(&mut self, query: &[u8]) -> Outcome<M, MachineAnswerOf<M>> {
        let until = Instant::now() + self.timeout;
        let query = Bytes::copy_from_slice(query);
        match self.client.raw_call(Call::Query, query, until).await {
            Ok(RawAnswer { answer: Answer::Answer { reply, .. }, tail: bodies, .. }) => {
                decode_answer::<M>(&reply, &mut bodies.into_iter())
            }
            answer => Err(self.to_machine_error(answer, false)),
        }
    }

    /// The current leader, as far as this client knows.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.client.admin().nodes().leader
    }

    /// Closes the session, which would otherwise expire after some minutes.
    ///
    /// # Errors
    /// No leader answered in time.
    pub async fn close(mut self) -> Outcome<M, ()> {
        self.close_session(Instant::now() + self.timeout).await
    }

    async fn close_session(&mut self, until: Instant) -> Outcome<M, ()> {
        let (Session::Open { id, .. } | Session::Doubtful(id)) = self.session else {
            return Ok(());
        };
        // Closing a session is safe to repeat, so an attempt with an unknown outcome does not matter.
        let block = Bytes::from(BlockBuilder::close_session(id));
        match self.client.raw_call(Call::Propose, block, until).await {
            Ok(RawAnswer { answer: Answer::SessionClosed, .. }) => self.session = Session::Closed,
            answer => return Err(self.to_machine_error(answer, false)),
        }
        Ok(())
    }

    /// Opens a session if needed; returns its id and the sequence number of its next command.
    async fn open_session(&mut self, until: Instant) -> Outcome<M, (SessionId, Sequence)> {
        if let Session::Open { id, next } = self.session {
            return Ok((id, next));
        }
        // Close the old session first, so that its unanswered commands cannot take effect later.
        self.close_session(until).await?;
        // Opening a session is safe to repeat, so an attempt with an unknown outcome does not matter.
        let block = Bytes::from(BlockBuilder::open_session());
        match self.client.raw_call(Call::Propose, block, until).await {
            Ok(RawAnswer { answer: Answer::SessionOpened(id), .. }) => Ok((id, Sequence(1))),
            answer => Err(self.to_machine_error(answer, false)),
        }
    }

    /// Proposes commands with their sequence numbers; `None` if the session has expired and none of them was applied.
    async fn propose(
        &mut self,
        session: SessionId,
        first: Sequence,
        commands: &[impl AsRef<[u8]>],
        until: Instant,
    ) -> Outcome<M, Option<Vec<MachineAnswerOf<M>>>> {
        let mut answers = Vec::with_capacity(commands.len());
        let (mut at_a_time, mut is_doubtful) = (commands.len(), false);
        while answers.len() < commands.len() {
            let rest = &commands[answers.len()..];
            let part = &rest[..at_a_time.min(rest.len())];
            let next = Sequence(first.0 + answers.len() as u64);
            let mut block = BlockBuilder::commands(session, next, first);
            part.iter().for_each(|command| block.push(command.as_ref()));
            let block = Bytes::from(block.finish());
            let asked = self.client.raw_call(Call::Propose, block, until).await;
            is_doubtful |= matches!(
                asked,
                Ok(RawAnswer { was_repeated: true, .. }) | Err(CallError::Unknown(_))
            );
            match asked {
                Ok(RawAnswer { answer: Answer::Applied { results, .. }, tail: bodies, .. }) => {
                    if !is_doubtful && results.contains(&Err(CommandError::SessionExpired)) {
                        return Ok(None);
                    }
                    let mut bodies = bodies.into_iter();
                    for result in results {
                        let trouble = |error: CommandError| error.to_string();
                        let reply = result.map_err(trouble);
                        let reply = reply.map_err(|trouble| MachineError::Unknown { trouble })?;
                        answers.push(decode_answer::<M>(&reply, &mut bodies)?);
                    }
                }
                Ok(RawAnswer {
                    answer: Answer::Invalid { command, reply }, tail: bodies, ..
                }) if !is_doubtful => {
                    let MachineAnswer { reply, .. } =
                        decode_answer::<M>(&reply, &mut bodies.into_iter())?;
                    return Err(MachineError::Refused { command: command as usize, reply });
                }
                // The commands are applied; resending them in smaller batches only fetches their replies.
                Ok(RawAnswer { answer: Answer::TooLarge { .. }, .. }) if part.len() > 1 => {
                    (at_a_time, is_doubtful) = (part.len() / 2, true);
                }
                answer => return Err(self.to_machine_error(answer, is_doubtful)),
            }
        }
        Ok(Some(answers))
    }

    /// Converts an unsuccessful answer, or a timeout, to an error.
    fn to_machine_error(
        &self,
        answer: Result<RawAnswer, CallError>,
        is_doubtful: bool,
    ) -> MachineError<M::Reply> {
        match answer.map(|it| it.answer) {
            Ok(Answer::TooLarge { bytes, max }) => MachineError::AnswerTooLarge { bytes, max },
            Ok(Answer::BodyMissing { entry, .. }) => MachineError::BodyLost { entry },
            Ok(Answer::Rejected(Rejection::NoSpace(shortage))) if !is_doubtful => {
                MachineError::NoSpace(shortage)
            }
            Ok(Answer::Rejected(rejection)) if !is_doubtful => {
                MachineError::Malformed { reason: rejection.to_string() }
            }
            Err(error) => {
                let trouble = match error {
                    CallError::Rejected(Rejected::Deadline { trouble, .. })
                    | CallError::Unknown(Unknown::Deadline { trouble, .. }) => trouble,
                    other => other.to_string(),
                };
                match is_doubtful {
                    true => MachineError::Unknown { trouble },
                    false => MachineError::Unreached { timeout: self.timeout, trouble },
                }
            }
            Ok(answer) => {
                let answer: String = format!("{answer:?}").chars().take(80).collect();
                MachineError::Unknown { trouble: format!("unexpected response: {answer}") }
            }
        }
    }
}

fn decode_answer<M: StateMachine>(
    placeholder: &Reply,
    bodies: &mut impl ExactSizeIterator<Item = Bytes>,
) -> Outcome<M, MachineAnswerOf<M>> {
    if *placeholder != queues::wire::PLACEHOLDER_REPLY {
        let reason = "the nodes serve queues, and not this state machine".into();
        return Err(MachineError::Unreadable(WireError::Decode { what: "a reply", reason }));
    }
    let (reply, bodies) = read_reply::<M>(bodies).map_err(MachineError::Unreadable)?;
    Ok(MachineAnswer { reply, bodies })
}
