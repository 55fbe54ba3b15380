//! A node's clocks, with the errors that the scenario injects.
//!
//! Owns the mapping from simulated time to a node's clock readings. The monotonic clock may run fast or slow, stops
//! while the machine sleeps, and never steps back while a process runs. The wall clock may also jump and freeze. The
//! steady clock belongs to the machine and survives restarts. Corrections to the other two clocks do not affect it; a
//! faulty oscillator affects all three.

use crate::scenario::{Fault, Scenario};
use crate::support::streams::Stream;
use engine::time::{Micros, Now};
use std::cell::Cell;

/// The UTC time at which a simulation starts: 2025-12-31 23:59:48 UTC, microseconds since 1970.
pub(crate) const EPOCH_US: u64 = 1_767_225_588_000_000;
/// The simulated time at which the year ends. Some runs insert a leap second here, which repeats the last second.
pub(crate) const LEAP_SECOND_AT_US: u64 = 12_000_000;
const SECOND_US: u64 = 1_000_000;

/// UTC at a simulated time.
pub(crate) fn utc_us(at_us: u64, has_leap: bool) -> u64 {
    EPOCH_US + at_us - if has_leap && at_us >= LEAP_SECOND_AT_US { SECOND_US } else { 0 }
}

const MILLION: i64 = 1_000_000;

/// The length of `span` on a clock that is fast by `ppm` parts per million.
fn span_at_clock_rate(span: u64, ppm: i64) -> u64 {
    if ppm == 0 {
        return span;
    }
    let rate = u128::try_from(MILLION + ppm).unwrap_or(0);
    let product = u128::from(span) * rate;
    // Dividing 128 bits is many times slower, and clocks are read several times in a turn.
    match u64::try_from(product) {
        Ok(product) => product / MILLION as u64,
        Err(_) => u64::try_from(product / MILLION as u128).expect("runs are short"),
    }
}

/// The clocks of one machine.
#[derive(Clone, Default, Debug)]
pub(crate) struct Clock {
    /// How much too fast the clocks run, in parts per million; above -1,000,000.
    rate_ppm: i64,
    /// The simulated time of the last change to the clocks. The stored clock readings are those of that time.
    since_us: u64,
    monotonic_us: u64,
    wall_us: i64,
    is_wall_frozen: bool,
    /// Whether a pause suspends the whole machine and not just the process.
    sleeps: bool,
    is_asleep: bool,
    wall_error_us: u64,
    steady_us: u64,
    /// The drift of the steady clock while it is healthy.
    drift_ppm: i64,
    /// Whether `rate_ppm` comes from a faulty hardware oscillator, and so also affects the steady clock.
    is_crystal_bad: bool,
    /// Whether the steady clock has been faulty since it was last sampled, as it may be during a pause.
    has_drifted: Cell<bool>,
    has_leap: bool,
    /// Whether the machine is notified of the leap second.
    knows_of_leap: bool,
    /// Total length of the simulated outages, in microseconds. True time advances by it, but simulated time does not.
    skipped_us: u64,
}

/// The maximum drift of a healthy steady clock, in parts per million.
const DRIFT_PPM: i64 = 190;

impl Clock {
    /// Clocks that run at true speed; the wall clock is `skew_us` ahead, and the monotonic clock starts at
    /// `monotonic_us`.
    pub(crate) fn new(monotonic_us: u64, skew_us: i64) -> Self {
        let wall_us = i64::try_from(EPOCH_US).expect("2026 fits") + skew_us;
        Self { monotonic_us, wall_us, wall_error_us: 1_000, steady_us: 1 << 41, ..Self::default() }
    }

    /// Adds a leap second to UTC if `has_leap`. Only machines that are notified of the leap second step their wall
    /// clocks.
    pub(crate) fn with_leap_second(mut self, has_leap: bool, seed: u64, node: u64) -> Self {
        self.has_leap = has_leap;
        self.knows_of_leap = has_leap && !Stream::of(seed, "leap second", node).one_in(4);
        self
    }

