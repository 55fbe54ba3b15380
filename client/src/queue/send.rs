//! Sends. Messages without options use the compact encoding.

use super::tenants::check_tenant;
use super::{Queue, QueueError, REPLY_ITEMS_PER_MESSAGE, check_bounds, outcome_of};
use crate::api::Client;
use crate::error::{client_closed_error, invalid, unexpected};
use crate::handover::{IdOrigin, Payload, ReplySize};
use crate::message::{NewMessage, check_queue, encoded_bytes_max};
use engine::ids::MessageId;
use engine::limits;
use queues::sequence_id::SequenceId;
use queues::{Accepted, Action, Message, Operation, Outcome, Precondition, Reply, SendOptions};
use std::sync::{Arc, OnceLock};

/// Upper bound on the encoded size of a message's send options, excluding its group and deduplication key.
const OPTIONS_FIXED_BYTES: usize = 10 * 9 + 2;

type Prepared = (Message, SendOptions);
/// Where the background task leaves the first of the sequence ids with which it has replaced the generated ones.
type FirstId = Option<Arc<OnceLock<SequenceId>>>;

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
        // Unlike `send_many`, this allocates no lists of options, ids and results.
        let (id, first_id, submitted) = {
            let origin = origin_of([&message]);
            let message = self.client.prepare_with_options(&self.name, message, &options)?;
            check_queue(&self.name).map_err(invalid)?;
            let id = message.id;
            let (payload, bytes_max, reply) = self.command_for([(message, options)], origin);
            (id, first_id_of(&payload), self.client.submit_payload(payload, bytes_max, reply))
        };
        match submitted.await?.await.map_err(client_closed_error)??.0 {
            Reply::SentOne(sent) => Ok(Accepted { id: sent_id(&first_id, 0, id), sent }),
            reply => Ok(accepted_of(reply, &self.name, &[id], &first_id)?[0]),
        }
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
        let origin = origin_of(messages.iter().map(|it| &it.0));
        let each = messages.into_iter().map(|(message, options)| {
            Ok((self.client.prepare_with_options(&self.name, message, &options)?, options))
        });
        let messages: Vec<_> = each.collect::<Result<_, QueueError>>()?;
        check_queue(&self.name).map_err(invalid)?;
        let ids = Vec::from_iter(messages.iter().map(|it| it.0.id));
        let (payload, bytes_max, reply) = self.command_for(messages, origin);
        let first_id = first_id_of(&payload);
        let answer = self.client.submit_payload(payload, bytes_max, reply).await?;
        let queue = self.name.clone();
        Ok(async move {
            let reply = answer.await.map_err(client_closed_error)??.0;
            accepted_of(reply, &queue, &ids, &first_id)
        })
    }

    /// The payload of a send, an upper bound on its size, and the size of its reply.
    fn command_for<M>(&self, messages: M, origin: IdOrigin) -> (Payload, usize, ReplySize)
    where
        M: AsRef<[Prepared]> + IntoIterator<Item = Prepared>,
    {
        let all = messages.as_ref();
        if self.precondition != Precondition::None || !Action::is_plain_send(all) {
            let bytes = all.iter().map(|(it, options)| encoded_send_bytes_max(it, options));
            let bytes_max = self.name.len() + bytes.sum::<usize>();
            let reply = ReplySize::Items(REPLY_ITEMS_PER_MESSAGE * all.len());
            let send = Operation::new(&self.name, Action::Send(Vec::from_iter(messages)));
            return (
                Payload::Unstamped(Box::new(send.provided(self.precondition)), origin),
                bytes_max,
                reply,
            );
        }
        let messages = Vec::from_iter(messages.into_iter().map(|it| it.0));
        let (count, bytes_max) = (messages.len(), messages.iter().map(encoded_bytes_max).sum());
        let are_generated = matches!(origin, IdOrigin::Generated);
        let payload = if are_generated && !self.has_transient_ids {
            Payload::Generated { messages, first_id: Arc::default() }
        } else {
            Payload::of_send(messages, are_generated)
        };
        (payload, bytes_max, ReplySize::Items(count))
    }
}

fn origin_of<'a>(messages: impl IntoIterator<Item = &'a NewMessage>) -> IdOrigin {
    if messages.into_iter().all(|it| it.id.is_none()) {
        IdOrigin::Generated
    } else {
        IdOrigin::Chosen
    }
}

fn first_id_of(payload: &Payload) -> FirstId {
    if let Payload::Generated { first_id, .. } = payload { Some(first_id.clone()) } else { None }
}

/// The id under which the message at this position of a send has left, if it was prepared with `prepared`.
fn sent_id(first_id: &FirstId, at: usize, prepared: MessageId) -> MessageId {
    first_id.as_ref().and_then(|it| it.get()).map_or(prepared, |first| first.plus(at).encode())
}

/// Decodes the reply to a send. That to the compact encoding has no ids.
fn accepted_of(
    reply: Reply,
    queue: &str,
    ids: &[MessageId],
    first_id: &FirstId,
) -> Result<Vec<Accepted>, QueueError> {
    let accepted = |(at, sent)| Accepted { id: sent_id(first_id, at, ids[at]), sent };
    match reply {
        Reply::SentOne(sent) if ids.len() == 1 => Ok(vec![accepted((0, sent))]),
        Reply::SentMany(sent) if ids.len() == sent.len() => {
            Ok(sent.into_iter().enumerate().map(accepted).collect())
        }
        reply => {
            match outcome_of(reply, |refusal| QueueError::Refused { queue: queue.into(), refusal })?
            {
                (Outcome::Sent(accepted), _) if accepted.len() == ids.len() => Ok(accepted),
                (other, _) => Err(unexpected(&other).into()),
            }
        }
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
        message.tenant().map_or(Ok(()), check_tenant)?;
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
