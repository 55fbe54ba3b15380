//! Transactions: settlements, sends and publishes that take effect together or not at all. A publish is a transaction
//! without settlements.
//!
//! ```text
//!  | tag 12 | version 1 | number of puts | settlements | idempotency key | puts |
//!  put   | message | options | terms |
//! ```
//!
//! The settlements come first, so that their dead letters get places before the messages. Next: `verbs::transact`.

use super::invalid::{BadValue, Invalid};
use super::message::{LeaseRef, Message};
use super::operation::{CallId, Precondition, SendOptions, Settlement};
use super::request::{MessageWithOptions, check_settlement};
use super::topic::{SUBJECT_HEADER, check_topic_name};
use super::views::headers_of;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use engine::encoding::reader::Reader;
use engine::hlc::Hlc;
use engine::ids::MessageId;
use engine::state_machine::read_value;
use engine::{encoding, limits};

const TAG_TRANSACTION: u8 = 12;
const PREFIX: [u8; 2] = [TAG_TRANSACTION, 1];

/// Up to 4,096 settlements and 4,096 messages. Gives [`Outcome::Committed`](crate::Outcome::Committed), or a
/// refusal after which nothing has changed. Since level 8.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Transaction {
    /// Deliveries with their queues. Each must count by the rule of [`Action::Settle`](crate::Action::Settle),
    /// and stand only once.
    pub settle: Vec<(String, LeaseRef, Settlement)>,
    /// The messages, in order.
    pub put: Vec<Put>,
    /// The idempotency key, as in [`CallOptions::once`](crate::CallOptions::once). It counts in the whole
    /// cluster.
    pub once: Option<CallId>,
}

/// One message of a [`Transaction`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Put {
    /// The message; its `to` names the queue or topic.
    pub message: Message,
    /// Its options. Each copy gets them, but a group counts only in a grouped queue, and a priority only in others.
    pub options: SendOptions,
    /// What must hold of the queue or topic. A topic has to exist in any case.
    pub precondition: Precondition,
    /// `None` sends to a queue. Otherwise the message is published, and this names the filters that it passes.
    pub publish: Option<FilterChoice>,
}

/// Which of a topic's subscriptions with a filter policy take a message. The default suits a topic that never had any.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct FilterChoice {
    /// The revision of the policies that were evaluated, from [`Outcome::Filters`](crate::Outcome::Filters).
    /// With another than the current one the publish is refused.
    pub revision: u64,
    /// The ids of the subscriptions, ascending.
    pub chosen: Vec<u64>,
    /// Whether policies on the body cannot read it, so that their subscriptions miss the message. Since level 10.
    #[doc(hidden)]
    pub is_body_unreadable: bool,
}

// The last field is encoded as a term of its own.
impl Encode for FilterChoice {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.revision, &self.chosen).encode(encoder)
    }
}

impl<Context> Decode<Context> for FilterChoice {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(Self::new(Decode::decode(decoder)?, Decode::decode(decoder)?))
    }
}

bincode::impl_borrow_decode!(FilterChoice);

/// A qualifier of a put. The list can grow.
#[derive(Encode, Decode)]
enum Term {
    Publish(FilterChoice),
    Precondition(Precondition),
    Priority(u8),
    TimeToLive(u64),
    DeliverAt(u64),
    UnreadableBody,
}

/// A transaction whose messages are read in place.
#[derive(Debug)]
pub(crate) struct TransactionView<'a> {
    pub(crate) settle: Vec<(&'a str, LeaseRef, Settlement)>,
    pub(crate) put: Vec<PutView<'a>>,
    pub(crate) once: Option<CallId>,
}

#[derive(Debug)]
pub(crate) struct PutView<'a> {
    pub(crate) sending: MessageWithOptions<'a>,
    pub(crate) encoded: &'a [u8],
    pub(crate) precondition: Precondition,
    pub(crate) publish: Option<FilterChoice>,
}

impl FilterChoice {
    /// The choice with these fields.
    #[must_use]
    pub fn new(revision: u64, chosen: Vec<u64>) -> Self {
        Self { revision, chosen, is_body_unreadable: false }
    }
}

