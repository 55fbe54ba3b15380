//! Leadership transfer (thesis §3.10): on request, or because the leader is unfit, is being removed, has a fit follower
//! of higher priority, or is short of disk space while a follower is not.
//!
//! The target first gets all entries and is then told to campaign at once. It may lead a moment before this member
//! knows. Next: `election` for the target's side.

use super::message::Body;
use super::progress::{Flow, Progress};
use super::role::{Role, Transfer};
use super::{HealthFlags, Output, Raft, TransferError};
use crate::ids::NodeId;
use crate::probes;
use crate::time::Micros;
use alloc::vec::Vec;

/// Election timeouts between two automatic transfer attempts.
const PAUSE_TIMEOUTS: u64 = 10;
/// Commit rounds that prove the others' disks healthy. A stall of all disks can yield two: one just before it, and one
/// at its end.
const COMMIT_ROUNDS_MIN: u8 = 3;

impl Raft {
    /// Starts a transfer to `to`, or else to the best voter, and returns the target; `None` if that is this member. The
    /// transfer ends with a new leader, or with [`Output::TransferEnded`] within an election timeout, or later on slow
    /// disks.
    ///
    /// # Errors
    /// The target cannot lead, or there is none.
    ///
    /// # Panics
    /// If this member does not lead.
    pub fn transfer(
        &mut self,
        to: Option<NodeId>,
        now: Micros,
        out: &mut Vec<Output>,
    ) -> Result<Option<NodeId>, TransferError> {
        let to = to.or_else(|| self.successor(now)).ok_or(TransferError::NoCandidate)?;
        if !self.membership().is_voter(to) {
            return Err(TransferError::NotAVoter { to });
        }
        if to == self.settings.node {
            return Ok(None);
        }
        let until = now + self.settings.election_timeout + self.disk_allowance();
        let Role::Leader(role) = &mut self.role else { panic!("only a leader hands over") };
        match role.transfer {
            Some(transfer) if transfer.to == to => return Ok(Some(to)),
            Some(_) => out.push(Output::TransferEnded(TransferError::Replaced { to })),
            None => {}
        }
        role.transfer = Some(Transfer { to, until, tell_at: now });
        Ok(Some(to))
    }

    /// The target of the transfer in progress.
    #[must_use]
    pub fn transferring_to(&self) -> Option<NodeId> {
        let Role::Leader(role) = &self.role else { return None };
        role.transfer.map(|transfer| transfer.to)
    }

    /// The best fit and reachable voter: ranked by disk space, then priority, then match index.
    fn successor(&self, now: Micros) -> Option<NodeId> {
        let Role::Leader(role) = &self.role else { return None };
        let timeout = self.settings.election_timeout;
        let able = role.followers.iter().filter(|(node, progress)| {
            let is_near = progress.is_near(timeout, now);
            is_near && progress.standing.is_fit && self.membership().incoming().contains(node)
        });
        let rank = |progress: &Progress| {
            (!progress.standing.is_short, progress.standing.priority, progress.match_index)
        };
        able.max_by_key(|(_, progress)| rank(progress)).map(|(node, _)| *node)
    }

    /// Tells the target to campaign once it has everything, or gives up when the time is over.
    pub(super) fn continue_transfer(&mut self, now: Micros, out: &mut Vec<Output>) {
        let last_index = self.log.last_index();
        let again_at = now + self.settings.heartbeat_interval;
        let Role::Leader(role) = &mut self.role else { return };
        let Some(Transfer { to, until, tell_at }) = role.transfer else { return };
        let has_all = role.progress(to).is_some_and(|progress| progress.match_index == last_index);
        let error = if !self.log.memberships().newest().1.is_voter(to) {
            TransferError::NotAVoter { to }
        } else if now >= until {
            TransferError::TimedOut { to }
        } else {
            if has_all && tell_at <= now {
                role.transfer = Some(Transfer { to, until, tell_at: again_at });
                role.has_told_to_campaign = true;
                self.send_now(to, Body::TimeoutNow, out);
            }
            return;
        };
        role.transfer = None;
        out.push(Output::TransferEnded(error));
    }

