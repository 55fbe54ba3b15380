//! Sends. Messages without options use the compact encoding, which every feature level accepts.

use super::{Queue, QueueError, REPLY_ITEMS_PER_MESSAGE, check_bounds, outcome_of};
use crate::api::Client;
use crate::error::{client_closed_error, invalid, unexpected};
use crate::handover::{IdOrigin, Payload, ReplySize};
use crate::message::{NewMessage, check_queue, encoded_bytes_max};
use engine::limits;
use engine::queue::{
    Accepted, Action, Message, Operation, Outcome, Precondition, Reply, SendOptions,
};
use std::sync::Arc;

/// Upper bound on the encoded size of a message's send options, excluding its group and deduplication key.
const OPTIONS_FIXED_BYTES: usize = 9 * 9 + 2;

impl Queue {
    /// Lets the cluster forget a generated id as soon as its message leaves the queue, which saves memory with
    /// single sends. Do not send again under such an id. It applies to sends in which no message has an id or options.
    #[must_use]
    pub fn with_transient_ids(self) -> Self {
        Self { has_transient_ids: true, ..self }
    }

    /// Sends one message; see [`send_many`](Self::send_many).
    pub async fn send(
        &self,
        message: NewMessage,
        options: SendOptions,
    ) -> Result<Accepted, QueueError> {
        Ok(self.send_many(vec![(message, options)]).await?[0])
    }

    /// Atomically sends messages to this queue, ignoring their `to`. Each may have up to 64 headers, 2 MiB in total. A
    /// message's group is added as a header; see [`Message::group`].
    pub async fn send_many(
        &self,
        messages: Vec<(NewMessage, SendOptions)>,
    ) -> Result<Vec<Accepted>, QueueError> {
        self.enqueue(messages).await?.await
    }

    /// Like [`send_many`](Self::send_many), but returns once the send is queued after this client's earlier calls.
    /// Await the returned future for the result. It may outlive this handle, and dropping it does not cancel the send.
    pub async fn enqueue(
        &self,
        messages: Vec<(NewMessage, SendOptions)>,
    ) -> Result<impl Future<Output = Result<Vec<Accepted>, QueueError>> + use<>, QueueError> {
        let count = messages.len();
        let are_generated = messages.iter().all(|it| it.0.id.is_none());
        let origin = if are_generated { IdOrigin::Generated } else { IdOrigin::Chosen };
        let each = messages.into_iter().map(|(message, options)| {
            Ok((self.client.prepare_with_options(&self.name, message, &options)?, options))
        });
        let messages: Vec<_> = each.collect::<Result<_, QueueError>>()?;
        check_queue(&self.name).map_err(invalid)?;
        // The reply to the compact encoding has no ids.
        let (mut ids, mut first_id) = (Vec::new(), None);
        let answer = if self.precondition == Precondition::None && Action::is_plain_send(&messages)
        {
            ids.extend(messages.iter().map(|it| it.0.id));
            let messages = Vec::from_iter(messages.into_iter().map(|it| it.0));
            if are_generated && !self.has_transient_ids {
                let bytes_max = messages.iter().map(encoded_bytes_max).sum();
                let first_id = Arc::clone(first_id.insert(Arc::default()));
                let payload = Payload::Generated { messages, first_id };
                self.client.submit_payload(payload, bytes_max, ReplySize::Items(count)).await?
            } else {
                self.client.submit_send(messages, are_generated).await?
            }
        } else {
            let bytes = messages.iter().map(|(it, options)| encoded_send_bytes_max(it, options));
            let bytes_max = self.name.len() + bytes.sum::<usize>();
            let send =
                Operation::new(&self.name, Action::Send(messages)).provided(self.precondition);
            let reply = ReplySize::Items(REPLY_ITEMS_PER_MESSAGE * count);
            let payload = Payload::Unstamped(Box::new(send), origin);
            self.client.submit_payload(payload, bytes_max, reply).await?
        };
        let queue = self.name.clone();
        Ok(async move {
            let reply = answer.await.map_err(client_closed_error)??.0;
            if let Some(first) = first_id.and_then(|it| it.get().copied()) {
                ids.iter_mut().enumerate().for_each(|(steps, id)| *id = first.plus(steps).encode());
            }
            match reply {
                Reply::SentOne(sent) if ids.len() == 1 => Ok(vec![Accepted { id: ids[0], sent }]),
                Reply::SentMany(sent) if ids.len() == sent.len() => {
                    Ok(ids.into_iter().zip(sent).map(|(id, sent)| Accepted { id, sent }).collect())
                }
                reply => match outcome_of(reply, |refusal| QueueError::Refused { queue, refusal })?
                {
                    (Outcome::Sent(accepted), _) if accepted.len() == count => Ok(accepted),
                    (other, _) => Err(unexpected(&other).into()),
                },
            }
        })
    }
}

impl Client {
    /// Validates a message and addresses it to a queue or topic, whose name the caller checks.
    pub(crate) fn prepare_with_options(
        &self,
        to: &str,
        mut new: NewMessage,
        options: &SendOptions,
    ) -> Result<Message, QueueError> {
        let headers = std::mem::take(&mut new.headers);
        if let Some(group) = &options.group {
            check_bounds("bytes of a group's name", group.len(), limits::KEY_BYTES_MAX)?;
        }
        if let Some((key, _)) = &options.key {
            check_bounds("bytes of a deduplication key", key.len(), limits::KEY_BYTES_MAX)?;
        }
        // A topic's name may be longer than a queue's.
        new.to = String::with_capacity(to.len());
        new.to.extend(to.chars().next());
        let mut message = Message { headers, ..self.prepare_message(new)? };
        to.clone_into(&mut message.to);
        options.group.iter().for_each(|group| message.set_group(group));
        check_bounds(
            "headers of a message",
            message.headers.len().max(1),
            limits::OPERATION_HEADERS_MAX,
        )?;
        let bytes = encoded_bytes_max(&message) - message.body.len();
        check_bounds("bytes of a message's headers", bytes, limits::OPERATION_HEADERS_BYTES_MAX)?;
        Ok(message)
    }
}

pub(crate) fn encoded_send_bytes_max(message: &Message, options: &SendOptions) -> usize {
    let group = options.group.as_ref().map_or(0, String::len);
    let key = options.key.as_ref().map_or(0, |(key, _)| key.len());
    encoded_bytes_max(message) + OPTIONS_FIXED_BYTES + group + key
}
