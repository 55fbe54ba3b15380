//! The Rust worker, with a handler that passes each job to Python through a mailbox and waits for its end.

use crate::call::{Call, Reply};
use crate::convert::Span;
use crate::error::Error;
use crate::message::{JobState, Message, Source};
use crate::process_local::{ProcessLocal, lock};
use crate::queue::Queue;
use client::Withdrawal;
use posthaste::{Delivery, JobEnd, WorkEvent, WorkOptions};
use pyo3::prelude::*;
use std::collections::BTreeMap;
use std::mem::{replace, take};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};

/// While Python is stalled, further warnings are dropped.
const WARNINGS_MAX: usize = 64;

/// Takes the end of a handler. Dropping it requeues the message.
#[pyclass(frozen, module = "posthaste._native")]
pub(crate) struct Job {
    state: Arc<JobState>,
    end: ProcessLocal<Mutex<Option<oneshot::Sender<JobEnd>>>>,
}

#[pymethods]
impl Job {
    fn succeed(&self) -> Result<(), Error> {
        if self.state.awaits_commit.load(Ordering::Relaxed) {
            return Err(Error::invalid(
                "the handler added its message to a transaction that has not committed; call or await commit()",
            ));
        }
        self.finish(JobEnd::Succeeded)
    }

    fn fail(&self, reason: String) -> Result<(), Error> {
        self.finish(JobEnd::Failed(reason))
    }

    fn retry(&self, delay: Span, reason: String) -> Result<(), Error> {
        self.finish(JobEnd::RetryAfter(delay.0, reason))
    }

    fn snooze(&self, delay: Span, tenant: bool) -> Result<(), Error> {
        self.finish(if tenant { JobEnd::SnoozeTenant(delay.0) } else { JobEnd::Snooze(delay.0) })
    }

    /// Sets `Message.cancelled`.
    fn cancel(&self) {
        self.state.is_cancelled.store(true, Ordering::Relaxed);
    }

    fn reject(&self, reason: String) -> Result<(), Error> {
        self.finish(JobEnd::Rejected(reason))
    }

    /// Requeues the message without counting the delivery, unless the job has ended already.
    fn release(&self) -> Result<(), Error> {
        lock(self.end.get()?).take();
        Ok(())
    }
}

impl Job {
    fn finish(&self, end: JobEnd) -> Result<(), Error> {
        if let Some(sender) = lock(self.end.get()?).take() {
            let _awaited = sender.send(end);
        }
        Ok(())
    }
}

/// What has happened since Python last looked. The worker's concurrency bounds the jobs.
#[derive(Default, IntoPyObject)]
struct Events {
    started: BTreeMap<u64, (Job, Message)>,
    cancelled: Vec<u64>,
    warnings: Vec<String>,
    ended: bool,
}

#[derive(Default)]
struct Mailbox {
    events: Option<Events>,
    waiter: Option<Reply>,
    has_ended: bool,
}

#[derive(Default)]
struct Shared {
    mailbox: Mutex<Mailbox>,
    stop: Notify,
    /// Cancels all jobs, without a grace period.
    is_aborted: watch::Sender<bool>,
    capacity: watch::Sender<usize>,
}

impl Shared {
    fn post(&self, change: impl FnOnce(&mut Events)) {
        let mut mailbox = lock(&self.mailbox);
        change(mailbox.events.get_or_insert_default());
        if let Some(waiter) = mailbox.waiter.take() {
            drop(mailbox);
            waiter.send(Ok(()));
        }
    }

    fn log(&self, event: &WorkEvent) {
        if matches!(
            event,
            WorkEvent::LeaseLost { .. }
                | WorkEvent::Deleted { .. }
                | WorkEvent::CallFailed(_)
                | WorkEvent::Throttled { .. }
                | WorkEvent::Recovered
        ) {
            self.post(|events| {
                events.warnings.push(event.to_string());
                events.warnings.truncate(WARNINGS_MAX);
            });
        }
    }

    fn start_job(
        self: &Arc<Self>,
        number: u64,
        (queue, source): (&Arc<str>, posthaste::Queue),
        delivery: Delivery,
    ) -> impl Future<Output = JobEnd> + use<> {
        let handle = delivery.handle;
        let ((end, mut ended), state) = (oneshot::channel(), Arc::<JobState>::default());
        let message = Message {
            job: Some(Arc::clone(&state)),
            ..Message::new(queue, Source::Received(delivery))
        };
        let job = Job { state: Arc::clone(&state), end: ProcessLocal::new(Mutex::new(Some(end))) };
        self.post(|events| drop(events.started.insert(number, (job, message))));
        let mut guard = CancelOnDrop { shared: Arc::clone(self), number, state: Some(state) };
        let mut is_aborted = self.is_aborted.subscribe();
        async move {
            let end = loop {
                tokio::select! {
                    biased;
                    end = &mut ended => {
                        guard.disarm();
                        break end.ok();
                    }
                    _ = is_aborted.wait_for(|it| *it) => break None,
                    // The handler keeps its lease, and so may still complete its job.
                    () = source.cancelled(handle), if guard.state.is_some() => guard.cancel(),
                }
            };
            end.unwrap_or_else(|| JobEnd::Interrupted("the worker was stopped".to_owned()))
        }
    }
}

