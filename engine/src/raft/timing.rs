//! What a member has measured of its links and its disk, and the arithmetic from round trips to timeouts.
//!
//! Pure bookkeeping; sets no timer. Next: `timeout`, which does.

use crate::ids::{LogIndex, NodeId, Term};
use crate::limits::{ELECTION_TIMEOUT_DEFAULT, ROUND_TRIP_MAX};
use crate::time::Micros;
use crate::time::stall::{DiskLatency, Wait};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// Round trips that are added to the configured timeout: enough for TCP to resend a segment twice.
const ROUND_TRIPS_ADDED: u64 = 5;
/// A timeout of fewer round trips is too short: a candidate needs one and a half to be heard of as the leader, and a
/// lost segment takes another one and a half.
const ROUND_TRIPS_MIN: u64 = 3;
/// Round trips count in whole steps, so that a near link adds nothing and jitter changes little.
const ROUND_TRIP_STEP: Micros = Micros::from_millis(10);
/// A round trip is the least of this many samples, as queues and busy nodes only ever add to it.
pub(super) const SAMPLES_KEPT: usize = 8;
/// How much longer a leader waits for its quorum while packets are lost. However near the peer, Linux resends a segment
/// after 200 ms, and again 400 ms later.
pub(super) const LOSS_ALLOWANCE: Micros = Micros::from_millis(500);
/// For how long after a loss of packets the links count as lossy.
pub(super) const LOSS_MEMORY: Micros = Micros::from_secs(60);

/// A member's election timeout, and the round trips that it has to cover.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct TimeoutStatus {
    /// The shortest election timeout in force.
    pub election_timeout: Micros,
    /// Whether it follows the round trip; otherwise somebody has set it.
    pub is_adaptive: bool,
    /// The measured round trip to each other voter.
    pub round_trips: Vec<(NodeId, Micros)>,
}

impl TimeoutStatus {
    /// The voter with the longest round trip.
    #[must_use]
    pub fn farthest(&self) -> Option<(NodeId, Micros)> {
        self.round_trips.iter().copied().max_by_key(|(_, round_trip)| *round_trip)
    }

    /// If the timeout was set and is too short for the farthest voter: one that would do.
    #[must_use]
    pub fn needed(&self) -> Option<Micros> {
        let (_, round_trip) = self.farthest().filter(|_| !self.is_adaptive)?;
        let is_short = self.election_timeout.0 < counted(round_trip).0 * ROUND_TRIPS_MIN;
        is_short.then(|| stretched(ELECTION_TIMEOUT_DEFAULT, round_trip))
    }
}

/// What the timeout in force is made from.
#[derive(Clone, Debug)]
pub(super) struct Timing {
    /// The election timeout of the settings as they were given.
    pub(super) configured: Micros,
    pub(super) is_adaptive: bool,
    /// The latest round trips to each member, oldest first.
    pub(super) samples: BTreeMap<NodeId, VecDeque<Micros>>,
    /// When a follower last answered so late that packets must have been lost.
    pub(super) lossy_at: Option<Micros>,
    /// The version of the membership that the timeout in force reflects.
    pub(super) membership_version: u64,
    /// How long it takes until a persist is durable or, on a leader, committed by the others. A leader is thus measured
    /// by their disks if those are faster.
    pub(super) persists: DiskLatency,
    pub(super) commit_rounds: CommitRounds,
    pub(super) pre_vote: Option<PreVoteGrant>,
    /// When this member last gave up leadership because its reads hung.
    pub(super) resigned_at: Option<Micros>,
    /// A leader's wait for a quorum with working disks: its term, and a sum that grows with whatever a member stores.
    pub(super) blocked: Wait<(Term, u64)>,
}

/// Counts how often the others have committed a leader's whole log since its own disk last stored an entry. A follower
/// that is merely ahead proves nothing: its disk may have stalled one write later.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct CommitRounds {
    durable_index: LogIndex,
    /// The end of the log when the current round began.
    goal: LogIndex,
    pub(super) completed: u8,
}

impl CommitRounds {
    /// Called once per heartbeat.
    pub(super) fn update(
        &mut self,
        durable_index: LogIndex,
        commit_index: LogIndex,
        last_index: LogIndex,
    ) {
        if durable_index != self.durable_index || commit_index <= durable_index {
            *self = Self { durable_index, goal: last_index, completed: 0 };
        } else if commit_index >= self.goal {
            self.goal = last_index;
            self.completed = self.completed.saturating_add(1);
        }
    }
}

/// The first pre-vote that a member granted in a term, if its disk is slow.
#[derive(Clone, Copy, Debug)]
pub(super) struct PreVoteGrant {
    pub(super) in_term: Term,
    pub(super) to: NodeId,
    pub(super) until: Micros,
}

impl Timing {
    pub(super) fn new(configured: Micros) -> Self {
        let is_adaptive = configured == ELECTION_TIMEOUT_DEFAULT;
        Self {
            configured,
            is_adaptive,
            samples: BTreeMap::new(),
            lossy_at: None,
            membership_version: 0,
            persists: DiskLatency::default(),
            commit_rounds: CommitRounds::default(),
            pre_vote: None,
            resigned_at: None,
            blocked: Wait::default(),
        }
    }

    pub(super) fn round_trip(&self, node: NodeId) -> Option<Micros> {
        self.samples.get(&node)?.iter().copied().min()
    }

    /// A follower answers after `silence`. If that outlasted `timeout` just a little, packets were lost.
    pub(super) fn note_answer(&mut self, silence: Micros, timeout: Micros, now: Micros) {
        if self.is_adaptive && silence > timeout && silence <= timeout + LOSS_ALLOWANCE {
            self.lossy_at = Some(now);
        }
    }
}

/// As much of a round trip as counts for timeouts.
pub(super) fn counted(round_trip: Micros) -> Micros {
    Micros(round_trip.min(ROUND_TRIP_MAX).0 / ROUND_TRIP_STEP.0 * ROUND_TRIP_STEP.0)
}

pub(super) fn stretched(timeout: Micros, round_trip: Micros) -> Micros {
    timeout + Micros(counted(round_trip).0 * ROUND_TRIPS_ADDED)
}