impl Put {
    /// Sends a message to the queue that it names.
    #[must_use]
    pub fn send(message: Message, options: SendOptions) -> Self {
        Self { message, options, precondition: Precondition::None, publish: None }
    }

    /// Publishes a message to the topic that it names.
    #[must_use]
    pub fn publish(message: Message, options: SendOptions) -> Self {
        Self { publish: Some(FilterChoice::default()), ..Self::send(message, options) }
    }

    fn terms(&self) -> Vec<Term> {
        let SendOptions { priority, ttl_millis, deliver_at_millis, .. } = self.options;
        let terms = [
            self.publish.clone().map(Term::Publish),
            (self.precondition != Precondition::None)
                .then_some(Term::Precondition(self.precondition)),
            (priority > 0).then_some(Term::Priority(priority)),
            ttl_millis.map(Term::TimeToLive),
            deliver_at_millis.map(Term::DeliverAt),
            self.publish.iter().any(|it| it.is_body_unreadable).then_some(Term::UnreadableBody),
        ];
        terms.into_iter().flatten().collect()
    }
}

impl Transaction {
    /// Appends this transaction's encoding, as it is stored in a block of commands.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        self.encode_with_times(|message| message.sent_at, out);
    }

    /// Like [`encode_into`](Self::encode_into), with the `sent_at` of each message from `sent_at`.
    pub fn encode_with_times(&self, mut sent_at: impl FnMut(&Message) -> Hlc, out: &mut Vec<u8>) {
        self.encode_with_ids_and_times(|message| (message.id, sent_at(message)), out);
    }

    /// Like [`encode_with_times`](Self::encode_with_times), and also replaces the ids.
    #[doc(hidden)]
    pub fn encode_with_ids_and_times(
        &self,
        mut id_and_time: impl FnMut(&Message) -> (MessageId, Hlc),
        out: &mut Vec<u8>,
    ) {
        out.extend_from_slice(&PREFIX);
        encoding::encode_into(&(self.put.len() as u64, &self.settle, self.once), out);
        for put in &self.put {
            let Message { id: _, from, to, sent_at: _, headers, body } = &put.message;
            let (id, sent_at) = id_and_time(&put.message);
            encoding::encode_into(&(id, from, to, sent_at, headers, body), out);
            encoding::encode_into(&(&put.options, put.terms()), out);
        }
    }

    /// Decodes a transaction. Does not check its values against their limits.
    ///
    /// # Errors
    /// [`Invalid::Undecodable`].
    pub fn decode(bytes: &[u8]) -> Result<Self, Invalid> {
        let TransactionView { settle, put, once } =
            TransactionView::decode(bytes).ok_or(Invalid::Undecodable)?;
        let put = put.into_iter().map(|PutView { sending, encoded, precondition, publish }| {
            let message = Message::decode(encoded).map_err(|_| Invalid::Undecodable)?;
            Ok(Put { message, options: sending.options, precondition, publish })
        });
        Ok(Self {
            settle: settle
                .into_iter()
                .map(|(queue, lease, how)| (queue.into(), lease, how))
                .collect(),
            put: put.collect::<Result<_, _>>()?,
            once,
        })
    }

    /// Whether these bytes are a transaction with a message.
    pub(crate) fn is_send(bytes: &[u8]) -> bool {
        bytes.strip_prefix(&PREFIX).is_some_and(|rest| rest.first().is_some_and(|count| *count > 0))
    }
}

impl<'a> TransactionView<'a> {
    pub(crate) fn decode(command: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(command.strip_prefix(&PREFIX)?);
        let puts = reader.varint()?;
        // Each item takes some bytes, so the input length bounds these loops, whatever the counts.
        let settle = (0..reader.varint()?).map(|_| {
            let queue = reader.string()?;
            let (lease, settlement) = read_value(&mut reader.0, "a settlement").ok()?;
            Some((queue, lease, settlement))
        });
        let settle = settle.collect::<Option<_>>()?;
        let once = read_value(&mut reader.0, "a call's id").ok()?;
        let put = (0..puts).map(|_| PutView::read(command, &mut reader)).collect::<Option<_>>()?;
        reader.is_empty().then_some(Self { settle, put, once })
    }

