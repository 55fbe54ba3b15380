//! A rate limit, and its arithmetic: the generic cell rate algorithm (ITU-T I.371, annex A) on log time. Since level 11.
//!
//! Its only state is the end of a *debt*. Each delivery adds one interval to the debt, and none is allowed that would
//! take it beyond `burst` intervals.

use super::invalid::{Invalid, check_count, check_millis};
use bincode::{Decode, Encode};
use engine::hlc::Hlc;
use engine::limits::RATE_PERIOD_MILLIS_MAX;

/// Timestamps in a millisecond. Intervals are counted in these, so that high rates stay exact.
const TICKS_PER_MILLI: u64 = Hlc::from_millis(1).0;
const DEFAULT_BURST_MILLIS: u64 = 100;

/// At most `count` deliveries in a period, evenly spaced: any time T has at most `burst + count × T / period` of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Rate {
    /// At least 1.
    pub count: u32,
    /// 1 ms to 31 days.
    pub period_millis: u64,
    /// How many deliveries may happen at once: at least 1, and at most 31 days' worth.
    pub burst: u32,
}

impl Rate {
    /// A rate whose burst is a tenth of a second's worth, rounded up.
    #[must_use]
    pub fn new(count: u32, period_millis: u64) -> Self {
        let burst = (u64::from(count) * DEFAULT_BURST_MILLIS).div_ceil(period_millis.max(1));
        Self { count, period_millis, burst: burst.try_into().unwrap_or(u32::MAX) }
    }

    /// Like [`new`](Self::new), with a period of one second.
    #[must_use]
    pub fn per_second(count: u32) -> Self {
        Self::new(count, 1_000)
    }

    /// Sets [`burst`](Self::burst).
    #[must_use]
    pub fn burst(self, burst: u32) -> Self {
        Self { burst, ..self }
    }

    /// Checks the ranges of the fields.
    ///
    /// # Errors
    /// One is out of range.
    pub fn check(self) -> Result<(), Invalid> {
        check_count(self.count.into(), u32::MAX as usize)?;
        check_millis(self.period_millis, 1, RATE_PERIOD_MILLIS_MAX)?;
        let burst_max = u64::from(self.count) * RATE_PERIOD_MILLIS_MAX / self.period_millis;
        check_count(self.burst.into(), burst_max.min(u32::MAX.into()) as usize)
    }

    /// The time that this many deliveries take.
    pub(crate) fn millis_for(self, deliveries: u64) -> u64 {
        deliveries.saturating_mul(self.period_millis) / u64::from(self.count)
    }

    fn interval(self) -> u64 {
        (self.period_millis * TICKS_PER_MILLI).div_ceil(self.count.into())
    }

    /// How many deliveries are allowed at `now`.
    pub(crate) fn allowance(self, debt_end: Hlc, now: Hlc) -> u64 {
        let owed = debt_end.0.saturating_sub(whole_millis(now).0).div_ceil(self.interval());
        u64::from(self.burst).saturating_sub(owed)
    }

    /// The end of the debt after further deliveries at `now`.
    pub(crate) fn charge(self, debt_end: Hlc, now: Hlc, deliveries: u64) -> Hlc {
        Hlc(debt_end.max(whole_millis(now)).0.saturating_add(deliveries * self.interval()))
    }

    /// The end of the debt without one of its deliveries.
    pub(crate) fn refund(self, debt_end: Hlc) -> Hlc {
        Hlc(debt_end.0.saturating_sub(self.interval()))
    }

    /// The first millisecond in which a delivery is allowed.
    pub(crate) fn next_delivery(self, debt_end: Hlc) -> Hlc {
        let ticks = debt_end.0.saturating_sub(u64::from(self.burst - 1) * self.interval());
        Hlc::from_millis(ticks.div_ceil(TICKS_PER_MILLI))
    }

    /// Like [`is_binding`](Self::is_binding), at a moment when a delivery is allowed.
    pub(crate) fn is_bottleneck(self, debt_end: Hlc, now: Hlc) -> bool {
        self.is_binding(Hlc(debt_end.0.saturating_add(self.interval())), now)
    }

    /// Whether more than half of the burst is used up. A busy limit allows single deliveries for moments only.
    pub(crate) fn is_binding(self, debt_end: Hlc, now: Hlc) -> bool {
        2 * self.allowance(debt_end, now) < u64::from(self.burst)
    }
}

/// The logical counter of a timestamp is no time.
pub(crate) fn whole_millis(now: Hlc) -> Hlc {
    Hlc::from_millis(now.millis())
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_greedy_consumer_gets_no_more_than_the_limit_and_waits_no_longer_than_it_must(
            (count, period_millis, burst) in (1..5_000_u32, 1..3_000_u64, 1..50_u32),
            pauses in proptest::collection::vec(0..400_u64, 1..40),
        ) {
            let rate = Rate::new(count, period_millis).burst(burst);
            let (mut debt_end, mut millis, mut taken) = (Hlc::ZERO, 1_000_000, Vec::new());
            for pause in pauses {
                millis += pause;
                let now = Hlc::from_millis(millis).next();
                let allowed = rate.allowance(debt_end, now);
                prop_assert_eq!(allowed > 0, rate.next_delivery(debt_end) <= now);
                debt_end = rate.charge(debt_end, now, allowed);
                taken.push((millis, allowed));
            }
            prop_assert_eq!(taken[0].1, u64::from(burst));
            for (from, (start, _)) in taken.iter().enumerate() {
                let mut sum = 0;
                for (end, allowed) in &taken[from..] {
                    sum += allowed;
                    prop_assert!(sum <= u64::from(burst) + (end - start) * u64::from(count) / period_millis);
                }
            }
        }
    }

    #[test]
    fn the_default_burst_is_a_tenth_of_a_second_and_at_least_one() {
        let rates = [(1, 60_000), (10, 1_000), (11, 1_000), (500, 1_000)];
        assert_eq!(rates.map(|(count, millis)| Rate::new(count, millis).burst), [1, 1, 2, 50]);
    }
}
