//! The one type in which workloads, worlds, histories and oracles handle a request to the queues.

use queues::{
    Action, Command, Inquiry, Invalid, Message, Operation, Query, TopicOperation, Transaction,
};

/// A write or a read.
#[derive(Clone, PartialEq, Debug)]
pub enum Request {
    /// A write in the compact encoding.
    Command(Command),
    /// A write to one queue.
    Operation(Operation),
    /// A transaction or a publish.
    Transaction(Transaction),
    /// A write to one topic.
    Topic(TopicOperation),
    /// A read in the compact encoding.
    Query(Query),
    /// Any other read.
    Inquiry(Inquiry),
}

/// A request that a client is about to make.
#[derive(Clone, PartialEq, Debug)]
pub struct PlannedRequest {
    /// The request.
    pub request: Request,
    /// The queue at which it first waits for a message, and the timeout in milliseconds.
    pub watch: Option<(String, u64)>,
}

impl From<Request> for PlannedRequest {
    fn from(request: Request) -> Self {
        Self { request, watch: None }
    }
}

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        Self::Command(command)
    }
}

impl From<Query> for Request {
    fn from(query: Query) -> Self {
        Self::Query(query)
    }
}

impl Request {
    /// Decodes a write.
    ///
    /// # Errors
    /// The bytes are no write.
    pub fn decode_write(bytes: &[u8]) -> Result<Self, Invalid> {
        Operation::decode(bytes)
            .map(Self::Operation)
            .or_else(|_| Transaction::decode(bytes).map(Self::Transaction))
            .or_else(|_| TopicOperation::decode(bytes).map(Self::Topic))
            .or_else(|_| Command::decode(bytes).map(Self::Command))
    }

    pub(crate) fn decode_read(bytes: &[u8]) -> Result<Self, Invalid> {
        Inquiry::decode(bytes)
            .map_or_else(|| Query::decode(bytes).map(Self::Query), |it| Ok(Self::Inquiry(it)))
    }

    /// Whether the request changes nothing.
    #[must_use]
    pub const fn is_read(&self) -> bool {
        matches!(self, Self::Query(_) | Self::Inquiry(_))
    }

    pub(crate) fn is_send(&self) -> bool {
        match self {
            Self::Command(it) => matches!(it, Command::Send { .. }),
            Self::Operation(it) => matches!(it.action, Action::Send(_)),
            Self::Transaction(it) => !it.put.is_empty(),
            Self::Topic(_) | Self::Query(_) | Self::Inquiry(_) => false,
        }
    }

    pub(crate) fn change_messages(&mut self, change: impl Fn(&mut Message)) {
        match self {
            Self::Command(Command::Send { messages }) => messages.iter_mut().for_each(change),
            Self::Operation(Operation { action: Action::Send(all), .. }) => {
                all.iter_mut().for_each(|(message, _)| change(message));
            }
            Self::Transaction(it) => it.put.iter_mut().for_each(|put| change(&mut put.message)),
            Self::Command(_)
            | Self::Operation(_)
            | Self::Topic(_)
            | Self::Query(_)
            | Self::Inquiry(_) => {}
        }
    }

    pub(crate) fn encode_into(&self, out: &mut Vec<u8>) {
        match self {
            Self::Command(it) => it.encode_into(out),
            Self::Operation(it) => it.encode_into(out),
            Self::Transaction(it) => it.encode_into(out),
            Self::Topic(it) => it.encode_into(out),
            Self::Query(it) => out.extend(it.encode()),
            Self::Inquiry(it) => out.extend(it.encode()),
        }
    }

    /// The wire encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode_into(&mut bytes);
        bytes
    }
}
