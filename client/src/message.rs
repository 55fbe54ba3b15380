//! The types of sent and received messages.
//!
//! Owns what a caller fills in ([`NewMessage`]) and what it gets ([`Delivery`], [`Stored`]), and the checks that need
//! no node. The limits themselves are defined by the engine.

use crate::error::{CallError, Unknown};
use engine::access::VerifiedSenders;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, MessageId, Position};
use engine::limits;
use queues::{Invalid, LeaseRef, Message, Receipt, SUBJECT_HEADER, TENANT_HEADER, is_copy};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// A message to be sent. A string or a byte vector converts into a message with that body: `"boots".into()`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NewMessage {
    /// The message id; the client generates one if `None`. Sending the same id again has no effect. An id that
    /// [`Client`](crate::Client) generates by itself may be dropped from deduplication as soon as its message has left
    /// the queue.
    pub id: Option<MessageId>,
    /// The sender's name, at most 255 bytes. In a secured cluster it must be the user's name (the default) or a name
    /// under it, such as `shop/till-3`.
    pub from: String,
    /// The queue, 1 to 255 bytes.
    pub to: String,
    /// Key-value pairs: at most 32, of at most 1 KiB each.
    pub headers: Vec<(String, String)>,
    /// The payload, up to the cluster's size limit (1 MiB by default).
    pub body: Vec<u8>,
}

impl NewMessage {
    /// An empty message to `queue`.
    #[must_use]
    pub fn to(queue: impl Into<String>) -> Self {
        Self { to: queue.into(), ..Self::default() }
    }

    /// Sets the body.
    #[must_use]
    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self
    }

    /// Sets the id; see [`Client::mint_id`](crate::Client::mint_id).
    #[must_use]
    pub fn id(mut self, id: MessageId) -> Self {
        self.id = Some(id);
        self
    }

    /// Sets the sender's name.
    #[must_use]
    pub fn from(mut self, sender: impl Into<String>) -> Self {
        self.from = sender.into();
        self
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.push((key.into(), value.into()));
        self
    }

    /// Sets the subject, by which the subscriptions of a topic choose: up to 255 bytes of words, parted by dots.
    #[must_use]
    pub fn subject(mut self, subject: impl Into<String>) -> Self {
        self.headers.retain(|(name, _)| name != SUBJECT_HEADER);
        self.header(SUBJECT_HEADER, subject)
    }

    /// Sets the tenant, such as a customer's name: 1 to 128 bytes. A queue serves its tenants in turns, each within its
    /// limits. A grouped queue has none.
    #[must_use]
    pub fn tenant(mut self, tenant: impl Into<String>) -> Self {
        self.headers.retain(|(name, _)| name != TENANT_HEADER);
        self.header(TENANT_HEADER, tenant)
    }

    /// Validates the message locally and converts it to the engine's type. The `sent_at` timestamp is filled in when
    /// the message is encoded.
    pub(crate) fn into_message(self, mint: impl FnOnce() -> MessageId) -> Result<Message, Invalid> {
        let id = self.id.unwrap_or_else(mint);
        check_queue(&self.to)?;
        if self.from.len() > limits::NAME_BYTES_MAX {
            return Err(Invalid::SenderName { bytes: self.from.len() as u64 });
        }
        let header_fits =
            |(key, value): &(String, String)| key.len() + value.len() <= limits::HEADER_BYTES_MAX;
        if self.headers.len() > limits::HEADERS_MAX || !self.headers.iter().all(header_fits) {
            return Err(Invalid::Headers { id });
        }
        let (bytes, max) = (self.body.len() as u64, u64::from(limits::BODY_BYTES_MAX));
        if bytes > max {
            return Err(Invalid::Body { id, bytes, max });
        }
        let Self { from, to, headers, body, .. } = self;
        Ok(Message { id, from, to, sent_at: Hlc::ZERO, headers, body })
    }
}

impl From<Message> for NewMessage {
    fn from(message: Message) -> Self {
        let Message { id, from, to, sent_at: _, headers, body } = message;
        Self { id: Some(id), from, to, headers, body }
    }
}

impl From<&str> for NewMessage {
    fn from(body: &str) -> Self {
        Self::default().body(body)
    }
}

impl From<String> for NewMessage {
    fn from(body: String) -> Self {
        Self::default().body(body)
    }
}

impl From<Vec<u8>> for NewMessage {
    fn from(body: Vec<u8>) -> Self {
        Self::default().body(body)
    }
}

pub(crate) fn decode(body: &[u8]) -> Result<Message, CallError> {
    Message::decode(body).map_err(|error| Unknown::Reply { reason: error.to_string() }.into())
}

/// Checks a queue's name.
pub(crate) fn check_queue(queue: &str) -> Result<(), Invalid> {
    if queue.is_empty() || queue.len() > limits::NAME_BYTES_MAX {
        return Err(Invalid::QueueName { bytes: queue.len() as u64 });
    }
    Ok(())
}

/// Checks the number of items in one command.
pub(crate) fn check_count(count: usize, max: usize) -> Result<(), Invalid> {
    if count == 0 || count > max {
        return Err(Invalid::Count { count: count as u64, max: max as u64 });
    }
    Ok(())
}

/// Upper bound on a message's encoded size.
pub(crate) fn encoded_bytes_max(message: &Message) -> usize {
    // The id, the timestamp, and at most nine bytes for each length prefix.
    const FIXED_BYTES: usize = 16 + 9 + 4 * 9;
    let headers: usize =
        message.headers.iter().map(|(key, value)| key.len() + value.len() + 2 * 9).sum();
    FIXED_BYTES + message.from.len() + message.to.len() + message.body.len() + headers
}

