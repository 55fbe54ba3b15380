//! Detects members that were started on an older copy of their data directory, and so have unknowingly forgotten votes
//! and acknowledgements.
//!
//! Owns, for each member, the last committed entry known to have been on its disk. Committed entries are never
//! truncated, so a member that lacks one that it had is on an older copy. Uncommitted entries prove nothing: a later
//! leader may have replaced them. The leader broadcasts the positions, so each later leader knows from the start which
//! entries a follower must have. They are kept in memory; a driver may save them when a member stops, so that they
//! survive a stop of the whole group.
//! Next: `progress` for how the leader notices such a follower.

use super::message::{Body, LogPosition};
use super::role::Role;
use super::{Output, Raft};
use crate::ids::NodeId;
use crate::limits::VOUCHED_INTERVAL;
use crate::time::Micros;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

impl Raft {
    /// With the last heartbeat of every interval, records each member's position and broadcasts them all.
    pub(super) fn broadcast_vouched(&mut self, now: Micros, out: &mut Vec<Output>) {
        let next_heartbeat_at = now + self.settings.heartbeat_interval;
        let Role::Leader(role) = &self.role else { return };
        if now.0 / VOUCHED_INTERVAL.0 == next_heartbeat_at.0 / VOUCHED_INTERVAL.0 {
            return;
        }
        let own = (self.settings.node, self.log.durable_index());
        let others = role.followers.iter().map(|(node, progress)| (*node, progress.match_index));
        let positions = others.chain([own]).filter_map(|(node, index)| {
            let index = index.min(self.commit_index);
            // Skip a member that is behind the log's base: its position was recorded earlier.
            let term = self.log.term_at(index)?;
            Some((node, LogPosition { term, index }))
        });
        self.note_vouched(positions.collect());
        let mut at = 0;
        while let Some(follower) = self.follower_at(at) {
            self.send_vouched(follower, out);
            at += 1;
        }
    }

    /// For each member, the last committed entry known here to have been on its disk.
    #[must_use]
    pub fn vouched_by(&self) -> &BTreeMap<NodeId, LogPosition> {
        &self.vouched_by
    }

    pub(super) fn send_vouched(&self, to: NodeId, out: &mut Vec<Output>) {
        self.send_now(to, Body::Vouched { by: self.vouched_by.clone() }, out);
    }

    pub(super) fn on_vouched(
        &mut self,
        from: NodeId,
        by: BTreeMap<NodeId, LogPosition>,
        out: &mut Vec<Output>,
    ) {
        if let Some(own) = by.get(&self.settings.node) {
            self.on_older_copy(from, *own, out);
        }
        self.note_vouched(by);
    }

    /// Merges positions by maximum: a report stays true, however late it arrives.
    pub(crate) fn note_vouched(&mut self, by: BTreeMap<NodeId, LogPosition>) {
        for (node, position) in by {
            let known = self.vouched_by.entry(node).or_default();
            *known = position.max(*known);
        }
        let membership = &self.log.memberships().newest().1;
        self.vouched_by.retain(|node, _| membership.contains(*node));
    }

    /// The leader reports that this member once had an entry. If the log lacks it and is not known to be damaged, the
    /// directory is an older copy.
    pub(super) fn on_older_copy(&self, from: NodeId, matched: LogPosition, out: &mut Vec<Output>) {
        let is_from_leader =
            matches!(&self.role, Role::Follower(role) if role.leader == Some(from));
        if is_from_leader && self.is_whole() && !self.log.has_had(matched) {
            out.push(Output::Forgotten { acknowledged: matched });
        }
    }

    /// Starts healing up to an acknowledged entry that is missing because the log's end was damaged. A vote may have
    /// been forgotten too, so this member grants no new vote in this term.
    pub fn heal_up_to(&mut self, acknowledged: LogPosition) {
        self.vouched = self.vouched.max(acknowledged);
        self.voted_for.get_or_insert(self.settings.node);
        self.hard_state_io = self.log.next_io();
    }
}
