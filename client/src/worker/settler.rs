//! Settles finished jobs in batches, and repeats what the cluster has not answered.
//!
//! A message keeps its slot and its lease until its settlement is answered, so the cluster never counts more leases for
//! a worker than its concurrency, apart from those of unanswered receives.

use super::admission::{Ending, Ticket};
use super::backoff::RetryDelays;
use super::calls::{RETRY_PAUSE, is_transient, start};
use super::event::WorkEvent;
use super::extender::begin_progress_report;
use super::options::WorkOptions;
use super::throttle::Throttle;
use crate::api::millis;
use crate::leases::{Lease, Leases};
use crate::message::Handle;
use crate::queue::{Queue, QueueError};
use engine::ids::MessageId;
use engine::limits::LEASE_MILLIS_MAX;
use queues::{Settled, Settlement};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::{Instant, sleep};

/// How often a settlement may fail once the worker is stopping. The first call may have been about to time out.
const FAILURES_WHILE_STOPPING_MAX: u32 = 2;
/// Nothing else slows a job that keeps snoozing.
const SNOOZE_MILLIS_MIN: u64 = 100;
/// How long the worker remembers whether its queue has a back-off.
const QUEUE_BACKOFF_CACHE_TIME: Duration = Duration::from_secs(10);

/// A message that occupies one of the worker's slots.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) id: MessageId,
    pub(super) attempt: u32,
    pub(super) lease: Arc<Lease>,
    pub(super) _slot: OwnedSemaphorePermit,
    pub(super) ticket: Option<Ticket>,
    /// Tells by being dropped that the message is settled.
    pub(super) on_settled: Option<oneshot::Sender<()>>,
}

/// What is to become of a message.
#[derive(Debug)]
pub(super) enum Verdict {
    Ack,
    /// With a result, or with the reason for its lack.
    Complete(Result<Vec<u8>, String>),
    /// Without a delay, a back-off applies.
    Nack {
        reason: String,
        delay: Option<Duration>,
    },
    Reject {
        reason: String,
    },
    /// The worker did not start or finish the job, so the delivery should not count.
    Return,
    /// The lease ends now. Only the cluster knows whether an outage is to blame, and so whether the delivery counts.
    Expire,
    /// Like `Return`, with a delay.
    Defer(Duration),
    /// Like `Defer`, at the job's own wish.
    Snooze {
        delay: Duration,
        holds_tenant: bool,
    },
}

/// A settlement that the cluster has not answered yet.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) held: Held,
    pub(super) verdict: Verdict,
    /// Gets the result of the first call.
    pub(super) caller: Option<oneshot::Sender<Result<Settled, QueueError>>>,
    pub(super) failures_while_stopping: u32,
}

/// Messages that may still be leased, and the last error that left them so.
#[derive(Default, Debug)]
pub(super) struct Unsettled {
    pub(super) count: usize,
    pub(super) cause: Option<QueueError>,
}

pub(super) struct Settler<'a> {
    queue: &'a Queue,
    options: &'a WorkOptions,
    leases: &'a Leases,
    throttle: &'a Throttle<'a>,
    /// Whether the queue has a back-off, and when that was read.
    has_queue_backoff: Option<(bool, Instant)>,
    unsettled: Unsettled,
}

impl<'a> Settler<'a> {
    pub(super) fn new(
        queue: &'a Queue,
        options: &'a WorkOptions,
        leases: &'a Leases,
        throttle: &'a Throttle<'a>,
    ) -> Self {
        Self {
            queue,
            options,
            leases,
            throttle,
            has_queue_backoff: None,
            unsettled: Unsettled::default(),
        }
    }

    /// Runs until the intake and all jobs are gone, and returns what it has given up on.
    pub(super) async fn run(
        mut self,
        mut requests: mpsc::UnboundedReceiver<Request>,
        is_stopping: impl Fn() -> bool,
    ) -> Unsettled {
        let mut batch = Vec::new();
        loop {
            if batch.is_empty() {
                let Some(first) = requests.recv().await else { return self.unsettled };
                batch.push(first);
            } else {
                sleep(RETRY_PAUSE).await;
            }
            batch.extend(std::iter::from_fn(|| requests.try_recv().ok()));
            for request in batch.extract_if(.., |it| it.held.lease.is_acknowledged()) {
                self.on_result(request, Ok(Settled::Gone), false);
            }
            let results = self.settle(&mut batch).await;
            if let Some(error) = results.iter().find_map(|result| result.as_ref().err()) {
                self.options.report(&WorkEvent::CallFailed(error.clone()));
            }
            let answered = batch.into_iter().zip(results);
            batch = answered
                .filter_map(|(request, result)| self.on_result(request, result, is_stopping()))
                .collect();
        }
    }

