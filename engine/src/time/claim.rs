//! Time intervals ([`Claim`]) that are asserted to contain the true time.
//!
//! Advancing an interval in time, or combining it with others, gives an interval that still contains the true time.
//! Bounds are always rounded outwards. Next: `timekeeping`, which exchanges intervals between members, and `hlc`, which
//! steers log time by them.

use crate::time::Micros;
use bincode::{Decode, Encode};

const BILLION: i64 = 1_000_000_000;

/// An interval that is asserted to contain the true time. Its bounds are microseconds since 1970-01-01 UTC.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Claim {
    /// The lower bound, inclusive.
    pub earliest: Micros,
    /// The upper bound, inclusive.
    pub latest: Micros,
}

impl Claim {
    /// The time interval from `earliest` to `latest`.
    #[must_use]
    pub const fn between(earliest: Micros, latest: Micros) -> Self {
        Self { earliest, latest }
    }

    /// The time interval for a clock that reads `time` and is off by at most `error`.
    #[must_use]
    pub fn around(time: Micros, error: Micros) -> Self {
        Self { earliest: time - error, latest: time + error }
    }

    /// The midpoint, which is the best estimate.
    #[must_use]
    pub const fn middle(&self) -> Micros {
        Micros(self.earliest.0 + self.latest.since(self.earliest).0 / 2)
    }

    /// The maximum error of the midpoint.
    #[must_use]
    pub const fn error(&self) -> Micros {
        Micros(self.latest.since(self.earliest).0.div_ceil(2))
    }

    /// Whether the interval contains `time`.
    #[must_use]
    pub fn allows(&self, time: Micros) -> bool {
        (self.earliest..=self.latest).contains(&time)
    }

    /// The intersection of two time intervals; `None` if they do not overlap.
    #[must_use]
    pub fn meet(&self, other: &Self) -> Option<Self> {
        let both = Self {
            earliest: self.earliest.max(other.earliest),
            latest: self.latest.min(other.latest),
        };
        (both.earliest <= both.latest).then_some(both)
    }

    /// The interval that contains true time after `span` has elapsed on a clock of this rate. The rate's error widens
    /// it.
    #[must_use]
    pub fn aged(&self, span: Micros, rate: &Rate) -> Self {
        let [least, most] = rate.true_span(span);
        Self { earliest: self.earliest + least, latest: self.latest + most }
    }
}

/// The rate of true time relative to an uncorrected clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rate {
    /// How much faster true time passes than the clock, in parts per billion.
    pub ahead_ppb: i32,
    /// The maximum error of `ahead_ppb`.
    pub error_ppb: u32,
}

impl Rate {
    /// The rate of an unmeasured clock that drifts by at most `drift_ppm` parts per million.
    #[must_use]
    pub const fn unknown(drift_ppm: u32) -> Self {
        Self { ahead_ppb: 0, error_ppb: drift_ppm.saturating_mul(1_000) }
    }

    /// The minimum and maximum true time that elapses while the clock advances by `span`.
    #[must_use]
    #[inline]
    pub fn true_span(&self, span: Micros) -> [Micros; 2] {
        let (ahead, error) = (i64::from(self.ahead_ppb), i64::from(self.error_ppb));
        let least = billionths(span, ahead - error);
        let most = -billionths(span, -(ahead + error));
        [least, most].map(|gain| {
            Micros(u64::try_from((i128::from(span.0) + gain).max(0)).unwrap_or(u64::MAX))
        })
    }
}

/// So many billionths of `span`, in microseconds and rounded down.
#[inline]
fn billionths(span: Micros, parts: i64) -> i128 {
    // Dividing 128 bits is many times slower, and a healthy clock needs it only for spans of more than a year.
    match i64::try_from(span.0).ok().and_then(|span| span.checked_mul(parts)) {
        Some(product) => product.div_euclid(BILLION).into(),
        None => (i128::from(span.0) * i128::from(parts)).div_euclid(BILLION.into()),
    }
}

/// An interval that contains true time, if fewer than half of the `sources` time sources are wrong. `claims` are the
/// intervals reported by the sources that answered.
///
/// If at most `f` sources are wrong, true time is in all but `f` intervals. The result spans from the first to the last
/// instant that is in that many intervals. Neither the narrowest range shared by most intervals (Marzullo, 1984) nor
/// the search for the fewest wrong sources (RFC 5905) is safe: a slightly wrong interval that still overlaps the others
/// could move their result off true time.
#[must_use]
pub fn agree(claims: &[Claim], sources: usize) -> Option<Claim> {
    let wrong_max = sources.saturating_sub(1) / 2;
    let needed = claims.len().checked_sub(wrong_max).filter(|needed| *needed > 0)?;
    // Sources are few, so counting at each bound is quicker than sorting the bounds.
    let is_shared = |at: &Micros| claims.iter().filter(|claim| claim.allows(*at)).count() >= needed;
    let earliest = claims.iter().map(|claim| claim.earliest).filter(is_shared).min()?;
    let latest = claims.iter().map(|claim| claim.latest).filter(is_shared).max()?;
    Some(Claim { earliest, latest })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(earliest: u64, latest: u64) -> Claim {
        Claim::between(Micros(earliest), Micros(latest))
    }

    #[test]
    fn one_of_three_cannot_lead_the_others_astray() {
        let truth = [claim(90, 110), claim(95, 120)];
        let with = |lie| agree(&[truth[0], truth[1], lie], 3);
        assert_eq!(with(claim(5_000, 5_010)), Some(claim(95, 110)));
        // A wrong interval that overlaps another widens the result, which still contains true time.
        assert_eq!(with(claim(115, 130)), Some(claim(95, 120)));
        assert_eq!(agree(&[truth[0], claim(5_000, 5_010)], 3), Some(claim(90, 5_010)));
        assert_eq!(agree(&[truth[0]], 3), None, "it may be the one that is wrong");
        assert_eq!(agree(&[truth[0]], 1), Some(truth[0]));
        assert_eq!(agree(&[], 1), None);
        assert_eq!(agree(&[claim(0, 1), claim(5, 6), claim(10, 11)], 3), None);
    }

    #[test]
    fn a_claim_grows_by_what_the_clock_may_be_off() {
        let hour = Micros::from_secs(3_600);
        let aged = claim(1_000, 2_000).aged(hour, &Rate::unknown(200));
        assert_eq!(aged, claim(1_000 + 3_600_000_000 - 720_000, 2_000 + 3_600_000_000 + 720_000));
        let slow = Rate { ahead_ppb: 50_000, error_ppb: 10_000 };
        let aged = claim(0, 0).aged(hour, &slow);
        assert_eq!(aged, claim(3_600_000_000 + 144_000, 3_600_000_000 + 216_000));
        assert_eq!(claim(5, 5).aged(Micros(1), &slow), claim(6, 7), "rounded outwards");
    }

    #[test]
    fn intervals_that_only_touch_agree_on_that_instant() {
        assert_eq!(agree(&[claim(0, 5), claim(5, 9)], 2), Some(claim(5, 5)));
    }

    #[test]
    fn spans_are_rounded_alike_whether_or_not_they_fit_into_64_bits() {
        for parts in [-200_001, 200_001] {
            let longest = (i64::MAX / 200_001).cast_unsigned();
            for span in [0, 1, longest, longest + 1, u64::MAX] {
                let exact = (i128::from(span) * i128::from(parts)).div_euclid(1_000_000_000);
                assert_eq!(billionths(Micros(span), parts), exact, "{parts} of {span}");
            }
        }
    }
}
