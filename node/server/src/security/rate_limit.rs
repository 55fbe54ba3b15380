//! Rate-limits TLS handshakes: anyone can start one, and they cost the node's thread more than messages do.

use super::LOCK_NOT_POISONED;
use std::io::{self, ErrorKind};
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The longest wait for a TLS handshake. A caller that would wait longer is refused at once, and retries.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Spaces handshakes at even intervals.
#[derive(Debug)]
pub(super) struct RateLimit {
    span: Duration,
    next: Mutex<Option<Instant>>,
}

impl RateLimit {
    pub(super) fn new(per_second: u32) -> Self {
        Self { span: Duration::from_secs(1) / per_second, next: Mutex::new(None) }
    }

    /// Uses up the rate limit for the next hour.
    #[cfg(all(test, not(feature = "sim")))]
    pub(super) fn block_for_an_hour(&self) {
        *self.next.lock().expect(LOCK_NOT_POISONED) =
            Some(Instant::now() + Duration::from_secs(3_600));
    }

    /// Waits until the rate limit allows another handshake.
    pub(super) async fn wait(&self) -> io::Result<()> {
        let now = Instant::now();
        let turn = {
            let mut next = self.next.lock().expect(LOCK_NOT_POISONED);
            let turn = next.map_or(now, |next| next.max(now));
            if turn > now + WAIT_MAX {
                let why = "too many concurrent TLS handshakes";
                return Err(io::Error::new(ErrorKind::WouldBlock, why));
            }
            *next = Some(turn + self.span);
            turn
        };
        // Timers have a resolution of one millisecond, so skip shorter sleeps: they would delay the caller more than
        // the rate limit requires.
        if turn >= now + Duration::from_millis(1) {
            sleep_until(turn).await;
        }
        Ok(())
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    #[test]
    fn handshakes_over_the_rate_are_delayed_and_refused_if_the_delay_is_too_long() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("a runtime").block_on(async {
            let rate_limit = RateLimit::new(1);
            let poll = || {
                let mut waiting = pin!(rate_limit.wait());
                waiting.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            };
            assert!(matches!(poll(), Poll::Ready(Ok(()))));
            assert!(poll().is_pending() && poll().is_pending());
            assert!(matches!(poll(), Poll::Ready(Err(_))), "three seconds");
        });
    }
}
