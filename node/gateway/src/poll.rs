//! Long polls.
//!
//! A receive costs a log entry, so a poll first checks with a read whether there are messages, and sleeps if not. It
//! skips that check only on a busy queue. Among a user's polls for one queue only one, the *watcher*, waits at the
//! leader. Its receive waits with it if it can, and then joins the entry of the next send. Next: `receive`, `traffic`.

use crate::caller::Caller;
use crate::lifecycle::Phase;
use crate::receive::{self, Leased, Receive};
use crate::traffic::QueueTraffic;
use client::{Precondition, QueueError, Refusal};
use engine::access::Right;
use std::time::Duration;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep_until};

/// A queue counts as busy for this long after a receive returned as many messages as it asked for.
const BUSY_QUEUE_WINDOW: Duration = Duration::from_secs(1);
/// The window for detecting a burst of messages. If the long poll that watches a queue is woken within this time after
/// the previous watcher got messages, it also wakes the queue's sleeping polls.
const BURST_WINDOW: Duration = Duration::from_millis(20);
/// The grace period after a long poll's deadline, in which the poll still waits for the leader to answer its watch.
const WATCH_GRACE_PERIOD: Duration = Duration::from_millis(500);

/// How long a poll waits that comes while the gateway stops. Answered at once, its consumer would poll in a busy loop.
const STOPPING_WAIT: Duration = Duration::from_millis(500);

enum WakeUp {
    /// Says whether a message may be available.
    Hint(bool),
    Received(Leased),
}

/// A guard that counts a poll in its queue's [`QueueTraffic`] until it is dropped.
struct PollCountGuard<'a>(&'a QueueTraffic);

impl Drop for PollCountGuard<'_> {
    fn drop(&mut self) {
        *self.0.polls.lock() -= 1;
    }
}

/// Returns as soon as there are messages, or without any once the long-poll timeout has passed or the gateway stops.
pub(crate) async fn receive(
    caller: &Caller,
    receive: Receive<'_>,
    wait: Duration,
) -> Result<Leased, QueueError> {
    let (until, traffic) = (Instant::now() + wait, caller.traffic(receive.queue));
    *traffic.polls.lock() += 1;
    let _counted = PollCountGuard(&traffic);
    let mut is_due = is_worth_receiving(caller, receive).await?;
    // A queue that expires when unused is kept alive by receives, so a poll repeats its receive before the expiry.
    let unused = caller.cached_description(receive.queue).and_then(|it| {
        let settings = &it.description.settings;
        settings.unused_millis_max.into_iter().chain(settings.abandon_after_millis).min()
    });
    let sleep_max = unused.map_or(wait, |millis| Duration::from_millis(millis.div_ceil(2)));
    let mut watcher = None;
    let lifecycle = &caller.resources.lifecycle;
    let (until, last_phase) = match lifecycle.phase() {
        Phase::Serving => (until, Phase::Stopping),
        Phase::Stopping | Phase::Closing => {
            (until.min(Instant::now() + STOPPING_WAIT), Phase::Closing)
        }
    };
    loop {
        if is_due || unused.is_some() {
            let more = match watcher {
                Some(_) => Box::pin(wake_sleeping_polls(caller, receive, &traffic)).await,
                None => 0,
            };
            let leased = receive::receive_immediately(caller, receive).await?;
            let note = Haul {
                count: leased.0.len(),
                has_waited: false,
                more: watcher.as_ref().map(|_| more),
            };
            note.record(caller, receive, &traffic);
            if !leased.0.is_empty() {
                return Ok(leased);
            }
        }
        if until.saturating_duration_since(Instant::now()) < Duration::from_millis(1) {
            sleep_until(until).await;
            return Ok(Default::default());
        }
        let wake_up = tokio::select! {
            biased;
            () = lifecycle.wait_for_phase(last_phase) => break,
            woken = Box::pin(sleep(caller, receive, &traffic, &mut watcher, until, sleep_max)) => woken?,
            () = caller.wait_until_memory_contended() => break,
            () = sleep_until(until + WATCH_GRACE_PERIOD) => break,
        };
        match wake_up {
            WakeUp::Hint(may_be_available) => is_due = may_be_available,
            WakeUp::Received(leased) => return Ok(leased),
        }
    }
    // Cancels the poll's watch at the leader.
    caller.withdrawal.withdraw();
    Ok(Default::default())
}