    /// Sorts the batch by verdict, and returns one result for each request in that order.
    async fn settle(&mut self, batch: &mut [Request]) -> Vec<Result<Settled, QueueError>> {
        batch.sort_by_key(|request| match request.verdict {
            Verdict::Snooze { .. } => 0,
            Verdict::Ack => 1,
            Verdict::Return => 2,
            Verdict::Expire => 3,
            Verdict::Defer(_) => 4,
            Verdict::Nack { .. } => 5,
            Verdict::Reject { .. } => 6,
            Verdict::Complete(_) => 7,
        });
        for request in &*batch {
            drop(begin_progress_report(&request.held.lease, self.queue).await);
        }
        let handles = |is_wanted: fn(&Verdict) -> bool| -> Vec<Handle> {
            let wanted = batch.iter().filter(|request| is_wanted(&request.verdict));
            wanted.map(|request| request.held.lease.handle).collect()
        };
        let acks = handles(|verdict| matches!(verdict, Verdict::Ack));
        let returns = handles(|verdict| matches!(verdict, Verdict::Return));
        let expiries = handles(|verdict| matches!(verdict, Verdict::Expire));
        let queue = self.queue;
        // First, so that nobody receives what is given back for a snoozed tenant.
        let mut snoozes = Vec::new();
        for Request { held, verdict, .. } in &*batch {
            let Verdict::Snooze { delay, holds_tenant } = *verdict else { continue };
            snoozes.push(start(snooze(queue, held, (delay, holds_tenant), self.options)).await);
        }
        let mut calls = Vec::new();
        for (handles, settlement) in [
            (acks, Settlement::Acknowledge),
            (returns, Settlement::Return),
            (expiries, Settlement::Extend { lease_millis: 1 }),
        ] {
            if !handles.is_empty() {
                calls.push((handles.len(), start(settle_all(queue, handles, settlement)).await));
            }
        }
        let deferrals = Vec::from_iter(batch.iter().filter_map(|it| match it.verdict {
            Verdict::Defer(delay) => {
                Some((it.held.lease.handle, Settlement::Defer { delay_millis: millis(delay) }))
            }
            _ => None,
        }));
        let deferring = start(defer_all(queue, &deferrals, self.options)).await;
        // Each nack has its own reason and delay, so it is a command of its own.
        let mut nacks = Vec::new();
        for Request { held, verdict, .. } in &*batch {
            let Verdict::Nack { reason, delay } = verdict else { continue };
            let delay = match delay {
                Some(delay) => Some(*delay),
                None => self.backoff().await.map(|it| it.delay(held.id, held.attempt)),
            };
            nacks.push(start(nack(queue, held.lease.handle, reason, delay)).await);
        }
        let mut rejections = Vec::new();
        for Request { held, verdict, .. } in &*batch {
            let Verdict::Reject { reason } = verdict else { continue };
            let one = [(held.lease.handle, Settlement::Reject)];
            rejections
                .push(start(async move { Ok(queue.settle(&one).reason(reason).await?[0]) }).await);
        }
        // In one transaction, a lost lease would fail the others too.
        let mut completions = Vec::new();
        for Request { held, verdict, .. } in &*batch {
            let Verdict::Complete(result) = verdict else { continue };
            completions.push(start(queue.complete_with(held.lease.handle, result.clone())).await);
        }
        let mut results = Vec::new();
        for call in snoozes {
            results.push(call.await);
        }
        let mut add = |count, answer: Result<Vec<Settled>, QueueError>| match answer {
            Ok(settled) => results.extend(settled.into_iter().map(Ok)),
            Err(error) => results.extend(std::iter::repeat_n(Err(error), count)),
        };
        for (count, call) in calls {
            add(count, call.await);
        }
        add(deferrals.len(), deferring.await);
        for call in nacks {
            results.push(call.await);
        }
        for call in rejections {
            results.push(call.await);
        }
        for call in completions {
            results.push(call.await);
        }
        results
    }

    /// The worker's back-off; `None` if the queue's applies.
    async fn backoff(&mut self) -> Option<RetryDelays> {
        if self.options.backoff.is_some() {
            return self.options.backoff;
        }
        let has_own = match self.has_queue_backoff {
            Some((has_own, read_at)) if read_at.elapsed() < QUEUE_BACKOFF_CACHE_TIME => has_own,
            known => {
                let has_own = match self.queue.describe().await {
                    Ok(description) => description.settings.backoff.is_some(),
                    Err(_) => known.is_some_and(|(has_own, _)| has_own),
                };
                self.has_queue_backoff = Some((has_own, Instant::now()));
                has_own
            }
        };
        (!has_own).then_some(RetryDelays::DEFAULT)
    }

