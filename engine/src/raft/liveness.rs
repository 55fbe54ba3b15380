//! Treats progress in the transfer of a long message as evidence that the peer is alive.
//!
//! Deviates from §5.2 and thesis §6.2, where only complete messages count. On a slow link a long message delays the
//! heartbeats behind it for seconds, so its partial arrival stands in for them. That only postpones timeouts: it
//! confirms no read, renews no lease and acknowledges no entry. Next: `timeout` for the length of the timeouts.

use super::role::Role;
use super::{Output, Raft};
use crate::ids::NodeId;
use crate::time::Micros;
use alloc::vec::Vec;

impl Raft {
    /// Called when part of a long message was received from `node`, or was delivered to it. Postpones the liveness
    /// timeout.
    pub fn on_bytes_moving(&mut self, node: NodeId, now: Micros, out: &mut Vec<Output>) {
        if let Role::Leader(role) = &mut self.role {
            if let Some(progress) = role.progress_mut(node) {
                progress.responded_at = now;
            }
        } else if self.last_leader == Some((self.term, node)) {
            // Follow the leader again even if the election timeout has fired: its next complete message may be seconds
            // away.
            self.hear_leader(node, 0, now, out);
        }
    }

    /// Called when `node` appears to be no longer the leader, so that partial messages from it stop postponing an
    /// election.
    pub(super) fn doubt_leader(&mut self, node: NodeId) {
        self.last_leader.take_if(|(_, leader)| *leader == node);
    }
}
