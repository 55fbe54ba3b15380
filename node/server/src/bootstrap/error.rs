//! Errors of creating and opening a data directory.

use crate::disk::DirectoryError;
use crate::disk::claims::ClaimError;
use client::CallError;
use engine::ids::{ClusterId, NodeId};
use engine::limits::VOTERS_MAX;
use engine::storage::{FoundersError, StorageError};

/// Why a node's data directory cannot be made or used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SetupError {
    /// The directory does not exist.
    #[error(
        "there is no data directory {path}; if the node is new, create it with `DataDirectory::init`, and otherwise \
         check the path"
    )]
    Missing {
        /// The path of the directory.
        path: String,
    },
    /// An I/O operation failed, or another process uses the directory.
    #[error(transparent)]
    Directory(DirectoryError),
    /// The directory holds no valid node or, when it is to be created, already holds one.
    #[error("cannot use {path}: {error}")]
    Storage {
        /// The path of the directory.
        path: String,
        /// What is wrong with it.
        error: StorageError,
    },
    /// The files with the directory ids (claims) cannot be used.
    #[error(transparent)]
    Claims(#[from] ClaimError),
    /// The stored cluster id was not generated for the stored list of founding members.
    #[error(transparent)]
    OtherFounders(#[from] FoundersError),
    /// The node is not in the list of founding members.
    #[error(
        "node {node} is not among the initial members; add it with its address, or correct the node id"
    )]
    NotAFounder {
        /// The node's number.
        node: NodeId,
    },
    /// Two founding members have the same node id or address, or one lacks a valid id or address.
    #[error(
        "invalid initial member {node} at `{address}`: each needs a unique id of at least 1, and a unique address"
    )]
    FounderTwice {
        /// The founder's number.
        node: NodeId,
        /// The founder's address.
        address: String,
    },
    /// There are more founding members than the maximum number of voters.
    #[error(
        "too many initial members: {count}, and the limit is {VOTERS_MAX}; let the others join later"
    )]
    TooManyFounders {
        /// The number of founders given.
        count: usize,
    },
    /// The request to add the node failed, perhaps only temporarily.
    #[error("cannot join at {address}: {error}; {}", error.remedy())]
    NoPlace {
        /// The node's advertised address.
        address: String,
        /// Why the request failed.
        error: CallError,
    },
    /// The node was added to the cluster, but removed again before the join completed.
    #[error("the member at {address} was removed while it was joining; join again")]
    PlaceLost {
        /// The node's advertised address.
        address: String,
    },
    /// The directory has a node's files, but not its identity.
    #[error(
        "incomplete data directory: {file} exists, but the identity file is missing. Restore the whole directory; if \
         that is impossible, move it aside and keep it until the cluster is verified. Then start again to \
         rejoin, or see `posthasted salvage --help` if no other node has the data"
    )]
    IdentityLost {
        /// One of the files.
        file: String,
    },
    /// The directory's node was moved aside for a restore that never happened.
    #[error(
        "{folder} has a copy from cluster {cluster} that was never restored. To restore it, start all members with \
         their member list and --restore-volumes {cluster}; otherwise move it elsewhere and keep it, or \
         give that folder to `salvage`"
    )]
    Unrestored {
        /// The path of the copy.
        folder: String,
        /// The cluster that it is from.
        cluster: ClusterId,
    },
    /// A new directory has the id of a peer's earlier one.
    #[error(
        "{path} has a record of another data directory for node {node}; move it aside, and start with an empty directory"
    )]
    StalePeer {
        /// The path of the directory.
        path: String,
        /// The peer.
        node: NodeId,
    },
    /// The system has no entropy.
    #[error("cannot get random bytes from the system: {reason}; try again")]
    Entropy {
        /// The error of the operating system.
        reason: String,
    },
}
