//! A queue's metadata: everything except its messages and retention limits.
//! Next: `catalog`, which alone changes its timers and settings.

use crate::protocol::failure::Backoff;
use crate::protocol::job::CompletedJobs;
use crate::protocol::outcome::{Redrive, RedriveSkippedMessages, RedriveState};
use crate::protocol::rate::Rate;
use crate::protocol::settings::{Overflow, QueueSettings, Retention, Setting};
use crate::store::message::QueueId;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position};

/// A queue's timer: its deadline, a serial number that breaks ties identically on every node, and the queue's id.
pub(crate) type Timer = (Hlc, u64, QueueId);

/// Orders queues and topics identically on every member: by namespace, then by name.
pub(crate) type SortKey = (Namespace, Arc<str>);

/// Where a name in the catalog is unique. Part of the snapshot format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Namespace {
    Queues,
    Topics,
    DroppedQueues,
    FinishedQueues,
}

/// The two classes of dropped queues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Class {
    /// What rules and cancellations have removed from a queue.
    Dropped,
    /// A queue's completed jobs, each followed by its result.
    Finished,
}

impl Class {
    /// A queue's own retention. Unless it says otherwise, no completed job is kept longer than a dropped message.
    pub(crate) fn keep_millis(self, settings: &QueueSettings) -> Option<u64> {
        let of_dropped = settings.keep_dropped_millis;
        match self {
            Self::Dropped => of_dropped,
            Self::Finished => settings
                .keep_finished_millis
                .or(of_dropped.map(|it| it.min(CompletedJobs::KEEP_MILLIS_DEFAULT))),
        }
    }
}

/// A queue's timestamps, settings and timers. Part of the snapshot format, and cheap to copy when a snapshot begins.
#[derive(Clone, PartialEq, Default, Debug, Encode, Decode)]
pub(crate) struct QueueMeta {
    /// Whether the queue is deleted, and kept only as a tombstone; see `catalog`.
    pub(crate) is_deleted: bool,
    pub(crate) created: Hlc,
    pub(crate) modified: Hlc,
    pub(crate) revision: u64,
    /// The queue's settings, except the retention limits, which are in `Queue`.
    pub(crate) settings: Option<Arc<QueueSettings>>,
    /// The namespace of the queue's deduplication keys (see `send_keys`); 0 before the first key.
    pub(crate) key_scope: u64,
    /// When the queue is deleted if it stays unused.
    pub(crate) ends_at: Option<Hlc>,
    /// The queue's recent redrives, newest first.
    pub(crate) redrives: Vec<Redrive>,
    /// When the running redrive moves its next messages.
    pub(crate) redrive_at: Option<Hlc>,
}

/// Past events of a queue, recorded since level 8. Part of the snapshot format.
#[derive(Clone, PartialEq, Default, Debug, Encode, Decode)]
pub(crate) struct QueueHistory {
    /// The log entry that created the queue; for a queue older than level 8, the entry that enabled that level.
    pub(crate) created: LogIndex,
    /// The log entry that started the queue's latest redrive.
    pub(crate) redriven: LogIndex,
    /// The log index up to which a purge has invalidated the queue's deduplication keys.
    pub(crate) keys_purged: LogIndex,
    /// The time and log position at which the queue was last resumed after a pause. In a dropped queue: when
    /// its retention began anew after a clock jump.
    pub(crate) resumed: (Hlc, Position),
    /// The messages that the queue's recent redrives skipped, newest redrive first.
    pub(crate) skipped: Vec<RedriveSkippedMessages>,
    /// The queue position of the last message that the latest redrive skipped.
    pub(crate) skipped_last: Option<Position>,
    /// About how many available messages have come back from a lease or delay; see `accounts`.
    pub(crate) returned: u64,
    /// When the queue is next checked for having been abandoned by its receivers.
    pub(crate) abandoned_at: Option<Hlc>,
    /// When a receiver last used the queue; noted only while `abandoned_at` is set.
    pub(crate) received_at: Hlc,
    /// See [`Summary`](crate::Summary) for these three counters.
    pub(crate) delivered_total: u64,
    pub(crate) acknowledged_total: u64,
    pub(crate) expired_leases_total: u64,
}

