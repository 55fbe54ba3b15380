//! A block: the batch of commands that a client proposes in one call. Its bytes are encoded by the client and copied
//! unchanged into the payload of a record, so an offset within the payload never changes.
//!
//! ```text
//!  0     1     2       4          12               20            28
//!  +-----+-----+-------+----------+----------------+-------------+----------------------------+
//!  |kind |ver  | count | session  | first sequence | acked below | count x (len u32, command) |
//!  | u8  | u8  | u16   |  u64     |      u64       |    u64      |                            |
//!  +-----+-----+-------+----------+----------------+-------------+----------------------------+
//! ```
//!
//! Command `i` of a block has the sequence `first + i` in its session. `acked below` means that the
//! client has the replies of all lower sequences, so they may be forgotten (Ongaro's thesis, §6.3).
//! In a record's payload each block is preceded by its length as a `u32`.

use crate::ids::{Sequence, SessionId, UserId};
use crate::limits;
use alloc::vec::Vec;

/// The size of a block's header, which precedes its first command.
pub const BLOCK_HEADER_BYTES: usize = 28;
/// The size of the length prefix of each block in a payload, and of each command in a block.
pub const LENGTH_BYTES: usize = 4;
/// The version of the layout in the module's diagram.
pub const BLOCK_VERSION: u8 = 1;

/// The type of a block: it carries commands, opens a session or closes one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlockKind {
    /// The block carries commands of one client session.
    Commands = 1,
    /// The block opens a session. It has no commands, and its sequence and acknowledgement fields are 0. The session
    /// field holds the id of the user who will own the session, or 0.
    OpenSession = 2,
    /// The block closes a session. It has no commands.
    CloseSession = 3,
}

/// Why a block cannot be parsed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BlockError {
    /// The block is truncated.
    #[error("command batch truncated at byte {at}")]
    Short {
        /// The offset at which more bytes were expected.
        at: usize,
    },
    /// The block has extra bytes after its last command.
    #[error("command batch has {extra} trailing bytes")]
    Trailing {
        /// The number of trailing bytes.
        extra: usize,
    },
    /// The block exceeds the size limit, or has too many commands.
    #[error(
        "command batch too large: {bytes} bytes and {count} commands, and the limits are {} bytes and {} commands; \
         split it",
        limits::BLOCK_BYTES_MAX,
        limits::COMMANDS_PER_BLOCK_MAX
    )]
    TooLarge {
        /// The block's size, bytes.
        bytes: usize,
        /// The number of commands in the block.
        count: usize,
    },
    /// A version or kind that this build does not know, or fields that contradict the kind.
    #[error("invalid or unsupported command batch: version {version}, kind {kind}")]
    Unknown {
        /// The version byte in the block's header.
        version: u8,
        /// The kind byte in the block's header.
        kind: u8,
    },
}

/// A parsed block (a client's batch of commands) that borrows the encoded bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Block<'a> {
    /// Whether the block carries commands, opens a session or closes one.
    pub kind: BlockKind,
    /// The session that the block belongs to; for [`BlockKind::OpenSession`] see [`owner`](Self::owner).
    pub session: SessionId,
    /// The sequence number of the first command.
    pub first_sequence: Sequence,
    /// The client has received the replies to all sequence numbers below this one, so they need not be cached any
    /// longer.
    pub acked_below: Sequence,
    count: usize,
    commands: &'a [u8],
}

