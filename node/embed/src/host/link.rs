//! What the node's loop and the worker share: batches of jobs one way, and their results the other.
//!
//! The worker advances in [steps](Link::step), on a thread of a real node or when the simulator says so.

use super::worker::{Job, Worker};
use crate::disk::StoreError;
use engine::hlc::Hlc;
use std::any::Any;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Condvar, Mutex, MutexGuard};

/// How many pieces of a snapshot the worker writes ahead of the loop.
const PIECES_AHEAD_MAX: usize = 8;
const NO_POISON: &str = "the machine's panics are caught";

/// The jobs of one turn of the loop.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) jobs: Vec<Job>,
    /// The memory of those jobs that change the state, roughly.
    pub(crate) bytes: usize,
}

/// The snapshot that the loop is reading.
#[derive(Default)]
pub(crate) struct SnapshotPipe {
    pub(crate) number: u64,
    pub(crate) pieces: VecDeque<Vec<u8>>,
    /// Whether the worker has begun it, and has more to write.
    is_flowing: bool,
    pub(crate) is_complete: bool,
}

impl SnapshotPipe {
    /// Drops what is left of a snapshot, and returns the number of the next.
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
    pub(crate) snapshot: SnapshotPipe,
    /// The keys of the watches that have ended.
    pub(crate) woken: Vec<u64>,
    /// The machine's next deadline, as of the last batch.
    pub(crate) deadline: Option<Hlc>,
    pub(crate) failure: Option<String>,
    is_closed: bool,
}

impl Exchange {
    pub(crate) fn has_work(&self) -> bool {
        self.is_open() && (!self.batches.is_empty() || self.snapshot.has_room())
    }

    fn is_open(&self) -> bool {
        !self.is_closed && self.failure.is_none()
    }
}

pub(crate) struct Link {
    exchange: Mutex<Exchange>,
    has_work: Condvar,
    worker: Mutex<Option<Worker>>,
}

impl Link {
    pub(crate) fn new(worker: Worker) -> Self {
        Self {
            exchange: Mutex::default(),
            has_work: Condvar::new(),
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

    /// Lets the worker end after its current step.
    pub(crate) fn close(&self) {
        let mut exchange = self.exchange();
        (exchange.is_closed, exchange.batches) = (true, VecDeque::new());
        self.notify_worker();
    }

    /// Closes the machine's store.
    pub(crate) fn drop_worker(&self) {
        drop(self.worker.lock().expect(NO_POISON).take());
    }

    /// Works until the link is closed, and calls `wake` after each step.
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

    /// Runs one batch, and writes one piece of a snapshot.
    pub(crate) fn step(&self) {
        let mut worker = self.worker.lock().expect(NO_POISON);
        let Some(worker) = worker.as_mut().filter(|_| self.exchange().has_work()) else { return };
        let result = catch_unwind(AssertUnwindSafe(|| self.work(worker)));
        let mut exchange = self.exchange();
        exchange.steps += 1;
        if let Err(error) = result.unwrap_or_else(|panic| Err(panic_text(&*panic).into())) {
            exchange.failure =
                Some(format!("the state machine has failed {}: {error}", worker.position()));
            exchange.batches.clear();
        }
    }

    fn work(&self, worker: &mut Worker) -> Result<(), StoreError> {
        let (batch, is_last) = {
            let mut exchange = self.exchange();
            (exchange.batches.pop_front(), exchange.batches.is_empty())
        };
        if let Some(Batch { jobs, bytes }) = batch {
            jobs.into_iter().try_for_each(|job| worker.run(job))?;
            let (woken, deadline) = (worker.take_ended_watches(is_last)?, worker.next_deadline()?);
            let exchange = &mut *self.exchange();
            exchange.woken.extend(woken);
            (exchange.deadline, exchange.backlog_bytes) =
                (deadline, exchange.backlog_bytes - bytes);
            exchange.snapshot.is_flowing =
                worker.snapshot_number() == Some(exchange.snapshot.number);
        }
        if self.exchange().snapshot.has_room() {
            let number = worker.snapshot_number();
            let piece = worker.snapshot_piece()?;
            let pipe = &mut self.exchange().snapshot;
            if number == Some(pipe.number) {
                pipe.pieces.push_back(piece);
                pipe.is_complete = worker.snapshot_number().is_none();
                pipe.is_flowing = !pipe.is_complete;
            }
        }
        Ok(())
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref().copied());
    format!("it panicked: {}", text.unwrap_or("without a message"))
}
