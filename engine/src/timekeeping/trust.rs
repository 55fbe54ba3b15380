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
/// A member waits for more precise answers if its leap may fall this far short of the time.
const SHORTFALL_MAX: Micros = Micros::from_millis(250);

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
        let reports = voters.iter().filter_map(|voter| self.last_report(now, *voter));
        let dissenting = reports.map(|(report, [_, wall])| {
            (!has_several_sources(&report) && gap(&wall, &time.claim) > TOLERANCE).then_some(wall)
        });
        let walls = dissenting.collect::<Option<Vec<_>>>()?;
        Probe("wall clocks contradict a time server that at most half of the voters report")
            .hit_if(!time.is_known && !walls.is_empty());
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
    /// Unless it `can_wait`, imprecise answers have to do.
    pub(crate) fn leap_target(&self, now: Now, time: Micros, can_wait: bool) -> Option<Micros> {
        let witnesses = self.witnesses(now)?;
        let cluster = witnesses.cluster.claim;
        let claim = witnesses.dissent.map_or(cluster, |walls| lesser(cluster, walls, time));
        // A leap second widens all claims alike, so their middle is still right.
        let wall = self.servers.widen_near_leap(Claim::around(now.wall, now.wall_error));
        let has_middle = claim.error() <= wall.error() + TOLERANCE;
        Probe("a restarted member sets its log time while a leap second is announced")
            .hit_if(has_middle && !is_exact(&claim, now));
        let is_in_step = cluster.latest <= time + TOLERANCE && time <= cluster.earliest + TOLERANCE;
        if self.awaits_servers(now, &witnesses, has_middle) {
            if !is_in_step || !self.have_servers_confirmed(now, &witnesses) {
                return None;
            }
            Probe("time servers confirm a more precise wall clock of a new member").hit();
        }
        // With voters missing, one wrong clock or one imprecise answer widens the claim, and its middle is half as wrong.
        let (claims, _) = self.voter_claims(now, &self.voters, witnesses.margin);
        let (likely, latest) = match earliest_overlap(&claims, &claim) {
            Some(overlap) => (overlap.middle(), overlap.latest),
            None if has_middle => (claim.middle(), claim.latest),
            None => (claim.earliest, claim.latest),
        };
        // The precise claim may be the wrong one.
        let target = likely.min(claim.earliest + wall.error() + TOLERANCE);
        // An answer that was read late is wide, and no precise claim need overlap it.
        let shortfall = likely.max(latest - wall.error()).since(target);
        if can_wait && shortfall > SHORTFALL_MAX {
            Probe("a restarted member waits for a more precise answer about the time").hit();
            return None;
        }
        Probe("a restarted member sets its log time by the most precise of agreeing claims")
            .hit_if(!has_middle && target > time && target.since(claim.earliest) > TOLERANCE);
        Probe("a precise claim keeps log time from jumping to the middle of a wide one")
            .hit_if(has_middle && claim.middle().since(target).0 > claim.error().0 / 2);
        (has_middle || target > time).then_some(target)
    }

    /// For voters that disagree: the earliest time that any of their clocks tells, if a majority has answered. The log,
    /// which has reached `time`, refutes a time server that is before that.
    pub(crate) fn earliest_time(&self, now: Now, time: Micros) -> Option<Micros> {
        let reports = self.voters.iter().filter_map(|voter| self.last_report(now, *voter));
        let times = reports.map(|(_, [claim, wall])| {
            let is_refuted = claim.latest + TOLERANCE < time;
            if is_refuted { wall.earliest } else { wall.earliest.min(claim.earliest) }
        });
        times.min().filter(|_| self.has_majority_answered(now))
    }

    /// `None` while the voters do not agree even roughly.
    fn witnesses(&self, now: Now) -> Option<Witnesses> {
        if let Some(cluster) = self.cluster_time(now) {
            return Some(Witnesses { cluster, dissent: self.dissent(now), margin: Micros::ZERO });
        }
        // Clocks that exceed their error bounds by a little are still far better than a timestamp from before an outage.
        let margin = Micros(TOLERANCE.0 / 2);
        let cluster = self.agree(now, &self.voters, margin)?;
        Probe("a restarted member sets its log time by clocks that only roughly agree").hit();
        Some(Witnesses { cluster, dissent: self.find_dissent(now, &self.voters, &cluster), margin })
    }

    /// Whether this member has just started, and an answer of its time servers may still change the target of a leap.
    fn awaits_servers(&self, now: Now, witnesses: &Witnesses, has_middle: bool) -> bool {
        let is_early = self.started_at.is_none_or(|at| now.monotonic.since(at) < SERVERS_TIMEOUT);
        let (usable, answering) = (self.servers.usable(), self.servers.answering());
        // They may announce a leap second, which would explain a wide claim.
        let awaits_first = !witnesses.cluster.is_known || !has_middle && answering == 0;
        // The first server to answer is a lone one only if no other follows.
        let awaits_second = witnesses.dissent.is_some() && answering < usable;
        is_early && (awaits_second || awaits_first && usable > 0)
    }

    /// Whether all servers have answered, and agree with wall clocks that are more precise than they are.
    fn have_servers_confirmed(&self, now: Now, witnesses: &Witnesses) -> bool {
        let (of_servers, wrong) = self.servers.survey(self.steady(now), &self.rate());
        let confirms =
            |it: Claim| it.error() > now.wall_error && it.meet(&witnesses.cluster.claim).is_some();
        self.servers.answering() == self.servers.usable()
            && wrong == 0
            && of_servers.is_some_and(confirms)
    }
}

/// What the voters say about the time, as the basis of a leap.
struct Witnesses {
    cluster: ClusterTime,
    /// The time of the wall clocks, if they all contradict `cluster`.
    dissent: Option<Claim>,
    /// By how much each claim was widened so that they agree.
    margin: Micros,
}

/// Among the parts of `claims` that lie `within` an interval: what the first to end has in common with all that overlap it.
fn earliest_overlap(claims: &[Claim], within: &Claim) -> Option<Claim> {
    let parts = claims.iter().filter_map(|claim| claim.meet(within));
    let latest = parts.clone().map(|part| part.latest).min()?;
    let earliest = parts.map(|part| part.earliest).filter(|earliest| *earliest <= latest).max()?;
    Some(Claim::between(earliest, latest))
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

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(earliest: u64, latest: u64) -> Claim {
        Claim::between(Micros(earliest), Micros(latest))
    }

    #[test]
    fn a_precise_claim_refines_a_wide_one_and_the_earlier_of_two_disagreeing_ones_counts() {
        let (precise, all) = (claim(50, 52), claim(0, 1_000));
        assert_eq!(earliest_overlap(&[claim(0, 100), precise], &all), Some(precise));
        assert_eq!(earliest_overlap(&[claim(900, 902), precise], &all), Some(precise));
        assert_eq!(earliest_overlap(&[claim(0, 2), precise], &claim(40, 60)), Some(precise));
        assert_eq!(earliest_overlap(&[precise], &claim(60, 70)), None);
    }
}
