//! The hosts on the simulated network, and all their addresses. Next: `faults` for the links between them.

use madsim::runtime::{Handle, NodeHandle};
use std::net::IpAddr;

/// The port on which every simulated node listens.
const PORT: u16 = 7_400;
/// The port of every node's gateway.
const HTTP_PORT: u16 = 9_324;
/// The port of a node's metrics endpoint, which it has in the tour.
const METRICS_PORT: u16 = 9_400;

/// Each kind of host has the addresses `10.0.SUBNET.NUMBER`, numbered from 1.
#[derive(Clone, Copy)]
pub(super) enum Subnet {
    Nodes = 0,
    Clients = 1,
    /// The operator, the unauthorised client and the load balancer.
    Visitors = 2,
    TimeServers = 3,
    /// The code of a user's application; see `app`.
    Application = 4,
}

impl Subnet {
    pub(super) fn ip(self, number: u64) -> IpAddr {
        IpAddr::from([10, 0, self as u8, u8::try_from(number).expect("hosts are few")])
    }

    /// Adds a host that runs nothing yet.
    pub(super) fn host(self, number: u64, name: &str) -> NodeHandle {
        Handle::current().create_node().name(name).ip(self.ip(number)).build()
    }

    /// Adds a host that runs `process` now and after each restart.
    pub(super) fn spawn_host<F: Future<Output = ()> + 'static>(
        self,
        number: u64,
        name: &str,
        process: impl Fn() -> F + Send + Sync + 'static,
    ) -> NodeHandle {
        // Unoptimised, madsim copies a future on the stack dozens of times.
        let process = move || Box::pin(process());
        Handle::current().create_node().name(name).ip(self.ip(number)).init(process).build()
    }
}

/// The network address at which clients and peers reach a node.
pub(super) fn address(node: u64) -> String {
    format!("{}:{PORT}", Subnet::Nodes.ip(node))
}

/// The network address of a node's HTTP gateway.
pub(super) fn http_address(node: u64) -> String {
    format!("{}:{HTTP_PORT}", Subnet::Nodes.ip(node))
}

pub(super) fn metrics_address(node: u64) -> String {
    format!("{}:{METRICS_PORT}", Subnet::Nodes.ip(node))
}

/// The address on which a node listens if a fault-injecting proxy occupies its usual address.
pub(super) fn address_behind_proxy(node: u64) -> String {
    format!("{}:{}", Subnet::Nodes.ip(node), PORT + 1)
}

/// The node on the host with this address, if there is one.
pub(super) fn node_at(ip: IpAddr) -> Option<u64> {
    let IpAddr::V4(ip) = ip else { return None };
    let [.., subnet, number] = ip.octets();
    (subnet == Subnet::Nodes as u8).then_some(number.into())
}
