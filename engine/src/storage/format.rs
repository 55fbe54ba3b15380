//! The bytes of a data directory: the headers of segments and flushes, snapshots, and the identity.
//!
//! Owns the layouts and their checks, as pure functions over bytes. Never reads a file, and never decides what a failed
//! check means. Next: `scan`, which does.
//!
//! A segment is a header, then flushes one after another; the last segment may end with `filler`:
//!
//! ```text
//!  0                64                   64 + f1           64 + f1 + f2
//!  +----------------+--------------------+-----------------+------
//!  | segment header |      flush 1       |     flush 2     |  ...
//!  +----------------+--------------------+-----------------+------
//!
//!  segment header
//!  0        8     11  12      16        32      40        48          56             64
//!  +--------+-----+---+-------+---------+-------+---------+-----------+--------------+
//!  |checksum|"PHS"|ver| group | cluster | node  | segment |first index|first sequence|
//!  |  u64   |     |u8 |  u32  | 16 bytes|  u64  |   u64   |    u64    |     u64      |
//!  +--------+-----+---+-------+---------+-------+---------+-----------+--------------+
//! ```
//!
//! `first index` is one more than the log's last entry when the segment was begun, and `first
//! sequence` that of its first flush: segments chain, so none can go missing unnoticed. The checksum
//! is unseeded XXH3-64, so that a foreign segment can be distinguished from a damaged one.
//!
//! A segment that resets the log has "PHR" instead of "PHS", and a longer header. Once its first flush is complete, the
//! snapshot up to entry `snapshot` replaces the earlier log. `base term` is the term of the entry before `first index`,
//! and the second checksum is seeded with the first:
//!
//! ```text
//!  64       72         80          88     128
//!  +--------+----------+-----------+------+
//!  |checksum| snapshot | base term | zero |
//!  |  u64   |   u64    |    u64    |      |
//!  +--------+----------+-----------+------+
//! ```
//!
//! A flush is what one fdatasync made durable: the hard state, and the records of all the persists
//! that it coalesces, exactly as the leader encoded them, zero padded to a multiple of 64. After those
//! that extend the log may come *archived* ones: copies of older, committed entries, which say nothing
//! about where the log ends:
//!
//! ```text
//!  0        8     11  12      16     20       24       32       40      48     56       64
//!  +--------+-----+---+-------+------+--------+--------+--------+-------+------+--------+
//!  |checksum|"PHF"|ver|records|count |archived|sequence| commit | term  |voted | record |
//!  |  u64   |     |u8 | bytes | u32  | count  |  u64   |  u64   |  u64  | for  | digest |
//!  +--------+-----+---+-------+------+--------+--------+--------+-------+------+--------+
//!
//!  64          72         80      84       88        96       104    128
//!  +-----------+----------+-------+--------+---------+---------+------+---------+----------+----+
//!  |   first   | previous |entries|previous| vouched | vouched | zero | records | archived |zero|
//!  |   index   |  first   |  u32  |entries |  term   |  index  |      |         | records  |    |
//!  +-----------+----------+-------+--------+---------+---------+------+---------+----------+----+
//! ```
//!
//! `sequence` counts flushes from 1 over all segments. `voted for` is 0 for nobody. The checksum
//! covers the fields after it and the header's place (segment and offset), and is seeded with
//! cluster, node and group: a flush of another node, or a copy of one of ours that somebody sent as
//! a message, never passes. `record digest` chains the records' checksums, so that a whole flush is
//! exactly what was once written and no mixture. `count` is of all records, and the last `archived
//! count` of them are the archived ones.
//!
//! Builds of level 8 recycled the files of deleted segments. A flush over such old bytes has version 4, and is otherwise
//! the same. It is read, and never written.
//!
//! `first index` and `entries` are the [`EntrySpan`] that the flush leaves at the end of the log. The previous flush's
//! span is repeated, so that the entries of a destroyed flush are known from the next header. `vouched` is the position
//! up to which the node may have acknowledged entries: the log's end or, if damage shortened the log, its former end
//! until the log has grown back.
//!
//! Each snapshot has its own file, named after its last entry. The header repeats that index and names the owner, so a
//! renamed or foreign file is rejected. The description holds the length and checksum of the state; the header holds
//! those of the description:
//!
//! ```text
//!  snapshot
//!  0        8     11  12      16        32      40      48          52     56          64
//!  +--------+-----+---+-------+---------+-------+-------+-----------+------+-----------+--------------+-----+
//!  |checksum|"PHN"|ver| group | cluster | node  | last  |description| zero |description|bincode of    |state|
//!  |  u64   |     |u8 |  u32  | 16 bytes|  u64  | entry | bytes u32 | u32  | checksum  |`SnapshotMeta`|     |
//!  +--------+-----+---+-------+---------+-------+-------+-----------+------+-----------+--------------+-----+
//! ```
//!
//! ```text
//!  identity
//!  0        8     11  12
//!  +--------+-----+---+---------------------------+
//!  |checksum|"PHI"|ver| bincode of `Identity`     |
//!  +--------+-----+---+---------------------------+
//! ```
//!
//! Little-endian throughout. Future versions keep the first twelve bytes of each layout, so that an old build reports
//! an unknown version rather than damage.

