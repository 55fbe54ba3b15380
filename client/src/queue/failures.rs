//! Deliveries that fail: nacks with a reason, why a dead letter failed, and its way back.

use super::{Queue, QueueError};
use crate::error::unexpected;
use crate::message::Handle;
use engine::ids::{MessageId, Position};
use engine::limits::{FAILURES_PER_READ_MAX, REASON_BYTES_MAX};
use engine::queue::{
    Action, Failure, Inquiry, MessageDetails, Outcome, Refusal, Settled, Settlement,
    truncate_reason,
};
use std::time::Duration;

impl Queue {
    /// Nacks deliveries with a reason. Needs feature level 8.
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

    /// Gives back deliveries that were not worked on. The messages are available at once, and from cluster level 8 on
    /// these deliveries do not count.
    pub async fn give_back(&self, handles: &[Handle]) -> Result<Vec<Settled>, QueueError> {
        match self.settle(&Vec::from_iter(handles.iter().map(|it| (*it, Settlement::Return)))).await
        {
            Err(QueueError::TooOld) => {}
            answered => return answered,
        }
        let held = self.nack(handles, Duration::ZERO).await?.into_iter();
        Ok(held.map(|is_held| if is_held { Settled::Done } else { Settled::Expired }).collect())
    }

    /// The priority, time to live, key and failure of each message that is still in this queue. Copies from a topic share
    /// their id, so each is also named by the position in its receipt or handle. A cluster below level 9 knows only
    /// the [`failures`](Self::failures).
    pub async fn details(
        &self,
        messages: &[(MessageId, Position)],
    ) -> Result<Vec<Option<MessageDetails>>, QueueError> {
        let mut all = Vec::with_capacity(messages.len());
        for some in messages.chunks(FAILURES_PER_READ_MAX) {
            match self
                .run_query(Inquiry::Details { queue: self.name.clone(), messages: some.to_vec() })
                .await
            {
                Ok((Outcome::Details(found), _)) if found.len() == some.len() => all.extend(found),
                Ok((other, _)) => return Err(unexpected(&other).into()),
                Err(QueueError::TooOld) => {
                    for failure in
                        self.failures(&Vec::from_iter(some.iter().map(|it| it.0))).await?
                    {
                        let mut details = MessageDetails::default();
                        details.failure = failure;
                        all.push(Some(details));
                    }
                }
                Err(error) => return Err(error),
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
            match self
                .run_query(Inquiry::Failures { queue: self.name.clone(), ids: some.to_vec() })
                .await
            {
                Ok((Outcome::Failures(found), _)) if found.len() == some.len() => all.extend(found),
                Ok((other, _)) => return Err(unexpected(&other).into()),
                Err(QueueError::TooOld) => return Ok(vec![None; ids.len()]),
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    }

    /// Moves one available message to the end of the queue `to`, or back to the queue in which it failed, as
    /// [`redrive`](Self::redrive) does with all. Returns whether there was such a message. Needs cluster level 8.
    pub async fn redrive_message(
        &self,
        id: MessageId,
        to: Option<&str>,
    ) -> Result<bool, QueueError> {
        self.perform_on_message(Action::RedriveMessage { id, to: to.map(Into::into) }).await
    }

    /// Like [`redrive_message`](Self::redrive_message), for the message with this position in its receipt. A cluster below
    /// level 9 ignores the position.
    pub async fn redrive_at(
        &self,
        id: MessageId,
        position: Position,
        to: Option<&str>,
    ) -> Result<bool, QueueError> {
        match self
            .perform_on_message(Action::RedriveAt { id, position, to: to.map(Into::into) })
            .await
        {
            Err(QueueError::TooOld) => self.redrive_message(id, to).await,
            answered => answered,
        }
    }

    /// Like [`remove`](Self::remove), for the message with this position in its receipt. A cluster below level 9 ignores
    /// the position.
    pub async fn remove_at(&self, id: MessageId, position: Position) -> Result<bool, QueueError> {
        match self.perform_on_message(Action::RemoveAt { id, position }).await {
            Err(QueueError::TooOld) => Ok(self.remove(&[id]).await? == [true]),
            answered => answered,
        }
    }

    async fn perform_on_message(&self, action: Action) -> Result<bool, QueueError> {
        match self.perform(action).await {
            Err(QueueError::Refused { refusal: Refusal::NoMessage, .. }) => Ok(false),
            moved => moved.map(|_| true),
        }
    }
}
