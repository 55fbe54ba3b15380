//! The clocks of the operating system.

use crate::ports::{ClockPort, WallClockReading};
use engine::time::Micros;
#[cfg(all(target_os = "linux", not(feature = "sim")))]
use rustix::time::ClockId;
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

    /// Reads `CLOCK_BOOTTIME`, which unlike `Instant` on Linux keeps running while the machine is suspended.
    #[cfg(all(target_os = "linux", not(feature = "sim")))]
    fn since_boot(&mut self) -> Option<std::time::Duration> {
        read(ClockId::Boottime)
    }

    /// Reads `CLOCK_MONOTONIC_RAW`, which NTP does not adjust. It stops during suspend, so this adds the time spent
    /// suspended: `CLOCK_BOOTTIME` minus `CLOCK_MONOTONIC`.
    #[cfg(all(target_os = "linux", not(feature = "sim")))]
    fn steady(&mut self) -> Option<std::time::Duration> {
        // Read the monotonic clock first, so that a pause between the two readings cannot by itself make the result
        // step back.
        let (awake, all) = (read(ClockId::Monotonic)?, read(ClockId::Boottime)?);
        Some(read(ClockId::MonotonicRaw)? + all.saturating_sub(awake))
    }
}

#[cfg(all(target_os = "linux", not(feature = "sim")))]
fn read(clock: ClockId) -> Option<std::time::Duration> {
    rustix::time::clock_gettime(clock).try_into().ok()
}
