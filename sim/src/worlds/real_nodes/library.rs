//! Makes the workload's commands and queries through the client library, and rebuilds the replies from its results.
//!
//! Message lengths in these replies are 0, because the library does not expose them. Next: `clients`, the caller.

use super::{operations, topics};
use crate::history::request::{PlannedRequest, Request};
use crate::scenario::tape::ReadTarget;
use client::compact::{CompactCalls, ReceiveOptions};
use client::{
    CallError, Client, Delivery, Handle, QueueError, Read, ReadFrom, Reader, Rejected, Stored,
};
use engine::hlc::Hlc;
use engine::ids::LeaseToken;
use engine::limits::OFFERED_LEASE_MILLIS_MIN;
use queues::{
    Accepted, Action, Browsed, Command, Delivered, Inquiry, Invalid, LeaseRef, Message, Operation,
    Outcome, Precondition, Query, ReceiveMode, Reply, SendOptions, TopicInquiry,
};
use std::time::Duration;

/// A request and the options of its call.
pub(crate) struct LibraryCall {
    pub(crate) request: Request,
    /// Which node may answer, if the request is a read.
    pub(crate) from: ReadFrom,
    /// How long to wait for a message, if the request is a receive.
    pub(crate) wait: Duration,
}

impl LibraryCall {
    /// Converts a generated workload request into a library call. The node in `place` is ignored, because the library
    /// chooses the node. Queue descriptions and reads of topics are always linearizable, because the library has no
    /// stale form of them. It reads filter policies and touches
    /// queues only on its own, so a description stands in for those.
    pub(crate) fn new(
        PlannedRequest { request, watch }: PlannedRequest,
        place: ReadTarget,
    ) -> Self {
        let from = match place {
            ReadTarget::Leader | ReadTarget::From(_) => ReadFrom::Leader,
            ReadTarget::Here(_) => ReadFrom::Anywhere,
            ReadTarget::Stale(_) => ReadFrom::Stale,
        };
        let request = match request {
            Request::Inquiry(Inquiry::Topics(TopicInquiry::Filters { topic, .. })) => {
                Request::Inquiry(Inquiry::Topics(TopicInquiry::Describe { topic }))
            }
            Request::Operation(it) if it.action == Action::Touch => {
                Request::Inquiry(Inquiry::Describe { queue: it.queue })
            }
            // Most drawn leases are too short for the leader to offer them.
            Request::Command(Command::Receive {
                queue,
                max,
                mode: ReceiveMode::Lease { millis },
            }) if watch.is_some() && !millis.is_multiple_of(4) => {
                let mode = ReceiveMode::Lease { millis: millis.max(OFFERED_LEASE_MILLIS_MIN) };
                Request::Command(Command::Receive { queue, max, mode })
            }
            // The library chooses the encoding.
            Request::Operation(Operation {
                action: Action::Send(all),
                precondition: Precondition::None,
                ..
            }) if Action::is_plain_send(&all) => {
                Request::from(Command::Send { messages: all.into_iter().map(|it| it.0).collect() })
            }
            other => other,
        };
        let from = if matches!(request, Request::Query(_)) { from } else { ReadFrom::Leader };
        Self { request, from, wait: Duration::from_millis(watch.map_or(0, |(_, millis)| millis)) }
    }
}

/// Whether this is the no-op that the client library sends in place of an abandoned command, with that command's
/// sequence number. If the command is still in flight, either of the two may take effect.
pub(crate) fn is_placeholder(request: &Request) -> bool {
    matches!(request, Request::Command(command) if command.is_noop())
}

/// Makes a request. `inspect` sees each message that it returns.
pub(crate) async fn perform(
    client: &Client,
    LibraryCall { request, from, wait }: LibraryCall,
    inspect: impl Fn(&Message),
) -> Result<Reply, CallError> {
    match request {
        Request::Command(it) => command(client, it, wait, inspect).await,
        Request::Operation(it) => {
            let (reply, messages) = Box::pin(operations::perform(client, it, wait)).await?;
            messages.iter().for_each(inspect);
            Ok(reply)
        }
        Request::Transaction(it) => Box::pin(topics::transact(client, it)).await,
        Request::Topic(it) => Box::pin(topics::perform(client, it)).await,
        Request::Query(it) => Ok(query(&client.reader(from), it, inspect).await?.value),
        Request::Inquiry(Inquiry::Describe { queue }) => operations::describe(client, &queue).await,
        Request::Inquiry(Inquiry::Topics(it)) => {
            Box::pin(topics::inquire(client, it, inspect)).await
        }
        Request::Inquiry(other) => unreachable!("no workload has {other:?}"),
    }
}

