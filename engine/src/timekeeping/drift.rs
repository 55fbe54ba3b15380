//! The drift of a node's steady clock, measured against its time servers.
//!
//! Two claims far enough apart give the rate, to within their errors. Next: `time_claim` for how a rate is used.

use crate::time::Micros;
use crate::time::claim::{Claim, Rate};
use alloc::collections::VecDeque;

/// The minimum interval between stored claims.
const APART: Micros = Micros::from_secs(15 * 60);
/// The number of stored claims: they span an hour.
const REMEMBERED: usize = 5;
/// A measurement with this error or more is discarded.
const ERROR_PPB_MAX: u32 = 50_000;
/// Allowance for changes of the rate with temperature.
const WANDER_PPB: u32 = 20_000;

#[derive(Clone, Debug, Default)]
pub(super) struct Drift {
    /// Claims and when they were true, on the steady clock, oldest first.
    claims: VecDeque<(Micros, Claim)>,
    measured: Option<Rate>,
}

impl Drift {
    /// The rate, once it is known well enough.
    pub(super) fn measured(&self) -> Option<Rate> {
        self.measured
    }

    /// Records the time servers' current combined claim.
    pub(super) fn note(&mut self, steady: Micros, claim: Claim) {
        let Some((oldest_at, oldest)) = self.claims.front().copied() else {
            return self.claims.push_back((steady, claim));
        };
        let span = steady.since(oldest_at);
        if span >= APART {
            self.measured = measure(span, &oldest, &claim);
        }
        if self.claims.back().is_some_and(|(at, _)| steady.since(*at) >= APART) {
            self.claims.push_back((steady, claim));
            if self.claims.len() > REMEMBERED {
                self.claims.pop_front();
            }
        }
    }

    /// Discards all measurements, e.g. after a leap second or a change of servers.
    pub(super) fn forget(&mut self) {
        *self = Self::default();
    }
}

/// The rate between two claims, if their errors are small enough relative to `span`.
fn measure(span: Micros, then: &Claim, now: &Claim) -> Option<Rate> {
    let parts = |micros: u64| u128::from(micros) * 1_000_000_000 / u128::from(span.0);
    let error = u32::try_from(parts(then.error().0 + now.error().0)).ok()?;
    let passed = now.middle().since(then.middle()).0;
    let ahead = i32::try_from(parts(passed.abs_diff(span.0))).ok()?;
    let ahead_ppb = if passed < span.0 { -ahead } else { ahead };
    (error < ERROR_PPB_MAX).then_some(Rate { ahead_ppb, error_ppb: error + WANDER_PPB })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_slow_is_found_out_within_the_hour() {
        let mut drift = Drift::default();
        for minute in 0..=60 {
            // True time runs 30 ppm faster than the clock.
            let steady = Micros::from_secs(60 * minute);
            let time = steady + Micros(30 * 60 * minute);
            drift.note(steady, Claim::around(time, Micros(5_000)));
            match drift.measured() {
                None => assert!(minute < 15),
                Some(rate) => {
                    let off = rate.ahead_ppb.abs_diff(30_000);
                    assert!(off < rate.error_ppb && rate.error_ppb < 32_000, "{rate:?}");
                }
            }
        }
        assert!(drift.measured().is_some_and(|rate| rate.error_ppb < 23_000));
    }

    #[test]
    fn claims_that_are_too_wide_tell_nothing() {
        let mut drift = Drift::default();
        for hour in 0..5 {
            let time = Micros::from_secs(3_600 * hour);
            drift.note(time, Claim::around(time, Micros::from_millis(250)));
        }
        assert!(drift.measured().is_none_or(|rate| rate.error_ppb > 30_000));
    }
}
