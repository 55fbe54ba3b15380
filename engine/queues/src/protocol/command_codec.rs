//! Encodes and decodes the compact commands and queries, and builds the replies to them. Decoding never panics,
//! whatever the input.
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

use super::command::{Command, Query, Reply};
use crate::protocol::invalid::{Invalid, check_count, check_queue_name};
use crate::protocol::message::{Message, ReceiveMode};
use crate::protocol::operation::{Operation, Settlement};
use crate::protocol::outcome::Settled;
use crate::protocol::request::{LeaseSettlements, Request, RequestKind, SendMessages};
use crate::protocol::response::{Batch, Response};
use crate::protocol::settings::Retention;
use crate::protocol::transaction::Transaction;
use crate::protocol::views::{EncodedList, MESSAGE_LENGTH_BYTES, PackedMessages};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use engine::agreement::{LEVEL_IDEMPOTENT_CALLS, LEVEL_MIN};
use engine::encoding::reader::Reader;
use engine::ids::MessageId;
use engine::{encoding, limits};

/// The version byte of every command. A new command takes a new tag, not a new version.
const COMMAND_VERSION: u8 = 1;
const QUERY_VERSION: u8 = 1;

const TAG_SEND: u8 = 1;
const TAG_RECEIVE: u8 = 2;
const TAG_ACKNOWLEDGE: u8 = 3;
const TAG_NACK: u8 = 4;
const TAG_EXTEND: u8 = 5;
const TAG_DELETE: u8 = 6;
const TAG_PURGE: u8 = 7;
const TAG_CONFIGURE: u8 = 8;
/// A send whose message ids are deduplicated only while the messages are queued. Since level 8.
const TAG_SEND_TRANSIENT_IDS: u8 = 10;

/// Decodes a command. Does not check its values against their limits.
#[inline(always)]
pub(super) fn decode(bytes: &[u8], body_bytes_max: u32) -> Option<Request<'_>> {
    let (&[tag, COMMAND_VERSION], rest) = bytes.split_first_chunk()? else { return None };
    let mut reader = Reader(rest);
    if let TAG_SEND | TAG_SEND_TRANSIENT_IDS = tag {
        let messages =
            SendMessages::Plain(PackedMessages::read(bytes, body_bytes_max, &mut reader)?);
        let is_transient = tag == TAG_SEND_TRANSIENT_IDS;
        let level = if is_transient { LEVEL_IDEMPOTENT_CALLS } else { LEVEL_MIN };
        return Some(Request {
            level,
            queue: "",
            terms: None,
            verb: RequestKind::Send { messages, is_transient },
        });
    }
    let (queue, verb) = (reader.string()?, read_request_kind(tag, &mut reader)?);
    // Not `then_some`, which would build the request first and then copy it.
    if reader.is_empty() {
        Some(Request { level: LEVEL_MIN, queue, terms: None, verb })
    } else {
        None
    }
}

#[inline(always)]
fn read_request_kind<'a>(tag: u8, reader: &mut Reader<'a>) -> Option<RequestKind<'a>> {
    let settlement = match tag {
        TAG_ACKNOWLEDGE => Settlement::Acknowledge,
        TAG_NACK => Settlement::Release { delay_millis: reader.varint()? },
        TAG_EXTEND => Settlement::Extend { lease_millis: reader.varint()? },
        TAG_RECEIVE => {
            let max = reader.varint_u32()?;
            let mode = match reader.varint()? {
                0 => ReceiveMode::Take,
                1 => ReceiveMode::Lease { millis: reader.varint()? },
                _ => return None,
            };
            return Some(RequestKind::Receive { max, mode, notes_first_delivery: false });
        }
        TAG_DELETE => return EncodedList::read(reader).map(RequestKind::Remove),
        TAG_PURGE => return Some(RequestKind::Purge),
        TAG_CONFIGURE => return read_retention(reader).map(Box::new).map(RequestKind::Configure),
        _ => return None,
    };
    Some(RequestKind::Settle {
        leases: LeaseSettlements::Alike(EncodedList::read(reader)?, settlement),
        counts_late: false,
    })
}

