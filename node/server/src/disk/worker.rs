//! The threads that perform a node's jobs on its directory.
//!
//! Owns the handling of temporary shortages. On a full disk the job fails and the engine retries. Without a free file
//! descriptor the thread waits for one. Each shortage is logged once, when it begins. Next: `Directory::try_perform`
//! for the system calls, and `driver`, which submits the jobs.

use super::Directory;
use super::reaper::Reaper;
use crate::log;
use bytes::Bytes;
use engine::storage::disk::{Disk, DiskError, DiskOp, FileName, Job, JobDone, Lane};
use rustix::io::Errno;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;

/// The maximum number of files that the writer thread keeps open. It appends to one segment and seldom touches another.
pub(super) const OPEN_FILES_MAX: usize = 32;
/// The retry interval while no file descriptor is free.
const DESCRIPTOR_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// One writer thread and one reader thread.
#[derive(Debug)]
pub(super) struct DiskThreads {
    writer: Worker,
    reader: Worker,
}

impl DiskThreads {
    pub(super) fn start(directory: &Directory, done: UnboundedSender<JobDone>) -> Self {
        let writer = Worker::start(
            "disk-writer",
            directory.clone_without_open_files(OPEN_FILES_MAX),
            done.clone(),
        );
        // The reader keeps no file open between jobs, or a deleted segment would hold its space.
        let reader = Worker::start("disk-reader", directory.clone_without_open_files(0), done);
        Self { writer, reader }
    }

    pub(super) fn submit(&self, job: Job) {
        match job.lane {
            Lane::Write => self.writer.submit(job),
            Lane::Read => self.reader.submit(job),
        }
    }
}

/// A thread that performs jobs in order. Dropping it waits until it has performed what is queued, so
/// that the directory's lock outlives every write.
#[derive(Debug)]
struct Worker {
    jobs: Option<mpsc::Sender<Job>>,
    thread: Option<JoinHandle<()>>,
    is_ending: Arc<AtomicBool>,
}

impl Worker {
    fn start(name: &str, directory: Directory, done: UnboundedSender<JobDone>) -> Self {
        let (jobs, queue) = mpsc::channel::<Job>();
        let is_ending = Arc::new(AtomicBool::new(false));
        let mut disk =
            RetryingDisk { directory, is_ending: is_ending.clone(), reaper: Reaper::default() };
        let perform_all = move || {
            let mut full_disk_log = FullDiskLog::default();
            for job in queue {
                let report = job.perform(&mut disk);
                disk.directory.close_excess_files();
                if job.lane == Lane::Write {
                    full_disk_log.on_write_result(report.result.as_ref().err());
                }
                // Sending fails once the driver has stopped. The remaining jobs are still performed.
                let _ = done.send(report);
            }
        };
        let thread = thread::Builder::new()
            .name(name.to_owned())
            .spawn(perform_all)
            .expect("the system has a thread left for the disk");
        Self { jobs: Some(jobs), thread: Some(thread), is_ending }
    }

    fn submit(&self, job: Job) {
        let jobs = self.jobs.as_ref().expect("the queue closes only on drop");
        jobs.send(job).expect("the disk thread runs until its queue closes");
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        drop(self.jobs.take());
        self.is_ending.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // If the worker panicked, its own thread has printed the panic already.
            let _ = thread.join();
        }
    }
}

/// A directory that waits for a free file descriptor instead of failing, until the node stops.
#[derive(Debug)]
struct RetryingDisk {
    directory: Directory,
    is_ending: Arc<AtomicBool>,
    reaper: Reaper,
}

impl Disk for RetryingDisk {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError> {
        self.directory.list()
    }

    fn perform(&mut self, op: &DiskOp) -> Result<Bytes, DiskError> {
        let held = if let DiskOp::Delete { file } = op {
            Reaper::hold(&self.directory, *file)
        } else {
            None
        };
        let bytes = self.perform_with_descriptor(op)?;
        held.into_iter().for_each(|file| self.reaper.free(&self.directory, file));
        Ok(bytes)
    }
}

impl RetryingDisk {
    fn perform_with_descriptor(&mut self, op: &DiskOp) -> Result<Bytes, DiskError> {
        let mut is_logged = false;
        loop {
            // An operation opens its file first, so one that lacks a descriptor has done nothing yet.
            let errno = match self.directory.try_perform(op) {
                Err(errno @ (Errno::MFILE | Errno::NFILE)) => errno,
                done => return done.map_err(|errno| self.directory.disk_op_error(op, errno)),
            };
            if self.is_ending.load(Ordering::Relaxed) {
                return Err(self.directory.disk_op_error(op, errno));
            }
            if !is_logged {
                let error = self.directory.disk_op_error(op, errno);
                log::warn!(
                    "{error}; disk I/O is paused until a file descriptor is free. Raise the limit (`ulimit -n`, \
                     LimitNOFILE), or find the process that uses them up"
                );
                is_logged = true;
            }
            thread::park_timeout(DESCRIPTOR_RETRY_INTERVAL);
        }
    }
}

/// Logs when the disk becomes full, and when it accepts writes again.
#[derive(Debug, Default)]
struct FullDiskLog {
    is_logged: bool,
}

impl FullDiskLog {
    /// Logs if a write job's result shows that the disk has filled up or recovered. The cluster also reports a lack of
    /// space, but only while a majority can still write.
    fn on_write_result(&mut self, error: Option<&DiskError>) {
        match error {
            Some(error) if error.may_be_repeated() && !self.is_logged => {
                log::warn!("{error}; writes are paused, and are retried until there is disk space");
                self.is_logged = true;
            }
            None if self.is_logged => {
                log::info!("disk writes have resumed");
                self.is_logged = false;
            }
            Some(_) | None => {}
        }
    }
}
