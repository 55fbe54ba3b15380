//! Membership: voters, learners, their addresses, and which changes are legal (joint consensus, §6 and thesis §4.3;
//! learners, thesis §4.2.1).
//!
//! Owns the value in a membership entry and the operations on it. Never decides when a change may be made: the leader
//! does, in `reconfigure`. An entry carries the whole membership, so only the newest one in a log matters.
//! Next: `quorum` for majorities.

use crate::encoding::{self, WireError};
use crate::ids::NodeId;
use crate::limits::{MEMBERS_MAX, VOTERS_MAX, bounds};
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// A joining node's proof that it is the node that was added: a random value that it generates and keeps in its data
/// directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Encode, Decode)]
pub struct Claim(pub [u8; 16]);

impl Claim {
    /// The claim of founding members, which need no proof.
    pub const FOUNDER: Self = Self([0; 16]);
}

/// A node that gets the log.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub struct Member {
    /// The member's id.
    pub node: NodeId,
    /// Where peers and clients reach the member; opaque to the engine, and unique.
    pub address: String,
    /// The claim of the node that joined as this member; `None` until one has.
    pub claim: Option<Claim>,
    /// A learner that the leader makes a voter as soon as it has caught up.
    pub is_joining: bool,
}

/// Who ends the joint phase of a change.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug, Encode, Decode)]
pub enum Leave {
    /// The leader, as soon as the joint membership is committed.
    #[default]
    Automatic,
    /// The operator, with [`ChangeRequest::Leave`] or [`ChangeRequest::Cancel`].
    Explicit,
}

/// The members of a group. While it is joint, everything needs a majority of both voter sets.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug, Encode, Decode)]
pub struct Membership {
    members: Vec<Member>,
    voters: Vec<NodeId>,
    /// Empty unless the membership is joint.
    outgoing: Vec<NodeId>,
    /// Members that are removed when the joint phase ends with the new voters.
    departing: Vec<NodeId>,
    leave: Leave,
    /// The greatest node id ever assigned. Ids are never reused.
    node_last: NodeId,
}

/// One step of a change.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub enum Step {
    /// Adds a learner with the next node id.
    Add {
        /// The new member's address.
        address: String,
        /// The joining node's claim, if already known.
        claim: Option<Claim>,
        /// Whether it becomes a voter as soon as it has caught up.
        is_joining: bool,
    },
    /// Makes a learner a voter; it must have caught up.
    Promote(NodeId),
    /// Makes a voter a learner.
    Demote(NodeId),
    /// Removes a node. Its id is never reused.
    Remove(NodeId),
}

/// A change of the membership: all of its steps at once, or none.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug, Encode, Decode)]
pub struct Change {
    /// The steps, applied in order.
    pub steps: Vec<Step>,
    /// Who ends the joint phase, if there is one.
    pub leave: Leave,
}

/// An operator's request to change the membership.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub enum ChangeRequest {
    /// Start a change.
    Change(Change),
    /// End the joint phase with the new voters.
    Leave,
    /// End the joint phase with the old voters.
    Cancel,
}

