//! Transactions: settlements, sends and publishes that take effect together or not at all.

use crate::api::{Answer, Client};
use crate::error::{CallError, Rejected, client_closed_error, unexpected};
use crate::filter::cache::Policies;
use crate::handover::{IdOrigin, Payload, ReplySize};
use crate::message::{Handle, NewMessage};
use crate::queue::{
    QueueError, REPLY_ITEMS_PER_MESSAGE, Received, encoded_send_bytes_max, outcome_of,
};
use engine::limits;
use queues as queue;
use queues::{
    BadValue, CallId, JobNote, Outcome, Precondition, Published, Put, Refusal, SendOptions,
    Settlement,
};
use std::sync::Arc;
use tokio::time::Instant;

/// Upper bound on the encoded size of a number.
const NUMBER_BYTES_MAX: usize = 9;
/// Upper bound on the encoded size of a settlement without its queue's name, and of a message's terms without the ids of
/// chosen subscriptions.
const STEP_FIXED_BYTES: usize = 6 * NUMBER_BYTES_MAX;

/// Settles deliveries and sends or publishes what follows from them: all of it, or nothing.
///
/// If one of the leases is lost to another receiver, [`commit`](Self::commit) fails with
/// [`Refusal::LeaseLost`] and nothing is sent. So each input has its output exactly once, however late its worker is.
///
/// ```no_run
/// # async fn example(client: client::Client) -> Result<(), client::QueueError> {
/// use client::{NewMessage, ReceiveMode};
///
/// for order in client.queue("orders").receive(10, ReceiveMode::Lease { millis: 30_000 }).await? {
///     let invoice = NewMessage::default().body(order.delivery.message.body.clone());
///     client.transaction().ack(&order).publish("invoices", invoice).commit().await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct Transaction {
    client: Client,
    /// The steps so far, or the error of the first that is wrong.
    steps: Result<queue::Transaction, QueueError>,
    ids: IdOrigin,
    /// The settlements whose jobs complete without their results, each with the reason.
    omitted: Vec<(u32, String)>,
}

impl Client {
    /// Begins an empty transaction. It may have 4,096 settlements and 4,096 messages.
    pub fn transaction(&self) -> Transaction {
        let steps = Ok(queue::Transaction::default());
        Transaction { client: self.clone(), steps, ids: IdOrigin::Generated, omitted: Vec::new() }
    }

    pub(crate) async fn submit_transaction(
        &self,
        transaction: Arc<queue::Transaction>,
        ids: IdOrigin,
    ) -> Result<Answer, QueueError> {
        let settle = transaction.settle.iter().map(|(queue, ..)| queue.len());
        let put = transaction.put.iter().map(|put| {
            let chosen = put.publish.as_ref().map_or(0, |choice| choice.chosen.len());
            encoded_send_bytes_max(&put.message, &put.options) + chosen * NUMBER_BYTES_MAX
        });
        let results = transaction.results.iter();
        let results = results.map(|it| encoded_send_bytes_max(&it.1, &SendOptions::default()));
        let bytes_max =
            settle.chain(put).chain(results).map(|bytes| bytes + STEP_FIXED_BYTES).sum();
        let reply = ReplySize::Items(1 + REPLY_ITEMS_PER_MESSAGE * transaction.put.len());
        Ok(self.submit_payload(Payload::Transaction(transaction, ids), bytes_max, reply).await?)
    }
}

impl Transaction {
    /// Acknowledges a message that [`Queue::receive`](crate::Queue::receive) has leased.
    pub fn ack(self, received: &Received) -> Self {
        self.settle(received.queue(), received.delivery.handle, Settlement::Acknowledge)
    }

    /// Settles a delivery of `queue`, whichever call received it, by the rule of [`Queue::settle`](crate::Queue::settle).
    pub fn settle(mut self, queue: &str, handle: Handle, settlement: Settlement) -> Self {
        if let Ok(steps) = &mut self.steps {
            steps.settle.push((queue.to_owned(), handle.0, settlement));
        }
        self
    }

