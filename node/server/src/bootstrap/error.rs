//! Errors of creating and opening a data directory.

use crate::disk::DirectoryError;
use crate::disk::claims::ClaimError;
use client::CallError;
use engine::ids::NodeId;
use engine::limits::VOTERS_MAX;
use engine::storage::{FoundersError, StorageError};

/// Why a node's data directory cannot be made or used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SetupError {
    /// The directory does not exist.
    #[error(
        "there is no data directory {path}; if the node is new, make it with `DataDirectory::init`, and if it ever ran \
         before, find its directory"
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
        "node {node} is not among the founders; name it there with its address, or give another number"
    )]
    NotAFounder {
        /// The node's number.
        node: NodeId,
    },
    /// Two founding members have the same node id or address, or one lacks a valid id or address.
    #[error(
        "founder {node} at `{address}` has not a number from 1 on and an address, both its own; correct the list"
    )]
    FounderTwice {
        /// The founder's number.
        node: NodeId,
        /// The founder's address.
        address: String,
    },
    /// There are more founding members than the maximum number of voters.
    #[error("{count} founders, but a cluster has at most {VOTERS_MAX}; let the others join later")]
    TooManyFounders {
        /// The number of founders given.
        count: usize,
    },
    /// The request to add the node failed, perhaps only temporarily.
    #[error("no place at {address}: {error}; {}", error.remedy())]
    NoPlace {
        /// The node's advertised address.
        address: String,
        /// Why the request failed.
        error: CallError,
    },
    /// The node was added to the cluster, but removed again before the join completed.
    #[error("the place at {address} was taken away again; join once more")]
    PlaceLost {
        /// The node's advertised address.
        address: String,
    },
    /// The directory has a node's id, but not its identity.
    #[error(
        "{file} is that of a node, or damaged, and the node's identity is missing beside it. Put the whole \
         directory back; if it is lost, empty it and start again, to be told how the node comes back"
    )]
    IdentityLost {
        /// The file with the directory's id.
        file: String,
    },
    /// A new directory has the id of a peer's earlier one.
    #[error("{path} remembers another node {node}; begin with an empty directory")]
    StalePeer {
        /// The path of the directory.
        path: String,
        /// The peer.
        node: NodeId,
    },
    /// The system has no entropy.
    #[error("the system gives no entropy: {reason}; try again")]
    Entropy {
        /// The error of the operating system.
        reason: String,
    },
}