use super::disk::FileName;
use super::error::{StorageError, Whose};
use super::identity::Identity;
use super::prefix::{PREFIX_BYTES, Prefix, u32_at, u64_at};
use crate::ids::{ClusterId, GroupId, LogIndex, NodeId, Term};
use crate::raft::{HardState, LogPosition, Snapshot, SnapshotMeta};
use crate::record::damage::SnapshotDamage;
use crate::record::{ChecksumSeed, RECORD_HEADER_BYTES};
use crate::wire;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub use super::prefix::HeaderError;

/// The number of a new directory's first segment.
pub(super) const SEGMENT_FIRST: u64 = 1;
/// Bytes of a segment's header.
pub const SEGMENT_HEADER_BYTES: usize = 64;
/// Bytes of the header of a segment that resets the log.
pub const RESET_HEADER_BYTES: usize = SEGMENT_HEADER_BYTES + 64;
/// Bytes of a snapshot's header, without the description.
pub const SNAPSHOT_HEADER_BYTES: usize = 64;
/// Bytes of a flush's header.
pub const FLUSH_HEADER_BYTES: usize = 128;
/// End of the fields in a flush's header. Zeros pad the rest, to align the records to a cache line.
const FLUSH_FIELDS_END: usize = 104;
/// Alignment of a flush and of its first record, bytes. Copies then move whole cache lines, and a search for the next
/// flush has few offsets to try.
pub const FLUSH_ALIGNMENT: usize = 64;
/// The version of the layouts of segments, flushes and snapshots; 3 has flushes that begin at cache lines.
pub const FORMAT_VERSION: u8 = 3;
/// The version of the identity's layout; 2 has the node's own address.
pub const IDENTITY_VERSION: u8 = 2;

const SEGMENT: Prefix = Prefix(*b"PHS", FORMAT_VERSION);
const RESET: Prefix = Prefix(*b"PHR", FORMAT_VERSION);
const FLUSH: Prefix = Prefix(*b"PHF", FORMAT_VERSION);
const FLUSH_OVER_OLD_BYTES: Prefix = Prefix(*b"PHF", 4);
const SNAPSHOT: Prefix = Prefix(*b"PHN", FORMAT_VERSION);
const IDENTITY: Prefix = Prefix(*b"PHI", IDENTITY_VERSION);

const _: () = {
    assert!(SEGMENT_HEADER_BYTES.is_multiple_of(FLUSH_ALIGNMENT));
    assert!(RESET_HEADER_BYTES.is_multiple_of(FLUSH_ALIGNMENT));
    assert!(FLUSH_HEADER_BYTES.is_multiple_of(FLUSH_ALIGNMENT));
};

/// The owner of a log, and the checksum seeds derived from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner {
    /// The owner's cluster.
    pub cluster: ClusterId,
    /// The Raft group within that cluster.
    pub group: GroupId,
    /// The node that writes the log.
    pub node: NodeId,
    record_seed: ChecksumSeed,
    flush_seed: u64,
}

impl Owner {
    /// The owner of a node's log of a group.
    #[must_use]
    pub fn new(cluster: ClusterId, group: GroupId, node: NodeId) -> Self {
        let record_seed = ChecksumSeed::of(cluster, group);
        let flush_seed = xxh3_64_with_seed(&node.0.to_le_bytes(), record_seed.0);
        Self { cluster, group, node, record_seed, flush_seed }
    }

