//! Sends this node's digests of its state, logs what the comparisons show, and turns a failed replica into an error.

use super::Driver;
use crate::compat::reason_with_sound_disk;
use crate::error::NodeError;
use crate::log;
use crate::ports::{ClockPort, DiskPort};
use crate::service::Service;
use engine::divergence::StateDigest;
use engine::ids::NodeId;

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    pub(super) fn send_state_digest(&mut self) {
        if let Some(digest) = self.replica.take_state_digest() {
            self.peers.broadcast_state_digest(digest);
            self.log_state_checks();
        }
    }

    pub(super) fn on_state_digest(&mut self, from: NodeId, digest: StateDigest) {
        self.replica.on_state_digest(from, digest, &mut self.effects);
        self.log_state_checks();
    }

    fn log_state_checks(&mut self) {
        let checks = self.replica.state_checks();
        let is_new = |node| self.logged_checks.diverged.iter().all(|(known, _)| *known != node);
        for (node, index) in checks.diverged.iter().filter(|(node, _)| is_new(*node)) {
            log::error!(
                "the state of node {node} has DIVERGED: after entry {index} it differed from that of a majority"
            );
        }
        if let Some(index) = checks.disputed_at.filter(|_| self.logged_checks.disputed_at.is_none())
        {
            log::error!(
                "the states of the voters have DIVERGED after entry {index}, and no majority has the same"
            );
        }
        self.logged_checks = checks;
    }

    /// The error with which the node stops after the replica has failed for `reason`.
    pub(super) fn stop_error(&self, reason: String) -> NodeError {
        let reason = match self.replica.diverged_at() {
            Some(index) => {
                reason_with_sound_disk(self.dialling.claims.record_diverged(self.node, index))
            }
            None if self.replica.has_disk_failed() => reason,
            None => reason_with_sound_disk(reason),
        };
        NodeError::Disk { reason }
    }
}
