//! Reports of damage in a data directory: in which file, where, and of what kind.
//!
//! Defines the types and their error messages; `storage` detects the damage. The types are not in `storage`, because
//! Raft's `Recovered` carries them.

use crate::ids::LogIndex;
use crate::ids::file_name::FileName;
use crate::record::RecordError;
use core::fmt;

/// The location and kind of one piece of damage.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Damaged {
    /// The damaged file.
    pub file: FileName,
    /// The byte offset of the damage in the file.
    pub offset: u64,
    /// The kind of damage.
    pub damage: Damage,
}

impl fmt::Display for Damaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at byte {}: {}", self.file, self.offset, self.damage)
    }
}

/// A kind of damage in a data directory.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, thiserror::Error)]
pub enum Damage {
    /// A log segment file is missing, although later segment files exist.
    #[error("the segment is missing")]
    MissingSegment,
    /// A snapshot is damaged and is not used.
    #[error("the snapshot is corrupt: {0}")]
    Snapshot(SnapshotDamage),
    /// The index of a segment is damaged, or disagrees with the segment.
    #[error("the segment index is corrupt; the segment is scanned instead")]
    Index,
    /// The identity file was damaged while the node was running.
    #[error("the identity file is corrupt, so the node cannot restart")]
    Identity,
    /// The vote file is damaged.
    #[error("the vote file is corrupt; it is rebuilt from the log")]
    Vote,
    /// The segment's header is damaged.
    #[error("the segment header is corrupt")]
    SegmentHeader,
    /// The segment's header is intact but does not continue the previous segment.
    #[error(
        "log discontinuity: the segment starts at entry {index} and flush {sequence}, which is not where the \
         previous one ends"
    )]
    Chain {
        /// The first log index, according to the segment's header.
        index: LogIndex,
        /// The sequence number of the first flush, according to the segment's header.
        sequence: u64,
    },
    /// The header of a flush (one batch of written records) is damaged.
    #[error("the header of flush {sequence} is corrupt")]
    FlushHeader {
        /// The sequence number that the flush at this offset should have.
        sequence: u64,
    },
    /// The header of a flush (one batch of written records) is intact, but has the wrong sequence number.
    #[error("log corrupt: expected flush {expected}, found {found}")]
    FlushSequence {
        /// The sequence number in the flush's header.
        found: u64,
        /// The sequence number that the next flush should have.
        expected: u64,
    },
    /// A flush (one batch of written records) extends beyond the end of the file.
    #[error("flush {sequence} is truncated")]
    FlushShort {
        /// The flush's sequence number.
        sequence: u64,
    },
    /// A record is damaged.
    #[error("a record of flush {sequence} is corrupt: {error}")]
    Record {
        /// The sequence number of the flush that contains the record.
        sequence: u64,
        /// Why the record is invalid.
        error: RecordError,
    },
    /// The records are valid, but do not match the digest in the flush's header.
    #[error("the records of flush {sequence} do not match its header")]
    Digest {
        /// The flush's sequence number.
        sequence: u64,
    },
    /// The padding bytes of a flush (one batch of written records) are not all zero.
    #[error("the padding of flush {sequence} is not zero")]
    Padding {
        /// The flush's sequence number.
        sequence: u64,
    },
    /// A record is intact, but its index or term does not follow from the previous record's.
    #[error("log entry {index} is out of order after entry {last}: its index or term is invalid")]
    Order {
        /// The record's index.
        index: LogIndex,
        /// The index of the previous record.
        last: LogIndex,
    },
}

/// What is wrong with a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, thiserror::Error)]
pub enum SnapshotDamage {
    /// The header is damaged.
    #[error("corrupt snapshot header")]
    Header,
    /// The file's name does not match the last entry in its header.
    #[error("the snapshot ends at entry {found}, which does not match its file name")]
    Name {
        /// The last log index according to the snapshot's header.
        found: LogIndex,
    },
    /// The snapshot's metadata section is damaged.
    #[error("corrupt snapshot metadata")]
    Description,
    /// The snapshot's serialised state has the wrong length.
    #[error("snapshot size mismatch: expected {expected} bytes, found {found}")]
    Length {
        /// The length according to the snapshot's metadata, in bytes.
        expected: u64,
        /// The length in the file, bytes.
        found: u64,
    },
    /// The state's checksum is wrong.
    #[error("snapshot checksum mismatch")]
    State,
}
