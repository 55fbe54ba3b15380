//! Client-side helpers: they build a session's requests, and numbered test messages for the queues.

use crate::api::{Request, Response};
use crate::block::BlockBuilder;
use crate::hlc::Hlc;
use crate::ids::{MessageId, Sequence, SessionId};
use crate::queue::{Command, Message};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::ops::Range;

/// A client's side of a session, with one command in flight at a time. The default session is not open.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct Session {
    /// The id that the cluster gave the session.
    pub id: SessionId,
    /// The sequence number of the last command.
    pub last: Sequence,
}

impl Session {
    /// The request that opens a session.
    #[must_use]
    pub fn open_request() -> Request {
        Request::Propose(BlockBuilder::open_session().into())
    }

    /// Creates the session from the response to [`open_request`](Self::open_request).
    ///
    /// # Panics
    /// If no session was opened.
    #[must_use]
    pub fn from_response<R: Debug>(response: &Response<R>) -> Self {
        let Response::SessionOpened(id) = response else { panic!("no session: {response:?}") };
        Self { id: *id, last: Sequence::ZERO }
    }

    /// A request for the next command, which acknowledges all earlier replies. It takes effect once, however often it
    /// is submitted.
    pub fn request(&mut self, command: &[u8]) -> Request {
        self.last = self.last.next();
        let mut block = BlockBuilder::commands(self.id, self.last, self.last);
        block.push(command);
        Request::Propose(block.finish().into())
    }

    /// Makes the next command reuse the previous command's sequence number, for a retry or after a rejection.
    pub fn rewind(&mut self) {
        self.last = self.last.previous();
    }
}

/// The id of the [`message`] with this number.
#[must_use]
pub fn message_id(number: u64) -> MessageId {
    MessageId(u128::from(number).to_le_bytes())
}

/// A message to `queue`, without sender, send time or headers.
#[must_use]
pub fn message(queue: &str, number: u64, body: Vec<u8>) -> Message {
    let (id, to) = (message_id(number), queue.into());
    Message { id, from: String::new(), to, sent_at: Hlc::ZERO, headers: Vec::new(), body }
}

/// A command that sends one [`message`] for each number. Each body is filled with the lowest byte of its number.
#[must_use]
pub fn send(queue: &str, numbers: Range<u64>, body_bytes: usize) -> Command {
    let messages = numbers.map(|number| message(queue, number, vec![number as u8; body_bytes]));
    Command::Send { messages: messages.collect() }
}

/// Encodes a queue command.
#[must_use]
pub fn encode(command: &Command) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode_into(&mut bytes);
    bytes
}
