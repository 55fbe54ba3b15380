//! Long polls. A receive waits at the leader if it can, and otherwise alternates with a watch.
//! Next: `driver::waits`, and `unfinished` for the requests that a dropped receive leaves in flight.

use super::{Queue, QueueError};
use crate::api::{Answer, millis};
use crate::error::{CallError, Rejected, unexpected};
use crate::freshness::ReadFrom;
use crate::handover::{IdempotentRequest, ReplyWithBodies};
use crate::unfinished::{AbandonedRequests, InFlightRequest};
use crate::wait::{NO_MESSAGES, Progress, Wait};
use engine::limits;
use queues::{Action, Query, ReceiveMode, Reply};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A waiting receive polls the queue again after at most this long.
const WATCH_DURATION_MAX: Duration = Duration::from_secs(30);
/// The minimum delay before, and between, the keepalives with which a waiting client marks its queue as in use.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The end of a wait at the leader.
#[derive(Debug)]
pub struct Arrival<T> {
    /// Empty if the time is over.
    pub messages: Vec<T>,
    /// False if the queue had them already.
    pub has_waited: bool,
}

impl Queue {
    /// Waits at most `wait` for a message that a receive would get, and returns whether one came. Each message wakes
    /// one waiter, and another receiver may be quicker. Writes to the log only to prevent the queue's deletion for
    /// inactivity.
    pub async fn wait(&self, wait: Duration) -> Result<bool, QueueError> {
        let wait = Duration::from_millis(millis(wait).min(limits::RETENTION_MILLIS_MAX));
        Ok(self.watch_with_keepalive(Instant::now() + wait).await?)
    }

