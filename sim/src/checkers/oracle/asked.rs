//! Checks that each command in the log is the command that a client sent under that session and sequence.
//!
//! Owns the index of the history's commands. Compares encodings in place, because most of a run's bytes pass through
//! here. Next: `replay`, which looks up each command that takes effect.

use super::model::CommandKey;
use super::{Rule, Violation};
use crate::history::{Action, History, OperationId, Request};
use crate::support::fixed_hash::DeterministicHash;
use engine::ids::{LogIndex, Sequence, SessionId};
use engine::wire;
use queues::{Command, Message};
use std::collections::HashMap;

/// The commands that clients sent, indexed by session and sequence.
#[derive(Clone, Debug)]
pub(super) struct SentCommands {
    /// The operations of each session, sorted by sequence number.
    sessions: HashMap<SessionId, Vec<(Sequence, OperationId)>, DeterministicHash>,
    /// How many operations of the history are indexed.
    seen: usize,
    /// Scratch buffer for encodings.
    encoded: Vec<u8>,
    /// The encoding of a send without messages: the prefix of every send.
    empty_send: Vec<u8>,
}

impl SentCommands {
    pub(super) fn new() -> Self {
        let mut empty_send = Vec::new();
        Command::Send { messages: Vec::new() }.encode_into(&mut empty_send);
        Self { sessions: HashMap::default(), seen: 0, encoded: Vec::new(), empty_send }
    }

    /// Indexes the operations invoked since the last call.
    pub(super) fn index_new_commands(&mut self, history: &History) {
        for (id, operation) in history.operations.iter().enumerate().skip(self.seen) {
            let Some((session, sequence)) = operation.command else { continue };
            let asked = self.sessions.entry(session).or_default();
            // The insertion point is nearly always the end of the list, because clients use rising sequence numbers.
            let at = asked.partition_point(|(other, _)| *other <= sequence);
            asked.insert(at, (sequence, id));
        }
        self.seen = history.operations.len();
    }

    /// The operation with this session and sequence; the latest, if there are several.
    pub(super) fn operation(&self, (session, sequence): CommandKey) -> Option<OperationId> {
        let asked = self.sessions.get(&session)?;
        let after = asked.partition_point(|(other, _)| *other <= sequence);
        let (found, id) = *asked.get(after.checked_sub(1)?)?;
        (found == sequence).then_some(id)
    }

    /// Returns the command sent with the session and sequence in `name`, after checking it against `bytes` from the
    /// entry at `index`.
    pub(super) fn find_and_verify_command<'h>(
        &mut self,
        history: &'h History,
        index: LogIndex,
        name: CommandKey,
        bytes: &[u8],
    ) -> Result<(OperationId, &'h Request), Violation> {
        let (session, sequence) = name;
        let decode = || {
            Request::decode_write(bytes).map_err(|invalid| {
                let explanation = format!("entry {index} holds a bad command: {invalid}");
                Violation::new(Rule::Integrity, 0, explanation)
            })
        };
        let Some(id) = self.operation(name) else {
            let command = decode()?;
            let explanation = format!(
                "entry {index} holds command {sequence} of session {session}, which nobody sent: \
                 {command:?}"
            );
            return Err(Violation::new(Rule::Linearizability, 0, explanation));
        };
        let operation = &history.operations[id];
        if let Action::Command(sent) = &operation.action {
            // Compare the encodings first: if they are equal, the logged command need not be decoded.
            if self.is_encoding_of(sent, bytes) || *sent == decode()? {
                return Ok((id, sent));
            }
        }
        let explanation = format!(
            "entry {index} holds another command {sequence} of session {session} than was sent: {:?}, \
             sent was {:?}",
            decode()?,
            operation.action
        );
        let violation = Violation::new(Rule::Linearizability, operation.invoked_us, explanation);
        Err(violation.about(history, [operation]))
    }

    /// Whether `bytes` are the encoding of a command.
    fn is_encoding_of(&mut self, command: &Request, bytes: &[u8]) -> bool {
        if let Request::Command(Command::Send { messages }) = command {
            let mut rest = bytes.strip_prefix(&*self.empty_send);
            return messages.iter().all(|message| {
                rest =
                    rest.and_then(|rest| strip_encoded_message(message, rest, &mut self.encoded));
                rest.is_some()
            }) && rest.is_some_and(<[u8]>::is_empty);
        }
        self.encoded.clear();
        command.encode_into(&mut self.encoded);
        self.encoded == bytes
    }
}

/// Strips the length-prefixed encoding of `message` from the start of `bytes`; `None` if it differs. The body is
/// compared in place; `head` is a scratch buffer for the fields before it.
fn strip_encoded_message<'b>(
    message: &Message,
    bytes: &'b [u8],
    head: &mut Vec<u8>,
) -> Option<&'b [u8]> {
    let (len, rest) = bytes.split_first_chunk()?;
    let (encoded, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    let Message { id, from, to, sent_at, headers, body } = message;
    head.clear();
    wire::encode_into(&(id, from, to, sent_at, headers, body.len()), head);
    (encoded.strip_prefix(&**head)? == body).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::message;
    use engine::hlc::Hlc;

    fn send(header: &str, body: &[u8]) -> Request {
        let headers = vec![("name".to_owned(), header.to_owned())];
        let (from, body) = ("a".to_owned(), body.to_vec());
        let message = Message { from, sent_at: Hlc(7), headers, body, ..message(1, "b") };
        Command::Send { messages: vec![message.clone(), message] }.into()
    }

    #[test]
    fn another_command_than_was_sent_is_noticed() {
        let purge = |queue: &str| Request::from(Command::Purge { queue: queue.to_owned() });
        let all =
            [send("x", b"body"), send("y", b"body"), send("x", b"bode"), purge("b"), purge("c")];
        for (sent, held) in all.iter().flat_map(|sent| all.iter().map(move |held| (sent, held))) {
            let (mut history, mut asked) = (History::default(), SentCommands::new());
            let name = (SessionId(1), Sequence(1));
            history.invoke(0, 1, Some(name), Action::Command(sent.clone()));
            asked.index_new_commands(&history);
            let mut bytes = Vec::new();
            held.encode_into(&mut bytes);
            let found = asked.find_and_verify_command(&history, LogIndex(2), name, &bytes);
            assert_eq!(found.is_ok(), sent == held, "{sent:?} {held:?}");
            assert_eq!(asked.is_encoding_of(sent, &bytes), sent == held);
            let other = (SessionId(1), Sequence(2));
            assert!(
                asked.find_and_verify_command(&history, LogIndex(2), other, &bytes).is_err(),
                "nobody sent it"
            );
        }
    }
}
