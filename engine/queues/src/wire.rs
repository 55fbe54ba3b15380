//! The frames of [`engine::wire::client`], with the replies of the queues.

use crate::protocol::command::Reply;
use alloc::vec::Vec;
use bytes::Bytes;
use engine::wire::{Frame, WireError, client};

/// The head of a response.
pub type Answer = client::Answer<Reply>;
/// What a node sends to a client.
pub type ServerFrame = client::ServerFrame<Reply>;

/// What stands for the reply of another state machine; see [`engine::wire::machine`].
pub const PLACEHOLDER_REPLY: Reply = Reply::Configured;

/// Decodes a node's frame, and returns it with its message bodies.
///
/// # Errors
/// The frame is malformed.
pub fn read_server_frame(frame: &Frame) -> Result<(ServerFrame, Vec<Bytes>), WireError> {
    client::read_server_frame(frame)
}
