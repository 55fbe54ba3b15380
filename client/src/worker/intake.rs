//! Receives a message for each free slot of a worker, and waits while the queue is empty.
//!
//! Every receive asks for one message, and the receives of a round travel together. One receive of many messages would
//! get several of the same group, which could only wait for each other. This way the cluster keeps the order of groups,
//! and the worker need not know whether the queue has any.

use super::calls::{RETRY_PAUSE, is_transient, start};
use super::event::WorkEvent;
use super::job::{Job, SettleGuard};
use super::leases::Leases;
use super::options::WorkOptions;
use super::settler::{Held, Request, Unsettled};
use super::throttle::Throttle;
use crate::api::millis;
use crate::error::{CallError, Rejected};
use crate::message::{Delivery, ReceiveOptions};
use crate::queue::{Queue, QueueError};
use engine::queue::ReceiveMode;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep};

/// The most receives in a round: a quarter of the client's default window, which extensions need too.
const ROUND_RECEIVES_MAX: usize = 256;
const LONG_POLL: Duration = Duration::from_secs(30);
/// The long poll of a worker that ends when its queue is empty.
const SHORT_POLL: Duration = Duration::from_secs(1);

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
        Self { queue, options, leases, throttle, slots, jobs, settler, unanswered }
    }

    /// Runs until the worker stops. A round is never cut short, so that its messages can be given back.
    pub(super) async fn run(mut self) -> UnansweredReceives {
        // A receive that finds nothing is written to the log too, so rounds grow only while they are filled.
        let mut round_max = 1;
        while let Some(slots) = self.unless_stopped(self.free_slots(round_max)).await {
            let asked = slots.len();
            let held_nothing = asked + self.slots.available_permits() == self.options.concurrency;
            match self.receive(slots).await {
                Ok(count) if count == asked => {
                    round_max = round_max.max(2 * count).min(ROUND_RECEIVES_MAX);
                }
                Ok(count) => {
                    let is_idle = held_nothing && count == 0;
                    if is_idle && self.options.ends_when_empty && !self.unanswered.may_hold_leases()
                    {
                        break;
                    }
                    round_max = count.max(1);
                    self.unless_stopped(self.wait_for_messages(is_idle)).await;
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

    /// Waits for a free slot and for the throttle, and takes up to `max`.
    async fn free_slots(&self, max: usize) -> Vec<OwnedSemaphorePermit> {
        let first = Arc::clone(&self.slots).acquire_owned().await.expect("never closed");
        let max = max.min(self.throttle.admit().await);
        let more = std::iter::from_fn(|| Arc::clone(&self.slots).try_acquire_owned().ok());
        std::iter::once(first).chain(more).take(max).collect()
    }

    /// Makes one receive for each slot, and returns how many messages came.
    async fn receive(&mut self, slots: Vec<OwnedSemaphorePermit>) -> Result<usize, QueueError> {
        let (queue, lease, asked_at) = (self.queue, self.options.lease, Instant::now());
        let mode = ReceiveMode::Lease { millis: millis(lease) };
        let mut calls = Vec::with_capacity(slots.len());
        for slot in slots {
            let options = ReceiveOptions { max: 1, mode, wait: Duration::ZERO };
            calls.push((slot, start(queue.pull(options)).await));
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

    fn hand_over(&self, delivery: Delivery, slot: OwnedSemaphorePermit, asked_at: Instant) {
        self.throttle.on_delivery();
        let lease = self.leases.insert(delivery.handle, self.options.lease, asked_at);
        let held = Held { id: delivery.message.id, attempt: delivery.attempt, lease, _slot: slot };
        let guard = SettleGuard::new(held, self.settler.clone(), Arc::clone(self.options));
        // After so slow an answer the job might be cancelled before its first extension.
        if asked_at.elapsed() > self.options.lease / 2 {
            return guard.abandon();
        }
        // If the worker has stopped, the job is dropped, which returns its message.
        let _awaited = self.jobs.send(Ok(Job { delivery, guard }));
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