    pub(crate) fn needs_level_9(&self) -> bool {
        self.settle.iter().any(|it| it.2 == Settlement::Reject)
            || self.put.iter().any(|it| it.sending.options.deliver_at_millis.is_some())
    }

    pub(crate) fn needs_level_11(&self) -> bool {
        self.settle.iter().any(|it| matches!(it.2, Settlement::Defer { .. }))
    }

    /// Checks every name, count, duration and size against its limit.
    pub(crate) fn check(&self, body_bytes_max: u32) -> Result<(), BadValue> {
        let (settlements, messages) = (self.settle.len(), self.put.len());
        let max = limits::MESSAGES_PER_SEND_MAX;
        if settlements + messages == 0 || settlements.max(messages) > max {
            let problem = format!(
                "invalid size: {settlements} settlements and {messages} messages; it must not be empty, and may have \
                 {max} of each"
            );
            return Err(BadValue::new("the transaction", problem));
        }
        for (number, (queue, _, settlement)) in (1..).zip(&self.settle) {
            BadValue::check_queue_name("the queue's name", queue)
                .and_then(|()| Ok(check_settlement(*settlement)?))
                .map_err(|bad| bad.within(format!("settlement {number}")))?;
        }
        for (number, put) in (1..).zip(&self.put) {
            put.check(body_bytes_max).map_err(|bad| bad.within(format!("message {number}")))?;
        }
        Ok(())
    }
}

impl<'a> PutView<'a> {
    fn read(command: &'a [u8], reader: &mut Reader<'a>) -> Option<Self> {
        let sending = MessageWithOptions::read(command, reader)?;
        let encoded = &command[sending.sent.span()];
        let mut put = Self { sending, encoded, precondition: Precondition::None, publish: None };
        for _ in 0..reader.varint()? {
            match read_value(&mut reader.0, "a term").ok()? {
                Term::UnreadableBody => put.publish.as_mut()?.is_body_unreadable = true,
                Term::Publish(choice) => put.publish = Some(choice),
                Term::Precondition(precondition) => put.precondition = precondition,
                Term::Priority(priority) => put.sending.options.priority = priority,
                Term::TimeToLive(millis) => put.sending.options.ttl_millis = Some(millis),
                Term::DeliverAt(millis) => put.sending.options.deliver_at_millis = Some(millis),
            }
        }
        Some(put)
    }

    pub(crate) fn is_body_unreadable(&self) -> bool {
        self.publish.iter().any(|it| it.is_body_unreadable)
    }

    /// The name of the queue or topic.
    pub(crate) fn to(&self) -> &'a str {
        self.sending.sent.queue_name()
    }

    /// The value of the first subject header; empty without one.
    pub(crate) fn subject(&self) -> &'a [u8] {
        let subject = headers_of(self.encoded).find(|(name, _)| *name == SUBJECT_HEADER.as_bytes());
        subject.map_or(&[], |(_, value)| value)
    }

    fn check(&self, body_bytes_max: u32) -> Result<(), BadValue> {
        match &self.publish {
            None => BadValue::check_queue_name("the queue's name", self.to())?,
            Some(FilterChoice { chosen, .. }) => {
                check_topic_name(self.to())?;
                let subject_bytes = self.subject().len();
                BadValue::check_bytes("the subject", subject_bytes, 0..=limits::SUBJECT_BYTES_MAX)?;
                if chosen.len() > limits::FILTERS_PER_TOPIC_MAX
                    || !chosen.is_sorted_by(|a, b| a < b)
                {
                    return Err(BadValue::new(
                        "the chosen filters",
                        "the list of subscription ids is too long or unsorted",
                    ));
                }
            }
        }
        Ok(self.sending.check_contents(body_bytes_max)?)
    }
}
