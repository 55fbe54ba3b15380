//! Receives and long polls. Next: `unfinished` for the requests that a dropped receive leaves in flight.

use super::{Queue, QueueError, Started};
use crate::api::{Answer, millis};
use crate::error::{CallError, Rejected, client_closed_error, unexpected};
use crate::handover::ReplyWithBodies;
use crate::message::{Delivery, Handle, decode};
use crate::unfinished::{AbandonedRequests, InFlightRequest};
use bytes::Bytes;
use engine::hlc::Hlc;
use engine::limits;
use queues::{
    Action, CallOptions, DeliveryInfo, LeaseRef, Origin, Outcome, OutcomeDetail, Precondition,
    ReceiveMode, Settlement, truncate_reason,
};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;

/// A waiting receive polls the queue again after at most this long.
const WATCH_DURATION_MAX: Duration = Duration::from_secs(30);
/// The minimum delay before, and between, the keepalives with which a waiting client marks its queue as in use.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// A delivered message, with the times when it was stored and first delivered.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Received {
    /// The message and its handle.
    pub delivery: Delivery,
    /// When the message was stored, in cluster time.
    pub stamp: Hlc,
    /// When [`Queue::receive`] first delivered it.
    pub first_delivered: Hlc,
    /// For a dead letter, the queue in which it last failed; [`Queue::failures`] says why.
    pub source: Option<String>,
    /// Whether an earlier attempt of the same call also received this message; see [`Queue::with_idempotency_key`].
    #[doc(hidden)]
    pub is_repeated: bool,
    /// For a copy from a topic, its publish and subscription. The message's `to` then names the topic.
    pub origin: Option<Origin>,
    queue: Arc<str>,
}

impl Received {
    /// The queue from which the message was received.
    #[must_use]
    pub fn queue(&self) -> &str {
        &self.queue
    }

    /// The entry for [`Queue::settle`] that acknowledges this delivery.
    #[must_use = "pass it to `Queue::settle`"]
    pub fn acknowledgement(&self) -> (Handle, Settlement) {
        (self.delivery.handle, Settlement::Acknowledge)
    }
}

/// The future of [`Queue::receive`].
#[must_use = "a receive does nothing until it is awaited"]
pub struct Receive<'a> {
    queue: &'a Queue,
    max: u32,
    mode: ReceiveMode,
    wait: Option<Duration>,
    worker: &'a str,
    started: Option<Started<'a, Vec<Received>>>,
}

impl<'a> Receive<'a> {
    /// Names the consumer in the records of jobs, with the first 64 bytes of `name`.
    pub fn worker(self, name: &'a str) -> Self {
        Self { worker: truncate_reason(name, limits::WORKER_NAME_BYTES_MAX), ..self }
    }

    /// Long-polls: waits up to `wait` for the first message. The client's timeout begins after that.
    ///
    /// Such a receive is cancel-safe, unless the handle has a precondition. If it is dropped, its messages go to this
    /// client's next waiting receive with the same mode and no smaller `max`, if that starts within half their lease.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }
}

impl Future for Receive<'_> {
    type Output = Result<Vec<Received>, QueueError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { queue, max, mode, wait, worker, .. } = *self;
        let attempt = move || queue.receive_once(max, mode, worker, wait.is_some());
        let started = self.started.get_or_insert_with(|| match wait {
            Some(wait) => Box::pin(queue.long_poll(wait, attempt)),
            None => Box::pin(attempt()),
        });
        started.as_mut().poll(cx)
    }
}

impl fmt::Debug for Receive<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receive").field("queue", &self.queue.name).finish_non_exhaustive()
    }
}

