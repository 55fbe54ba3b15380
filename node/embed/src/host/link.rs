//! What the node's loop and the worker share: batches of jobs one way, and their results the other.
//!
//! The worker advances in [steps](Link::step), on a thread of a real node or when the simulator says so.

use super::capture::Captured;
use super::panic::catch;
use super::reply::Slot;
use super::worker::{Job, Worker};
use crate::codec;
use crate::disk::StoreError;
use crate::error::Refusal;
use engine::hlc::Hlc;
use server::published::Published;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// How many pieces of a snapshot the worker writes ahead of the loop.
const PIECES_AHEAD_MAX: usize = 8;
const NO_POISON: &str = "the machine's panics are caught";

/// The jobs of one turn of the loop.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) jobs: VecDeque<Job>,
    pub(crate) commands: Vec<u8>,
    /// The memory of those jobs that change the state, roughly.
    pub(crate) bytes: usize,
}

/// The snapshot or digest that the loop is reading.
#[derive(Default)]
pub(crate) struct CapturePipe {
    pub(crate) number: u64,
    pub(crate) pieces: VecDeque<Vec<u8>>,
    /// Whether the worker has begun it, and has more to write.
    is_flowing: bool,
    pub(super) end: Option<Captured>,
}

impl CapturePipe {
    /// Drops what is left of a capture, and returns the number of the next.
    pub(crate) fn reset(&mut self) -> u64 {
        *self = Self { number: self.number + 1, ..Self::default() };
        self.number
    }

    fn has_room(&self) -> bool {
        self.is_flowing && self.pieces.len() < PIECES_AHEAD_MAX
    }
}

#[derive(Default)]
pub(crate) struct Exchange {
    batches: VecDeque<Batch>,
    /// The `bytes` of all batches that are not done.
    pub(crate) backlog_bytes: usize,
    /// How many steps the worker has made.
    pub(crate) steps: u64,
    pub(crate) capture: CapturePipe,
    /// The keys of the watches that have ended.
    pub(crate) woken: Vec<u64>,
    /// The machine's next deadline, as of the last batch.
    pub(crate) deadline: Option<Hlc>,
    pub(crate) failure: Option<String>,
    pub(crate) has_newer_snapshot: bool,
    pub(super) state_bytes: Option<u64>,
    pub(super) enforces_quota: bool,
    /// The size of the replies to queries since the loop's last turn, and whether the worker waits for the next.
    unsent_bytes: usize,
    is_throttled: bool,
    is_working: bool,
    running_query: Option<Arc<Slot>>,
    is_closed: bool,
}

impl Exchange {
    pub(crate) fn has_work(&self) -> bool {
        self.is_open()
            && !self.is_throttled
            && (!self.batches.is_empty() || self.capture.has_room())
    }

    /// Also returns whether it is the last.
    fn next_batch(&mut self) -> Option<(Batch, bool)> {
        let batch = if self.is_throttled { None } else { self.batches.pop_front() };
        Some((batch?, self.batches.is_empty()))
    }

    fn is_open(&self) -> bool {
        !self.is_closed && self.failure.is_none()
    }
}

pub(crate) struct Link {
    pub(crate) agreed_version: Published<u8>,
    exchange: Mutex<Exchange>,
    #[cfg(not(feature = "sim"))]
    has_work: std::sync::Condvar,
    #[cfg(feature = "sim")]
    has_work: tokio::sync::Notify,
    unsent_bytes_max: usize,
    jobs_done: AtomicU64,
    worker: Mutex<Option<Worker>>,
}

impl Link {
    pub(crate) fn new(worker: Worker, unsent_bytes_max: usize) -> Self {
        Self {
            agreed_version: Published::default(),
            exchange: Mutex::default(),
            has_work: Default::default(),
            unsent_bytes_max,
            jobs_done: AtomicU64::new(0),
            worker: Mutex::new(Some(worker)),
        }
    }

