//! Sleeping for less than a millisecond, which madsim's own `sleep` rounds up.

use crate::support::runtime::time::{Instant, sleep_until};
use std::pin::pin;
use std::time::Duration;

/// Sleeps for this many microseconds.
pub(crate) async fn pause_us(span_us: u64) {
    pause_until(Instant::now() + Duration::from_micros(span_us)).await;
}

/// Sleeps until the deadline, without rounding.
pub(crate) async fn pause_until(until: Instant) {
    let mut sleep = pin!(sleep_until(until));
    // madsim does not round a deadline that is set by `reset`.
    sleep.as_mut().reset(until);
    sleep.await;
}