    /// Acknowledges a delivery with a result, as [`Queue::complete`](crate::Queue::complete) does.
    pub fn complete(self, queue: &str, handle: Handle, result: impl Into<Vec<u8>>) -> Self {
        self.complete_with(queue, handle, Ok(result.into()))
    }

    /// Like [`complete`](Self::complete), also with the reason for lacking a result.
    #[doc(hidden)]
    pub fn complete_with(
        mut self,
        queue: &str,
        handle: Handle,
        result: Result<Vec<u8>, String>,
    ) -> Self {
        if let Ok(steps) = &mut self.steps {
            let (ordinal, options) = (steps.settle.len() as u32, SendOptions::default());
            let prepared = result.and_then(|body| {
                let bytes = body.len();
                let result = NewMessage::default().header(queues::RESULT_HEADER, "").body(body);
                self.client
                    .prepare_with_options(queue, result, &options)
                    .map_err(|_| too_large(bytes))
            });
            match prepared {
                Ok(result) => steps.results.push((ordinal, result)),
                Err(reason) => self.omitted.push((ordinal, reason)),
            }
        }
        self.settle(queue, handle, Settlement::Acknowledge)
    }

    /// Sends a message to a queue, which is created if need be.
    pub fn send(self, queue: &str, message: NewMessage) -> Self {
        self.send_with(queue, message, SendOptions::default())
    }

    /// Like [`send`](Self::send), with options.
    pub fn send_with(self, queue: &str, message: NewMessage, options: SendOptions) -> Self {
        self.put(queue, message, options, Put::send)
    }

    /// Publishes a message to a topic, which has to exist.
    pub fn publish(self, topic: &str, message: NewMessage) -> Self {
        self.publish_with(topic, message, SendOptions::default())
    }

    /// Like [`publish`](Self::publish), with options.
    pub fn publish_with(self, topic: &str, message: NewMessage, options: SendOptions) -> Self {
        self.put(topic, message, options, Put::publish)
    }

    /// Sets a precondition on the queue or topic of the message that was added last.
    pub fn provided(mut self, precondition: Precondition) -> Self {
        if let Some(put) = self.steps.as_mut().ok().and_then(|steps| steps.put.last_mut()) {
            put.precondition = precondition;
        }
        self
    }

    /// Sets an idempotency key: after one attempt has taken effect, the others get [`Refusal::Repeated`].
    #[doc(hidden)]
    pub fn with_idempotency_key(mut self, call: CallId) -> Self {
        self.steps.iter_mut().for_each(|steps| steps.once = Some(call));
        self
    }

    /// Applies all steps or none. Returns one result for each message, in order.
    ///
    /// After an [unknown outcome](crate::CallError::Unknown), a worker need do nothing: either all has happened, or its
    /// inputs are delivered again.
    pub async fn commit(mut self) -> Result<Vec<Published>, QueueError> {
        let (client, mut omitted) = (self.client.clone(), std::mem::take(&mut self.omitted));
        let (steps, ids) = self.finish()?;
        let (mut steps, deadline) = (Arc::new(steps), Instant::now() + client.timeout());
        choose_subscriptions(&mut steps, |topic| client.policy_cache().find(topic));
        let acks = client.shared.worker_leases.begin_acks(
            steps
                .settle
                .iter()
                .enumerate()
                .filter(|(_, it)| it.2 == Settlement::Acknowledge)
                .map(|(index, it)| (index, it.0.as_str(), Handle(it.1))),
        );
        loop {
            for (ordinal, reason) in omitted.drain(..) {
                let (queue, lease, _) = &steps.settle[ordinal as usize];
                let queue = client.queue(queue);
                let noted = queue.add_note(Handle(*lease), JobNote::ResultOmitted, &reason);
                if let Err(error) = Box::pin(noted).await
                    && error != QueueError::TooOld
                {
                    return Err(error);
                }
            }
            let result = match client.submit_transaction(Arc::clone(&steps), ids).await {
                Ok(mut answer) => read_committed(&steps, &mut answer).await,
                Err(error) => Err(error),
            };
            if let Some(reason) = reason_to_omit(&result).filter(|_| !steps.results.is_empty()) {
                let results = std::mem::take(&mut Arc::make_mut(&mut steps).results);
                let is_bad = matches!(result, Err(QueueError::BadValue(_)));
                let largest = results.iter().map(|it| it.1.body.len()).max().filter(|_| is_bad);
                let reason = largest.map_or(reason, too_large);
                omitted.extend(results.iter().map(|it| (it.0, reason.clone())));
                continue;
            }
            let Some(topic) =
                topic_with_changed_policies(&result).filter(|_| Instant::now() < deadline)
            else {
                acks.confirm(|_| result.is_ok());
                return result;
            };
            let choice = steps
                .put
                .iter()
                .find_map(|it| it.publish.as_ref().filter(|_| it.message.to == topic));
            let policies =
                client.refresh_policies(topic, choice.map_or(0, |it| it.revision)).await?;
            // The choices for other topics stand, even if the cache has evicted their policies.
            choose_subscriptions(&mut steps, |other| (other == topic).then(|| policies.clone()));
        }
    }

