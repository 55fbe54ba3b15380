//! What a member believes and no accessor shows, for the simulator to compare with the truth. No installed program has it.

use super::role::Role;
use super::{HealthFlags, Raft};
use crate::ids::{LogIndex, NodeId};
use crate::time::Micros;

/// A member's beliefs about itself.
#[derive(Clone, Copy, Default, Debug)]
pub struct Beliefs {
    /// Its log equals that of this term's leader up to here.
    pub validated_index: LogIndex,
    /// No other leader can have been elected.
    pub has_read_lease: bool,
    /// What keeps it from leading, besides its disk.
    pub health: HealthFlags,
    /// Its reads hang.
    pub are_reads_stalled: bool,
    /// When it last gave up leadership for that reason.
    pub resigned_at: Option<Micros>,
    /// It has its state, and every entry that it may have acknowledged.
    pub is_intact: bool,
    /// It would campaign if it heard no leader.
    pub may_campaign: bool,
}

/// A leader's beliefs about a follower.
#[derive(Clone, Copy, Debug)]
pub struct FollowerBeliefs {
    /// The follower.
    pub node: NodeId,
    /// It has acknowledged the log up to here.
    pub match_index: LogIndex,
    /// It has answered this ReadIndex round.
    pub confirmed_round: u64,
}

#[doc(hidden)]
impl Raft {
    #[must_use]
    pub fn beliefs(&self, now: Micros) -> Beliefs {
        Beliefs {
            validated_index: self.validated_index,
            has_read_lease: self.has_lease(now),
            health: self.handicap,
            are_reads_stalled: self.are_reads_stalled,
            resigned_at: self.timing.resigned_at,
            is_intact: self.is_whole() && !self.has_uncertain_tail() && self.receiving.has_state(),
            may_campaign: self.may_campaign(),
        }
    }

    pub fn follower_beliefs(&self) -> impl Iterator<Item = FollowerBeliefs> {
        let followers = match &self.role {
            Role::Leader(role) => &role.followers[..],
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => &[],
        };
        followers.iter().map(|(node, it)| FollowerBeliefs {
            node: *node,
            match_index: it.match_index,
            confirmed_round: it.confirmed_round,
        })
    }
}
