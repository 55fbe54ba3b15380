//! Settlements: acknowledgements, nacks and lease extensions.

use super::{Queue, QueueError, Started};
use crate::error::unexpected;
use crate::message::Handle;
use engine::limits::REASON_BYTES_MAX;
use queues::{Action, BadValue, Outcome, Settled, Settlement, truncate_reason};
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The future of [`Queue::settle`].
#[must_use = "a settlement does nothing until it is awaited"]
pub struct Settle<'a> {
    queue: &'a Queue,
    deliveries: &'a [(Handle, Settlement)],
    reason: &'a str,
    started: Option<Started<'a, Vec<Settled>>>,
}

impl<'a> Settle<'a> {
    /// Says why the deliveries failed. All settlements must be [`Settlement::Reject`], or the same
    /// [`Settlement::Release`]. A dead letter keeps the first 512 bytes.
    pub fn reason(self, reason: &'a str) -> Self {
        Self { reason, ..self }
    }
}

impl Future for Settle<'_> {
    type Output = Result<Vec<Settled>, QueueError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { queue, deliveries, reason, .. } = *self;
        self.started
            .get_or_insert_with(|| Box::pin(queue.settle_now(deliveries, reason)))
            .as_mut()
            .poll(cx)
    }
}

impl fmt::Debug for Settle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settle").field("deliveries", &self.deliveries).finish_non_exhaustive()
    }
}

impl Queue {
    /// Acknowledges, nacks, rejects or extends 1 to 4,096 deliveries, and returns a result for each. Unless the queue is
    /// grouped, a handle stays valid after its lease has ended, until the message is delivered again.
    pub fn settle<'a>(&'a self, deliveries: &'a [(Handle, Settlement)]) -> Settle<'a> {
        Settle { queue: self, deliveries, reason: "", started: None }
    }

    async fn settle_now(
        &self,
        deliveries: &[(Handle, Settlement)],
        reason: &str,
    ) -> Result<Vec<Settled>, QueueError> {
        if !reason.is_empty()
            && let Some(&(_, first)) = deliveries.first()
        {
            let handles = Vec::from_iter(deliveries.iter().map(|it| it.0));
            // Several commands would not fail or succeed together.
            match deliveries.iter().all(|it| it.1 == first).then_some(first) {
                Some(Settlement::Release { delay_millis }) => {
                    return self.nack_with_reason(&handles, delay_millis, reason).await;
                }
                Some(Settlement::Reject) => {
                    let leases = handles.iter().map(|it| it.0).collect();
                    let reason = truncate_reason(reason, REASON_BYTES_MAX).to_owned();
                    return self
                        .perform_settlement(Action::Reject { leases, reason }, handles.len())
                        .await;
                }
                _ => {
                    let problem = "all settlements must be `Reject`, or `Release` with the same delay; settle the others in a separate call";
                    return Err(BadValue::new("invalid settlement with a reason", problem).into());
                }
            }
        }
        let held = deliveries.iter().map(|(handle, settlement)| (handle.0, *settlement));
        let acks = self.worker_leases().begin_acks(
            deliveries
                .iter()
                .enumerate()
                .filter(|(_, it)| it.1 == Settlement::Acknowledge)
                .map(|(index, it)| (index, self.name(), it.0)),
        );
        let settled =
            self.perform_settlement(Action::Settle(held.collect()), deliveries.len()).await?;
        acks.confirm(|index| settled[index] == Settled::Done);
        Ok(settled)
    }

    pub(super) async fn perform_settlement(
        &self,
        action: Action,
        count: usize,
    ) -> Result<Vec<Settled>, QueueError> {
        match self.perform(action).await? {
            (Outcome::Settled(settled), _) if settled.len() == count => Ok(settled),
            (other, _) => Err(unexpected(&other).into()),
        }
    }
}
