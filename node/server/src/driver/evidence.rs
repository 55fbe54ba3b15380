//! Stores, spreads and logs the members' evidence of lost data. Next: `engine::wire::evidence`.

use super::Driver;
use crate::driver::service::Service;
use crate::log;
use crate::net::edge::Edges;
use crate::ports::{ClockPort, DiskPort};
use engine::agreement::LEVEL_SAFE_DEFAULTS;
use engine::ids::NodeId;
use engine::wire::evidence::{Evidence, Fact};
use engine::wire::peer::PeerMessage;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

/// A node that stops repeats its evidence for a second, since its dialers may still be connecting.
const LAST_WORDS: (u32, Duration) = (10, Duration::from_millis(100));

#[derive(Default, Debug)]
pub(super) struct SharedEvidence {
    known: Evidence,
    /// The peers that can decode it.
    readers: BTreeSet<NodeId>,
}

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    pub(super) fn add_evidence(&mut self, new: Evidence) {
        if !self.evidence.known.merge(new) {
            return;
        }
        // A restored cluster has one initial member.
        if self.dialling.identity.members.len() > 1 {
            self.evidence.known.merge(Evidence::of([Fact::Bootstrapped]));
        }
        self.dialling.claims.save_evidence(self.evidence.known.clone());
        self.evidence.readers.iter().for_each(|peer| self.send_evidence(*peer));
        let losses = self.evidence.known.losses();
        for loss in losses.iter().filter(|it| !self.condition.losses.contains(it)) {
            log::error!("DATA LOST: {}; see `posthaste doctor`", loss.what);
        }
        self.condition.losses = losses;
        self.service.on_condition(&self.condition);
    }

    pub(super) fn note_evidence_reader(&mut self, peer: NodeId, level: u16) {
        let (readers, membership) = (&mut self.evidence.readers, self.replica.raft().membership());
        readers.retain(|it| *it != peer && membership.contains(*it));
        readers.extend((level >= LEVEL_SAFE_DEFAULTS).then_some(peer));
    }

    pub(super) fn send_evidence(&self, to: NodeId) {
        let SharedEvidence { known, readers } = &self.evidence;
        if readers.contains(&to) && !known.is_empty() {
            self.peers.send_unchecked(to, &PeerMessage::Evidence(known.clone()));
        }
    }

    /// Tells the others, if this node is stopping because they have lost entries that it has committed.
    pub(super) async fn report_conflict(&mut self, edges: &Edges) {
        let Some(committed) = self.replica.contradicted_commit() else { return };
        self.add_evidence(Evidence::of([Fact::Conflict { node: self.node, committed }]));
        let (count, pause) = LAST_WORDS;
        for _ in 0..count {
            self.evidence.readers.iter().for_each(|peer| self.send_evidence(*peer));
            edges.wake_writers();
            sleep(pause).await;
        }
    }
}
