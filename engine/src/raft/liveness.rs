//! Moving bytes count as a sign of life.
//!
//! Deviates from §5.2 and thesis §6.2, where only whole messages do. A long message holds up all heartbeats behind it,
//! for seconds on a slow link, so its pieces take their place. They only put timers off: they confirm no read, renew no
//! lease and acknowledge no entry. Next: `timeout` for how long the timers are.

use super::role::Role;
use super::{Output, Raft};
use crate::ids::NodeId;
use crate::time::Micros;
use alloc::vec::Vec;

impl Raft {
    /// A part of a long message has come from `node`, or has reached it.
    pub fn on_bytes_moving(&mut self, node: NodeId, now: Micros, out: &mut Vec<Output>) {
        if let Role::Leader(role) = &mut self.role {
            if let Some(progress) = role.progress_mut(node) {
                progress.responded_at = now;
            }
        } else if self.last_leader == Some((self.term, node)) {
            // Also after a timeout: the next whole message may be seconds away.
            self.hear_leader(node, 0, now, out);
        }
    }

    /// `node` seems to lead no more, so its bytes must not put off the election of a successor.
    pub(super) fn doubt_leader(&mut self, node: NodeId) {
        self.last_leader.take_if(|(_, leader)| *leader == node);
    }
}
