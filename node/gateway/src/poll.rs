//! Long polls, and the return of messages that never reached their receiver.
//!
//! A receive is an entry of the log, so a poll reads first and sleeps on a watch. Only a busy queue is received from
//! without looking.

use crate::caller::Caller;
use crate::exchange::Response;
use client::{Handle, Precondition, Queue, QueueError, ReceiveMode, Received, Refusal, Settlement};
use engine::access::Right;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A queue counts as busy for this long after a receive got all that it asked for.
const BUSY_SPAN: Duration = Duration::from_secs(1);

/// A receive that may wait.
pub(crate) struct Poll<'a> {
    pub(crate) queue: &'a str,
    pub(crate) precondition: Precondition,
    pub(crate) max: u32,
    pub(crate) mode: ReceiveMode,
    pub(crate) wait: Duration,
}

/// Leases whose receiver does not have them yet. Dropping them releases their messages.
#[derive(Default)]
#[must_use]
pub(crate) struct Leases(Option<(Queue, Vec<(Handle, Settlement)>)>);

impl Leases {
    /// Keeps the leases if this response is written.
    pub(crate) fn attach(self, response: &mut Response) {
        if self.0.is_some() {
            response.extensions_mut().insert(Arc::new(self));
        }
    }

    pub(crate) fn detach(response: &mut Response) -> Option<Self> {
        response.extensions_mut().remove::<Arc<Self>>().and_then(Arc::into_inner)
    }

    /// Releases the messages. If that fails, the leases end by themselves.
    pub(crate) async fn release(mut self) {
        if let Some((queue, releases)) = self.0.take() {
            let _ = queue.settle(&releases).await;
        }
    }

    pub(crate) fn keep(mut self) {
        self.0 = None;
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        if let Some((queue, releases)) = self.0.take() {
            tokio::spawn(async move { queue.settle(&releases).await });
        }
    }
}

/// Returns as soon as there are messages, or without any once the wait is over.
pub(crate) async fn receive(
    caller: &Caller,
    poll: &Poll<'_>,
) -> Result<(Vec<Received>, Leases), QueueError> {
    let until = Instant::now() + poll.wait;
    let mut is_due = is_worth_receiving(caller, poll).await?;
    // Receives keep a queue that ends when unused, so its poll repeats them in time.
    let unused = caller.cached(poll.queue).and_then(|it| it.description.settings.unused_millis_max);
    let sleep_max = unused.map_or(poll.wait, |millis| Duration::from_millis(millis.div_ceil(2)));
    loop {
        if is_due || unused.is_some() {
            let (messages, leases) = receive_now(caller, poll).await?;
            if let Some(known) = caller.cached(poll.queue) {
                known.filled_at.set((messages.len() == poll.max as usize).then(Instant::now));
            }
            if !messages.is_empty() {
                return Ok((messages, leases));
            }
        }
        let left = until.saturating_duration_since(Instant::now());
        if left < Duration::from_millis(1) {
            tokio::time::sleep_until(until).await;
            return Ok(Default::default());
        }
        is_due = caller.client.queue(poll.queue).wait(left.min(sleep_max)).await?;
    }
}

async fn is_worth_receiving(caller: &Caller, poll: &Poll<'_>) -> Result<bool, QueueError> {
    let filled_at = caller.cached(poll.queue).and_then(|known| known.filled_at.get());
    // It is for the leader to deny a receive, also from an empty queue.
    let is_denied = caller.user.iter().any(|user| user.check(Right::Receive, poll.queue).is_err());
    if is_denied || filled_at.is_some_and(|at| at.elapsed() < BUSY_SPAN) {
        return Ok(true);
    }
    match (caller.describe(poll.queue).await, poll.precondition) {
        (Ok(known), Precondition::Revision(wanted)) if known.description.revision != wanted => {
            Err(QueueError::Refused { queue: poll.queue.to_owned(), refusal: Refusal::Changed })
        }
        (Ok(known), _) => Ok(known.description.is_ready),
        (Err(QueueError::Refused { refusal: Refusal::NoQueue, .. }), Precondition::None) => {
            Ok(false)
        }
        (Err(error), _) => Err(error),
    }
}

/// Receives in a task of its own, which outlives a request that is dropped and then releases what it got.
async fn receive_now(
    caller: &Caller,
    &Poll { queue, precondition, max, mode, .. }: &Poll<'_>,
) -> Result<(Vec<Received>, Leases), QueueError> {
    let (client, lane) = caller.lane().await;
    let queue = client.queue(queue).provided(precondition);
    let task = tokio::task::spawn_local(async move {
        let messages = queue.receive(max, mode).await?;
        drop(lane);
        let release = |it: &Received| (it.delivery.handle, Settlement::Release { delay_millis: 0 });
        let held = (mode != ReceiveMode::Take && !messages.is_empty())
            .then(|| (queue.provided(Precondition::None), messages.iter().map(release).collect()));
        Ok((messages, Leases(held)))
    });
    task.await.expect("a receive does not panic, and nobody aborts it")
}
