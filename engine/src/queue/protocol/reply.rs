//! The replies to commands and queries.

use super::command::Retention;
use super::outcome::Outcome;
use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, MessageId, Position, Term};
use crate::state_machine::BodyRef;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// The proof that a message is in the log, and where: the same for every send of the same id
/// to the same queue within the dedup window.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Encode, Decode)]
pub struct Receipt {
    /// The message's position in the log, which orders it among the messages of all queues.
    pub position: Position,
    /// Term of the entry.
    pub term: Term,
    /// Stamp of the entry; rises with the position.
    pub stamp: Hlc,
}

/// The outcome for one message of a send.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Sent {
    /// The receipt; for a duplicate, that of the original send.
    pub receipt: Receipt,
    /// Whether the id had been sent before, so that this send had no effect.
    pub duplicate: bool,
}

/// The answer to a command or a query.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Reply {
    /// To a send of one message; without an allocation, as it is the most frequent of all.
    SentOne(Sent),
    /// To a send of several: one each, in order.
    SentMany(Vec<Sent>),
    /// To a receive: the bodies follow in the same order.
    Received {
        /// Fences the leases of these deliveries; 0 for [`ReceiveMode::Take`](crate::queue::ReceiveMode::Take).
        token: LeaseToken,
        /// When the leases end, in log time.
        until: Hlc,
        /// Oldest first.
        deliveries: Vec<Delivered>,
    },
    /// To acknowledge, nack and extend: for each whether the lease was still held, and so whether
    /// anything was done.
    Settled(Vec<bool>),
    /// To delete: for each id whether a message was removed.
    Deleted(Vec<bool>),
    /// To purge: how many were removed.
    Purged(u64),
    /// To get; the body follows if there is one. In a box, because the most frequent answers are smaller.
    Got(Option<Box<Browsed>>),
    /// To browse; the bodies follow in the same order.
    Browsed(Vec<Browsed>),
    /// To list.
    Queues(Vec<QueueInfo>),
    /// To a watch that was asked as a query: whether a message is available.
    Available(bool),
    /// The command or query is invalid and had no effect.
    Invalid(Invalid),
    /// To configure: the queue has these limits now.
    Configured,
    /// Wraps a reply that refers to relocated bodies, and gives the positions of all its bodies. A client gets the
    /// inner reply. Also carries an [`Outcome`], and then reaches the client as it is.
    Moved {
        /// In the order in which the answer names their messages.
        bodies: Vec<BodyRef>,
        /// The inner reply. Encoded so that the type is not recursive, which bounds the depth of untrusted input.
        reply: Vec<u8>,
    },
}

impl Reply {
    /// Appends the bodies that go with this reply, in order.
    #[inline]
    pub(in crate::queue) fn bodies(&self, bodies: &mut Vec<BodyRef>) {
        let delivered = |it: &Delivered| BodyRef { position: it.position, len: it.len };
        let browsed =
            |message: &Browsed| BodyRef { position: message.receipt.position, len: message.len };
        match self {
            Self::Received { deliveries, .. } => bodies.extend(deliveries.iter().map(delivered)),
            Self::Got(message) => bodies.extend(message.iter().map(|message| browsed(message))),
            Self::Browsed(messages) => bodies.extend(messages.iter().map(browsed)),
            Self::Moved { bodies: moved, .. } => bodies.extend(moved),
            Self::SentOne(_)
            | Self::SentMany(_)
            | Self::Settled(_)
            | Self::Deleted(_)
            | Self::Purged(_)
            | Self::Queues(_)
            | Self::Available(_)
            | Self::Invalid(_)
            | Self::Configured => {}
        }
    }

    /// Attaches the positions of relocated bodies, each given with its index among this reply's bodies.
    #[inline]
    pub(in crate::queue) fn with_moved(self, moved: &[(usize, Position)]) -> Self {
        if moved.is_empty() { self } else { self.wrapped(moved) }
    }

    fn wrapped(self, moved: &[(usize, Position)]) -> Self {
        let mut bodies = Vec::new();
        self.bodies(&mut bodies);
        moved.iter().for_each(|(at, position)| bodies[*at].position = *position);
        match self {
            Self::Moved { reply, .. } => Self::Moved { bodies, reply },
            inner => Self::Moved { bodies, reply: encoding::encode(&inner) },
        }
    }

