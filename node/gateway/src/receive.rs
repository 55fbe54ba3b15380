//! One receive, and the return of messages that never reached their receiver.
//!
//! A receive runs in a task that outlives its request: a command that was sent may be applied at any later time. The
//! task returns the messages to their queue unless it is notified that the HTTP response was written. Next: `poll`,
//! which waits for messages.

use crate::account::CALL_TIMEOUT;
use crate::caller::Caller;
use crate::exchange::Response;
use client::{
    CallError, CallId, Precondition, Queue, QueueError, ReceiveMode, Received, Settled, Settlement,
    Unknown,
};
use engine::queue::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// The background task's timeout for the receive, and again for returning undelivered messages. After that the leases
/// simply expire.
const TASK_TIMEOUT: Duration = Duration::from_secs(300);

/// The parameters of one receive.
#[derive(Clone, Copy)]
pub(crate) struct Receive<'a> {
    pub(crate) queue: &'a str,
    pub(crate) precondition: Precondition,
    pub(crate) max: u32,
    /// Always a lease: a take that is applied after its caller has gone would lose messages.
    pub(crate) mode: ReceiveMode,
    /// A receive that is repeated under this id gets the same messages.
    pub(crate) id: Option<CallId>,
}

/// Leases on messages that have not reached the HTTP client yet. Dropping this returns the messages to their queue.
#[derive(Default)]
#[must_use]
pub(crate) struct Leases(Option<oneshot::Sender<()>>);

impl Leases {
    /// Attaches the leases to a response: they are kept if the response is written; otherwise the messages return to
    /// their queue.
    pub(crate) fn attach(self, response: &mut Response) {
        if self.0.is_some() {
            response.extensions_mut().insert(Arc::new(self));
        }
    }

    pub(crate) fn take_from_response(response: &mut Response) -> Option<Self> {
        response.extensions_mut().remove::<Arc<Self>>().and_then(Arc::into_inner)
    }

    pub(crate) fn cancel_release_on_drop(self) {
        // Sending fails only if the gateway has stopped, and the background task with it.
        let _ = self.0.map(|task| task.send(()));
    }
}

/// Applies one settlement, such as an ack or a release, to all these messages.
pub(crate) async fn settle(
    queue: &Queue,
    messages: &[Received],
    settlement: Settlement,
) -> Result<Vec<Settled>, QueueError> {
    queue.settle(&Vec::from_iter(messages.iter().map(|it| (it.delivery.handle, settlement)))).await
}

/// Leases the messages that are available now, without long polling.
pub(crate) async fn receive_immediately(
    caller: &Caller,
    receive: Receive<'_>,
) -> Result<(Vec<Received>, Leases), QueueError> {
    fn messages((all, _): &(Vec<Received>, Leases)) -> Vec<&Message> {
        all.iter().map(|it| &it.delivery.message).collect()
    }
    let traffic = caller.traffic(receive.queue);
    let described = || {
        let Some(known) = caller.cached_description(receive.queue) else { return 0 };
        let info = &known.description.info;
        (info.bytes / info.available.max(1) * info.available.min(receive.max.into())) as usize
    };
    // A receive that is expected to be small returns its messages to the queue if they exceed its memory reservation.
    // So this path needs a protocol level at which a return does not count as a delivery, and is not used for receives
    // with an id, whose retry could race with the return.
    if caller.supports_call_ids()
        && receive.id.is_none()
        && let Some(guess) = traffic.small_receive_bytes(described)
        && let Some(leased) = caller
            .fetch_small_receive(
                &traffic,
                guess,
                receive_in_spawned_task(caller, receive),
                messages,
            )
            .await?
    {
        return Ok(leased);
    }
    caller
        .fetch_within_budget(receive.queue, receive_in_spawned_task(caller, receive), messages)
        .await
}

async fn receive_in_spawned_task(
    caller: &Caller,
    Receive { queue, precondition, max, mode, id }: Receive<'_>,
) -> Result<(Vec<Received>, Leases), QueueError> {
    let (client, lane) = caller.account.receive_client(caller.edge).await;
    let client = client.with_timeout(TASK_TIMEOUT);
    let source = client.with_cancellation(&caller.withdrawal).queue(queue).provided(precondition);
    let source = id.into_iter().fold(source, Queue::with_idempotency_key);
    let give_back = match caller.supports_call_ids() {
        true => Settlement::Return,
        false => Settlement::Release { delay_millis: 0 },
    };
    let (queue, busy) = (client.queue(queue), caller.resources.background.subscribe());
    let (answer, answered) = oneshot::channel();
    tokio::task::spawn_local(async move {
        let received = source.receive(max, mode).await;
        drop(lane);
        let unseen = received.iter().flatten().filter(|it| !it.is_repeated);
        let returns = Vec::from_iter(unseen.map(|it| (it.delivery.handle, give_back)));
        let (keep, kept) = oneshot::channel();
        let leases = Leases((!returns.is_empty()).then_some(keep));
        drop(answer.send(received.map(|messages| (messages, leases))));
        if !returns.is_empty() && kept.await.is_err() {
            // If this fails, the leases simply expire.
            let _ = queue.settle(&returns).await;
        }
        drop(busy);
    });
    let began = Instant::now();
    let answered = timeout(CALL_TIMEOUT, answered);
    if let Some(Ok(Ok(received))) =
        caller.resources.lifecycle.unless_leader_unreachable(answered).await
    {
        return received;
    }
    caller.withdrawal.withdraw();
    let trouble = "no leader answers this node; what the receive gets is given back".to_owned();
    Err(CallError::from(Unknown::Deadline { timeout: began.elapsed(), trouble }).into())
}
