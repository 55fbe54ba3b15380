//! Runs transactions and requests on topics through the client library, and rebuilds the replies from its results.
//!
//! Next: `operations`, which does the same for queues.

use super::operations::{reply, submit_as_drawn};
use client::{CallError, Client, Handle, QueueError, Stored, Subscribed, Topic};
use queues::{
    Browsed, Message, Outcome, Published, Reply, TopicAction, TopicInquiry, TopicOperation,
    Transaction,
};

pub(super) async fn transact(client: &Client, steps: Transaction) -> Result<Reply, CallError> {
    let mut it = client.transaction();
    for (queue, held, how) in steps.settle {
        it = it.settle(&queue, Handle(held), how);
    }
    for put in steps.put {
        let (to, message) = (put.message.to.clone(), put.message.into());
        it = match put.publish {
            Some(_) => it.publish_with(&to, message, put.options),
            None => it.send_with(&to, message, put.options),
        };
        it = it.provided(put.precondition);
    }
    let it = steps.once.into_iter().fold(it, client::Transaction::with_idempotency_key);
    transaction_reply(it.commit().await)
}

/// The reply to a transaction. The library names the queue or topic of a refused message, so its ordinal is 0 here.
pub(crate) fn transaction_reply(
    result: Result<Vec<Published>, QueueError>,
) -> Result<Reply, CallError> {
    match result {
        Err(QueueError::Refused { refusal, .. } | QueueError::TopicRefused { refusal, .. }) => {
            Ok(Outcome::PutRefused { ordinal: 0, refusal }.to_reply())
        }
        other => reply(other.map(Outcome::Committed), &[]),
    }
}

pub(super) async fn perform(
    client: &Client,
    operation: TopicOperation,
) -> Result<Reply, CallError> {
    let mut command = Vec::new();
    operation.encode_into(&mut command);
    let topic = client.topic(operation.topic).provided(operation.precondition);
    let topic = operation.once.into_iter().fold(topic, Topic::with_idempotency_key);
    let done = match operation.action {
        TopicAction::Create(settings) => topic.create(*settings).await,
        TopicAction::Subscribe { settings, from } => {
            let outcome = |Subscribed { id, is_new, .. }| Outcome::Subscribed { id, is_new };
            return reply(topic.subscribe_from(*settings, from).await.map(outcome), &[]);
        }
        TopicAction::Unsubscribe { id, .. } => topic.unsubscribe(id).await,
        TopicAction::Seek { id, to, purge: false, .. } => topic.seek(id, to).await,
        // The library would add conditions to the others.
        _ => return submit_as_drawn(client, command).await,
    };
    reply(done.map(|()| Outcome::Done), &[])
}

/// Reads topics. The library does not report the log index of the answer. `inspect` sees each message that it returns.
pub(crate) async fn inquire(
    client: &Client,
    inquiry: TopicInquiry,
    inspect: impl Fn(&Message),
) -> Result<Reply, CallError> {
    let outcome = match inquiry {
        TopicInquiry::Describe { topic } => {
            client.topic(topic).describe().await.map(|it| Outcome::Topic(Box::new(it)))
        }
        TopicInquiry::List { after, max } => {
            client.topics_page(after, max).await.map(Outcome::Topics)
        }
        TopicInquiry::Subscriptions { of, after, max } => {
            client.subscriptions_page(of, after, max).await.map(Outcome::Subscriptions)
        }
        TopicInquiry::Browse { topic, after, max } => {
            let browsed = |Stored { receipt, message, attempts, unavailable_until, place }| {
                inspect(&message);
                Browsed { receipt, len: 0, attempts, unavailable_until, place }
            };
            match client.topic(topic).browse_page(after, max as usize).await {
                Ok(found) => return Ok(Reply::Browsed(found.into_iter().map(browsed).collect())),
                Err(error) => Err(error),
            }
        }
        other => unreachable!("only the library sends {other:?}"),
    };
    reply(outcome, &[])
}
