//! What makes a message a job. Next: `messages::jobs`, which stores and indexes it.

use super::table::folded_multiply;
use crate::protocol::job::Attempt;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::ids::{MessageId, Position};
use engine::limits::usage::weight;
use engine::limits::{
    JOB_NOTE_BYTES_MAX, KEY_BYTES_MAX, LATEST_ATTEMPTS_MAX, REASON_BYTES_MAX, WORKER_NAME_BYTES_MAX,
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The first attempt, the latest ones, and one more that takes the place of an undone delivery.
pub(crate) const ATTEMPTS_STORED_MAX: usize = LATEST_ATTEMPTS_MAX + 2;

/// Stands for the name of the queue to which a job belongs, wherever its message is. It is keyed, so no client can
/// choose a name that collides with another.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) struct Home(pub(crate) u64);

/// Each method gives a hash by which jobs are indexed and watched. Lookups verify what they find.
impl Home {
    pub(crate) fn all(self) -> u64 {
        self.0
    }

    pub(crate) fn with_id(self, id: MessageId) -> u64 {
        xxh3_64_with_seed(&id.0, self.0)
    }

    pub(crate) fn with_key(self, key: &str, task: Option<TaskHash>) -> u64 {
        folded_multiply(xxh3_64_with_seed(key.as_bytes(), self.0), task.map_or(0, |it| it.0))
    }

    pub(crate) fn cancelling(self) -> u64 {
        !self.0
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) struct TaskHash(u64);

impl TaskHash {
    pub(crate) fn of(task: &[u8]) -> Self {
        Self(xxh3_64(task))
    }
}

/// Part of the snapshot format, since level 11.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) struct Job {
    pub(crate) home: Home,
    pub(crate) id: MessageId,
    pub(crate) key: Option<Arc<str>>,
    /// The task to which the key is confined.
    pub(crate) task: Option<TaskHash>,
    pub(crate) attempts: Vec<Attempt>,
    pub(crate) progress: Option<Arc<str>>,
    pub(crate) result_omitted: Option<Arc<str>>,
    /// The offset of its result in the entry that completed it. The result is the next message of the finished queue.
    pub(crate) result_offset: Option<u32>,
    /// The position of the command that cancelled it, while it still runs.
    pub(crate) cancelled_by: Option<Position>,
}

impl Job {
    pub(crate) fn new(home: Home, id: MessageId) -> Self {
        let (key, task, attempts, progress, result_omitted, result_offset, cancelled_by) =
            Default::default();
        Self {
            home,
            id,
            key,
            task,
            attempts,
            progress,
            result_omitted,
            result_offset,
            cancelled_by,
        }
    }

    /// Its entries in the index, if its message was sent at `position`.
    pub(super) fn index_entries(&self, position: Position) -> [Option<(u64, Position)>; 5] {
        let with_key = |task| Some((self.home.with_key(self.key.as_ref()?, task), position));
        [
            Some((self.home.all(), position)),
            Some((self.home.with_id(self.id), position)),
            with_key(None),
            self.task.and_then(|task| with_key(Some(task))),
            self.cancelled_by.map(|command| (self.home.cancelling(), command)),
        ]
    }

    /// Each text with its limit in bytes.
    fn texts(&self) -> impl Iterator<Item = (&str, usize)> {
        let own = [
            (&self.key, KEY_BYTES_MAX),
            (&self.progress, JOB_NOTE_BYTES_MAX),
            (&self.result_omitted, JOB_NOTE_BYTES_MAX),
        ];
        let of_attempts = self
            .attempts
            .iter()
            .flat_map(|it| [(&it.worker, WORKER_NAME_BYTES_MAX), (&it.error, REASON_BYTES_MAX)]);
        own.into_iter().chain(of_attempts).filter_map(|(text, max)| Some((text.as_deref()?, max)))
    }

    pub(crate) fn state_bytes(&self) -> u64 {
        let texts = self.texts().map(|it| weight::JOB_TEXT_OVERHEAD_BYTES + it.0.len() as u64);
        weight::JOB_BYTES
            + u64::from(self.key.is_some()) * weight::JOB_KEY_BYTES
            + self.attempts.len().saturating_sub(1) as u64 * weight::ATTEMPT_BYTES
            + texts.sum::<u64>()
    }

    pub(crate) fn is_within_limits(&self) -> bool {
        self.attempts.len() <= ATTEMPTS_STORED_MAX
            && self.texts().all(|(text, max)| (1..=max).contains(&text.len()))
    }
}
