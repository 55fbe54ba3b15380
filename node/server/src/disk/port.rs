//! The interface to a data directory, which the simulator replaces.

use engine::storage::disk::{Disk, Job, JobDone};
use tokio::sync::mpsc::UnboundedSender;

/// Access to a data directory: blocking calls during recovery, then a queue of asynchronous jobs.
pub trait DiskPort: Send + 'static {
    /// The blocking interface, which recovery uses.
    type Recovery: Disk;

    /// Returns the blocking disk interface. Used only before [`start`](Self::start).
    fn recovery(&mut self) -> &mut Self::Recovery;

    /// Ends recovery and starts accepting jobs. The result of each job is sent on `done` exactly once.
    fn start(&mut self, done: UnboundedSender<JobDone>);

    /// Queues a job and returns at once. Jobs of [`Lane::Write`](engine::storage::disk::Lane::Write)
    /// are performed in the order in which they are submitted. Called only after
    /// [`start`](Self::start).
    fn submit(&mut self, job: Job);
}