impl<'a> Block<'a> {
    /// Checks the structure of the whole of `bytes` (not the commands' own content).
    ///
    /// # Errors
    /// The block is truncated, too large, inconsistent, or of an unknown version or kind.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, BlockError> {
        if bytes.len() < BLOCK_HEADER_BYTES {
            return Err(BlockError::Short { at: bytes.len() });
        }
        let count = usize::from(u16::from_le_bytes([bytes[2], bytes[3]]));
        if bytes.len() > limits::BLOCK_BYTES_MAX || count > limits::COMMANDS_PER_BLOCK_MAX {
            return Err(BlockError::TooLarge { bytes: bytes.len(), count });
        }
        let (kind_byte, version) = (bytes[0], bytes[1]);
        let unknown = BlockError::Unknown { version, kind: kind_byte };
        let kind = match (version, kind_byte) {
            (BLOCK_VERSION, 1) => BlockKind::Commands,
            (BLOCK_VERSION, 2) => BlockKind::OpenSession,
            (BLOCK_VERSION, 3) => BlockKind::CloseSession,
            _ => return Err(unknown),
        };
        let field = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"));
        let block = Self {
            kind,
            session: SessionId(field(4)),
            first_sequence: Sequence(field(12)),
            acked_below: Sequence(field(20)),
            count,
            commands: &bytes[BLOCK_HEADER_BYTES..],
        };
        let is_bare = count == 0
            && block.first_sequence == Sequence::ZERO
            && block.acked_below == Sequence::ZERO;
        let consistent = match kind {
            BlockKind::Commands => {
                block.session != SessionId::ZERO
                    && block.first_sequence != Sequence::ZERO
                    && block.first_sequence.0.checked_add(count as u64).is_some()
                    && count > 0
            }
            BlockKind::OpenSession => is_bare,
            BlockKind::CloseSession => block.session != SessionId::ZERO && is_bare,
        };
        if !consistent {
            return Err(unknown);
        }
        block.check_commands()?;
        Ok(block)
    }

    fn check_commands(&self) -> Result<(), BlockError> {
        let mut at = 0;
        for _ in 0..self.count {
            let short = BlockError::Short { at: BLOCK_HEADER_BYTES + at };
            at += LENGTH_BYTES + length_prefixed_item_at(self.commands, at).ok_or(short)?.len();
        }
        match self.commands.len() - at {
            0 => Ok(()),
            extra => Err(BlockError::Trailing { extra }),
        }
    }

    /// The user who will own the session that this block opens.
    #[must_use]
    pub fn owner(&self) -> UserId {
        UserId(self.session.0)
    }

    /// The number of commands in the block.
    #[must_use]
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether the block has no commands.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The commands in order, each with its byte offset from the start of the block.
    pub fn commands(&self) -> impl Iterator<Item = (usize, &'a [u8])> + use<'a> {
        let commands = self.commands;
        let mut at = 0;
        core::iter::from_fn(move || {
            let (start, command) = (at + LENGTH_BYTES, length_prefixed_item_at(commands, at)?);
            at = start + command.len();
            Some((BLOCK_HEADER_BYTES + start, command))
        })
    }
}

/// The blocks of a record's payload in order, each with its byte offset from the payload's start.
/// Ends after the first error.
pub fn in_payload(payload: &[u8]) -> impl Iterator<Item = Result<(usize, Block<'_>), BlockError>> {
    let mut at = 0;
    core::iter::from_fn(move || {
        if at == payload.len() {
            return None;
        }
        let (start, part) = (at + LENGTH_BYTES, length_prefixed_item_at(payload, at));
        let block = part.ok_or(BlockError::Short { at }).and_then(Block::parse);
        at = part.filter(|_| block.is_ok()).map_or(payload.len(), |part| start + part.len());
        Some(block.map(|block| (start, block)))
    })
}

/// Iterates over the commands of all blocks in a payload, without validation. Truncated blocks and commands are
/// skipped.
pub fn commands_in_payload(payload: &[u8]) -> impl Iterator<Item = &[u8]> {
    length_prefixed_items(payload).flat_map(|block| {
        length_prefixed_items(block.get(BLOCK_HEADER_BYTES..).unwrap_or_default())
    })
}

/// Iterates over the length-prefixed items (blocks or commands) in `bytes`.
fn length_prefixed_items(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    core::iter::from_fn(move || {
        let part = length_prefixed_item_at(bytes, 0)?;
        bytes = &bytes[LENGTH_BYTES + part.len()..];
        Some(part)
    })
}

/// The block or command whose length prefix is at offset `at`; `None` if it is cut short.
#[inline]
fn length_prefixed_item_at(bytes: &[u8], at: usize) -> Option<&[u8]> {
    let (len, rest) = bytes.get(at..)?.split_first_chunk::<LENGTH_BYTES>()?;
    rest.get(..u32::from_le_bytes(*len) as usize)
}

/// Builds a block.
#[derive(Debug)]
pub struct BlockBuilder {
    bytes: Vec<u8>,
    count: u16,
}

impl BlockBuilder {
    /// Starts a block of commands for `session`. Its first command gets the sequence number `first_sequence`.
    #[must_use]
    pub fn commands(session: SessionId, first_sequence: Sequence, acked_below: Sequence) -> Self {
        Self::with_header(BlockKind::Commands, session, first_sequence, acked_below)
    }

