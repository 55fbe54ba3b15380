//! Submits [`Command`]s, the compact encoding of the calls without options. Next: `everyday`, which makes them.

pub use super::long_poll::Arrival;

use crate::api::{Answer, Client, millis};
use crate::error::{CallError, client_closed_error, full_or_unexpected_error, invalid, unexpected};
use crate::handover::{Payload, ReplySize, ReplyWithBodies};
use crate::message::{
    Delivery, Handle, NewMessage, check_count, check_queue, decode, encoded_bytes_max,
};
use crate::queue::{Queue, QueueError, Received};
use crate::wait::Wait;
use bytes::Bytes;
use engine::ids::MessageId;
use engine::limits;
use queues::{Command, LeaseRef, ReceiveMode, Reply, Retention, Sent, truncate_reason};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;

/// Maximum bytes of one handle or id in a command.
const HANDLE_OR_ID_BYTES_MAX: usize = 32;

/// Upper bound on the encoded size of a queue's retention limits.
const RETENTION_BYTES_MAX: usize = 4 * 10 + 1 + 9;

/// Options of a receive: how many messages, in which mode, and how long to wait.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReceiveOptions {
    /// Maximum number of messages, 1 to 4,096. Default 1.
    pub max: usize,
    /// Whether messages are leased (the default, for 30 s) or removed on delivery.
    pub mode: ReceiveMode,
    /// How long to wait if no message is available. Default 0. The call's timeout starts after this wait.
    pub wait: Duration,
}

impl Default for ReceiveOptions {
    fn default() -> Self {
        Self {
            max: 1,
            mode: ReceiveMode::Lease { millis: limits::LEASE_MILLIS_DEFAULT },
            wait: Duration::ZERO,
        }
    }
}

/// The future result of a queued send. Dropping it does not cancel the send.
#[derive(Debug)]
pub struct QueuedSend(Answer);

impl Future for QueuedSend {
    type Output = Result<Sent, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0)
            .poll(cx)
            .map(|answer| decode_send_reply(answer.map_err(client_closed_error)??.0))
    }
}

/// Cheaper forms of [`Queue::enqueue`] and [`Queue::receive`], for the worker and our own programs.
pub trait CompactCalls {
    /// Queues one message, which has no options and low limits on its headers. A generated id is transient.
    fn enqueue_compact(
        &self,
        message: NewMessage,
    ) -> impl Future<Output = Result<QueuedSend, QueueError>> + Send;

    /// A cancel-safe receive without timestamps and sources.
    fn receive_compact(
        &self,
        options: ReceiveOptions,
    ) -> impl Future<Output = Result<Vec<Delivery>, QueueError>> + Send;

    /// A receive that waits at the leader, and writes nothing if no message comes; `None` if it cannot wait there.
    fn receive_on_arrival(
        &self,
        options: ReceiveOptions,
        worker: &str,
    ) -> impl Future<Output = Result<Option<Arrival<Received>>, QueueError>> + Send;
}

impl CompactCalls for Queue {
    async fn enqueue_compact(&self, mut message: NewMessage) -> Result<QueuedSend, QueueError> {
        let client = self.require_no_precondition("enqueue_compact")?;
        message.to.clone_from(&self.name);
        let is_minted = message.id.is_none();
        Ok(QueuedSend(client.submit_send(vec![client.prepare_message(message)?], is_minted).await?))
    }

    async fn receive_compact(
        &self,
        ReceiveOptions { max, mode, wait }: ReceiveOptions,
    ) -> Result<Vec<Delivery>, QueueError> {
        let (client, name) = (self.require_no_precondition("receive_compact")?, self.name());
        check_queue(name).map_err(invalid)?;
        check_count(max, limits::MESSAGES_PER_RECEIVE_MAX).map_err(invalid)?;
        let attempt = |wait: Option<Arc<Wait>>| {
            let command = Command::Receive { queue: name.to_owned(), max: max as u32, mode };
            let what = (mode, max, wait.clone());
            let submit = async move {
                let Some(wait) = wait else { return Ok(client.submit(command).await?) };
                let mut encoded = Vec::new();
                command.encode_into(&mut encoded);
                Ok(client.submit_waiting(encoded, &wait).await?)
            };
            let abandoned = &client.shared.unfinished.compact_receives;
            self.resume_or_submit(abandoned, what, submit, decode_receive_reply)
        };
        self.long_poll((mode, wait), attempt).await
    }

    async fn receive_on_arrival(
        &self,
        ReceiveOptions { max, mode, wait }: ReceiveOptions,
        worker: &str,
    ) -> Result<Option<Arrival<Received>>, QueueError> {
        let what = (max as u32, mode, truncate_reason(worker, limits::WORKER_NAME_BYTES_MAX));
        let attempt = |wait| self.receive_once(what, false, wait);
        self.wait_at_leader(mode, Instant::now() + wait, attempt).await
    }
}