    pub(crate) fn finish(self) -> Result<(queue::Transaction, IdOrigin), QueueError> {
        Ok((self.steps?, self.ids))
    }

    fn put(
        mut self,
        to: &str,
        message: NewMessage,
        options: SendOptions,
        put: fn(queue::Message, SendOptions) -> Put,
    ) -> Self {
        if message.id.is_some() {
            self.ids = IdOrigin::Chosen;
        }
        self.steps = self.steps.and_then(|mut steps| {
            if !(1..=limits::TOPIC_NAME_BYTES_MAX).contains(&to.len()) {
                let place = format!("message {}", steps.put.len() + 1);
                let problem = format!(
                    "invalid destination name of {} bytes; it must have 1 to 255 for a queue, or up to 256 for a topic",
                    to.len()
                );
                return Err(BadValue::new(place, problem).into());
            }
            steps.put.push(put(self.client.prepare_with_options(to, message, &options)?, options));
            Ok(steps)
        });
        self
    }
}

fn choose_subscriptions(
    steps: &mut Arc<queue::Transaction>,
    policies_of: impl Fn(&str) -> Option<Arc<Policies>>,
) {
    for put in Arc::make_mut(steps).put.iter_mut().filter(|it| it.publish.is_some()) {
        if let Some(policies) = policies_of(&put.message.to) {
            put.publish = Some(policies.choose(&put.message));
        }
    }
}

/// Why a transaction may succeed without its results. A job does not run again for those.
fn too_large(bytes: usize) -> String {
    format!("the result has {bytes} bytes, which is more than the cluster's body_bytes_max")
}

fn reason_to_omit(result: &Result<Vec<Published>, QueueError>) -> Option<String> {
    match result.as_ref().err()? {
        QueueError::BadValue(bad) if bad.place.starts_with("a result") => Some(bad.problem.clone()),
        error @ (QueueError::TooOld
        | QueueError::Call(CallError::Rejected(
            Rejected::TooLarge { .. } | Rejected::NoSpace(_),
        ))) => Some(error.to_string()),
        _ => None,
    }
}

/// The topic whose filter policies have to be read before the transaction is repeated.
pub(crate) fn topic_with_changed_policies(
    result: &Result<Vec<Published>, QueueError>,
) -> Option<&str> {
    match result {
        Err(QueueError::TopicRefused { topic, refusal: Refusal::NeedsChoice }) => Some(topic),
        Ok(_) | Err(_) => None,
    }
}

pub(crate) async fn read_committed(
    transaction: &queue::Transaction,
    answer: &mut Answer,
) -> Result<Vec<Published>, QueueError> {
    let reply = answer.await.map_err(client_closed_error)??.0;
    match outcome_of(reply, QueueError::Aborted)?.0 {
        Outcome::Committed(all) if all.len() == transaction.put.len() => Ok(all),
        Outcome::PutRefused { ordinal, refusal } if (ordinal as usize) < transaction.put.len() => {
            let put = &transaction.put[ordinal as usize];
            Err(match put.publish {
                Some(_) => QueueError::TopicRefused { topic: put.message.to.clone(), refusal },
                None => QueueError::Refused { queue: put.message.to.clone(), refusal },
            })
        }
        other => Err(unexpected(&other).into()),
    }
}
