//! The names of the files in a data directory. Next: `storage::format` for their contents.

use crate::ids::LogIndex;
use core::fmt;

/// A file of a data directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum FileName {
    /// `identity`: the cluster and the node that this directory belongs to. Written once.
    Identity,
    /// `identity.tmp`: the identity before it is renamed into place.
    IdentityTemporary,
    /// `vote`: the latest term and the vote cast in it. The log holds a second copy of both.
    Vote,
    /// `NNNNNNNNNNNNNNNN.seg` in hexadecimal: a segment of the log, numbered from 1.
    Segment(u64),
    /// `NNNNNNNNNNNNNNNN.spare`: a deleted segment, whose file a node of feature level 8 has kept. Recovery deletes it.
    Spare(u64),
    /// `NNNNNNNNNNNNNNNN.idx` in hexadecimal: the index of the segment of this number.
    Index(u64),
    /// `NNNNNNNNNNNNNNNN.snap` in hexadecimal: a snapshot, named after the last entry in it.
    Snapshot(LogIndex),
    /// `snapshot.tmp`: a snapshot before it is renamed into place.
    SnapshotTemporary,
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Identity => f.write_str("identity"),
            Self::IdentityTemporary => f.write_str("identity.tmp"),
            Self::Vote => f.write_str("vote"),
            Self::Segment(number) => write!(f, "{number:016x}.seg"),
            Self::Spare(number) => write!(f, "{number:016x}.spare"),
            Self::Index(number) => write!(f, "{number:016x}.idx"),
            Self::Snapshot(last) => write!(f, "{:016x}.snap", last.0),
            Self::SnapshotTemporary => f.write_str("snapshot.tmp"),
        }
    }
}

impl FileName {
    /// Parses a file name; `None` if it is not one of the store's.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "identity" => Some(Self::Identity),
            "identity.tmp" => Some(Self::IdentityTemporary),
            "vote" => Some(Self::Vote),
            "snapshot.tmp" => Some(Self::SnapshotTemporary),
            _ => {
                let (digits, ending) = name.split_once('.')?;
                let number = u64::from_str_radix(digits, 16).ok()?;
                let file = match ending {
                    "seg" => Self::Segment(number),
                    "spare" => Self::Spare(number),
                    "idx" => Self::Index(number),
                    "snap" => Self::Snapshot(LogIndex(number)),
                    _ => return None,
                };
                (alloc::format!("{file}") == name).then_some(file)
            }
        }
    }
}