    pub(super) fn of(whose: Whose) -> Self {
        Self::new(whose.cluster, whose.group, whose.node)
    }

    pub(super) fn whose(&self) -> Whose {
        Whose { cluster: self.cluster, group: self.group, node: self.node }
    }

    /// Refuses a `file` that names another owner.
    pub(super) fn require_own(&self, file: FileName, found: Whose) -> Result<(), StorageError> {
        if found == self.whose() {
            return Ok(());
        }
        Err(StorageError::Foreign { file, found: found.into(), expected: self.whose().into() })
    }

    /// A checksum seeded with cluster, group and node, for data that is not replicated.
    #[must_use]
    pub fn checksum(&self, bytes: &[u8]) -> u64 {
        xxh3_64_with_seed(bytes, self.flush_seed)
    }

    /// The seed of the records' checksums: the same on every node of the group.
    #[must_use]
    pub fn record_seed(&self) -> ChecksumSeed {
        self.record_seed
    }
}

/// Marks a segment that resets the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ResetMark {
    /// The last entry in the snapshot that replaces the earlier log.
    pub snapshot: LogIndex,
    /// The term of the entry before the log's first.
    pub base_term: Term,
}

/// The header of a segment; see the module's diagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentHeader {
    /// The owner's cluster.
    pub cluster: ClusterId,
    /// The owner's group.
    pub group: GroupId,
    /// The node that wrote the segment.
    pub node: NodeId,
    /// Its number, as in the file's name.
    pub segment: u64,
    /// One more than the log's last index when the segment was created; after a reset, the log's first index.
    pub first_index: LogIndex,
    /// The sequence of its first flush.
    pub first_sequence: u64,
    /// Set if this segment resets the log.
    pub reset: Option<ResetMark>,
}

impl SegmentHeader {
    /// The header of a segment that continues `owner`'s log.
    pub(super) fn new(owner: &Owner, segment: u64, first_index: LogIndex, sequence: u64) -> Self {
        let Owner { cluster, group, node, .. } = *owner;
        Self { cluster, group, node, segment, first_index, first_sequence: sequence, reset: None }
    }

    /// The header at the start of `bytes`, if it is intact and belongs to this segment of `owner`'s log.
    pub(super) fn decode_own(owner: &Owner, segment: u64, bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok().filter(|it| it.whose() == owner.whose() && it.segment == segment)
    }

    pub(super) fn whose(&self) -> Whose {
        Whose { cluster: self.cluster, group: self.group, node: self.node }
    }

    /// The header's bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; SEGMENT_HEADER_BYTES];
        bytes[12..16].copy_from_slice(&self.group.0.to_le_bytes());
        bytes[16..32].copy_from_slice(&self.cluster.0);
        bytes[32..40].copy_from_slice(&self.node.0.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.segment.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.first_index.0.to_le_bytes());
        bytes[56..64].copy_from_slice(&self.first_sequence.to_le_bytes());
        self.reset.map_or(SEGMENT, |_| RESET).write(&mut bytes, xxh3_64);
        if let Some(mark) = self.reset {
            bytes.resize(RESET_HEADER_BYTES, 0);
            bytes[72..80].copy_from_slice(&mark.snapshot.0.to_le_bytes());
            bytes[80..88].copy_from_slice(&mark.base_term.0.to_le_bytes());
            let checksum = xxh3_64_with_seed(&bytes[72..], u64_at(&bytes, 0));
            bytes[64..72].copy_from_slice(&checksum.to_le_bytes());
        }
        assert_eq!(bytes.len(), self.header_bytes());
        bytes
    }

    /// Bytes of the header.
    #[must_use]
    pub fn header_bytes(&self) -> usize {
        self.reset.map_or(SEGMENT_HEADER_BYTES, |_| RESET_HEADER_BYTES)
    }

    /// The header at the start of `bytes`.
    ///
    /// # Errors
    /// The header is damaged, torn, or of an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        let head = bytes.get(..SEGMENT_HEADER_BYTES).ok_or(HeaderError::Broken)?;
        let is_reset = head[8..11] == RESET.0;
        let prefix = if is_reset { RESET } else { SEGMENT };
        prefix.check(head, xxh3_64)?;
        Ok(Self {
            cluster: ClusterId(head[16..32].try_into().expect("sixteen bytes")),
            group: GroupId(u32_at(head, 12)),
            node: NodeId(u64_at(head, 32)),
            segment: u64_at(head, 40),
            first_index: LogIndex(u64_at(head, 48)),
            first_sequence: u64_at(head, 56),
            reset: if is_reset { Some(decode_reset_mark(bytes)?) } else { None },
        })
    }
}

