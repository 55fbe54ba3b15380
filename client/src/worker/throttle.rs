//! Slows a worker down while all of its jobs fail, since the cause is then unlikely to be in the messages.
//!
//! Never stops it, or excuses a failure: a run of bad messages must still reach the dead-letter queue.

use super::event::WorkEvent;
use super::options::WorkOptions;
use crate::leases::lock;
use engine::ids::MessageId;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// How many different messages must fail in a row. The retries of one message have their own back-off.
const FAILED_MESSAGES_MIN: usize = 10;
const INTERVAL_FIRST: Duration = Duration::from_millis(250);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

pub(super) struct Throttle<'a> {
    options: &'a WorkOptions,
    streak: Mutex<Streak>,
    recovered: Notify,
}

/// The failures since the last success.
#[derive(Default)]
struct Streak {
    /// At most [`FAILED_MESSAGES_MIN`].
    failed: BTreeSet<MessageId>,
    /// While throttled: the interval that must pass before the next receive, and when it began.
    interval: Option<(Duration, Instant)>,
}

impl<'a> Throttle<'a> {
    pub(super) fn new(options: &'a WorkOptions) -> Self {
        Self { options, streak: Mutex::default(), recovered: Notify::new() }
    }

    pub(super) fn on_failure(&self, id: MessageId) {
        let (mut streak, interval_max) = (lock(&self.streak), self.interval_max());
        if streak.interval.is_some() || interval_max.is_zero() {
            return;
        }
        streak.failed.insert(id);
        if streak.failed.len() == FAILED_MESSAGES_MIN {
            streak.interval = Some((INTERVAL_FIRST.min(interval_max), Instant::now()));
            drop(streak);
            self.options
                .report(&WorkEvent::Throttled { failures: FAILED_MESSAGES_MIN, interval_max });
        }
    }

    pub(super) fn on_success(&self) {
        let ended = std::mem::take(&mut *lock(&self.streak));
        if ended.interval.is_some() {
            self.recovered.notify_waiters();
            self.options.report(&WorkEvent::Recovered);
        }
    }

    /// Waits until the worker may receive, and returns how many messages.
    pub(super) async fn admit(&self) -> usize {
        loop {
            let recovered = self.recovered.notified();
            let Some((interval, since)) = lock(&self.streak).interval else { return usize::MAX };
            if timeout(interval.saturating_sub(since.elapsed()), recovered).await.is_err() {
                return 1;
            }
        }
    }

    /// Begins the next interval. Receives that were in flight when the throttling began do not.
    pub(super) fn on_delivery(&self) {
        if let Some((interval, since)) = &mut lock(&self.streak).interval
            && since.elapsed() >= *interval
        {
            (*interval, *since) = ((*interval * 2).min(self.interval_max()), Instant::now());
        }
    }

    fn interval_max(&self) -> Duration {
        self.options.backoff.map_or(INTERVAL_MAX, |it| it.max.min(INTERVAL_MAX))
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;

    /// The next intervals in milliseconds, after these messages have failed.
    fn intervals(options: &WorkOptions, failed: impl IntoIterator<Item = u8>) -> Vec<u128> {
        let throttle = Throttle::new(options);
        failed.into_iter().for_each(|id| throttle.on_failure(MessageId([id; 16])));
        let next = || {
            let (interval, since) = lock(&throttle.streak).interval?;
            lock(&throttle.streak).interval = Some((interval, since - interval));
            throttle.on_delivery();
            Some(interval.as_millis())
        };
        std::iter::from_fn(next).take(7).collect()
    }

    #[test]
    fn intervals_begin_with_ten_different_messages_and_double_up_to_the_back_off() {
        let up_to =
            |secs| WorkOptions::default().backoff(Duration::ZERO, Duration::from_secs(secs));
        assert_eq!(intervals(&up_to(60), 0..10), [250, 500, 1_000, 2_000, 4_000, 8_000, 10_000]);
        assert_eq!(intervals(&up_to(1), 0..99)[..4], [250, 500, 1_000, 1_000]);
        assert!(intervals(&up_to(0), 0..99).is_empty());
        assert!(intervals(&up_to(60), (0..9).chain(0..9)).is_empty());
    }
}
