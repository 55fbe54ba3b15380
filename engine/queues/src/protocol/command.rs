//! The commands without options, the queries, and the replies to both. Next: `command_codec` for their bytes.

use crate::protocol::invalid::Invalid;
use crate::protocol::message::{Browsed, Delivered, LeaseRef, Message, ReceiveMode, Sent};
use crate::protocol::outcome::QueueInfo;
use crate::protocol::settings::Retention;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, MessageId, Position};
use engine::state_machine::BodyRef;

/// A request that changes the queues. It is replicated through the Raft log.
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
        /// The maximum number of messages to receive, 1 to 4,096.
        max: u32,
        /// Whether the messages are taken or leased.
        mode: ReceiveMode,
    },
    /// Remove leased messages. The reply says for each whether its lease was still held.
    Acknowledge {
        /// The queue that delivered the messages.
        queue: String,
        /// The leases to end, 1 to 4,096.
        held: Vec<LeaseRef>,
    },
    /// Make leased messages available again after a delay, unless this was their last delivery; see [`Retention`].
    Nack {
        /// The queue that delivered the messages.
        queue: String,
        /// The leases to give up, 1 to 4,096.
        held: Vec<LeaseRef>,
        /// The redelivery delay in log time, at most 12 h; 0 for none.
        delay_millis: u64,
    },
    /// Renew leases, so that they end `lease_millis` after the current log time.
    Extend {
        /// The queue that delivered the messages.
        queue: String,
        /// The leases to renew, 1 to 4,096.
        held: Vec<LeaseRef>,
        /// The new lease duration, counted from now: 1 ms to 12 h.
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
        /// Start after this position in the queue; `None` starts at the front.
        after: Option<Position>,
        /// The maximum number of messages to return, 1 to 4,096.
        max: u32,
    },
    /// Queues in the order of their names.
    List {
        /// Only names greater than this.
        after: Option<String>,
        /// The maximum number of queues to return, 1 to 4,096.
        max: u32,
    },
    /// The condition of a watch (long poll): whether a message is available in this queue.
    Available {
        /// The queue to watch.
        queue: String,
    },
}

/// The answer to a command or a query.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Reply {
    /// The reply to a send of one message. Separate from `SentMany` so that this most frequent reply needs no
    /// allocation.
    SentOne(Sent),
    /// Answers a send of several messages: one result for each, in order.
    SentMany(Vec<Sent>),
    /// Answers a receive; the bodies follow in the same order.
    Received {
        /// The fencing token of these deliveries' leases; 0 for [`ReceiveMode::Take`](crate::ReceiveMode::Take).
        token: LeaseToken,
        /// When the leases end, in log time.
        until: Hlc,
        /// The delivered messages, oldest first.
        deliveries: Vec<Delivered>,
    },
    /// Answers an acknowledge, nack or extend: for each lease, whether it was still held, and so whether the command
    /// affected it.
    Settled(Vec<bool>),
    /// Answers a delete: for each id whether a message was removed.
    Deleted(Vec<bool>),
    /// Answers a purge: the number of messages removed.
    Purged(u64),
    /// Answers a get; the body follows if there is one. Boxed, to keep the enum as small as its most frequent variants.
    Got(Option<Box<Browsed>>),
    /// Answers a browse; the bodies follow in the same order.
    Browsed(Vec<Browsed>),
    /// Answers a list query.
    Queues(Vec<QueueInfo>),
    /// The reply to [`Query::Available`] when it is sent as a plain query, not a watch: whether a message is available.
    Available(bool),
    /// The command or query is invalid and had no effect.
    Invalid(Invalid),
    /// Answers a configure command: the new limits are in force.
    Configured,
    /// Wraps a reply that refers to relocated bodies, and gives the positions of all its bodies. A client gets the
    /// inner reply. Also carries an [`Outcome`](crate::Outcome), in which case the client gets it without
    /// unwrapping.
    Moved {
        /// The log locations of the bodies, in the order of their messages in the inner reply.
        bodies: Vec<BodyRef>,
        /// The inner reply. Encoded so that the type is not recursive, which bounds the depth of untrusted input.
        reply: Vec<u8>,
    },
}
