//! The protocol has no command that does nothing. A client that must use up a sequence number therefore deletes a
//! message from the queue `-`, which needs no permission. To keep that harmless, in a secured cluster nobody may send
//! to that queue.

use super::command::Command;
use crate::protocol::request::{Request, RequestKind};
use alloc::vec;
use engine::ids::MessageId;

const NOOP_QUEUE_NAME: &str = "-";

impl Command {
    /// A command that every user may send, and that has no effect if `unused` is a fresh id.
    #[doc(hidden)]
    #[must_use]
    pub fn noop(unused: MessageId) -> Self {
        Self::Delete { queue: NOOP_QUEUE_NAME.into(), ids: vec![unused] }
    }

    /// Whether this is a [`noop`](Self::noop).
    #[doc(hidden)]
    #[must_use]
    pub fn is_noop(&self) -> bool {
        matches!(self, Self::Delete { queue, .. } if queue == NOOP_QUEUE_NAME)
    }
}

pub(crate) fn is_noop(request: &Request<'_>) -> bool {
    matches!(request.verb, RequestKind::Remove(_)) && request.queue == NOOP_QUEUE_NAME
}

/// Whether every user may delete from the queue with this name.
pub(crate) fn is_reserved_queue_name(name: &str) -> bool {
    name == NOOP_QUEUE_NAME
}
