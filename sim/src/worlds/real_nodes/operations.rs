//! Runs queue operations and describe-queue requests through [`client::Queue`], and rebuilds the replies from its
//! results.
//!
//! Next: `library`, which does the same for commands and queries.

use client::{CallError, Client, Delivery, Handle, Queue, QueueError, Received};
use queues::{
    Action, Delivered, DeliveryInfo, Invalid, Message, Operation, Outcome, OutcomeDetail, Refusal,
    Reply, Settlement,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// Runs an operation, after waiting up to `wait` for a message. Also returns the messages that it received.
pub(super) async fn perform(
    client: &Client,
    operation: Operation,
    wait: Duration,
) -> Result<(Reply, Vec<Message>), CallError> {
    if is_change(&operation.action) {
        let mut command = Vec::new();
        operation.encode_into(&mut command);
        return Ok((submit_as_drawn(client, command).await?, Vec::new()));
    }
    let queue = client.queue(operation.queue).provided(operation.precondition);
    let queue = operation.options.once.into_iter().fold(queue, Queue::with_idempotency_key);
    let queue = operation.options.as_of.into_iter().fold(queue, Queue::as_of);
    if !wait.is_zero() {
        // The receive is sent even if the wait fails, so that each call is exactly one command in the log.
        let _ = queue.wait(wait).await;
    }
    let mut all = Vec::new();
    let outcome = run_action(&queue, operation.action, &mut all).await;
    let reply = reply(outcome, &receive_details(&all))?;
    Ok((reply, all.into_iter().map(|it| it.delivery.message).collect()))
}

/// Whether the library would add conditions to this action, and repeat it if they fail.
fn is_change(action: &Action) -> bool {
    use Action::{CancelRedrive, Create, Delete, Purge, StartRedrive, Update};
    matches!(
        action,
        Purge | Create(_) | Update(_) | Delete | StartRedrive { .. } | CancelRedrive { .. }
    )
}

/// Makes a call exactly one command in the log, with the conditions that the workload has drawn.
pub(super) async fn submit_as_drawn(client: &Client, command: Vec<u8>) -> Result<Reply, CallError> {
    reply(client.submit_encoded(command, QueueError::Aborted).await, &[])
}

/// Describes a queue. The library does not report the log index of the answer.
pub(crate) async fn describe(client: &Client, queue: &str) -> Result<Reply, CallError> {
    reply(client.queue(queue).describe().await.map(|it| Outcome::Described(Box::new(it))), &[])
}

async fn run_action(
    queue: &Queue,
    action: Action,
    all: &mut Vec<Received>,
) -> Result<Outcome, QueueError> {
    let found =
        |is_found| if is_found { Outcome::Done } else { Outcome::Refused(Refusal::NoMessage) };
    match action {
        Action::Send(all) => {
            let all = all.into_iter().map(|(message, options)| (message.into(), options));
            queue.send_many(all.collect()).await.map(Outcome::Sent)
        }
        Action::Receive { max, mode } => {
            *all = queue.receive(max, mode).await?;
            Ok(receive_outcome(all))
        }
        Action::Settle(all) => {
            let all: Vec<_> = all.into_iter().map(|(held, how)| (Handle(held), how)).collect();
            queue.settle(&all).await.map(Outcome::Settled)
        }
        Action::Nack { leases, delay_millis, reason } => {
            let handles = Vec::from_iter(leases.into_iter().map(Handle));
            queue.nack_with_reason(&handles, delay_millis, &reason).await.map(Outcome::Settled)
        }
        Action::Reject { leases, reason } => {
            let all = Vec::from_iter(leases.into_iter().map(|it| (Handle(it), Settlement::Reject)));
            queue.settle(&all).reason(&reason).await.map(Outcome::Settled)
        }
        Action::RedriveMessage { id, to } => {
            queue.redrive_message(id, to.as_deref()).await.map(found)
        }
        Action::RedriveAt { id, position, to } => {
            queue.redrive_at(id, position, to.as_deref()).await.map(found)
        }
        Action::RemoveAt { id, position } => queue.remove_at(id, position).await.map(found),
        Action::RestoreDropped { filter, places } => Ok(Outcome::DroppedProgress(
            queue.restore_dropped_step(*filter, places.len() as u32).await?.into(),
        )),
        Action::DiscardDropped(filter) => {
            Ok(Outcome::DroppedProgress(queue.discard_dropped_step(*filter).await?.into()))
        }
        other => unreachable!("no workload has {other:?}"),
    }
}

fn receive_details(all: &[Received]) -> Vec<OutcomeDetail> {
    let mut sources = BTreeMap::<String, Vec<u32>>::new();
    for (at, source) in (0..).zip(all).filter_map(|(at, it)| Some((at, it.source.clone()?))) {
        sources.entry(source).or_default().push(at);
    }
    let sources =
        sources.into_iter().map(|(queue, handouts)| OutcomeDetail::Source { queue, handouts });
    let repeated = all.iter().any(|it| it.is_repeated).then_some(OutcomeDetail::Repeated);
    let origins = Vec::from_iter((0..).zip(all).filter_map(|(at, it)| Some((at, it.origin?))));
    let origins = (!origins.is_empty()).then_some(OutcomeDetail::Origins(origins));
    repeated.into_iter().chain(sources).chain(origins).collect()
}

fn receive_outcome(all: &[Received]) -> Outcome {
    let (mut token, mut until, mut handouts) = <(_, _, Vec<_>)>::default();
    for &Received { ref delivery, stamp, first_delivered, .. } in all {
        let Delivery { handle: Handle(held), ref message, attempt, leased_until } = *delivery;
        // Encoding it again checks that the message came whole, with all its headers.
        let len = u32::try_from(message.encode().len()).expect("messages are short");
        let delivered = Delivered { position: held.position, len, attempt };
        handouts.push(DeliveryInfo { delivered, stamp, first_delivered });
        (token, until) = (held.token, leased_until);
    }
    Outcome::Received { token, until, handouts }
}

pub(super) fn reply(
    result: Result<Outcome, QueueError>,
    details: &[OutcomeDetail],
) -> Result<Reply, CallError> {
    match result {
        Ok(outcome) => Ok(outcome.to_reply_with_details(details)),
        Err(
            QueueError::Refused { refusal, .. }
            | QueueError::TopicRefused { refusal, .. }
            | QueueError::Aborted(refusal),
        ) => Ok(Outcome::Refused(refusal).to_reply()),
        Err(QueueError::Full(full)) => Ok(Outcome::Full(full).to_reply()),
        Err(QueueError::TooOld) => Ok(Reply::Invalid(Invalid::Undecodable)),
        Err(QueueError::Call(error)) => Err(error),
        Err(other) => panic!("the workload keeps within all bounds: {other}"),
    }
}
