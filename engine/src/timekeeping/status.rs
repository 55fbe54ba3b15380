//! A member's view of all clocks, for operators.

use super::bounds::{StampBound, StampBounds};
use super::{Claim, ClusterTime, Report, ServerFault, Timekeeper, Timeline};
use crate::ids::NodeId;
use crate::time::{Micros, Now};
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// The clock of a member.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct MemberTime {
    /// The member that the clock belongs to.
    pub node: NodeId,
    /// The member's latest report; `None` if there is none yet.
    pub report: Option<Report>,
    /// How many microseconds the member's wall clock is ahead of cluster time; negative if it is behind.
    pub wall_ahead_micros: Option<i64>,
    /// Whether its wall clock contradicts cluster time, which points to faulty clock synchronisation.
    pub is_wall_wrong: bool,
    /// Whether the member's own time estimate contradicts cluster time. If it has time servers, they are wrong.
    pub is_claim_wrong: bool,
}

/// A member's view of cluster time, the accuracy of entry timestamps, and the voters' clocks.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct TimeStatus {
    /// Cluster time when this status was made; `None` if the voters do not agree.
    pub cluster: Option<ClusterTime>,
    /// The error bound of current entry timestamps.
    pub stamps: StampBound,
    /// The error bounds of earlier entry timestamps.
    pub bounds: StampBounds,
    /// The clock of each voter.
    pub members: Vec<MemberTime>,
}

/// A member's view of log time and of its own time servers.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct TimelineStatus {
    /// The latest large jump of log time, whether expiry is paused because of it, and log time's offset from UTC, as of
    /// the member's last applied entry.
    pub timeline: Timeline,
    /// How many microseconds log time, minus its offset from UTC, is ahead of cluster time. Negative if it is behind,
    /// and 0 if the difference is within cluster time's error plus one second. `None` except on a leader that knows
    /// cluster time.
    pub log_ahead_micros: Option<i64>,
    /// If all voters' wall clocks contradict the only time server: how many microseconds the server is ahead of them.
    pub lone_server_ahead_micros: Option<i64>,
    /// For each of the member's time servers, in configuration order: why it is unusable, or `None` if it has no known
    /// fault.
    pub server_faults: Vec<Option<ServerFault>>,
}

impl Timekeeper {
    pub(crate) fn member_times(&self, now: Now, voters: &[NodeId]) -> Vec<MemberTime> {
        let cluster = self.cluster_time(now).map(|time| time.claim);
        let member = |&node: &NodeId| {
            let last_report = self.last_report(now, node);
            let contradicts = |claim: &Claim| cluster.is_some_and(|it| it.meet(claim).is_none());
            let wall = last_report.map(|(_, [_, wall])| wall);
            MemberTime {
                node,
                report: last_report.map(|(report, _)| report),
                wall_ahead_micros: wall.zip(cluster).map(|(wall, cluster)| ahead(&wall, &cluster)),
                is_wall_wrong: wall.is_some_and(|wall| contradicts(&wall)),
                is_claim_wrong: last_report.is_some_and(|(_, [claim, _])| contradicts(&claim)),
            }
        };
        voters.iter().map(member).collect()
    }

    /// A member's latest report, with its time estimate and its wall clock reading extrapolated to `now`.
    pub(super) fn last_report(&self, now: Now, node: NodeId) -> Option<(Report, [Claim; 2])> {
        if node == self.node {
            let report = self.report(now);
            return Some((report, [report.claim, report.wall]));
        }
        let ([asked_at, came_at], report) = self.members.get(&node)?.last_report?;
        let (steady, rate) = (self.steady(now), self.rate());
        // The member read its clocks between `asked_at` and `came_at`.
        let now = |Claim { earliest, latest }: Claim| {
            let claim = Claim::between(earliest, latest + came_at.since(asked_at));
            claim.aged(steady.since(came_at), &rate)
        };
        Some((report, [report.claim, report.wall].map(now)))
    }
}

/// How many microseconds the midpoint of the time interval `one` is ahead of that of `other`.
pub(crate) fn ahead(one: &Claim, other: &Claim) -> i64 {
    let [one, other]: [Micros; 2] = [one.middle(), other.middle()];
    one.0.cast_signed().saturating_sub(other.0.cast_signed())
}
