//! The bytes of commands, queries and messages.
//!
//! Owns the encodings and the borrowed views through which the machine reads a command in place in the log: nothing is
//! copied, and the per-message path does not allocate. Checks the absolute bounds of a well-formed command; never looks
//! at state. Decoding is total.
//! Next: `execute` applies what parses here.
//!
//! ```text
//!  0     1     2
//!  +-----+-----+------------------------------------------------+
//!  | tag | ver | send: each message as (len u32, bincode)       |
//!  | u8  | u8  | others: the fields in bincode, the list last   |
//!  +-----+-----+------------------------------------------------+
//! ```
//!
//! A query is a version byte and the [`Query`] in bincode.

use super::command::{Command, Held, Message, Query, ReceiveMode, Retention};
use super::operation::Operation;
use super::reply::Invalid;
use crate::encoding;
use crate::encoding::reader::Reader;
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, LogIndex, MessageId, Position};
use crate::limits;
use alloc::string::String;
use alloc::vec::Vec;
use core::marker::PhantomData;
use core::ops::Range;

/// Stands in every command. A new command takes a new tag, not a new version.
pub(in crate::queue) const COMMAND_VERSION: u8 = 1;
const QUERY_VERSION: u8 = 1;

const TAG_SEND: u8 = 1;
const TAG_RECEIVE: u8 = 2;
const TAG_ACKNOWLEDGE: u8 = 3;
const TAG_NACK: u8 = 4;
const TAG_EXTEND: u8 = 5;
const TAG_DELETE: u8 = 6;
const TAG_PURGE: u8 = 7;
const TAG_CONFIGURE: u8 = 8;
/// A send whose ids are known only while their messages are queued. Since level 8.
pub(in crate::queue) const TAG_TRANSIENT: u8 = 10;

/// Bytes before each message of a send.
const MESSAGE_LENGTH_BYTES: usize = 4;

impl Command {
    /// Whether the bytes encode a send, as a command or an [`Operation`]. Nothing else adds messages.
    #[must_use]
    pub fn is_send(bytes: &[u8]) -> bool {
        matches!(bytes.first(), Some(&(TAG_SEND | TAG_TRANSIENT))) || Operation::is_send(bytes)
    }

    /// Decodes a command that acts on a whole queue (purge or configure); `None` for any other.
    #[must_use]
    pub fn of_queue(bytes: &[u8]) -> Option<Self> {
        let is_of_queue = matches!(bytes.first(), Some(&(TAG_PURGE | TAG_CONFIGURE)));
        is_of_queue.then(|| Self::decode(bytes).ok())?
    }

    /// If the bytes encode a send: the id and queue name of its first message.
    #[inline]
    pub(in crate::queue) fn first_sent(bytes: &[u8]) -> Option<(MessageId, &[u8])> {
        let ([TAG_SEND | TAG_TRANSIENT, _], message) = bytes.split_first_chunk()? else {
            return None;
        };
        let (_, message) = message.split_first_chunk::<MESSAGE_LENGTH_BYTES>()?;
        let mut reader = Reader(message);
        let id = MessageId::read(&mut reader)?;
        reader.bytes()?;
        Some((id, reader.bytes()?))
    }

