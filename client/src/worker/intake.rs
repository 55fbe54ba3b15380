//! Receives a message for each free slot of a worker, and waits while the queue is empty.
//!
//! Every receive asks for one message, and the receives of a round travel together. One receive of many messages would
//! get several of the same group, which could only wait for each other. This way the cluster keeps the order of groups,
//! and the worker need not know whether the queue has any.

use super::admission::Decision;
use super::calls::{RETRY_PAUSE, is_transient, start};
use super::event::WorkEvent;
use super::isolation::Isolation;
use super::job::{Job, SettleGuard};
use super::options::WorkOptions;
use super::settler::{Held, Request, Unsettled, Verdict};
use super::throttle::Throttle;
use crate::api::millis;
use crate::compact::{CompactCalls, ReceiveOptions};
use crate::error::{CallError, Rejected};
use crate::leases::Leases;
use crate::message::Delivery;
use crate::queue::{Queue, QueueError};
use crate::withdrawal::Withdrawal;
use queues::ReceiveMode;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep};

/// The most receives in a round: a quarter of the client's default window, which extensions need too.
const ROUND_RECEIVES_MAX: usize = 256;
const LONG_POLL: Duration = Duration::from_secs(30);
/// The long poll of a worker that ends when its queue is empty.
const SHORT_POLL: Duration = Duration::from_secs(1);
/// A lease is counted from the start of the wait that brings it, so each wait lasts only this fraction of a lease.
const WAITS_PER_LEASE: u32 = 8;

/// Receives whose outcome is unknown. Each may have leased a message that the worker cannot give back.
#[derive(Default, Debug)]
pub(super) struct UnansweredReceives {
    unsettled: Unsettled,
    /// When those leases have ended. Unknown until a later receive is answered, as an earlier one cannot overtake it.
    expired_at: Option<Instant>,
}

impl UnansweredReceives {
    pub(super) fn into_unsettled(self) -> Unsettled {
        if self.may_hold_leases() { self.unsettled } else { Unsettled::default() }
    }

    fn may_hold_leases(&self) -> bool {
        self.unsettled.count > 0 && self.expired_at.is_none_or(|at| Instant::now() < at)
    }

    fn on_error(&mut self, error: &QueueError) {
        if let QueueError::Call(
            CallError::Unknown(_) | CallError::Rejected(Rejected::BodyLost { .. }),
        ) = error
        {
            let count = std::mem::take(self).into_unsettled().count + 1;
            self.unsettled = Unsettled { count, cause: Some(error.clone()) };
        }
    }

    fn on_answer(&mut self, lease: Duration) {
        // Log time runs slow by up to an eighth while it is corrected.
        self.expired_at.get_or_insert_with(|| Instant::now() + lease * 5 / 4);
    }
}

pub(super) struct Intake<'a> {
    queue: &'a Queue,
    options: &'a Arc<WorkOptions>,
    leases: &'a Leases,
    throttle: &'a Throttle<'a>,
    slots: Arc<Semaphore>,
    /// Bounded by the slots, like `settler`. Closed when the worker stops.
    jobs: mpsc::UnboundedSender<Result<Job, QueueError>>,
    settler: mpsc::UnboundedSender<Request>,
    unanswered: UnansweredReceives,
    isolation: Isolation,
    /// The jobs of this round that the throttle has not admitted yet.
    doubtful: Vec<Job>,
    /// The jobs of this round that may be last deliveries.
    redelivered: Vec<Job>,
}

impl<'a> Intake<'a> {
    pub(super) fn new(
        queue: &'a Queue,
        options: &'a Arc<WorkOptions>,
        leases: &'a Leases,
        throttle: &'a Throttle<'a>,
        jobs: mpsc::UnboundedSender<Result<Job, QueueError>>,
        settler: mpsc::UnboundedSender<Request>,
    ) -> Self {
        let slots = Arc::new(Semaphore::new(options.concurrency));
        let unanswered = UnansweredReceives::default();
        let (isolation, redelivered) = (Isolation::new(), Vec::new());
        Self {
            queue,
            options,
            leases,
            throttle,
            slots,
            jobs,
            settler,
            unanswered,
            isolation,
            doubtful: Vec::new(),
            redelivered,
        }
    }

