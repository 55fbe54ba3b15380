//! Deprecated queue methods of [`Client`], each replaced by a method of [`Queue`](crate::Queue).
//!
//! A note names the current call. The doc comment names the method of `Queue` that sends the same bytes.

use crate::api::{Client, Pending};
use crate::error::CallError;
use crate::error::compat::to_call_error;
use crate::freshness::ReadFrom;
use crate::message::{Delivery, Handle, NewMessage, Order, ReceiveOptions, Stored};
use crate::operate::OperateError;
use engine::ids::{MessageId, Position};
use engine::queue::{Retention, Sent};
use std::time::Duration;

impl Client {
    /// The same as [`Queue::push`](crate::Queue::push).
    #[deprecated(
        note = "use `client.queue(name).send(..)`, which takes options and returns the id; generated ids are transient only after `with_transient_ids`"
    )]
    pub async fn send(&self, message: impl Into<NewMessage>) -> Result<Sent, CallError> {
        self.enqueue_v1(message).await?.await
    }

    /// The same as [`Queue::start_push`](crate::Queue::start_push).
    #[deprecated(
        note = "use `client.queue(name).enqueue(..)`, which takes a batch with options; generated ids are transient only after `with_transient_ids`"
    )]
    pub async fn enqueue(
        &self,
        message: impl Into<NewMessage>,
    ) -> Result<Pending<Sent>, CallError> {
        self.enqueue_v1(message).await
    }

    /// The same as [`Queue::pull`](crate::Queue::pull).
    #[deprecated(
        note = "use `client.queue(name).receive(max, mode).wait(..)`, which adds timestamps and the source queue, and needs feature level 7"
    )]
    pub async fn receive(
        &self,
        queue: &str,
        options: ReceiveOptions,
    ) -> Result<Vec<Delivery>, CallError> {
        self.queue(queue).pull(options).await.map_err(to_call_error)
    }

    /// The same as [`Queue::ack`](crate::Queue::ack).
    #[deprecated(
        note = "use `client.queue(name).settle(..)` with `Settlement::Acknowledge`, which also accepts an expired lease, and needs feature level 7"
    )]
    pub async fn ack(&self, queue: &str, handles: &[Handle]) -> Result<Vec<bool>, CallError> {
        self.ack_v1(queue, handles).await
    }

    /// The same as [`Queue::nack`](crate::Queue::nack).
    #[deprecated(
        note = "use `client.queue(name).settle(..)` with `Settlement::Release`, which also accepts an expired lease, and needs feature level 7"
    )]
    pub async fn nack(
        &self,
        queue: &str,
        handles: &[Handle],
        delay: Duration,
    ) -> Result<Vec<bool>, CallError> {
        self.nack_v1(queue, handles, delay).await
    }

    /// The same as [`Queue::extend`](crate::Queue::extend).
    #[deprecated(
        note = "use `client.queue(name).settle(..)` with `Settlement::Extend`, which also accepts an expired lease, and needs feature level 7"
    )]
    pub async fn extend(
        &self,
        queue: &str,
        handles: &[Handle],
        lease: Duration,
    ) -> Result<Vec<bool>, CallError> {
        self.extend_v1(queue, handles, lease).await
    }

    /// The same as [`Queue::remove`](crate::Queue::remove).
    #[deprecated(
        note = "use `client.queue(name).remove(..)`, which differs only in returning a `QueueError`"
    )]
    pub async fn delete(&self, queue: &str, ids: &[MessageId]) -> Result<Vec<bool>, CallError> {
        self.delete_v1(queue, ids).await
    }

    /// The same as [`Queue::purge`](crate::Queue::purge).
    #[deprecated(
        note = "use `client.queue(name).purge()`, which differs only in returning a `QueueError`"
    )]
    pub async fn purge(&self, queue: &str) -> Result<u64, CallError> {
        self.purge_v1(queue).await
    }

    /// The same as [`Queue::set_retention`](crate::Queue::set_retention).
    #[deprecated(
        note = "use `client.queue(name).set_retention(..)`, which differs only in returning a `QueueError`"
    )]
    pub async fn configure(&self, queue: &str, retention: Retention) -> Result<(), CallError> {
        self.configure_v1(queue, retention).await.map_err(to_call_error)
    }

    /// The same as [`Queue::set_order`](crate::Queue::set_order).
    #[deprecated(
        note = "use `client.queue(name).set_order(..)`, which differs only in returning a `QueueError`"
    )]
    pub async fn set_order(&self, queue: &str, order: Order) -> Result<(), OperateError> {
        let (buffer, retention) = self.reorder_buffer_settings(queue, order).await?;
        Ok(self.configure_v1(&buffer, retention).await.map_err(to_call_error)?)
    }

    /// The same as [`Queue::get`](crate::Queue::get).
    #[deprecated(
        note = "use `client.queue(name).get(..)`, which differs only in returning a `QueueError`"
    )]
    pub async fn get(&self, queue: &str, id: MessageId) -> Result<Option<Stored>, CallError> {
        Ok(self.reader(ReadFrom::Leader).get(queue, id).await?.value)
    }

    /// The same as [`Queue::browse`](crate::Queue::browse).
    #[deprecated(
        note = "use `client.queue(name).browse(..)`, which differs only in returning a `QueueError`"
    )]
    pub async fn browse(
        &self,
        queue: &str,
        after: Option<Position>,
        max: usize,
    ) -> Result<Vec<Stored>, CallError> {
        Ok(self.reader(ReadFrom::Leader).browse(queue, after, max).await?.value)
    }
}