/// The order in which a queue delivers its messages.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub enum Order {
    /// The order in which messages entered the log.
    #[default]
    Log,
    /// The order of sending, in cluster time. Each message is delayed until `window` after it was sent, so that earlier
    /// messages can arrive.
    SentAt {
        /// The reordering window: how long each message is delayed, 1 ms to 1 minute. Choose a little more than the
        /// slowest sender's latency.
        window: Duration,
    },
}

/// A message that was received.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delivery {
    /// Identifies this delivery when it is acked or nacked, or its lease is extended.
    pub handle: Handle,
    /// The message. For a dead letter, `to` still names the original queue, and for a copy the topic.
    pub message: Message,
    /// The number of deliveries, including this one. For a dead letter, summed over all its queues.
    pub attempt: u32,
    /// When the lease ends, on the clock that timestamps log entries. Meaningless if the message was removed on
    /// delivery.
    pub leased_until: Hlc,
}

impl Delivery {
    /// Whether the message's sender was authenticated; see
    /// [`Client::verified_senders`](crate::Client::verified_senders).
    #[must_use]
    pub fn is_verified(&self, senders: &VerifiedSenders) -> bool {
        senders.contain(self.handle.0.position)
    }

    /// The topic to which the message was published, if it is a copy.
    #[must_use]
    pub fn topic(&self) -> Option<&str> {
        is_copy(self.handle.0.position).then_some(&self.message.to)
    }
}

/// A message that was looked up or browsed, without being received.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stored {
    /// The log position and time at which the message was stored.
    pub receipt: Receipt,
    /// The message. For a dead letter, `to` still names the original queue, and for a copy the topic.
    pub message: Message,
    /// The number of deliveries so far. For a dead letter, summed over all its queues.
    pub attempts: u32,
    /// When the lease or delay ends, if there is one.
    pub unavailable_until: Option<Hlc>,
    /// The message's position in its queue. Pass it as `after` to continue browsing.
    pub place: Position,
}

impl Stored {
    /// As [`Delivery::is_verified`].
    #[must_use]
    pub fn is_verified(&self, senders: &VerifiedSenders) -> bool {
        senders.contain(self.receipt.position)
    }

    /// As [`Delivery::topic`].
    #[must_use]
    pub fn topic(&self) -> Option<&str> {
        is_copy(self.receipt.position).then_some(&self.message.to)
    }
}

/// Identifies a delivery, and carries the token that fences its lease. Prints as `INDEX.OFFSET.TOKEN`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Handle(pub LeaseRef);

impl fmt::Display for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0.position, self.0.token)
    }
}

/// The error for a string that cannot be parsed as a [`Handle`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("`{text}` is not a handle; a handle looks like 42.0.7 and is printed by receive")]
pub struct HandleError {
    /// The text that failed to parse.
    pub text: String,
}

impl FromStr for Handle {
    type Err = HandleError;

    fn from_str(text: &str) -> Result<Self, HandleError> {
        let error = || HandleError { text: text.to_owned() };
        let mut parts = text.split('.');
        let mut part = || parts.next().ok_or_else(error);
        let (index, offset, token) = (part()?, part()?, part()?);
        if parts.next().is_some() {
            return Err(error());
        }
        let position = Position {
            index: LogIndex(index.parse().map_err(|_| error())?),
            offset: offset.parse().map_err(|_| error())?,
        };
        Ok(Self(LeaseRef { position, token: LeaseToken(token.parse().map_err(|_| error())?) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_reads_back_what_it_prints() {
        let position = Position { index: LogIndex(42), offset: 160 };
        let handle = Handle(LeaseRef { position, token: LeaseToken(7) });
        assert_eq!(handle.to_string(), "42.160.7");
        assert_eq!("42.160.7".parse(), Ok(handle));
    }

    #[test]
    fn texts_that_are_no_handles_are_refused() {
        for text in ["", "1", "1.2", "1.2.3.4", "a.b.c", "1.-2.3", "1.99999999999.3"] {
            let parsed: Result<Handle, _> = text.parse();
            assert_eq!(parsed, Err(HandleError { text: text.to_owned() }));
        }
    }

    #[test]
    fn a_string_or_bytes_convert_into_a_message_with_only_that_body() {
        let converted: [NewMessage; 3] = ["x".into(), "x".to_owned().into(), vec![b'x'].into()];
        assert_eq!(converted, [(); 3].map(|()| NewMessage::default().body("x")));
    }

    #[test]
    fn messages_beyond_a_limit_are_refused_before_they_are_sent() {
        let id = MessageId([1; 16]);
        let check = |message: NewMessage| message.into_message(|| id).map(|_| ());
        assert_eq!(check(NewMessage::to("q").body("x")), Ok(()));
        assert_eq!(check(NewMessage::to("")), Err(Invalid::QueueName { bytes: 0 }));
        let long = "x".repeat(256);
        assert_eq!(check(NewMessage::to(&long)), Err(Invalid::QueueName { bytes: 256 }));
        assert_eq!(check(NewMessage::to("q").from(&long)), Err(Invalid::SenderName { bytes: 256 }));
        let wide = NewMessage::to("q").header("k", "v".repeat(1_024));
        assert_eq!(check(wide), Err(Invalid::Headers { id }));
        let many = (0..33).fold(NewMessage::to("q"), |message, _| message.header("k", "v"));
        assert_eq!(check(many), Err(Invalid::Headers { id }));
    }
}
