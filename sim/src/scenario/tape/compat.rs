//! Encodes a queue operation ([`Task`]) as text in an [`ClientOperation::Send`], because a new variant would break
//! programs that match on [`ClientOperation`].

use super::ask::{ClientOperation, Id, MessageToSend};
use super::task::Task;
use crate::line_parser::Words;

/// The reserved queue number that marks an encoded task. Each [`MessageToSend`] to it holds eight bytes of the task's
/// text.
const ENCODED_TASK_QUEUE: u64 = u64::MAX;

impl Task {
    pub(crate) fn to_ask(&self) -> ClientOperation {
        let letter = |chunk: &[u8]| {
            let mut text = [b' '; 8];
            text[..chunk.len()].copy_from_slice(chunk);
            MessageToSend {
                queue: ENCODED_TASK_QUEUE,
                id: Id { client: 0, ordinal: 0 },
                bytes: u64::from_le_bytes(text),
            }
        };
        ClientOperation::Send(self.to_string().as_bytes().chunks(8).map(letter).collect())
    }

    /// Decodes the queue operation that is encoded in `ask`, if there is one.
    pub(crate) fn of(ask: &ClientOperation) -> Option<Self> {
        let ClientOperation::Send(letters) = ask else { return None };
        letters.first().filter(|first| first.queue == ENCODED_TASK_QUEUE)?;
        let text = letters.iter().flat_map(|letter| letter.bytes.to_le_bytes()).collect();
        Self::read(&mut Words::of(&String::from_utf8(text).ok()?)).ok()
    }
}
