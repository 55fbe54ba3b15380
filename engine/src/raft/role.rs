//! The roles of a member: one struct per role, so that no field outlives its role.
//!
//! Next: `election`, `follower` and `leader` for what each does.

use super::persist::IoId;
use super::progress::Progress;
use crate::ids::{LogIndex, NodeId, Token};
use crate::time::Micros;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

#[derive(Clone, Hash, Debug)]
pub(super) enum Role {
    Follower(Follower),
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Leader),
}

impl Role {
    /// The votes that this member has got in the current term, while it may still win.
    pub(super) fn candidacy(&mut self) -> Option<&mut Votes> {
        match self {
            Self::Candidate(role) => Some(&mut role.votes),
            Self::PreCandidate(role) => role.candidacy.as_mut(),
            Self::Follower(_) | Self::Leader(_) => None,
        }
    }
}

#[derive(Clone, Hash, Default, Debug)]
pub(super) struct Follower {
    /// The leader of this term, once it has been heard.
    pub(super) leader: Option<NodeId>,
    /// When the leader was last heard. No candidate gets a vote until an election timeout later.
    pub(super) leader_heard_at: Option<Micros>,
    pub(super) election_at: Micros,
    /// The match index last reported to the leader.
    pub(super) reported_index: LogIndex,
    /// The leader's latest read round.
    pub(super) round_heard: u64,
    /// Reads of this member's clients that need a read index from the leader.
    pub(super) reads: ForwardedReads,
}

/// Linearizable reads on a follower. Reads that arrive during a request share the next request.
#[derive(Clone, Hash, Default, Debug)]
pub(super) struct ForwardedReads {
    /// Not yet part of a request.
    pub(super) waiting: Vec<Token>,
    pub(super) under_way: Option<ReadRequest>,
}

/// A read index request, retried under the same id until it is answered: the answer to any attempt is recent enough.
#[derive(Clone, Hash, Debug)]
pub(super) struct ReadRequest {
    pub(super) id: u64,
    pub(super) tokens: Vec<Token>,
    pub(super) repeat_at: Micros,
}

impl ForwardedReads {
    pub(super) fn take_tokens(&mut self) -> Vec<Token> {
        let mut tokens = core::mem::take(&mut self.waiting);
        tokens.extend(self.under_way.take().into_iter().flat_map(|request| request.tokens));
        tokens
    }
}

/// Answers to an election, our own among them.
#[derive(Clone, Hash, Default, Debug)]
pub(super) struct Votes(Vec<(NodeId, bool)>);

impl Votes {
    /// Notes an answer; the first one of each voter counts.
    pub(super) fn note(&mut self, voter: NodeId, is_granted: bool) {
        if self.of(voter).is_none() {
            self.0.push((voter, is_granted));
        }
    }

    pub(super) fn of(&self, voter: NodeId) -> Option<bool> {
        self.0.iter().find(|(node, _)| *node == voter).map(|(_, is_granted)| *is_granted)
    }
}

#[derive(Clone, Hash, Debug)]
pub(super) struct PreCandidate {
    pub(super) votes: Votes,
    /// The votes of the current term, if this member was its candidate. Late ones may still elect it.
    pub(super) candidacy: Option<Votes>,
    pub(super) election_at: Micros,
}

#[derive(Clone, Hash, Debug)]
pub(super) struct Candidate {
    pub(super) votes: Votes,
    pub(super) election_at: Micros,
    /// Our own vote counts once this is durable.
    pub(super) own_vote_io: IoId,
}

#[derive(Clone, Hash, Debug)]
pub(super) struct Leader {
    /// The other members, and removed ones that have yet to learn of their removal; sorted by id.
    pub(super) followers: Vec<(NodeId, Progress)>,
    /// The version of the membership that `followers` reflects.
    pub(super) membership_version: u64,
    pub(super) heartbeat_at: Micros,
    /// The first entry of this term. Until it is committed, the commit index may be out of date.
    pub(super) first_index: LogIndex,
    pub(super) reads: Reads,
    pub(super) transfer: Option<Transfer>,
    /// Whether `TimeoutNow` was sent in this term. That voids the lease, as the message may arrive late.
    pub(super) has_told_to_campaign: bool,
    /// No automatic leadership transfer starts before this time.
    pub(super) no_transfer_before: Micros,
}

/// Leadership is being handed over (thesis §3.10).
#[derive(Clone, Copy, Hash, Debug)]
pub(super) struct Transfer {
    pub(super) to: NodeId,
    pub(super) until: Micros,
    /// When `TimeoutNow` may next be sent to the target.
    pub(super) tell_at: Micros,
}

impl Leader {
    pub(super) fn progress(&self, node: NodeId) -> Option<&Progress> {
        self.followers.iter().find(|(follower, _)| *follower == node).map(|(_, p)| p)
    }

    pub(super) fn progress_mut(&mut self, node: NodeId) -> Option<&mut Progress> {
        self.followers.iter_mut().find(|(follower, _)| *follower == node).map(|(_, p)| p)
    }
}

/// Linearizable reads that wait for a quorum to confirm that we still lead (thesis §6.4). Reads that arrive during a
/// round share the next round.
#[derive(Clone, Hash, Default, Debug)]
pub(super) struct Reads {
    /// The latest round. Valid only in this term, so it never confirms another leader.
    pub(super) round: u64,
    /// Not yet part of a round.
    pub(super) waiting: Vec<Reader>,
    /// Oldest first.
    pub(super) under_way: VecDeque<ReadRound>,
    /// With leases: the most recent rounds and their start times, oldest first.
    pub(super) begun: VecDeque<(u64, Micros)>,
}

/// The origin of a read.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Reader {
    /// A client of this member.
    Here(Token),
    /// A follower, with its request id.
    At(NodeId, u64),
}

/// The reads that one round confirms.
#[derive(Clone, Hash, Debug)]
pub(super) struct ReadRound {
    pub(super) round: u64,
    /// The commit index when the round began.
    pub(super) index: LogIndex,
    pub(super) readers: Vec<Reader>,
}
