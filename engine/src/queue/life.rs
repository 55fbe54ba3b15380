//! What a queue is apart from its messages and limits. Next: `catalog`, which alone changes its timers and settings.

use super::protocol::command::Retention;
use super::protocol::operation::QueueSettings;
use super::protocol::outcome::{Redrive, RedriveState, Skipped};
use crate::hlc::Hlc;
use crate::ids::{LogIndex, Position};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// A queue's stamps, settings and timers. Part of the snapshot format, and cheap to copy when a snapshot begins.
#[derive(Clone, PartialEq, Default, Debug, Encode, Decode)]
pub(super) struct Life {
    /// Whether the line is a tombstone.
    pub(super) is_deleted: bool,
    pub(super) created: Hlc,
    pub(super) modified: Hlc,
    pub(super) revision: u64,
    /// Without the limits, which the line has.
    pub(super) settings: Option<Arc<QueueSettings>>,
    /// See `send_keys`; 0 before the first key.
    pub(super) key_scope: u64,
    /// When the queue is deleted if it stays unused.
    pub(super) ends_at: Option<Hlc>,
    /// The newest first.
    pub(super) redrives: Vec<Redrive>,
    /// When the running redrive goes on.
    pub(super) redrive_at: Option<Hlc>,
}

/// What a queue notes of its past since level 8. Part of the snapshot format.
#[derive(Clone, PartialEq, Default, Debug, Encode, Decode)]
pub(super) struct History {
    /// The entry that created the queue, or that raised the level.
    pub(super) created: LogIndex,
    /// The entry that started its last redrive.
    pub(super) redriven: LogIndex,
    /// The keys of messages up to this entry have ended.
    pub(super) keys_purged: LogIndex,
    /// When and where in the log its last pause ended.
    pub(super) resumed: (Hlc, Position),
    /// What its remembered redrives left behind, the newest first.
    pub(super) skipped: Vec<Skipped>,
    /// The place of the last message that the last redrive left behind.
    pub(super) skipped_last: Option<Position>,
    /// See [`QueueSettings::share_bytes`].
    pub(super) share_bytes: Option<u64>,
    /// About how many available messages have come back from a lease or delay; see `accounts`.
    pub(super) returned: u64,
}

impl Life {
    pub(super) fn deleted() -> Self {
        Self { is_deleted: true, ..Self::default() }
    }

    pub(super) fn is_grouped(&self) -> bool {
        self.settings.as_ref().is_some_and(|settings| settings.grouped)
    }

    pub(super) fn is_paused(&self) -> bool {
        self.settings.as_ref().is_some_and(|settings| settings.paused)
    }

    pub(super) fn unused_millis_max(&self) -> Option<u64> {
        self.settings.as_ref()?.unused_millis_max
    }

    pub(super) fn running_redrive(&self) -> Option<&Redrive> {
        self.redrives.first().filter(|redrive| redrive.state == RedriveState::Running)
    }

    /// Whether the fields fit together, as those read from a snapshot may not.
    pub(super) fn is_possible(&self, queue: &str) -> bool {
        let is_valid = |it: &Arc<QueueSettings>| {
            it.retention == Retention::default() && it.check(queue).is_ok()
        };
        self.settings.iter().all(is_valid)
            && self.ends_at.is_some() == self.unused_millis_max().is_some()
            && self.redrive_at.is_some() == self.running_redrive().is_some()
            && (!self.is_deleted || *self == Self::deleted())
    }
}
