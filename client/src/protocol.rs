//! What the driver has to know about the cluster's state machine. Nodes announce it in the handshake.

use crate::entropy::Entropy;
use bytes::Bytes;
use queues::{Command, Reply};
use std::fmt::Debug;

pub(crate) trait MachineProtocol: Debug + Sync {
    /// A command without effect, which replaces one that was abandoned or rejected.
    fn no_op(&self, entropy: &Entropy) -> Vec<u8>;

    fn is_no_op_reply(&self, reply: &Reply, tail: &[Bytes]) -> bool;

    /// How many parts of a frame's tail belong to this reply.
    fn tail_len(&self, reply: &Reply) -> usize;

    /// Whether a leader may reject the command while disks are full.
    fn needs_disk_space(&self, command: &[u8]) -> bool;
}

/// The no-op of the queues is a delete that finds nothing.
#[derive(Debug)]
pub(crate) struct QueueProtocol;

impl MachineProtocol for QueueProtocol {
    fn no_op(&self, entropy: &Entropy) -> Vec<u8> {
        let mut command = Vec::new();
        Command::noop(entropy.message_id()).encode_into(&mut command);
        command
    }

    fn is_no_op_reply(&self, reply: &Reply, _: &[Bytes]) -> bool {
        matches!(reply, Reply::Deleted(found) if !found.contains(&true))
    }

    fn tail_len(&self, reply: &Reply) -> usize {
        reply.body_count()
    }

    fn needs_disk_space(&self, command: &[u8]) -> bool {
        Command::is_send(command)
    }
}

/// The typed machines of the crate `embed`. Each reply is one part of the tail.
#[derive(Debug)]
pub(crate) struct TypedProtocol;

impl MachineProtocol for TypedProtocol {
    fn no_op(&self, _: &Entropy) -> Vec<u8> {
        Vec::new()
    }

    fn is_no_op_reply(&self, _: &Reply, tail: &[Bytes]) -> bool {
        // No bodies, and a length of 0.
        *tail == [&[0; 8][..]]
    }

    fn tail_len(&self, _: &Reply) -> usize {
        1
    }

    fn needs_disk_space(&self, _: &[u8]) -> bool {
        true
    }
}