fn decode_reset_mark(bytes: &[u8]) -> Result<ResetMark, HeaderError> {
    let bytes = bytes.get(..RESET_HEADER_BYTES).ok_or(HeaderError::Broken)?;
    if u64_at(bytes, 64) != xxh3_64_with_seed(&bytes[72..], u64_at(bytes, 0)) {
        return Err(HeaderError::Broken);
    }
    Ok(ResetMark { snapshot: LogIndex(u64_at(bytes, 72)), base_term: Term(u64_at(bytes, 80)) })
}

/// The header of a snapshot; see the module's diagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotHeader {
    /// The owner's cluster.
    pub cluster: ClusterId,
    /// The owner's group.
    pub group: GroupId,
    /// The node that wrote the file.
    pub node: NodeId,
    /// The last entry in it, as in the file's name.
    pub last_index: LogIndex,
    /// Bytes of the description.
    pub description_bytes: u32,
    /// XXH3-64 of the description.
    pub description_checksum: u64,
}

impl SnapshotHeader {
    pub(super) fn whose(&self) -> Whose {
        Whose { cluster: self.cluster, group: self.group, node: self.node }
    }

    fn encode(&self) -> [u8; SNAPSHOT_HEADER_BYTES] {
        let mut bytes = [0; SNAPSHOT_HEADER_BYTES];
        bytes[12..16].copy_from_slice(&self.group.0.to_le_bytes());
        bytes[16..32].copy_from_slice(&self.cluster.0);
        bytes[32..40].copy_from_slice(&self.node.0.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.last_index.0.to_le_bytes());
        bytes[48..52].copy_from_slice(&self.description_bytes.to_le_bytes());
        bytes[56..64].copy_from_slice(&self.description_checksum.to_le_bytes());
        SNAPSHOT.write(&mut bytes, xxh3_64);
        bytes
    }

    /// The header at the start of `bytes`.
    ///
    /// # Errors
    /// The header is damaged, torn, or of an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        let bytes = bytes.get(..SNAPSHOT_HEADER_BYTES).ok_or(HeaderError::Broken)?;
        SNAPSHOT.check(bytes, xxh3_64)?;
        Ok(Self {
            cluster: ClusterId(bytes[16..32].try_into().expect("sixteen bytes")),
            group: GroupId(u32_at(bytes, 12)),
            node: NodeId(u64_at(bytes, 32)),
            last_index: LogIndex(u64_at(bytes, 40)),
            description_bytes: u32_at(bytes, 48),
            description_checksum: u64_at(bytes, 56),
        })
    }

    /// Where the state begins, bytes from the file's start.
    #[must_use]
    pub fn state_offset(&self) -> u64 {
        SNAPSHOT_HEADER_BYTES as u64 + u64::from(self.description_bytes)
    }
}

/// Encodes the header and the description, which precede the state in a snapshot file.
#[must_use]
pub fn encode_snapshot_head(owner: &Owner, meta: &SnapshotMeta) -> Vec<u8> {
    head_of(owner, meta, &wire::encode(meta))
}

/// Like [`encode_snapshot_head`], with a length that does not depend on the state's size and checksum, so that the state
/// can be written first. Both end the description, and take the longest form of a varint here.
pub(super) fn encode_wide_snapshot_head(owner: &Owner, meta: &SnapshotMeta) -> Vec<u8> {
    let widest = SnapshotMeta { bytes: u64::MAX, checksum: u64::MAX, ..meta.clone() };
    let mut description = wire::encode(&widest);
    for (varint, number) in description.rchunks_mut(9).zip([meta.checksum, meta.bytes]) {
        varint[1..].copy_from_slice(&number.to_le_bytes());
    }
    head_of(owner, meta, &description)
}

fn head_of(owner: &Owner, meta: &SnapshotMeta, description: &[u8]) -> Vec<u8> {
    let header = SnapshotHeader {
        cluster: owner.cluster,
        group: owner.group,
        node: owner.node,
        last_index: meta.last.index,
        description_bytes: u32::try_from(description.len()).expect("a few runs and members"),
        description_checksum: xxh3_64(description),
    };
    [&header.encode()[..], description].concat()
}

