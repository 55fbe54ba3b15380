//! A worker's options and their ranges.

use super::backoff::RetryDelays;
use super::deferral::DeferralSupport;
use super::error::WorkError;
use super::event::WorkEvent;
use engine::limits;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::watch;

/// All leases of a worker are extended by one command.
const CONCURRENCY_MAX: usize = limits::MESSAGES_PER_RECEIVE_MAX;
/// A shorter lease leaves no time for the round trip of its extension.
const LEASE_MIN: Duration = Duration::from_millis(100);
const LEASE_MAX: Duration = Duration::from_millis(limits::LEASE_MILLIS_MAX);
/// Ends before the 30 s after which Kubernetes kills a process that it has asked to stop.
const GRACE_DEFAULT: Duration = Duration::from_secs(25);
/// Longer waits are cut to a year, so that no clock overflows.
const WAIT_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

type Observer = Arc<dyn Fn(&WorkEvent) + Send + Sync>;

/// The options of [`Queue::work`](crate::Queue::work) and [`Queue::jobs`](crate::Queue::jobs). A value out of range ends
/// the worker with [`WorkError::InvalidOption`] before it receives anything.
#[derive(Clone)]
#[must_use]
#[non_exhaustive]
pub struct WorkOptions {
    pub(super) concurrency: usize,
    pub(super) lease: Duration,
    pub(super) backoff: Option<RetryDelays>,
    pub(super) time_limit: Option<Duration>,
    pub(super) grace: Duration,
    pub(super) cancel_grace: Duration,
    pub(super) name: String,
    pub(super) ends_when_empty: bool,
    /// Whether a job may have to wait for others. Not for a stream, whose reader may hold several before it settles one.
    pub(super) runs_jobs_apart: bool,
    /// The intake does not pause for a last delivery below this attempt.
    pub(super) isolated_attempt_min: u32,
    /// False if the reader of the stream applies the rules of admission itself.
    pub(super) is_throttled: bool,
    pub(super) deferrals: Arc<DeferralSupport>,
    /// Set while the queue has no available message.
    pub(super) is_drained: Option<Arc<AtomicBool>>,
    pub(super) capacity: Option<watch::Receiver<usize>>,
    observer: Option<Observer>,
}

impl Default for WorkOptions {
    fn default() -> Self {
        Self {
            concurrency: 1,
            lease: Duration::from_millis(limits::LEASE_MILLIS_DEFAULT),
            backoff: None,
            time_limit: None,
            grace: GRACE_DEFAULT,
            cancel_grace: Duration::ZERO,
            name: String::new(),
            ends_when_empty: false,
            runs_jobs_apart: false,
            isolated_attempt_min: 0,
            is_throttled: true,
            deferrals: Arc::default(),
            is_drained: None,
            capacity: None,
            observer: None,
        }
    }
}

impl WorkOptions {
    /// Sets how many messages are held and worked on at once, 1 to 4,096. Default 1.
    pub fn concurrency(self, concurrency: usize) -> Self {
        Self { concurrency, ..self }
    }

    /// Sets the lease, 100 ms to 12 h. Default 30 s. It is extended for as long as a job runs, so it only has to
    /// outlast a fail-over, twice over.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Delays a failed message by `first`, doubled for each earlier attempt up to `max` (at most 12 h), and shortened by
    /// up to half. By default the queue's back-off applies, or 1 s to 5 min if the queue has none.
    ///
    /// `max` also caps the interval of a [throttled](WorkEvent::Throttled) worker.
    pub fn backoff(self, first: Duration, max: Duration) -> Self {
        Self { backoff: Some(RetryDelays { first, max }), ..self }
    }

    /// Cancels a handler that runs for longer than `limit`, and fails its message. By default there is no limit. A
    /// stream of jobs ignores it.
    pub fn time_limit(self, limit: Duration) -> Self {
        Self { time_limit: Some(limit.min(WAIT_MAX)), ..self }
    }