    /// Appends the encoding of this command: what goes into a block.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        let tag = match self {
            Self::Send { .. } => TAG_SEND,
            Self::Receive { .. } => TAG_RECEIVE,
            Self::Acknowledge { .. } => TAG_ACKNOWLEDGE,
            Self::Nack { .. } => TAG_NACK,
            Self::Extend { .. } => TAG_EXTEND,
            Self::Delete { .. } => TAG_DELETE,
            Self::Purge { .. } => TAG_PURGE,
            Self::Configure { .. } => TAG_CONFIGURE,
        };
        out.extend_from_slice(&[tag, COMMAND_VERSION]);
        match self {
            Self::Send { messages } => messages.iter().for_each(|message| append(message, out)),
            Self::Receive { queue, max, mode } => encoding::encode_into(&(queue, max, mode), out),
            Self::Acknowledge { queue, held } => encoding::encode_into(&(queue, held), out),
            Self::Nack { queue, held, delay_millis } => {
                encoding::encode_into(&(queue, delay_millis, held), out);
            }
            Self::Extend { queue, held, lease_millis } => {
                encoding::encode_into(&(queue, lease_millis, held), out);
            }
            Self::Delete { queue, ids } => encoding::encode_into(&(queue, ids), out),
            Self::Purge { queue } => encoding::encode_into(queue, out),
            Self::Configure { queue, retention } => encoding::encode_into(&(queue, retention), out),
        }
    }

    /// Appends a send whose ids nobody can repeat, so that each is forgotten when its message leaves the queues. Needs
    /// [`LEVEL_CALLS`](crate::agreement::LEVEL_CALLS), and decodes as an ordinary send.
    #[doc(hidden)]
    pub fn encode_transient(messages: &[Message], out: &mut Vec<u8>) {
        out.extend_from_slice(&[TAG_TRANSIENT, COMMAND_VERSION]);
        messages.iter().for_each(|message| append(message, out));
    }

    /// Decodes a command, whether or not its counts and spans are within their bounds.
    ///
    /// # Errors
    /// [`Invalid::Undecodable`].
    pub fn decode(bytes: &[u8]) -> Result<Self, Invalid> {
        Ok(match CommandView::parse(bytes, limits::BODY_BYTES_MAX)? {
            CommandView::Send(messages) => {
                let encoded =
                    |sent: SentView<'_>| &bytes[sent.offset as usize..][..sent.len as usize];
                let owned = messages.iter().map(|sent| Message::decode(encoded(sent)));
                let messages = owned.collect::<Result<_, _>>();
                Self::Send { messages: messages.map_err(|_| Invalid::Undecodable)? }
            }
            CommandView::Receive { queue, max, mode } => {
                Self::Receive { queue: queue.into(), max, mode }
            }
            CommandView::Acknowledge { queue, held } => {
                Self::Acknowledge { queue: queue.into(), held: held.iter().collect() }
            }
            CommandView::Nack { queue, held, delay_millis } => {
                Self::Nack { queue: queue.into(), held: held.iter().collect(), delay_millis }
            }
            CommandView::Extend { queue, held, lease_millis } => {
                Self::Extend { queue: queue.into(), held: held.iter().collect(), lease_millis }
            }
            CommandView::Delete { queue, ids } => {
                Self::Delete { queue: queue.into(), ids: ids.iter().collect() }
            }
            CommandView::Purge { queue } => Self::Purge { queue: queue.into() },
            CommandView::Configure { queue, retention } => {
                Self::Configure { queue: queue.into(), retention }
            }
        })
    }
}

/// An upper bound on the encoded size of a message.
fn bytes_max(message: &Message) -> usize {
    /// The id, the timestamp and the four length prefixes.
    const FIXED: usize = 16 + 5 * VARINT_BYTES_MAX;
    const VARINT_BYTES_MAX: usize = 9;
    let header = |(name, value): &(String, String)| name.len() + value.len() + 2 * VARINT_BYTES_MAX;
    let headers: usize = message.headers.iter().map(header).sum();
    FIXED + message.from.len() + message.to.len() + headers + message.body.len()
}

/// Appends a message with its length before it.
fn append(message: &Message, out: &mut Vec<u8>) {
    let at = out.len();
    // Field by field the buffer would grow several times, and end up to twice as large as it needs to be.
    out.reserve(MESSAGE_LENGTH_BYTES + bytes_max(message));
    out.extend_from_slice(&[0; MESSAGE_LENGTH_BYTES]);
    encoding::encode_into(message, out);
    let len = u32::try_from(out.len() - at - MESSAGE_LENGTH_BYTES).expect("a Vec under 4 GiB");
    out[at..at + MESSAGE_LENGTH_BYTES].copy_from_slice(&len.to_le_bytes());
}

