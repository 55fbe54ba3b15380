//! Hybrid logical clock: 48 bits of milliseconds and a 16-bit counter in one `u64` (Kulkarni et al.,
//! "Logical Physical Clocks", 2014).
//!
//! Guarantees that timestamps (*stamps*) strictly increase. The order of entries is decided by the log, not by this
//! clock: the leader stamps each entry with `max(clock, last + 1)`, so timestamps are consistent with log order but do
//! not define it. Next: `engine` stamps entries, `queue` measures leases and windows in stamps.

use crate::time::claim::Claim;
use crate::time::{Micros, Now};
use alloc::format;
use alloc::string::String;
use bincode::{Decode, Encode};
use core::fmt;

/// A hybrid logical clock timestamp. Ordered by milliseconds first, then by the counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Encode, Decode)]
pub struct Hlc(pub u64);

const COUNTER_BITS: u32 = 16;
const COUNTER_MASK: u64 = (1 << COUNTER_BITS) - 1;
const MILLIS_MAX: u64 = (1 << 48) - 1;
/// Wall clocks are clamped to the year 6429, so that timestamps can keep increasing without overflow.
const WALL_MILLIS_MAX: u64 = MILLIS_MAX / 2;

impl Hlc {
    /// The lowest timestamp, earlier than that of any entry.
    pub const ZERO: Self = Self(0);

    /// The timestamp for `millis`, with a logical counter of 0; the time saturates at 48 bits (year 10889).
    #[must_use]
    pub const fn from_millis(millis: u64) -> Self {
        let millis = if millis > MILLIS_MAX { MILLIS_MAX } else { millis };
        Self(millis << COUNTER_BITS)
    }

    /// Milliseconds since 1970-01-01 UTC, according to the clock that issued the timestamp.
    #[must_use]
    pub const fn millis(self) -> u64 {
        self.0 >> COUNTER_BITS
    }

    /// The logical counter, which orders the timestamps within one millisecond: 0 to 65,535.
    #[must_use]
    pub const fn counter(self) -> u16 {
        (self.0 & COUNTER_MASK) as u16
    }

    /// Formats the timestamp's wall-clock time as in RFC 3339, in UTC with milliseconds.
    #[must_use]
    pub fn to_rfc3339(self) -> String {
        let millis = self.millis();
        let (days, in_day) = (millis / 86_400_000, millis % 86_400_000);
        let (year, month, day) = civil_from_days(days);
        let (hour, minute) = (in_day / 3_600_000, in_day / 60_000 % 60);
        let (second, milli) = (in_day / 1_000 % 60, in_day % 1_000);
        format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z")
    }

    /// The next greater timestamp. If the counter overflows, it carries into the milliseconds.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The timestamp `millis` milliseconds later, with the same counter. Used for deadlines in log time.
    #[must_use]
    pub const fn after_millis(self, millis: u64) -> Self {
        Self(self.0.saturating_add(millis << COUNTER_BITS))
    }
}

/// The date of a day since 1970-01-01 (Hinnant, "chrono-compatible low-level date algorithms").
fn civil_from_days(days: u64) -> (u64, u64, u64) {
    let shifted = days + 719_468;
    let (era, day_of_era) = (shifted / 146_097, shifted % 146_097);
    let year_of_era =
        (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 { shifted_month + 3 } else { shifted_month - 9 };
    (year_of_era + era * 400 + u64::from(month <= 2), month, day)
}

impl fmt::Display for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03}+{}", self.millis() / 1_000, self.millis() % 1_000, self.counter())
    }
}

/// The end of the month in which an instant lies, both in microseconds since 1970-01-01 UTC.
pub(crate) fn month_end(time: Micros) -> Micros {
    const DAY_MICROS: u64 = 24 * 60 * 60 * 1_000_000;
    let today = time.0 / DAY_MICROS;
    let month = |day| civil_from_days(day).1;
    let next = (today + 1..today + 32).find(|day| month(*day) != month(today));
    Micros(next.unwrap_or(today + 31) * DAY_MICROS)
}

