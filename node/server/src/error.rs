//! Errors that keep a node from starting, or stop it.

use crate::text::program::join_instruction;
use engine::ids::{ClusterId, NodeId};
use engine::replica::OpenError;
use std::io;

/// Why [`run`](crate::run) ended without a shutdown signal.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The data directory cannot be read.
    #[error("cannot open the data directory: {0}")]
    Open(#[from] OpenError),
    /// The data directory is intact, but must not run here: for example, it belongs to another state machine, its state
    /// has diverged, or it is a copy of a running node.
    #[error("{reason}")]
    Refused {
        /// The cause, and what to do.
        reason: String,
    },
    /// The listening address is already in use.
    #[error(
        "cannot listen on {address}: the port is already in use; stop the other process, or choose another address \
         with --listen"
    )]
    AddressInUse {
        /// Where the node should listen.
        address: String,
    },
    /// The address cannot be listened on for another reason.
    #[error("cannot listen on {address}: {error}{}", listen_advice(error))]
    Listen {
        /// Where the node should listen.
        address: String,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The node was a member before with a different data directory, so it has lost its earlier votes and entries.
    #[error(
        "node {node} previously used another data directory, according to node {by}. This directory lacks its votes \
         and acknowledged entries, so the node id cannot be reused. Start it with its original directory. If that is \
         lost, run `posthaste members remove {node}`, move this one aside, keep it until the cluster is verified, and \
         {join}; for a machine at another address, use `posthaste members replace {node} HOST:PORT`",
        join = join_instruction(&format!(" --data DIR --address {address} --cluster-address HOST:PORT"))
    )]
    Forgetful {
        /// This node's number.
        node: NodeId,
        /// This node's address.
        address: String,
        /// The peer that remembers the other directory.
        by: NodeId,
    },
    /// The other members' addresses belong to another cluster of the same name.
    #[error(
        "the node has stopped: its data directory is from cluster {own}, but the other members' addresses belong to \
         {other}, an earlier or later cluster of that name. Keep this directory: it may have the only copy of its \
         messages. To join {other}, move it aside and start the node on an empty one. To go back to {own}, mount the \
         other members' old volumes, or see `posthasted recover-from-lost-quorum --help`"
    )]
    OtherCluster {
        /// The cluster of this node's directory.
        own: ClusterId,
        /// The cluster of its peers.
        other: ClusterId,
    },
    /// The node cannot go on because of its state or its build, as when its state has diverged. Its disk is sound.
    #[error("the node has stopped: {reason}")]
    Halted {
        /// The cause, and what to do.
        reason: String,
    },
    /// The disk failed while the node ran.
    #[error(
        "the node stopped because its disk failed: {reason}. Keep its data directory, which may have the only copy of \
         some messages. Check the disk, then start the node again"
    )]
    Disk {
        /// The failed operation and its error.
        reason: String,
    },
}

impl NodeError {
    pub(crate) fn refused(reason: impl ToString) -> Self {
        Self::Refused { reason: reason.to_string() }
    }
}

fn listen_advice(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::PermissionDenied {
        return "";
    }
    "; give an address of this machine with --listen, for example 0.0.0.0:PORT for all of its interfaces"
}
