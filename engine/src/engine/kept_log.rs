//! Keeps the log, and the snapshot's file, for a follower that is getting a snapshot or the entries after it.
//!
//! Otherwise each new snapshot of the leader would start the transfer over. Retention is limited: a follower that falls
//! too far behind gets a newer snapshot instead, and nothing is kept while the disk is short of space. Next:
//! `raft::compact` for which followers qualify, `snapshots` for the purge.

use super::Engine;
use crate::ids::LogIndex;
use crate::limits::bounds::KEPT_LOG_BYTES_MAX;
use crate::raft::Joiner;
use crate::state_machine::StateMachine;
use alloc::collections::VecDeque;

/// How far a follower may lag, in addition to [`KEPT_LOG_BYTES_MAX`], before the log is no longer retained for it. The
/// unit is the amount of log written between two snapshots. A follower is two units behind when its snapshot transfer
/// begins, and falls one more behind during the transfer if the link is as fast as the writes. The fourth unit allows
/// for rounding.
const LAG_SNAPSHOT_INTERVALS_MAX: u64 = 4;

/// The size of the log, counted per interval between two snapshots.
#[derive(Debug, Default)]
pub(super) struct LogSizes {
    /// For each snapshot whose last entry is still in the log: that entry's index, and the bytes logged since the
    /// previous snapshot.
    intervals: VecDeque<(LogIndex, u64)>,
}

impl LogSizes {
    /// Records an interval of `bytes` that ends with the snapshot at `last`, and forgets the intervals up to the log's
    /// `base`.
    pub(super) fn push(&mut self, base: LogIndex, last: LogIndex, bytes: u64) {
        self.intervals.retain(|(last, _)| *last > base);
        self.intervals.push_back((last, bytes));
    }

    /// The total size of the snapshot intervals that contain entries after `index`.
    fn bytes_after(&self, index: LogIndex) -> u64 {
        self.intervals.iter().filter(|(last, _)| *last > index).map(|(_, bytes)| bytes).sum()
    }
}

impl<S: StateMachine> Engine<S> {
    /// The followers for which the log or a snapshot file is retained.
    fn followers_needing_retained_log(&self) -> impl Iterator<Item = Joiner> {
        self.raft.joiners(self.turned_at).filter(|joiner| {
            let usual = self
                .snapshots
                .interval_bytes_max(&self.limits)
                .saturating_mul(LAG_SNAPSHOT_INTERVALS_MAX);
            let beyond =
                self.snapshots.log_sizes.bytes_after(joiner.needs_after).saturating_sub(usual);
            // If this leader lacks an entry that the follower needs, only a newer snapshot can help the follower.
            !self.repair.is_any_missing_after(joiner.needs_after)
                && !self.space.is_low_on_space()
                && !KEPT_LOG_BYTES_MAX.is_exceeded_by(beyond)
        })
    }

    /// The index after which the log must be retained for followers that are catching up; `None` if there are none.
    pub(super) fn log_retention_index(&self) -> Option<LogIndex> {
        self.followers_needing_retained_log().map(|joiner| joiner.needs_after).min()
    }

    /// The snapshots whose files must not be deleted, because they are being sent to followers.
    pub(crate) fn snapshots_in_transfer(&self) -> impl Iterator<Item = LogIndex> {
        self.followers_needing_retained_log().filter_map(|joiner| joiner.snapshot)
    }
}
