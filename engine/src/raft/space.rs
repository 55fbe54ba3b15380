//! Which members are short of disk space, and whether a quorum needs them.
//!
//! Owns no rule of Raft: a short member votes and acknowledges as any other. Next: `engine::space` for
//! what follows.

use super::Raft;
use super::role::Role;
use crate::ids::NodeId;
use crate::time::Micros;
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// Every quorum includes a voter that is short of disk space.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub struct Shortage {
    /// The voters that are short of space.
    pub short: Vec<NodeId>,
    /// How many voters there are.
    pub voters: u32,
}

impl core::fmt::Display for Shortage {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let Self { short, voters } = self;
        write!(f, "{} of {voters} voters are low on disk space (node", short.len())?;
        for (at, node) in short.iter().enumerate() {
            write!(f, "{} {node}", if at == 0 { "" } else { "," })?;
        }
        f.write_str(
            "), so sends are rejected; consume, delete or purge messages, or add disk space, then retry",
        )
    }
}

impl Raft {
    /// Sets whether this member's disk is short of space. Call on every change.
    pub fn set_short(&mut self, is_short: bool) {
        self.is_short = is_short;
    }

    /// Whether this voter is short of space; `None` if it has not responded recently.
    fn is_voter_short(&self, voter: NodeId, now: Micros) -> Option<bool> {
        if voter == self.settings.node {
            return Some(self.is_short);
        }
        let Role::Leader(role) = &self.role else { return None };
        let progress = role.progress(voter)?;
        self.is_near(voter, now).then_some(progress.standing.is_short)
    }

    /// On a leader: the nodes that it replicates to.
    pub fn followed(&self) -> impl Iterator<Item = NodeId> {
        let followers = match &self.role {
            Role::Leader(role) => &role.followers[..],
            _ => &[],
        };
        followers.iter().map(|(node, _)| *node)
    }

    /// On a leader: whether `node` has responded within the last election timeout.
    #[must_use]
    pub fn is_near(&self, node: NodeId, now: Micros) -> bool {
        let Role::Leader(role) = &self.role else { return false };
        let timeout = self.settings.election_timeout;
        role.progress(node).is_some_and(|progress| progress.is_near(timeout, now))
    }

    /// On a leader: whether any member's latest report, however old, is that it is short of space.
    #[must_use]
    pub fn has_heard_of_shortage(&self) -> bool {
        let Role::Leader(role) = &self.role else { return self.is_short };
        self.is_short || role.followers.iter().any(|(_, progress)| progress.standing.is_short)
    }

    /// On a leader: whether every quorum of reachable voters includes one that is short of space. `None` if no quorum
    /// is reachable.
    #[must_use]
    pub fn is_quorum_short(&self, now: Micros) -> Option<bool> {
        // Take the quorum value in the order unreachable < short < has space.
        let rank = |voter| match self.is_voter_short(voter, now) {
            None => 0,
            Some(true) => 1,
            Some(false) => 2,
        };
        match self.membership().quorum_value(rank) {
            0 => None,
            rank => Some(rank == 1),
        }
    }

    /// On a leader: the voters that are short of space now.
    #[must_use]
    pub fn shortage(&self, now: Micros) -> Shortage {
        let voters = || self.membership().voters();
        let short = voters().filter(|voter| self.is_voter_short(*voter, now) == Some(true));
        let count = u32::try_from(voters().count()).expect("voters are few");
        Shortage { short: short.collect(), voters: count }
    }
}
