//! How far log time may rely on the cluster's time: it leaps on the word of no single source.
//!
//! Voters that all ask one time server are one witness, and their wall clocks are another. Next: `engine::leaps`, which
//! sets log time.

use super::{Claim, ClusterTime, Report, Timekeeper, agree};
use crate::ids::NodeId;
use crate::limits::bounds::LEAP_MILLIS_MAX;
use crate::probes::Probe;
use crate::time::{Micros, Now};
use alloc::vec::Vec;

/// Sources that are this close are taken to agree, and a claim this much wider than a wall clock's is still exact.
pub(crate) const TOLERANCE: Micros = Micros::from_secs(1);
/// How long after its start a member waits for its time servers before it relies on wall clocks.
const SERVERS_TIMEOUT: Micros = Micros::from_millis(1_500);

/// The distance between two claims; zero if they overlap.
pub(super) fn gap(one: &Claim, other: &Claim) -> Micros {
    one.earliest.since(other.latest).max(other.earliest.since(one.latest))
}

fn has_several_sources(report: &Report) -> bool {
    u32::from(report.servers_answering) > 1 + report.servers_wrong.count_ones()
}

impl Timekeeper {
    /// What the wall clocks agree on, if `time` rests on one time server a voter and each of them contradicts it.
    pub(super) fn find_dissent(
        &self,
        now: Now,
        voters: &[NodeId],
        time: &ClusterTime,
    ) -> Option<Claim> {
        if !time.is_known {
            return None;
        }
        let reports = voters.iter().filter_map(|voter| self.last_report(now, *voter));
        let dissenting = reports.map(|(report, [_, wall])| {
            (!has_several_sources(&report) && gap(&wall, &time.claim) > TOLERANCE).then_some(wall)
        });
        let walls = dissenting.collect::<Option<Vec<_>>>()?;
        // Wall clocks that differ among themselves still contradict the server, if all are on one side of it.
        agree(&walls, voters.len()).or_else(|| {
            let earliest = walls.iter().map(|wall| wall.earliest).min()?;
            let all = Claim::between(earliest, walls.iter().map(|wall| wall.latest).max()?);
            (gap(&all, &time.claim) > TOLERANCE).then_some(all)
        })
    }

    /// The time of the wall clocks now, if they all contradict the only time server.
    pub(crate) fn dissent(&self, now: Now) -> Option<Claim> {
        Some(self.dissent?.aged(self.steady(now).since(self.agreed.0), &self.rate()))
    }

    /// The claim that leads a clock which reads `time`. In a large dispute that clock is the third witness.
    pub(crate) fn trusted(&self, now: Now, time: impl FnOnce() -> Micros) -> Option<Claim> {
        let cluster = self.cluster_time(now)?.claim;
        let is_large = |walls: &Claim| gap(walls, &cluster).as_millis() > LEAP_MILLIS_MAX.get();
        let Some(walls) = self.dissent(now).filter(is_large) else { return Some(cluster) };
        let own = Claim::around(time(), Micros::ZERO);
        Some(if gap(&walls, &own) < gap(&cluster, &own) { walls } else { cluster })
    }

    /// How far a clock that stopped at `time` may leap: to what all witnesses have reached. `None` while they do not tell.
    pub(crate) fn leap_target(&self, now: Now, time: Micros) -> Option<Micros> {
        let (cluster, dissent) = match self.cluster_time(now) {
            Some(cluster) => (cluster, self.dissent(now)),
            // Clocks that exceed their error bounds by a little are still far better than a timestamp from before an outage.
            None => {
                let rough = self.agree(now, &self.voters, Micros(TOLERANCE.0 / 2))?;
                Probe("a restarted member sets its log time by clocks that only roughly agree")
                    .hit();
                (rough, self.find_dissent(now, &self.voters, &rough))
            }
        };
        let is_early = self.started_at.is_none_or(|at| now.monotonic.since(at) < SERVERS_TIMEOUT);
        // The first server to answer is a lone one only if no other follows.
        let usable = self.servers.usable();
        let awaits_second = dissent.is_some() && self.servers.answering() < usable;
        let claim = dissent.map_or(cluster.claim, |walls| lesser(cluster.claim, walls, time));
        // A leap second widens all claims alike, so their middle is still right.
        let wall = self.servers.widen_near_leap(Claim::around(now.wall, now.wall_error));
        let has_middle = claim.error() <= wall.error() + TOLERANCE;
        Probe("a restarted member sets its log time while a leap second is announced")
            .hit_if(has_middle && !is_exact(&claim, now));
        // This member's own servers may still announce one.
        let awaits_first = !cluster.is_known || !has_middle && self.servers.answering() == 0;
        if is_early && (awaits_second || awaits_first && usable > 0) {
            return None;
        }
        // With voters missing, one wrong clock widens the claim, and its middle is half as wrong.
        match has_middle {
            true => Some(claim.middle()),
            false => Some(claim.earliest).filter(|earliest| *earliest > time),
        }
    }
}

/// The earlier of two claims. But the log, which has reached `time`, refutes one that is before that, and bears out one
/// that is shortly after.
fn lesser(one: Claim, other: Claim, time: Micros) -> Claim {
    let (earlier, later) = if one.earliest < other.earliest { (one, other) } else { (other, one) };
    let is_refuted = earlier.latest + TOLERANCE < time;
    let is_near = later.earliest.since(time).as_millis() <= LEAP_MILLIS_MAX.get();
    if is_refuted && is_near { later } else { earlier }
}

/// Whether a claim is about as narrow as the clocks that it comes from.
pub(crate) fn is_exact(claim: &Claim, now: Now) -> bool {
    claim.error() <= now.wall_error + TOLERANCE
}
