//! Wraps the engine's newer request types in the older `Command` and `Query`, so that a
//! [`History`](crate::history::History) can hold them.
//!
//! Users' programs match on the enums of a history, so these cannot gain variants. The wrapper, called an *envelope*,
//! is a value that no node accepts: an operation or a transaction is wrapped in a send to the empty queue name, a
//! describe request in a browse of zero messages, and a read of topics in a list of zero queues. Envelopes never reach a
//! node, because the simulator's runners encode and decode requests here.

use crate::history::request::Request;
use engine::hlc::Hlc;
use engine::ids::{MessageId, Position};
use engine::queue::{
    Command, Inquiry, Invalid, Message, Operation, Query, TopicInquiry, TopicOperation, Transaction,
};
use std::borrow::Cow;

/// The contents of an envelope.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Wrapped {
    /// An operation on a queue.
    Operation(Operation),
    /// A transaction or a publish.
    Transaction(Transaction),
    /// An operation on a topic.
    Topic(TopicOperation),
}

impl Wrapped {
    fn decode(bytes: &[u8]) -> Result<Self, Invalid> {
        Operation::decode(bytes)
            .map(Self::Operation)
            .or_else(|_| Transaction::decode(bytes).map(Self::Transaction))
            .or_else(|_| TopicOperation::decode(bytes).map(Self::Topic))
    }
}

impl From<Wrapped> for Request<'_> {
    fn from(wrapped: Wrapped) -> Self {
        match wrapped {
            Wrapped::Operation(it) => Self::Operation(it),
            Wrapped::Transaction(it) => Self::Transaction(it),
            Wrapped::Topic(it) => Self::Topic(it),
        }
    }
}

impl<'a> From<&'a Command> for Request<'a> {
    fn from(command: &'a Command) -> Self {
        unwrap(command).map_or(Self::Command(Cow::Borrowed(command)), Self::from)
    }
}

impl From<Command> for Request<'_> {
    fn from(command: Command) -> Self {
        unwrap(&command).map_or(Self::Command(Cow::Owned(command)), Self::from)
    }
}

impl From<&Query> for Request<'_> {
    fn from(query: &Query) -> Self {
        match query.clone() {
            Query::Browse { queue, after: None, max: 0 } => {
                Self::Inquiry(Inquiry::Describe { queue })
            }
            Query::Browse { queue, max: 0, .. } => {
                Self::Inquiry(Inquiry::DescribeInDetail { queue })
            }
            other => open_inquiry(query)
                .map_or(Self::Query(other), |it| Self::Inquiry(Inquiry::Topics(it))),
        }
    }
}

impl Request<'_> {
    /// The released form of a write.
    pub(crate) fn into_command(self) -> Command {
        assert!(!self.is_read(), "{self:?} is a read");
        match self {
            Self::Command(command) => command.into_owned(),
            other => wrap_encoding(|out| *out = other.encode()),
        }
    }

    /// The released form of a read.
    pub(crate) fn into_query(self) -> Query {
        decode_query(&self.encode()).expect("workloads make only reads that a history can hold")
    }
}

/// Wraps an operation in a `Command`: a send to the empty queue name, with the encoded operation as its body.
#[must_use]
pub fn wrap(operation: &Operation) -> Command {
    wrap_encoding(|out| operation.encode_into(out))
}

/// Like [`wrap`], for a transaction.
#[must_use]
pub fn wrap_transaction(transaction: &Transaction) -> Command {
    wrap_encoding(|out| transaction.encode_into(out))
}

/// Like [`wrap`], for an operation on a topic.
#[must_use]
pub fn wrap_topic_operation(operation: &TopicOperation) -> Command {
    wrap_encoding(|out| operation.encode_into(out))
}

fn wrap_encoding(encode: impl FnOnce(&mut Vec<u8>)) -> Command {
    let (id, from, to, mut body) = (MessageId([0; 16]), String::new(), String::new(), Vec::new());
    encode(&mut body);
    let message = Message { id, from, to, sent_at: Hlc::ZERO, headers: Vec::new(), body };
    Command::Send { messages: vec![message] }
}

