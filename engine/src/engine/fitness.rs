//! The interval of the health checks that decide whether this member may lead, and the check of its clocks.
//!
//! A frozen or racing monotonic clock breaks leases and timeouts, and is detected against cluster time. Without cluster
//! time the only reference is the wall clock, whose faults are harmless. Either clock may be the wrong one, so a single
//! jump, as when a wall clock or a time server is set, is ignored: it takes two bad windows in a row.
//! Next: `stalls` for the other checks, `raft::transfer` for the consequences.

use crate::time::{Micros, Now};
use crate::timekeeping::Claim;

/// The duration over which two clocks' rates are compared, measured on the faster of the two.
const CLOCK_COMPARISON_WINDOW: Micros = Micros::from_secs(1);
/// How long a faulty monotonic clock must keep pace with cluster time before it is trusted again.
const CLOCK_RECOVERY_WINDOW: Micros = Micros::from_secs(10);

/// The interval between checks.
const CHECK_INTERVAL: Micros = Micros::from_millis(10);

/// The state kept between health checks of this member's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HealthMonitor {
    /// The monotonic and wall clock readings at the start of the current comparison of their rates.
    began: Option<(Micros, Micros)>,
    /// Monotonic and cluster time at the start of the current comparison.
    compared: Option<(Micros, Claim)>,
    /// Consecutive windows in which the clocks diverged.
    bad_windows: u32,
    /// Whether the monotonic clock ran slower than cluster time in the last window in which they diverged.
    was_slow: bool,
    look_at: Micros,
    is_incomplete: bool,
}

impl HealthMonitor {
    /// Whether the next check is due.
    pub(super) fn is_check_due(&self, now: Now, is_incomplete: bool) -> bool {
        now.monotonic >= self.look_at || is_incomplete != self.is_incomplete
    }

    /// Returns whether the monotonic clock is bad.
    pub(super) fn check(&mut self, now: Now, is_incomplete: bool, cluster: Option<Claim>) -> bool {
        self.look_at = now.monotonic + CHECK_INTERVAL;
        self.is_incomplete = is_incomplete;
        match cluster {
            Some(claim) => self.compare_with_cluster_time(now.monotonic, claim),
            None => self.compare_with_wall_clock(now),
        }
        self.bad_windows >= 2
    }

    /// Compares the rate of the monotonic clock with cluster time. The tolerance of 1% is far more than a healthy clock
    /// drifts.
    fn compare_with_cluster_time(&mut self, now: Micros, claim: Claim) {
        let (since, then) = *self.compared.get_or_insert((now, claim));
        let went = now.since(since);
        let least = claim.earliest.since(then.latest);
        let most = claim.latest.since(then.earliest);
        if went.max(least) < CLOCK_COMPARISON_WINDOW {
            return;
        }
        let is_slow = went.0 + went.0 / 100 < least.0;
        if is_slow || went.0 > most.0 + most.0 / 100 {
            // A second deviation in the opposite direction may only be cluster time jumping back, so it does not count.
            let is_certain = self.bad_windows > u32::from(self.was_slow != is_slow);
            crate::probes::Probe(
                "cluster time deviates from the monotonic clock for a single window",
            )
            .hit_if(!is_certain);
            (self.bad_windows, self.was_slow) = (if is_certain { 2 } else { 1 }, is_slow);
        } else if went >= CLOCK_RECOVERY_WINDOW {
            self.bad_windows = 0;
        } else {
            return;
        }
        self.compared = Some((now, claim));
    }

    fn compare_with_wall_clock(&mut self, now: Now) {
        let Some((monotonic, wall)) = self.began else {
            self.began = Some((now.monotonic, now.wall));
            return;
        };
        let (went, wall_went) = (now.monotonic.since(monotonic).0, now.wall.0.abs_diff(wall.0));
        if went.max(wall_went) < CLOCK_COMPARISON_WINDOW.0 {
            return;
        }
        // The tolerance of 10% is far above a healthy clock's drift, yet below the clock error that the engine's time
        // limits can tolerate.
        let is_apart = went.abs_diff(wall_went) > went.max(wall_went) / 10;
        self.bad_windows = if is_apart { self.bad_windows.saturating_add(1) } else { 0 };
        self.began = Some((now.monotonic, now.wall));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    fn at(monotonic_ms: u64, wall_ms: u64) -> Now {
        let (monotonic, wall) = (Micros::from_millis(monotonic_ms), Micros::from_millis(wall_ms));
        Now { monotonic, wall, wall_error: Micros::ZERO }
    }

    fn is_bad_at(fitness: &mut HealthMonitor, now: Now) -> bool {
        fitness.check(now, false, None)
    }

    #[test]
    fn a_clock_that_is_set_once_is_not_bad() {
        let mut fitness = HealthMonitor::default();
        for second in 0..10 {
            let wall = second * 1_000 + if second >= 5 { 3_600_000 } else { 0 };
            assert!(!is_bad_at(&mut fitness, at(second * 1_000, wall)), "{second}");
        }
    }

    #[test]
    fn a_clock_that_stands_still_or_races_is_bad_until_it_goes_right_again() {
        for (per_second, is_bad) in [(0, true), (500, true), (990, false), (1_500, true)] {
            let mut fitness = HealthMonitor::default();
            let mut wall = 0;
            for second in 0..5 {
                wall += per_second;
                is_bad_at(&mut fitness, at(second * 1_000, wall));
            }
            assert_eq!(is_bad_at(&mut fitness, at(5_000, wall + per_second)), is_bad);
            for second in 6..9 {
                wall += 1_000;
                is_bad_at(&mut fitness, at(second * 1_000, wall));
            }
            assert!(!is_bad_at(&mut fitness, at(9_000, wall + 1_000)), "{per_second}");
        }
    }

    #[test]
    fn the_clusters_time_may_jump_to_and_fro_but_not_run_away() {
        let ever_bad = |ahead_millis: fn(u64) -> u64| {
            let mut fitness = HealthMonitor::default();
            (0..30).any(|second| {
                let middle = Micros::from_millis(1_000 * second + 100 + ahead_millis(second));
                let claim = Claim::around(middle, Micros::from_millis(5));
                let now = at(1_000 * second, 7);
                fitness.check(now, false, Some(claim))
            })
        };
        assert!(!ever_bad(|second| second / 3 % 2 * 80));
        assert!(ever_bad(|second| second * 80));
    }

    #[test]
    fn a_clock_that_does_not_go_as_the_clusters_time_is_bad_until_it_has_for_ten_seconds() {
        let mut fitness = HealthMonitor::default();
        let (mut monotonic, mut is_bad) = (0, Vec::new());
        for second in 0..30 {
            // The monotonic clock races for three seconds. The wall clock is irrelevant.
            monotonic += if (5..8).contains(&second) { 2_000 } else { 1_000 };
            let claim = Claim::around(Micros::from_secs(second), Micros::from_millis(20));
            is_bad.push(fitness.check(at(monotonic, 7), false, Some(claim)));
        }
        let first = is_bad.iter().position(|is_bad| *is_bad);
        let last = is_bad.iter().rposition(|is_bad| *is_bad);
        assert!(first == Some(6) && (16..20).contains(&last.unwrap_or(0)), "{is_bad:?}");
    }
}
