//! A message between two cores, and its encoding: an envelope, and then a frame of the protocol between nodes.
//!
//! ```text
//!  0          8         9          25      29      37      45       53
//!  +----------+---------+----------+-------+-------+-------+--------+-------+
//!  | checksum | version | cluster  | group |  to   | from  | origin | frame |
//!  |   u64    |   u8    | 16 bytes |  u32  |  u64  |  u64  |  u64   |       |
//!  +----------+---------+----------+-------+-------+-------+--------+-------+
//! ```
//!
//! Little-endian. The checksum is XXH3-64 over the rest of the envelope. Next: `wire::peer` for the frame.

use super::entry;
use crate::encoding::reader::Reader;
use crate::ids::{ClusterId, GroupId, NodeId};
use crate::raft::{self, Body};
use crate::record::ChecksumSeed;
use crate::wire::{self, WireError, peer};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::{BufMut, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

const VERSION: u8 = 1;
const ENVELOPE_BYTES: usize = 53;
/// Enough for the envelope and the head of any frequent message.
const HEAD_BYTES: usize = 128;

/// Identifies a member among all clusters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Address {
    pub(super) cluster: ClusterId,
    pub(super) group: GroupId,
    pub(super) node: NodeId,
}

impl Address {
    pub(super) fn record_seed(self) -> ChecksumSeed {
        ChecksumSeed::of(self.cluster, self.group)
    }
}

/// A message from one member to another. Within a process it can be passed on as it is, which copies no entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message(pub(super) Box<Envelope>);

/// Boxed, so that an [`Action`](super::Action) is small: each is moved several times.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Envelope {
    pub(super) to: Address,
    pub(super) from: NodeId,
    /// The sender's [origin](super::journal::Lineage::origin).
    pub(super) origin: u64,
    pub(super) inner: raft::Message,
}

impl Message {
    /// The member that it is for.
    #[must_use]
    #[inline]
    pub fn to(&self) -> NodeId {
        self.0.to.node
    }

    /// The member that it claims to be from. Authentication is up to the transport.
    #[must_use]
    pub fn from(&self) -> NodeId {
        self.0.from
    }

    /// The group of both.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.0.to.group
    }

    /// The message as bytes, with checksums. The transport has to delimit them.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = BytesMut::with_capacity(HEAD_BYTES);
        out.put_u64_le(0);
        out.put_u8(VERSION);
        out.put_slice(&self.0.to.cluster.0);
        out.put_u32_le(self.0.to.group.0);
        out.put_u64_le(self.0.to.node.0);
        out.put_u64_le(self.0.from.0);
        out.put_u64_le(self.0.origin);
        let checksum = xxh3_64(&out[8..]);
        out[..8].copy_from_slice(&checksum.to_le_bytes());
        peer::write_message(&mut out, self.0.to.group, &self.0.inner);
        out.into()
    }

    /// Decodes one whole message.
    ///
    /// # Errors
    /// The bytes are corrupt, or not exactly one message. Drop them; Raft sends again.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        const WHAT: &str = "a Raft message";
        let invalid = |reason: &str| WireError::Decode { what: WHAT, reason: reason.into() };
        let (envelope, rest) =
            bytes.split_at_checked(ENVELOPE_BYTES).ok_or_else(|| invalid("it is truncated"))?;
        if envelope[..8] != xxh3_64(&envelope[8..]).to_le_bytes() {
            return Err(WireError::Checksum);
        }
        let (to, from, origin) = read_envelope(Reader(&envelope[8..]))
            .ok_or_else(|| invalid("its version is unknown; upgrade this node"))?;
        let mut rest = BytesMut::from(rest);
        let frame = wire::take_frame(&mut rest)?.ok_or_else(|| invalid("it is truncated"))?;
        if !rest.is_empty() {
            return Err(WireError::Trailing { what: WHAT, extra: rest.len() });
        }
        let inner = peer::read_message(to.record_seed(), to.group, &frame)?;
        if matches!(&inner.body, Body::Append { records, .. } if !records.iter().all(entry::is_sound))
        {
            return Err(invalid("it has a malformed entry"));
        }
        Ok(Self(Box::new(Envelope { to, from, origin, inner })))
    }
}

fn read_envelope(mut reader: Reader<'_>) -> Option<(Address, NodeId, u64)> {
    reader.array().filter(|version| *version == [VERSION])?;
    let cluster = ClusterId(reader.array()?);
    let group = GroupId(u32::from_le_bytes(reader.array()?));
    let node = NodeId(u64::from_le_bytes(reader.array()?));
    let from = NodeId(u64::from_le_bytes(reader.array()?));
    Some((Address { cluster, group, node }, from, u64::from_le_bytes(reader.array()?)))
}
