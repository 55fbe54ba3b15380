//! The state of a group at one moment, with its past elections and commits.
//!
//! Owns the layout and identity of states. A state is identified by its fingerprint, the minimum over all renamings of
//! its members (symmetry reduction), which also ignores the order of messages. Next: `model` for the transitions,
//! `properties` for what must hold in each state.

use super::catalog::Catalog;
use super::form::{IdPermutations, MEMBERS_MAX, mix};
use super::member::{LogTerms, MemberSummary, Voters};
use std::hash::{Hash, Hasher};

/// The highest term bound that a check supports.
pub(super) const TERMS_MAX: usize = 7;
/// The highest bound on messages in flight that a check supports.
pub(super) const IN_FLIGHT_MAX: usize = 6;

/// The sorted ids of the messages in flight; any of them may be delivered next.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Network {
    len: u8,
    messages: [u32; IN_FLIGHT_MAX],
}

impl Network {
    pub(super) fn as_slice(&self) -> &[u32] {
        &self.messages[..usize::from(self.len)]
    }

    pub(super) fn add(&mut self, message: u32) {
        let at = self.as_slice().partition_point(|other| *other < message);
        self.messages.copy_within(at..usize::from(self.len), at + 1);
        self.messages[at] = message;
        self.len += 1;
    }

    pub(super) fn remove(&mut self, message: u32) {
        let at = self.as_slice().iter().position(|other| *other == message);
        let at = at.expect("only what is in flight arrives");
        self.messages.copy_within(at + 1..usize::from(self.len), at);
        self.len -= 1;
    }
}

/// The record of past elections and commits, against which the safety of later states is checked.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct History {
    /// A bitmask of the terms that had a leader.
    pub(super) terms_led: u8,
    /// The terms of all entries that any member ever considered committed.
    pub(super) committed: LogTerms,
    /// For each entry of `committed`, the term in which a member first considered it committed.
    pub(super) committed_in: LogTerms,
    /// The voter configuration under which the newest committed entry was committed.
    pub(super) committed_by: Voters,
}

/// A property violated by the last step. Properties visible in the state itself are checked separately.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ViolatedProperty {
    /// Two leaders in one term.
    ElectionSafety,
    /// Two entries committed at one index.
    StateMachineSafety,
    /// The engine panicked.
    Invariant,
}

impl History {
    /// Records one step of a member, and returns the property that it violates, if any.
    pub(super) fn observe(
        &mut self,
        before: &MemberSummary,
        after: &MemberSummary,
    ) -> Result<(), ViolatedProperty> {
        if after.is_leader && !(before.is_leader && before.term == after.term) {
            if self.terms_led >> after.term & 1 == 1 {
                return Err(ViolatedProperty::ElectionSafety);
            }
            self.terms_led |= 1 << after.term;
        }
        let committed = &after.log.as_slice()[..usize::from(after.commit)];
        for (at, term) in committed.iter().enumerate() {
            match self.committed.as_slice().get(at) {
                Some(agreed) if agreed == term => {}
                Some(_) => return Err(ViolatedProperty::StateMachineSafety),
                None => {
                    self.committed.push(*term);
                    self.committed_in.push(after.term);
                    self.committed_by = after.voters;
                }
            }
        }
        Ok(())
    }

    /// Forgets the leaders of terms below every member's durable term: those terms cannot be led again.
    pub(super) fn forget_leaders_before(&mut self, term: u8) {
        self.terms_led &= u8::MAX << term;
    }
}

/// One state of the model: the members, the network, past elections and commits, and the remaining budgets.
#[derive(Clone, Debug)]
pub(super) struct State {
    /// The interned id of each member's state. Slots beyond the group's size are unused.
    pub(super) members: [u32; MEMBERS_MAX],
    pub(super) network: Network,
    pub(super) history: History,
    pub(super) crashes_left: u8,
    pub(super) corruptions_left: u8,
    pub(super) duplicates_left: u8,
    pub(super) proposals_left: u8,
    pub(super) changes_left: u8,
    pub(super) broken: Option<ViolatedProperty>,
    pub(super) fingerprint: u64,
}

impl State {
    /// Recomputes the fingerprint; call it after every change to the state.
    pub(super) fn update_fingerprint(&mut self, catalog: &Catalog, members_count: usize) {
        let numbers = self.members;
        let members = numbers.iter().take(members_count).map(|number| catalog.member(*number));
        let oldest = members.clone().map(|entry| entry.summary.disk_term).min();
        self.history.forget_leaders_before(oldest.unwrap_or(0));
        // Once the crash budget is used up, the hard state on disk is never read again, so the fingerprint omits it.
        let is_disk_read = self.crashes_left > 0 || self.corruptions_left > 0;
        let mut digests = [None; MEMBERS_MAX];
        for (slot, entry) in digests.iter_mut().zip(members) {
            *slot = Some(if is_disk_read { &entry.digests } else { &entry.digests_without_disk });
        }
        let mut messages = [None; IN_FLIGHT_MAX];
        for (slot, number) in messages.iter_mut().zip(self.network.as_slice()) {
            *slot = Some(&catalog.message(*number).digests);
        }
        let plain = self.digest_without_node_ids();
        let under = |renaming: usize| {
            // Combine the digests by addition, so that the order of members and messages does not matter.
            let of_members =
                digests.iter().flatten().map(|d| mix(d.under_permutation(renaming), 1));
            let of_messages =
                messages.iter().flatten().map(|d| mix(d.under_permutation(renaming), 2));
            let of_voters = self.digest_of_voters(&catalog.renamings, renaming);
            mix(of_members.chain(of_messages).fold(of_voters, u64::wrapping_add), plain)
        };
        let renamings = 0..catalog.renamings.len();
        self.fingerprint = renamings.map(under).min().expect("the identity is one");
    }

    fn digest_of_voters(&self, renamings: &IdPermutations, renaming: usize) -> u64 {
        let renamed = |set: u8| -> u8 {
            let nodes = (1..=MEMBERS_MAX as u8).filter(|node| set >> node & 1 == 1);
            nodes.map(|node| 1 << renamings.permuted_id(renaming, node)).sum()
        };
        let Voters { incoming, outgoing } = self.history.committed_by;
        mix(u64::from(renamed(incoming)) << 8 | u64::from(renamed(outgoing)), 7)
    }

    /// The digest of the fields that are independent of node ids.
    fn digest_without_node_ids(&self) -> u64 {
        let budgets = [
            self.crashes_left,
            self.corruptions_left,
            self.duplicates_left,
            self.proposals_left,
            self.changes_left,
        ];
        let broken = self.broken.map_or(0, |broken| broken as u8 + 1);
        let (committed, committed_in) =
            (self.history.committed.as_slice(), self.history.committed_in.as_slice());
        let terms = committed.iter().zip(committed_in).flat_map(|(a, b)| [*a, *b]);
        let start =
            mix(u64::from(broken) << 8 | u64::from(self.history.terms_led), committed.len() as u64);
        budgets.into_iter().chain(terms).fold(start, |digest, n| mix(digest, u64::from(n)))
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.fingerprint);
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}