    /// Frees the request's slot, or returns the request if it is to be repeated.
    fn on_result(
        &mut self,
        mut request: Request,
        result: Result<Settled, QueueError>,
        is_stopping: bool,
    ) -> Option<Request> {
        if let Some(caller) = request.caller.take() {
            let _awaited = caller.send(result.clone());
        }
        let Held { id, attempt, .. } = request.held;
        match (result, &request.verdict) {
            // `Gone` also answers an acknowledgement that is repeated, or that the handler has made itself.
            (Ok(Settled::Done | Settled::Gone), Verdict::Ack | Verdict::Complete(_)) => {
                self.options.report(&WorkEvent::Acknowledged { id, attempt });
            }
            (Ok(Settled::Expired), Verdict::Ack | Verdict::Complete(_)) => {
                self.options.report(&WorkEvent::LeaseLost { id, attempt });
            }
            (Ok(_), _) => {}
            (Err(error), _) => {
                request.failures_while_stopping += u32::from(is_stopping);
                if is_transient(&error)
                    && request.failures_while_stopping < FAILURES_WHILE_STOPPING_MAX
                {
                    return Some(request);
                }
                self.unsettled = Unsettled { count: self.unsettled.count + 1, cause: Some(error) };
            }
        }
        let backoff_max = self.options.backoff.map(|it| it.max);
        let ending = match request.verdict {
            Verdict::Ack | Verdict::Complete(_) => Ending::Succeeded,
            Verdict::Nack { delay: None, .. } => {
                Ending::Failed { id, backoff_max, penalty: Duration::ZERO }
            }
            // A job that chooses a delay or a rejection has judged its message.
            _ => Ending::Excused,
        };
        request.held.ticket.take().into_iter().for_each(|it| self.throttle.end(it, ending));
        self.leases.remove(request.held.lease.handle);
        None
    }
}

/// Settles messages alike. An extension is refused once the lease has ended.
async fn settle_all(
    queue: &Queue,
    handles: Vec<Handle>,
    settlement: Settlement,
) -> Result<Vec<Settled>, QueueError> {
    let Settlement::Extend { lease_millis } = settlement else {
        return queue.settle(&Vec::from_iter(handles.iter().map(|it| (*it, settlement)))).await;
    };
    let held = queue.extend(&handles, Duration::from_millis(lease_millis)).await?;
    Ok(held
        .into_iter()
        .map(|is_held| if is_held { Settled::Done } else { Settled::Expired })
        .collect())
}

/// A cluster below feature level 11 gets the messages back at once.
async fn defer_all(
    queue: &Queue,
    deferrals: &[(Handle, Settlement)],
    options: &WorkOptions,
) -> Result<Vec<Settled>, QueueError> {
    if deferrals.is_empty() {
        return Ok(Vec::new());
    }
    match queue.settle(deferrals).await {
        Err(QueueError::TooOld) => {
            options.deferrals.on_refusal();
            settle_all(queue, deferrals.iter().map(|it| it.0).collect(), Settlement::Return).await
        }
        answer => answer,
    }
}

/// A cluster below feature level 11 can delay a message only by a nack.
async fn snooze(
    queue: &Queue,
    &Held { id, attempt, ref lease, .. }: &Held,
    (delay, holds_tenant): (Duration, bool),
    options: &WorkOptions,
) -> Result<Settled, QueueError> {
    let (handle, delay_millis) =
        (lease.handle, millis(delay).clamp(SNOOZE_MILLIS_MIN, LEASE_MILLIS_MAX));
    match queue.settle(&[(handle, Settlement::Snooze { delay_millis, holds_tenant })]).await {
        Err(QueueError::TooOld) => {
            let reason = "it was snoozed, which counts as a failure below feature level 11";
            options.report(&WorkEvent::Failed { id, attempt, reason: reason.to_owned() });
            nack(queue, handle, reason, Some(Duration::from_millis(delay_millis))).await
        }
        answer => Ok(answer?[0]),
    }
}

async fn nack(
    queue: &Queue,
    handle: Handle,
    reason: &str,
    delay: Option<Duration>,
) -> Result<Settled, QueueError> {
    // A delay of zero asks for the queue's back-off.
    let delay = delay.map_or(Duration::ZERO, |delay| delay.max(Duration::from_millis(1)));
    let release = [(handle, Settlement::Release { delay_millis: millis(delay) })];
    Ok(queue.settle(&release).reason(reason).await?[0])
}
