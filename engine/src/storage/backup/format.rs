//! The backup file format: a header, sections, and a trailer, each under a checksum of its own.
//!
//! ```text
//! header
//! 0        8     11  12         16
//! +--------+-----+---+----------+---------------------------+
//! |checksum|"PHB"|ver|bytes u32 | bincode of `Header`       |
//! +--------+-----+---+----------+---------------------------+
//!
//! section
//! 0        8          12   13     16         24
//! +--------+----------+----+------+----------+--------------+
//! |checksum|bytes u32 |kind| zero |number u64| bytes        |
//! +--------+----------+----+------+----------+--------------+
//! ```
//!
//! Little-endian. A checksum is XXH3-64 over everything after itself. A section's checksum is seeded with the header's,
//! and sections are numbered from 1, which detects missing, duplicated, reordered and foreign sections. The state's
//! sections come first, then the records in index order. A trailer with the counts ends the file, so truncation at any
//! point is detected. The backup of a custom state machine has version 2, and a `CustomMachine` after the `Header`.
//!
//! Next: `contents` for the checks across sections.

use crate::ids::{ClusterId, GroupId, NodeId};
use crate::limits;
use crate::raft::SnapshotMeta;
use crate::record::{ChecksumSeed, RECORD_HEADER_BYTES, Record, RecordError};
use crate::state_machine::MachineName;
use crate::wire;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use bytes::Bytes;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

const MAGIC: &[u8; 3] = b"PHB";
const VERSION: u8 = 1;
/// The version whose header is followed by a [`CustomMachine`].
const VERSION_WITH_MACHINE: u8 = 2;
const FILE_HEAD_BYTES: usize = 16;
const SECTION_HEAD_BYTES: usize = 24;
const CHECKSUM_BYTES: usize = 8;
/// The size limit of the file header. It is generous: only the lists of members and of term ranges vary in size.
const HEADER_BYTES_MAX: usize = 1024 * 1024;
/// The size limit of a section. A batch of records may exceed the target size of a response by one record.
const SECTION_BYTES_MAX: usize =
    limits::DELIVERY_BYTES_TARGET + limits::RECORD_PAYLOAD_BYTES_MAX + RECORD_HEADER_BYTES;

/// A backup's origin and log position.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Header {
    /// The cluster that was backed up.
    pub cluster: ClusterId,
    /// The Raft group within that cluster.
    pub group: GroupId,
    /// The member that the backup was downloaded from.
    pub node: NodeId,
    /// The snapshot's metadata: its last entry with term and timestamp, the membership at that entry, and the length
    /// and checksum of the state.
    pub meta: SnapshotMeta,
}

impl Header {
    /// The checksum seed of the backup's records.
    #[must_use]
    pub fn record_seed(&self) -> ChecksumSeed {
        ChecksumSeed::of(self.cluster, self.group)
    }
}

/// What a backup says of a state that only another program can read.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct CustomMachine {
    /// The machine that wrote the state.
    pub name: MachineName,
    /// Whether the cluster was secured.
    pub is_secured: bool,
}

impl CustomMachine {
    /// Describes the machine of a cluster.
    #[must_use]
    pub fn new(name: MachineName, is_secured: bool) -> Self {
        Self { name, is_secured }
    }
}

/// What a section holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SectionKind {
    /// The next chunk of the snapshot's state.
    State = 1,
    /// A batch of complete log records.
    Records = 2,
    /// The last section, with the totals of bytes and records in the file.
    Trailer = 3,
}

impl SectionKind {
    const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::State),
            2 => Some(Self::Records),
            3 => Some(Self::Trailer),
            _ => None,
        }
    }
}

/// Totals over all sections, stored in the trailer.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
struct TrailerTotals {
    state_bytes: u64,
    records: u64,
    record_bytes: u64,
}

/// Why a file is not a valid backup.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FormatError {
    /// The file does not have a backup's magic bytes.
    #[error("this is not a backup; give a file that `posthaste backup` wrote")]
    NotABackup,
    /// A newer build wrote it.
    #[error("unsupported backup version {version}; use a newer release")]
    Version {
        /// The format version that the file declares.
        version: u8,
    },
    /// The file is truncated.
    #[error("the backup is truncated at byte {at}; use another copy of it")]
    Cut {
        /// The file's length.
        at: u64,
    },
    /// A checksum or consistency check failed.
    #[error("the backup is corrupt at byte {at}: {what}; use another copy of it")]
    Damaged {
        /// The offset of the damaged part, bytes.
        at: u64,
        /// What is wrong.
        what: &'static str,
    },
}

/// Why a backup could not be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadError<E: core::error::Error + 'static> {
    /// The file's contents are invalid.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// The `read` callback failed.
    #[error("{0}")]
    Source(E),
}

