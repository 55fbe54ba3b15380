//! Membership changes and transfers of leadership, from the request to the answer.
//!
//! Owns the tokens of pending requests. `raft` decides which changes are allowed.

use super::{Effect, Effects, Engine, Event, ServeResult, respond_all};
use crate::api::{AskError, Rejection, Response, Token, TransferError};
use crate::ids::{LogIndex, NodeId};
use crate::raft::{ChangeError, ChangeRequest, Leave, Membership, Planned, Raft};
use crate::record::EntryKind;
use crate::state_machine::StateMachine;
use crate::time::{Micros, Now};
use crate::wire::client::PEER_ADDRESS_BYTES_MAX;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// Pending membership changes and leadership transfers, and which membership events were already emitted.
#[derive(Debug, Default)]
pub(super) struct MembershipRequests {
    /// The request for the membership change in progress; there is one at a time.
    waiting: Option<Token>,
    /// Address change requests, each with the entry that it waits for.
    moves: Vec<(LogIndex, Token)>,
    /// Members' actual addresses, where the driver found that they differ from those in the membership.
    places: Vec<(NodeId, String)>,
    /// Leadership transfer requests.
    transfers: Vec<Token>,
    /// The deadline for `transfers`, set when this member steps down.
    transfers_until: Option<Micros>,
    told_version: u64,
    /// Whether the newest membership includes this node.
    is_member: bool,
    has_told_removed: bool,
}

impl MembershipRequests {
    pub(super) fn new(raft: &Raft) -> Self {
        let is_member = raft.membership().contains(raft.node());
        Self { told_version: raft.membership_version(), is_member, ..Self::default() }
    }

    pub(super) fn pending_request_count(&self) -> usize {
        usize::from(self.waiting.is_some()) + self.moves.len() + self.transfers.len()
    }

    /// Whether there is nothing to report: no request is pending, the newest membership was already reported, and this
    /// node is still a member.
    #[inline]
    pub(super) fn has_nothing_to_report(&self, raft: &Raft) -> bool {
        let is_idle =
            self.waiting.is_none() && self.moves.is_empty() && self.transfers_until.is_none();
        let is_reported = self.told_version == raft.membership_version();
        is_idle && is_reported && self.is_member && !raft.was_told_of_removal()
    }

    pub(super) fn next_deadline(&self) -> Option<Micros> {
        self.transfers_until
    }
}

impl<S: StateMachine> Engine<S> {
    pub(super) fn handle_membership_change(
        &mut self,
        now: Now,
        token: Token,
        request: &ChangeRequest,
        effects: &mut Effects<S>,
    ) -> ServeResult<S> {
        let refused = |error| Response::Rejected(Rejection::Change(error));
        match self.raft.plan_change(request, now.monotonic).map_err(refused)? {
            Planned::Done(index) => Err(self.membership_changed_response(index)),
            Planned::Append(membership) => {
                // Raft accepts only a cancellation while a change is in progress. So if an earlier request is still
                // waiting, tell it that it was cancelled.
                let cancelled = self.changes.waiting.replace(token);
                respond_all(cancelled, &refused(ChangeError::Cancelled), effects);
                self.append_membership(now, &membership);
                Ok(())
            }
        }
    }

    pub(super) fn append_membership(&mut self, now: Now, membership: &Membership) -> LogIndex {
        self.append_entry_with_payload(now, EntryKind::Membership, |payload| {
            payload.extend(membership.encode())
        })
    }

    /// Appends the membership that Raft wants next: the end of a joint phase, or the promotion of a learner that has
    /// caught up.
    pub(super) fn append_wanted_membership(&mut self, now: Now) {
        if let Some(membership) = self.raft.wants_membership(now.monotonic) {
            self.append_membership(now, &membership);
        }
    }

    /// Handles an operator's request to change a member's address.
    pub(super) fn change_member_address(
        &mut self,
        now: Now,
        token: Token,
        node: NodeId,
        address: &str,
    ) -> Result<(), AskError> {
        if address.is_empty() || address.len() > PEER_ADDRESS_BYTES_MAX {
            let (bytes, max) = (address.len(), PEER_ADDRESS_BYTES_MAX);
            let reason = format!("invalid address length: {bytes} bytes; it must be 1 to {max}");
            return Err(Rejection::Malformed { reason }.into());
        }
        let planned = self.raft.plan_move(&[(node, address.into())]).map_err(Rejection::Change)?;
        let index = match planned {
            Planned::Done(index) => index,
            Planned::Append(membership) => self.append_membership(now, &membership),
        };
        self.changes.moves.push((index, token));
        Ok(())
    }

    /// See [`Replica::set_node_addresses`](crate::replica::Replica::set_node_addresses).
    pub(crate) fn set_node_addresses(&mut self, places: Vec<(NodeId, String)>) {
        self.changes.places = places;
    }

    /// Appends the address corrections from the driver, unless a change is in progress.
    #[inline]
    pub(super) fn append_address_corrections(&mut self, now: Now) {
        if !self.changes.places.is_empty() {
            self.correct_addresses(now);
        }
    }

