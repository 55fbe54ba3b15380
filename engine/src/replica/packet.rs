//! The one message between replicas.

use super::Replica;
use crate::raft::Message;
use crate::state_machine::StateMachine;
use crate::state_machine::unstable::Capabilities;
use crate::wire::peer::{PeerMessage, read_peer_message, write_peer_message};
use crate::wire::{TailCheck, WireError, decode, take_frame, write_frame};
use bytes::BytesMut;

/// A message from one member to another. It may be lost, repeated or reordered.
#[derive(Clone, PartialEq, Debug)]
pub struct Packet {
    /// The sender's feature level and machine version; `None` if a handshake reports them instead.
    pub(super) build: Option<(u16, u8)>,
    #[doc(hidden)]
    pub message: PeerMessage,
}

#[doc(hidden)]
impl From<PeerMessage> for Packet {
    fn from(message: PeerMessage) -> Self {
        Self { build: None, message }
    }
}

impl From<Message> for Packet {
    fn from(message: Message) -> Self {
        PeerMessage::Raft(message).into()
    }
}

impl Packet {
    /// The Raft message, if this packet is one.
    #[must_use]
    pub const fn raft(&self) -> Option<&Message> {
        let PeerMessage::Raft(message) = &self.message else { return None };
        Some(message)
    }
}

impl<S: StateMachine> Replica<S> {
    pub(super) fn build(&self) -> (u16, u8) {
        (self.engine.own_level(), self.machine().version())
    }

    /// Appends the bytes of one of this replica's packets: two checksummed frames, for its build and its message.
    pub fn encode_packet(&self, packet: &Packet, out: &mut BytesMut) {
        write_frame(out, &self.build(), &[], TailCheck::Frame);
        write_peer_message(out, self.engine.group, &packet.message);
    }

    /// Decodes and verifies one packet of another member.
    ///
    /// # Errors
    /// The bytes are truncated or corrupt.
    pub fn decode_packet(&self, mut bytes: BytesMut) -> Result<Packet, WireError> {
        const WHAT: &str = "a packet";
        let truncated =
            || WireError::Decode { what: WHAT, reason: "the packet is truncated".into() };
        let mut frame = || take_frame(&mut bytes)?.ok_or_else(truncated);
        let build = Some(decode(WHAT, &frame()?.head)?);
        let message = read_peer_message(self.engine.checksum_seed(), self.engine.group, &frame()?)?;
        match bytes.len() {
            0 => Ok(Packet { build, message }),
            extra => Err(WireError::Trailing { what: WHAT, extra }),
        }
    }
}
