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
    /// How far its wall clock is ahead of the cluster's time, microseconds; behind if negative.
    pub wall_ahead_micros: Option<i64>,
    /// Whether its wall clock contradicts cluster time, which points to faulty clock synchronisation.
    pub is_wall_wrong: bool,
    /// Whether its own claim contradicts cluster time: its time servers are wrong, if it has any.
    pub is_claim_wrong: bool,
}

/// A member's view of cluster time, stamps and clocks.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct TimeStatus {
    /// Cluster time when this status was made; `None` if the voters do not agree.
    pub cluster: Option<ClusterTime>,
    /// The error bound of current stamps.
    pub stamps: StampBound,
    /// The error bounds of earlier stamps.
    pub bounds: StampBounds,
    /// The clock of each voter.
    pub members: Vec<MemberTime>,
}

/// A member's view of log time and of its own time servers.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct TimelineStatus {
    /// Leaps, the hold and the offset, as far as the member has applied them.
    pub timeline: Timeline,
    /// How far log time, less its offset, is ahead of the cluster's time, microseconds: behind if negative, and 0 if it
    /// is within a second of what may be right. Only from a leader that knows the time.
    pub log_ahead_micros: Option<i64>,
    /// If all wall clocks contradict the only time server: how far it is ahead of them, microseconds.
    pub lone_server_ahead_micros: Option<i64>,
    /// Why each of the member's time servers is of no use, in the order of its settings.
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

    /// A member's latest report, with its claim and its wall clock aged to `now`.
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

/// How far the middle of a claim is ahead of another's.
pub(crate) fn ahead(one: &Claim, other: &Claim) -> i64 {
    let [one, other]: [Micros; 2] = [one.middle(), other.middle()];
    one.0.cast_signed().saturating_sub(other.0.cast_signed())
}
