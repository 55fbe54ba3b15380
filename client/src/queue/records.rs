//! The records of jobs: reading, waiting, cancelling, and what a consumer adds to them. Needs feature level 11.

use super::{Queue, QueueError, check_bounds};
use crate::admin::Admin;
use crate::api::millis;
use crate::attempts::Attempts;
use crate::error::{CallError, ErrorKind, Rejected, client_closed_error, invalid, unexpected};
use crate::message::{Handle, check_queue, decode};
use engine::ids::{MessageId, Position};
use engine::limits::{JOB_NOTE_BYTES_MAX, JOBS_PER_READ_MAX, KEY_BYTES_MAX, RETENTION_MILLIS_MAX};
use queues::{
    Action, CompletedJobs, Inquiry, JobInfo, JobNote, JobRef, JobState, Message, Outcome, Refusal,
    Settled, truncate_reason,
};
use std::time::Duration;
use tokio::time::Instant;

/// The leader keeps the watch of a dropped wait for at most this long.
const WATCH_DURATION_MAX: Duration = Duration::from_secs(30);

/// What has become of a job.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct JobRecord {
    /// Its state, times and attempts.
    pub info: JobInfo,
    /// The message as it was sent.
    pub message: Message,
    /// What the attempt that completed it has stored.
    pub result: Option<Vec<u8>>,
}

/// A page of [`Queue::records`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct JobList {
    /// The newest first. Only the last page can be empty.
    pub records: Vec<JobRecord>,
    /// The `before` of the next page; `None` after the last.
    pub rest: Option<Position>,
}

impl Admin<'_> {
    /// How many completed jobs were discarded early, and up to 16 of their queues. Needs the permission to observe.
    pub async fn evicted_jobs(self) -> Result<(u64, Vec<(String, CompletedJobs)>), QueueError> {
        match self.client.inquire(Inquiry::EvictedJobs, QueueError::Aborted).await? {
            Outcome::EvictedJobs(total, queues) => Ok((total, queues)),
            other => Err(unexpected(&other).into()),
        }
    }
}