impl QueueMeta {
    pub(crate) fn deleted() -> Self {
        Self { is_deleted: true, ..Self::default() }
    }

    #[inline]
    pub(crate) fn quota_bytes(&self) -> Option<u64> {
        self.settings.as_ref()?.share_bytes
    }

    /// The settings added after level 7, which this struct's encoding omits.
    pub(crate) fn tagged_settings(&self) -> Vec<Setting> {
        self.settings
            .as_ref()
            .map(|settings| settings.non_default_tagged_settings())
            .unwrap_or_default()
    }

    pub(crate) fn is_grouped(&self) -> bool {
        self.settings.as_ref().is_some_and(|settings| settings.grouped)
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.settings.as_ref().is_some_and(|settings| settings.paused)
    }

    pub(crate) fn unused_millis_max(&self) -> Option<u64> {
        self.settings.as_ref()?.unused_millis_max
    }

    pub(crate) fn abandon_after_millis(&self) -> Option<u64> {
        self.settings.as_ref()?.abandon_after_millis
    }

    pub(crate) fn copy_delay_millis(&self) -> u64 {
        self.settings.as_ref().map_or(0, |settings| settings.copy_delay_millis)
    }

    pub(crate) fn keep_dropped_millis(&self) -> Option<u64> {
        self.settings.as_ref()?.keep_dropped_millis
    }

    pub(crate) fn keep_millis(&self, class: Class) -> Option<u64> {
        class.keep_millis(self.settings.as_ref()?)
    }

    /// Whether every new message is a job.
    #[inline]
    pub(crate) fn tracks_all(&self) -> bool {
        self.settings.as_ref().is_some_and(|it| it.keep_finished_millis > Some(0))
    }

    #[inline]
    pub(crate) fn concurrency(&self) -> Option<u32> {
        self.settings.as_ref()?.concurrency
    }

    #[inline]
    pub(crate) fn rate(&self) -> Option<Rate> {
        self.settings.as_ref()?.rate
    }

    pub(crate) fn tenant_concurrency(&self) -> Option<u32> {
        self.settings.as_ref()?.tenant_concurrency
    }

    pub(crate) fn tenant_rate(&self) -> Option<Rate> {
        self.settings.as_ref()?.tenant_rate
    }

    pub(crate) fn rejects_overflow(&self) -> bool {
        self.settings.as_ref().is_some_and(|it| it.overflow == Overflow::Reject)
    }

    /// Whether the queue has a limit of its own at which sends are refused.
    pub(crate) fn may_refuse(&self) -> bool {
        self.quota_bytes().is_some() || self.rejects_overflow()
    }

    pub(crate) fn backoff(&self) -> Option<Backoff> {
        self.settings.as_ref()?.backoff
    }

    pub(crate) fn expired_to(&self) -> Option<&str> {
        self.settings.as_ref()?.expired_to.as_deref()
    }

    pub(crate) fn running_redrive(&self) -> Option<&Redrive> {
        self.redrives.first().filter(|redrive| redrive.state == RedriveState::Running)
    }

    /// Whether the fields are consistent with each other. Used to validate a snapshot.
    pub(crate) fn is_consistent(&self, queue: &str) -> bool {
        let is_valid = |it: &Arc<QueueSettings>| {
            it.retention == Retention::default() && it.check(queue).is_ok()
        };
        self.settings.iter().all(is_valid)
            && self.ends_at.is_some() == self.unused_millis_max().is_some()
            && self.redrive_at.is_some() == self.running_redrive().is_some()
            && (!self.is_deleted || *self == Self::deleted())
    }
}
