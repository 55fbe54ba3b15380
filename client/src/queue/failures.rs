//! Deliveries that fail: nacks with a reason, why a dead letter failed, and its way back.

use super::{Queue, QueueError};
use crate::error::unexpected;
use crate::message::Handle;
use engine::ids::{MessageId, Position};
use engine::limits::{FAILURES_PER_READ_MAX, REASON_BYTES_MAX};
use queues::{
    Action, Failure, Inquiry, MessageDetails, Outcome, Refusal, Settled, truncate_reason,
};

impl Queue {
    /// Nacks deliveries with a reason.
    #[doc(hidden)]
    pub async fn nack_with_reason(
        &self,
        handles: &[Handle],
        delay_millis: u64,
        reason: &str,
    ) -> Result<Vec<Settled>, QueueError> {
        let leases = handles.iter().map(|handle| handle.0).collect();
        let reason = truncate_reason(reason, REASON_BYTES_MAX).to_owned();
        self.perform_settlement(Action::Nack { leases, delay_millis, reason }, handles.len()).await
    }

    /// The priority, time to live, key and failure of each message that is still in this queue. Copies from a topic share
    /// their id, so each is also named by the position in its receipt or handle.
    pub async fn details(
        &self,
        messages: &[(MessageId, Position)],
    ) -> Result<Vec<Option<MessageDetails>>, QueueError> {
        let mut all = Vec::with_capacity(messages.len());
        for some in messages.chunks(FAILURES_PER_READ_MAX) {
            let inquiry = Inquiry::Details { queue: self.name.clone(), messages: some.to_vec() };
            match self.run_query(inquiry).await?.0 {
                Outcome::Details(found) if found.len() == some.len() => all.extend(found),
                other => return Err(unexpected(&other).into()),
            }
        }
        Ok(all)
    }

    /// For each id, why that message of this queue became a dead letter. It is `None` if the message is not in the queue,
    /// did not come as a dead letter, or failed before the cluster reached level 8. Ask before you acknowledge.
    /// Of several messages with one id it takes the first, and it reports a rejection as a nack;
    /// [`details`](Self::details) tells them apart.
    pub async fn failures(&self, ids: &[MessageId]) -> Result<Vec<Option<Failure>>, QueueError> {
        let mut all = Vec::with_capacity(ids.len());
        for some in ids.chunks(FAILURES_PER_READ_MAX) {
            let inquiry = Inquiry::Failures { queue: self.name.clone(), ids: some.to_vec() };
            match self.run_query(inquiry).await?.0 {
                Outcome::Failures(found) if found.len() == some.len() => all.extend(found),
                other => return Err(unexpected(&other).into()),
            }
        }
        Ok(all)
    }

    /// Moves one available message to the end of the queue `to`, or back to the queue in which it failed, as
    /// [`redrive`](Self::redrive) does with all. Returns whether there was such a message.
    pub async fn redrive_message(
        &self,
        id: MessageId,
        to: Option<&str>,
    ) -> Result<bool, QueueError> {
        self.perform_on_message(Action::RedriveMessage { id, to: to.map(Into::into) }).await
    }

    /// Like [`redrive_message`](Self::redrive_message), for the message with this position in its receipt.
    pub async fn redrive_at(
        &self,
        id: MessageId,
        position: Position,
        to: Option<&str>,
    ) -> Result<bool, QueueError> {
        self.perform_on_message(Action::RedriveAt { id, position, to: to.map(Into::into) }).await
    }

    /// Like [`remove`](Self::remove), for the message with this position in its receipt.
    pub async fn remove_at(&self, id: MessageId, position: Position) -> Result<bool, QueueError> {
        self.perform_on_message(Action::RemoveAt { id, position }).await
    }

    async fn perform_on_message(&self, action: Action) -> Result<bool, QueueError> {
        match self.perform(action).await {
            Err(QueueError::Refused { refusal: Refusal::NoMessage, .. }) => Ok(false),
            moved => moved.map(|_| true),
        }
    }
}
