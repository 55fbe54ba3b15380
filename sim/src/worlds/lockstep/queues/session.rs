//! A client's side of one open session: which commands are unanswered, and what to send next.
//!
//! Assigns sequence numbers. A command never changes its sequence number; unanswered commands may be resent, oldest
//! first. Next: `client` decides when.

use crate::checkers::oracle::{Rule, Violation};
use crate::history::{Action, History, OperationId, Outcome, Request};
use bytes::Bytes;
use engine::api::CommandError;
use engine::ids::{LogIndex, MessageId, Sequence, SessionId};
use engine::session::block::BlockBuilder;
use queues::{Command, Reply};
use std::collections::VecDeque;

/// An invoked command; its contents are in the history.
#[derive(Clone, Copy, Debug)]
struct PendingCommand {
    operation: OperationId,
    is_answered: bool,
    /// Whether this is a send whose ids the cluster may forget as soon as their messages are removed.
    has_transient_ids: bool,
    /// Whether a leader has found this command too much work for one block with those before it.
    begins_block: bool,
}

/// An open session.
#[derive(Clone, Debug)]
pub(super) struct Session {
    id: SessionId,
    /// The sequence number of the first command in `pending`.
    first: Sequence,
    /// The oldest unanswered command and all later ones, in order.
    pending: VecDeque<PendingCommand>,
    /// How many of `pending` have been sent.
    sent: usize,
}

/// What the response to a batch (block) of commands means for the session.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum BlockOutcome {
    /// The commands that got their first reply in this response.
    Replies(Vec<OperationId>),
    /// The node found a gap in the sequence numbers, so the unanswered commands must be resent.
    Gap,
    /// The session has expired, and these commands remain unanswered.
    Expired(Vec<OperationId>),
}

/// A command's result with the ids of the messages that were delivered with it.
pub(super) type DecodedResult = Result<(Reply, Vec<MessageId>), CommandError>;

impl Session {
    /// A session that was just opened.
    pub(super) fn new(id: SessionId) -> Self {
        Self { id, first: Sequence(1), pending: VecDeque::new(), sent: 0 }
    }

    pub(super) fn id(&self) -> SessionId {
        self.id
    }

    /// The number of commands from the oldest unanswered one on, including later ones that were answered.
    pub(super) fn unanswered(&self) -> usize {
        self.pending.len()
    }

    /// Records a new command in the history, and queues it under the next sequence number.
    pub(super) fn invoke(
        &mut self,
        client: u64,
        now_us: u64,
        command: Request,
        has_transient_ids: bool,
        history: &mut History,
    ) {
        let sequence = Sequence(self.first.0 + self.pending.len() as u64);
        let action = Action::Command(command);
        let operation = history.invoke(client, now_us, Some((self.id, sequence)), action);
        let (is_answered, begins_block) = (false, false);
        self.pending.push_back(PendingCommand {
            operation,
            is_answered,
            has_transient_ids,
            begins_block,
        });
    }

    /// Makes the command with this sequence number the first of any block that has it.
    pub(super) fn end_blocks_before(&mut self, sequence: Sequence) {
        let place = sequence.0.checked_sub(self.first.0).and_then(|at| usize::try_from(at).ok());
        if let Some(pending) = place.and_then(|place| self.pending.get_mut(place)) {
            pending.begins_block = true;
        }
    }

    /// Marks all commands from the oldest unanswered one on as unsent, so that they are resent.
    pub(super) fn mark_for_resend(&mut self) {
        self.sent = 0;
    }

    /// The next batch of up to `commands_max` unsent commands, if there are any.
    pub(super) fn next_block(
        &mut self,
        commands_max: usize,
        history: &History,
    ) -> Option<(Sequence, Bytes)> {
        let first = Sequence(self.first.0 + self.sent as u64);
        let mut block = BlockBuilder::commands(self.id, first, self.first);
        for pending in self.pending.iter().skip(self.sent).take(commands_max) {
            if pending.begins_block && !block.is_empty() {
                break;
            }
            block.push_with(|out| match history.command(pending.operation) {
                Request::Command(Command::Send { messages }) if pending.has_transient_ids => {
                    Command::encode_send_with_transient_ids(messages, out);
                }
                command => command.encode_into(out),
            });
        }
        if block.is_empty() {
            return None;
        }
        self.sent += block.len();
        Some((first, Bytes::from(block.finish())))
    }

    /// Records the results of a command batch that starts at the sequence number `first`.
    ///
    /// # Errors
    /// [`Rule::ExactlyOnce`] if the cluster forgot a reply that the client had not acknowledged.
    pub(super) fn finish(
        &mut self,
        now_us: u64,
        first: Sequence,
        index: LogIndex,
        results: Vec<DecodedResult>,
        history: &mut History,
    ) -> Result<BlockOutcome, Violation> {
        let (mut replies, mut has_gap, mut is_expired) = (Vec::new(), false, false);
        for (sequence, result) in (first.0..).zip(results) {
            let place = sequence.checked_sub(self.first.0).and_then(|at| usize::try_from(at).ok());
            let Some(pending) = place.and_then(|place| self.pending.get_mut(place)) else {
                is_expired |= matches!(result, Err(CommandError::SessionExpired));
                continue;
            };
            if pending.is_answered {
                continue;
            }
            match result {
                Ok((reply, messages)) => {
                    pending.is_answered = true;
                    replies.push(pending.operation);
                    let outcome = Outcome::Replied { index, reply, messages };
                    history.conclude(pending.operation, now_us, outcome);
                }
                Err(CommandError::SequenceGap { .. }) => has_gap = true,
                Err(error @ CommandError::SessionExpired) => {
                    is_expired = true;
                    history.conclude(pending.operation, now_us, Outcome::Failed { index, error });
                }
                Err(CommandError::ReplyForgotten) => {
                    let explanation = format!(
                        "command {sequence} of session {}: its reply was forgotten at entry \
                         {index}, and the client never had it",
                        self.id
                    );
                    return Err(Violation::new(Rule::ExactlyOnce, now_us, explanation));
                }
            }
        }
        while self.pending.front().is_some_and(|pending| pending.is_answered) {
            self.pending.pop_front();
            self.first = self.first.next();
            self.sent = self.sent.saturating_sub(1);
        }
        if is_expired {
            let lost = self.pending.drain(..).filter(|pending| !pending.is_answered);
            return Ok(BlockOutcome::Expired(lost.map(|pending| pending.operation).collect()));
        }
        // A sequence gap needs no further retry if its commands were answered or resent in the meantime.
        Ok(if has_gap && replies.is_empty() {
            BlockOutcome::Gap
        } else {
            BlockOutcome::Replies(replies)
        })
    }
}