/// Whether `bytes` are the intact header and description of `owner`'s snapshot up to `index`.
pub(super) fn is_snapshot_head(owner: &Owner, index: LogIndex, bytes: &[u8]) -> bool {
    SnapshotHeader::decode(bytes).is_ok_and(|header| {
        header.whose() == owner.whose()
            && header.last_index == index
            && header.description_checksum == xxh3_64(&bytes[SNAPSHOT_HEADER_BYTES..])
    })
}

/// The description and the state in the file of a snapshot with this `header`, sharing its memory.
///
/// # Errors
/// The description or the state is damaged.
pub fn decode_snapshot(header: &SnapshotHeader, file: &Bytes) -> Result<Snapshot, SnapshotDamage> {
    let state_offset = usize::try_from(header.state_offset()).unwrap_or(usize::MAX);
    let description = file.get(SNAPSHOT_HEADER_BYTES..state_offset);
    let meta = decode_description(header, description.ok_or(SnapshotDamage::Description)?)?;
    let bytes = file.slice(state_offset..);
    if meta.bytes != bytes.len() as u64 {
        return Err(SnapshotDamage::Length { expected: meta.bytes, found: bytes.len() as u64 });
    }
    if meta.checksum != xxh3_64(&bytes) {
        return Err(SnapshotDamage::State);
    }
    Ok(Snapshot { meta, bytes })
}

/// The description that follows a snapshot's `header`.
pub(super) fn decode_description(
    header: &SnapshotHeader,
    description: &[u8],
) -> Result<SnapshotMeta, SnapshotDamage> {
    if xxh3_64(description) != header.description_checksum {
        return Err(SnapshotDamage::Description);
    }
    let meta = wire::decode("a snapshot's description", description).ok();
    meta.filter(SnapshotMeta::is_sound).ok_or(SnapshotDamage::Description)
}

/// The location of a flush's header. The header's checksum covers it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    /// The segment's number.
    pub segment: u64,
    /// Bytes from the segment's start.
    pub offset: u64,
}

/// The entries that a flush leaves at the end of the log.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct EntrySpan {
    /// The first entry; for an empty span, the index after the log's last.
    pub first: LogIndex,
    /// The number of entries; may be 0.
    pub count: u32,
}

impl EntrySpan {
    /// The empty span of a log that ends before `end`.
    #[must_use]
    pub fn none_before(end: LogIndex) -> Self {
        Self { first: end, count: 0 }
    }

    /// The index after the last: the log ends before it.
    #[must_use]
    pub fn end(&self) -> LogIndex {
        LogIndex(self.first.0 + u64::from(self.count))
    }
}

/// The header of a flush; see the module's diagram.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct FlushHeader {
    /// Bytes of the records, without the padding.
    pub records_bytes: u32,
    /// The number of records, including archived ones.
    pub record_count: u32,
    /// The number of records at the end of the flush that are copies of older entries.
    pub archived_count: u32,
    /// The flush's number, from 1 and without gaps over all segments.
    pub sequence: u64,
    /// The hard state from here on.
    pub hard_state: HardState,
    /// See [`chain_digest`].
    pub record_digest: u64,
    /// The entries that this flush leaves at the end of the log.
    pub entries: EntrySpan,
    /// The previous flush's `entries`; in the first flush, the empty span at the log's beginning.
    pub previous: EntrySpan,
    /// What this node vouches for: see [`Recovered::vouched`](super::Recovered::vouched).
    pub vouched: LogPosition,
}