    /// Unwraps [`Reply::Moved`] into the reply for the client.
    pub(in crate::queue) fn forget_moved(&mut self) {
        let Self::Moved { bodies, reply } = self else { return };
        if Outcome::is_in(reply) {
            // A client needs only to count the bodies.
            bodies.iter_mut().for_each(|body| body.position = Position::default());
        } else if let Ok(inner) = encoding::decode("an answer", reply) {
            *self = inner;
        }
    }
}

/// A message handed to a receiver. Its bytes (an encoded [`Message`](crate::queue::Message)) lie in the log
/// at `position` and are `len` long.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Delivered {
    /// The message's position in the log; identifies it in acknowledgements.
    pub position: Position,
    /// Bytes of the encoded message.
    pub len: u32,
    /// The number of deliveries, including this one and, for a dead letter, those by previous queues.
    pub attempt: u32,
}

/// A message seen without taking it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Browsed {
    /// The receipt of the message's send.
    pub receipt: Receipt,
    /// Bytes of the encoded message.
    pub len: u32,
    /// The number of deliveries; for a dead letter, including those by previous queues.
    pub attempts: u32,
    /// Until when it is leased or delayed, if it is.
    pub unavailable_until: Option<Hlc>,
    /// Its place in the queue; pass it as `after` to continue browsing. Equals its position, except for a dead letter.
    pub place: Position,
}

/// The counters and limits of a queue.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct QueueInfo {
    /// The queue's name, 1 to 255 bytes.
    pub name: String,
    /// Messages that are neither leased nor delayed.
    pub available: u64,
    /// Messages under a lease.
    pub leased: u64,
    /// Messages delayed by their send or a nack, or in the queue's waiting room.
    pub delayed: u64,
    /// All messages ever enqueued, including dead letters.
    pub sent_total: u64,
    /// Bytes of the available messages.
    pub bytes: u64,
    /// All messages ever dropped because of the queue's limits.
    pub dropped_total: u64,
    /// All messages ever moved from this queue to a dead-letter queue.
    pub dead_lettered_total: u64,
    /// The queue's current limits.
    pub retention: Retention,
}

/// Why a command or a query is refused.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode, thiserror::Error)]
pub enum Invalid {
    /// The bytes do not decode, or belong to a version that this build does not know.
    #[error("command cannot be decoded by this node; if the client is newer, upgrade the nodes")]
    Undecodable,
    /// A queue name that is empty or too long.
    #[error("queue name of {bytes} bytes; it must have 1 to 255 bytes of UTF-8")]
    QueueName {
        /// The length of the name.
        bytes: u64,
    },
    /// A sender's name that is too long.
    #[error("sender name of {bytes} bytes; it must have at most 255")]
    SenderName {
        /// The length of the name.
        bytes: u64,
    },
    /// A body that is too long.
    #[error(
        "body of message {id} has {bytes} bytes, the limit is {max}; split it or raise body_bytes_max"
    )]
    Body {
        /// The id of the offending message.
        id: MessageId,
        /// The length of the body.
        bytes: u64,
        /// The longest body allowed, in bytes.
        max: u64,
    },
    /// Too many headers, or one that is too long.
    #[error("message {id} has too many headers (at most 32) or one over 1024 bytes")]
    Headers {
        /// The id of the offending message.
        id: MessageId,
    },
    /// A count outside its range.
    #[error("{count} items in one command; it takes 1 to {max}")]
    Count {
        /// The requested count.
        count: u64,
        /// The greatest count allowed.
        max: u64,
    },
    /// A duration outside its range.
    #[error("a span of {millis} ms; it must be at most {max} ms, and at least 1 ms for a lease")]
    Span {
        /// The requested duration.
        millis: u64,
        /// The longest duration allowed, in milliseconds.
        max: u64,
    },
    /// A retention limit of 0, which would keep nothing.
    #[error("a limit of 0 would keep nothing; leave a limit out to have none, or purge the queue")]
    Retention,
    /// A queue that is its own dead-letter queue.
    #[error("a queue cannot be its own dead-letter queue; name another")]
    OwnDeadLetters,
    /// A dead-letter queue without a delivery limit.
    #[error("no message becomes a dead letter without a limit of deliveries; set one of these too")]
    DeadLettersUnlimited,
}