/// The rate at which log time is corrected while it is outside the time source's error interval: by one eighth of the
/// elapsed time. An error of 8 s is corrected in about a minute, and a clock that jumps by a day does not end every
/// lease and dedup window at once.
const FAST_SLEW_DIVISOR: u64 = 8;
/// The rate at which log time is corrected while it is within the time source's error interval: 500 parts per million.
const SLOW_SLEW_DIVISOR: u64 = 2_000;
/// How long the clock keeps its `ReferencePoint` before renewing it. Renewing it for every timestamp would round the
/// gradual correction to zero, as timestamps are often only microseconds apart.
const REFERENCE_AGE_MAX: Micros = Micros::from_millis(10);
/// A correction of this size renews the `ReferencePoint` early. Until then it is provisional: if the time source
/// changes sides, twice the amount is taken back at once.
const REFERENCE_RENEWAL_CORRECTION: Micros = Micros(250);

/// The time source towards which log time is gradually corrected (slewed).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum SlewTarget {
    /// A wall clock. Log time speeds up to catch up with it, but never slows down for it.
    Wall(Micros),
    /// The interval that the voters agree contains the true time. Log time speeds up or slows down to match it.
    Time(Claim),
    /// No time source: log time advances with the monotonic clock. The wall time given is used only if no timestamp was
    /// ever seen.
    Pace(Micros),
}

/// Issues strictly increasing timestamps, even if the wall clock jumps.
///
/// Between two timestamps, log time advances as measured by a monotonic clock, and is slewed towards its time source, a
/// [`SlewTarget`]. It is stepped to that source only after startup, while the process has seen no timestamps other than
/// those recovered from disk.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Clock {
    last: Hlc,
    reference: Option<ReferencePoint>,
}

/// A reading of the monotonic clock and the log time at that moment, in microseconds. Later log times are extrapolated
/// from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ReferencePoint {
    clock: Micros,
    log: Micros,
    /// Whether `log` is only an estimate, based on a timestamp of unknown age recovered from disk. If so, it may still
    /// jump forward once the cluster's time is known.
    is_guess: bool,
}

impl Clock {
    /// Creates a clock after a restart. `last` is the newest timestamp on the disk, written an unknown time ago.
    #[must_use]
    pub const fn recovered(last: Hlc) -> Self {
        Self { last, reference: None }
    }

    /// The greatest timestamp that this clock has issued or observed.
    #[must_use]
    pub const fn last(&self) -> Hlc {
        self.last
    }

    /// The timestamp, in milliseconds, that a log entry created now would get.
    #[must_use]
    pub fn log_millis(&self, now: Now) -> u64 {
        self.log_time(now.monotonic, &SlewTarget::Wall(now.wall)).as_millis()
    }

