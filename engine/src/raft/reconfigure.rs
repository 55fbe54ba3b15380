//! Membership changes on the leader: one at a time, through a joint phase if the voters change, and each step only
//! after the previous one is committed (§6, thesis §4).
//!
//! Owns when a change may be made; `membership` defines the value. A new membership takes effect as soon as it is in
//! the log. A learner becomes a voter only once it keeps up, so that it never delays a commit.
//! Next: `transfer` for a leader that is no longer a voter.

use super::Raft;
use super::membership::{Change, ChangeError, ChangeRequest, Leave, Membership, Step};
use super::progress::Progress;
use super::role::Role;
use crate::ids::{LogIndex, NodeId};
use crate::time::Micros;
use alloc::string::String;
use alloc::vec::Vec;

/// For how many election timeouts a leader keeps sending to a removed member, so that it learns of its removal.
const DEPARTURE_TIMEOUTS: u64 = 10;

/// The action that a membership change request calls for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Planned {
    /// An entry with this membership is to be appended.
    Append(Membership),
    /// The membership has been as requested since this entry.
    Done(LogIndex),
}

impl Raft {
    /// The newest membership in the log. It is in effect whether committed or not (§6).
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.log.memberships().newest().1
    }

    /// The index of the newest membership entry; 0 for the founding membership.
    #[must_use]
    pub fn membership_index(&self) -> LogIndex {
        self.log.memberships().newest().0
    }

    /// Increases whenever the newest membership changes, also when a change is rolled back.
    #[must_use]
    pub fn membership_version(&self) -> u64 {
        self.log.memberships().version()
    }

    /// The membership in effect at `index`, with the index of its entry.
    #[must_use]
    pub fn membership_at(&self, index: LogIndex) -> &(LogIndex, Membership) {
        self.log.memberships().at(index)
    }

    /// Whether this member was removed. Removal is final: ids are never reused.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.removed_index().is_some()
    }

    /// Whether another member has reported this member's removal.
    #[must_use]
    pub fn was_told_of_removal(&self) -> bool {
        self.removed_at.is_some()
    }

    /// The index of the entry that removed this member.
    #[must_use]
    pub fn removed_index(&self) -> Option<LogIndex> {
        let me = self.settings.node;
        let (index, membership) = self.log.memberships().at(self.commit_index);
        let is_out = !membership.contains(me) && membership.was_given_out(me);
        self.removed_at.or(is_out.then_some(*index))
    }

    /// Whether the newest membership entry is committed.
    pub(super) fn is_membership_committed(&self) -> bool {
        self.membership_index() <= self.commit_index
    }

    /// Plans an operator's request against the newest membership in the log.
    ///
    /// # Errors
    /// The change cannot be made, or not now.
    ///
    /// # Panics
    /// If this member does not lead.
    pub fn plan_change(
        &self,
        request: &ChangeRequest,
        now: Micros,
    ) -> Result<Planned, ChangeError> {
        assert!(self.is_leader());
        // A leader that has committed nothing yet may not know of an earlier leader's change (the erratum to thesis
        // §4.1).
        if !self.has_committed_in_term() {
            return Err(ChangeError::LeaderTooNew);
        }
        let pending = ChangeError::Pending { at: self.membership_index().0 };
        match request {
            ChangeRequest::Change(_) | ChangeRequest::Leave if !self.is_membership_committed() => {
                Err(pending)
            }
            ChangeRequest::Change(change) => self.plan_steps(change, now),
            ChangeRequest::Leave => self.membership().left().map(Planned::Append),
            // The joint entry decides, not the newest one: an address change may have followed it.
            ChangeRequest::Cancel if self.voters_since() <= self.commit_index => {
                self.membership().reversed().map(Planned::Append)
            }
            // While this leader's joint entry is uncommitted, no other member can have switched to the new voters. For
            // an earlier leader's entry that is not certain.
            ChangeRequest::Cancel => match self.log.term_at(self.voters_since()) {
                Some(term) if term == self.term => {
                    self.membership().abandoned().map(Planned::Append)
                }
                Some(_) | None => Err(pending),
            },
        }
    }

    fn voters_since(&self) -> LogIndex {
        self.log.memberships().voters_since()
    }

    /// Plans an address change for these members. The voters, and so all majorities, stay the same. It therefore need
    /// not wait for a pending change or for the term's first commit, either of which may be waiting for the member that
    /// moved.
    ///
    /// # Errors
    /// See [`Membership::moved`].
    ///
    /// # Panics
    /// If this member does not lead.
    pub fn plan_move(&self, places: &[(NodeId, String)]) -> Result<Planned, ChangeError> {
        assert!(self.is_leader());
        self.membership().moved(places).map(|next| self.plan(next))
    }

    fn plan(&self, next: Membership) -> Planned {
        let is_done = next == *self.membership();
        if is_done { Planned::Done(self.membership_index()) } else { Planned::Append(next) }
    }

    fn plan_steps(&self, change: &Change, now: Micros) -> Result<Planned, ChangeError> {
        let next = self.membership().changed(change)?;
        self.check_displaces_no_live_member(&next, now)?;
        for node in next.incoming() {
            if !self.membership().is_voter(*node) {
                self.check_caught_up(*node, now)?;
            }
        }
        Ok(self.plan(next))
    }

    /// A new member may take over the address of one that the same change removes, but not while that one responds.
    fn check_displaces_no_live_member(
        &self,
        next: &Membership,
        now: Micros,
    ) -> Result<(), ChangeError> {
        let current = self.membership();
        let is_live = |node| node == self.settings.node || self.is_near(node, now);
        let is_claimed = |address: &str| {
            let mut added = next.members().iter().filter(|it| !current.contains(it.node));
            !address.is_empty() && added.any(|it| it.address == address)
        };
        match current.members().iter().find(|it| is_live(it.node) && is_claimed(&it.address)) {
            Some(live) => {
                Err(ChangeError::AddressTaken { address: live.address.clone(), node: live.node })
            }
            None => Ok(()),
        }
    }

    fn check_caught_up(&self, node: NodeId, now: Micros) -> Result<(), ChangeError> {
        let Role::Leader(role) = &self.role else { return Ok(()) };
        let progress = role.progress(node);
        let timeout = self.catch_up_timeout(node);
        // A voter with missing records would leave the voters with one copy fewer.
        let is_ready = |p: &Progress| p.is_caught_up(timeout, now) && p.standing.is_complete;
        if progress.is_some_and(is_ready) {
            return Ok(());
        }
        let matched = progress.map_or(0, |progress| progress.match_index.0);
        Err(ChangeError::NotCaughtUp { node, matched, last: self.log.last_index().0 })
    }

    /// The membership that the leader should append unasked: to end an automatic joint phase, or to promote a joining
    /// learner that has caught up.
    #[must_use]
    pub fn wants_membership(&self, now: Micros) -> Option<Membership> {
        let Role::Leader(role) = &self.role else { return None };
        if !self.log.memberships().is_unsettled() {
            return None;
        }
        let may_change = self.has_committed_in_term() && self.is_membership_committed();
        if !may_change || role.transfer.is_some() {
            return None;
        }
        let membership = self.membership();
        if membership.is_joint() {
            let is_automatic = membership.leave() == Leave::Automatic;
            return membership.left().ok().filter(|_| is_automatic);
        }
        let joining = membership.members().iter().filter(|member| member.is_joining);
        let mut ready = joining.filter(|member| self.check_caught_up(member.node, now).is_ok());
        let steps = Vec::from([Step::Promote(ready.next()?.node)]);
        membership.changed(&Change { steps, leave: Leave::Automatic }).ok()
    }

    /// Updates the leader's followers if the newest membership has changed.
    pub(super) fn follow_membership(&mut self, now: Micros) {
        let version = self.membership_version();
        let Role::Leader(role) = &mut self.role else { return };
        if role.membership_version != version {
            role.membership_version = version;
            self.update_followers(now);
            // The new quorum may already store more entries.
            self.advance_commit();
        }
    }

    pub(super) fn update_followers(&mut self, now: Micros) {
        let (me, next_index) = (self.settings.node, self.log.last_index().next());
        let departs_by = now + Micros(self.settings.election_timeout.0 * DEPARTURE_TIMEOUTS);
        let membership = &self.log.memberships().newest().1;
        // A leader lacks an entry that a member has vouched for only if its own disk dropped a synced write.
        let vouched = |node| self.promises.vouched_by(node).filter(|last| self.log.has_had(**last));
        let Role::Leader(role) = &mut self.role else { return };
        for (node, progress) in &mut role.followers {
            if membership.contains(*node) {
                progress.departs_by = None;
            } else {
                progress.departs_by = progress.departs_by.or(Some(departs_by));
            }
        }
        for member in membership.members() {
            if member.node != me && role.progress(member.node).is_none() {
                let match_index = vouched(member.node).map_or(LogIndex::ZERO, |last| last.index);
                let progress = Progress::new(match_index, next_index, now);
                role.followers.push((member.node, progress));
            }
        }
        role.followers.sort_unstable_by_key(|(node, _)| *node);
    }

    /// After a heartbeat: drops removed members that have learned of their removal or have timed out.
    pub(super) fn dismiss_departed(&mut self, now: Micros) {
        let (index, commit_index) = (self.membership_index(), self.commit_index);
        let Role::Leader(role) = &mut self.role else { return };
        role.followers.retain(|(_, progress)| {
            let knows = commit_index >= index && progress.match_index >= index;
            progress.departs_by.is_none_or(|by| now < by && !knows)
        });
    }
}