    #[cold]
    fn correct_addresses(&mut self, now: Now) {
        let mut places = core::mem::take(&mut self.changes.places);
        if self.raft.membership_index() > self.raft.commit_index()
            || self.raft.transferring_to().is_some()
        {
            return;
        }
        loop {
            match self.raft.plan_move(&places) {
                Ok(Planned::Append(membership)) => {
                    self.append_membership(now, &membership);
                    return;
                }
                // Skip this correction: the address is recorded for a member that is down. If that member has moved
                // too, it will report its new address later.
                Err(ChangeError::AddressTaken { address, .. }) => {
                    places.retain(|(_, place)| *place != address);
                }
                Ok(Planned::Done(_)) | Err(_) => return,
            }
        }
    }

    pub(super) fn membership_changed_response(&self, index: LogIndex) -> Response<S::Reply> {
        Response::Changed { index, membership: Box::new(self.raft.membership().clone()) }
    }

    fn answer_address_changes(&mut self, effects: &mut Effects<S>) {
        let commit_index = self.raft.commit_index();
        let done = self.changes.moves.partition_point(|(index, _)| *index <= commit_index);
        let membership = self.raft.membership();
        effects.extend(self.changes.moves.drain(..done).map(|(index, token)| {
            let response = Response::Changed { index, membership: Box::new(membership.clone()) };
            Effect::Respond { token, response }
        }));
    }

    /// Answers the pending membership change once its final entry is committed under the new membership.
    pub(super) fn answer_membership_change(&mut self, effects: &mut Effects<S>) {
        self.answer_address_changes(effects);
        if self.changes.waiting.is_none() {
            return;
        }
        let index = self.raft.membership_index();
        let membership = self.raft.membership();
        let is_over = !membership.is_joint() || membership.leave() == Leave::Explicit;
        if is_over && index <= self.raft.commit_index() {
            respond_all(
                self.changes.waiting.take(),
                &self.membership_changed_response(index),
                effects,
            );
        }
    }

    pub(super) fn handle_leadership_transfer(
        &mut self,
        now: Now,
        token: Token,
        to: Option<NodeId>,
        effects: &mut Effects<S>,
    ) -> ServeResult<S> {
        let refused = |error| Response::Rejected(Rejection::Transfer(error));
        let begun = self.raft.transfer(to, now.monotonic, &mut self.outputs);
        match begun.map_err(refused)? {
            None => Err(Response::Transferred { leader: self.raft.node() }),
            Some(_) => {
                // If this transfer replaces an earlier one, reject the earlier requests first, so that this request is
                // not rejected with them.
                if !self.outputs.is_empty() {
                    self.process_raft_outputs(now, effects);
                }
                self.changes.transfers.push(token);
                Ok(())
            }
        }
    }

    /// Rejects the pending requests of a failed leadership transfer. This member remains leader.
    #[cold]
    pub(super) fn end_transfer(&mut self, error: TransferError, effects: &mut Effects<S>) {
        let response = Response::Rejected(Rejection::Transfer(error));
        respond_all(self.changes.transfers.drain(..), &response, effects);
    }

    /// On loss of leadership: tells the clients of pending membership changes that the outcome is unknown.
    pub(super) fn abandon_membership_requests(
        &mut self,
        now: Now,
        leader: Option<NodeId>,
        effects: &mut Effects<S>,
    ) {
        let moves = self.changes.moves.drain(..).map(|(_, token)| token);
        let tokens = self.changes.waiting.take().into_iter().chain(moves);
        respond_all(tokens, &Response::Unknown { leader }, effects);
        if !self.changes.transfers.is_empty() {
            let timeout = self.twice_election_timeout() + self.raft.disk_allowance();
            self.changes.transfers_until = Some(now.monotonic + timeout);
        }
    }

    /// Answers transfer requests once a new leader is known, or at their deadline.
    pub(super) fn answer_transfers(&mut self, now: Now, effects: &mut Effects<S>) {
        let Some(until) = self.changes.transfers_until else { return };
        let leader = self.raft.leader();
        if leader.is_none() && now.monotonic < until {
            return;
        }
        self.changes.transfers_until = None;
        let transferred = leader.map(|leader| Response::Transferred { leader });
        let response = transferred.unwrap_or(Response::Unknown { leader });
        respond_all(self.changes.transfers.drain(..), &response, effects);
    }

    /// Emits an event when the membership changes, and when this member is removed.
    pub(super) fn report_membership(&mut self, effects: &mut Effects<S>) {
        let version = self.raft.membership_version();
        if version != self.changes.told_version {
            self.changes.told_version = version;
            self.changes.is_member = self.raft.membership().contains(self.raft.node());
            let (index, membership) =
                (self.raft.membership_index(), Box::new(self.raft.membership().clone()));
            effects.push(Effect::Event(Event::Membership { index, membership }));
        }
        let may_be_removed = !self.changes.is_member || self.raft.was_told_of_removal();
        if may_be_removed
            && !self.changes.has_told_removed
            && !self.raft.is_leader()
            && let Some(index) = self.raft.removed_index()
        {
            self.changes.has_told_removed = true;
            effects.push(Effect::Event(Event::Removed { index }));
        }
    }
}