/// Why a membership cannot be changed as asked, or not now.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode, thiserror::Error)]
pub enum ChangeError {
    /// Another change is under way.
    #[error(
        "a membership change at entry {at} is in progress; wait until it is done, or cancel it"
    )]
    Pending {
        /// The index of the pending membership entry.
        at: u64,
    },
    /// The leader has not committed an entry of its term yet.
    #[error("the leader has not committed an entry of its term yet; retry in a moment")]
    LeaderTooNew,
    /// The membership is joint.
    #[error(
        "the cluster is in a joint configuration; complete it with `posthaste members leave`, or cancel it first"
    )]
    Joint,
    /// The membership is not joint.
    #[error("no membership change is in progress, so there is nothing to complete or cancel")]
    NotJoint,
    /// Another request ended the change.
    #[error("the change was cancelled by another request; the voters are as they were before")]
    Cancelled,
    /// No such node.
    #[error("node {node} is not a member; see the list of members")]
    Unknown {
        /// The id given in the request.
        node: NodeId,
    },
    /// The node was removed.
    #[error("node {node} was removed, and ids are never reused; join as a new node")]
    Removed {
        /// The removed node.
        node: NodeId,
    },
    /// The address belongs to another member.
    #[error(
        "{address} is the address of node {node}; remove that node first, or use another address"
    )]
    AddressTaken {
        /// The requested address.
        address: String,
        /// The member that has the address.
        node: NodeId,
    },
    /// The learner lags.
    #[error(
        "node {node} has not caught up: it has replicated up to entry {matched} of {last}, or is repairing earlier \
         entries; retry later"
    )]
    NotCaughtUp {
        /// The lagging learner.
        node: NodeId,
        /// The last index replicated to the learner.
        matched: u64,
        /// The last index in the leader's log.
        last: u64,
    },
    /// No voter would be left.
    #[error("the change leaves no voter; keep at least one")]
    NoVoters,
    /// The change would exceed the limit on voters or members.
    #[error(
        "too many members: {voters} voters and {members} members, and the limits are {VOTERS_MAX} and {MEMBERS_MAX}"
    )]
    TooMany {
        /// The number of voters after the change.
        voters: u64,
        /// The number of members after the change.
        members: u64,
    },
}

impl Membership {
    /// Voters without addresses: for tests, and for transports that route by node id.
    ///
    /// # Panics
    /// If there are more than [`VOTERS_MAX`].
    #[must_use]
    pub fn new(voters: Vec<NodeId>) -> Self {
        Self::founding(voters.into_iter().map(|node| (node, String::new())).collect())
    }

    /// The initial voters of a cluster; empty on a node that joins later.
    ///
    /// # Panics
    /// If there are more than [`VOTERS_MAX`].
    #[must_use]
    pub fn founding(mut founders: Vec<(NodeId, String)>) -> Self {
        founders.sort_unstable();
        founders.dedup_by_key(|(node, _)| *node);
        assert!(founders.len() <= VOTERS_MAX, "too many voters");
        let voters: Vec<NodeId> = founders.iter().map(|(node, _)| *node).collect();
        let claim = Some(Claim::FOUNDER);
        let member = |(node, address)| Member { node, address, claim, is_joining: false };
        Self {
            node_last: voters.last().copied().unwrap_or_default(),
            members: founders.into_iter().map(member).collect(),
            voters,
            ..Self::default()
        }
    }

    /// A joint membership without addresses, whose departing members are the old voters that are not
    /// among the new.
    #[must_use]
    pub fn joint(voters: Vec<NodeId>, outgoing: Vec<NodeId>) -> Self {
        let (new, outgoing) = (Self::new(voters), Self::new(outgoing).voters);
        let departing: Vec<_> = outgoing.iter().copied().filter(|it| !new.is_voter(*it)).collect();
        let mut all = new.with_learners(departing.clone());
        all.members.iter_mut().for_each(|member| member.claim = Some(Claim::FOUNDER));
        Self { outgoing, departing, ..all }
    }

    /// Adds these learners, without addresses.
    #[must_use]
    pub fn with_learners(mut self, learners: Vec<NodeId>) -> Self {
        for node in learners {
            assert!(!self.contains(node));
            let address = String::new();
            self.members.push(Member { node, address, claim: None, is_joining: false });
            self.node_last = self.node_last.max(node);
        }
        self.members.sort_unstable_by_key(|member| member.node);
        self
    }

    /// All voters and learners, sorted by id.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The member with this id, if any.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }

    /// The voters; while the membership is joint, the new ones.
    #[must_use]
    pub fn incoming(&self) -> &[NodeId] {
        &self.voters
    }

    /// The old voters while the membership is joint, or none.
    #[must_use]
    pub fn outgoing(&self) -> &[NodeId] {
        &self.outgoing
    }

