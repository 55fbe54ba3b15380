//! Extra snapshots that are taken to free disk space.
//!
//! The store drops dead entries only after a snapshot, and snapshots usually follow the growth of the log. But purging
//! a queue adds almost nothing to the log, and neither does a cluster that refuses sends because its disks are full.
//! And on a small disk, the log would reach the reserve before the next snapshot.
//!
//! This module decides when to request a snapshot in those cases; it deletes nothing itself. Next: `snapshots` for
//! the usual schedule, `referenced` for which entries are dead.

use super::Engine;
use crate::ids::LogIndex;
use crate::record::{EntryKind, RecordBuilder};
use crate::state_machine::StateMachine;
use crate::time::{Micros, Now};

/// The minimum pause between snapshots while disk space is short. The estimated time to write the snapshot, at
/// `SNAPSHOT_WRITE_BYTES_PER_US`, is added to it.
const LOW_SPACE_SNAPSHOT_INTERVAL: Micros = Micros::from_secs(1);
/// The assumed speed of writing a snapshot: 16 MB a second.
const SNAPSHOT_WRITE_BYTES_PER_US: u64 = 16;

/// Rate limiting for the extra snapshots that free disk space while the cluster is short of it.
#[derive(Debug, Default)]
pub(super) struct ReclaimSchedule {
    /// The earliest time for the next snapshot.
    next_at: Micros,
    /// The index of the last tick entry that this member appended so that a new snapshot could be taken.
    tick: LogIndex,
}

impl<S: StateMachine> Engine<S> {
    /// Requests a snapshot if that would free enough space. To be called a few times a second; `archived_bytes` gives
    /// the size of an archived entry.
    pub(crate) fn reclaim_space(&mut self, now: Micros, archived_bytes: impl Fn(LogIndex) -> u64) {
        let snapshot_bytes = self.snapshots.newest_bytes();
        // Request no snapshot unless the disk has room for it: a failed write would block all other writes.
        let is_possible = self.snapshots.is_idle()
            && self.space.has_free_bytes(snapshot_bytes)
            && !self.backups.is_in_progress();
        if !is_possible || self.applied_index <= self.snapshot_index() {
            return;
        }
        self.update_referenced_entries();
        // Take a snapshot once it would free as many archived bytes as are normally logged between two snapshots. A
        // logged byte can be freed only once, so these extra snapshots are at most as frequent as the regular ones.
        let is_worth_it = self.live.unreferenced_archived_bytes(archived_bytes)
            >= self.snapshots.interval_bytes(&self.limits);
        if is_worth_it || self.is_reclaim_urgent(now) {
            self.snapshots.request_snapshot_covering(self.applied_index);
            self.reclaim.next_at = now
                + LOW_SPACE_SNAPSHOT_INTERVAL
                + Micros(snapshot_bytes / SNAPSHOT_WRITE_BYTES_PER_US);
        } else if self.is_log_near_reserve() || self.wants_snapshot_after_migration() {
            self.snapshots.request_snapshot_covering(self.applied_index);
        }
    }

    /// On a leader, while disk space is short or after a migration: appends one tick entry if no entry follows the newest snapshot. An entry
    /// is purged only once two snapshots cover it, and the second snapshot needs a new entry.
    pub(super) fn append_reclaim_tick(&mut self, now: Now) {
        if self.raft.last_index() == self.snapshot_index()
            && (self.is_reclaim_urgent(now.monotonic) || self.wants_snapshot_after_migration())
            && self.raft.last_index() != self.reclaim.tick
            && self.raft.transferring_to().is_none()
        {
            self.append_noop_before_batch(now);
            self.reclaim.tick = self.append(now, RecordBuilder::default(), EntryKind::Tick);
        }
    }

    /// Whether the log has grown since the last snapshot by half of what is left above the reserve.
    fn is_log_near_reserve(&self) -> bool {
        let (_, applied_bytes) = self.snapshots.schedule(self.snapshot_index());
        let interval_min = (self.limits.reserve_bytes / 8).max(self.snapshots.newest_bytes());
        self.limits.reserve_bytes > 0
            && applied_bytes >= (self.spare_bytes(1) / 2).max(interval_min)
    }

    /// Whether the whole cluster is short of space and the pause since the last snapshot taken to free space is over.
    /// If only one node is short, the log still grows and triggers the usual snapshots.
    fn is_reclaim_urgent(&self, now: Micros) -> bool {
        self.space.shortage.is_some() && self.reclaim.next_at <= now
    }
}
