//! Why a log cannot be used, and what to do about it.
//!
//! Owns the error types and their messages. Never detects an error: `scan` and `recovery` do. Next: `recovery`.

use super::disk::{DiskError, FileName};
use crate::ids::{ClusterId, GroupId, LogIndex, NodeId};
use crate::record::damage::{Damage, SnapshotDamage};
use alloc::boxed::Box;
use core::fmt;

/// The owner of a file or directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Whose {
    /// The owner's cluster.
    pub cluster: ClusterId,
    /// The Raft group within that cluster.
    pub group: GroupId,
    /// The node that writes the files.
    pub node: NodeId,
}

impl fmt::Display for Whose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of group {} of cluster {}", self.node, self.group, self.cluster)
    }
}

/// The way out if a file cannot be restored. The directory may have the only copy of other entries.
const REJOIN_OR_SALVAGE: &str = "Otherwise keep this directory until the cluster is verified: if the other nodes have a \
     leader, rejoin under a new node id with another directory; if not, see `posthasted salvage --help`";

/// Why a data directory cannot be made, opened or read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StorageError {
    /// The disk failed.
    #[error("{0}; fix the disk, then restart the node")]
    Disk(#[from] DiskError),
    /// A directory to be initialised is in use.
    #[error(
        "the data directory is already initialised: it contains {file}; choose an empty directory"
    )]
    NotEmpty {
        /// A file that is already in the directory.
        file: FileName,
    },
    /// No identity file.
    #[error(
        "the data directory has no identity file; initialise it if the node is new, and otherwise check the path"
    )]
    NoIdentity,
    /// The identity file does not decode.
    #[error("the identity file is corrupt; restore it from a copy. {REJOIN_OR_SALVAGE}")]
    IdentityDamaged,
    /// The directory belongs to another cluster, group or node.
    #[error("{file} belongs to {found}, not to {expected}; start the node with its own directory")]
    Foreign {
        /// The file that names the other owner.
        file: FileName,
        /// The owner named in the file.
        found: Box<Whose>,
        /// The owner that tried to open it.
        expected: Box<Whose>,
    },
    /// Written by a build with another disk format.
    #[error(
        "{file} has the unsupported version {version} at byte {offset}; run the release that wrote it. To downgrade, \
         take a backup with that release, and restore it with this one"
    )]
    UnknownVersion {
        /// The file with the unknown version.
        file: FileName,
        /// Bytes from its start.
        offset: u64,
        /// The version found.
        version: u8,
    },
    /// A segment's file does not exist.
    #[error(
        "{file} is missing, so acknowledged log entries may be lost; restore the file. {REJOIN_OR_SALVAGE}"
    )]
    MissingSegment {
        /// The file that should be there.
        file: FileName,
    },
    /// A membership entry that this build cannot read. Skipping it would make the node count the wrong votes.
    #[error(
        "cannot decode the membership entry {index} in {file}; run the release that wrote it, or a newer one"
    )]
    UnknownMembership {
        /// The index of the membership entry.
        index: LogIndex,
        /// The segment that holds it.
        file: FileName,
    },
    /// The snapshot that covers the entries before the log is damaged, and no other is usable.
    #[error(
        "{file} is corrupt: {damage}; no other snapshot covers the log up to entry {base}; restore the file from a \
         copy. {REJOIN_OR_SALVAGE}"
    )]
    SnapshotDamaged {
        /// The damaged snapshot.
        file: FileName,
        /// What is wrong.
        damage: SnapshotDamage,
        /// The last entry that is missing from the log.
        base: LogIndex,
    },
    /// No snapshot covers the entries before the log.
    #[error(
        "snapshot missing: the log begins after entry {base}; restore the newest .snap file. {REJOIN_OR_SALVAGE}"
    )]
    MissingSnapshot {
        /// The last entry that is missing from the log.
        base: LogIndex,
    },
    /// Durable bytes are damaged. This is not a torn tail, so nothing is truncated.
    #[error(
        "{file} is corrupt at byte {offset}: {damage}; the data had been flushed, so the log was not truncated; \
         restore the file from a copy. {REJOIN_OR_SALVAGE}"
    )]
    Damaged {
        /// The damaged file.
        file: FileName,
        /// Bytes from its start to where the damage was noticed.
        offset: u64,
        /// What is wrong.
        damage: Damage,
    },
    /// An entry's record fails verification when it is read back.
    #[error(
        "log corrupt: cannot read entry {index} at byte {offset} of {file}; stop the node and check the disk"
    )]
    Unreadable {
        /// The index of the damaged entry.
        index: LogIndex,
        /// The segment that holds it.
        file: FileName,
        /// Bytes from its start.
        offset: u64,
    },
}