    /// Every voter of either set, once.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        let only_outgoing = self.outgoing.iter().filter(|node| !self.voters.contains(node));
        self.voters.iter().chain(only_outgoing).copied()
    }

    /// Members that do not vote.
    pub fn learners(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().map(|member| member.node).filter(|node| !self.is_voter(*node))
    }

    /// Whether `node` gets the log.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.members.iter().any(|member| member.node == node)
    }

    /// Whether `node` votes, in either set.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// Whether both the old and the new voter set are in effect.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Who ends the joint phase.
    #[must_use]
    pub fn leave(&self) -> Leave {
        self.leave
    }

    /// Whether `node` is or ever was a member: ids are assigned in ascending order.
    #[must_use]
    pub fn was_given_out(&self, node: NodeId) -> bool {
        node <= self.node_last
    }

    /// The greatest node id ever assigned.
    #[must_use]
    pub fn node_last(&self) -> NodeId {
        self.node_last
    }

    /// The membership after `change`: joint if the voters change.
    ///
    /// # Errors
    /// The change is not valid for this membership.
    pub fn changed(&self, change: &Change) -> Result<Self, ChangeError> {
        if self.is_joint() {
            return Err(ChangeError::Joint);
        }
        let mut next = self.clone();
        for step in &change.steps {
            next.take_step(step)?;
        }
        if next.voters.is_empty() {
            return Err(ChangeError::NoVoters);
        }
        if next.voters != self.voters {
            next.leave = change.leave;
            next.outgoing.clone_from(&self.voters);
            next.keep_departing(self);
        }
        let (voters, members) = (next.voters.len(), next.members.len());
        if bounds::VOTERS_MAX.is_exceeded_by(voters) || bounds::MEMBERS_MAX.is_exceeded_by(members)
        {
            return Err(ChangeError::TooMany { voters: voters as u64, members: members as u64 });
        }
        Ok(next)
    }

    /// Removed voters keep voting and receiving the log until the joint phase ends.
    fn keep_departing(&mut self, before: &Self) {
        for node in &self.outgoing {
            if !self.members.iter().any(|member| member.node == *node) {
                self.departing.push(*node);
                self.members.extend(before.member(*node).cloned());
            }
        }
        self.members.sort_unstable_by_key(|member| member.node);
    }

    fn take_step(&mut self, step: &Step) -> Result<(), ChangeError> {
        match step {
            Step::Add { address, claim, is_joining } => self.add(address, *claim, *is_joining),
            Step::Promote(node) => {
                let member = self.expect_member_mut(*node)?;
                member.is_joining = false;
                if let Err(at) = self.voters.binary_search(node) {
                    self.voters.insert(at, *node);
                }
                Ok(())
            }
            Step::Demote(node) => {
                self.expect_member_mut(*node)?.is_joining = false;
                self.voters.retain(|voter| voter != node);
                Ok(())
            }
            Step::Remove(node) => {
                // Removing a node that is gone succeeds: a retried command must not fail.
                if !self.contains(*node) && !self.was_given_out(*node) {
                    return Err(ChangeError::Unknown { node: *node });
                }
                self.members.retain(|member| member.node != *node);
                self.voters.retain(|voter| voter != node);
                Ok(())
            }
        }
    }

    /// Adds a learner. Idempotent for the same address and claim; an unclaimed member takes the first claim presented
    /// for its address.
    fn add(
        &mut self,
        address: &str,
        claim: Option<Claim>,
        is_joining: bool,
    ) -> Result<(), ChangeError> {
        // Empty addresses never collide.
        let holder = self.members.iter_mut().find(|m| !address.is_empty() && m.address == address);
        if let Some(holder) = holder {
            if holder.claim.is_none() || holder.claim == claim {
                holder.claim = claim;
                return Ok(());
            }
            let (address, node) = (address.into(), holder.node);
            return Err(ChangeError::AddressTaken { address, node });
        }
        self.node_last = self.node_last.next();
        let node = self.node_last;
        self.members.push(Member { node, address: address.into(), claim, is_joining });
        Ok(())
    }

    fn expect_member_mut(&mut self, node: NodeId) -> Result<&mut Member, ChangeError> {
        let was_given_out = self.was_given_out(node);
        self.members.iter_mut().find(|member| member.node == node).ok_or(if was_given_out {
            ChangeError::Removed { node }
        } else {
            ChangeError::Unknown { node }
        })
    }

    /// The membership with new addresses for these members. All change at once, because machines may have swapped
    /// addresses. The voters stay the same, so this is allowed in a joint phase too.
    ///
    /// # Errors
    /// A node is not a member, or a new address belongs to another member.
    pub fn moved(&self, places: &[(NodeId, String)]) -> Result<Self, ChangeError> {
        let mut next = self.clone();
        for (node, address) in places {
            next.expect_member_mut(*node)?.address.clone_from(address);
        }
        for (node, address) in places {
            let is_holder = |member: &&Member| member.node != *node && member.address == *address;
            if let Some(holder) = next.members.iter().find(is_holder) {
                let (address, node) = (address.clone(), holder.node);
                return Err(ChangeError::AddressTaken { address, node });
            }
        }
        Ok(next)
    }

    /// Whether the same nodes vote, in the same sets.
    pub(super) fn has_voters_of(&self, other: &Self) -> bool {
        self.voters == other.voters && self.outgoing == other.outgoing
    }

    /// The end of the joint phase with the new voters.
    ///
    /// # Errors
    /// [`ChangeError::NotJoint`].
    pub fn left(&self) -> Result<Self, ChangeError> {
        let mut next = self.ending()?;
        next.members.retain(|member| !self.departing.contains(&member.node));
        next.outgoing.clear();
        Ok(next)
    }

    /// The old voters alone, as before the change. Safe only while the joint entry is uncommitted and its author still
    /// leads: then no member can have switched to the new voters.
    ///
    /// # Errors
    /// [`ChangeError::NotJoint`].
    pub fn abandoned(&self) -> Result<Self, ChangeError> {
        Ok(Self { outgoing: Vec::new(), ..self.reversed()? })
    }

    /// Reverses a committed joint membership. The two voter sets are swapped, so quorums still overlap with those of
    /// any membership in use, but the joint phase now ends with the old voters.
    ///
    /// # Errors
    /// [`ChangeError::NotJoint`].
    pub fn reversed(&self) -> Result<Self, ChangeError> {
        let next = self.ending()?;
        Ok(Self { voters: next.outgoing, outgoing: next.voters, ..next })
    }

    /// What all ends of a joint phase have in common: nobody is left to depart, and no operator is waited for.
    fn ending(&self) -> Result<Self, ChangeError> {
        let next = Self { departing: Vec::new(), leave: Leave::Automatic, ..self.clone() };
        self.is_joint().then_some(next).ok_or(ChangeError::NotJoint)
    }

    /// The payload of a membership entry.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encoding::encode(self)
    }

    /// The membership that an entry's payload carries.
    ///
    /// # Errors
    /// The bytes do not decode, or the membership is inconsistent.
    pub fn decode(payload: &[u8]) -> Result<Self, WireError> {
        let membership: Self = encoding::decode("a membership", payload)?;
        if membership.is_sound() {
            return Ok(membership);
        }
        let reason = "inconsistent membership".into();
        Err(WireError::Decode { what: "a membership", reason })
    }

    /// Whether the invariants of a membership hold.
    pub(super) fn is_sound(&self) -> bool {
        fn rises(nodes: &[NodeId]) -> bool {
            nodes.is_sorted_by(|a, b| a < b)
        }
        rises(&self.voters)
            && rises(&self.outgoing)
            && self.voters.len().max(self.outgoing.len()) <= VOTERS_MAX
            && self.members.len() <= MEMBERS_MAX
            && self.members.is_sorted_by(|a, b| a.node < b.node)
            && self.members.last().is_none_or(|member| member.node <= self.node_last)
            && self.voters().chain(self.departing.iter().copied()).all(|node| self.contains(node))
            && (self.members.is_empty() || !self.voters.is_empty())
    }
}