impl Query {
    /// The encoding of this query: what goes into a request.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = alloc::vec![QUERY_VERSION];
        encoding::encode_into(self, &mut out);
        out
    }

    /// Decodes a query and checks its bounds.
    ///
    /// # Errors
    /// The bytes do not decode, or a name or count is out of bounds.
    pub fn decode(bytes: &[u8]) -> Result<Self, Invalid> {
        let Some((&QUERY_VERSION, rest)) = bytes.split_first() else {
            return Err(Invalid::Undecodable);
        };
        let query = encoding::decode("a query", rest).map_err(|_| Invalid::Undecodable)?;
        match &query {
            Self::Get { queue, .. } | Self::Available { queue } => {
                check_queue_name(queue.as_bytes())?
            }
            Self::Browse { queue, max, .. } => check_batch(queue, u64::from(*max))?,
            Self::List { max, .. } => {
                check_count(u64::from(*max), limits::MESSAGES_PER_RECEIVE_MAX)?;
            }
        }
        Ok(query)
    }
}

impl Message {
    /// Encodes the message as it is stored in the log and delivered to receivers.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encoding::encode(self)
    }

    /// Decodes a delivered message.
    ///
    /// # Errors
    /// The bytes are not a message.
    pub fn decode(bytes: &[u8]) -> Result<Self, encoding::WireError> {
        encoding::decode("a message", bytes)
    }
}

/// A borrowed view of an encoded [`Message`].
///
/// Accepts what [`Message::decode`] accepts. The reverse holds for every message within the bounds
/// of [`limits`]: a receiver can decode whatever a send put into the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageView<'a> {
    /// See [`Message::id`].
    pub id: MessageId,
    /// See [`Message::from`]; UTF-8.
    pub from: &'a [u8],
    /// See [`Message::to`]; UTF-8.
    pub to: &'a [u8],
    /// See [`Message::sent_at`].
    pub sent_at: Hlc,
    /// See [`Message::headers`].
    pub headers: HeadersView,
    /// See [`Message::body`].
    pub body: &'a [u8],
}

impl<'a> MessageView<'a> {
    /// Reads a message that takes all of `bytes`.
    ///
    /// # Errors
    /// [`Invalid::Undecodable`].
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Invalid> {
        let mut reader = Reader(bytes);
        let message = Self::read(&mut reader).filter(|_| reader.is_empty());
        message.ok_or(Invalid::Undecodable)
    }

    #[inline]
    pub(in crate::queue) fn read(reader: &mut Reader<'a>) -> Option<Self> {
        Some(Self {
            id: MessageId::read(reader)?,
            from: reader.text()?,
            to: reader.text()?,
            sent_at: reader.stamp()?,
            headers: HeadersView::read(reader)?,
            body: reader.bytes()?,
        })
    }

    #[inline]
    fn check(&self, body_bytes_max: u32) -> Result<(), Invalid> {
        let HeadersView { count, longest_bytes } = self.headers;
        let headers_fit = count <= limits::HEADERS_MAX && longest_bytes <= limits::HEADER_BYTES_MAX;
        self.check_with(headers_fit, body_bytes_max)
    }

    #[inline]
    pub(in crate::queue) fn check_with(
        &self,
        headers_fit: bool,
        body_bytes_max: u32,
    ) -> Result<(), Invalid> {
        check_queue_name(self.to)?;
        if self.from.len() > limits::NAME_BYTES_MAX {
            return Err(Invalid::SenderName { bytes: self.from.len() as u64 });
        }
        if !headers_fit {
            return Err(Invalid::Headers { id: self.id });
        }
        let (bytes, max) = (self.body.len() as u64, u64::from(body_bytes_max));
        if bytes > max {
            return Err(Invalid::Body { id: self.id, bytes, max });
        }
        Ok(())
    }
}

/// A summary of a message's headers, enough to check their limits without allocating.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HeadersView {
    /// The number of headers.
    pub count: usize,
    /// Bytes of the longest, key and value together.
    pub longest_bytes: usize,
}

