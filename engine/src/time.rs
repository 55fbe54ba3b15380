//! Types for instants and durations.
//!
//! The engine reads no clock: the time is an argument of every step. Next: `hlc`, which turns it into timestamps.

pub(crate) mod claim;
pub(crate) mod stall;

use bincode::{Decode, Encode};
use core::fmt;
use core::ops::{Add, Sub};

/// Microseconds: a duration, or an instant on a node's monotonic clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Encode, Decode)]
pub struct Micros(pub u64);

impl Micros {
    /// A duration of zero.
    pub const ZERO: Self = Self(0);
    /// Later than any real instant.
    pub const MAX: Self = Self(u64::MAX);

    /// A span of whole milliseconds.
    #[must_use]
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis * 1_000)
    }

    /// A span of whole seconds.
    #[must_use]
    pub const fn from_secs(secs: u64) -> Self {
        Self(secs * 1_000_000)
    }

    /// Whole milliseconds, rounded down.
    #[must_use]
    pub const fn as_millis(self) -> u64 {
        self.0 / 1_000
    }

    /// The span from `earlier` to `self`, saturating at zero.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Self {
        Self(self.0.saturating_sub(earlier.0))
    }
}

impl Add for Micros {
    type Output = Self;
    fn add(self, span: Self) -> Self {
        Self(self.0.saturating_add(span.0))
    }
}

impl Sub for Micros {
    type Output = Self;
    fn sub(self, span: Self) -> Self {
        Self(self.0.saturating_sub(span.0))
    }
}

impl fmt::Display for Micros {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}s", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

/// The readings of a node's clocks at the start of a step.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Now {
    /// Monotonic clock: never steps back within one run of a process, and means nothing outside it.
    /// All timeouts are measured on it.
    pub monotonic: Micros,
    /// Wall clock, microseconds since 1970-01-01 UTC. May be wrong, jump or stand still: it is only one input to
    /// cluster time, and correctness never depends on it.
    pub wall: Micros,
    /// The wall clock's maximum error, according to its source; see [`timekeeping`](crate::timekeeping).
    pub wall_error: Micros,
}