impl Client {
    pub(super) async fn ack_compact(
        &self,
        queue: &str,
        handles: &[Handle],
    ) -> Result<Vec<bool>, CallError> {
        let acks = self
            .shared
            .worker_leases
            .begin_acks(handles.iter().enumerate().map(|(index, it)| (index, queue, *it)));
        let were_held =
            self.settle(queue, handles, |queue, held| Command::Acknowledge { queue, held }).await?;
        acks.confirm(|index| were_held.get(index) == Some(&true));
        Ok(were_held)
    }

    pub(super) async fn nack_compact(
        &self,
        queue: &str,
        handles: &[Handle],
        delay: Duration,
    ) -> Result<Vec<bool>, CallError> {
        let delay_millis = millis(delay);
        self.settle(queue, handles, |queue, held| Command::Nack { queue, held, delay_millis }).await
    }

    pub(super) async fn extend_compact(
        &self,
        queue: &str,
        handles: &[Handle],
        lease: Duration,
    ) -> Result<Vec<bool>, CallError> {
        let lease_millis = millis(lease);
        self.settle(queue, handles, |queue, held| Command::Extend { queue, held, lease_millis })
            .await
    }

    async fn settle(
        &self,
        queue: &str,
        handles: &[Handle],
        command: impl FnOnce(String, Vec<LeaseRef>) -> Command,
    ) -> Result<Vec<bool>, CallError> {
        check_queue(queue).map_err(invalid)?;
        check_count(handles.len(), limits::MESSAGES_PER_RECEIVE_MAX).map_err(invalid)?;
        let held = handles.iter().map(|handle| handle.0).collect();
        match self.submit_command(command(queue.to_owned(), held)).await? {
            Reply::Settled(held) => Ok(held),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn delete_compact(
        &self,
        queue: &str,
        ids: &[MessageId],
    ) -> Result<Vec<bool>, CallError> {
        check_queue(queue).map_err(invalid)?;
        check_count(ids.len(), limits::MESSAGES_PER_RECEIVE_MAX).map_err(invalid)?;
        let command = Command::Delete { queue: queue.to_owned(), ids: ids.to_vec() };
        match self.submit_command(command).await? {
            Reply::Deleted(found) => Ok(found),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn configure_compact(
        &self,
        queue: &str,
        retention: Retention,
    ) -> Result<(), QueueError> {
        check_queue(queue).map_err(invalid)?;
        let dead_letter = retention.dead_letter.as_deref();
        dead_letter.map_or(Ok(()), check_queue).map_err(invalid)?;
        let command = Command::Configure { queue: queue.to_owned(), retention };
        match self.submit_command(command).await? {
            Reply::Configured => Ok(()),
            other => Err(full_or_unexpected_error(&other).into()),
        }
    }

    /// Submits a command as it is, and returns its reply.
    #[doc(hidden)]
    pub async fn submit_command(&self, command: Command) -> Result<Reply, CallError> {
        Ok(self.submit(command).await?.await.map_err(client_closed_error)??.0)
    }

    async fn submit(&self, command: Command) -> Result<Answer, CallError> {
        let (bytes_max, reply) = sizes_of(&command);
        self.submit_payload(Payload::Fresh(command), bytes_max, reply).await
    }
}

/// An upper bound on the size of a command's fields, and the size of its reply.
fn sizes_of(command: &Command) -> (usize, ReplySize) {
    let items = |queue: &str, count| {
        (queue.len() + count * HANDLE_OR_ID_BYTES_MAX, ReplySize::Items(count))
    };
    match command {
        Command::Send { messages } => {
            (messages.iter().map(encoded_bytes_max).sum(), ReplySize::Items(messages.len()))
        }
        Command::Receive { queue, max, .. } => (queue.len(), ReplySize::Deliveries(*max as usize)),
        Command::Acknowledge { queue, held }
        | Command::Nack { queue, held, .. }
        | Command::Extend { queue, held, .. } => items(queue, held.len()),
        Command::Delete { queue, ids } => items(queue, ids.len()),
        Command::Purge { queue } => (queue.len(), ReplySize::Items(1)),
        Command::Configure { queue, retention } => {
            let dead_letter_bytes = retention.dead_letter.as_deref().map_or(0, str::len);
            (queue.len() + dead_letter_bytes + RETENTION_BYTES_MAX, ReplySize::Items(1))
        }
    }
}

fn decode_send_reply(reply: Reply) -> Result<Sent, CallError> {
    match reply {
        Reply::SentOne(sent) => Ok(sent),
        other => Err(full_or_unexpected_error(&other)),
    }
}

fn decode_receive_reply(answered: ReplyWithBodies) -> Result<Vec<Delivery>, QueueError> {
    let (reply, bodies) = answered;
    let Reply::Received { token, until, deliveries } = reply else {
        return Err(full_or_unexpected_error(&reply).into());
    };
    let delivery = |(delivered, body): (queues::Delivered, Bytes)| {
        Ok(Delivery {
            handle: Handle(LeaseRef { position: delivered.position, token }),
            message: decode(&body)?,
            attempt: delivered.attempt,
            leased_until: until,
        })
    };
    deliveries.into_iter().zip(bodies).map(delivery).collect()
}