/// What a receive says about its queue's traffic.
struct Haul {
    count: usize,
    has_waited: bool,
    /// For the watcher: how many sleeping polls it has woken.
    more: Option<usize>,
}

impl Haul {
    fn record(self, caller: &Caller, receive: Receive<'_>, traffic: &QueueTraffic) {
        let got_at = (self.count > 0 && !self.has_waited).then(Instant::now);
        if let Some(known) = caller.cached_description(receive.queue) {
            *known.filled_at.lock() = got_at.filter(|_| self.count == receive.max as usize);
        }
        if let Some(more) = self.more {
            *traffic.burst.lock() = got_at.map(|at| (at, 2 * more + 1));
        }
    }
}

/// Sleeps, at most until `until`. A poll that becomes the queue's watcher keeps that lock in `watcher`.
async fn sleep<'a>(
    caller: &Caller,
    receive: Receive<'_>,
    traffic: &'a QueueTraffic,
    watcher: &mut Option<MutexGuard<'a, ()>>,
    until: Instant,
    sleep_max: Duration,
) -> Result<WakeUp, QueueError> {
    if watcher.is_none() {
        tokio::select! {
            biased;
            turn = traffic.watcher.lock() => *watcher = Some(turn),
            () = traffic.wake.notified() => return Ok(WakeUp::Hint(true)),
            () = sleep_until(until) => return Ok(WakeUp::Hint(false)),
        }
    }
    let left = || until.saturating_duration_since(Instant::now()).min(sleep_max);
    let more = Some(Box::pin(wake_sleeping_polls(caller, receive, traffic)).await);
    match receive::receive_on_arrival(caller, receive, traffic, left()).await? {
        Some((leased, _)) if leased.0.is_empty() => Ok(WakeUp::Hint(false)),
        Some((leased, has_waited)) => {
            Haul { count: leased.0.len(), has_waited, more }.record(caller, receive, traffic);
            Ok(WakeUp::Received(leased))
        }
        None => caller.client.queue(receive.queue).wait(left()).await.map(WakeUp::Hint),
    }
}

/// In a burst, wakes sleeping polls for the messages that the watcher will not take, and returns how many. Otherwise
/// the polls would receive one at a time, with one commit each.
async fn wake_sleeping_polls(
    caller: &Caller,
    receive: Receive<'_>,
    traffic: &QueueTraffic,
) -> usize {
    let burst = traffic.burst.lock().filter(|(at, _)| at.elapsed() < BURST_WINDOW);
    let Some((_, more_max)) = burst.filter(|_| *traffic.polls.lock() > 1) else { return 0 };
    let Ok(known) = caller.describe(receive.queue).await else { return 0 };
    let receives = known.description.info.available.div_ceil(receive.max.into()) as usize;
    let more = receives.min(*traffic.polls.lock()).saturating_sub(1).min(more_max);
    (0..more).for_each(|_| traffic.wake.notify_one());
    more
}

async fn is_worth_receiving(caller: &Caller, receive: Receive<'_>) -> Result<bool, QueueError> {
    let Receive { queue, precondition, .. } = receive;
    let filled_at = caller.cached_description(queue).and_then(|known| *known.filled_at.lock());
    // A caller without the receive right must get an access-denied error from the leader, even if the queue is empty.
    let is_denied = caller.user.iter().any(|user| user.check(Right::Receive, queue).is_err());
    // A retried receive must run even if no message is available: it returns the messages of its earlier attempt.
    if is_denied
        || receive.id.is_some()
        || filled_at.is_some_and(|at| at.elapsed() < BUSY_QUEUE_WINDOW)
    {
        return Ok(true);
    }
    match (Box::pin(caller.describe(queue)).await, precondition) {
        (Ok(known), Precondition::Revision(wanted)) if known.description.revision != wanted => {
            Err(QueueError::Refused { queue: queue.to_owned(), refusal: Refusal::Changed })
        }
        (Ok(known), _) => Ok(known.description.is_ready),
        (Err(QueueError::Refused { refusal: Refusal::NoQueue, .. }), Precondition::None) => {
            Ok(false)
        }
        (Err(error), _) => Err(error),
    }
}
