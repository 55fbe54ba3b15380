//! A first-in, first-out model of limited bandwidth: for one direction of a connection, or for a disk.
//!
//! Next: `scenario::physics` for the rates.

use std::ops::Range;

/// The time to transfer `bytes`, in microseconds. A rate of 0 is no limit.
pub(crate) fn transfer_time_us(bytes: u64, bytes_per_second: u64) -> u64 {
    match bytes_per_second {
        0 => 0,
        _ => bytes.saturating_mul(1_000_000).div_ceil(bytes_per_second),
    }
}

/// A link or disk that serves one transfer at a time, in order of arrival.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct FifoLink {
    free_us: u64,
}

impl FifoLink {
    /// Queues a transfer that takes `busy_us`, and returns the interval in which it runs.
    pub(crate) fn enqueue_transfer(&mut self, now_us: u64, busy_us: u64) -> Range<u64> {
        let begins_us = self.free_us.max(now_us);
        self.free_us = begins_us + busy_us;
        begins_us..self.free_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_frame_waits_behind_a_large_one_and_idle_time_is_not_saved_up() {
        let mut wire = FifoLink::default();
        assert_eq!(wire.enqueue_transfer(0, transfer_time_us(1_000, 1_000)), 0..1_000_000);
        assert_eq!(wire.enqueue_transfer(10, transfer_time_us(1, 1_000)), 1_000_000..1_001_000);
        assert_eq!(
            wire.enqueue_transfer(5_000_000, transfer_time_us(1, 1_000)),
            5_000_000..5_001_000
        );
    }
}
