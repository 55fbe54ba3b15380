//! Round-trip time measurements, and the calculation of timeouts from them.
//!
//! Only tracks state. Next: `timeout`, which sets the timers.

use crate::ids::NodeId;
use crate::limits::{ELECTION_TIMEOUT_DEFAULT, ROUND_TRIP_MAX};
use crate::time::Micros;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// How many round-trip times are added to the configured election timeout: enough for TCP to retransmit a segment
/// twice.
const ROUND_TRIPS_ADDED: u64 = 5;
/// The minimum election timeout, in round trips: a candidate needs 1.5 to win and announce itself as leader, and
/// retransmitting a lost TCP segment takes another 1.5.
const ROUND_TRIPS_MIN: u64 = 3;
/// Round-trip times are rounded down to a multiple of this, so that a fast link adds nothing to timeouts and jitter
/// changes them little.
const ROUND_TRIP_STEP: Micros = Micros::from_millis(10);
/// The round-trip time is estimated as the minimum of this many recent samples, because queueing and load can only
/// increase a sample.
pub(super) const SAMPLES_KEPT: usize = 8;
/// How much longer a leader waits for its quorum while packets are lost. Even on a low-latency link, Linux retransmits
/// a segment after 200 ms, and again 400 ms later.
pub(super) const STALL_ALLOWANCE: Micros = Micros::from_millis(500);
/// For how long the links are treated as lossy after a follower's responses have briefly stalled.
pub(super) const STALL_MEMORY: Micros = Micros::from_secs(60);

/// A member's election timeout, and the round trips that it has to cover.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct TimeoutStatus {
    /// The current minimum election timeout, including the allowance for round-trip times.
    pub election_timeout: Micros,
    /// Whether the timeout adapts to round-trip times; false if it was set explicitly.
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

    /// A sufficient election timeout, if the explicitly set one is too short for the slowest voter's round trip.
    #[must_use]
    pub fn needed(&self) -> Option<Micros> {
        let (_, round_trip) = self.farthest().filter(|_| !self.is_adaptive)?;
        let is_short = self.election_timeout.0 < counted(round_trip).0 * ROUND_TRIPS_MIN;
        is_short.then(|| stretched(ELECTION_TIMEOUT_DEFAULT, round_trip))
    }
}

/// The inputs from which the effective election timeout is computed.
#[derive(Clone, Debug)]
pub(super) struct Timing {
    /// The configured election timeout, without the allowance for round-trip times.
    pub(super) configured: Micros,
    pub(super) is_adaptive: bool,
    /// The latest round trips to each member, oldest first.
    pub(super) samples: BTreeMap<NodeId, VecDeque<Micros>>,
    /// When a follower last answered again after a stall.
    pub(super) stalled_at: Option<Micros>,
    /// The version of the membership for which the effective election timeout was computed.
    pub(super) membership_version: u64,
}

impl Timing {
    pub(super) fn new(configured: Micros) -> Self {
        let is_adaptive = configured == ELECTION_TIMEOUT_DEFAULT;
        Self {
            configured,
            is_adaptive,
            samples: BTreeMap::new(),
            stalled_at: None,
            membership_version: 0,
        }
    }

    pub(super) fn round_trip(&self, node: NodeId) -> Option<Micros> {
        self.samples.get(&node)?.iter().copied().min()
    }

    /// Records that a follower responded after a gap of `silence`. A gap slightly longer than `timeout` indicates
    /// packet loss.
    pub(super) fn note_answer(&mut self, silence: Micros, timeout: Micros, now: Micros) {
        if self.is_adaptive && silence > timeout && silence <= timeout + STALL_ALLOWANCE {
            self.stalled_at = Some(now);
        }
    }
}

/// A round-trip time as used for timeouts: capped at `ROUND_TRIP_MAX`, and rounded down to a multiple of
/// `ROUND_TRIP_STEP`.
pub(super) fn counted(round_trip: Micros) -> Micros {
    Micros(round_trip.min(ROUND_TRIP_MAX).0 / ROUND_TRIP_STEP.0 * ROUND_TRIP_STEP.0)
}

pub(super) fn stretched(timeout: Micros, round_trip: Micros) -> Micros {
    timeout + Micros(counted(round_trip).0 * ROUND_TRIPS_ADDED)
}
