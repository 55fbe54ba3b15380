//! Runs a handler for each job, each in its own task, and turns its end into a settlement.

use super::error::WorkError;
use super::job::{Job, SettleGuard};
use super::options::WorkOptions;
use super::settler::Verdict;
use super::trace::job_span;
use crate::leases::Lease;
use crate::message::Delivery;
use crate::queue::Queue;
use std::any::Any;
use std::convert::Infallible;
use std::fmt::Display;
use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::Instrument;

impl Queue {
    /// Runs `handler` for each message, in a task of its own. `Ok` acknowledges the message. After an error or a panic it
    /// comes again, with a [back-off](WorkOptions::backoff).
    ///
    /// Leases are extended while handlers run, and a handler whose lease is lost or whose job is cancelled is dropped. The
    /// groups of a grouped queue stay in order. Dropping this future cancels all handlers, and gives their messages back in the background;
    /// [`work_until`](Self::work_until) stops gracefully.
    ///
    /// ```no_run
    /// # async fn bill(_: client::Delivery) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn example(client: client::Client) -> Result<(), client::WorkError> {
    /// let options = client::WorkOptions::default().concurrency(16);
    /// client.queue("orders").work(options, |order| async move { bill(order).await }).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// Only where trying again cannot help, as for a missing right. Running handlers get their grace period first.
    pub async fn work<H, F, E>(&self, options: WorkOptions, handler: H) -> Result<(), WorkError>
    where
        H: FnMut(Delivery) -> F,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + 'static,
    {
        self.work_until(options, pending::<()>(), handler).await
    }

    /// Like [`work`](Self::work), until `stop` completes. The worker then receives no more, waits for running handlers
    /// for the [grace period](WorkOptions::grace), and cancels the rest. `Ok` means that it has left nothing leased.
    ///
    /// # Errors
    /// As [`work`](Self::work), and [`WorkError::Unsettled`] if the cluster does not answer.
    pub async fn work_until<H, F, E>(
        &self,
        options: WorkOptions,
        stop: impl Future,
        mut handler: H,
    ) -> Result<(), WorkError>
    where
        H: FnMut(Delivery) -> F,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + 'static,
    {
        let ends = |delivery| {
            let work = handler(delivery);
            // The alternate form includes the causes of errors such as anyhow's.
            async move {
                work.await.map_or_else(
                    |error| JobEnd::Failed(format!("{error:#}")),
                    |()| JobEnd::Succeeded,
                )
            }
        };
        self.run_jobs(options, stop, ends).await
    }

    /// Like [`work_until`](Self::work_until), for a handler that chooses how its job ends, such as by a rejection.
    ///
    /// # Errors
    /// As [`work_until`](Self::work_until).
    pub async fn run_jobs<F>(
        &self,
        mut options: WorkOptions,
        stop: impl Future,
        mut handler: impl FnMut(Delivery) -> F,
    ) -> Result<(), WorkError>
    where
        F: Future<Output = JobEnd> + Send + 'static,
    {
        options.runs_jobs_apart = options.concurrency > 1;
        let (grace, limits) = (options.grace, (options.time_limit, options.cancel_grace));
        // Nothing is sent: dropping the receiver cancels the handlers.
        let (cancellation, cancel_on_drop) = mpsc::channel(1);
        let (mut jobs, mut stop) = (self.jobs(options), pin!(stop));
        let ended = loop {
            let next = tokio::select! {
                biased;
                _ = &mut stop => None,
                next = jobs.recv() => next,
            };
            let Job { delivery, guard } = match next {
                Some(Ok(job)) => job,
                Some(Err(error)) => break Err(error),
                None => break Ok(()),
            };
            let span = job_span(self.name(), &delivery);
            match span.in_scope(|| catch_unwind(AssertUnwindSafe(|| handler(delivery)))) {
                Ok(work) => {
                    let job = run_job(guard, work, limits, cancellation.clone());
                    drop(tokio::spawn(job.instrument(span)));
                }
                Err(panic) => span.in_scope(|| guard.fail(panic_reason(&*panic), None)),
            }
        };
        let mut closing = pin!(jobs.close());
        let within_grace = timeout(grace, &mut closing).await;
        drop(cancel_on_drop);
        let closed = match within_grace {
            Ok(closed) => closed,
            Err(_) => closing.await,
        };
        ended.and(closed)
    }
}

