//! The election timeout in force, which follows the round trips to the other voters unless somebody has set it.
//!
//! §5.6 needs a broadcast time well below the election timeout, and only a measurement can tell what that is. Each
//! member decides for itself, and never goes below the configured timeout. Read leases count on the configured one
//! alone, so no measurement can make them unsafe. Next: `liveness` for what resets the timers.

use super::Raft;
use super::role::Role;
use super::timing::{LOSS_ALLOWANCE, LOSS_MEMORY, SAMPLES_KEPT, TimeoutStatus, counted, stretched};
use crate::ids::NodeId;
use crate::time::Micros;

impl Raft {
    /// The shortest election timeout in force.
    #[must_use]
    pub fn election_timeout(&self) -> Micros {
        self.settings.election_timeout
    }

    /// What the distance to the other voters adds to the configured election timeout.
    #[must_use]
    pub fn distance_allowance(&self) -> Micros {
        self.settings.election_timeout - self.timing.configured
    }

    /// What slow disks add to the timers that wait for writes. The election timeout is not among them; see `election`.
    #[doc(hidden)]
    #[must_use]
    pub fn disk_allowance(&self) -> Micros {
        self.timing.persists.allowance()
    }

    /// The election timeout and the round trips.
    #[must_use]
    pub fn timeout_status(&self) -> TimeoutStatus {
        TimeoutStatus {
            election_timeout: self.settings.election_timeout,
            is_adaptive: self.timing.is_adaptive,
            round_trips: self.round_trips().collect(),
        }
    }

    /// See [`Replica::set_adaptive_timeout`](crate::replica::Replica::set_adaptive_timeout).
    pub fn set_adaptive_timeout(&mut self, is_adaptive: bool) {
        self.timing.is_adaptive = is_adaptive;
        self.settings.election_timeout = stretched(self.timing.configured, self.distance());
    }

    /// Takes a sample of the round trip to a member.
    pub fn on_round_trip(&mut self, node: NodeId, round_trip: Micros, now: Micros) {
        if !self.membership().contains(node) {
            return;
        }
        let samples = self.timing.samples.entry(node).or_default();
        if samples.len() == SAMPLES_KEPT {
            samples.pop_front();
        }
        samples.push_back(round_trip);
        self.adapt_timeout(now);
    }

    /// Adapts the timeout to a new membership, which may have gained or lost a far voter.
    pub(super) fn follow_voters(&mut self, now: Micros) {
        let (version, membership) = (self.membership_version(), &self.log.memberships().newest().1);
        if core::mem::replace(&mut self.timing.membership_version, version) != version {
            self.timing.samples.retain(|node, _| membership.contains(*node));
            self.adapt_timeout(now);
        }
    }

    /// The timeout for one member's answers. A far learner gets its time without slowing the voters' fail-over.
    pub(super) fn timeout_for(&self, node: NodeId) -> Micros {
        let round_trip = self.timing.round_trip(node).filter(|_| self.timing.is_adaptive);
        let own = stretched(self.timing.configured, round_trip.unwrap_or_default());
        own.max(self.settings.election_timeout)
    }

    /// The time within which a member that keeps up has made new entries durable.
    pub(super) fn catch_up_timeout(&self, node: NodeId) -> Micros {
        self.timeout_for(node) + self.disk_allowance()
    }

    /// How long a leader stays without a quorum. On lossy links all followers are bound to fall silent at once some time.
    /// Their own timers stay as they are, so a dead leader is replaced as quickly as ever.
    pub(super) fn quorum_timeout(&self, now: Micros) -> Micros {
        let is_lossy = self.timing.lossy_at.is_some_and(|at| now.since(at) < LOSS_MEMORY);
        self.settings.election_timeout + if is_lossy { LOSS_ALLOWANCE } else { Micros::ZERO }
    }

    pub(crate) fn round_trip(&self, node: NodeId) -> Option<Micros> {
        self.timing.round_trip(node)
    }

    /// The round trip that timers allow for; 0 if the timeout is set.
    ///
    /// That of the farthest voter, not of a quorum: after the leader's death the quorum may need that voter.
    pub(super) fn distance(&self) -> Micros {
        let longest = self.round_trips().map(|(_, round_trip)| round_trip).max();
        counted(longest.filter(|_| self.timing.is_adaptive).unwrap_or_default())
    }

    fn round_trips(&self) -> impl Iterator<Item = (NodeId, Micros)> {
        self.membership().voters().filter_map(|node| Some((node, self.timing.round_trip(node)?)))
    }

    fn adapt_timeout(&mut self, now: Micros) {
        let timeout = stretched(self.timing.configured, self.distance());
        let before = core::mem::replace(&mut self.settings.election_timeout, timeout);
        if timeout >= before {
            return;
        }
        // One slow handshake must not delay the next election by seconds.
        let drawn = self.draw_election_deadline(now);
        let election_at = match &mut self.role {
            Role::Follower(role) => &mut role.election_at,
            Role::PreCandidate(role) => &mut role.election_at,
            Role::Candidate(role) => &mut role.election_at,
            Role::Leader(_) => return,
        };
        *election_at = drawn.min(*election_at);
    }
}