impl HeadersView {
    #[inline]
    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let claimed = reader.number()?;
        let mut headers = Self { count: usize::try_from(claimed).ok()?, longest_bytes: 0 };
        // Each header takes at least two bytes, so the input length bounds this loop, whatever the count.
        for _ in 0..claimed {
            let (key, value) = (reader.text()?, reader.text()?);
            headers.longest_bytes = headers.longest_bytes.max(key.len() + value.len());
        }
        Some(headers)
    }
}

/// A borrowed view of an encoded [`Command`].
#[derive(Debug)]
pub(in crate::queue) enum CommandView<'a> {
    Send(Messages<'a>),
    Receive { queue: &'a str, max: u32, mode: ReceiveMode },
    Acknowledge { queue: &'a str, held: Items<'a, Held> },
    Nack { queue: &'a str, held: Items<'a, Held>, delay_millis: u64 },
    Extend { queue: &'a str, held: Items<'a, Held>, lease_millis: u64 },
    Delete { queue: &'a str, ids: Items<'a, MessageId> },
    Purge { queue: &'a str },
    Configure { queue: &'a str, retention: Retention },
}

impl<'a> CommandView<'a> {
    /// Parses all of `bytes`; [`check`](Self::check) validates the values.
    #[inline]
    pub(in crate::queue) fn parse(bytes: &'a [u8], body_bytes_max: u32) -> Result<Self, Invalid> {
        let mut reader = Reader(bytes);
        let command = Self::read(bytes, body_bytes_max, &mut reader);
        command.filter(|_| reader.is_empty()).ok_or(Invalid::Undecodable)
    }

    fn read(bytes: &'a [u8], body_bytes_max: u32, reader: &mut Reader<'a>) -> Option<Self> {
        let [tag, version] = reader.array()?;
        if version != COMMAND_VERSION {
            return None;
        }
        Some(match tag {
            TAG_SEND | TAG_TRANSIENT => Self::Send(Messages::read(bytes, body_bytes_max, reader)?),
            TAG_RECEIVE => {
                let (queue, max) = (reader.string()?, reader.number_u32()?);
                let mode = match reader.number()? {
                    0 => ReceiveMode::Take,
                    1 => ReceiveMode::Lease { millis: reader.number()? },
                    _ => return None,
                };
                Self::Receive { queue, max, mode }
            }
            TAG_ACKNOWLEDGE => {
                Self::Acknowledge { queue: reader.string()?, held: Items::read(reader)? }
            }
            TAG_NACK => {
                let (queue, delay_millis) = (reader.string()?, reader.number()?);
                Self::Nack { queue, held: Items::read(reader)?, delay_millis }
            }
            TAG_EXTEND => {
                let (queue, lease_millis) = (reader.string()?, reader.number()?);
                Self::Extend { queue, held: Items::read(reader)?, lease_millis }
            }
            TAG_DELETE => Self::Delete { queue: reader.string()?, ids: Items::read(reader)? },
            TAG_PURGE => Self::Purge { queue: reader.string()? },
            TAG_CONFIGURE => {
                Self::Configure { queue: reader.string()?, retention: read_retention(reader)? }
            }
            _ => return None,
        })
    }

    /// Whether every name, count, span and size is within its bounds.
    pub(in crate::queue) fn check(&self) -> Result<(), Invalid> {
        match *self {
            Self::Send(ref messages) => {
                check_count(messages.count as u64, limits::MESSAGES_PER_SEND_MAX)?;
                messages.fault.clone().map_or(Ok(()), Err)
            }
            Self::Receive { queue, max, mode } => {
                check_batch(queue, u64::from(max))?;
                match mode {
                    ReceiveMode::Take => Ok(()),
                    ReceiveMode::Lease { millis } => check_lease(millis),
                }
            }
            Self::Acknowledge { queue, held } => check_batch(queue, held.count as u64),
            Self::Nack { queue, held, delay_millis } => {
                check_batch(queue, held.count as u64)?;
                check_span(delay_millis)
            }
            Self::Extend { queue, held, lease_millis } => {
                check_batch(queue, held.count as u64)?;
                check_lease(lease_millis)
            }
            Self::Delete { queue, ids } => check_batch(queue, ids.count as u64),
            Self::Purge { queue } => check_queue_name(queue.as_bytes()),
            Self::Configure { queue, ref retention } => {
                check_queue_name(queue.as_bytes())?;
                check_retention(queue, retention)
            }
        }
    }
}

fn read_retention(reader: &mut Reader<'_>) -> Option<Retention> {
    let max_age_millis = read_option(reader, Reader::number)?;
    let max_bytes = read_option(reader, Reader::number)?;
    let max_messages = read_option(reader, Reader::number)?;
    let max_deliveries = read_option(reader, Reader::number_u32)?;
    let dead_letter = read_option(reader, Reader::string)?.map(Into::into);
    Some(Retention { max_age_millis, max_bytes, max_messages, max_deliveries, dead_letter })
}

fn read_option<'a, T>(
    reader: &mut Reader<'a>,
    read: impl FnOnce(&mut Reader<'a>) -> Option<T>,
) -> Option<Option<T>> {
    match reader.array()? {
        [0] => Some(None),
        [1] => read(reader).map(Some),
        [_] => None,
    }
}

pub(in crate::queue) fn check_retention(queue: &str, retention: &Retention) -> Result<(), Invalid> {
    let Retention { max_age_millis, max_bytes, max_messages, .. } = *retention;
    let Retention { max_deliveries, dead_letter, .. } = retention;
    if [max_age_millis, max_bytes, max_messages, max_deliveries.map(u64::from)].contains(&Some(0)) {
        return Err(Invalid::Retention);
    }
    if let Some(dead_letter) = dead_letter {
        check_queue_name(dead_letter.as_bytes())?;
        if dead_letter == queue {
            return Err(Invalid::OwnDeadLetters);
        }
        if max_deliveries.is_none() {
            return Err(Invalid::DeadLettersUnlimited);
        }
    }
    let (millis, max) = (max_age_millis.unwrap_or(0), limits::RETENTION_MILLIS_MAX);
    if millis <= max { Ok(()) } else { Err(Invalid::Span { millis, max }) }
}

/// The messages of a send, known to be readable.
#[derive(Debug)]
pub(in crate::queue) struct Messages<'a> {
    pub(in crate::queue) count: usize,
    command: &'a [u8],
    /// The error for the first message that exceeds a bound.
    fault: Option<Invalid>,
    /// Kept, so that the usual send of one message is read once.
    first: Option<SentView<'a>>,
}

/// The fields of a sent message that the machine needs.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct SentView<'a> {
    /// Borrowed: a byte array is copied piecewise at every move, which costs more than parsing the rest.
    id: &'a [u8; 16],
    /// The queue's name; UTF-8.
    pub(in crate::queue) to: &'a [u8],
    pub(in crate::queue) sent_at: Hlc,
    /// Bytes from the start of the command to the start of the encoded message.
    pub(in crate::queue) offset: u32,
    /// Bytes of the encoded message.
    pub(in crate::queue) len: u32,
}

impl<'a> SentView<'a> {
    /// The view of `message`, which is encoded in `span` of the command.
    pub(in crate::queue) fn new(
        command: &'a [u8],
        span: Range<usize>,
        message: &MessageView<'a>,
    ) -> Option<Self> {
        let (offset, len) = (span.start.try_into().ok()?, span.len().try_into().ok()?);
        let id = command[span].first_chunk()?;
        Some(Self { id, to: message.to, sent_at: message.sent_at, offset, len })
    }

    #[inline]
    pub(in crate::queue) fn id(&self) -> MessageId {
        MessageId(*self.id)
    }

    /// Reads the next message. Records a violated bound in `fault`, unless `fault` is already set.
    #[inline]
    fn read(
        command_len: usize,
        body_bytes_max: u32,
        reader: &mut Reader<'a>,
        fault: &mut Option<Invalid>,
    ) -> Option<Self> {
        let len = u32::from_le_bytes(reader.array()?);
        let offset = u32::try_from(command_len - reader.0.len()).ok()?;
        let encoded = reader.slice(u64::from(len))?;
        let id = encoded.first_chunk()?;
        let mut encoded = Reader(encoded);
        let message = MessageView::read(&mut encoded).filter(|_| encoded.is_empty())?;
        if fault.is_none() {
            *fault = message.check(body_bytes_max).err();
        }
        Some(Self { id, to: message.to, sent_at: message.sent_at, offset, len })
    }
}

impl<'a> Messages<'a> {
    #[inline]
    fn read(command: &'a [u8], body_bytes_max: u32, reader: &mut Reader<'a>) -> Option<Self> {
        let mut messages = Self { count: 0, command, fault: None, first: None };
        while !reader.is_empty() {
            let fault = &mut messages.fault;
            let sent = SentView::read(command.len(), body_bytes_max, reader, fault)?;
            messages.first.get_or_insert(sent);
            messages.count += 1;
        }
        Some(messages)
    }

    #[inline]
    pub(in crate::queue) fn first(&self) -> Option<SentView<'a>> {
        self.first
    }

    pub(in crate::queue) fn iter(&self) -> impl Iterator<Item = SentView<'a>> + use<'a> {
        let len = self.command.len();
        let first = self.first.map_or(len, |first| first.offset as usize - MESSAGE_LENGTH_BYTES);
        let mut reader = Reader(&self.command[first..]);
        core::iter::from_fn(move || SentView::read(len, u32::MAX, &mut reader, &mut None))
    }
}

