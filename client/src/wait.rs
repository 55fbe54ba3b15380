//! What a receive that waits at the leader shares with the background task. Next: `driver::waits`.

use crate::leases::lock;
use queues::Reply;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The answer to a waiting receive that was not applied.
pub(crate) const NO_MESSAGES: Reply = Reply::Available(false);

#[derive(Debug)]
pub(crate) struct Wait {
    began: Instant,
    pub(crate) until: Instant,
    is_dropped: AtomicBool,
    progress: Mutex<Progress>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Progress {
    /// The receive cannot wait at the leader.
    Declined,
    AppliedAtOnce,
    /// It has waited until then.
    Waited(Instant),
}

impl Wait {
    pub(crate) fn new(began: Instant, until: Instant) -> Self {
        Self { began, until, is_dropped: false.into(), progress: Progress::Declined.into() }
    }

    pub(crate) fn progress(&self) -> Progress {
        *lock(&self.progress)
    }

    pub(crate) fn set(&self, progress: Progress) {
        *lock(&self.progress) = progress;
    }

    pub(crate) fn time_waited(&self) -> Duration {
        match self.progress() {
            Progress::Waited(until) => until - self.began,
            Progress::Declined | Progress::AppliedAtOnce => Duration::ZERO,
        }
    }

    pub(crate) fn is_dropped(&self) -> bool {
        self.is_dropped.load(Ordering::Acquire)
    }

    /// Runs the receive. If this future is dropped, `driver` is woken to end the wait.
    pub(crate) async fn guard<T>(
        &self,
        driver: &mpsc::Sender<()>,
        receive: impl Future<Output = T>,
    ) -> T {
        let mut guard = EndOnDrop(Some((self, driver)));
        let result = receive.await;
        guard.0 = None;
        result
    }
}

struct EndOnDrop<'a>(Option<(&'a Wait, &'a mpsc::Sender<()>)>);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        let Some((wait, driver)) = self.0 else { return };
        wait.is_dropped.store(true, Ordering::Release);
        // A full channel already holds a wake-up, and a closed one has no driver.
        let _ = driver.try_send(());
    }
}
