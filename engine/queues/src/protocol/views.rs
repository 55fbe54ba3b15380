//! Borrowed views, through which the queues read messages and lists in place in the log, without an allocation.

use super::invalid::{Invalid, check_queue_name};
use super::message::LeaseRef;
use super::tenant::TENANT_HEADER;
use core::marker::PhantomData;
use core::ops::Range;
use engine::encoding::reader::Reader;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, MessageId, Position};
use engine::limits;

/// The size of the length prefix of each of the [`PackedMessages`].
pub(crate) const MESSAGE_LENGTH_BYTES: usize = 4;

/// A borrowed view of an encoded [`Message`](crate::Message).
///
/// Accepts what [`Message::decode`](crate::Message::decode) accepts. Conversely, a message that this view
/// accepts and that is within [`limits`] can be decoded: a receiver can decode whatever a send put into the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageView<'a> {
    /// See [`Message::id`](crate::Message::id).
    pub id: MessageId,
    /// See [`Message::from`](crate::Message::from); UTF-8.
    pub from: &'a [u8],
    /// See [`Message::to`](crate::Message::to); UTF-8.
    pub to: &'a [u8],
    /// See [`Message::sent_at`](crate::Message::sent_at).
    pub sent_at: Hlc,
    /// See [`Message::headers`](crate::Message::headers).
    pub headers: HeadersView,
    /// See [`Message::body`](crate::Message::body).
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
    pub(super) fn read(reader: &mut Reader<'a>) -> Option<Self> {
        Some(Self {
            id: MessageId::read(reader)?,
            from: reader.utf8_bytes()?,
            to: reader.utf8_bytes()?,
            sent_at: reader.timestamp()?,
            headers: HeadersView::read(reader)?,
            body: reader.bytes()?,
        })
    }

    #[inline]
    fn check(&self, body_bytes_max: u32) -> Result<(), Invalid> {
        let HeadersView { count, longest_bytes } = self.headers;
        let headers_fit = count <= limits::HEADERS_MAX && longest_bytes <= limits::HEADER_BYTES_MAX;
        check_queue_name(self.to)?;
        self.check_fields(headers_fit, body_bytes_max)
    }

    #[inline]
    pub(super) fn check_fields(
        &self,
        headers_fit: bool,
        body_bytes_max: u32,
    ) -> Result<(), Invalid> {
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

/// The names and values of the headers of an encoded message that is known to be valid.
pub(crate) fn headers_of(encoded: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut reader = Reader(encoded);
    let mut skip_to_headers = || {
        let _before =
            (reader.array::<16>()?, reader.bytes()?, reader.bytes()?, reader.timestamp()?);
        reader.varint()
    };
    (0..skip_to_headers().unwrap_or(0)).map_while(move |_| Some((reader.bytes()?, reader.bytes()?)))
}

#[inline(never)]
fn tenant_of(encoded: &[u8]) -> Option<&str> {
    let (_, value) = headers_of(encoded).find(|(name, _)| *name == TENANT_HEADER.as_bytes())?;
    str::from_utf8(value).ok()
}

/// A summary of a message's headers, enough to check their limits without allocating.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HeadersView {
    /// The number of headers.
    pub count: usize,
    /// The size in bytes of the longest header, key and value together.
    pub longest_bytes: usize,
}

impl HeadersView {
    #[inline]
    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let claimed = reader.varint()?;
        let mut headers = Self { count: usize::try_from(claimed).ok()?, longest_bytes: 0 };
        // Each header takes at least two bytes, so the input length bounds this loop, whatever the count.
        for _ in 0..claimed {
            let (key, value) = (reader.utf8_bytes()?, reader.utf8_bytes()?);
            headers.longest_bytes = headers.longest_bytes.max(key.len() + value.len());
        }
        Some(headers)
    }
}

/// The fields of a sent message that the machine needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentMessageView<'a> {
    /// The encoded message, which begins with its id. That is borrowed because a byte array would be copied piecewise at
    /// every move, which costs more than parsing the rest of the message.
    encoded: &'a [u8],
    has_headers: bool,
    /// The queue's name; UTF-8.
    pub(crate) to: &'a [u8],
    pub(crate) sent_at: Hlc,
    /// Bytes from the start of the command to the start of the encoded message.
    pub(crate) offset: u32,
    /// The size of the encoded message, in bytes.
    pub(crate) len: u32,
}

impl<'a> SentMessageView<'a> {
    /// The view of `message`, which is encoded in `span` of the command.
    pub(crate) fn new(
        command: &'a [u8],
        span: Range<usize>,
        message: &MessageView<'a>,
    ) -> Option<Self> {
        let (offset, len) = (span.start.try_into().ok()?, span.len().try_into().ok()?);
        let (encoded, has_headers) = (&command[span], message.headers.count > 0);
        Some(Self { encoded, has_headers, to: message.to, sent_at: message.sent_at, offset, len })
    }