    /// Runs until the worker stops. A round is never cut short, so that its messages can be given back.
    pub(super) async fn run(mut self) -> UnansweredReceives {
        // A receive that finds nothing is written to the log too, so rounds grow only while they are filled.
        let mut round_max = 1;
        while let Some(slots) = self.unless_stopped(self.free_slots(round_max)).await {
            let asked = slots.len();
            let held_nothing = asked + self.slots.available_permits() == self.options.concurrency;
            let received = self.receive(slots).await;
            self.admit_or_defer_doubtful().await;
            let has_paused = self.hand_over_redelivered().await;
            match received {
                Ok(_) if has_paused => round_max = 1,
                Ok(count) if count == asked => {
                    round_max = round_max.max(2 * count).min(ROUND_RECEIVES_MAX);
                }
                Ok(count) => {
                    let is_idle = held_nothing && count == 0;
                    if is_idle
                        && self.options.ends_when_empty
                        && !self.unanswered.may_hold_leases()
                        && !self.throttle.has_deferred_messages()
                        && !self.queue.will_deliver().await.unwrap_or_else(|it| is_transient(&it))
                    {
                        break;
                    }
                    round_max = count.max(1);
                    self.set_drained(true);
                    if self.receive_on_arrival().await.is_none() {
                        self.unless_stopped(self.wait_for_messages(is_idle)).await;
                    }
                    self.set_drained(false);
                    self.admit_or_defer_doubtful().await;
                    self.hand_over_redelivered().await;
                }
                Err(error) if is_transient(&error) => {
                    self.options.report(&WorkEvent::CallFailed(error));
                    round_max = 1;
                    self.unless_stopped(sleep(RETRY_PAUSE)).await;
                }
                Err(error) => {
                    let _awaited = self.jobs.send(Err(error));
                    break;
                }
            }
        }
        self.unanswered
    }

