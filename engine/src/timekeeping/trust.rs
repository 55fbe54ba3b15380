//! Decides how far log time may trust cluster time: it never jumps on the evidence of a single time source.
//!
//! If the voters all use one time server, that counts as one source, and their wall clocks count as a second. Next:
//! `engine::leaps`, which sets log time.

use super::{Claim, ClusterTime, Report, Timekeeper, agree};
use crate::ids::NodeId;
use crate::limits::bounds::LEAP_MILLIS_MAX;
use crate::time::{Micros, Now};
use alloc::vec::Vec;

/// Time sources that differ by at most this are considered to agree. An estimate also counts as precise if its error
/// exceeds the wall clock's by at most this.
pub(crate) const TOLERANCE: Micros = Micros::from_secs(1);
/// How long after its start a member waits for its time servers before it relies on wall clocks.
const SERVERS_TIMEOUT: Micros = Micros::from_millis(1_500);

/// The distance between two time intervals; zero if they overlap.
pub(super) fn gap(one: &Claim, other: &Claim) -> Micros {
    one.earliest.since(other.latest).max(other.earliest.since(one.latest))
}

fn has_several_sources(report: &Report) -> bool {
    u32::from(report.servers_answering) > 1 + report.servers_wrong.count_ones()
}

impl Timekeeper {
    /// The time according to the voters' wall clocks, if each voter relies on a single time server and every wall clock
    /// contradicts the resulting cluster time `time`.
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
        // Wall clocks that differ among themselves still contradict the server, if all are ahead of it or all are
        // behind it.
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

    /// The time estimate that log time should follow: normally cluster time. If the wall clocks are far from the only
    /// time server, the one closer to the current log time, `time`, is chosen.
    pub(crate) fn trusted(&self, now: Now, time: impl FnOnce() -> Micros) -> Option<Claim> {
        let cluster = self.cluster_time(now)?.claim;
        let is_large = |walls: &Claim| gap(walls, &cluster).as_millis() > LEAP_MILLIS_MAX.get();
        let Some(walls) = self.dissent(now).filter(is_large) else { return Some(cluster) };
        let own = Claim::around(time(), Micros::ZERO);
        Some(if gap(&walls, &own) < gap(&cluster, &own) { walls } else { cluster })
    }

    /// The value to which log time may jump from `time`: normally the earliest time that any source reports. `None`
    /// while the sources are not yet known, or too imprecise.
    pub(crate) fn leap_target(&self, now: Now, time: Micros) -> Option<Micros> {
        let cluster = self.cluster_time(now)?;
        let is_early = self.started_at.is_none_or(|at| now.monotonic.since(at) < SERVERS_TIMEOUT);
        let dissent = self.dissent(now);
        // If the wall clocks contradict the first server to reply, wait briefly: another server may still confirm it.
        let usable = self.servers.usable();
        let awaits_second = dissent.is_some() && self.servers.answering() < usable;
        if is_early && (awaits_second || !cluster.is_known && usable > 0) {
            return None;
        }
        let claim = dissent.map_or(cluster.claim, |walls| lesser(cluster.claim, walls, time));
        // While voters are missing, one wrong clock can widen the interval and shift its midpoint by half of that
        // clock's error. So use the start of a wide interval instead.
        match is_exact(&claim, now) {
            true => Some(claim.middle()),
            false => Some(claim.earliest).filter(|earliest| *earliest > time),
        }
    }
}

/// Picks the earlier of two time estimates, unless the log's time, `time`, is already past it and the later estimate is
/// at most a small jump ahead of `time`.
fn lesser(one: Claim, other: Claim, time: Micros) -> Claim {
    let (earlier, later) = if one.earliest < other.earliest { (one, other) } else { (other, one) };
    let is_refuted = earlier.latest + TOLERANCE < time;
    let is_near = later.earliest.since(time).as_millis() <= LEAP_MILLIS_MAX.get();
    if is_refuted && is_near { later } else { earlier }
}

/// Whether a time estimate is precise: its error exceeds the wall clock's assumed error by at most `TOLERANCE`.
pub(crate) fn is_exact(claim: &Claim, now: Now) -> bool {
    claim.error() <= now.wall_error + TOLERANCE
}
