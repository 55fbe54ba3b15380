//! Operations and inquiries in the shape of commands and queries, so that a [`History`](crate::history::History) can
//! hold them.
//!
//! Programs match the types of a history, which therefore get no new variants. An *envelope* is a value that no node
//! accepts: for an operation, a send to the queue without a name; for a description, a browse of no messages. Envelopes
//! never reach a node, because the worlds encode and decode requests here.

use engine::hlc::Hlc;
use engine::ids::{MessageId, Position};
use engine::queue::{Action, Command, Inquiry, Invalid, Message, Operation, Outcome, Query, Reply};

/// The envelope of an operation.
#[must_use]
pub fn wrap(operation: &Operation) -> Command {
    let (id, from, to, mut body) = (MessageId([0; 16]), String::new(), String::new(), Vec::new());
    operation.encode_into(&mut body);
    let message = Message { id, from, to, sent_at: Hlc::ZERO, headers: Vec::new(), body };
    Command::Send { messages: vec![message] }
}

/// The operation in an envelope; `None` for an ordinary command.
#[must_use]
pub fn open(command: &Command) -> Option<Operation> {
    Operation::decode(contents(command)?).ok()
}

/// The encoded operation in an envelope.
pub(crate) fn contents(command: &Command) -> Option<&[u8]> {
    let Command::Send { messages } = command else { return None };
    messages.first().filter(|first| first.to.is_empty()).map(|first| &*first.body)
}

/// Whether a command, or the operation in it, sends messages.
#[must_use]
pub fn is_send(command: &Command) -> bool {
    matches!(command, Command::Send { .. })
        && open(command).is_none_or(|operation| matches!(operation.action, Action::Send(_)))
}

/// Changes each message that a command, or the operation in it, sends.
pub fn change_messages(command: &mut Command, change: impl Fn(&mut Message)) {
    if let Some(mut operation) = open(command) {
        if let Action::Send(all) = &mut operation.action {
            all.iter_mut().for_each(|(message, _)| change(message));
            *command = wrap(&operation);
        }
    } else if let Command::Send { messages } = command {
        messages.iter_mut().for_each(change);
    }
}

/// Appends what a node gets for a command or an envelope.
pub fn encode_into(command: &Command, out: &mut Vec<u8>) {
    match contents(command) {
        Some(operation) => out.extend_from_slice(operation),
        None => command.encode_into(out),
    }
}

/// What a node gets for a command or an envelope.
#[must_use]
pub fn encode(command: &Command) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_into(command, &mut bytes);
    bytes
}

/// The inverse of [`encode`].
///
/// # Errors
/// The bytes are neither a command nor an operation.
pub fn decode(bytes: &[u8]) -> Result<Command, Invalid> {
    Operation::decode(bytes).map(|operation| wrap(&operation)).or_else(|_| Command::decode(bytes))
}

/// The envelope of [`Inquiry::Describe`].
#[must_use]
pub fn describe(queue: &str) -> Query {
    Query::Browse { queue: queue.to_owned(), after: None, max: 0 }
}

/// The envelope of [`Inquiry::DescribeInDetail`].
#[doc(hidden)]
#[must_use]
pub fn describe_in_detail(queue: &str) -> Query {
    Query::Browse { queue: queue.to_owned(), after: Some(Position::default()), max: 0 }
}

pub(crate) fn is_detailed(query: &Query) -> bool {
    matches!(query, Query::Browse { after: Some(_), max: 0, .. })
}

/// The queue that an envelope asks about; `None` for an ordinary query.
#[must_use]
pub fn described(query: &Query) -> Option<&str> {
    let Query::Browse { queue, max: 0, .. } = query else { return None };
    Some(queue)
}

/// What a node gets for a query or an envelope.
#[must_use]
pub fn encode_query(query: &Query) -> Vec<u8> {
    match described(query) {
        Some(queue) if is_detailed(query) => {
            Inquiry::DescribeInDetail { queue: queue.to_owned() }.encode()
        }
        Some(queue) => Inquiry::Describe { queue: queue.to_owned() }.encode(),
        None => query.encode(),
    }
}

/// The inverse of [`encode_query`].
///
/// # Errors
/// The bytes are neither a query nor a request for a description.
pub fn decode_query(bytes: &[u8]) -> Result<Query, Invalid> {
    match Inquiry::decode(bytes) {
        Some(Inquiry::Describe { queue }) => Ok(describe(&queue)),
        Some(Inquiry::DescribeInDetail { queue }) => Ok(describe_in_detail(&queue)),
        _ => Query::decode(bytes),
    }
}

/// A reply in full for an explanation, with an outcome decoded.
pub(crate) fn readable(reply: &Reply) -> String {
    match Outcome::with_details_of(reply) {
        Some((outcome, details)) if details.is_empty() => format!("{outcome:?}"),
        Some((outcome, details)) => format!("{outcome:?} with {details:?}"),
        None => format!("{reply:?}"),
    }
}