    async fn unless_stopped<T>(&self, wait: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.jobs.closed() => None,
            result = wait => Some(result),
        }
    }

    fn set_drained(&self, is_drained: bool) {
        self.options.is_drained.iter().for_each(|it| it.store(is_drained, Ordering::Relaxed));
    }

    /// Waits for a free slot, and takes up to `max`.
    async fn free_slots(&self, max: usize) -> Vec<OwnedSemaphorePermit> {
        let mut reserved = self.free_slot_within_capacity().await;
        let first = reserved.split(1).expect("at least one");
        let more = std::iter::from_fn(|| Arc::clone(&self.slots).try_acquire_owned().ok());
        std::iter::once(first).chain(more).take(max).collect()
    }

    /// Takes one slot, together with those that exceed the current capacity.
    async fn free_slot_within_capacity(&self) -> OwnedSemaphorePermit {
        let (concurrency, mut capacity) = (self.options.concurrency, self.options.capacity.clone());
        loop {
            let usable = capacity.as_mut().map_or(concurrency, |it| *it.borrow_and_update());
            let count = u32::try_from(concurrency.saturating_sub(usable) + 1).expect("validated");
            tokio::select! {
                       biased;
                       Some(()) = async { capacity.as_mut()?.changed().await.ok() } => {}
                       slots = Arc::clone(&self.slots).acquire_many_owned(count) => return slots.expect("never closed"),
            }
        }
    }

    /// Makes one receive for each slot, and returns how many messages came.
    async fn receive(&mut self, slots: Vec<OwnedSemaphorePermit>) -> Result<usize, QueueError> {
        let (queue, options) = (self.queue, self.options);
        let is_named = !options.name.is_empty() && queue.supports_jobs().await?;
        let (name, lease, asked_at) =
            (is_named.then_some(&*options.name), options.lease, Instant::now());
        let mode = ReceiveMode::Lease { millis: millis(lease) };
        let mut calls = Vec::with_capacity(slots.len());
        for slot in slots {
            calls.push((slot, start(receive_one(queue, mode, name)).await));
        }
        let (mut count, mut failure) = (0, None);
        for (slot, call) in calls {
            match call.await {
                Ok(mut deliveries) => {
                    self.unanswered.on_answer(lease);
                    if let Some(delivery) = deliveries.pop() {
                        self.hand_over(delivery, slot, asked_at);
                        count += 1;
                    }
                }
                Err(error) => {
                    self.unanswered.on_error(&error);
                    failure = Some(error);
                }
            }
        }
        failure.map_or(Ok(count), Err)
    }

    fn hand_over(&mut self, delivery: Delivery, slot: OwnedSemaphorePermit, asked_at: Instant) {
        let lease =
            self.leases.insert(delivery.message.id, delivery.handle, self.options.lease, asked_at);
        #[cfg(feature = "sim")]
        lease.report_belief(Some(delivery.leased_until));
        let held = Held {
            id: delivery.message.id,
            attempt: delivery.attempt,
            lease,
            _slot: slot,
            ticket: None,
            on_settled: None,
        };
        let guard = SettleGuard::new(held, self.settler.clone(), Arc::clone(self.options));
        // After so slow an answer the job might be cancelled before its first extension.
        if asked_at.elapsed() > self.options.lease / 2 {
            return guard.abandon();
        }
        let mut job = Job { delivery, guard };
        if self.options.is_throttled {
            match self.doubtful.is_empty().then(|| self.throttle.decide(&job.delivery, false)) {
                Some(Decision::Start(ticket)) => job.guard.admit(ticket),
                _ => return self.doubtful.push(job),
            }
        }
        self.on_admitted(job);
    }

    async fn admit_or_defer_doubtful(&mut self) {
        for mut job in std::mem::take(&mut self.doubtful) {
            let is_first_of_several = job.delivery.attempt == 1
                && self.isolation.delivery_limit(self.queue).await.is_none_or(|it| it > 1);
            loop {
                match self.throttle.decide(&job.delivery, is_first_of_several) {
                    Decision::Start(ticket) => {
                        job.guard.admit(ticket);
                        break self.on_admitted(job);
                    }
                    Decision::Wait(time) => self.throttle.wait(time).await,
                    Decision::Refuse => {
                        let delay = self.throttle.deferral(&job.delivery);
                        break job.guard.settle(Verdict::Defer(delay));
                    }
                }
            }
        }
    }

    fn on_admitted(&mut self, job: Job) {
        match self.options.runs_jobs_apart && job.delivery.attempt > 1 {
            true => self.redelivered.push(job),
            false => self.start_job(job),
        }
    }

    /// Of several last deliveries it starts one, and gives the others back. Returns whether it has paused for that one.
    async fn hand_over_redelivered(&mut self) -> bool {
        if self.redelivered.is_empty() {
            return false;
        }
        let last_attempt = self.isolation.last_attempt(self.queue).await.unwrap_or(u32::MAX);
        let last_attempt = last_attempt.max(self.options.isolated_attempt_min);
        let (last, earlier): (Vec<_>, Vec<_>) =
            self.redelivered.drain(..).partition(|it| it.delivery.attempt >= last_attempt);
        let mut last = last.into_iter();
        let isolated = last.next();
        // Dropping them gives them back. No job starts before the cluster has confirmed that.
        for given_back in Vec::from_iter(last.map(|mut job| job.guard.settled())) {
            self.unless_stopped(given_back).await;
        }
        earlier.into_iter().for_each(|job| self.start_job(job));
        let Some(mut job) = isolated else { return false };
        let settled = job.guard.settled();
        self.start_job(job);
        tokio::select! {
                  biased;
                  () = self.jobs.closed() => {}
                  () = self.isolation.pause(settled) => {}
        }
        true
    }

    fn start_job(&self, job: Job) {
        // If the worker has stopped, the job is dropped, which returns its message.
        let _awaited = self.jobs.send(Ok(job));
    }

    /// Waits at the leader for one message, or an error. `None` if that is not possible, or no longer.
    async fn receive_on_arrival(&mut self) -> Option<()> {
        let (lease, token) = (self.options.lease, Withdrawal::default());
        let (queue, wait) = (self.queue.with_cancellation(&token), lease / WAITS_PER_LEASE);
        if self.options.ends_when_empty || wait < SHORT_POLL {
            return None;
        }
        let slot = tokio::select! {
            biased;
            mut slots = self.free_slots(1) => slots.pop()?,
            () = std::future::ready(()) => return None,
        };
        let options =
            ReceiveOptions { max: 1, mode: ReceiveMode::Lease { millis: millis(lease) }, wait };
        let (received, asked_at) = loop {
            let asked_at = Instant::now();
            let mut call = pin!(queue.receive_on_arrival(options.clone(), &self.options.name));
            let arrival = tokio::select! {
                biased;
                arrival = &mut call => arrival,
                () = self.wait_until_unable_to_start() => {
                    token.withdraw();
                    call.await
                }
            };
            if let Some(received) = arrival.transpose()?.map(|mut it| it.messages.pop()).transpose()
            {
                break (received, asked_at);
            }
        };
        self.set_drained(false);
        match received {
            Ok(received) => self.hand_over(received.delivery, slot, asked_at),
            Err(error) => {
                self.unanswered.on_error(&error);
                if !token.is_withdrawn() {
                    self.options.report(&WorkEvent::CallFailed(error));
                    self.unless_stopped(sleep(RETRY_PAUSE)).await;
                }
            }
        }
        Some(())
    }

    /// Completes when the worker stops, or its capacity falls below the slots that are taken.
    async fn wait_until_unable_to_start(&self) {
        let is_exceeded =
            |capacity: &usize| capacity + self.slots.available_permits() < self.options.concurrency;
        let exceeded = async {
            let mut capacity = self.options.capacity.clone()?;
            capacity.wait_for(is_exceeded).await.ok().map(drop)
        };
        tokio::select! {
            biased;
            () = self.jobs.closed() => {}
            Some(()) = exceeded => {}
        }
    }

    async fn wait_for_messages(&self, is_idle: bool) {
        let ends_when_empty = self.options.ends_when_empty;
        let slot_count = u32::try_from(self.options.concurrency).expect("validated");
        let woken = tokio::select! {
            biased;
            _all = self.slots.acquire_many(slot_count), if ends_when_empty && !is_idle => return,
            woken = self.queue.wait(if ends_when_empty { SHORT_POLL } else { LONG_POLL }) => woken,
        };
        if let Err(error) = woken {
            self.options.report(&WorkEvent::CallFailed(error));
            sleep(RETRY_PAUSE).await;
        }
    }
}

async fn receive_one(
    queue: &Queue,
    mode: ReceiveMode,
    worker: Option<&str>,
) -> Result<Vec<Delivery>, QueueError> {
    let Some(name) = worker else {
        return queue.receive_compact(ReceiveOptions { max: 1, mode, wait: Duration::ZERO }).await;
    };
    Ok(queue.receive(1, mode).worker(name).await?.into_iter().map(|it| it.delivery).collect())
}