    /// Long-polls the queue, and meanwhile prevents its deletion for inactivity: polling alone does not count as use.
    async fn watch_with_keepalive(&self, until: Instant) -> Result<bool, CallError> {
        let keep = async {
            // Delay the first keepalive: on a busy queue a message usually arrives before then, so the queue's settings
            // need not be read.
            tokio::time::sleep(KEEPALIVE_INTERVAL_MIN).await;
            while let Some(pause) = Box::pin(self.send_keepalive_if_auto_delete()).await {
                tokio::time::sleep(pause).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            is_ready = self.client.watch(&self.name, until) => is_ready,
            never = keep => never,
        }
    }

    /// Marks the queue as in use if it is set to be deleted when unused. Returns the delay until this is next due;
    /// `None` if it is unnecessary or has failed permanently.
    async fn send_keepalive_if_auto_delete(&self) -> Option<Duration> {
        let touched = async {
            let settings = self.describe().await?.settings;
            let idle_millis_max =
                settings.unused_millis_max.into_iter().chain(settings.abandon_after_millis).min();
            if idle_millis_max.is_some() {
                self.client.queue(&self.name).perform(Action::Touch).await?;
            }
            Ok(idle_millis_max)
        };
        match touched.await {
            Ok(millis) => Some(Duration::from_millis(millis? / 3).max(KEEPALIVE_INTERVAL_MIN)),
            Err(QueueError::Call(
                CallError::Unknown(_) | CallError::Rejected(Rejected::Deadline { .. }),
            )) => Some(KEEPALIVE_INTERVAL_MIN),
            Err(_) => None,
        }
    }

    /// Repeats `attempt` whenever a message may be available, until it returns some or `wait` has passed.
    pub(crate) async fn long_poll<T, F>(
        &self,
        (mode, wait): (ReceiveMode, Duration),
        attempt: impl Fn(Option<Arc<Wait>>) -> F,
    ) -> Result<Vec<T>, QueueError>
    where
        F: Future<Output = Result<Vec<T>, QueueError>>,
    {
        let until = Instant::now() + wait.min(Duration::from_millis(limits::RETENTION_MILLIS_MAX));
        loop {
            // A deposed leader lets a wait time out too, so only a read shows that the queue is empty.
            if let Some(it) = self.wait_at_leader(mode, until, &attempt).await?
                && !(it.messages.is_empty() && it.has_waited && Box::pin(self.is_ready()).await?)
            {
                return Ok(it.messages);
            }
            let messages = attempt(None).await?;
            let now = Instant::now();
            if !messages.is_empty() || now >= until {
                return Ok(messages);
            }
            let is_ready = self.watch_with_keepalive(until.min(now + WATCH_DURATION_MAX)).await?;
            if !is_ready && Instant::now() >= until {
                return Ok(messages);
            }
        }
    }

    /// Lets `attempt` wait at the leader until it returns messages or the time is over; `None` if it cannot wait there.
    pub(super) async fn wait_at_leader<T, F>(
        &self,
        mode: ReceiveMode,
        until: Instant,
        attempt: impl Fn(Option<Arc<Wait>>) -> F,
    ) -> Result<Option<Arrival<T>>, QueueError>
    where
        F: Future<Output = Result<Vec<T>, QueueError>>,
    {
        let may_wait =
            matches!(mode, ReceiveMode::Lease { millis: limits::OFFERED_LEASE_MILLIS_MIN.. })
                && self.options.once.is_none();
        let (mut now, mut vain_attempts) = (Instant::now(), 0);
        // Another consumer may have been quicker. After a second time, the leader probably has no room for the wait.
        while may_wait && now < until && vain_attempts < 2 {
            let wait = Arc::new(Wait::new(now, until.min(now + WATCH_DURATION_MAX)));
            let driver = &self.client.shared.ports.withdrawals;
            let messages = wait.guard(driver, attempt(Some(Arc::clone(&wait)))).await?;
            let has_waited = match wait.progress() {
                Progress::Declined if messages.is_empty() => break,
                Progress::Declined | Progress::AppliedAtOnce => false,
                Progress::Waited(_) => true,
            };
            now = Instant::now();
            if !messages.is_empty() || now >= until {
                return Ok(Some(Arrival { messages, has_waited }));
            }
            vain_attempts = if has_waited { 0 } else { vain_attempts + 1 };
        }
        Ok(None)
    }

    /// Whether a receive would get a message.
    async fn is_ready(&self) -> Result<bool, CallError> {
        let (query, from) =
            (Query::Available { queue: self.name.clone() }.encode().into(), ReadFrom::Leader);
        let read = |caller| IdempotentRequest::Query { query, from, caller };
        match self.client.send_sessionless_request(read).await?.value.0 {
            Reply::Available(is_ready) => Ok(is_ready),
            other => Err(unexpected(&other)),
        }
    }

    /// Takes over the request of a dropped receive, or else submits one that a later receive may take over.
    pub(crate) async fn resume_or_submit<T>(
        &self,
        abandoned: &AbandonedRequests<ReplyWithBodies>,
        (mode, max, wait): (ReceiveMode, usize, Option<Arc<Wait>>),
        submit: impl Future<Output = Result<Answer, QueueError>>,
        decode: impl Fn(ReplyWithBodies) -> Result<Vec<T>, QueueError>,
    ) -> Result<Vec<T>, QueueError> {
        let now = Instant::now();
        let decode =
            |it: ReplyWithBodies| if it.0 == NO_MESSAGES { Ok(Vec::new()) } else { decode(it) };
        let fits = |asked: &InFlightRequest<ReplyWithBodies>| {
            let has_room = |(its_mode, its_max)| its_mode == mode && its_max <= max;
            asked.queue == self.name && asked.what.is_some_and(has_room)
        };
        if let Some(asked) = abandoned.take_oldest_matching(now, fits) {
            let has_ended = asked.deadline <= now;
            match abandoned.await_answer(asked).await.map_err(QueueError::from).and_then(decode) {
                Ok(messages) if !messages.is_empty() => return Ok(messages),
                Err(error) if !has_ended => return Err(error),
                // That request found nothing, or its error is outdated.
                Ok(_) | Err(_) => {}
            }
        }
        let answer = submit.await?;
        let until = match mode {
            // The leader rejects any lease above the maximum.
            ReceiveMode::Lease { millis } => {
                Some(now + Duration::from_millis(millis.min(limits::LEASE_MILLIS_MAX) / 2))
            }
            ReceiveMode::Take => None,
        };
        let deadline = wait.as_ref().map_or(now, |it| it.until) + self.client.timeout();
        let (queue, what) = (self.name.clone(), Some((mode, max)));
        let asked = InFlightRequest { queue, what, until, wait, deadline, answer };
        decode(abandoned.await_answer(asked).await?)
    }
}