impl FlushHeader {
    /// Whether the fields are consistent, as they are in every header that the store writes.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let log_count = self.record_count.checked_sub(self.archived_count);
        let is_in_range = |span: &EntrySpan| (1..u64::MAX >> 1).contains(&span.first.0);
        self.records_bytes as u64 >= u64::from(self.record_count) * RECORD_HEADER_BYTES as u64
            && log_count.is_some_and(|count| self.entries.count <= count)
            && self.sequence > 0
            && is_in_range(&self.entries)
            && is_in_range(&self.previous)
    }

    /// Whether the flush overwrites entries of an earlier one.
    pub(super) fn replaces_entries(&self) -> bool {
        self.entries.count > 0 && self.entries.first < self.previous.end()
    }

    /// The header's bytes at `place` of `owner`'s log.
    #[must_use]
    pub fn encode(&self, owner: &Owner, place: Place) -> [u8; FLUSH_HEADER_BYTES] {
        let voted_for = self.hard_state.voted_for.unwrap_or(NodeId::ZERO);
        let mut bytes = [0; FLUSH_HEADER_BYTES];
        bytes[12..16].copy_from_slice(&self.records_bytes.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.record_count.to_le_bytes());
        bytes[20..24].copy_from_slice(&self.archived_count.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.hard_state.commit.0.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.hard_state.term.0.to_le_bytes());
        bytes[48..56].copy_from_slice(&voted_for.0.to_le_bytes());
        bytes[56..64].copy_from_slice(&self.record_digest.to_le_bytes());
        bytes[64..72].copy_from_slice(&self.entries.first.0.to_le_bytes());
        bytes[72..80].copy_from_slice(&self.previous.first.0.to_le_bytes());
        bytes[80..84].copy_from_slice(&self.entries.count.to_le_bytes());
        bytes[84..88].copy_from_slice(&self.previous.count.to_le_bytes());
        bytes[88..96].copy_from_slice(&self.vouched.term.0.to_le_bytes());
        bytes[96..104].copy_from_slice(&self.vouched.index.0.to_le_bytes());
        FLUSH.write(&mut bytes, |fields| flush_checksum(owner, place, fields));
        bytes
    }

    /// Whether the flush with this intact header was written over bytes of a deleted segment.
    pub(super) fn is_over_old_bytes(header: &[u8]) -> bool {
        header[PREFIX_BYTES - 1] == FLUSH_OVER_OLD_BYTES.1
    }

    /// Decodes the header at the start of `bytes`, which were read at `place` of `owner`'s log.
    ///
    /// # Errors
    /// The header is damaged, torn, or of an unknown version.
    pub fn decode(owner: &Owner, place: Place, bytes: &[u8]) -> Result<Self, HeaderError> {
        let bytes = bytes.get(..FLUSH_HEADER_BYTES).ok_or(HeaderError::Broken)?;
        if bytes[FLUSH_FIELDS_END..] != [0; FLUSH_HEADER_BYTES - FLUSH_FIELDS_END] {
            return Err(HeaderError::Broken);
        }
        let prefix = if Self::is_over_old_bytes(bytes) { FLUSH_OVER_OLD_BYTES } else { FLUSH };
        prefix.check(bytes, |fields| flush_checksum(owner, place, fields))?;
        let voted_for = NodeId(u64_at(bytes, 48));
        Ok(Self {
            records_bytes: u32_at(bytes, 12),
            record_count: u32_at(bytes, 16),
            archived_count: u32_at(bytes, 20),
            sequence: u64_at(bytes, 24),
            hard_state: HardState {
                commit: LogIndex(u64_at(bytes, 32)),
                term: Term(u64_at(bytes, 40)),
                voted_for: (voted_for != NodeId::ZERO).then_some(voted_for),
            },
            record_digest: u64_at(bytes, 56),
            entries: EntrySpan { first: LogIndex(u64_at(bytes, 64)), count: u32_at(bytes, 80) },
            previous: EntrySpan { first: LogIndex(u64_at(bytes, 72)), count: u32_at(bytes, 84) },
            vouched: LogPosition {
                term: Term(u64_at(bytes, 88)),
                index: LogIndex(u64_at(bytes, 96)),
            },
        })
    }

    /// Bytes of the whole flush: header, records and padding.
    #[must_use]
    pub fn flush_bytes(&self) -> u64 {
        flush_bytes(u64::from(self.records_bytes))
    }
}

/// Bytes of a flush of `records_bytes` bytes of records, with header and padding.
#[must_use]
pub fn flush_bytes(records_bytes: u64) -> u64 {
    (FLUSH_HEADER_BYTES as u64 + records_bytes).next_multiple_of(FLUSH_ALIGNMENT as u64)
}

/// Adds a record's checksum to the digest of a flush's records. The initial digest is 0.
#[must_use]
pub fn chain_digest(digest: u64, checksum: u64) -> u64 {
    xxh3_64_with_seed(&checksum.to_le_bytes(), digest)
}