    #[inline]
    pub(crate) fn id(&self) -> MessageId {
        MessageId(*self.encoded.first_chunk().expect("parsing has found an id"))
    }

    /// The value of the first tenant header, of any length.
    #[inline]
    pub(crate) fn tenant(&self) -> Option<&'a str> {
        self.has_headers.then(|| tenant_of(self.encoded))?
    }

    /// The byte range of the encoded message within its command.
    pub(crate) fn span(&self) -> Range<usize> {
        self.offset as usize..(self.offset + self.len) as usize
    }

    pub(crate) fn queue_name(&self) -> &'a str {
        core::str::from_utf8(self.to).expect("parsing checked UTF-8")
    }

    /// Like [`read`](Self::read), for bytes that are already validated: skips the checks, the headers and the body.
    #[inline]
    fn read_prevalidated(command_len: usize, reader: &mut Reader<'a>) -> Option<Self> {
        let len = u32::from_le_bytes(reader.array()?);
        let offset = (command_len - reader.0.len()) as u32;
        let encoded = reader.slice(u64::from(len))?;
        let mut fields = Reader(encoded.get(size_of::<MessageId>()..)?);
        let (_from, to, sent_at) = (fields.bytes()?, fields.bytes()?, fields.timestamp()?);
        Some(Self { encoded, has_headers: fields.0.first() != Some(&0), to, sent_at, offset, len })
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
        let mut fields = Reader(encoded);
        let message = MessageView::read(&mut fields).filter(|_| fields.is_empty())?;
        if fault.is_none() {
            *fault = message.check(body_bytes_max).err();
        }
        let has_headers = message.headers.count > 0;
        Some(Self { encoded, has_headers, to: message.to, sent_at: message.sent_at, offset, len })
    }
}

/// A sequence of length-prefixed messages, already checked to be decodable.
#[derive(Debug)]
pub(crate) struct PackedMessages<'a> {
    pub(crate) count: usize,
    command: &'a [u8],
    pub(crate) has_headers: bool,
    /// The error for the first message that exceeds a bound.
    pub(crate) fault: Option<Invalid>,
    /// The first message, cached so that a send of one message is parsed only once.
    first: Option<SentMessageView<'a>>,
}

impl<'a> PackedMessages<'a> {
    #[inline]
    pub(crate) fn read(
        command: &'a [u8],
        body_bytes_max: u32,
        reader: &mut Reader<'a>,
    ) -> Option<Self> {
        let mut messages = Self { count: 0, command, has_headers: false, fault: None, first: None };
        while !reader.is_empty() {
            let fault = &mut messages.fault;
            let sent = SentMessageView::read(command.len(), body_bytes_max, reader, fault)?;
            messages.first.get_or_insert(sent);
            messages.count += 1;
            messages.has_headers |= sent.has_headers;
        }
        Some(messages)
    }

    #[inline]
    pub(crate) fn first(&self) -> Option<SentMessageView<'a>> {
        self.first
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = SentMessageView<'a>> + use<'a> {
        let len = self.command.len();
        let first = self.first.map_or(len, |first| first.offset as usize - MESSAGE_LENGTH_BYTES);
        let mut reader = Reader(&self.command[first..]);
        core::iter::from_fn(move || SentMessageView::read_prevalidated(len, &mut reader))
    }
}

/// An element of the list at the end of a command.
pub(crate) trait CommandListItem: Sized {
    fn read(reader: &mut Reader<'_>) -> Option<Self>;
}

impl CommandListItem for MessageId {
    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        reader.array().map(Self)
    }
}

impl CommandListItem for LeaseRef {
    #[inline(always)]
    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let index = LogIndex(reader.varint()?);
        let offset = reader.varint_u32()?;
        let token = LeaseToken(reader.varint()?);
        Some(Self { position: Position { index, offset }, token })
    }
}

/// The list at the end of a command, already checked to be decodable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EncodedList<'a, T> {
    pub(crate) count: usize,
    items: Reader<'a>,
    of: PhantomData<T>,
}

impl<'a, T: CommandListItem> EncodedList<'a, T> {
    #[inline(always)]
    pub(crate) fn read(reader: &mut Reader<'a>) -> Option<Self> {
        let claimed = reader.varint()?;
        let items = *reader;
        // Each item takes at least a byte, so the input length bounds this loop, whatever the count.
        for _ in 0..claimed {
            T::read(reader)?;
        }
        Some(Self { count: usize::try_from(claimed).ok()?, items, of: PhantomData })
    }

    pub(crate) fn iter(self) -> impl ExactSizeIterator<Item = T> {
        let mut items = self.items;
        (0..self.count).map(
            #[inline(always)]
            move |_| T::read(&mut items).expect("the list was parsed"),
        )
    }
}