    /// Randomly chooses the machine's oscillator drift, whether a pause suspends the whole machine, and a wall clock
    /// error bound that is usually right.
    pub(crate) fn with_random_hardware(mut self, seed: u64, node: u64) -> Self {
        let mut stream = Stream::of(seed, "crystal", node);
        self.drift_ppm = DRIFT_PPM - i64::try_from(stream.between(0, 380)).expect("it is small");
        self.is_crystal_bad = stream.one_in(3);
        self.sleeps = Stream::of(seed, "sleep", node).one_in(3);
        if !stream.one_in(6) {
            self.wall_error_us += self.wall_ahead_us(0).unsigned_abs() + stream.between(0, 5_000);
        }
        self
    }

    /// If the scenario makes time servers report a wrong time, gives the wall clock a realistic error bound, so that
    /// the node believes the servers.
    pub(crate) fn with_scenario_error_bound(mut self, scenario: &Scenario) -> Self {
        if scenario.faults.iter().any(|timed| matches!(timed.fault, Fault::WrongTime { .. })) {
            self.wall_error_us = 250_000;
        }
        self
    }

    fn steady_drift_ppm(&self) -> i64 {
        self.drift_ppm + if self.is_crystal_bad { self.rate_ppm } else { 0 }
    }

    /// The reading of the steady clock (the machine's uncorrected clock, which survives restarts) at a simulated time.
    pub(crate) fn steady_time_at(&self, true_us: u64) -> Micros {
        Micros(
            self.steady_us + span_at_clock_rate(true_us - self.since_us, self.steady_drift_ppm()),
        )
    }

    /// Whether the steady clock's drift has been within tolerance since the last call.
    pub(crate) fn sample_steadiness(&self) -> bool {
        engine::probes::Probe("an oscillator fault begins and ends between two turns")
            .hit_if(self.has_drifted.get() && self.is_steady_drift_in_tolerance());
        !self.has_drifted.take() && self.is_steady_drift_in_tolerance()
    }

    fn is_steady_drift_in_tolerance(&self) -> bool {
        self.steady_drift_ppm().abs() <= DRIFT_PPM
    }

    fn elapsed(&self, true_us: u64) -> u64 {
        span_at_clock_rate(true_us - self.since_us, self.rate_ppm)
    }

    /// The clock readings at a simulated time.
    pub(crate) fn now(&self, true_us: u64) -> Now {
        let elapsed = self.elapsed(true_us);
        let wall_elapsed = if self.is_wall_frozen { 0 } else { elapsed };
        let leaps =
            self.knows_of_leap && self.since_us < LEAP_SECOND_AT_US && true_us >= LEAP_SECOND_AT_US;
        let leap_us = if leaps { SECOND_US.cast_signed() } else { 0 };
        let wall = self.wall_us + i64::try_from(wall_elapsed).expect("runs are short") - leap_us;
        let awake = if self.is_asleep { 0 } else { elapsed };
        Now {
            monotonic: Micros(self.monotonic_us + awake),
            wall: Micros(u64::try_from(wall).unwrap_or(0)),
            wall_error: Micros(self.wall_error_us),
        }
    }

    /// The true UTC time at a simulated time, unaffected by this machine's clock errors.
    pub(crate) fn true_utc(&self, true_us: u64) -> Micros {
        Micros(utc_us(true_us, self.has_leap) + self.skipped_us)
    }

    /// Skips `span_us` of true time without advancing simulated time, as if the machine had been off.
    pub(crate) fn skip_true_time(&mut self, true_us: u64, span_us: u64) {
        self.skipped_us += span_us;
        self.jump(true_us, span_us.cast_signed());
    }

    /// Sets the wall clock to `ahead_us` after true time.
    pub(crate) fn set_wall_offset(&mut self, true_us: u64, ahead_us: i64) {
        self.repair(true_us);
        self.jump(true_us, ahead_us);
    }

    /// How far the wall clock is ahead of true time, microseconds.
    pub(crate) fn wall_ahead_us(&self, true_us: u64) -> i64 {
        let wall_us = i64::try_from(self.now(true_us).wall.0).expect("wall times fit");
        wall_us - self.true_utc(true_us).0.cast_signed()
    }

    /// The earliest simulated time, not before `from_us`, at which the monotonic clock has reached
    /// `deadline`.
    pub(crate) fn simulated_time_of(&self, deadline: Micros, from_us: u64) -> u64 {
        let span = deadline.0.saturating_sub(self.monotonic_us);
        let true_span = if self.rate_ppm == 0 {
            span
        } else {
            let rate = i128::from(MILLION + self.rate_ppm);
            let true_span = (i128::from(span) * i128::from(MILLION) + rate - 1) / rate;
            u64::try_from(true_span).unwrap_or(u64::MAX)
        };
        self.since_us.saturating_add(true_span).max(from_us)
    }