    /// Whether log time has been initialised since the process started, from a time source or from another member's
    /// timestamp. From then on it is only corrected gradually.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.reference.is_some_and(|reference| !reference.is_guess)
    }

    /// The log time at the monotonic clock reading `clock`, slewed towards the time source `guide`.
    #[must_use]
    pub fn log_time(&self, clock: Micros, guide: &SlewTarget) -> Micros {
        let last = Micros::from_millis(self.last.millis());
        let wall_max = Micros::from_millis(WALL_MILLIS_MAX);
        let Some(ReferencePoint { clock: since, log, is_guess }) = self.reference else {
            return match guide {
                SlewTarget::Wall(wall) => last.max((*wall).min(wall_max)),
                SlewTarget::Time(claim) => last.max(claim.middle().min(wall_max)),
                SlewTarget::Pace(wall) if self.last == Hlc::ZERO => (*wall).min(wall_max),
                SlewTarget::Pace(_) => last,
            };
        };
        let elapsed = clock.since(since);
        let measured = log + elapsed;
        match guide {
            SlewTarget::Wall(wall) => {
                let fastest = measured + Micros(elapsed.0 / FAST_SLEW_DIVISOR);
                (*wall).min(wall_max).clamp(measured, fastest)
            }
            SlewTarget::Time(claim) if is_guess => measured.max(claim.middle().min(wall_max)),
            SlewTarget::Time(claim) => {
                let share =
                    if claim.allows(measured) { SLOW_SLEW_DIVISOR } else { FAST_SLEW_DIVISOR };
                let change = Micros(elapsed.0 / share);
                claim.middle().min(wall_max).clamp(measured - change, measured + change)
            }
            SlewTarget::Pace(_) => measured,
        }
    }

    /// Issues a timestamp greater than all earlier ones.
    pub fn stamp(&mut self, now: Now) -> Hlc {
        self.stamp_led(now.monotonic, &SlewTarget::Wall(now.wall))
    }

    /// Like [`stamp`](Self::stamp), but follows the time source `guide`. The monotonic reading `clock` must never
    /// decrease.
    pub fn stamp_led(&mut self, clock: Micros, guide: &SlewTarget) -> Hlc {
        let log = self.log_time(clock, guide);
        self.last = self.last.next().max(Hlc::from_millis(log.as_millis()));
        // A counter overflow carries into the timestamp's milliseconds, and log time must not fall behind those.
        let carried = Micros::from_millis(self.last.millis());
        let is_guess = match (guide, self.reference) {
            (SlewTarget::Pace(_), None) => true,
            (SlewTarget::Pace(_), Some(reference)) => reference.is_guess,
            (SlewTarget::Wall(_) | SlewTarget::Time(_), _) => false,
        };
        let is_due = self.reference.is_none_or(|reference| {
            let age = clock.since(reference.clock);
            let correction = Micros(log.0.abs_diff((reference.log + age).0));
            age >= REFERENCE_AGE_MAX
                || correction >= REFERENCE_RENEWAL_CORRECTION
                || reference.is_guess != is_guess
        });
        if is_due || carried > log {
            self.reference = Some(ReferencePoint { clock, log: log.max(carried), is_guess });
        }
        self.last
    }

    /// Records a timestamp issued by another clock, so that later timestamps of this clock exceed it.
    pub fn observe(&mut self, stamp: Hlc, now: Now) {
        self.observe_at(stamp, now.monotonic);
    }

    /// Like [`observe`](Self::observe), but takes only the monotonic clock's reading.
    pub fn observe_at(&mut self, stamp: Hlc, clock: Micros) {
        if stamp <= self.last {
            return;
        }
        // Keep the reference point while timestamps stay within one millisecond: renewing it each time would lose the
        // elapsed fraction of a millisecond.
        if stamp.millis() != self.last.millis() || self.reference.is_none() {
            let log = Micros::from_millis(stamp.millis());
            self.reference = Some(ReferencePoint { clock, log, is_guess: false });
        }
        self.last = stamp;
    }

    /// Like [`observe_at`](Self::observe_at), but a timestamp that was delayed in transit does not set log time back.
    pub(crate) fn observe_without_going_back(
        &mut self,
        stamp: Hlc,
        clock: Micros,
        guide: &SlewTarget,
    ) {
        let (before, own) = (self.reference, self.log_time(clock, guide));
        self.observe_at(stamp, clock);
        let (Some(before), Some(reference)) = (before, &mut self.reference) else { return };
        // Subtract a margin that exceeds the drift between two healthy clocks, so that this clock never runs ahead of
        // the leader's.
        let own = own - Micros(clock.since(before.clock).0.div_ceil(SLOW_SLEW_DIVISOR));
        let own = match guide {
            SlewTarget::Wall(_) => return,
            SlewTarget::Time(claim) => own.min(claim.latest),
            SlewTarget::Pace(_) => own,
        };
        if reference.clock == clock {
            reference.log = reference.log.max(own);
        }
    }

    /// Steps log time to `log` at the monotonic reading `clock`. Afterwards it is only corrected gradually (slewed).
    pub(crate) fn step_log_time(&mut self, clock: Micros, log: Micros) {
        let log = log.min(Micros::from_millis(WALL_MILLIS_MAX));
        let log = log.max(Micros::from_millis(self.last.millis()));
        self.reference = Some(ReferencePoint { clock, log, is_guess: false });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(monotonic_millis: u64, wall_millis: u64) -> Now {
        Now {
            monotonic: Micros::from_millis(monotonic_millis),
            wall: Micros::from_millis(wall_millis),
            wall_error: Micros::ZERO,
        }
    }

    #[test]
    fn stamps_rise_while_the_wall_clock_stands_still() {
        let mut clock = Clock::default();
        let first = clock.stamp(at(0, 1_000));
        let second = clock.stamp(at(0, 1_000));
        assert!(first < second);
        assert_eq!(second.millis(), 1_000);
    }

    #[test]
    fn log_time_goes_on_at_the_monotonic_pace_after_the_wall_clock_steps_back() {
        let mut clock = Clock::default();
        let _ = clock.stamp(at(0, 100_000));
        assert_eq!(clock.stamp(at(5_000, 10)).millis(), 105_000);
    }

    #[test]
    fn a_wall_clock_that_jumps_ahead_is_followed_slowly() {
        let mut clock = Clock::default();
        let _ = clock.stamp(at(0, 100_000));
        assert_eq!(clock.stamp(at(8_000, 100_000_000)).millis(), 109_000);
    }

    #[test]
    fn a_wall_clock_that_jumps_ahead_is_followed_as_slowly_by_a_leader_that_stamps_often() {
        let mut clock = Clock::default();
        let _ = clock.stamp(at(0, 100_000));
        let wall = Micros::from_secs(1_000_000);
        let mut last = Hlc::ZERO;
        for micros in (0..=8_000_000).step_by(100) {
            let now = Now { monotonic: Micros(micros), wall, wall_error: Micros::ZERO };
            last = clock.stamp(now);
        }
        assert!((108_900..=109_000).contains(&last.millis()), "{last}");
    }

    #[test]
    fn log_time_loses_no_fractions_while_the_wall_clock_is_behind() {
        let mut clock = Clock::default();
        let _ = clock.stamp(at(0, 100_000));
        let mut last = Hlc::ZERO;
        for micros in (0..=1_900_000).step_by(1_900) {
            last = clock.stamp(Now { monotonic: Micros(micros), ..Now::default() });
        }
        assert_eq!(last.millis(), 101_900);
    }

    #[test]
    fn a_stamp_from_disk_lets_the_wall_clock_decide() {
        let mut clock = Clock::recovered(Hlc::from_millis(1_000));
        assert_eq!(clock.stamp(at(0, 90_000)).millis(), 90_000);
    }

    #[test]
    fn a_full_counter_carries_into_the_milliseconds() {
        let full = Hlc((7 << COUNTER_BITS) | COUNTER_MASK);
        assert_eq!(full.next(), Hlc::from_millis(8));
    }

    #[test]
    fn an_observed_stamp_is_exceeded_by_the_next() {
        let mut clock = Clock::default();
        clock.observe(Hlc::from_millis(5_000), at(0, 1));
        assert!(clock.stamp(at(0, 1)) > Hlc::from_millis(5_000));
    }
    /// Issues a timestamp every 3 ms for `minutes`, on a clock without drift. Returns the final log time and true time.
    fn run_with_cluster_time(clock: &mut Clock, minutes: u64, off: i64) -> (u64, u64) {
        let (mut last, start) = (Hlc::ZERO, 1_000_000_000);
        let mut truth = start;
        for millis in (0..minutes * 60_000).step_by(3) {
            truth = start + millis * 1_000;
            let claim = Claim::around(Micros(truth.wrapping_add_signed(off)), Micros(2_000));
            last = clock.stamp_led(Micros::from_millis(millis), &SlewTarget::Time(claim));
        }
        (last.millis(), truth / 1_000)
    }

    #[test]
    fn log_time_that_is_wrong_is_led_to_the_clusters_time_in_either_direction() {
        for ahead in [-60_000, 60_000_i64] {
            let mut clock = Clock::default();
            let first = Hlc::from_millis(1_000_000_u64.wrapping_add_signed(ahead));
            clock.observe_at(first, Micros::ZERO);
            let (log, truth) = run_with_cluster_time(&mut clock, 7, 0);
            assert!(log.abs_diff(truth) > 2_000, "an eighth of seven minutes is less than one");
            let mut clock = Clock::default();
            clock.observe_at(first, Micros::ZERO);
            let (log, truth) = run_with_cluster_time(&mut clock, 9, 0);
            assert!(log.abs_diff(truth) <= 3, "{log} and {truth}");
        }
    }

    #[test]
    fn log_time_that_may_be_right_is_led_gently() {
        let mut clock = Clock::default();
        clock.observe_at(Hlc::from_millis(1_000_001), Micros::ZERO);
        let gentle = SlewTarget::Time(Claim::around(Micros(1_000_015_000), Micros(20_000)));
        let log = clock.log_time(Micros::from_millis(8), &gentle);
        assert_eq!(log, Micros(1_000_009_004));
    }

    #[test]
    fn a_stamp_from_disk_is_set_forward_once_by_the_first_claim() {
        let mut clock = Clock::recovered(Hlc::from_millis(1_000));
        let pace = SlewTarget::Pace(Micros::from_millis(90_000));
        assert_eq!(
            clock.stamp_led(Micros::ZERO, &pace).millis(),
            1_000,
            "no wall clock may do that"
        );
        assert_eq!(clock.stamp_led(Micros::from_millis(50), &pace).millis(), 1_050);
        assert!(!clock.is_settled());
        let claim = SlewTarget::Time(Claim::around(Micros::from_millis(80_000), Micros(1_000)));
        assert_eq!(clock.stamp_led(Micros::from_millis(60), &claim).millis(), 80_000);
        assert!(clock.is_settled());
        let claim = SlewTarget::Time(Claim::around(Micros::from_millis(900_000), Micros(1_000)));
        assert_eq!(clock.stamp_led(Micros::from_millis(860), &claim).millis(), 80_900);
    }

    #[test]
    fn a_stamp_that_comes_late_is_not_taken_for_the_present() {
        let (mut clock, pace) = (Clock::default(), SlewTarget::Pace(Micros::ZERO));
        clock.observe_without_going_back(Hlc::from_millis(100_000), Micros::ZERO, &pace);
        let mut wrong = clock;
        let late = Micros::from_secs(5);
        clock.observe_without_going_back(Hlc::from_millis(100_010), late, &pace);
        assert_eq!(clock.log_time(late, &pace).as_millis(), 104_997);
        // Cluster time shows that this member's own clock ran too fast.
        let time = SlewTarget::Time(Claim::around(Micros::from_millis(100_010), Micros(1_000)));
        wrong.observe_without_going_back(Hlc::from_millis(100_010), late, &time);
        assert_eq!(wrong.log_time(late, &pace).as_millis(), 100_011);
    }

    #[test]
    fn a_month_ends_where_the_next_one_begins() {
        let end = |seconds| month_end(Micros::from_secs(seconds)).0 / 1_000_000;
        assert_eq!(end(1_798_761_599), 1_798_761_600, "2026-12-31");
        assert_eq!(end(1_798_761_600), 1_801_440_000, "2027-01-01");
        assert_eq!(end(1_835_400_000), 1_835_481_600, "2028-02-29");
    }
}
