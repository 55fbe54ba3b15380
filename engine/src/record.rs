//! A log entry as bytes: the same on disk, in an append message and in memory.
//!
//! The leader encodes an entry once, with one checksum; followers verify it and store the very same
//! bytes. Nothing downstream re-encodes. Next: `block` for what a payload of commands contains,
//! `storage::format` for how records lie in files.
//!
//! ```text
//!  0        8        12  13  14   16       24       32       40       44    48
//!  +--------+--------+---+---+----+--------+--------+--------+--------+-----+---------+-------+
//!  |checksum| length |ver|knd|zero| index  |  term  |  hlc   | group  |table| payload | page  |
//!  |  u64   |  u32   |u8 |u8 |u16 |  u64   |  u64   |  u64   |  u32   | u32 |  bytes  | table |
//!  +--------+--------+---+---+----+--------+--------+--------+--------+-----+---------+-------+
//! ```
//!
//! Little-endian. The checksum is XXH3-64 over everything after itself, seeded with the cluster and
//! the group, so that a record of another cluster never passes for one of ours.
//!
//! `length` counts all bytes after the header, and `table` those of the page table. Version 1 has no table. Version 2
//! has one, with a checksum for each page of the payload (`pages`); a leader writes it for long payloads from
//! [`LEVEL_PAGE_CHECKSUMS`](crate::agreement::LEVEL_PAGE_CHECKSUMS) on.

pub mod checksum;
pub mod control;
pub(crate) mod damage;
pub(crate) mod pages;

use crate::hlc::Hlc;
use crate::ids::{ClusterId, GroupId, LogIndex, Term};
use crate::limits;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The size of a record's header, which precedes its payload.
pub const RECORD_HEADER_BYTES: usize = 48;
/// The format version of a record that has no table of page checksums.
pub const RECORD_VERSION: u8 = 1;

/// A hash seed derived from the cluster and group ids, so that another cluster's records fail their checksums.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChecksumSeed(pub u64);

impl ChecksumSeed {
    /// The checksum seed for the records of this cluster and Raft group.
    #[must_use]
    pub fn of(cluster: ClusterId, group: GroupId) -> Self {
        let mut bytes = [0; 20];
        bytes[..16].copy_from_slice(&cluster.0);
        bytes[16..].copy_from_slice(&group.0.to_le_bytes());
        Self(xxh3_64(&bytes))
    }

    /// The checksum of `bytes` under this seed.
    #[must_use]
    pub fn checksum(self, bytes: &[u8]) -> u64 {
        xxh3_64_with_seed(bytes, self.0)
    }
}

/// The type of a log entry, which determines the format of its payload.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum EntryKind {
    /// The first entry of a leader's term (§5.4.2): commits what came before. Builds of level 10 put the term of the
    /// previous entry into its payload, as eight little-endian bytes, which older ones ignore.
    Noop = 1,
    /// The payload is a sequence of blocks, each a client's batch of commands; see `block`.
    Commands = 2,
    /// Advances log time, so that leases and deduplication windows expire without traffic; no payload.
    Tick = 3,
    /// A complete new membership; see `raft::Membership`.
    Membership = 4,
    /// A change of cluster-wide state, such as the start or end of a disk space shortage, or a new cluster level or
    /// settings; see `engine::space` and `engine::agreement`.
    Control = 5,
    /// Live message bodies, copied out of old entries that are mostly unreferenced; see `engine::relocation`.
    Relocation = 6,
}

impl EntryKind {
    const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Noop),
            2 => Some(Self::Commands),
            3 => Some(Self::Tick),
            4 => Some(Self::Membership),
            5 => Some(Self::Control),
            6 => Some(Self::Relocation),
            _ => None,
        }
    }
}

/// Why a record cannot be decoded or verified.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, thiserror::Error)]
pub enum RecordError {
    /// The input is shorter than a header, or than the length in its header.
    #[error("record truncated: {have} bytes of {need}")]
    Short {
        /// The number of bytes available.
        have: usize,
        /// The number of bytes that the header or record needs.
        need: usize,
    },
    /// The payload's length exceeds the limit.
    #[error("record payload of {bytes} bytes exceeds {max}", max = limits::RECORD_PAYLOAD_BYTES_MAX)]
    TooLong {
        /// The payload length in the header.
        bytes: usize,
    },
    /// The bytes are damaged, or belong to another cluster or group.
    #[error("record checksum mismatch: stored {found:#018x}, computed {computed:#018x}")]
    Checksum {
        /// The checksum stored in the header.
        found: u64,
        /// The checksum computed from the bytes.
        computed: u64,
    },
    /// The checksum is valid, but this build does not know the record's version or kind.
    #[error("unsupported record of version {version} and kind {kind}; upgrade this node")]
    Unknown {
        /// The version byte in the record's header.
        version: u8,
        /// The kind byte in the record's header.
        kind: u8,
    },
}