fn read_retention(reader: &mut Reader<'_>) -> Option<Retention> {
    let max_age_millis = read_option(reader, Reader::varint)?;
    let max_bytes = read_option(reader, Reader::varint)?;
    let max_messages = read_option(reader, Reader::varint)?;
    let max_deliveries = read_option(reader, Reader::varint_u32)?;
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

/// The reply to a command that has taken effect.
#[inline(always)]
pub(crate) fn reply(response: Response) -> Reply {
    match response {
        Response::SentOne(accepted) => Reply::SentOne(accepted.sent),
        Response::Sent(all) => Reply::SentMany(all.iter().map(|it| it.sent).collect()),
        Response::Received(Batch { token, until, deliveries, relocated, .. }) => {
            Reply::Received { token, until, deliveries }.with_relocated_bodies(&relocated)
        }
        Response::Settled(all) => {
            Reply::Settled(all.into_iter().map(|it| it == Settled::Done).collect())
        }
        Response::Found(all) => Reply::Deleted(all),
        Response::Removed(count) => Reply::Purged(count),
        Response::Done => Reply::Configured,
        Response::Redrive(_) | Response::Dropped(_) | Response::Cancelled(..) => {
            unreachable!("the compact encoding has no such operation")
        }
    }
}

impl Command {
    /// Whether the bytes encode a send, as a command, an [`Operation`] or a transaction with messages. Nothing else adds messages.
    #[must_use]
    pub fn is_send(bytes: &[u8]) -> bool {
        matches!(bytes.first(), Some(&(TAG_SEND | TAG_SEND_TRANSIENT_IDS)))
            || Operation::is_send(bytes)
            || Transaction::is_send(bytes)
    }

    /// Decodes a command that acts on a whole queue (purge or configure); `None` for any other.
    #[must_use]
    pub fn of_queue(bytes: &[u8]) -> Option<Self> {
        let is_of_queue = matches!(bytes.first(), Some(&(TAG_PURGE | TAG_CONFIGURE)));
        is_of_queue.then(|| Self::decode(bytes).ok())?
    }

    /// Decodes a command that deletes messages by id; `None` for any other.
    #[doc(hidden)]
    #[must_use]
    pub fn deletion(bytes: &[u8]) -> Option<Self> {
        bytes.starts_with(&[TAG_DELETE]).then(|| Self::decode(bytes).ok())?
    }

    /// If the bytes encode a send: the id and queue name of its first message.
    #[inline]
    pub(crate) fn first_message_id_and_queue(bytes: &[u8]) -> Option<(MessageId, &[u8])> {
        let ([TAG_SEND | TAG_SEND_TRANSIENT_IDS, _], message) = bytes.split_first_chunk()? else {
            return None;
        };
        let (_, message) = message.split_first_chunk::<MESSAGE_LENGTH_BYTES>()?;
        let mut reader = Reader(message);
        let id = MessageId(reader.array()?);
        reader.bytes()?;
        Some((id, reader.bytes()?))
    }

    /// Appends this command's encoding, as it is stored in a block of commands.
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

    /// Appends a send whose ids no sender can reuse, so that each id is forgotten when its message leaves the queues.
    /// Needs [`LEVEL_IDEMPOTENT_CALLS`](engine::agreement::LEVEL_IDEMPOTENT_CALLS), and decodes as an ordinary send.
    #[doc(hidden)]
    pub fn encode_send_with_transient_ids(messages: &[Message], out: &mut Vec<u8>) {
        out.extend_from_slice(&[TAG_SEND_TRANSIENT_IDS, COMMAND_VERSION]);
        messages.iter().for_each(|message| append(message, out));
    }

    /// Decodes a command, without checking its counts and durations against their limits.
    ///
    /// # Errors
    /// [`Invalid::Undecodable`].
    pub fn decode(bytes: &[u8]) -> Result<Self, Invalid> {
        let Request { queue, verb, .. } =
            decode(bytes, limits::BODY_BYTES_MAX).ok_or(Invalid::Undecodable)?;
        let queue = queue.into();
        Ok(match verb {
            RequestKind::Send { messages, .. } => {
                let owned = messages.iter().map(|(sent, _)| Message::decode(&bytes[sent.span()]));
                Self::Send {
                    messages: owned.collect::<Result<_, _>>().map_err(|_| Invalid::Undecodable)?,
                }
            }
            RequestKind::Receive { max, mode, .. } => Self::Receive { queue, max, mode },
            RequestKind::Settle { leases: LeaseSettlements::Alike(leases, settlement), .. } => {
                let held = leases.iter().collect();
                match settlement {
                    Settlement::Release { delay_millis } => {
                        Self::Nack { queue, held, delay_millis }
                    }
                    Settlement::Extend { lease_millis } => {
                        Self::Extend { queue, held, lease_millis }
                    }
                    _ => Self::Acknowledge { queue, held },
                }
            }
            RequestKind::Remove(ids) => Self::Delete { queue, ids: ids.iter().collect() },
            RequestKind::Purge => Self::Purge { queue },
            RequestKind::Configure(retention) => Self::Configure { queue, retention: *retention },
            _ => unreachable!("the compact encoding has no other verb"),
        })
    }
}

/// An upper bound on the encoded size of a message.
fn bytes_max(message: &Message) -> usize {
    /// The maximum encoded size of a message's id, timestamp and four length prefixes.
    const FIXED_OVERHEAD_BYTES: usize = 16 + 5 * VARINT_BYTES_MAX;
    const VARINT_BYTES_MAX: usize = 9;
    let header = |(name, value): &(String, String)| name.len() + value.len() + 2 * VARINT_BYTES_MAX;
    let headers: usize = message.headers.iter().map(header).sum();
    FIXED_OVERHEAD_BYTES + message.from.len() + message.to.len() + headers + message.body.len()
}

/// Appends a message with its length before it.
fn append(message: &Message, out: &mut Vec<u8>) {
    let at = out.len();
    // Reserve once: otherwise the buffer would grow several times, and end at up to twice the needed size.
    out.reserve(MESSAGE_LENGTH_BYTES + bytes_max(message));
    out.extend_from_slice(&[0; MESSAGE_LENGTH_BYTES]);
    encoding::encode_into(message, out);
    let len = u32::try_from(out.len() - at - MESSAGE_LENGTH_BYTES).expect("a Vec under 4 GiB");
    out[at..at + MESSAGE_LENGTH_BYTES].copy_from_slice(&len.to_le_bytes());
}

impl Query {
    /// Encodes this query as the payload of a request.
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
            Self::Browse { queue, max, .. } => {
                check_queue_name(queue.as_bytes())?;
                check_count(u64::from(*max), limits::MESSAGES_PER_RECEIVE_MAX)?;
            }
            Self::List { max, .. } => {
                check_count(u64::from(*max), limits::MESSAGES_PER_RECEIVE_MAX)?;
            }
        }
        Ok(query)
    }
}
