//! The delay after a failure: exponential in the attempt, with jitter.

use engine::ids::MessageId;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The delay after a first failure, and the most to which it doubles.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryDelays {
    pub(super) first: Duration,
    pub(super) max: Duration,
}

impl RetryDelays {
    pub(super) const DEFAULT: Self =
        Self { first: Duration::from_secs(1), max: Duration::from_secs(5 * 60) };

    /// The delay after `attempt` has failed, from half of the nominal delay to all of it. The jitter is a hash of the
    /// message's id, so a simulated run replays.
    pub(super) fn delay(self, id: MessageId, attempt: u32) -> Duration {
        let factor = 2_u32.saturating_pow(attempt.saturating_sub(1));
        let half = self.first.saturating_mul(factor).min(self.max) / 2;
        let share = xxh3_64_with_seed(&id.0, u64::from(attempt)) as u16;
        half + half * u32::from(share) / u32::from(u16::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_their_maximum_and_spread_over_the_upper_half() {
        for (attempt, seconds) in [(1, 1), (2, 2), (5, 16), (10, 300), (u32::MAX, 300)] {
            let nominal = Duration::from_secs(seconds);
            let delay = |byte| RetryDelays::DEFAULT.delay(MessageId([byte; 16]), attempt);
            let mut delays: Vec<_> = (0..=255).map(delay).collect();
            delays.sort_unstable();
            assert!((nominal / 2..nominal * 6 / 10).contains(&delays[0]), "{attempt}");
            assert!((nominal * 9 / 10..=nominal).contains(&delays[255]), "{attempt}");
        }
    }
}
