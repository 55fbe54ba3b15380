//! How a gateway is set up.

use crate::accounts::FILE_DESCRIPTORS_PER_LANE;
use crate::guard::HostNames;
use crate::lifecycle::Lifecycle;
use crate::proxy::{Network, PublicUrl};
use engine::limits::memory_budget::MemoryBudget;
use engine::storage::Identity;
use server::address_book::host_of;
use server::security::Security;
use std::net::SocketAddr;
use std::time::Duration;

const EDGES_MAX: usize = 64;

/// How a gateway is set up. Start from [`new`](Self::new) and change single fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The identity of the node that the gateway belongs to.
    pub identity: Identity,
    /// The node's keys; `None` in an open cluster.
    pub security: Option<Security>,
    /// Whether the operator has declared that the disks of all nodes are encrypted.
    pub has_encrypted_disks: bool,
    /// The names under which the listener answers, besides that of `public_url`.
    pub host_names: HostNames,
    /// The URL under which callers reach the gateway; if `None`, it is derived from each request.
    pub public_url: Option<PublicUrl>,
    /// The proxies whose `Forwarded` and `X-Forwarded-*` headers are trusted.
    pub trusted_proxies: Vec<Network>,
    /// The most sockets that the gateway may have open. A third of them is for its connections to the cluster.
    pub descriptors_max: usize,
    /// How long a connection may wait for its next request. Longer than load balancers' idle timeout of 600 s.
    pub idle_timeout: Duration,
    /// How long a stopping node reports "not ready" but still accepts connections, so that load balancers notice.
    pub stop_delay: Duration,
    /// How long requests wait while no leader answers. After that they are refused, so that callers try another node.
    pub failover_hold: Duration,
    /// The gateway's state, shared with the node's listener for metrics and probes.
    pub lifecycle: Lifecycle,
    /// The memory available to the process, if known. The gateway's buffers are smaller below 1 GiB.
    pub memory_bytes: Option<u64>,
    /// How many threads serve connections; at least 1 and at most 64 are used, and fewer if descriptors are scarce. All
    /// bounds hold for them together.
    pub threads: usize,
}

impl Config {
    /// The default configuration for the gateway of the node `identity`.
    #[must_use]
    pub fn new(identity: Identity, security: Option<Security>) -> Self {
        Self {
            host_names: HostNames::new([identity.address.clone()]),
            identity,
            security,
            has_encrypted_disks: false,
            public_url: None,
            trusted_proxies: Vec::new(),
            descriptors_max: 18_432,
            idle_timeout: Duration::from_secs(620),
            stop_delay: Duration::from_secs(2),
            failover_hold: Duration::from_secs(5),
            lifecycle: Lifecycle::default(),
            memory_bytes: None,
            threads: 1,
        }
    }

    /// The most connections of HTTP clients that the gateway keeps open.
    pub(crate) fn connections_max(&self) -> usize {
        (self.descriptors_max - self.cluster_descriptors_max())
            .min(MemoryBudget::of(self.memory_bytes).http_connections())
    }

    /// The most connections that the gateway has to the cluster.
    pub(crate) fn cluster_descriptors_max(&self) -> usize {
        self.descriptors_max / 3
    }

    /// The number of edges. A user with clients on each must fit into half of the descriptors for the cluster.
    pub(crate) fn edges(&self) -> usize {
        let affordable = self.cluster_descriptors_max() / 2 / FILE_DESCRIPTORS_PER_LANE;
        self.threads.min(affordable).clamp(1, EDGES_MAX)
    }
}

/// The URL of a listener. If it is bound to all interfaces, the host is taken from the address `node`.
#[must_use]
pub fn url(listen: &str, node: &str, is_secured: bool) -> String {
    let scheme = if is_secured { "https" } else { "http" };
    match listen.parse::<SocketAddr>() {
        Ok(any) if any.ip().is_unspecified() => {
            format!("{scheme}://{}:{}", host_of(node), any.port())
        }
        _ => format!("{scheme}://{listen}"),
    }
}

#[cfg(test)]
mod tests {
    use super::url;

    #[test]
    fn a_listener_on_every_interface_is_named_by_the_host_of_its_node() {
        assert_eq!(url("0.0.0.0:9324", "n1:7400", true), "https://n1:9324");
        assert_eq!(url("[::1]:9324", "n1:7400", false), "http://[::1]:9324");
    }
}