/// A whole, verified record. Cloning it shares the bytes.
// Header fields are not cached, to keep this small: a log holds many records, and moves them when it grows.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Record {
    bytes: Bytes,
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record")
            .field("index", &self.index())
            .field("term", &self.term())
            .field("hlc", &self.hlc())
            .field("kind", &self.kind())
            .field("bytes", &self.bytes)
            .finish()
    }
}

/// The header fields of a verified record.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct RecordHead {
    /// See [`Record::checksum`].
    pub checksum: u64,
    /// The entry's index in the log.
    pub index: LogIndex,
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The timestamp that the leader gave the entry.
    pub hlc: Hlc,
    /// The kind of entry, which determines the payload's format.
    pub kind: EntryKind,
    /// Bytes of the record, header included.
    pub len: usize,
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// The size in bytes of the record's table of page checksums, according to its header; 0 if it has none.
fn table_bytes(header: &[u8]) -> usize {
    if header[12] == pages::VERSION {
        u32_at(header, pages::TABLE_LENGTH_OFFSET) as usize
    } else {
        0
    }
}

impl Record {
    /// The length of the record at the start of `bytes`, header included, according to its unverified header; `None` if
    /// the header is incomplete.
    ///
    /// # Errors
    /// [`RecordError::TooLong`] if no valid record can be this long.
    pub fn peek_len(bytes: &[u8]) -> Result<Option<usize>, RecordError> {
        if bytes.len() < RECORD_HEADER_BYTES {
            return Ok(None);
        }
        let payload_len = u32_at(bytes, 8) as usize;
        if payload_len > limits::RECORD_PAYLOAD_BYTES_MAX {
            return Err(RecordError::TooLong { bytes: payload_len });
        }
        Ok(Some(RECORD_HEADER_BYTES + payload_len))
    }

    /// Like [`peek_len`](Self::peek_len), but only if the header's fixed fields are valid and `bytes` are that long.
    pub(crate) fn plausible_len(bytes: &[u8]) -> Option<usize> {
        let &[RECORD_VERSION | pages::VERSION, kind, 0, 0] = bytes.get(12..16)? else {
            return None;
        };
        EntryKind::from_byte(kind)?;
        Self::peek_len(bytes).ok()?.filter(|len| *len <= bytes.len())
    }

    /// The index and term of the record at the start of `bytes`, according to its unverified header; `None` if the
    /// header is incomplete.
    #[must_use]
    pub fn peek_entry(bytes: &[u8]) -> Option<(LogIndex, Term)> {
        let is_whole = bytes.len() >= RECORD_HEADER_BYTES;
        is_whole.then(|| (LogIndex(u64_at(bytes, 16)), Term(u64_at(bytes, 24))))
    }

    /// Verifies the record at the start of `bytes` and splits it off, sharing the memory.
    ///
    /// # Errors
    /// As [`verify`](Self::verify); `bytes` is left unchanged.
    pub fn take(seed: ChecksumSeed, bytes: &mut Bytes) -> Result<Self, RecordError> {
        let RecordHead { len, .. } = Self::verify(seed, bytes)?;
        Ok(Self { bytes: bytes.split_to(len) })
    }

    /// Verifies the record at the start of `bytes` and returns its header fields.
    ///
    /// # Errors
    /// The record is truncated, too long, damaged, or of an unknown version or kind.
    pub fn verify(seed: ChecksumSeed, bytes: &[u8]) -> Result<RecordHead, RecordError> {
        let len = Self::peek_len(bytes)?.unwrap_or(RECORD_HEADER_BYTES);
        if bytes.len() < len {
            return Err(RecordError::Short { have: bytes.len(), need: len });
        }
        let found = u64_at(bytes, 0);
        let computed = seed.checksum(&bytes[8..len]);
        if found != computed {
            return Err(RecordError::Checksum { found, computed });
        }
        let (version, kind) = (bytes[12], bytes[13]);
        let is_known = version == RECORD_VERSION
            || version == pages::VERSION
                && (1..=len - RECORD_HEADER_BYTES).contains(&table_bytes(bytes))
                && kind != EntryKind::Membership as u8;
        let Some(kind) = EntryKind::from_byte(kind).filter(|_| is_known) else {
            return Err(RecordError::Unknown { version, kind });
        };
        Ok(RecordHead {
            checksum: found,
            index: LogIndex(u64_at(bytes, 16)),
            term: Term(u64_at(bytes, 24)),
            hlc: Hlc(u64_at(bytes, 32)),
            kind,
            len,
        })
    }

    /// The checksum, which covers all other bytes of the record.
    #[must_use]
    pub fn checksum(&self) -> u64 {
        u64_at(&self.bytes, 0)
    }