    /// Starts an automatic transfer if this leader is unfit, or a fit follower ranks higher by disk space or priority.
    pub(super) fn hand_over_if_better(&mut self, now: Micros, out: &mut Vec<Output>) {
        let (durable_index, last_index) = (self.log.durable_index(), self.log.last_index());
        self.timing.commit_rounds.update(durable_index, self.commit_index, last_index);
        let pause = Micros(self.settings.election_timeout.0 * PAUSE_TIMEOUTS);
        let Role::Leader(role) = &self.role else { return };
        if role.transfer.is_some() || now < role.no_transfer_before {
            return;
        }
        let Some(to) = self.successor(now) else { return };
        let Some(progress) = role.progress(to) else { return };
        let is_higher = progress.standing.priority > self.settings.priority;
        let is_preferred = match (self.is_short, progress.standing.is_short) {
            (true, false) => true,
            (false, true) => false,
            (true, true) | (false, false) => is_higher,
        };
        let is_preferred = is_preferred
            && progress.is_caught_up(self.settings.election_timeout + self.disk_allowance(), now)
            && self.has_committed_in_term();
        // When all disks stall at once, the successor may just not have reported it yet.
        let is_outpaced = progress.match_index > durable_index
            && self.timing.commit_rounds.completed >= COMMIT_ROUNDS_MIN;
        let is_no_better =
            !is_outpaced && self.handicap == HealthFlags::default() && !self.are_reads_stalled;
        if (self.is_fit || is_no_better) && !is_preferred {
            return;
        }
        if self.transfer(Some(to), now, out).is_ok()
            && let Role::Leader(role) = &mut self.role
        {
            role.no_transfer_before = now + pause;
        }
    }

    /// Thesis §4.2.2: a leader that is no longer a voter steps down once that change is committed. Returns whether it
    /// did.
    pub(super) fn step_down_if_not_voter(&mut self, now: Micros, out: &mut Vec<Output>) -> bool {
        let is_out = !self.membership().is_voter(self.settings.node)
            && self.is_membership_committed()
            && self.has_committed_in_term();
        if !is_out {
            return false;
        }
        if let Some(successor) = self.successor(now) {
            self.send_now(successor, Body::TimeoutNow, out);
        }
        probes::LEADER_REMOVED.hit();
        // Announce the commit, also to followers that are removed along with this leader.
        let mut at = 0;
        while let Some(follower) = self.follower_at(at) {
            self.send_heartbeat(follower, now, out);
            at += 1;
        }
        self.become_follower(self.term, None, now, out);
        true
    }

    /// A leader whose reads hang cannot transfer leadership to a follower that needs entries from its disk. So it steps
    /// down, and leaves the election to the others. Returns whether it did.
    pub(super) fn step_down_if_unable_to_read(
        &mut self,
        now: Micros,
        out: &mut Vec<Output>,
    ) -> bool {
        let Role::Leader(role) = &self.role else { return false };
        let needs_disk = |it: &Progress| it.is_fetching || matches!(it.flow, Flow::Snapshot(_));
        let is_stuck = self.are_reads_stalled
            && self.successor(now).and_then(|to| role.progress(to)).is_some_and(needs_disk)
            && self.can_others_elect(now);
        if is_stuck {
            self.timing.resigned_at = Some(now);
            self.become_follower(self.term, None, now, out);
        }
        is_stuck
    }

    /// Whether a quorum of the other voters is reachable.
    fn can_others_elect(&self, now: Micros) -> bool {
        self.quorum_of(false, false, |it| it.is_near(self.settings.election_timeout, now))
    }

    /// The leader hands over to this member.
    pub(super) fn on_timeout_now(&mut self, from: NodeId, now: Micros, out: &mut Vec<Output>) {
        if self.leader() == Some(from) && self.may_campaign() && !self.is_disk_stalled(now) {
            self.become_candidate(true, now, out);
        }
    }
}
