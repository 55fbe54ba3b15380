//! A queue as a stream of jobs, and the background task behind it. Next: `run`, which gives the jobs to a handler.

use super::calls::is_cluster_replaced;
use super::error::WorkError;
use super::extender::{keep_extending, keep_reporting_progress, watch_long_jobs};
use super::intake::Intake;
use super::job::Job;
use super::options::WorkOptions;
use super::settler::Settler;
use super::throttle::Throttle;
use crate::error::{CallError, Rejected};
use crate::queue::{Queue, QueueError};
use futures_core::Stream;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// A [`Stream`] of the messages of a queue; see [`Queue::jobs`].
///
/// It yields an error only where trying again cannot help, and then ends. Dropping it is like [`close`](Self::close)
/// without the wait.
#[derive(Debug)]
#[must_use = "a stream that is dropped gives its messages back"]
#[non_exhaustive]
pub struct Jobs {
    received: mpsc::UnboundedReceiver<Result<Job, QueueError>>,
    /// The background task, or the error in the options until it is yielded.
    task: Result<JoinHandle<Result<(), WorkError>>, Option<WorkError>>,
}

impl Queue {
    /// Starts to receive, and returns the messages as a stream of jobs that settle themselves. Must be called within a
    /// tokio runtime.
    ///
    /// The stream receives ahead until [`concurrency`](WorkOptions::concurrency) jobs are unsettled, and yields no more
    /// until one of them is settled. It extends the leases of all of them.
    pub fn jobs(&self, options: WorkOptions) -> Jobs {
        let (jobs, received) = mpsc::unbounded_channel();
        let spawn = |options| tokio::spawn(serve(self.clone(), Arc::new(options), jobs));
        Jobs { received, task: options.validate().map(|()| spawn(options)).map_err(Some) }
    }
}

impl Jobs {
    /// Waits for the next job; `None` at the end of the stream. The future may be dropped, as in a `select!`.
    pub async fn recv(&mut self) -> Option<Result<Job, WorkError>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Stops receiving, gives back the messages that were not yielded, and waits until all jobs are settled or dropped.
    ///
    /// # Errors
    /// [`WorkError::Unsettled`] if messages may still be leased.
    pub async fn close(self) -> Result<(), WorkError> {
        drop(self.received);
        match self.task {
            Ok(task) => task.await.unwrap_or_else(|_| {
                Err(QueueError::Call(CallError::Rejected(Rejected::Closed)).into())
            }),
            Err(invalid) => invalid.map_or(Ok(()), Err),
        }
    }
}

impl Stream for Jobs {
    type Item = Result<Job, WorkError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Err(invalid) = &mut self.task {
            return Poll::Ready(invalid.take().map(Err));
        }
        loop {
            match ready!(self.received.poll_recv(cx)) {
                Some(Ok(job)) if job.is_lost() || job.is_cancelled() => job.guard.abandon(),
                Some(Ok(mut job)) => {
                    job.guard.is_started = true;
                    return Poll::Ready(Some(Ok(job)));
                }
                Some(Err(error)) if is_cluster_replaced(&error) => {
                    return Poll::Ready(Some(Err(WorkError::ClusterReplaced)));
                }
                Some(Err(error)) => return Poll::Ready(Some(Err(error.into()))),
                None => return Poll::Ready(None),
            }
        }
    }
}

/// Receives, extends and settles until the stream is closed and its last job is settled.
async fn serve(
    queue: Queue,
    options: Arc<WorkOptions>,
    jobs: mpsc::UnboundedSender<Result<Job, QueueError>>,
) -> Result<(), WorkError> {
    let leases = queue.worker_leases().register(queue.name());
    let (settler, requests) = mpsc::unbounded_channel();
    let stream = jobs.downgrade();
    let is_stopping = || stream.upgrade().is_none_or(|jobs| jobs.is_closed());
    let throttle = Throttle::new(&options);
    let receiving = Intake::new(&queue, &options, &leases, &throttle, jobs, settler).run();
    let settling = Settler::new(&queue, &options, &leases, &throttle).run(requests, is_stopping);
    let (receives, settlements) = tokio::select! {
        biased;
        never = keep_extending(&leases, &queue, &options) => match never {},
        never = watch_long_jobs(&leases, &queue) => match never {},
        never = keep_reporting_progress(&leases, &queue) => match never {},
        ended = async { tokio::join!(receiving, settling) } => ended,
    };
    let receives = receives.into_unsettled();
    let (count, lease) = (receives.count + settlements.count, options.lease);
    match settlements.cause.or(receives.cause) {
        Some(cause) => Err(WorkError::Unsettled { count, lease, cause: Box::new(cause) }),
        None => Ok(()),
    }
}