    /// The block that opens a session.
    #[must_use]
    pub fn open_session() -> Vec<u8> {
        Self::open_session_of(UserId::ZERO)
    }

    /// The block that opens a session which only this user can use.
    #[must_use]
    pub fn open_session_of(owner: UserId) -> Vec<u8> {
        let session = SessionId(owner.0);
        Self::with_header(BlockKind::OpenSession, session, Sequence::ZERO, Sequence::ZERO).finish()
    }

    /// The block that closes `session`.
    #[must_use]
    pub fn close_session(session: SessionId) -> Vec<u8> {
        Self::with_header(BlockKind::CloseSession, session, Sequence::ZERO, Sequence::ZERO).finish()
    }

    fn with_header(
        kind: BlockKind,
        session: SessionId,
        first_sequence: Sequence,
        acked_below: Sequence,
    ) -> Self {
        let mut bytes = Vec::with_capacity(BLOCK_HEADER_BYTES);
        bytes.extend_from_slice(&[kind as u8, BLOCK_VERSION, 0, 0]);
        bytes.extend_from_slice(&session.0.to_le_bytes());
        bytes.extend_from_slice(&first_sequence.0.to_le_bytes());
        bytes.extend_from_slice(&acked_below.0.to_le_bytes());
        Self { bytes, count: 0 }
    }

    /// Reserves capacity for `bytes` more bytes of commands, so that the block is not copied as it grows.
    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
    }

    /// Appends a command that `write` encodes.
    pub fn push_with(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        assert!(usize::from(self.count) < limits::COMMANDS_PER_BLOCK_MAX);
        let at = self.bytes.len();
        self.bytes.extend_from_slice(&[0; LENGTH_BYTES]);
        write(&mut self.bytes);
        let len = u32::try_from(self.bytes.len() - at - LENGTH_BYTES).expect("bounded by limits");
        self.bytes[at..at + LENGTH_BYTES].copy_from_slice(&len.to_le_bytes());
        self.count += 1;
    }

    /// Appends an encoded command.
    pub fn push(&mut self, command: &[u8]) {
        self.push_with(|bytes| bytes.extend_from_slice(command));
    }

    /// The number of commands added so far.
    #[must_use]
    pub fn len(&self) -> usize {
        usize::from(self.count)
    }

    /// Whether no command has been added yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The current size of the block, in bytes.
    #[must_use]
    pub fn bytes_len(&self) -> usize {
        self.bytes.len()
    }

    /// The block's bytes.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        self.bytes[2..4].copy_from_slice(&self.count.to_le_bytes());
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(blocks: &[Vec<u8>]) -> Vec<u8> {
        let mut payload = Vec::new();
        for block in blocks {
            let len = u32::try_from(block.len()).expect("small");
            payload.extend_from_slice(&len.to_le_bytes());
            payload.extend_from_slice(block);
        }
        payload
    }

    #[test]
    fn a_payload_yields_its_blocks_with_their_offsets() {
        let mut commands = BlockBuilder::commands(SessionId(7), Sequence(3), Sequence(2));
        commands.push(b"first");
        commands.push(b"second");
        let payload = payload(&[BlockBuilder::open_session(), commands.finish()]);
        let blocks: Vec<_> = in_payload(&payload).map(|block| block.expect("whole")).collect();
        assert_eq!(blocks.len(), 2);
        assert_eq!(blocks[0].1.kind, BlockKind::OpenSession);
        let (start, block) = blocks[1];
        let found: Vec<_> =
            block.commands().map(|(at, c)| &payload[start + at..][..c.len()]).collect();
        assert_eq!(found, [&b"first"[..], b"second"]);
    }

    #[test]
    fn a_payload_that_is_cut_anywhere_ends_in_an_error() {
        let whole = payload(&[BlockBuilder::open_session(), BlockBuilder::open_session()]);
        for end in 1..whole.len() {
            let is_whole = in_payload(&whole[..end]).all(|block| block.is_ok());
            assert_eq!(is_whole, end == whole.len() / 2, "cut at {end}");
        }
    }

    #[test]
    fn a_block_that_contradicts_its_kind_is_refused() {
        let mut bytes = BlockBuilder::open_session();
        bytes[12] = 1;
        assert!(matches!(Block::parse(&bytes), Err(BlockError::Unknown { .. })));
    }
}
