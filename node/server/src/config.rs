//! The configuration that a node needs to run. `settings` reads it from flags, environment and file.

use engine::ids::{ClusterId, NodeId};
use engine::limits::bounds::network as bounds;
use engine::limits::{self, Limits};
use engine::raft::Membership;
use engine::storage::Identity;
use engine::time::Micros;
use std::collections::{BTreeMap, BTreeSet};

/// The configuration of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// The ids of cluster, group and node, the node's advertised address, and the founding members.
    pub identity: Identity,
    /// Where to listen, `host:port`. Often the node's advertised address; differs behind address translation, or when
    /// listening on all interfaces.
    pub listen: String,
    /// Shortest election timeout; each timeout is random, between this and twice this. The default grows with the round
    /// trip; see [`RunOptions::is_timeout_adaptive`](crate::RunOptions::is_timeout_adaptive).
    pub election_timeout: Micros,
    /// How often a leader sends heartbeats. At most a quarter of the election timeout.
    pub heartbeat_interval: Micros,
    /// Leadership goes to the node with the highest priority among those that are healthy and have caught up.
    pub priority: u8,
    /// Enables read leases: the maximum drift between clocks, in parts per million. `None`: the leader confirms every
    /// read with a quorum, and trusts no clock.
    pub lease_drift_ppm: Option<u32>,
    /// The engine's resource limits.
    pub limits: Limits,
    /// The maximum number of connected clients; further ones are refused.
    pub client_connections_max: usize,
    /// Bytes that may wait to be written to one connection. A client that lets more pile up is disconnected; for a
    /// peer, further messages are dropped.
    pub connection_outbound_bytes_max: usize,
}

impl NodeConfig {
    /// The default configuration for `identity`, listening on the node's advertised address.
    #[must_use]
    pub fn new(identity: Identity) -> Self {
        Self {
            listen: identity.address.clone(),
            identity,
            election_timeout: limits::ELECTION_TIMEOUT_DEFAULT,
            heartbeat_interval: limits::HEARTBEAT_INTERVAL_DEFAULT,
            priority: 0,
            lease_drift_ppm: None,
            limits: Limits::default(),
            client_connections_max: bounds::CLIENT_CONNECTIONS_MAX.get(),
            connection_outbound_bytes_max: bounds::CONNECTION_OUTBOUND_BYTES_MAX.get(),
        }
    }

    /// The engine's part of this configuration.
    #[must_use]
    pub fn engine(&self, seed: u64) -> engine::engine::Config {
        engine::engine::Config {
            cluster: self.identity.cluster,
            group: self.identity.group,
            node: self.identity.node,
            founding: Membership::founding(self.identity.members.clone()),
            priority: self.priority,
            lease_drift_ppm: self.lease_drift_ppm,
            election_timeout: self.election_timeout,
            heartbeat_interval: self.heartbeat_interval,
            limits: self.limits.clone(),
            seed,
        }
    }
}

/// The addresses that the operator gave at start-up.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct GivenAddresses {
    /// Whether the operator gave this node's own address.
    pub(crate) is_own: bool,
    /// Where other members may be, by their numbers in the list. After a replacement or a restore those are no node ids.
    pub(crate) others: BTreeMap<NodeId, String>,
    /// Whether the operator gave this node's address, and those of others.
    pub(crate) has_both: bool,
    /// What [`AddressBook::shunned`](crate::net::address_book::AddressBook::shunned) was when the node last ran.
    pub(crate) shunned: BTreeSet<String>,
}

/// The first bytes of a cluster id come from the cluster's name, and a restore keeps them.
pub(crate) const NAME_BYTES: usize = 4;

pub(crate) fn have_same_name(one: ClusterId, other: ClusterId) -> bool {
    one.0[..NAME_BYTES] == other.0[..NAME_BYTES]
}

/// The host of a `host:port`.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