async fn command(
    client: &Client,
    command: Command,
    wait: Duration,
    inspect: impl Fn(&Message),
) -> Result<Reply, CallError> {
    let handles = |held: Vec<LeaseRef>| held.into_iter().map(Handle).collect::<Vec<Handle>>();
    let settled = |held: Result<_, QueueError>| held.map(Reply::Settled).map_err(call_error);
    let reply = match command {
        // Half of the sends to one queue go through `Queue`.
        Command::Send { messages }
            if messages.iter().all(|it| it.to == messages[0].to)
                && messages[0].id.0[15].is_multiple_of(2) =>
        {
            let queue = client.queue(&messages[0].to);
            let all = messages.into_iter().map(|it| (it.into(), SendOptions::default()));
            send_reply(queue.send_many(all.collect()).await)
        }
        Command::Send { messages } => {
            let sent = client.send_many(messages.into_iter().map(Into::into).collect()).await;
            sent.map(
                |all| if let [one] = all[..] { Reply::SentOne(one) } else { Reply::SentMany(all) },
            )
        }
        Command::Receive { queue, max, mode } => {
            let options = ReceiveOptions { max: max as usize, mode, wait };
            let deliveries =
                client.queue(queue).receive_compact(options).await.map_err(call_error)?;
            deliveries.iter().for_each(|delivery| inspect(&delivery.message));
            Ok(receive_reply(&deliveries))
        }
        Command::Acknowledge { queue, held } => {
            settled(client.queue(queue).ack(&handles(held)).await)
        }
        Command::Nack { queue, held, delay_millis } => {
            let delay = Duration::from_millis(delay_millis);
            settled(client.queue(queue).nack(&handles(held), delay).await)
        }
        Command::Extend { queue, held, lease_millis } => {
            let lease = Duration::from_millis(lease_millis);
            settled(client.queue(queue).extend(&handles(held), lease).await)
        }
        Command::Delete { queue, ids } => {
            client.queue(queue).remove(&ids).await.map(Reply::Deleted).map_err(call_error)
        }
        // The library would add conditions to these.
        Command::Purge { .. } | Command::Configure { .. } => client.submit_command(command).await,
    };
    reply.or_else(|error| Ok(Outcome::Full(Box::new(error.full().ok_or(error)?)).to_reply()))
}

/// The reply to a send without options.
pub(crate) fn send_reply(result: Result<Vec<Accepted>, QueueError>) -> Result<Reply, CallError> {
    match result {
        Ok(all) if all.len() == 1 => Ok(Reply::SentOne(all[0].sent)),
        Ok(all) => Ok(Reply::SentMany(all.iter().map(|it| it.sent).collect())),
        Err(error) => operations::reply(Err(error), &[]),
    }
}

/// A history records the error of a command as a [`CallError`].
fn call_error(error: QueueError) -> CallError {
    match error {
        QueueError::Call(error) => error,
        QueueError::Full(full) => Rejected::Full(full).into(),
        QueueError::TooOld => Rejected::Invalid(Invalid::Undecodable).into(),
        other => panic!("a command has no options to refuse: {other}"),
    }
}

/// The reply to a receive. Its fencing token and lease are zero if nothing was delivered.
pub(crate) fn receive_reply(deliveries: &[Delivery]) -> Reply {
    let token = deliveries.first().map_or(LeaseToken::ZERO, |first| first.handle.0.token);
    let until = deliveries.first().map_or(Hlc::ZERO, |first| first.leased_until);
    let delivered =
        |it: &Delivery| Delivered { position: it.handle.0.position, len: 0, attempt: it.attempt };
    Reply::Received { token, until, deliveries: deliveries.iter().map(delivered).collect() }
}

/// Runs a query. `inspect` sees each message that it returns.
pub(crate) async fn query(
    reader: &Reader,
    query: Query,
    inspect: impl Fn(&Message),
) -> Result<Read<Reply>, CallError> {
    let browsed = |Stored { receipt, message, attempts, unavailable_until, place }| {
        inspect(&message);
        Browsed { receipt, len: 0, attempts, unavailable_until, place }
    };
    Ok(match query {
        Query::Get { queue, id } => {
            map(reader.get(&queue, id).await?, |found| Reply::Got(found.map(browsed).map(Box::new)))
        }
        Query::Browse { queue, after, max } => {
            let read = reader.browse(&queue, after, max as usize).await?;
            map(read, |found| Reply::Browsed(found.into_iter().map(browsed).collect()))
        }
        // The library always lists all queues.
        Query::List { max, .. } => map(reader.list().await?, |queues| {
            Reply::Queues(queues.into_iter().take(max as usize).collect())
        }),
        Query::Available { .. } => unreachable!("only the library sends this query"),
    })
}

fn map<T>(read: Read<T>, to_reply: impl FnOnce(T) -> Reply) -> Read<Reply> {
    Read { value: to_reply(read.value), at: read.at, log_time: read.log_time, node: read.node }
}
