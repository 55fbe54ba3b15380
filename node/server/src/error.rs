//! Errors that keep a node from starting, or stop it.

use crate::text::program::join_instruction;
use engine::ids::NodeId;
use engine::replica::OpenError;
use std::io;

/// Why [`run`](crate::run) ended without a shutdown signal.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory cannot be used, belongs to another state machine, or holds a state that has diverged.
    #[error("{}", crate::compat::open_error_text(.0))]
    Open(#[from] OpenError),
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
    /// The disk failed while the node ran, or its state machine cannot go on.
    #[error("{}", crate::compat::stop_error_text(.reason))]
    Disk {
        /// The failed operation and its error.
        reason: String,
    },
}

fn listen_advice(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::PermissionDenied {
        return "";
    }
    "; give an address of this machine with --listen, for example 0.0.0.0:PORT for all of its interfaces"
}