impl Queue {
    /// The record of the newest job with this id or key. `None` if it was never sent or not tracked, or if its record has
    /// ended. Like all calls on jobs, it fails with [`QueueError::TooOld`] below feature level 11.
    ///
    /// ```no_run
    /// # async fn example(mail: client::Queue) -> Result<(), client::QueueError> {
    /// let sent = mail.send("invoice 17".into(), client::SendOptions::default().tracked()).await?;
    /// println!("{:?}", mail.record(sent.id).await?.map(|it| it.info.state));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn record(&self, job: impl Into<JobRef>) -> Result<Option<JobRecord>, QueueError> {
        let inquiry = Inquiry::Job { queue: self.name.clone(), job: self.checked(job.into())? };
        Ok(self.read_records(inquiry).await?.records.pop())
    }

    /// The newest jobs that were sent before a position, in this state or any: at most `max`, and at most 256.
    pub async fn records(
        &self,
        state: Option<JobState>,
        mut before: Option<Position>,
        max: usize,
    ) -> Result<JobList, QueueError> {
        let max = max.min(JOBS_PER_READ_MAX);
        check_bounds("jobs to list", max, JOBS_PER_READ_MAX)?;
        check_queue(&self.name).map_err(invalid)?;
        loop {
            let inquiry =
                Inquiry::Jobs { queue: self.name.clone(), state, before, max: max as u32 };
            match self.read_records(inquiry).await? {
                page if page.records.is_empty() && page.rest.is_some() => before = page.rest,
                page => return Ok(page),
            }
        }
    }

    /// Like [`record`](Self::record), once the job is finished or `wait` has passed. It also waits through outages.
    pub async fn wait_for(
        &self,
        job: impl Into<JobRef>,
        wait: Duration,
    ) -> Result<Option<JobRecord>, QueueError> {
        let until = Instant::now() + Duration::from_millis(millis(wait).min(RETENTION_MILLIS_MAX));
        let mut job = job.into();
        loop {
            let read = async {
                if matches!(job, JobRef::Id(_)) && Instant::now() < until {
                    self.watch_job(job.clone(), until).await?;
                }
                self.record(job.clone()).await
            };
            match read.await {
                read if Instant::now() >= until => return read,
                // A key may come to name a newer job.
                Ok(Some(it)) if !it.info.state.is_finished() => job = it.info.id.into(),
                Err(QueueError::Call(CallError::Rejected(Rejected::Deadline { .. })))
                    if !self.client.is_withdrawn() => {}
                read => return read,
            }
        }
    }

    /// Waits for up to 30 s, and returns whether the job may be finished or gone.
    #[doc(hidden)]
    pub async fn watch_job(&self, job: JobRef, until: Instant) -> Result<bool, QueueError> {
        let query = Inquiry::Job { queue: self.name.clone(), job: self.checked(job)? }.encode();
        let until = until.min(Instant::now() + WATCH_DURATION_MAX);
        let answer = self.client.begin_watch(query.into(), until).await?;
        Ok(answer.await.map_err(client_closed_error)??)
    }

    /// Cancels a job, and returns its id and its state afterwards; `None` if there is no such job.
    ///
    /// A waiting or delayed job becomes a dropped message at once, which can be restored. A running one is not delivered
    /// again, and its worker stops it; if it is acknowledged first, it has completed. A finished one stays as it is.
    pub async fn cancel(
        &self,
        job: impl Into<JobRef>,
    ) -> Result<Option<(MessageId, JobState)>, QueueError> {
        let (job, mut attempts) = (self.checked(job.into())?, Attempts::new(&self.client, false));
        loop {
            let mut options = self.options;
            options.as_of = Some(self.read_index().await?);
            match self.perform_with(Action::Cancel(job.clone()), options).await {
                Ok((Outcome::Cancelled(id, state), _)) => return Ok(Some((id, state))),
                Ok((other, _)) => return Err(unexpected(&other).into()),
                Err(error) if error.refusal() == Some(Refusal::NoJob) => return Ok(None),
                Err(error) if attempts.should_repeat(&error, false) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// How many completed jobs the queue keeps, and how far back they reach.
    pub async fn completed_jobs(&self) -> Result<CompletedJobs, QueueError> {
        match self.run_query(Inquiry::CompletedJobs { queue: self.name.clone() }).await?.0 {
            Outcome::CompletedJobs(it) => Ok(it),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Acknowledges a delivery, and stores `result` in the record of its job. If the result is too large or the disks are
    /// full, the job completes without it, and the record says why.
    pub async fn complete(
        &self,
        handle: Handle,
        result: impl Into<Vec<u8>>,
    ) -> Result<Settled, QueueError> {
        self.complete_with(handle, Ok(result.into())).await
    }

    /// Like [`complete`](Self::complete), also with the reason for lacking a result.
    #[doc(hidden)]
    pub async fn complete_with(
        &self,
        handle: Handle,
        result: Result<Vec<u8>, String>,
    ) -> Result<Settled, QueueError> {
        match self.client.transaction().complete_with(&self.name, handle, result).commit().await {
            Ok(_) => Ok(Settled::Done),
            // A transaction does not say how. A later delivery that is given back makes the handle valid again.
            Err(error) if error.kind() == ErrorKind::LeaseLost => {
                let reason = "another consumer held the job when the result arrived";
                match self.add_note(handle, JobNote::ResultOmitted, reason).await {
                    Ok(Settled::Done) | Err(QueueError::TooOld) => {
                        Ok(self.settle(&[(handle, queues::Settlement::Acknowledge)]).await?[0])
                    }
                    other => other,
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Shows the first 128 bytes of `text` in the record of a running job. Each call is written to the log;
    /// [`Job::progress`](crate::Job::progress) makes one a second.
    pub async fn report_progress(&self, handle: Handle, text: &str) -> Result<Settled, QueueError> {
        self.add_note(handle, JobNote::Progress, text).await
    }

    /// Those of these deliveries whose jobs were cancelled. Needs the permission to receive.
    pub async fn cancelled_among(&self, handles: &[Handle]) -> Result<Vec<Handle>, QueueError> {
        let (mut after, mut found) = (Position::default(), Vec::new());
        loop {
            let inquiry = Inquiry::Cancellations { queue: self.name.clone(), after };
            let page = match self.run_query(inquiry).await?.0 {
                Outcome::Cancellations(page) => page,
                other => return Err(unexpected(&other).into()),
            };
            found.extend(
                handles.iter().filter(|own| page.iter().any(|it| it.job == own.0.position)),
            );
            match page.get(JOBS_PER_READ_MAX - 1) {
                Some(last) => after = last.command,
                None => return Ok(found),
            }
        }
    }

    pub(crate) async fn add_note(
        &self,
        handle: Handle,
        note: fn(String) -> JobNote,
        text: &str,
    ) -> Result<Settled, QueueError> {
        let note = note(truncate_reason(text, JOB_NOTE_BYTES_MAX).to_owned());
        Ok(self.perform_settlement(Action::Note(handle.0, note), 1).await?[0])
    }

    fn checked(&self, job: JobRef) -> Result<JobRef, QueueError> {
        check_queue(&self.name).map_err(invalid)?;
        if let JobRef::Key { key, .. } = &job {
            check_bounds("bytes of a deduplication key", key.len(), KEY_BYTES_MAX)?;
        }
        Ok(job)
    }

    async fn read_records(&self, inquiry: Inquiry) -> Result<JobList, QueueError> {
        let (reply, bodies) = self.client.query_leader(inquiry).await?;
        let count = |all: &[JobInfo]| all.len() + all.iter().flat_map(|it| it.result).count();
        let page = match self.decode_outcome(reply)?.0 {
            Outcome::Jobs(page) if count(&page.jobs) == bodies.len() => page,
            other => return Err(unexpected(&other).into()),
        };
        let mut bodies = bodies.iter();
        let mut next = || decode(bodies.next().expect("they were counted"));
        let records = page.jobs.into_iter().map(|info| {
            let message = next()?;
            let result = info.result.map(|_| next()).transpose()?.map(|it| it.body);
            Ok(JobRecord { info, message, result })
        });
        Ok(JobList { records: records.collect::<Result<_, QueueError>>()?, rest: page.rest })
    }
}
