//! Makes the workload's commands and queries through the client library, and rebuilds the replies from its results.
//!
//! Message lengths in these replies are 0, because the library does not expose them. Next: `clients`, the caller.
#![allow(
    deprecated,
    reason = "`Queue` shares their code, and they keep the errors that a history records"
)]

use super::{operations, topics};
use crate::history::request::{PlannedRequest, Request};
use crate::scenario::tape::Place;
use client::{CallError, Client, Delivery, Handle, Read, ReadFrom, Reader, ReceiveOptions, Stored};
use engine::hlc::Hlc;
use engine::ids::LeaseToken;
use engine::queue::{
    Action, Browsed, Command, Delivered, Inquiry, LeaseRef, Message, Operation, Outcome,
    Precondition, Query, Reply, SendOptions, TopicInquiry,
};
use std::time::Duration;

/// A request and the options of its call.
pub(crate) struct LibraryCall {
    pub(crate) request: Request<'static>,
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
    pub(crate) fn new(PlannedRequest { request, watch }: PlannedRequest, place: Place) -> Self {
        let from = match place {
            Place::Leader | Place::From(_) => ReadFrom::Leader,
            Place::Here(_) => ReadFrom::Anywhere,
            Place::Stale(_) => ReadFrom::Stale,
        };
        let request = match request {
            Request::Inquiry(Inquiry::Topics(TopicInquiry::Filters { topic, .. })) => {
                Request::Inquiry(Inquiry::Topics(TopicInquiry::Describe { topic }))
            }
            Request::Operation(it) if it.action == Action::Touch => {
                Request::Inquiry(Inquiry::Describe { queue: it.queue })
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
pub(crate) fn is_placeholder(command: &Command) -> bool {
    command.is_noop()
}

/// Makes a request. `inspect` sees each message that it returns.
pub(crate) async fn perform(
    client: &Client,
    LibraryCall { request, from, wait }: LibraryCall,
    inspect: impl Fn(&Message),
) -> Result<Reply, CallError> {
    match request {
        Request::Command(it) => command(client, it.into_owned(), wait, inspect).await,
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
    let reply = match command {
        // Half of the sends to one queue go through `Queue`.
        Command::Send { messages }
            if messages.iter().all(|it| it.to == messages[0].to)
                && messages[0].id.0[15].is_multiple_of(2) =>
        {
            let queue = client.queue(&messages[0].to);
            let all = messages.into_iter().map(|it| (it.into(), SendOptions::default()));
            match queue.send_many(all.collect()).await {
                Ok(all) if all.len() == 1 => Ok(Reply::SentOne(all[0].sent)),
                Ok(all) => Ok(Reply::SentMany(all.iter().map(|it| it.sent).collect())),
                Err(error) => operations::reply(Err(error), &[]),
            }
        }
        Command::Send { mut messages } if messages.len() == 1 => {
            client.send(messages.remove(0)).await.map(Reply::SentOne)
        }
        Command::Send { messages } => {
            let messages = messages.into_iter().map(Into::into).collect();
            client.send_many(messages).await.map(Reply::SentMany)
        }
        Command::Receive { queue, max, mode } => {
            let options = ReceiveOptions { max: max as usize, mode, wait };
            let deliveries = client.receive(&queue, options).await?;
            deliveries.iter().for_each(|delivery| inspect(&delivery.message));
            Ok(receive_reply(&deliveries))
        }
        Command::Acknowledge { queue, held } => {
            client.ack(&queue, &handles(held)).await.map(Reply::Settled)
        }
        Command::Nack { queue, held, delay_millis } => {
            let delay = Duration::from_millis(delay_millis);
            client.nack(&queue, &handles(held), delay).await.map(Reply::Settled)
        }
        Command::Extend { queue, held, lease_millis } => {
            let lease = Duration::from_millis(lease_millis);
            client.extend(&queue, &handles(held), lease).await.map(Reply::Settled)
        }
        Command::Delete { queue, ids } => client.delete(&queue, &ids).await.map(Reply::Deleted),
        Command::Purge { queue } => client.purge(&queue).await.map(Reply::Purged),
        Command::Configure { queue, retention } => {
            client.configure(&queue, retention).await.map(|()| Reply::Configured)
        }
    };
    reply.or_else(|error| Ok(Outcome::Full(Box::new(error.full().ok_or(error)?)).to_reply()))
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
