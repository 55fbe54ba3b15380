//! Makes operations and inquiries through [`client::Queue`], and rebuilds the replies from its results.
//!
//! Next: `library`, which does the same for commands and queries.

use client::{CallError, Client, Delivery, Handle, Queue, QueueError, Received};
use engine::queue::{Action, Delivered, Handout, Invalid, Message, Operation, Outcome, Reply};
use std::time::Duration;

/// Runs an operation, after waiting up to `wait` for a message. Also returns the messages that it received.
pub(super) async fn perform(
    client: &Client,
    operation: Operation,
    wait: Duration,
) -> Result<(Reply, Vec<Message>), CallError> {
    let queue = client.queue(operation.queue).provided(operation.precondition);
    if !wait.is_zero() {
        // The receive follows in any case, so that each call is one command in the log.
        let _ = queue.wait(wait).await;
    }
    let mut messages = Vec::new();
    Ok((reply(act(&queue, operation.action, &mut messages).await)?, messages))
}

/// Describes a queue. The library does not say from which entry the answer is.
pub(crate) async fn describe(client: &Client, queue: &str) -> Result<Reply, CallError> {
    reply(client.queue(queue).describe().await.map(|it| Outcome::Described(Box::new(it))))
}

async fn act(
    queue: &Queue,
    action: Action,
    messages: &mut Vec<Message>,
) -> Result<Outcome, QueueError> {
    match action {
        Action::Send(all) => {
            let all = all.into_iter().map(|(message, options)| (message.into(), options));
            queue.send_many(all.collect()).await.map(Outcome::Sent)
        }
        Action::Receive { max, mode } => Ok(received(queue.receive(max, mode).await?, messages)),
        Action::Settle(all) => {
            let all: Vec<_> = all.into_iter().map(|(held, how)| (Handle(held), how)).collect();
            queue.settle(&all).await.map(Outcome::Settled)
        }
        Action::Purge => queue.purge().await.map(Outcome::Removed),
        Action::Create(settings) => queue.create(*settings).await.map(|()| Outcome::Done),
        Action::Update(settings) => queue.set(*settings).await.map(|()| Outcome::Done),
        Action::Delete => queue.delete().await.map(Outcome::Removed),
        Action::StartRedrive { to, per_second } => {
            queue.redrive(to.as_deref(), per_second).await.map(Outcome::Redrive)
        }
        Action::CancelRedrive { id } => queue.cancel_redrive(id).await.map(Outcome::Redrive),
        other => unreachable!("no workload has {other:?}"),
    }
}

fn received(all: Vec<Received>, messages: &mut Vec<Message>) -> Outcome {
    let (mut token, mut until, mut handouts) = <(_, _, Vec<_>)>::default();
    for Received { delivery, stamp, first_delivered, .. } in all {
        let Delivery { handle: Handle(held), message, attempt, leased_until } = delivery;
        // Encoding it again checks that the message came whole, with all its headers.
        let len = u32::try_from(message.encode().len()).expect("messages are short");
        let delivered = Delivered { position: held.position, len, attempt };
        handouts.push(Handout { delivered, stamp, first_delivered });
        messages.push(message);
        (token, until) = (held.token, leased_until);
    }
    Outcome::Received { token, until, handouts }
}

fn reply(result: Result<Outcome, QueueError>) -> Result<Reply, CallError> {
    match result {
        Ok(outcome) => Ok(outcome.to_reply()),
        Err(QueueError::Refused { refusal, .. }) => Ok(Outcome::Refused(refusal).to_reply()),
        Err(QueueError::TooOld) => Ok(Reply::Invalid(Invalid::Undecodable)),
        Err(QueueError::Call(error)) => Err(error),
        Err(other) => panic!("the workload keeps within all bounds: {other}"),
    }
}
