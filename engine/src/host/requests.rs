//! Builds the requests of a client's session.

use crate::api::{Request, Response};
use crate::ids::{Sequence, SessionId};
use crate::session::block::BlockBuilder;
use core::fmt::Debug;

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
