//! The clocks of the operating system.

use crate::ports::{ClockPort, WallClockReading};
use engine::time::Micros;
use std::time::{SystemTime, UNIX_EPOCH};

/// The assumed maximum error of the wall clock, if no measurement is available. A clock synchronised by NTP easily
/// stays within it; an unsynchronised one does not. The setting `clock_error` overrides it.
const ASSUMED_WALL_CLOCK_ERROR: Micros = Micros::from_millis(250);

/// Reads the clocks of the operating system and never sets them.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl ClockPort for SystemClock {
    fn wall(&mut self) -> WallClockReading {
        // A clock set before 1970 reads as 1970: timestamps still rise, because they come from the hybrid logical
        // clock.
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let micros = u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX);
        WallClockReading { time: Micros(micros), error: ASSUMED_WALL_CLOCK_ERROR }
    }

    #[cfg(not(feature = "sim"))]
    fn since_boot(&mut self) -> Option<std::time::Duration> {
        crate::platform::time_since_boot()
    }

    #[cfg(not(feature = "sim"))]
    fn steady(&mut self) -> Option<std::time::Duration> {
        crate::platform::unadjusted_time()
    }

    #[cfg(not(feature = "sim"))]
    fn take_scheduler_delay(&mut self) -> Micros {
        thread_local!(static TAKEN: std::cell::Cell<Micros> = const { std::cell::Cell::new(Micros::ZERO) });
        let total = crate::platform::scheduler_delay().unwrap_or_default();
        let total = Micros(u64::try_from(total.as_micros()).unwrap_or(u64::MAX));
        total.since(TAKEN.replace(total))
    }
}
