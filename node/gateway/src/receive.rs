//! One receive, and the return of messages that never reached their receiver.
//!
//! A receive outlives its request, as a chore: a command that was sent may be applied at any later time. Its messages
//! return to their queue unless the HTTP response was written. Next: `poll`, which waits for messages.

use crate::account::CALL_TIMEOUT;
use crate::caller::{Caller, SharedResources};
use crate::chores::Chores;
use crate::exchange::Response;
use crate::traffic::QueueTraffic;
use client::compact::{Arrival, CompactCalls, ReceiveOptions};
use client::{
    CallError, CallId, Handle, Precondition, Queue, QueueError, ReceiveMode, Received, Settled,
    Settlement, Unknown,
};
use queues::Message;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The timeout for the receive, and again for returning undelivered messages. After that the leases simply expire.
const CHORE_TIMEOUT: Duration = Duration::from_secs(300);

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
    /// The consumer's name in the records of jobs, if it is not empty.
    pub(crate) worker: &'a str,
}

/// Leases on messages that have not reached the HTTP client yet. Dropping this returns the messages to their queue.
#[derive(Default)]
#[must_use]
pub(crate) struct Leases(Option<Box<Undelivered>>);

struct Undelivered {
    queue: Queue,
    returns: Vec<(Handle, Settlement)>,
    resources: Arc<SharedResources>,
}

impl Drop for Leases {
    fn drop(&mut self) {
        let Some(undelivered) = self.0.take() else { return };
        let Undelivered { queue, returns, resources } = *undelivered;
        // If this fails, the leases simply expire.
        resources.chores.add(async move { drop(queue.settle(&returns).await) });
    }
}

pub(crate) type Leased = (Vec<Received>, Leases);

/// A receive that has no answer yet. If this is dropped, the receive goes on as a chore, which drops its leases.
struct Unanswered<'a, T: 'static> {
    receive: Option<Pin<Box<dyn Future<Output = T> + Send>>>,
    chores: &'a Chores,
}

impl<T> Unanswered<'_, T> {
    async fn answer(&mut self) -> T {
        let leased = self.receive.as_mut().expect("it is answered once").await;
        self.receive = None;
        leased
    }
}

impl<T> Drop for Unanswered<'_, T> {
    fn drop(&mut self) {
        if let Some(receive) = self.receive.take() {
            self.chores.add(async { drop(receive.await) });
        }
    }
}

impl Leases {
    fn of(received: &[Received], queue: Queue, resources: Arc<SharedResources>) -> Self {
        let unseen = received.iter().filter(|it| !it.is_repeated);
        let returns = Vec::from_iter(unseen.map(|it| (it.delivery.handle, Settlement::Return)));
        Self((!returns.is_empty()).then(|| Box::new(Undelivered { queue, returns, resources })))
    }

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

