//! The commands and queries that clients send to the queues.

use crate::hlc::Hlc;
use crate::ids::{LeaseToken, MessageId, Position};
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// A message as its sender built it. The log stores, and receivers get, its encoding.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Message {
    /// Unique in its queue: a second send with the same id to the same queue has no effect and gets the first send's
    /// receipt. Until the members agree on level 2 (see [`agreement`](crate::agreement)), ids are unique across all
    /// queues.
    pub id: MessageId,
    /// The sender's name, at most 255 bytes, may be empty.
    pub from: String,
    /// The recipient queue, 1 to 255 bytes.
    pub to: String,
    /// The sender's estimate of cluster time when it sent the message. Used only by queues ordered by send time.
    pub sent_at: Hlc,
    /// At most 32, each at most 1 KiB.
    pub headers: Vec<(String, String)>,
    /// Up to the configured limit, may be empty.
    pub body: Vec<u8>,
}

/// Something that changes the queues. Goes through the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Append each message to its queue, all or nothing. A queue exists once something was sent to it.
    Send {
        /// 1 to 4,096 messages, to any queues.
        messages: Vec<Message>,
    },
    /// Take the oldest available messages of a queue.
    Receive {
        /// The queue to receive from. An unknown queue counts as empty.
        queue: String,
        /// At most this many, 1 to 4,096.
        max: u32,
        /// Whether the messages are taken or leased.
        mode: ReceiveMode,
    },
    /// Remove leased messages. The reply says for each whether its lease was still held.
    Acknowledge {
        /// The queue that delivered the messages.
        queue: String,
        /// The leases to end, 1 to 4,096.
        held: Vec<Held>,
    },
    /// Make leased messages available again after a delay, unless this was their last delivery; see [`Retention`].
    Nack {
        /// The queue that delivered the messages.
        queue: String,
        /// The leases to give up, 1 to 4,096.
        held: Vec<Held>,
        /// In log time, at most 12 h; 0 is at once.
        delay_millis: u64,
    },
    /// Renew leases, so that they end `lease_millis` after the current log time.
    Extend {
        /// The queue that delivered the messages.
        queue: String,
        /// The leases to renew, 1 to 4,096.
        held: Vec<Held>,
        /// From now, 1 ms to 12 h.
        lease_millis: u64,
    },
    /// Remove messages by id, whether waiting or leased. Dead letters from different queues may share an id; each
    /// listed id removes the first match.
    Delete {
        /// The queue to delete from.
        queue: String,
        /// The ids of the messages, 1 to 4,096.
        ids: Vec<MessageId>,
    },
    /// Remove all messages of a queue, leased ones too.
    Purge {
        /// The queue to empty.
        queue: String,
    },
    /// Replace a queue's limits, starting with this entry. Creates the queue if it does not exist.
    Configure {
        /// The queue's name.
        queue: String,
        /// The new limits.
        retention: Retention,
    },
}

/// The limits of a queue. Age, byte and message limits apply to available messages: the excess is dropped, oldest
/// first. A leased or delayed message is neither counted nor dropped until it returns to its old place. The ids of
/// dropped messages are remembered.
///
/// A message that returns after its last allowed delivery (by a nack with any delay, or because its lease expired)
/// moves to the end of the dead-letter queue. It keeps its id and receipt; for that queue's limits, its deliveries and
/// age count from the move. Without a dead-letter queue it is dropped.
///
/// The fields are final; the [module](crate::queue) says how to add a setting.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
pub struct Retention {
    /// Dropped this long after a receive could first have had the message, in log time; 1 ms to 100 years. Below level
    /// 8, after it came to the queue.
    pub max_age_millis: Option<u64>,
    /// Dropped while the encoded messages together have more bytes than this, at least 1.
    pub max_bytes: Option<u64>,
    /// Dropped while there are more messages than this, at least 1.
    pub max_messages: Option<u64>,
    /// The maximum number of deliveries of a message, at least 1.
    pub max_deliveries: Option<u32>,
    /// The queue that gets a message after its last delivery; created if it does not exist.
    pub dead_letter: Option<String>,
}

/// How long a receiver gets a message for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub enum ReceiveMode {
    /// The message is removed as it is delivered. A retry within the session gets the same reply.
    Take,
    /// The message becomes available again, in its old place, unless it is acknowledged before the lease expires.
    Lease {
        /// From the receive's own log time, 1 ms to 12 h.
        millis: u64,
    },
}

/// A message that a receiver holds, with the token that fences its lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Held {
    /// The message's position in the log, as given in its delivery.
    pub position: Position,
    /// The token of the receive that leased it. A later lease of the same message has a greater token.
    pub token: LeaseToken,
}

/// A read-only request. Does not go through the log.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Query {
    /// One message by id, if it is waiting or leased; the first, if there are dead letters with the same id.
    Get {
        /// The queue to search.
        queue: String,
        /// The id that the sender gave the message.
        id: MessageId,
    },
    /// Messages of a queue in order, waiting and leased, without taking them.
    Browse {
        /// The queue's name.
        queue: String,
        /// Start after this place; `None` starts at the front.
        after: Option<Position>,
        /// At most this many, 1 to 4,096.
        max: u32,
    },
    /// Queues in the order of their names.
    List {
        /// Only names greater than this.
        after: Option<String>,
        /// At most this many, 1 to 4,096.
        max: u32,
    },
    /// For a watch: is a message available in this queue?
    Available {
        /// The queue to watch.
        queue: String,
    },
}