/// Tells Python that the Rust worker has cancelled a job.
struct CancelOnDrop {
    shared: Arc<Shared>,
    number: u64,
    state: Option<Arc<JobState>>,
}

impl CancelOnDrop {
    fn disarm(&mut self) {
        self.state = None;
    }

    fn cancel(&mut self) {
        let Some(state) = self.state.take() else { return };
        state.is_cancelled.store(true, Ordering::Relaxed);
        self.shared.post(|events| {
            if events.started.remove(&self.number).is_none() {
                events.cancelled.push(self.number);
            }
        });
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.cancel();
    }
}

/// Tells Python that the worker has ended, even if it never started.
struct EndOnDrop(Arc<Shared>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        lock(&self.0.mailbox).has_ended = true;
        self.0.post(|_| {});
    }
}

#[pyclass(frozen, module = "posthaste._native")]
pub(crate) struct Worker {
    shared: ProcessLocal<Arc<Shared>>,
    /// Completes when the worker ends. Cancelling it cancels all jobs.
    #[pyo3(get)]
    call: Py<Call>,
}

#[pymethods]
impl Worker {
    #[new]
    #[pyo3(signature = (queue, capacity = None, *, concurrency = 1, lease = None, backoff = None, grace = None, until_empty = false))]
    fn new(
        queue: PyRef<'_, Queue>,
        capacity: Option<usize>,
        concurrency: usize,
        lease: Option<Span>,
        backoff: Option<(Span, Span)>,
        grace: Option<Span>,
        until_empty: bool,
    ) -> PyResult<Self> {
        let shared = Arc::<Shared>::default();
        let observer = Arc::clone(&shared);
        shared.capacity.send_replace(capacity.unwrap_or(concurrency));
        let mut options = WorkOptions::default()
            .concurrency(concurrency)
            .cancel_grace(Duration::MAX)
            .capacity(shared.capacity.subscribe())
            .on_event(move |it| observer.log(it));
        if let Some(lease) = lease {
            options = options.lease(lease.0);
        }
        if let Some((first, max)) = backoff {
            options = options.backoff(first.0, max.0);
        }
        if let Some(grace) = grace {
            options = options.grace(grace.0);
        }
        if until_empty {
            options = options.until_empty();
        }
        options.validate().map_err(Error::from)?;
        let (name, running) = (Arc::clone(&queue.name), EndOnDrop(Arc::clone(&shared)));
        let call = queue.connection.get().spawn(move |session, mut reply| {
            // The worker's last long poll would outlive it and delay `close`. With `until_empty` the polls are short,
            // and the worker resumes those that it drops, which a token prevents.
            let (token, closing) = (Withdrawal::default(), session.closing());
            let queue = match until_empty {
                true => session.client.queue(&*name),
                false => session.client.with_cancellation(&token).queue(&*name),
            };
            async move {
                let (EndOnDrop(shared), mut number) = (&running, 0);
                let handler = |delivery| {
                    number += 1;
                    shared.start_job(number, (&name, queue.clone()), delivery)
                };
                let mut working = pin!(queue.run_jobs(options, shared.stop.notified(), handler));
                let ended = tokio::select! {
                    biased;
                    () = reply.cancelled() => None,
                    () = closing => None,
                    ended = &mut working => Some(ended),
                };
                let result = if let Some(ended) = ended {
                    ended.map_err(Error::from)
                } else {
                    shared.is_aborted.send_replace(true);
                    shared.stop.notify_one();
                    working.await.map_err(Error::from).and(Err(Error::closed()))
                };
                token.withdraw();
                reply.send(result);
            }
        })?;
        Ok(Self { shared: ProcessLocal::new(shared), call: Py::new(queue.py(), call)? })
    }

    /// Completes when there are events to take.
    fn ready(&self) -> Result<Call, Error> {
        let ((call, reply), mut mailbox) = (Call::new(), lock(&self.shared.get()?.mailbox));
        match mailbox.events.is_some() || mailbox.has_ended {
            true => reply.send(Ok(())),
            false => mailbox.waiter = Some(reply),
        }
        Ok(call)
    }

    fn take_events(&self) -> Result<Events, Error> {
        let mut mailbox = lock(&self.shared.get()?.mailbox);
        Ok(Events { ended: mailbox.has_ended, ..take(&mut mailbox.events).unwrap_or_default() })
    }

    /// Receives only while fewer messages are held.
    fn set_capacity(&self, capacity: usize) -> Result<(), Error> {
        self.shared.get()?.capacity.send_if_modified(|it| replace(it, capacity) != capacity);
        Ok(())
    }

    /// Begins a graceful shutdown.
    fn stop(&self) -> Result<(), Error> {
        self.shared.get()?.stop.notify_one();
        Ok(())
    }
}
