//! Why a log cannot be used, and what to do about it.
//!
//! Owns the error types and their messages. Never detects an error: `scan` and `recovery` do. Next: `recovery`.

use super::disk::{DiskError, FileName};
use crate::damage::{Damage, SnapshotDamage};
use crate::ids::{ClusterId, GroupId, LogIndex, NodeId};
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

/// Why a data directory cannot be made, opened or read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StorageError {
    /// The disk failed.
    #[error("{0}; mend the disk, then start the node again")]
    Disk(#[from] DiskError),
    /// A directory to be initialised is in use.
    #[error(
        "the data directory already holds {file}: it belongs to a node; choose an empty directory"
    )]
    NotEmpty {
        /// A file that is already in the directory.
        file: FileName,
    },
    /// No identity file.
    #[error(
        "the data directory has no identity file: it was never initialised, or it is the wrong \
         directory; initialise it if the node is new, and if it ever ran before, find its directory"
    )]
    NoIdentity,
    /// The identity file does not decode.
    #[error(
        "the identity file is damaged; put it back from a backup, or let the node join anew under \
         another node id"
    )]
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
        "{file} has version {version} at byte {offset}, which this build does not know; start the \
         build that wrote it; to leave that one for this, take a backup with it and restore it here"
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
        "{file} is missing: the log has a hole, and the node could forget what it promised; put \
         the file back, or let the node join anew under another node id"
    )]
    MissingSegment {
        /// The file that should be there.
        file: FileName,
    },
    /// A membership entry that this build cannot read. Skipping it would make the node count the wrong votes.
    #[error(
        "entry {index} in {file} is a membership that this build cannot read; start the build that \
         wrote it, or a newer one"
    )]
    UnknownMembership {
        /// The index of the membership entry.
        index: LogIndex,
        /// The segment that holds it.
        file: FileName,
    },
    /// The snapshot that covers the entries before the log is damaged, and no other is usable.
    #[error(
        "{file} is damaged: {damage}; the log begins after entry {base}, and no other snapshot \
         stands for what was before; put the file back from a copy, or let the node join anew under \
         another node id"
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
        "the log begins after entry {base}, and no snapshot stands for what was before; put the \
         newest .snap file back, or let the node join anew under another node id"
    )]
    MissingSnapshot {
        /// The last entry that is missing from the log.
        base: LogIndex,
    },
    /// Durable bytes are damaged. This is not a torn tail, so nothing is truncated.
    #[error(
        "{file} is damaged at byte {offset}: {damage}; this was durable once, so nothing was cut; \
         put the file back from a backup, or let the node join anew under another node id"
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
        "entry {index} cannot be read back from byte {offset} of {file}; the disk has damaged it: \
         stop the node and check the disk"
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
