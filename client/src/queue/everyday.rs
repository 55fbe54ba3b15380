//! The basic queue calls, without per-message options.

use super::order::reorder_buffer_settings;
use super::{Queue, QueueError};
use crate::api::Client;
use crate::freshness::ReadFrom;
use crate::message::{Handle, Order, Stored};
use engine::ids::{MessageId, Position};
use queues::{CallOptions, Precondition};
use std::time::Duration;

impl Queue {
    /// Acknowledges deliveries, which removes the messages. Returns for each whether its lease was still held; if not,
    /// the message may be redelivered, or already has been. [`settle`](Self::settle) accepts a lease after its end.
    pub async fn ack(&self, handles: &[Handle]) -> Result<Vec<bool>, QueueError> {
        Ok(self.require_no_precondition("ack")?.ack_compact(&self.name, handles).await?)
    }

    /// Returns delivered messages to the queue, to become available after `delay` (at most 12 h), or with zero after
    /// the queue's back-off. Returns for each whether its lease was still held. [`settle`](Self::settle) gives a
    /// reason.
    pub async fn nack(&self, handles: &[Handle], delay: Duration) -> Result<Vec<bool>, QueueError> {
        Ok(self.require_no_precondition("nack")?.nack_compact(&self.name, handles, delay).await?)
    }

    /// Sets leases to end `lease` from now (1 ms to 12 h). Returns for each whether it was still held.
    pub async fn extend(
        &self,
        handles: &[Handle],
        lease: Duration,
    ) -> Result<Vec<bool>, QueueError> {
        Ok(self
            .require_no_precondition("extend")?
            .extend_compact(&self.name, handles, lease)
            .await?)
    }

    /// Removes messages by id, waiting or leased. Returns for each whether it was found.
    pub async fn remove(&self, ids: &[MessageId]) -> Result<Vec<bool>, QueueError> {
        Ok(self.require_no_precondition("remove")?.delete_compact(&self.name, ids).await?)
    }

    /// Looks a message up by id, if it is waiting or leased. [`Client::reader`] reads from other nodes than the leader.
    pub async fn get(&self, id: MessageId) -> Result<Option<Stored>, QueueError> {
        Ok(self.client.reader(ReadFrom::Leader).get(&self.name, id).await?.value)
    }

    /// Returns `max` messages in order, or all if they are fewer, waiting and leased, without receiving them. Starts after
    /// `after`, a [`Stored::place`]. Many or large ones are read in pages, and so not at one instant.
    pub async fn browse(
        &self,
        after: Option<Position>,
        max: usize,
    ) -> Result<Vec<Stored>, QueueError> {
        let reader = &self.client.reader(ReadFrom::Leader);
        let page =
            |after, max| async move { Ok(reader.browse(&self.name, after, max).await?.value) };
        crate::reader::browse_pages(after, max, page).await
    }

    /// Sets the order of delivery, and creates the queue if it does not exist. A window
    /// outside its range and a name of more than 246 bytes are rejected as invalid.
    pub async fn set_order(&self, order: Order) -> Result<(), QueueError> {
        let client = self.require_no_precondition("set_order")?;
        let (buffer, retention) = reorder_buffer_settings(&self.name, order)?;
        client.configure_compact(&buffer, retention).await
    }

    /// Returns the client for a call that cannot carry a precondition; fails if this handle has one.
    pub(super) fn require_no_precondition(
        &self,
        call: &'static str,
    ) -> Result<&Client, QueueError> {
        let is_plain =
            self.precondition == Precondition::None && self.options == CallOptions::default();
        if is_plain { Ok(&self.client) } else { Err(QueueError::NoPrecondition { call }) }
    }
}
