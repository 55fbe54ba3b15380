//! The clock readings that the engine gets.

use super::loop_timer::LoopTimer;
use crate::metrics::LoopTime;
use crate::ports::ClockPort;
use engine::time::{Micros, Now};
use std::time::Duration;
use tokio::time::Instant;

/// Tracks three clocks: tokio's timer clock, which stops during suspend; the boot clock of the `ClockPort`, which keeps
/// running and therefore measures leases and timeouts; and the steady clock, which is never adjusted.
pub(super) struct Clock<C> {
    /// When the node started, on tokio's timer clock.
    origin: Instant,
    /// When the node started, on the boot clock of the `ClockPort`, if it has one.
    port_origin: Option<Duration>,
    /// How far tokio's timer clock, which stops during suspend, lags behind the boot clock.
    lag: Micros,
    /// The last reading of the steady clock (monotonic, and never adjusted by NTP).
    steady: Micros,
    /// Overrides the `ClockPort`'s bound on the error of the wall clock.
    wall_error: Option<Micros>,
    loop_timer: LoopTimer,
    port: C,
}

impl<C: ClockPort> Clock<C> {
    pub(super) fn new(mut port: C, wall_error: Option<Micros>) -> Self {
        let port_origin = port.since_boot();
        let (origin, lag, steady) = (Instant::now(), Micros::ZERO, Micros::ZERO);
        Self {
            origin,
            port_origin,
            lag,
            steady,
            wall_error,
            loop_timer: LoopTimer::default(),
            port,
        }
    }

    pub(super) fn now(&mut self) -> Now {
        let wall = self.port.wall();
        let awake = micros(self.origin.elapsed());
        let counted = self.port.since_boot().zip(self.port_origin);
        let monotonic = counted.map_or(awake, |(now, origin)| micros(now.saturating_sub(origin)));
        self.lag = monotonic.since(awake);
        Now { monotonic, wall: wall.time, wall_error: self.wall_error.unwrap_or(wall.error) }
    }

    /// Reads the steady clock, and keeps it monotonic: the port may combine clocks read at different instants.
    pub(super) fn steady_now(&mut self) -> Micros {
        let read = self.port.steady().or_else(|| self.port.since_boot());
        self.steady = self.steady.max(micros(read.unwrap_or_else(|| self.origin.elapsed())));
        self.steady
    }

    /// Returns how the loop has spent its time up to `now`.
    pub(super) fn begin_turn(&mut self, now: Now) -> LoopTime {
        self.loop_timer.begin_turn(now.monotonic, &mut self.port)
    }

    pub(super) fn end_turn(&mut self) {
        self.loop_timer.end_turn(micros(self.origin.elapsed()) + self.lag, &mut self.port);
    }

    /// Converts an engine deadline to an instant on tokio's timer clock.
    pub(super) fn timer_at(&self, moment: Micros) -> Instant {
        self.origin + Duration::from_micros(moment.since(self.lag).0)
    }
}

fn micros(span: Duration) -> Micros {
    Micros(u64::try_from(span.as_micros()).expect("a u64 of microseconds lasts 584,000 years"))
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;
    use crate::clock::SystemClock;
    use crate::ports::WallClockReading;

    /// The test clock of a machine that has been suspended for this long.
    struct Suspended(Duration);

    impl ClockPort for Suspended {
        fn wall(&mut self) -> WallClockReading {
            SystemClock.wall()
        }

        fn since_boot(&mut self) -> Option<Duration> {
            SystemClock.since_boot().map(|awake| awake + self.0)
        }
    }

    #[test]
    fn a_lease_runs_out_while_the_machine_is_suspended_and_timers_go_on_after() {
        let mut clock = Clock::new(Suspended(Duration::ZERO), None);
        let before = clock.now().monotonic;
        clock.port.0 = Duration::from_secs(6);
        let after = clock.now().monotonic;
        assert!(after.since(before) >= Micros::from_secs(6), "{before} to {after}");
        let timer = clock.timer_at(after + Micros::from_secs(1));
        assert!(
            timer <= Instant::now() + Duration::from_secs(1),
            "it need not make up for the sleep"
        );
    }
}
