//! The one type in which workloads, worlds and oracles handle a request to the queues.
//!
//! Next: `compat::envelope`, which converts it where a released type, such as a history, is accepted or returned.

use engine::queue::{
    Action, Command, Inquiry, Message, Operation, Query, TopicOperation, Transaction,
};
use std::borrow::Cow;

/// A write or a read.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Request<'a> {
    /// Borrowed from a history, as its bodies may be large.
    Command(Cow<'a, Command>),
    Operation(Operation),
    Transaction(Transaction),
    Topic(TopicOperation),
    Query(Query),
    Inquiry(Inquiry),
}

/// A request that a client is about to make.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct PlannedRequest {
    pub(crate) request: Request<'static>,
    /// The queue at which it first waits for a message, and the timeout in milliseconds.
    pub(crate) watch: Option<(String, u64)>,
}

impl From<Request<'static>> for PlannedRequest {
    fn from(request: Request<'static>) -> Self {
        Self { request, watch: None }
    }
}

impl Request<'_> {
    pub(crate) const fn is_read(&self) -> bool {
        matches!(self, Self::Query(_) | Self::Inquiry(_))
    }

    pub(crate) fn is_send(&self) -> bool {
        match self {
            Self::Command(it) => matches!(**it, Command::Send { .. }),
            Self::Operation(it) => matches!(it.action, Action::Send(_)),
            Self::Transaction(it) => !it.put.is_empty(),
            Self::Topic(_) | Self::Query(_) | Self::Inquiry(_) => false,
        }
    }

    pub(crate) fn change_messages(&mut self, change: impl Fn(&mut Message)) {
        match self {
            Self::Command(it) => {
                if let Command::Send { messages } = it.to_mut() {
                    messages.iter_mut().for_each(change);
                }
            }
            Self::Operation(Operation { action: Action::Send(all), .. }) => {
                all.iter_mut().for_each(|(message, _)| change(message));
            }
            Self::Transaction(it) => it.put.iter_mut().for_each(|put| change(&mut put.message)),
            Self::Operation(_) | Self::Topic(_) | Self::Query(_) | Self::Inquiry(_) => {}
        }
    }

    /// The wire encoding.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        match self {
            Self::Command(it) => it.encode_into(&mut bytes),
            Self::Operation(it) => it.encode_into(&mut bytes),
            Self::Transaction(it) => it.encode_into(&mut bytes),
            Self::Topic(it) => it.encode_into(&mut bytes),
            Self::Query(it) => return it.encode(),
            Self::Inquiry(it) => return it.encode(),
        }
        bytes
    }
}