/// Extracts whatever an envelope holds; `None` for an ordinary command.
#[must_use]
pub fn unwrap(command: &Command) -> Option<Wrapped> {
    Wrapped::decode(wrapped_operation_bytes(command)?).ok()
}

/// Extracts the operation that [`wrap`] put into a command; `None` for any other command.
#[must_use]
pub fn open(command: &Command) -> Option<Operation> {
    Operation::decode(wrapped_operation_bytes(command)?).ok()
}

/// The encoded contents of an envelope; `None` for an ordinary command.
pub(crate) fn wrapped_operation_bytes(command: &Command) -> Option<&[u8]> {
    let Command::Send { messages } = command else { return None };
    messages.first().filter(|first| first.to.is_empty()).map(|first| &*first.body)
}

/// Whether a command, or the operation that it wraps, sends messages.
#[must_use]
pub fn is_send(command: &Command) -> bool {
    Request::from(command).is_send()
}

/// Applies `change` to each message sent by a command or by the operation that it wraps.
pub fn change_messages(command: &mut Command, change: impl Fn(&mut Message)) {
    let mut request = Request::from(&*command);
    request.change_messages(change);
    *command = request.into_command();
}

/// Appends the wire encoding of a command, or of the operation that it wraps, to `out`.
pub fn encode_into(command: &Command, out: &mut Vec<u8>) {
    match wrapped_operation_bytes(command) {
        Some(operation) => out.extend_from_slice(operation),
        None => command.encode_into(out),
    }
}

/// The wire encoding of a command, or of the operation that it wraps.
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
    match Wrapped::decode(bytes) {
        Ok(_) => Ok(wrap_encoding(|out| out.extend_from_slice(bytes))),
        Err(_) => Command::decode(bytes),
    }
}

/// The `Query` that stands for a read of topics in a history: a list of zero queues, whose cursor has one character for
/// each byte of the inquiry.
#[must_use]
pub fn wrap_inquiry(inquiry: TopicInquiry) -> Query {
    let after = Inquiry::Topics(inquiry).encode().into_iter().map(char::from).collect();
    Query::List { after: Some(after), max: 0 }
}

/// Extracts the read that [`wrap_inquiry`] put into a query; `None` for any other query.
#[must_use]
pub fn open_inquiry(query: &Query) -> Option<TopicInquiry> {
    let Query::List { after: Some(after), max: 0 } = query else { return None };
    let bytes: Vec<u8> = after.chars().map(|it| u8::try_from(it).ok()).collect::<Option<_>>()?;
    let Inquiry::Topics(inquiry) = Inquiry::decode(&bytes)? else { return None };
    Some(inquiry)
}

/// The `Query` that stands for [`Inquiry::Describe`] in a history: a browse of zero messages.
#[must_use]
pub fn describe(queue: &str) -> Query {
    Query::Browse { queue: queue.to_owned(), after: None, max: 0 }
}

/// The `Query` that stands for [`Inquiry::DescribeInDetail`] in a history.
#[doc(hidden)]
#[must_use]
pub fn describe_in_detail(queue: &str) -> Query {
    Query::Browse { queue: queue.to_owned(), after: Some(Position::default()), max: 0 }
}

/// The queue's name if `query` stands for a describe request; `None` for an ordinary query.
#[must_use]
pub fn describe_target_queue(query: &Query) -> Option<&str> {
    let Query::Browse { queue, max: 0, .. } = query else { return None };
    Some(queue)
}

#[doc(hidden)]
pub use describe_target_queue as described;

/// The wire encoding of a query, or of the describe request that it stands for.
#[must_use]
pub fn encode_query(query: &Query) -> Vec<u8> {
    Request::from(query).encode()
}

/// The inverse of [`encode_query`].
///
/// # Errors
/// The bytes are neither a query nor a request for a description.
pub fn decode_query(bytes: &[u8]) -> Result<Query, Invalid> {
    match Inquiry::decode(bytes) {
        Some(Inquiry::Describe { queue }) => Ok(describe(&queue)),
        Some(Inquiry::DescribeInDetail { queue }) => Ok(describe_in_detail(&queue)),
        Some(Inquiry::Topics(inquiry)) => Ok(wrap_inquiry(inquiry)),
        _ => Query::decode(bytes),
    }
}