    /// Sets how long a stop waits for running handlers before it cancels them. Default 25 s. A stream of jobs ignores it.
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace: grace.min(WAIT_MAX), ..self }
    }

    /// Lets the handler of a cancelled job go on for this long, within its lease, so that it can react to
    /// [`Queue::cancelled`](crate::Queue::cancelled). By default it is dropped at once. A stream of jobs ignores it.
    pub fn cancel_grace(self, grace: Duration) -> Self {
        Self { cancel_grace: grace.min(WAIT_MAX), ..self }
    }

    /// Names the worker in the records of jobs, with the first 64 bytes of `name`. By default they show none.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: name.into(), ..self }
    }

    /// Ends the worker when it holds no message and none is available. It waits for those that a limit holds back,
    /// but not for delayed ones, such as those that have just failed or were snoozed.
    pub fn until_empty(self) -> Self {
        Self { ends_when_empty: true, ..self }
    }

    /// Calls `observer` for each [`WorkEvent`], as for metrics. It must neither block nor panic. Events also go to
    /// `tracing`: acknowledgements at the level debug, snoozes at info, and all others as warnings.
    pub fn on_event(self, observer: impl Fn(&WorkEvent) + Send + Sync + 'static) -> Self {
        Self { observer: Some(Arc::new(observer)), ..self }
    }

    /// Receives only while the worker holds fewer messages than `capacity`, for jobs that run outside the runtime.
    #[doc(hidden)]
    pub fn capacity(self, capacity: watch::Receiver<usize>) -> Self {
        Self { capacity: Some(capacity), ..self }
    }

    /// Checks the ranges, as a worker does when it starts.
    ///
    /// # Errors
    /// [`WorkError::InvalidOption`] for the first option that is out of range.
    pub fn validate(&self) -> Result<(), WorkError> {
        let invalid =
            |option, found, allowed| Err(WorkError::InvalidOption { option, found, allowed });
        if !(1..=CONCURRENCY_MAX).contains(&self.concurrency) {
            return invalid("concurrency", self.concurrency.to_string(), "1 to 4096");
        }
        if !(LEASE_MIN..=LEASE_MAX).contains(&self.lease) {
            return invalid("lease", format!("{:?}", self.lease), "100ms to 12h");
        }
        if let Some(RetryDelays { first, max }) = self.backoff
            && (first > max || max > LEASE_MAX)
        {
            let allowed = "an initial delay and a maximum that is at least as long, up to 12h";
            return invalid("back-off", format!("{first:?} to {max:?}"), allowed);
        }
        if self.time_limit == Some(Duration::ZERO) {
            return invalid("time limit", "0s".to_owned(), "greater than zero, or unset");
        }
        Ok(())
    }

    pub(super) fn report(&self, event: &WorkEvent) {
        match event {
            WorkEvent::Acknowledged { .. } => tracing::debug!(target: "client::worker", "{event}"),
            WorkEvent::Snoozed { .. } => tracing::info!(target: "client::worker", "{event}"),
            WorkEvent::Failed { .. }
            | WorkEvent::Rejected { .. }
            | WorkEvent::LeaseLost { .. }
            | WorkEvent::Deleted { .. }
            | WorkEvent::Cancelled { .. }
            | WorkEvent::Throttled { .. }
            | WorkEvent::Recovered
            | WorkEvent::CallFailed(_) => {
                tracing::warn!(target: "client::worker", "{event}");
            }
        }
        if let Some(observer) = &self.observer {
            observer(event);
        }
    }
}

impl fmt::Debug for WorkOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkOptions")
            .field("concurrency", &self.concurrency)
            .field("lease", &self.lease)
            .field("backoff", &self.backoff)
            .field("time_limit", &self.time_limit)
            .field("grace", &self.grace)
            .field("ends_when_empty", &self.ends_when_empty)
            .finish_non_exhaustive()
    }
}