impl Queue {
    /// Receives up to `max` messages (1 to 4,096). Add [`wait`](Receive::wait) for a cancel-safe long poll.
    ///
    /// Without that, it returns at once if the queue is empty. If it is dropped, leased messages return when their lease
    /// ends, and messages removed on delivery are lost.
    pub fn receive(&self, max: u32, mode: ReceiveMode) -> Receive<'_> {
        Receive { queue: self, max, mode, wait: None, worker: "", started: None }
    }

    /// Waits at most `wait` for a message that a receive would get, and returns whether one came. Each message wakes
    /// one waiter, and another receiver may be quicker. Writes to the log only to prevent the queue's deletion for
    /// inactivity.
    pub async fn wait(&self, wait: Duration) -> Result<bool, QueueError> {
        let wait = Duration::from_millis(millis(wait).min(limits::RETENTION_MILLIS_MAX));
        Ok(self.watch_with_keepalive(Instant::now() + wait).await?)
    }

    /// Long-polls the queue, and meanwhile prevents its deletion for inactivity: polling alone does not count as use.
    async fn watch_with_keepalive(&self, until: Instant) -> Result<bool, CallError> {
        let keep = async {
            // Delay the first keepalive: on a busy queue a message usually arrives before then, so the queue's settings
            // need not be read.
            tokio::time::sleep(KEEPALIVE_INTERVAL_MIN).await;
            while let Some(pause) = Box::pin(self.send_keepalive_if_auto_delete()).await {
                tokio::time::sleep(pause).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            is_ready = self.client.watch(&self.name, until) => is_ready,
            never = keep => never,
        }
    }

    /// Marks the queue as in use if it is set to be deleted when unused. Returns the delay until this is next due;
    /// `None` if it is unnecessary or has failed permanently.
    async fn send_keepalive_if_auto_delete(&self) -> Option<Duration> {
        let touched = async {
            let settings = self.describe().await?.settings;
            let idle_millis_max =
                settings.unused_millis_max.into_iter().chain(settings.abandon_after_millis).min();
            if idle_millis_max.is_some() {
                self.client.queue(&self.name).perform(Action::Touch).await?;
            }
            Ok(idle_millis_max)
        };
        match touched.await {
            Ok(millis) => Some(Duration::from_millis(millis? / 3).max(KEEPALIVE_INTERVAL_MIN)),
            Err(QueueError::Call(
                CallError::Unknown(_) | CallError::Rejected(Rejected::Deadline { .. }),
            )) => Some(KEEPALIVE_INTERVAL_MIN),
            Err(_) => None,
        }
    }

    /// Repeats `attempt` whenever a message may be available, until it returns some or `wait` has passed.
    pub(crate) async fn long_poll<T, F>(
        &self,
        wait: Duration,
        attempt: impl Fn() -> F,
    ) -> Result<Vec<T>, QueueError>
    where
        F: Future<Output = Result<Vec<T>, QueueError>>,
    {
        let until = Instant::now() + wait.min(Duration::from_millis(limits::RETENTION_MILLIS_MAX));
        loop {
            let messages = attempt().await?;
            let now = Instant::now();
            if !messages.is_empty() || now >= until {
                return Ok(messages);
            }
            let is_ready = self.watch_with_keepalive(until.min(now + WATCH_DURATION_MAX)).await?;
            if !is_ready && Instant::now() >= until {
                return Ok(messages);
            }
        }
    }

    /// Takes over the request of a dropped receive, or else submits one that a later receive may take over.
    pub(crate) async fn resume_or_submit<T>(
        &self,
        abandoned: &AbandonedRequests<ReplyWithBodies>,
        (mode, max): (ReceiveMode, usize),
        submit: impl Future<Output = Result<Answer, QueueError>>,
        decode: impl Fn(ReplyWithBodies) -> Result<Vec<T>, QueueError>,
    ) -> Result<Vec<T>, QueueError> {
        let now = Instant::now();
        let fits = |asked: &InFlightRequest<ReplyWithBodies>| {
            let has_room = |(its_mode, its_max)| its_mode == mode && its_max <= max;
            asked.queue == self.name && asked.what.is_some_and(has_room)
        };
        if let Some(asked) = abandoned.take_oldest_matching(now, fits) {
            let has_ended = asked.deadline <= now;
            match abandoned.await_answer(asked).await.map_err(QueueError::from).and_then(&decode) {
                Ok(messages) if !messages.is_empty() => return Ok(messages),
                Err(error) if !has_ended => return Err(error),
                // That request found nothing, or its error is outdated.
                Ok(_) | Err(_) => {}
            }
        }
        let answer = submit.await?;
        let until = match mode {
            // The leader rejects any lease above the maximum.
            ReceiveMode::Lease { millis } => {
                Some(now + Duration::from_millis(millis.min(limits::LEASE_MILLIS_MAX) / 2))
            }
            ReceiveMode::Take => None,
        };
        let (queue, what, deadline) =
            (self.name.clone(), Some((mode, max)), now + self.client.timeout());
        decode(
            abandoned
                .await_answer(InFlightRequest { queue, what, until, deadline, answer })
                .await?,
        )
    }

    async fn receive_once(
        &self,
        max: u32,
        mode: ReceiveMode,
        worker: &str,
        is_long_poll: bool,
    ) -> Result<Vec<Received>, QueueError> {
        let is_resumable =
            is_long_poll && self.precondition == Precondition::None && self.options.once.is_none();
        let mut options = CallOptions::default();
        (options.once, options.is_detailed) = (self.options.once, true);
        let action = match !worker.is_empty() && Box::pin(self.supports_jobs()).await? {
            true => Action::ReceiveAs { max, mode, worker: worker.to_owned() },
            false => Action::Receive { max, mode },
        };
        let submit = self.submit(action, options);
        if is_resumable {
            let (abandoned, decode) =
                (&self.client.shared.unfinished.receives, |it| self.decode_received(it));
            return self.resume_or_submit(abandoned, (mode, max as usize), submit, decode).await;
        }
        self.decode_received(submit.await?.await.map_err(client_closed_error)??)
    }

    fn decode_received(
        &self,
        (reply, bodies): ReplyWithBodies,
    ) -> Result<Vec<Received>, QueueError> {
        let (outcome, details) = self.decode_outcome(reply)?;
        let Outcome::Received { token, until, handouts } = outcome else {
            return Err(unexpected(&outcome).into());
        };
        let is_repeated = details.contains(&OutcomeDetail::Repeated);
        let queue = Arc::<str>::from(self.name.as_str());
        let received = |(DeliveryInfo { delivered, stamp, first_delivered }, body): (_, Bytes)| {
            let delivery = Delivery {
                handle: Handle(LeaseRef { position: delivered.position, token }),
                message: decode(&body)?,
                attempt: delivered.attempt,
                leased_until: until,
            };
            let (source, origin, queue) = (None, None, Arc::clone(&queue));
            Ok(Received { delivery, stamp, first_delivered, source, is_repeated, origin, queue })
        };
        let all: Result<Vec<_>, QueueError> =
            handouts.into_iter().zip(bodies).map(received).collect();
        let mut all = all?;
        for detail in details {
            match detail {
                OutcomeDetail::Source { queue, handouts } => {
                    for at in handouts {
                        all.get_mut(at as usize)
                            .into_iter()
                            .for_each(|it| it.source = Some(queue.clone()));
                    }
                }
                OutcomeDetail::Origins(origins) => {
                    for (at, origin) in origins {
                        all.get_mut(at as usize)
                            .into_iter()
                            .for_each(|it| it.origin = Some(origin));
                    }
                }
                _ => {}
            }
        }
        Ok(all)
    }
}