fn flush_checksum(owner: &Owner, place: Place, fields: &[u8]) -> u64 {
    let mut covered = [0; FLUSH_FIELDS_END + 8];
    covered[..96].copy_from_slice(&fields[..96]);
    covered[96..104].copy_from_slice(&place.segment.to_le_bytes());
    covered[104..].copy_from_slice(&place.offset.to_le_bytes());
    xxh3_64_with_seed(&covered, owner.flush_seed)
}

/// The bytes of the identity file.
#[must_use]
pub fn encode_identity(identity: &Identity) -> Vec<u8> {
    let mut bytes = vec![0; PREFIX_BYTES];
    wire::encode_into(identity, &mut bytes);
    IDENTITY.write(&mut bytes, xxh3_64);
    bytes
}

/// The identity in the bytes of its file.
///
/// # Errors
/// The file is damaged or of an unknown version.
pub fn decode_identity(bytes: &[u8]) -> Result<Identity, HeaderError> {
    IDENTITY.check(bytes, xxh3_64)?;
    wire::decode("identity", &bytes[PREFIX_BYTES..]).map_err(|_| HeaderError::Broken)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(node: u64) -> Owner {
        Owner::new(ClusterId([7; 16]), GroupId(0), NodeId(node))
    }

    fn flush() -> FlushHeader {
        let hard_state =
            HardState { term: Term(4), voted_for: Some(NodeId(2)), commit: LogIndex(9) };
        FlushHeader {
            records_bytes: 50,
            record_count: 3,
            archived_count: 1,
            sequence: 3,
            hard_state,
            record_digest: 5,
            entries: EntrySpan { first: LogIndex(12), count: 2 },
            previous: EntrySpan { first: LogIndex(8), count: 4 },
            vouched: LogPosition { term: Term(4), index: LogIndex(13) },
        }
    }

    #[test]
    fn a_flush_header_passes_only_at_its_own_place_of_its_own_log() {
        let place = Place { segment: 2, offset: 64 };
        let bytes = flush().encode(&owner(1), place);
        assert_eq!(FlushHeader::decode(&owner(1), place, &bytes), Ok(flush()));
        let elsewhere = [Place { segment: 1, offset: 64 }, Place { segment: 2, offset: 72 }];
        for other in elsewhere {
            let decoded = FlushHeader::decode(&owner(1), other, &bytes);
            assert_eq!(decoded, Err(HeaderError::Broken));
        }
        let decoded = FlushHeader::decode(&owner(2), place, &bytes);
        assert_eq!(decoded, Err(HeaderError::Broken));
    }

    #[test]
    fn headers_keep_their_golden_bytes() {
        let segment = SegmentHeader {
            cluster: ClusterId([7; 16]),
            group: GroupId(3),
            node: NodeId(1),
            segment: 2,
            first_index: LogIndex(10),
            first_sequence: 5,
            reset: None,
        };
        let bytes = segment.encode();
        assert_eq!(SegmentHeader::decode(&bytes), Ok(segment));
        assert_eq!(
            xxh3_64(&bytes),
            5_052_326_972_576_796_453,
            "the layout of segment headers changed: raise the version"
        );
        let mark = ResetMark { snapshot: LogIndex(12), base_term: Term(3) };
        let anew = SegmentHeader { reset: Some(mark), ..segment };
        let bytes = anew.encode();
        assert_eq!(SegmentHeader::decode(&bytes), Ok(anew));
        assert_eq!(
            xxh3_64(&bytes),
            5_492_765_970_337_553_098,
            "the layout of headers that begin a log anew changed: raise the version"
        );
        let bytes = flush().encode(&owner(1), Place { segment: 2, offset: 64 });
        assert_eq!(
            xxh3_64(&bytes),
            1_384_090_264_844_424_937,
            "the layout of flush headers changed: raise the version"
        );
    }

    #[test]
    fn a_newer_version_is_told_from_damage() {
        let (cluster, group) = (ClusterId([7; 16]), GroupId(0));
        let identity = Identity::founder(cluster, group, NodeId(1), Vec::new());
        let mut bytes = encode_identity(&identity);
        assert_eq!(decode_identity(&bytes), Ok(identity));
        bytes[11] = 9;
        assert_eq!(decode_identity(&bytes), Err(HeaderError::Broken));
        let checksum = xxh3_64(&bytes[8..]);
        bytes[..8].copy_from_slice(&checksum.to_le_bytes());
        assert_eq!(decode_identity(&bytes), Err(HeaderError::Version(9)));
    }
}