/// How a handler has ended.
#[derive(Debug)]
#[non_exhaustive]
pub enum JobEnd {
    /// The message is acknowledged.
    Succeeded,
    /// The message is nacked with this reason.
    Failed(String),
    /// The message is rejected with this reason, and is not retried; see [`Job::reject`].
    Rejected(String),
    /// The worker could not run the job to its end, for this reason. The delivery does not count.
    Interrupted(String),
    /// Another consumer may have the message by now.
    LeaseLost,
    /// Like `Failed`, with this delay in place of the back-off; see [`Job::nack_after`].
    RetryAfter(Duration, String),
    /// The message comes again after this delay, and the delivery does not count; see [`Job::snooze`].
    Snooze(Duration),
    /// Like `Snooze`, for all messages of its tenant; see [`Job::snooze_tenant`].
    SnoozeTenant(Duration),
    /// Like `Succeeded`, with a result for the job's record; see [`Queue::complete`].
    Completed(Vec<u8>),
    /// Like `Succeeded`, with the reason why the job's record lacks its result.
    #[doc(hidden)]
    CompletedWithout(String),
}

async fn run_job(
    guard: SettleGuard,
    work: impl Future<Output = JobEnd>,
    (time_limit, cancel_grace): (Option<Duration>, Duration),
    cancellation: mpsc::Sender<Infallible>,
) {
    let mut work = Box::pin(work);
    let too_long = async {
        let Some(limit) = time_limit else { return pending().await };
        sleep(limit).await;
        format!("the job exceeded its time limit of {limit:?}")
    };
    let cancelled = async {
        guard.lease().cancelled().await;
        sleep(cancel_grace).await;
    };
    let end = tokio::select! {
        biased;
        () = guard.lease().lost() => JobEnd::LeaseLost,
        () = cancellation.closed() => JobEnd::Interrupted("the worker was stopped".to_owned()),
        end = poll_while_leased(work.as_mut(), guard.lease()) => end,
        () = cancelled => JobEnd::LeaseLost,
        reason = too_long => JobEnd::Failed(reason),
    };
    // The handler must be gone before another receiver can get its message. Its destructors may panic too.
    let _dropped = catch_unwind(AssertUnwindSafe(|| drop(work)));
    match end {
        JobEnd::Succeeded => guard.ack(),
        JobEnd::Completed(result) => guard.settle(Verdict::Complete(Ok(result))),
        JobEnd::CompletedWithout(reason) => guard.settle(Verdict::Complete(Err(reason))),
        _ if guard.lease().is_cancelled() => guard.abandon(),
        JobEnd::Failed(reason) => guard.fail(reason, None),
        JobEnd::RetryAfter(delay, reason) => guard.fail(reason, Some(delay)),
        JobEnd::Snooze(delay) => guard.snooze(delay, false),
        JobEnd::SnoozeTenant(delay) => guard.snooze(delay, true),
        JobEnd::Rejected(reason) => guard.reject(reason),
        JobEnd::LeaseLost => guard.abandon(),
        JobEnd::Interrupted(reason) => guard.interrupt(reason),
    }
}

/// Catches panics here and not at the task's handle, because a simulated runtime ends at a task's panic.
fn poll_while_leased(
    mut work: Pin<&mut impl Future<Output = JobEnd>>,
    lease: &Lease,
) -> impl Future<Output = JobEnd> {
    poll_fn(move |cx| {
        // After the process was frozen, the handler may be woken before the lease's timer fires.
        if lease.is_lost() {
            return Poll::Ready(JobEnd::LeaseLost);
        }
        catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(cx)))
            .unwrap_or_else(|panic| Poll::Ready(JobEnd::Failed(panic_reason(&*panic))))
    })
}

fn panic_reason(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    match text.or_else(|| panic.downcast_ref::<&str>().copied()) {
        Some(text) => format!("the handler panicked: {text}"),
        None => "the handler panicked".to_owned(),
    }
}