    pub(crate) fn cancel_release_on_drop(mut self) {
        self.0 = None;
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

fn messages((all, _): &Leased) -> Vec<&Message> {
    all.iter().map(|it| &it.delivery.message).collect()
}

/// The bytes to reserve for a receive, if it is expected to be small.
fn small_receive_bytes(
    caller: &Caller,
    receive: Receive<'_>,
    traffic: &QueueTraffic,
) -> Option<usize> {
    traffic.small_receive_bytes(|| {
        let Some(known) = caller.cached_description(receive.queue) else { return 0 };
        let info = &known.description.info;
        (info.bytes / info.available.max(1) * info.available.min(receive.max.into())) as usize
    })
}

/// Waits at the leader for messages, and says whether it had to. `None` if it cannot wait there, or has no memory.
pub(crate) async fn receive_on_arrival(
    caller: &Caller,
    receive: Receive<'_>,
    traffic: &QueueTraffic,
    wait: Duration,
) -> Result<Option<(Leased, bool)>, QueueError> {
    let Receive { queue, precondition, max, mode, id, worker } = receive;
    let guess = small_receive_bytes(caller, receive, traffic).filter(|_| id.is_none());
    let room = guess.and_then(|it| caller.resources.budget.waiting_receives.try_reserve(it));
    let Some((guess, _room)) = guess.zip(room) else { return Ok(None) };
    let client = caller.main_client().with_timeout(CHORE_TIMEOUT);
    let source = client.with_cancellation(&caller.withdrawal).queue(queue).provided(precondition);
    let (queue, resources, worker) =
        (client.queue(queue), caller.resources.clone(), worker.to_owned());
    let receive = Box::pin(async move {
        let options = ReceiveOptions { max: max as usize, mode, wait };
        let arrival = source.receive_on_arrival(options, &worker).await?;
        Ok::<_, QueueError>(arrival.map(|Arrival { messages, has_waited }| {
            let leases = Leases::of(&messages, queue, resources);
            ((messages, leases), has_waited)
        }))
    });
    let mut unanswered = Unanswered { receive: Some(receive), chores: &caller.resources.chores };
    let Some((leased, has_waited)) = unanswered.answer().await? else { return Ok(None) };
    let admitted = caller.admit_small_receive(traffic, guess, leased, messages).await?;
    Ok(admitted.map(|leased| (leased, has_waited)))
}

/// Leases the messages that are available now, without long polling.
pub(crate) async fn receive_immediately(
    caller: &Caller,
    receive: Receive<'_>,
) -> Result<Leased, QueueError> {
    let traffic = caller.traffic(receive.queue);
    // A receive that is expected to be small returns its messages to the queue if they exceed its memory reservation.
    // So this path is not used for receives with an id, whose retry could race with the return.
    if receive.id.is_none()
        && let Some(guess) = small_receive_bytes(caller, receive, &traffic)
        && let Some(leased) =
            caller.fetch_small_receive(&traffic, guess, lease(caller, receive), messages).await?
    {
        return Ok(leased);
    }
    caller.fetch_within_budget(receive.queue, lease(caller, receive), messages).await
}

async fn lease(
    caller: &Caller,
    Receive { queue, precondition, max, mode, id, worker }: Receive<'_>,
) -> Result<Leased, QueueError> {
    let (client, lane) = caller.account.receive_client(caller.edge).await;
    let client = client.with_timeout(CHORE_TIMEOUT);
    let source = client.with_cancellation(&caller.withdrawal).queue(queue).provided(precondition);
    let source = id.into_iter().fold(source, Queue::with_idempotency_key);
    let (queue, resources) = (client.queue(queue), caller.resources.clone());
    let worker = worker.to_owned();
    let receive = Box::pin(async move {
        let received = source.receive(max, mode).worker(&worker).await?;
        drop(lane);
        let leases = Leases::of(&received, queue, resources);
        Ok((received, leases))
    });
    let mut unanswered = Unanswered { receive: Some(receive), chores: &caller.resources.chores };
    let began = Instant::now();
    let answered = pin!(timeout(CALL_TIMEOUT, unanswered.answer()));
    if let Some(Ok(leased)) = caller.resources.lifecycle.unless_leader_unreachable(answered).await {
        return leased;
    }
    caller.withdrawal.withdraw();
    let trouble =
        "this node cannot reach the leader; any received messages are returned to the queue"
            .to_owned();
    Err(CallError::from(Unknown::Deadline { timeout: began.elapsed(), trouble }).into())
}

#[cfg(all(test, not(feature = "sim")))]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use std::task::{Context, Waker};
    use tokio::sync::oneshot;
    use tokio::task::LocalSet;

    #[tokio::test]
    async fn a_receive_outlives_its_request_and_a_stop_waits_for_it() {
        let ((chores, runner), (answer, answered)) = (Chores::new(), oneshot::channel::<()>());
        let receive = Box::pin(async { answered.await.unwrap() });
        drop(Unanswered { receive: Some(receive), chores: &chores });
        let mut done = pin!(chores.wait_until_done());
        assert!(done.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        answer.send(()).unwrap();
        let tasks = LocalSet::new();
        tasks.spawn_local(runner.run());
        tasks.run_until(done).await;
    }
}
