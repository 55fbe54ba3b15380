//! The first frame in each direction, of clients and peers alike: a [`Hello`], answered by a [`Greeting`].
//!
//! Next: `access` for the credentials in their tails, `client` and `peer` for what follows.

use super::status::ClusterView;
use super::{MAGIC, PROTOCOL_MAX, PROTOCOL_MIN, WireError, decode, encode};
use crate::agreement::LEVEL_MACHINE_VERSIONS;
use crate::ids::{ClusterId, GroupId, NodeId};
use crate::raft::Claim;
use crate::state_machine::{MachineName, StateMachine};
use alloc::string::String;
use bincode::{Decode, Encode};
use bytes::Bytes;

/// The first frame on every connection, sent by the caller.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Hello {
    /// Must be [`MAGIC`], which identifies the protocol.
    pub magic: u32,
    /// Oldest protocol that the caller speaks.
    pub protocol_min: u16,
    /// Newest protocol that the caller speaks.
    pub protocol_max: u16,
    /// Whether the caller is a client or a node.
    pub caller: Caller,
}

impl Hello {
    /// Creates a handshake message with the protocol range that this build supports.
    #[must_use]
    pub fn new(caller: Caller) -> Self {
        Self { magic: MAGIC, protocol_min: PROTOCOL_MIN, protocol_max: PROTOCOL_MAX, caller }
    }

    /// The newest protocol that both sides speak.
    #[must_use]
    pub fn common_protocol(&self) -> Option<u16> {
        let newest = self.protocol_max.min(PROTOCOL_MAX);
        (self.magic == MAGIC && newest >= self.protocol_min.max(PROTOCOL_MIN)).then_some(newest)
    }
}

/// The maximum length of an address in a handshake, in bytes: enough for a host name of 253 bytes, a colon and a port.
pub const PEER_ADDRESS_BYTES_MAX: usize = 300;

/// Who opens a connection.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Caller {
    /// A client.
    Client {
        /// The cluster that the client expects; `None` accepts any.
        cluster: Option<ClusterId>,
    },
    /// Another node. It is refused unless these fields are consistent with the callee.
    Peer {
        /// The caller's cluster.
        cluster: ClusterId,
        /// The caller's Raft group.
        group: GroupId,
        /// The calling node.
        from: NodeId,
        /// The node that the caller expects to reach.
        to: NodeId,
        /// The caller's address, `host:port`: the callee may have to answer a node that is not yet, or no longer, in
        /// its membership. At most [`PEER_ADDRESS_BYTES_MAX`] bytes.
        address: String,
    },
}

/// The ids by which two nodes recognise each other's data directories. Sent in the tail of a node's hello frame, which
/// older builds ignore and leave empty. Clients do not send it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct DirectoryIds {
    /// The id of the caller's data directory; a new directory has a new id.
    pub caller: Claim,
    /// The id of the callee's data directory as the caller recorded it; `None` if the callee has never connected to the
    /// caller.
    pub callee: Option<Claim>,
}

/// The handshake response: the callee's answer to a [`Hello`].
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Greeting {
    /// The connection is accepted.
    Welcome(Welcome),
    /// The connection will be closed.
    Refused(Refusal),
}

/// The identity of the node that accepted a connection.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Welcome {
    /// The negotiated protocol version for the rest of the connection.
    pub protocol: u16,
    /// The node's cluster.
    pub cluster: ClusterId,
    /// The answering node.
    pub node: NodeId,
    /// The cluster's nodes and their reachability, as the answering node sees them.
    pub view: ClusterView,
}

/// The state machine that a node runs. A custom one is announced in the tail of a [`Welcome`].
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct MachineBuild {
    /// Which machine it is.
    pub name: MachineName,
    /// The [version](crate::state_machine::StateMachine::VERSION) that this build has.
    pub version: u8,
}

impl MachineBuild {
    /// What a node announces by an empty tail.
    pub const QUEUES: Self = Self { name: MachineName::Queues, version: 1 };

    /// This build of the custom state machine `M`.
    #[must_use]
    pub fn of<M: StateMachine>() -> Self {
        const { assert!(M::VERSION >= 1, "VERSION counts from 1") };
        Self { name: MachineName::of::<M>(), version: M::VERSION }
    }

    /// The tail of a welcome in `protocol`.
    #[must_use]
    pub fn to_tail(&self, protocol: u16) -> Bytes {
        let is_announced = protocol >= LEVEL_MACHINE_VERSIONS && *self != Self::QUEUES;
        if is_announced { encode(self).into() } else { Bytes::new() }
    }

    /// Reads the tail of a welcome; `None` if `protocol` is too old to tell.
    ///
    /// # Errors
    /// The tail does not decode.
    pub fn from_tail(protocol: u16, tail: &[u8]) -> Result<Option<Self>, WireError> {
        match tail {
            _ if protocol < LEVEL_MACHINE_VERSIONS => Ok(None),
            [] => Ok(Some(Self::QUEUES)),
            _ => decode("a state machine's name", tail).map(Some),
        }
    }
}

/// Why a connection is refused.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode, thiserror::Error)]
pub enum Refusal {
    /// The two sides support no common protocol version.
    #[error("protocol version mismatch: this node supports {min} to {max}; upgrade the older side")]
    Protocol {
        /// Oldest protocol that the node speaks.
        min: u16,
        /// Newest protocol that the node speaks.
        max: u16,
    },
    /// The caller expected another cluster.
    #[error(
        "cluster mismatch: this node belongs to cluster {here}, not {wanted}; check the address"
    )]
    WrongCluster {
        /// The cluster of the answering node.
        here: ClusterId,
        /// The cluster that the caller expected.
        wanted: ClusterId,
    },
    /// The caller expected another node.
    #[error("node id mismatch: this is node {here}, not node {wanted}; check the address list")]
    WrongNode {
        /// The answering node.
        here: NodeId,
        /// The node that the caller expected.
        wanted: NodeId,
    },
    /// The calling node is of another Raft group, has this node's own id, or gave an invalid address.
    #[error(
        "node {caller} is not a valid peer of this node in cluster {cluster}; check its data directory"
    )]
    NotAMember {
        /// The calling node.
        caller: NodeId,
        /// The cluster of the answering node.
        cluster: ClusterId,
    },
    /// Too many connections. A limit of 0 means that the node is still waiting for the other initial members of its
    /// cluster.
    #[error("{}", full_error_text(*max))]
    Full {
        /// The node's connection limit.
        max: u64,
    },
    /// The data directory of the caller or of the callee was replaced since the two nodes last connected.
    #[error(
        "node {node} previously used another data directory, so its votes and log are lost; it must rejoin as a new \
         node"
    )]
    Forgetful {
        /// The node whose data directory was replaced.
        node: NodeId,
    },
}

fn full_error_text(max: u64) -> String {
    match max {
        0 => "the cluster is bootstrapping: this node is waiting for all initial members to start"
            .into(),
        _ => alloc::format!(
            "this node has reached its limit of {max} connections; close some, or use another node"
        ),
    }
}