/// Writes a backup, section after section.
#[derive(Debug)]
pub struct Encoder {
    seed: u64,
    number: u64,
    counts: TrailerTotals,
}

impl Encoder {
    /// Returns an encoder and the encoded header, which must be written first.
    #[must_use]
    pub fn new(header: &Header) -> (Self, Vec<u8>) {
        Self::for_machine(header, None)
    }

    /// Like [`new`](Self::new), for the state of `machine` if that is given.
    #[must_use]
    pub fn for_machine(header: &Header, machine: Option<&CustomMachine>) -> (Self, Vec<u8>) {
        let mut bytes = alloc::vec![0; FILE_HEAD_BYTES];
        wire::encode_into(header, &mut bytes);
        machine.into_iter().for_each(|machine| wire::encode_into(machine, &mut bytes));
        let len = u32::try_from(bytes.len() - FILE_HEAD_BYTES).expect("members are bounded");
        bytes[8..11].copy_from_slice(MAGIC);
        bytes[11] = if machine.is_some() { VERSION_WITH_MACHINE } else { VERSION };
        bytes[12..16].copy_from_slice(&len.to_le_bytes());
        let seed = xxh3_64(&bytes[CHECKSUM_BYTES..]);
        bytes[..CHECKSUM_BYTES].copy_from_slice(&seed.to_le_bytes());
        (Self { seed, number: 0, counts: TrailerTotals::default() }, bytes)
    }

    /// Returns the section header for the next chunk of the state. The caller writes the chunk after it.
    #[must_use]
    pub fn state(&mut self, piece: &Bytes) -> [u8; SECTION_HEAD_BYTES] {
        self.counts.state_bytes += piece.len() as u64;
        self.next_section_head(SectionKind::State, core::slice::from_ref(piece))
    }

    /// Returns the section header for these records. The caller writes the records after it.
    #[must_use]
    pub fn records(&mut self, records: &[Bytes]) -> [u8; SECTION_HEAD_BYTES] {
        self.counts.records += records.len() as u64;
        self.counts.record_bytes += records.iter().map(|record| record.len() as u64).sum::<u64>();
        self.next_section_head(SectionKind::Records, records)
    }

    /// The trailer, which ends the file.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        let counts = Bytes::from(wire::encode(&self.counts));
        let head = self.next_section_head(SectionKind::Trailer, core::slice::from_ref(&counts));
        [&head[..], &counts].concat()
    }

    fn next_section_head(
        &mut self,
        kind: SectionKind,
        parts: &[Bytes],
    ) -> [u8; SECTION_HEAD_BYTES] {
        self.number += 1;
        let len = parts.iter().map(Bytes::len).sum::<usize>();
        assert!(len <= SECTION_BYTES_MAX, "one pull fits into a section");
        let mut head = [0; SECTION_HEAD_BYTES];
        head[8..12].copy_from_slice(&u32::try_from(len).expect("bounded above").to_le_bytes());
        head[12] = kind as u8;
        head[16..24].copy_from_slice(&self.number.to_le_bytes());
        let checksum = section_checksum(self.seed, &head, parts);
        head[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
        head
    }
}

fn section_checksum(seed: u64, head: &[u8; SECTION_HEAD_BYTES], parts: &[Bytes]) -> u64 {
    let mut hasher = Xxh3::with_seed(seed);
    hasher.update(&head[CHECKSUM_BYTES..]);
    parts.iter().for_each(|part| hasher.update(part));
    hasher.digest()
}

/// A section that was read and verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Section {
    /// The next chunk of the snapshot's state.
    State(Bytes),
    /// The next records.
    Records(Vec<Record>),
}

/// Reads a backup sequentially. `read(n)` returns the next `n` bytes, fewer only at the end of the file.
#[derive(Debug)]
pub struct Reader<F> {
    read: F,
    /// The number of bytes read so far.
    at: u64,
    seed: u64,
    record_seed: ChecksumSeed,
    number: u64,
    counts: TrailerTotals,
    is_ended: bool,
    machine: Option<CustomMachine>,
}

