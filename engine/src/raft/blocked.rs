//! A leader that is *blocked*: it hears a quorum, but unfit members keep it from committing.
//!
//! Deviates from thesis §6.2, where any answer keeps a leader in office. Its followers refuse their votes to the members that
//! it does not reach, and with which they could be a quorum. So it steps down, but only once such a member has asked them: if
//! those are down, nobody else could be elected, and this leader still serves reads. Next: `election` for the refusals.

use super::progress::Flow;
use super::role::Role;
use super::{Output, Raft};
use crate::ids::NodeId;
use crate::probes::Probe;
use crate::time::Micros;
use crate::time::stall::{SERVICE_PATIENCE, Work};
use alloc::vec::Vec;

impl Raft {
    /// Notes whether this leader is blocked, while its other followers could be a quorum with the members that it does
    /// not reach.
    pub(super) fn watch_quorum(&mut self, now: Micros) {
        let Role::Leader(role) = &self.role else { return };
        let (commit, durable) = (self.commit_index, self.log.durable_index());
        let timeout = self.settings.election_timeout;
        let can_store = |is_fit: bool, stored| is_fit || stored > commit;
        let is_blocked = commit < self.log.last_index()
            && !self.quorum_of(can_store(self.is_fit, durable), false, |it| {
                it.is_near(timeout, now) && can_store(it.standing.is_fit, it.match_index)
            })
            && self
                .quorum_of(false, false, |it| !it.is_near(timeout, now) || it.match_index > commit);
        // Only progress towards the next commit counts.
        let stored = role.followers.iter().map(|(_, it)| match &it.flow {
            Flow::Snapshot(sending) => sending.acked,
            Flow::Probe | Flow::Replicate(_) => it.match_index.min(commit.next()).0,
        });
        let point = is_blocked.then(|| (self.term, stored.fold(commit.0, u64::wrapping_add)));
        self.timing.blocked.observe(point, now);
    }

    /// A follower has refused a pre-vote for this leader's sake.
    pub(super) fn on_rival_refused(&mut self, now: Micros, out: &mut Vec<Output>) {
        self.watch_quorum(now);
        if self.timing.blocked.has_lasted(self.blocked_patience(), now) {
            Probe("a leader steps down because the disks of its quorum hang").hit();
            self.become_follower(self.term, None, now, out);
        }
    }

    /// Whether to send nothing to a member that does not answer: while it hears this leader, it asks for no votes.
    /// Pauses alternate with heartbeats, for a member that has returned and cannot campaign.
    #[inline]
    pub(super) fn lets_time_out(&self, follower: NodeId, now: Micros) -> bool {
        let (Role::Leader(role), Some(waited)) = (&self.role, self.timing.blocked.length(now))
        else {
            return false;
        };
        let timeout = self.settings.election_timeout;
        let is_pause = (1..4).contains(&(2 * waited.0 / self.blocked_patience().0 % 6));
        is_pause && role.progress(follower).is_some_and(|it| !it.is_near(timeout, now))
    }

    fn blocked_patience(&self) -> Micros {
        let timeout = self.settings.election_timeout;
        Work::Write.patience(timeout, &self.timing.persists).max(SERVICE_PATIENCE)
    }
}
