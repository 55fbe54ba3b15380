//! Receives. Next: `long_poll` for those that wait.

use super::{Queue, QueueError, Started};
use crate::error::{client_closed_error, unexpected};
use crate::handover::ReplyWithBodies;
use crate::message::{Delivery, Handle, decode};
use crate::wait::{NO_MESSAGES, Wait};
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
        let attempt =
            move |at_leader| queue.receive_once((max, mode, worker), wait.is_some(), at_leader);
        let started = self.started.get_or_insert_with(|| match wait {
            Some(wait) => Box::pin(queue.long_poll((mode, wait), attempt)),
            None => Box::pin(attempt(None)),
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

    pub(super) async fn receive_once(
        &self,
        (max, mode, worker): (u32, ReceiveMode, &str),
        is_long_poll: bool,
        wait: Option<Arc<Wait>>,
    ) -> Result<Vec<Received>, QueueError> {
        let is_resumable =
            is_long_poll && self.precondition == Precondition::None && self.options.once.is_none();
        let mut options = CallOptions::default();
        (options.once, options.is_detailed) = (self.options.once, true);
        let action = match !worker.is_empty() && Box::pin(self.supports_jobs()).await? {
            true => Action::ReceiveAs { max, mode, worker: worker.to_owned() },
            false => Action::Receive { max, mode },
        };
        let submit = async {
            let Some(wait) = &wait else { return self.submit(action, options).await };
            Ok(self.client.submit_waiting(self.encode(action, options)?, wait).await?)
        };
        if is_resumable {
            let (abandoned, decode) =
                (&self.client.shared.unfinished.receives, |it| self.decode_received(it));
            let what = (mode, max as usize, wait.clone());
            return self.resume_or_submit(abandoned, what, submit, decode).await;
        }
        let answer = submit.await?.await.map_err(client_closed_error)??;
        if answer.0 == NO_MESSAGES { Ok(Vec::new()) } else { self.decode_received(answer) }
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
