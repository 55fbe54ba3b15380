//! The calls that use the first release's commands, which clusters of every feature level accept. Next:
//! `queue::everyday`.

use crate::api::{Answer, Client, Pending, millis};
use crate::error::compat::to_call_error;
use crate::error::{CallError, client_closed_error, full_or_unexpected_error, invalid, unexpected};
use crate::handover::{Payload, ReplySize, ReplyWithBodies};
use crate::message::{
    Delivery, Handle, NewMessage, ReceiveOptions, check_count, check_queue, decode,
};
use crate::queue::{Queue, QueueError};
use bytes::Bytes;
use engine::ids::MessageId;
use engine::limits;
use engine::queue::{Command, LeaseRef, Reply, Retention, Sent};
use std::time::Duration;

/// Maximum bytes of one handle or id in a command.
const HANDLE_OR_ID_BYTES_MAX: usize = 32;

/// Upper bound on the encoded size of a queue's retention limits.
const RETENTION_BYTES_MAX: usize = 4 * 10 + 1 + 9;

impl Client {
    pub(crate) async fn enqueue_v1(
        &self,
        message: impl Into<NewMessage>,
    ) -> Result<Pending<Sent>, CallError> {
        let message = message.into();
        let is_minted = message.id.is_none();
        let answer = self.submit_send(vec![self.prepare_message(message)?], is_minted).await?;
        Ok(Pending { answer, read: |reply| decode_send_reply(reply).map_err(to_call_error) })
    }

    pub(crate) async fn receive_v1(
        &self,
        queue: &Queue,
        ReceiveOptions { max, mode, wait }: ReceiveOptions,
    ) -> Result<Vec<Delivery>, QueueError> {
        let name = queue.name();
        check_queue(name).map_err(invalid)?;
        check_count(max, limits::MESSAGES_PER_RECEIVE_MAX).map_err(invalid)?;
        let attempt = || {
            let command = Command::Receive { queue: name.to_owned(), max: max as u32, mode };
            let submit = async { Ok(self.submit(command, name.len()).await?) };
            queue.resume_or_submit(
                &self.shared.unfinished.pulls,
                (mode, max),
                submit,
                decode_receive_reply,
            )
        };
        queue.long_poll(wait, attempt).await
    }

    pub(crate) async fn ack_v1(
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

    pub(crate) async fn nack_v1(
        &self,
        queue: &str,
        handles: &[Handle],
        delay: Duration,
    ) -> Result<Vec<bool>, CallError> {
        let delay_millis = millis(delay);
        self.settle(queue, handles, |queue, held| Command::Nack { queue, held, delay_millis }).await
    }

    pub(crate) async fn extend_v1(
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
        let bytes = queue.len() + handles.len() * HANDLE_OR_ID_BYTES_MAX;
        match self.apply(command(queue.to_owned(), held), bytes).await? {
            Reply::Settled(held) => Ok(held),
            other => Err(unexpected(&other)),
        }
    }

    pub(crate) async fn delete_v1(
        &self,
        queue: &str,
        ids: &[MessageId],
    ) -> Result<Vec<bool>, CallError> {
        check_queue(queue).map_err(invalid)?;
        check_count(ids.len(), limits::MESSAGES_PER_RECEIVE_MAX).map_err(invalid)?;
        let bytes = queue.len() + ids.len() * HANDLE_OR_ID_BYTES_MAX;
        let command = Command::Delete { queue: queue.to_owned(), ids: ids.to_vec() };
        match self.apply(command, bytes).await? {
            Reply::Deleted(found) => Ok(found),
            other => Err(unexpected(&other)),
        }
    }

    pub(crate) async fn purge_v1(&self, queue: &str) -> Result<u64, CallError> {
        check_queue(queue).map_err(invalid)?;
        let command = Command::Purge { queue: queue.to_owned() };
        match self.apply(command, queue.len()).await? {
            Reply::Purged(count) => Ok(count),
            other => Err(unexpected(&other)),
        }
    }

    pub(crate) async fn configure_v1(
        &self,
        queue: &str,
        retention: Retention,
    ) -> Result<(), QueueError> {
        check_queue(queue).map_err(invalid)?;
        let dead_letter = retention.dead_letter.as_deref();
        dead_letter.map_or(Ok(()), check_queue).map_err(invalid)?;
        let name_bytes = queue.len() + dead_letter.map_or(0, str::len);
        let command = Command::Configure { queue: queue.to_owned(), retention };
        let bytes = name_bytes + RETENTION_BYTES_MAX;
        match self.apply(command, bytes).await? {
            Reply::Configured => Ok(()),
            other => Err(full_or_unexpected_error(&other)),
        }
    }

    async fn apply(&self, command: Command, bytes_max: usize) -> Result<Reply, CallError> {
        Ok(self.submit(command, bytes_max).await?.await.map_err(client_closed_error)??.0)
    }

    async fn submit(&self, command: Command, bytes_max: usize) -> Result<Answer, CallError> {
        let reply = reply_size(&command);
        self.submit_payload(Payload::Fresh(command), bytes_max, reply).await
    }
}

impl Pending<Sent> {
    /// Like awaiting it, but a full cluster has its own error variant.
    pub(crate) async fn typed_result(self) -> Result<Sent, QueueError> {
        decode_send_reply(self.answer.await.map_err(client_closed_error)??.0)
    }
}

fn reply_size(command: &Command) -> ReplySize {
    match command {
        Command::Send { messages } => ReplySize::Items(messages.len()),
        Command::Receive { max, .. } => ReplySize::Deliveries(*max as usize),
        Command::Acknowledge { held, .. }
        | Command::Nack { held, .. }
        | Command::Extend { held, .. } => ReplySize::Items(held.len()),
        Command::Delete { ids, .. } => ReplySize::Items(ids.len()),
        Command::Purge { .. } | Command::Configure { .. } => ReplySize::Items(1),
    }
}

fn decode_send_reply(reply: Reply) -> Result<Sent, QueueError> {
    match reply {
        Reply::SentOne(sent) => Ok(sent),
        other => Err(full_or_unexpected_error(&other)),
    }
}

fn decode_receive_reply(answered: ReplyWithBodies) -> Result<Vec<Delivery>, QueueError> {
    let (reply, bodies) = answered;
    let Reply::Received { token, until, deliveries } = reply else {
        return Err(full_or_unexpected_error(&reply));
    };
    let delivery = |(delivered, body): (engine::queue::Delivered, Bytes)| {
        Ok(Delivery {
            handle: Handle(LeaseRef { position: delivered.position, token }),
            message: decode(&body)?,
            attempt: delivered.attempt,
            leased_until: until,
        })
    };
    deliveries.into_iter().zip(bodies).map(delivery).collect()
}
