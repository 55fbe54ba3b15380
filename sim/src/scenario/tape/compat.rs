//! Encodes a queue operation ([`Task`]) as text in an [`Ask::Send`], because a new variant would break programs that
//! match on [`Ask`].

use super::ask::{Ask, Id, Letter};
use super::task::Task;
use crate::line_parser::Words;

/// The reserved queue number that marks an encoded task. Each [`Letter`] to it holds eight bytes of the task's text.
const ENCODED_TASK_QUEUE: u64 = u64::MAX;

impl Task {
    pub(crate) fn to_ask(&self) -> Ask {
        let letter = |chunk: &[u8]| {
            let mut text = [b' '; 8];
            text[..chunk.len()].copy_from_slice(chunk);
            Letter {
                queue: ENCODED_TASK_QUEUE,
                id: Id { client: 0, ordinal: 0 },
                bytes: u64::from_le_bytes(text),
            }
        };
        Ask::Send(self.to_string().as_bytes().chunks(8).map(letter).collect())
    }

    /// Decodes the queue operation that is encoded in `ask`, if there is one.
    pub(crate) fn of(ask: &Ask) -> Option<Self> {
        let Ask::Send(letters) = ask else { return None };
        letters.first().filter(|first| first.queue == ENCODED_TASK_QUEUE)?;
        let text = letters.iter().flat_map(|letter| letter.bytes.to_le_bytes()).collect();
        Self::read(&mut Words::of(&String::from_utf8(text).ok()?)).ok()
    }
}