/// An element of the list at the end of a command.
pub(in crate::queue) trait Item: Sized {
    fn read(reader: &mut Reader<'_>) -> Option<Self>;
}

impl Item for MessageId {
    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        reader.array().map(Self)
    }
}

impl Item for Held {
    #[inline]
    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let index = LogIndex(reader.number()?);
        let offset = reader.number_u32()?;
        let token = LeaseToken(reader.number()?);
        Some(Self { position: Position { index, offset }, token })
    }
}

/// The list at the end of a command, known to be readable.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct Items<'a, T> {
    pub(in crate::queue) count: usize,
    items: Reader<'a>,
    of: PhantomData<T>,
}

impl<'a, T: Item> Items<'a, T> {
    fn read(reader: &mut Reader<'a>) -> Option<Self> {
        let claimed = reader.number()?;
        let items = *reader;
        // Each item takes at least a byte, so the input length bounds this loop, whatever the count.
        for _ in 0..claimed {
            T::read(reader)?;
        }
        Some(Self { count: usize::try_from(claimed).ok()?, items, of: PhantomData })
    }

    pub(in crate::queue) fn iter(self) -> impl ExactSizeIterator<Item = T> {
        let mut items = self.items;
        (0..self.count).map(move |_| T::read(&mut items).expect("the list was parsed"))
    }
}

pub(in crate::queue) fn check_queue_name(name: &[u8]) -> Result<(), Invalid> {
    match name.len() {
        1..=limits::NAME_BYTES_MAX => Ok(()),
        bytes => Err(Invalid::QueueName { bytes: bytes as u64 }),
    }
}

pub(in crate::queue) fn check_count(count: u64, max: usize) -> Result<(), Invalid> {
    let max = max as u64;
    if (1..=max).contains(&count) { Ok(()) } else { Err(Invalid::Count { count, max }) }
}

/// Checks a request for `count` messages of one queue.
fn check_batch(queue: &str, count: u64) -> Result<(), Invalid> {
    check_queue_name(queue.as_bytes())?;
    check_count(count, limits::MESSAGES_PER_RECEIVE_MAX)
}

pub(in crate::queue) fn check_span(millis: u64) -> Result<(), Invalid> {
    let max = limits::LEASE_MILLIS_MAX;
    if millis <= max { Ok(()) } else { Err(Invalid::Span { millis, max }) }
}

pub(in crate::queue) fn check_lease(millis: u64) -> Result<(), Invalid> {
    if millis == 0 {
        return Err(Invalid::Span { millis, max: limits::LEASE_MILLIS_MAX });
    }
    check_span(millis)
}
