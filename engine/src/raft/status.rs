//! Accessors for a member's state, and its invariants.
//!
//! Changes nothing except the cache and the handicap.

use super::progress::FollowerStatus;
use super::role::Role;
use super::{HealthFlags, Raft, RoleName, SnapshotMeta};
use crate::hlc::Hlc;
use crate::ids::{LogIndex, LogPosition, NodeId, Term};
use crate::record::Record;
use crate::time::Micros;
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// What keeps a member from leading or voting. It knows this without a leader.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct ElectionStatus {
    /// The first entry that the member has acknowledged and lost.
    pub missing_entry: Option<LogIndex>,
    /// The voters that may have the only copy of its torn last write.
    pub awaited_voters: Vec<NodeId>,
    /// Whether a write or a read takes far longer than usual.
    pub is_disk_stalled: bool,
    /// Whether writes fail for lack of space.
    pub is_disk_full: bool,
    /// The usual latency of a write to the log.
    pub disk_latency: Micros,
}

/// Accessors.
impl Raft {
    /// This member's id.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.settings.node
    }

    /// The current role.
    #[must_use]
    pub fn role(&self) -> RoleName {
        match self.role {
            Role::Follower(_) => RoleName::Follower,
            Role::PreCandidate(_) => RoleName::PreCandidate,
            Role::Candidate(_) => RoleName::Candidate,
            Role::Leader(_) => RoleName::Leader,
        }
    }

    /// Whether this member is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// The leader of the current term, if known.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(role) => role.leader,
            Role::PreCandidate(_) | Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.settings.node),
        }
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// The candidate that this member voted for in the current term.
    #[must_use]
    pub fn voted_for(&self) -> Option<NodeId> {
        self.voted_for
    }

    /// The last entry known to be committed.
    #[must_use]
    pub fn commit_index(&self) -> LogIndex {
        self.commit_index
    }

    /// The last entry of its log.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.log.last_index()
    }

    /// The last entry's stamp.
    #[must_use]
    pub fn last_stamp(&self) -> Hlc {
        self.log.last_stamp()
    }

    /// The last entry that is durable here.
    #[must_use]
    pub fn durable_index(&self) -> LogIndex {
        self.log.durable_index()
    }

    /// The term of an entry, if it is in the log.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log.term_at(index)
    }

    /// An entry, if it is still in memory.
    #[must_use]
    pub fn cached(&self, index: LogIndex) -> Option<&Record> {
        self.log.cached(index)
    }

    /// On a leader, the status of each follower; otherwise empty.
    #[must_use]
    pub fn followers(&self) -> Vec<FollowerStatus> {
        match &self.role {
            Role::Leader(role) => role.followers.iter().map(|(n, p)| p.status(*n)).collect(),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => Vec::new(),
        }
    }

    /// The log's first entry is the one after this.
    #[must_use]
    pub fn base(&self) -> LogPosition {
        self.log.base()
    }

    /// The newest snapshot that is saved, or will be before any later write.
    #[must_use]
    pub fn snapshot(&self) -> Option<&SnapshotMeta> {
        self.snapshot.as_ref()
    }

    /// Whether this member's disk, clock and state machine keep up, as of the last turn.
    #[must_use]
    pub fn is_fit(&self) -> bool {
        self.is_fit
    }

    /// Whether a write or a read takes far longer than usual.
    #[doc(hidden)]
    #[must_use]
    pub fn has_stalled_disk(&self, now: Micros) -> bool {
        !self.handicap.is_disk_full && (self.are_reads_stalled || self.is_disk_stalled(now))
    }

    /// What keeps this member from leading or voting.
    #[doc(hidden)]
    #[must_use]
    pub fn election_status(&self, now: Micros) -> ElectionStatus {
        ElectionStatus {
            missing_entry: self.is_healing().then(|| self.last_index().next()),
            awaited_voters: self.awaited_voters().collect(),
            is_disk_stalled: self.has_stalled_disk(now),
            is_disk_full: self.handicap.is_disk_full,
            disk_latency: self.timing.persists.usual(),
        }
    }

    /// Sets the reasons outside Raft why this member should not lead. Call on every change.
    pub fn set_handicap(&mut self, handicap: HealthFlags) {
        self.handicap = handicap;
    }

    /// Sets whether disk reads hang. Call on every change.
    pub(crate) fn set_reads_stalled(&mut self, are_stalled: bool) {
        self.are_reads_stalled = are_stalled;
    }

    /// Before the first input: caches the last entries of the recovered log.
    pub(crate) fn fill_cache(&mut self, records: Vec<Record>) {
        self.log.fill_cache(records);
    }

    /// Evicts durable entries while the cache exceeds its size limit.
    pub fn trim_cache(&mut self) {
        self.log.trim_cache(self.settings.limits.log_cache_bytes_max);
    }

    /// Checks what must hold between any two calls.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub fn check_invariants(&self) {
        self.log.check_invariants();
        // Until the log reaches an installed snapshot, the commit index is beyond its end.
        let snapshot_last = self.snapshot.as_ref().map_or(LogIndex::ZERO, |meta| meta.last.index);
        assert!(self.commit_index <= self.log.last_index().max(snapshot_last), "commit_within_log");
        assert!(self.log.base().index <= snapshot_last, "what_is_gone_is_in_a_snapshot");
        assert!(self.log.last().term <= self.term, "no_entry_of_a_later_term");
        self.promises.check_invariants(self.log.durable_io());
        assert!(self.validated_index <= self.log.last_index(), "validated_within_log");
        match &self.role {
            Role::Follower(_) | Role::PreCandidate(_) => {}
            Role::Candidate(_) => {
                assert_eq!(self.voted_for, Some(self.settings.node), "candidate_votes_for_itself");
            }
            Role::Leader(role) => {
                assert_eq!(self.voted_for, Some(self.settings.node), "leader_votes_for_itself");
                assert!(self.hard_state_io <= self.log.durable_io(), "leader_is_durably_so");
                assert!(!self.is_healing(), "leader_has_what_it_vouched_for");
                let is_new = role.first_index > self.log.last_index();
                assert!(is_new || self.log.last().term == self.term, "leader_log_ends_in_its_term");
                assert!(snapshot_last <= self.log.last_index(), "leader_has_what_its_snapshot_has");
                for (_, progress) in &role.followers {
                    assert!(progress.match_index < progress.next_index, "match_below_next");
                    assert!(progress.next_index <= self.log.last_index().next(), "next_within_log");
                }
            }
        }
    }
}
