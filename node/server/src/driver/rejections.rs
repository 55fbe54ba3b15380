//! Stops a node whose data directory is not that of the cluster at its members' addresses.
//!
//! A peer's word may itself come from an old or foreign directory. So a node that has any data stops only if those
//! who reject it leave it no quorum, and no minority can stop a working cluster. Next: `net::dialer`, which reports them.

use super::Driver;
use crate::driver::service::Service;
use crate::error::NodeError;
use crate::ports::{ClockPort, DiskPort};
use engine::ids::{ClusterId, LogIndex, NodeId};
use engine::raft::Tally;
use engine::storage::Identity;
use engine::time::Micros;
use std::collections::BTreeMap;

/// Several attempts of a dialer.
const REJECTION_LIFETIME: Micros = Micros::from_secs(3);

#[derive(Default, Debug)]
pub(super) struct Rejections {
    /// When each peer last rejected this node.
    at: BTreeMap<NodeId, Micros>,
    /// The same by source. One process may answer at an address that is tried for several peers, and counts once.
    sources: BTreeMap<String, Micros>,
    pub(super) verdict: Option<NodeError>,
}

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    /// `peer` knows this node by another directory, or its address `source` belongs to the cluster `other`.
    pub(super) fn on_rejected(&mut self, peer: NodeId, source: String, other: Option<ClusterId>) {
        let (now, raft) = (self.now.monotonic, self.replica.raft());
        let Rejections { at: all, sources, .. } = &mut self.rejections;
        sources.insert(source, now);
        sources.retain(|_, at| now.since(*at) < REJECTION_LIFETIME);
        all.insert(peer, now);
        all.retain(|node, at| {
            now.since(*at) < REJECTION_LIFETIME
                && raft.membership().is_voter(*node)
                && !self.peers.is_connected(*node)
        });
        let has_rejected = |node| all.keys().take(sources.len()).any(|it| *it == node);
        let has_voters = !raft.membership().incoming().is_empty();
        engine::probes::Probe("a joining node is rejected before it has a membership")
            .hit_if(!has_voters);
        // A node that has joined a restored cluster first gets the memberships of the old one.
        let is_outvoted = has_voters
            && raft.membership().tally(|node| has_rejected(node).then_some(false)) == Tally::Lost
            && raft.membership().was_given_out(self.node);
        // It must not vote, and has nothing to lose.
        let is_new = other.is_none() && raft.last_index() == LogIndex::ZERO;
        if !is_outvoted && !is_new {
            return;
        }
        let Identity { cluster, node, address, .. } = self.dialling.identity.clone();
        self.rejections.verdict = Some(match other {
            None => NodeError::Forgetful { node, address, by: peer },
            Some(other) => NodeError::OtherCluster { own: cluster, other },
        });
    }
}
