//! Numbered messages, for tests and benchmarks that run the queues on an [`engine::host`].
//!
//! ```
//! use engine::api::Response;
//! use engine::host::{Cluster, Session};
//! use engine::limits::Limits;
//! use queues::{Queues, fixtures};
//!
//! let limits = Limits::default();
//! let mut cluster = Cluster::in_memory(3, &limits, || Queues::new(&limits));
//! let mut session = Session::from_response(&cluster.ask_leader(&Session::open_request()));
//!
//! let old_leader = cluster.elect();
//! cluster.cut_off.insert(old_leader);
//! let request = session.request(&fixtures::encode(&fixtures::send("orders", 0..5, 100)));
//! assert!(matches!(cluster.ask_leader(&request), Response::Applied { .. }));
//!
//! let leader = cluster.elect();
//! assert_eq!(cluster.host(leader).replica.machine().message_count(), 5);
//! ```

use crate::protocol::command::Command;
use crate::protocol::message::Message;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;
use engine::hlc::Hlc;
use engine::ids::MessageId;

/// The id of the [`message`] with this number.
#[must_use]
pub fn message_id(number: u64) -> MessageId {
    MessageId(u128::from(number).to_le_bytes())
}

/// A message to `queue`, without sender, send time or headers.
#[must_use]
pub fn message(queue: &str, number: u64, body: Vec<u8>) -> Message {
    let (id, to) = (message_id(number), queue.into());
    Message { id, from: String::new(), to, sent_at: Hlc::ZERO, headers: Vec::new(), body }
}

/// A command that sends one [`message`] for each number. Each body is filled with the lowest byte of its number.
#[must_use]
pub fn send(queue: &str, numbers: Range<u64>, body_bytes: usize) -> Command {
    let messages = numbers.map(|number| message(queue, number, vec![number as u8; body_bytes]));
    Command::Send { messages: messages.collect() }
}

/// Encodes a queue command.
#[must_use]
pub fn encode(command: &Command) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode_into(&mut bytes);
    bytes
}
