//! Jobs: tracked messages, whose records outlast them. Since level 11. Next: `verbs::jobs`.

use super::dropped::DropCause;
use super::failure::FailureCause;
use super::invalid::{Invalid, check_at_most, check_count};
use super::message::Receipt;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::hlc::Hlc;
use engine::ids::{MessageId, Position};
use engine::limits::{JOB_NOTE_BYTES_MAX, KEY_BYTES_MAX};
use engine::state_machine::BodyRef;

/// Where a job is in its life.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum JobState {
    /// It is available in its queue.
    Waiting,
    /// It waits for its date, or for a retry.
    Delayed,
    /// It is leased.
    Running,
    /// It was acknowledged or taken.
    Completed,
    /// It is a dead letter or a dropped message.
    Failed,
    /// It is a dropped message with the cause [`DropCause::Cancelled`].
    Cancelled,
}

impl JobState {
    /// All states.
    pub const ALL: &[Self] = &[
        Self::Waiting,
        Self::Delayed,
        Self::Running,
        Self::Completed,
        Self::Failed,
        Self::Cancelled,
    ];

    /// The name in flags and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Delayed => "delayed",
            Self::Running => "running",
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }

    /// Whether the job has left its queue. Only a redrive or a restore brings it back.
    #[must_use]
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Completed | Self::Failed | Self::Cancelled)
    }
}

/// Names the newest job of a queue with this id or deduplication key.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum JobRef {
    /// By the id of its message.
    Id(MessageId),
    /// By its deduplication key, also after the key's window.
    Key {
        /// The key.
        key: String,
        /// The task that it calls; `None` for any.
        task: Option<String>,
    },
}

impl JobRef {
    /// The job with this key, whichever task it calls.
    #[must_use]
    pub fn key(key: impl Into<String>) -> Self {
        Self::Key { key: key.into(), task: None }
    }

    pub(super) fn check(&self) -> Result<(), Invalid> {
        match self {
            Self::Id(_) => Ok(()),
            Self::Key { key, .. } => check_count(key.len() as u64, KEY_BYTES_MAX),
        }
    }
}

impl From<MessageId> for JobRef {
    fn from(id: MessageId) -> Self {
        Self::Id(id)
    }
}

/// One delivery of a job. Part of the snapshot format.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Attempt {
    /// Counts from 1, and goes on after a redrive or restore.
    pub number: u32,
    /// When the job was delivered; UTC in a [`JobInfo`].
    pub started: Hlc,
    /// When and how the attempt ended; `None` while it runs.
    pub end: Option<(Hlc, AttemptOutcome)>,
    /// The name that its consumer gave, if any.
    pub worker: Option<Arc<str>>,
    /// The reason of its nack or rejection.
    pub error: Option<Arc<str>>,
}

/// How an attempt has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum AttemptOutcome {
    /// The job was acknowledged or taken.
    Completed,
    /// The job was given back.
    Nacked,
    /// The job was rejected.
    Rejected,
    /// The lease ran out.
    LeaseExpired,
}

impl AttemptOutcome {
    /// The name in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::Nacked => "nacked",
            Self::Rejected => "rejected",
            Self::LeaseExpired => "lease_expired",
        }
    }
}

/// Marks a message that is the result of a job, so that a salvage does not deliver it.
pub const RESULT_HEADER: &str = "posthaste:result";

/// What a consumer tells about its attempt, in up to 128 bytes. An empty text erases it, as does the next attempt.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum JobNote {
    /// How far it has come. A full cluster ignores it.
    Progress(String),
    /// Why the acknowledgement that follows has no result.
    ResultOmitted(String),
}

impl JobNote {
    pub(super) fn check(&self) -> Result<(), Invalid> {
        let (Self::Progress(text) | Self::ResultOmitted(text)) = self;
        check_at_most(text.len(), JOB_NOTE_BYTES_MAX)
    }
}

/// A job's record, without its message and result. Times other than the receipt's are in UTC.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct JobInfo {
    /// The id of its message.
    pub id: MessageId,
    /// The receipt of its send.
    pub receipt: Receipt,
    /// The encoded size of its message.
    pub len: u32,
    /// Its state.
    pub state: JobState,
    /// Its deduplication key.
    pub key: Option<Arc<str>>,
    /// When it was stored.
    pub created: Hlc,
    /// When it came to where it is now, if it is finished.
    pub finished: Option<Hlc>,
    /// The first attempt, and the last four.
    pub attempts: Vec<Attempt>,
    /// What its last attempt has reported.
    pub progress: Option<Arc<str>>,
    /// Whether it still runs, but was cancelled.
    pub is_cancelling: bool,
    /// The other queue that holds it, as a dead letter or as a dropped message.
    pub held_by: Option<String>,
    /// Why it was dropped, if it is a dropped message.
    pub drop_cause: Option<DropCause>,
    /// The failure that made it a dead letter or dropped it.
    pub failure: Option<FailureCause>,
    /// Where its result was stored, if it has completed with one.
    pub result: Option<BodyRef>,
    /// Why it has completed without the result that it had.
    pub result_omitted: Option<Arc<str>>,
}

/// Some of a queue's jobs, the newest first. The message of each follows the reply, and then its result.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct JobPage {
    /// The matches among a bounded number of jobs, so a page that is not the last may be empty.
    pub jobs: Vec<JobInfo>,
    /// The `before` of the next page.
    pub rest: Option<Position>,
}

impl JobPage {
    pub(super) fn bodies(&self) -> impl Iterator<Item = BodyRef> {
        let message = |it: &JobInfo| BodyRef { position: it.receipt.position, len: it.len };
        self.jobs.iter().flat_map(move |it| [message(it)].into_iter().chain(it.result))
    }
}

/// How far back the records of a queue's completed jobs reach.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct CompletedJobs {
    /// The retention that is in effect.
    pub keep_millis: u64,
    /// How many are kept.
    pub kept: u64,
    /// When the oldest of them completed, in UTC.
    pub oldest: Option<Hlc>,
    /// How many were discarded early for lack of memory or disk space, since the queue last kept none.
    pub evicted: u64,
}

impl CompletedJobs {
    /// 24 hours.
    pub const KEEP_MILLIS_DEFAULT: u64 = 24 * 60 * 60 * 1_000;
}

/// A running job that was cancelled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Cancellation {
    /// The position of the command that cancelled it.
    pub command: Position,
    /// The position in the job's receipt and handle.
    pub job: Position,
}