impl<E: core::error::Error + 'static, F: FnMut(usize) -> Result<Bytes, E>> Reader<F> {
    /// Reads the header.
    ///
    /// # Errors
    /// `read` failed, or the file has no valid header.
    pub fn open(mut read: F) -> Result<(Self, Header), ReadError<E>> {
        let head = read(FILE_HEAD_BYTES).map_err(ReadError::Source)?;
        let cut = |have: usize| FormatError::Cut { at: have as u64 };
        if head.len() < FILE_HEAD_BYTES {
            return Err(cut(head.len()).into());
        }
        if &head[8..11] != MAGIC {
            return Err(FormatError::NotABackup.into());
        }
        let damaged = FormatError::Damaged { at: 0, what: "incomplete header" };
        let len = u32::from_le_bytes(head[12..16].try_into().expect("four bytes")) as usize;
        if len > HEADER_BYTES_MAX {
            return Err(damaged.into());
        }
        let body = read(len).map_err(ReadError::Source)?;
        if body.len() < len {
            return Err(cut(FILE_HEAD_BYTES + body.len()).into());
        }
        let mut hasher = Xxh3::new();
        hasher.update(&head[CHECKSUM_BYTES..]);
        hasher.update(&body);
        let seed = hasher.digest();
        if seed.to_le_bytes() != head[..CHECKSUM_BYTES] {
            return Err(damaged.into());
        }
        let what = "a backup's header";
        let decoded: Result<(Header, _), _> = match head[11] {
            VERSION => wire::decode(what, &body).map(|header| (header, None)),
            VERSION_WITH_MACHINE => {
                wire::decode(what, &body).map(|(header, machine)| (header, Some(machine)))
            }
            version => return Err(FormatError::Version { version }.into()),
        };
        let (header, machine) = decoded.map_err(|_| damaged.clone())?;
        if !header.meta.is_sound() {
            return Err(damaged.into());
        }
        let at = (FILE_HEAD_BYTES + len) as u64;
        let record_seed = header.record_seed();
        let (number, counts, is_ended) = (0, TrailerTotals::default(), false);
        Ok((Self { read, at, seed, record_seed, number, counts, is_ended, machine }, header))
    }

    /// The machine whose state the backup holds, unless that is the queues.
    #[must_use]
    pub fn custom_machine(&self) -> Option<&CustomMachine> {
        self.machine.as_ref()
    }

    /// The number of bytes read so far.
    #[must_use]
    pub fn at(&self) -> u64 {
        self.at
    }

    /// The next section; `None` once the trailer was read and its counts match.
    ///
    /// # Errors
    /// `read` failed, or the file is truncated or damaged.
    pub fn next_section(&mut self) -> Result<Option<Section>, ReadError<E>> {
        if self.is_ended {
            return Ok(None);
        }
        let start = self.at;
        let damaged = |what| FormatError::Damaged { at: start, what };
        let head = self.take(SECTION_HEAD_BYTES)?;
        let head: [u8; SECTION_HEAD_BYTES] = head[..].try_into().expect("as many as asked for");
        let len = u32::from_le_bytes(head[8..12].try_into().expect("four bytes")) as usize;
        if len > SECTION_BYTES_MAX {
            return Err(damaged("invalid section length").into());
        }
        let bytes = self.take(len)?;
        let checksum = section_checksum(self.seed, &head, core::slice::from_ref(&bytes));
        if checksum.to_le_bytes() != head[..CHECKSUM_BYTES] {
            return Err(damaged("section checksum mismatch").into());
        }
        self.number += 1;
        if head[16..24] != self.number.to_le_bytes() {
            return Err(damaged("a section is out of order").into());
        }
        match SectionKind::from_byte(head[12]) {
            Some(SectionKind::State) => {
                self.counts.state_bytes += bytes.len() as u64;
                Ok(Some(Section::State(bytes)))
            }
            Some(SectionKind::Records) => {
                let records = self.split_records(bytes);
                Ok(Some(Section::Records(
                    records.map_err(|_| damaged("record checksum mismatch"))?,
                )))
            }
            Some(SectionKind::Trailer) => self.verify_trailer(&bytes, start).map(|()| None),
            None => Err(damaged("unknown section type").into()),
        }
    }

    fn take(&mut self, len: usize) -> Result<Bytes, ReadError<E>> {
        let bytes = (self.read)(len).map_err(ReadError::Source)?;
        self.at += bytes.len() as u64;
        if bytes.len() < len {
            return Err(FormatError::Cut { at: self.at }.into());
        }
        Ok(bytes)
    }

    fn split_records(&mut self, mut bytes: Bytes) -> Result<Vec<Record>, RecordError> {
        self.counts.record_bytes += bytes.len() as u64;
        let mut records = Vec::new();
        while !bytes.is_empty() {
            records.push(Record::take(self.record_seed, &mut bytes)?);
        }
        self.counts.records += records.len() as u64;
        Ok(records)
    }

    fn verify_trailer(&mut self, trailer: &[u8], start: u64) -> Result<(), ReadError<E>> {
        let damaged = |at, what| Err(FormatError::Damaged { at, what }.into());
        let counts: Result<TrailerTotals, _> = wire::decode("a backup's trailer", trailer);
        if counts.ok() != Some(self.counts) {
            return damaged(start, "the contents do not match the trailer");
        }
        let after = (self.read)(1).map_err(ReadError::Source)?;
        if !after.is_empty() {
            return damaged(self.at, "unexpected data after the trailer");
        }
        self.is_ended = true;
        Ok(())
    }
}
