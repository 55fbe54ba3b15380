//! Seals the log at a graceful shutdown, so that later corruption of its end cannot pass for a torn write.

use super::Replica;
use crate::state_machine::StateMachine;
use crate::storage::Store;
use crate::storage::disk::{Job, JobDone, JobId};

/// The last writes of a replica. Perform each [`next_job`](Self::next_job), and report all completed jobs, also earlier
/// ones, until there is an [`outcome`](Self::outcome).
#[derive(Debug)]
pub struct Shutdown {
    store: Store,
    seal: JobId,
    in_flight: Option<JobId>,
    is_sealed: Option<bool>,
}

impl<S: StateMachine> Replica<S> {
    /// Begins a graceful shutdown. Dropping a replica is safe too, and equals a crash.
    #[must_use]
    pub fn shut_down(mut self) -> Shutdown {
        let cannot_write = self.failure().is_some() || self.room.is_blocked_by_full_disk();
        Shutdown {
            seal: self.next_job(),
            store: self.store,
            in_flight: self.write,
            is_sealed: cannot_write.then_some(false),
        }
    }
}

impl Shutdown {
    /// A job to perform, if one is due.
    pub fn next_job(&mut self) -> Option<Job> {
        let is_due = self.in_flight.is_none() && self.is_sealed.is_none();
        is_due.then(|| self.store.close(*self.in_flight.insert(self.seal)))
    }

    /// Takes the result of a job.
    pub fn on_disk(&mut self, done: &JobDone) {
        if self.in_flight.take_if(|id| *id == done.id).is_none() {
            return;
        }
        if done.id == self.seal || done.result.is_err() {
            self.is_sealed = Some(done.result.is_ok());
        } else {
            self.store.write_done();
        }
    }

    /// Whether the log was sealed, once that is decided. A full or failed disk prevents it.
    #[must_use]
    pub fn outcome(&self) -> Option<bool> {
        self.is_sealed
    }
}
