//! The first release has no command that does nothing. A client that must use up a sequence number therefore deletes a
//! message from the queue `-`, which needs no permission. To keep that harmless, in a secured cluster nobody may send
//! to that queue.

use super::v1::Command;
use crate::ids::MessageId;
use crate::queue::protocol::request::{Request, Verb};
use alloc::vec;

const QUEUE: &str = "-";

impl Command {
    /// A command that every user may send, and that has no effect if `unused` is a fresh id.
    #[doc(hidden)]
    #[must_use]
    pub fn noop(unused: MessageId) -> Self {
        Self::Delete { queue: QUEUE.into(), ids: vec![unused] }
    }

    /// Whether this is a [`noop`](Self::noop).
    #[doc(hidden)]
    #[must_use]
    pub fn is_noop(&self) -> bool {
        matches!(self, Self::Delete { queue, .. } if queue == QUEUE)
    }
}

pub(crate) fn is_noop(request: &Request<'_>) -> bool {
    matches!(request.verb, Verb::Remove(_)) && request.queue == QUEUE
}

/// Whether every user may delete from the queue with this name.
pub(crate) fn is_reserved(name: &str) -> bool {
    name == QUEUE
}
