//! The links that a fault cuts. Next: each runner's `faults`, which cuts and repairs them.

use crate::scenario::Fault;
use Endpoint::{Client, Node};

/// Who is at the end of a link. Nodes are numbered from 1, clients from 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Endpoint {
    Node(u64),
    Client(u64),
}

/// A link to cut.
pub(crate) struct LinkCut {
    pub(crate) from: Endpoint,
    pub(crate) to: Endpoint,
    /// Whether the opposite direction is cut too.
    pub(crate) is_mutual: bool,
}

/// The links that `fault` cuts among this many nodes and clients. The list may contain duplicates.
pub(crate) fn links_cut_by(fault: &Fault, nodes: u64, clients: u64) -> Vec<LinkCut> {
    let one_way = |from, to| LinkCut { from: Node(from), to: Node(to), is_mutual: false };
    let mutual = |node, to| LinkCut { from: Node(node), to, is_mutual: true };
    let others = |node| (1..=nodes).filter(move |other| *other != node);
    let mut cuts = Vec::new();
    match *fault {
        Fault::OneWay { from, to } => cuts.push(one_way(from, to)),
        Fault::CutPair { one, other } => cuts.push(mutual(one, Node(other))),
        Fault::Deafen { node } => cuts.extend(others(node).map(|other| one_way(other, node))),
        Fault::Mute { node } => cuts.extend(others(node).map(|other| one_way(node, other))),
        Fault::HideFromClients { node } => {
            cuts.extend((0..clients).map(|client| mutual(node, Client(client))));
        }
        Fault::Bridge { node } => {
            let others: Vec<u64> = others(node).collect();
            let (left, right) = others.split_at(others.len() / 2);
            for one in left {
                cuts.extend(right.iter().map(|other| mutual(*one, Node(*other))));
            }
        }
        Fault::Chain { nodes: ref chain } => {
            for (at, one) in chain.iter().enumerate() {
                cuts.extend(chain.iter().skip(at + 2).map(|other| mutual(*one, Node(*other))));
            }
        }
        // Each client is put on one node's side of the partition, because only a client that can reach nothing but a
        // deposed leader would see that leader's stale responses.
        Fault::Partition { ref group } => {
            let is_inside = |end| match end {
                Node(node) => group.contains(&node),
                Client(client) => group.contains(&(client % nodes + 1)),
            };
            for node in 1..=nodes {
                let everybody = (0..clients).map(Client).chain(others(node).map(Node));
                let across = everybody.filter(|end| is_inside(*end) != group.contains(&node));
                cuts.extend(across.map(|end| mutual(node, end)));
            }
        }
        _ => unreachable!("{fault:?} cuts no link"),
    }
    cuts.retain(|cut| cut.from != cut.to);
    cuts
}