    /// Makes the current readings the new reference point, so that rates and offsets can change.
    fn reset_reference_point(&mut self, true_us: u64) {
        let now = self.now(true_us);
        self.steady_us = self.steady_time_at(true_us).0;
        self.since_us = true_us;
        self.monotonic_us = now.monotonic.0;
        self.wall_us = i64::try_from(now.wall.0).expect("wall times fit");
    }

    /// Makes the monotonic and wall clocks run fast by `ppm` parts per million from now on.
    pub(crate) fn set_rate(&mut self, true_us: u64, ppm: i64) {
        self.reset_reference_point(true_us);
        self.rate_ppm = ppm.max(1 - MILLION);
        *self.has_drifted.get_mut() |= !self.is_steady_drift_in_tolerance();
    }

    /// Steps the wall clock by `by_us`.
    pub(crate) fn jump(&mut self, true_us: u64, by_us: i64) {
        self.reset_reference_point(true_us);
        self.wall_us = self.wall_us.saturating_add(by_us).max(0);
    }

    /// Freezes the wall clock until `repair` is called.
    pub(crate) fn freeze(&mut self, true_us: u64) {
        self.reset_reference_point(true_us);
        self.is_wall_frozen = true;
    }

    /// Begins a pause of the process. If the whole machine sleeps, its monotonic clock stops too.
    pub(crate) fn pause(&mut self, true_us: u64) {
        self.reset_reference_point(true_us);
        self.is_asleep = self.sleeps;
    }

    /// Ends a pause.
    pub(crate) fn resume(&mut self, true_us: u64) {
        self.reset_reference_point(true_us);
        self.is_asleep = false;
    }

    /// Sets the wall clock to true time.
    pub(crate) fn repair(&mut self, true_us: u64) {
        self.reset_reference_point(true_us);
        self.is_wall_frozen = false;
        self.wall_us = self.true_utc(true_us).0.cast_signed();
    }

    /// Resets the monotonic clock for a new process, to a reading unrelated to that of the previous process.
    pub(crate) fn restart(&mut self, true_us: u64, monotonic_us: u64) {
        self.resume(true_us);
        self.monotonic_us = monotonic_us;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_reached_when_the_clock_says_so_and_not_before() {
        for ppm in [-900_000, -7, 0, 13, 200_000] {
            let mut clock = Clock::new(1_000, 0);
            clock.set_rate(500, ppm);
            for deadline in [1_500, 1_501, 2_000, 123_457] {
                let when = clock.simulated_time_of(Micros(deadline), 500);
                assert!(clock.now(when).monotonic.0 >= deadline, "{ppm} ppm, {deadline}");
                assert!(when == 500 || clock.now(when - 1).monotonic.0 < deadline);
            }
        }
    }

    #[test]
    fn the_monotonic_clock_never_steps_back_whatever_the_wall_clock_does() {
        let mut clock = Clock::new(0, 0);
        let before = clock.now(1_000).monotonic;
        clock.jump(1_000, -5_000_000);
        clock.freeze(1_000);
        clock.set_rate(1_000, -999_999);
        assert!(clock.now(1_000).monotonic >= before);
        assert_eq!(clock.now(2_000).wall, Micros(EPOCH_US + 1_000 - 5_000_000));
        clock.repair(3_000);
        assert_eq!(clock.now(3_000).wall, Micros(EPOCH_US + 3_000));
    }

    #[test]
    fn only_the_monotonic_clock_stands_still_while_the_machine_sleeps() {
        let mut clock = Clock::new(7, 0);
        let steady = clock.steady_time_at(1_000);
        clock.sleeps = true;
        clock.pause(1_000);
        clock.resume(61_000);
        assert_eq!(clock.now(61_500).monotonic, Micros(1_507));
        assert_eq!(clock.now(61_500).wall, Micros(EPOCH_US + 61_500));
        assert_eq!(clock.steady_time_at(61_000).since(steady), Micros(60_000));
    }
}