    /// The entry's index in the log.
    #[must_use]
    pub fn index(&self) -> LogIndex {
        LogIndex(u64_at(&self.bytes, 16))
    }

    /// The term of the leader that created the entry.
    #[must_use]
    pub fn term(&self) -> Term {
        Term(u64_at(&self.bytes, 24))
    }

    /// The timestamp that the leader gave the entry; increases with the index.
    #[must_use]
    pub fn hlc(&self) -> Hlc {
        Hlc(u64_at(&self.bytes, 32))
    }

    /// The kind of entry, which determines the payload's format.
    #[must_use]
    pub fn kind(&self) -> EntryKind {
        EntryKind::from_byte(self.bytes[13]).expect("it was verified")
    }

    /// Whether the record has a table of per-page checksums.
    #[doc(hidden)]
    #[must_use]
    pub fn is_paged(&self) -> bool {
        table_bytes(&self.bytes) > 0
    }

    /// The bytes after the header, excluding the table of page checksums.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        &self.bytes[RECORD_HEADER_BYTES..self.bytes.len() - table_bytes(&self.bytes)]
    }

    /// A part of the payload, sharing the memory; `None` if it reaches outside.
    #[must_use]
    pub fn payload_slice(&self, offset: u32, len: u32) -> Option<Bytes> {
        let start = RECORD_HEADER_BYTES.checked_add(offset as usize)?;
        let end = start.checked_add(len as usize)?;
        (end <= RECORD_HEADER_BYTES + self.payload().len()).then(|| self.bytes.slice(start..end))
    }

    /// The whole record as it is stored and sent.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Consumes the record and returns its bytes.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }
}

/// Builds a record. The buffer starts with room for the header, so that finishing the record does not copy the payload.
#[derive(Debug)]
pub struct RecordBuilder {
    bytes: Vec<u8>,
    is_paged: bool,
}

impl Default for RecordBuilder {
    fn default() -> Self {
        Self::with_capacity(0)
    }
}

impl RecordBuilder {
    /// Creates a builder with capacity for a payload of `payload_bytes`.
    #[must_use]
    pub fn with_capacity(payload_bytes: usize) -> Self {
        let mut bytes = Vec::with_capacity(RECORD_HEADER_BYTES + payload_bytes);
        bytes.resize(RECORD_HEADER_BYTES, 0);
        Self { bytes, is_paged: false }
    }

    /// Sets whether the record gets a table of per-page checksums if its payload is long. Membership records never do:
    /// a segment's index stores their payload, and derives its length from the record's length.
    #[doc(hidden)]
    #[must_use]
    pub fn paged(self, is_paged: bool) -> Self {
        Self { is_paged, ..self }
    }

    /// The current length of the payload, in bytes.
    #[must_use]
    pub fn payload_len(&self) -> usize {
        self.bytes.len() - RECORD_HEADER_BYTES
    }

    pub(crate) fn payload(&self) -> &[u8] {
        &self.bytes[RECORD_HEADER_BYTES..]
    }

    /// The buffer to append payload to. Its existing contents must not be changed.
    pub fn payload_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Fills in the header and the checksum.
    #[must_use]
    pub fn seal(
        self,
        seed: ChecksumSeed,
        group: GroupId,
        index: LogIndex,
        term: Term,
        hlc: Hlc,
        kind: EntryKind,
    ) -> Record {
        let mut bytes = self.bytes;
        let payload_len = bytes.len() - RECORD_HEADER_BYTES;
        assert!(payload_len <= limits::RECORD_PAYLOAD_BYTES_MAX);
        let is_paged = self.is_paged && kind != EntryKind::Membership;
        let table_len = if is_paged { pages::table_bytes(payload_len) } else { 0 };
        let field = |len: usize| u32::try_from(len).expect("within the limit").to_le_bytes();
        bytes[8..12].copy_from_slice(&field(payload_len + table_len));
        bytes[12] = RECORD_VERSION;
        bytes[13] = kind as u8;
        bytes[16..24].copy_from_slice(&index.0.to_le_bytes());
        bytes[24..32].copy_from_slice(&term.0.to_le_bytes());
        bytes[32..40].copy_from_slice(&hlc.0.to_le_bytes());
        bytes[40..44].copy_from_slice(&group.0.to_le_bytes());
        if table_len > 0 {
            bytes[12] = pages::VERSION;
            bytes[pages::TABLE_LENGTH_OFFSET..RECORD_HEADER_BYTES]
                .copy_from_slice(&field(table_len));
            pages::append_checksum_table(seed, &mut bytes);
        }
        let checksum = seed.checksum(&bytes[8..]);
        bytes[..8].copy_from_slice(&checksum.to_le_bytes());
        Record { bytes: Bytes::from(bytes) }
    }
}