    pub(crate) fn exchange(&self) -> MutexGuard<'_, Exchange> {
        self.exchange.lock().expect(NO_POISON)
    }

    /// Queues a batch, or drops it if the worker has ended.
    pub(crate) fn submit(&self, batch: Batch) {
        let mut exchange = self.exchange();
        exchange.backlog_bytes += batch.bytes;
        if exchange.is_open() {
            exchange.batches.push_back(batch);
        }
        drop(exchange);
        self.notify_worker();
    }

    pub(crate) fn notify_worker(&self) {
        self.has_work.notify_one();
    }

    /// Notes that the loop has sent the replies so far.
    pub(super) fn end_turn(&self) {
        let mut exchange = self.exchange();
        exchange.unsent_bytes = 0;
        if std::mem::take(&mut exchange.is_throttled) {
            self.notify_worker();
        }
    }

    pub(super) fn progress(&self) -> Option<u64> {
        let exchange = self.exchange();
        (exchange.is_working || exchange.has_work())
            .then(|| exchange.steps + self.jobs_done.load(Ordering::Relaxed))
    }

    pub(super) fn abort_query(&self) {
        if let Some(slot) = self.exchange().running_query.take() {
            slot.fill(codec::encode_refusal(Refusal::QueryTimedOut));
        }
    }

    /// Waits for work; false once the link is closed.
    #[cfg(feature = "sim")]
    pub(crate) async fn next_work(&self) -> bool {
        while !self.exchange().is_closed {
            if self.exchange().has_work() {
                return true;
            }
            self.has_work.notified().await;
        }
        false
    }

    /// Lets the worker end after its current step.
    pub(crate) fn close(&self) {
        let mut exchange = self.exchange();
        (exchange.is_closed, exchange.batches) = (true, VecDeque::new());
        self.notify_worker();
    }

    /// Adds a follower before the worker's first step.
    #[cfg(feature = "sim")]
    pub(crate) fn add_follower(&self, follower: Box<dyn super::worker::Follower>) {
        self.worker.lock().expect(NO_POISON).as_mut().expect("it is new").followers.push(follower);
    }

    /// Closes the machine's store.
    pub(crate) fn drop_worker(&self) {
        drop(self.worker.lock().expect(NO_POISON).take());
    }

    /// Works until the link is closed, and calls `wake` after each step.
    #[cfg(not(feature = "sim"))]
    pub(crate) fn serve(&self, wake: impl Fn()) {
        while !self
            .has_work
            .wait_while(self.exchange(), |it| !it.is_closed && !it.has_work())
            .expect(NO_POISON)
            .is_closed
        {
            self.step();
            wake();
        }
        self.drop_worker();
    }

    /// Runs one batch; during a snapshot, all that wait and then one piece.
    pub(crate) fn step(&self) {
        let mut worker = self.worker.lock().expect(NO_POISON);
        let Some(worker) = worker.as_mut().filter(|_| self.exchange().has_work()) else { return };
        let result = catch(|| self.work(worker));
        let mut exchange = self.exchange();
        exchange.steps += 1;
        exchange.is_working = false;
        if let Err(error) =
            result.unwrap_or_else(|panic| Err(format!("it panicked: {panic}").into()))
        {
            exchange.failure =
                Some(format!("the state machine has failed {}: {error}", worker.position()));
            exchange.batches.clear();
        }
    }

    fn work(&self, worker: &mut Worker) -> Result<(), StoreError> {
        let count = {
            let mut exchange = self.exchange();
            exchange.is_working = true;
            // No batch waits for more than one piece.
            if exchange.capture.has_room() { exchange.batches.len() } else { 1 }
        };
        for _ in 0..count {
            let Some((batch, is_last)) = self.exchange().next_batch() else { break };
            self.run_batch(worker, batch, is_last)?;
        }
        if self.exchange().capture.has_room() {
            let (number, mut piece) = (worker.capture_number(), Vec::new());
            let end = worker.continue_capture(&mut piece)?;
            let pipe = &mut self.exchange().capture;
            if number == Some(pipe.number) {
                pipe.pieces.push_back(piece);
                (pipe.is_flowing, pipe.end) = (end.is_none(), end);
            }
        }
        Ok(())
    }

    fn run_batch(
        &self,
        worker: &mut Worker,
        mut batch: Batch,
        is_last: bool,
    ) -> Result<(), StoreError> {
        while worker.answered_bytes < self.unsent_bytes_max
            && let Some(job) = batch.jobs.pop_front()
        {
            if let Job::Query(_, slot) = &job {
                self.exchange().running_query = Some(slot.clone());
            }
            worker.run(job, &batch.commands)?;
            self.jobs_done.fetch_add(1, Ordering::Relaxed);
        }
        let (woken, state_bytes, deadline) =
            (worker.take_ended_watches(is_last)?, worker.state_bytes(), worker.next_deadline()?);
        let exchange = &mut *self.exchange();
        exchange.woken.extend(woken);
        exchange.enforces_quota = worker.enforces_quota();
        (exchange.deadline, exchange.state_bytes, exchange.running_query) =
            (deadline, state_bytes, None);
        exchange.unsent_bytes += std::mem::take(&mut worker.answered_bytes);
        exchange.is_throttled = exchange.unsent_bytes >= self.unsent_bytes_max;
        exchange.capture.is_flowing = worker.capture_number() == Some(exchange.capture.number);
        if batch.jobs.is_empty() {
            exchange.backlog_bytes -= batch.bytes;
        } else if exchange.is_open() {
            exchange.batches.push_front(batch);
        }
        Ok(())
    }
}
