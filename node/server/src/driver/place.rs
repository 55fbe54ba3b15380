//! Checks that peers can reach the address on which the node listens.
//!
//! Many systems write their own name into /etc/hosts with a loopback address, 127.0.1.1 (Debian Reference, 5.1.1).
//! A node with that name listens on loopback only, and yet looks healthy.

use crate::log;
use crate::net::address_book::host_of;
use engine::ids::NodeId;
use engine::raft::Membership;
use std::net::{IpAddr, SocketAddr};

/// Logs the listening address, and warns if other members cannot reach it.
pub(super) fn log_listen_address(node: NodeId, local: SocketAddr, membership: &Membership) {
    log::info!("listening on {local}");
    let members = membership.members().iter();
    let members = members.map(|member| (member.node, member.address.as_str()));
    if let Some((other, address)) = find_member_unable_to_connect(node, local, members) {
        log::warn!(
            "this node listens on {local}, which other machines cannot reach, but node {other} is at {address}. \
             Start it with --listen 0.0.0.0:{}, or correct this machine's name in /etc/hosts",
            local.port()
        );
    }
}

/// Finds a member on another machine, if this node listens on loopback only.
fn find_member_unable_to_connect<'a>(
    node: NodeId,
    local: SocketAddr,
    members: impl Iterator<Item = (NodeId, &'a str)> + Clone,
) -> Option<(NodeId, &'a str)> {
    let own =
        members.clone().find(|(member, _)| *member == node).map(|(_, address)| host_of(address));
    let is_here = |address: &'a str| {
        let host = host_of(address);
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        Some(host) == own || host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
    };
    let mut others = members.filter(|(member, address)| *member != node && !address.is_empty());
    others.find(|(_, address)| local.ip().is_loopback() && !is_here(address))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    fn cut_off_from(local: &str, members: &[&str]) -> Option<u64> {
        let numbered = (1..).map(NodeId).zip(members.iter().copied());
        find_member_unable_to_connect(NodeId(1), local.parse().unwrap(), numbered)
            .map(|(node, _)| node.0)
    }

    #[test]
    fn a_node_on_loopback_is_cut_off_from_members_elsewhere_and_from_no_others() {
        assert_eq!(cut_off_from("127.0.1.1:7", &["a:7", "b:7", "c:7"]), Some(2));
        assert_eq!(cut_off_from("[::1]:7", &["a:7", "a:8", "10.0.0.3:7"]), Some(3));
        assert_eq!(cut_off_from("10.0.0.1:7", &["a:7", "b:7"]), None);
        assert_eq!(cut_off_from("0.0.0.0:7", &["a:7", "b:7"]), None);
        assert_eq!(cut_off_from("127.0.1.1:7", &["a:7", "a:8"]), None);
        assert_eq!(
            cut_off_from("127.0.0.1:7", &["a:7", "127.0.0.1:8", "[::1]:9", "localhost:1"]),
            None
        );
        assert_eq!(cut_off_from("127.0.0.1:7", &["a:7"]), None);
    }
}
