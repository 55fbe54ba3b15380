//! The message type, and the metadata that sends, receives and browses return about a message.

use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::encoding;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, MessageId, Position, Term};

/// A message as its sender built it. The log stores, and receivers get, its encoding.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Message {
    /// Unique in its queue: a second send with the same id to the same queue has no effect and gets the first send's
    /// receipt. Until the members agree on level 2 (see [`agreement`](engine::agreement)), ids are unique across all
    /// queues.
    pub id: MessageId,
    /// The sender's name, at most 255 bytes, may be empty.
    pub from: String,
    /// The recipient queue, 1 to 255 bytes.
    pub to: String,
    /// The sender's estimate of cluster time when it sent the message. Used only by queues ordered by send time.
    pub sent_at: Hlc,
    /// Name and value pairs: at most 32, each at most 1 KiB.
    pub headers: Vec<(String, String)>,
    /// The payload, up to the configured size limit; may be empty.
    pub body: Vec<u8>,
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

/// The proof that a message is in the log, and where: the same for every send of the same id
/// to the same queue within the dedup window.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Encode, Decode)]
pub struct Receipt {
    /// The message's position in the log, which orders it among the messages of all queues.
    pub position: Position,
    /// The Raft term of the log entry that holds the message.
    pub term: Term,
    /// The timestamp of the log entry that holds the message; increases along the log.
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

/// Whether a received message is removed at once or leased.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub enum ReceiveMode {
    /// The message is removed as it is delivered. A retry within the session gets the same reply.
    Take,
    /// The message becomes available again, in its old place, unless it is acknowledged before the lease expires.
    Lease {
        /// The lease duration, counted from the log time of the receive: 1 ms to 12 h.
        millis: u64,
    },
}

/// A message delivered to a receiver. Its bytes (an encoded [`Message`](crate::Message)) lie in the log
/// at `position` and are `len` long.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Delivered {
    /// The message's position in the log; identifies it in acknowledgements.
    pub position: Position,
    /// The size of the encoded message, in bytes.
    pub len: u32,
    /// The number of deliveries, including this one. For a dead letter it includes deliveries from its previous queues.
    pub attempt: u32,
}

/// Identifies a lease: the leased message's position and the lease's fencing token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct LeaseRef {
    /// The message's position in the log, as given in its delivery.
    pub position: Position,
    /// The token of the receive that leased it. A later lease of the same message has a greater token.
    pub token: LeaseToken,
}

/// A message returned by a browse or get, which leaves it in its queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Browsed {
    /// The receipt of the message's send.
    pub receipt: Receipt,
    /// The size of the encoded message, in bytes.
    pub len: u32,
    /// The number of deliveries; for a dead letter, including those by previous queues.
    pub attempts: u32,
    /// When the message's lease or delay ends; `None` if it is available.
    pub unavailable_until: Option<Hlc>,
    /// The message's sort key in the queue; pass it as `after` to continue browsing. Equals its log position, except
    /// for a dead letter.
    pub place: Position,
}
