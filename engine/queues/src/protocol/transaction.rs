//! Transactions: settlements, sends and publishes that take effect together or not at all. A publish is a transaction
//! without settlements.
//!
//! ```text
//!  | tag 12 | version 1 | number of puts | settlements | idempotency key | puts |
//!  put   | message | options | terms |
//! ```
//!
//! The settlements come first, so that their dead letters get places before the messages. The results of jobs are the last
//! puts. Next: `verbs::transact`.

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
    /// The results of jobs, each with the index of its acknowledgement in `settle`, ascending. Its `to` names that
    /// queue. A result is stored only if its job is kept. Since level 11.
    pub results: Vec<(u32, Message)>,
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
    Track,
    ResultOf(u32),
}

/// A transaction whose messages are read in place.
#[derive(Debug)]
pub(crate) struct TransactionView<'a> {
    pub(crate) settle: Vec<(&'a str, LeaseRef, Settlement)>,
    pub(crate) put: Vec<PutView<'a>>,
    pub(crate) once: Option<CallId>,
    pub(crate) results: Vec<(u32, PutView<'a>)>,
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
            self.options.track.then_some(Term::Track),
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
        let count = (self.put.len() + self.results.len()) as u64;
        encoding::encode_into(&(count, &self.settle, self.once), out);
        let mut write = |message: &Message, options: &SendOptions, terms: &[Term]| {
            let Message { id: _, from, to, sent_at: _, headers, body } = message;
            let (id, sent_at) = id_and_time(message);
            encoding::encode_into(&(id, from, to, sent_at, headers, body), out);
            encoding::encode_into(&(options, terms), out);
        };
        self.put.iter().for_each(|put| write(&put.message, &put.options, &put.terms()));
        for (ordinal, result) in &self.results {
            write(result, &SendOptions::default(), &[Term::ResultOf(*ordinal)]);
        }
    }

    /// Decodes a transaction. Does not check its values against their limits.
    ///
    /// # Errors
    /// [`Invalid::Undecodable`].
    pub fn decode(bytes: &[u8]) -> Result<Self, Invalid> {
        let TransactionView { settle, put, once, results } =
            TransactionView::decode(bytes).ok_or(Invalid::Undecodable)?;
        let results = results.into_iter().map(|(ordinal, it)| {
            Ok((ordinal, Message::decode(it.encoded).map_err(|_| Invalid::Undecodable)?))
        });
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
            results: results.collect::<Result<_, _>>()?,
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
        let (mut put, mut results) = (Vec::new(), Vec::new());
        for _ in 0..puts {
            match PutView::read(command, &mut reader)? {
                (it, Some(ordinal)) => results.push((ordinal, it)),
                (it, None) if results.is_empty() => put.push(it),
                (_, None) => return None,
            }
        }
        reader.is_empty().then_some(Self { settle, put, once, results })
    }

    /// The puts and then the results, which is their order in the command.
    pub(crate) fn messages(&self) -> impl Iterator<Item = &PutView<'a>> {
        self.put.iter().chain(self.results.iter().map(|it| &it.1))
    }

    pub(crate) fn needs_level_9(&self) -> bool {
        self.settle.iter().any(|it| it.2 == Settlement::Reject)
            || self.put.iter().any(|it| it.sending.options.deliver_at_millis.is_some())
    }

    pub(crate) fn needs_level_11(&self) -> bool {
        self.settle.iter().any(|it| it.2.needs_level_11())
            || !self.results.is_empty()
            || self.put.iter().any(|it| it.sending.options.track)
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
        self.check_results(body_bytes_max).map_err(|bad| bad.within("a result".into()))
    }

    fn check_results(&self, body_bytes_max: u32) -> Result<(), BadValue> {
        let is_placed = |(ordinal, it): &(u32, PutView<'_>)| {
            let settlement = self.settle.get(*ordinal as usize);
            settlement.is_some_and(|(queue, _, how)| *queue == it.to() && how.is_acknowledgement())
                && it.publish.is_none()
        };
        if !self.results.is_sorted_by(|a, b| a.0 < b.0) || !self.results.iter().all(is_placed) {
            return Err(BadValue::new("its job", "it needs an acknowledgement of its own"));
        }
        self.results.iter().try_for_each(|(_, it)| it.check(body_bytes_max))
    }
}

impl<'a> PutView<'a> {
    /// Also returns the settlement whose result it is.
    fn read(command: &'a [u8], reader: &mut Reader<'a>) -> Option<(Self, Option<u32>)> {
        let mut result_of = None;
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
                Term::Track => put.sending.options.track = true,
                Term::ResultOf(ordinal) => result_of = Some(ordinal),
            }
        }
        Some((put, result_of))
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
            Some(_) if self.sending.options.track => {
                let problem =
                    "a publish cannot be tracked; set keep_finished on the queues that subscribe";
                return Err(BadValue::new("the option `track`", problem));
            }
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
