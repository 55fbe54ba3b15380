//! Fixtures that the unit tests share.

use crate::history::{Action, History, Outcome, Request};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, MessageId};
use queues::{Message, Query, Reply};

pub(crate) fn id(number: u64) -> MessageId {
    MessageId(u128::from(number).to_le_bytes())
}

/// An empty message to a queue.
pub(crate) fn message(number: u64, queue: &str) -> Message {
    let (id, from, to) = (id(number), String::new(), queue.to_owned());
    Message { id, from, to, sent_at: Hlc::ZERO, headers: Vec::new(), body: Vec::new() }
}

/// A reply from the entry at `index`, without messages.
pub(crate) fn replied(index: u64, reply: Reply) -> Outcome {
    Outcome::Replied { index: LogIndex(index), reply, messages: Vec::new() }
}

/// Builds a history of completed reads, each given as (start time, end time, log index of the reply).
pub(crate) fn reads(action: fn(Request) -> Action, reads: &[(u64, u64, u64)]) -> History {
    let mut history = History::default();
    for &(invoked_us, returned_us, index) in reads {
        let read =
            history.invoke(0, invoked_us, None, action(Query::List { after: None, max: 1 }.into()));
        history.conclude(read, returned_us, replied(index, Reply::Queues(Vec::new())));
    }
    history
}
