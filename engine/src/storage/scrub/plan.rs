//! What a scrub job reads, and what it finds. Next: `scrub`, which plans the jobs.

use crate::ids::LogIndex;
use crate::record::damage::Damaged;
use crate::storage::disk::FileName;
use crate::storage::read::ReadPlan;

/// The data that a scrub job reads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScrubPlan {
    /// The records of consecutive entries.
    Entries(ReadPlan),
    /// The index of a segment.
    Index {
        /// The segment's number.
        segment: u64,
        /// Bytes of the index.
        len: u64,
    },
    /// Headers of a segment and its flushes.
    Headers {
        /// The segment's number.
        segment: u64,
        /// Bytes from its start.
        offset: u64,
        /// Bytes that are read.
        len: u64,
        /// Bytes of the segment.
        bytes: u64,
    },
    /// A record whose flush header is damaged. It is read in order to be rewritten.
    Exposed(ReadPlan),
    /// The identity file.
    Identity,
    /// The vote file.
    Vote,
    /// A piece of a snapshot's state. The first piece is read together with the header and the description.
    Snapshot {
        /// The snapshot's last entry.
        index: LogIndex,
        /// Bytes from the beginning of its state.
        offset: u64,
        /// Bytes of the piece.
        len: u64,
    },
}

impl ScrubPlan {
    /// Which file is read.
    #[must_use]
    pub fn file(&self) -> FileName {
        match self {
            Self::Entries(plan) => plan.file(),
            Self::Index { segment, .. } => FileName::Index(*segment),
            Self::Headers { segment, .. } => FileName::Segment(*segment),
            Self::Exposed(plan) => plan.file(),
            Self::Identity => FileName::Identity,
            Self::Vote => FileName::Vote,
            Self::Snapshot { index, .. } => FileName::Snapshot(*index),
        }
    }

    /// Bytes that count towards the scrub's pace, without gaps between records; 0 for reads that are not paced.
    #[must_use]
    pub fn kept_bytes(&self) -> u64 {
        match self {
            Self::Entries(plan) => plan.record_bytes(),
            Self::Index { len, .. } | Self::Headers { len, .. } | Self::Snapshot { len, .. } => {
                *len
            }
            Self::Exposed(_) | Self::Identity | Self::Vote => 0,
        }
    }
}

/// The result of a scrub job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scrubbed {
    /// No new damage was found.
    Whole,
    /// This entry's record is damaged, and the entry is now missing.
    Record(LogIndex),
    /// This segment's index is damaged. The next recovery scans the segment and rebuilds the index.
    Index(u64),
    /// A header, the identity or the vote file is damaged. Only the next recovery needs it.
    File(Damaged),
    /// The snapshot up to this entry is damaged.
    Snapshot(LogIndex),
}
