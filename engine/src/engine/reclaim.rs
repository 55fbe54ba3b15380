//! Extra snapshots that give disk space back.
//!
//! The store drops dead entries only after a snapshot, and snapshots usually follow the growth of the log. But a purge
//! adds almost nothing to the log, and neither does a cluster that refuses sends because its disks are full.
//!
//! Owns the two rules for those cases. Never deletes anything. Next: `snapshots` for the usual schedule, `referenced`
//! for which entries are dead.

use super::Engine;
use crate::ids::LogIndex;
use crate::record::{EntryKind, RecordBuilder};
use crate::state_machine::StateMachine;
use crate::time::{Micros, Now};

/// During a shortage snapshots are this far apart, plus the time that one takes at `SHORTAGE_BYTES_PER_US`.
const SHORTAGE_PAUSE: Micros = Micros::from_secs(1);
/// The assumed speed of writing a snapshot: 16 MB a second.
const SHORTAGE_BYTES_PER_US: u64 = 16;

/// The pace of reclaiming during a shortage.
#[derive(Debug, Default)]
pub(super) struct Reclaim {
    /// The earliest time for the next snapshot.
    next_at: Micros,
    /// The last tick that this member appended for the sake of a snapshot.
    tick: LogIndex,
}

impl<S: StateMachine> Engine<S> {
    /// Requests a snapshot if that would free enough space. To be called a few times a second; `archived_bytes` gives
    /// the size of an archived entry.
    pub(crate) fn reclaim_space(&mut self, now: Micros, archived_bytes: impl Fn(LogIndex) -> u64) {
        let snapshot_bytes = self.snapshots.newest_bytes();
        // A snapshot that does not fit would hold up all other writes.
        let is_possible =
            self.snapshots.is_idle() && self.space.fits(snapshot_bytes) && !self.backups.is_any();
        if !is_possible || self.applied_index <= self.snapshot_index() {
            return;
        }
        self.note_body_changes();
        // Snapshot once an interval's worth of archived bytes is dead. A logged byte counts as dead only once, so this
        // at most doubles the cost of snapshots.
        let is_worth_it =
            self.live.dead_bytes(archived_bytes) >= self.snapshots.interval_bytes(&self.limits);
        if is_worth_it || self.is_reclaim_urgent(now) {
            self.snapshots.want(self.applied_index);
            self.reclaim.next_at =
                now + SHORTAGE_PAUSE + Micros(snapshot_bytes / SHORTAGE_BYTES_PER_US);
        }
    }

    /// On a leader during a shortage: appends one tick when the log ends with the snapshot. Entries leave the log only
    /// with the second snapshot after them, and that snapshot needs a new entry.
    pub(super) fn append_reclaim_tick(&mut self, now: Now) {
        if self.is_reclaim_urgent(now.monotonic)
            && self.raft.last_index() == self.snapshot_index()
            && self.raft.last_index() != self.reclaim.tick
            && self.raft.transferring_to().is_none()
        {
            self.reclaim.tick = self.append(now, RecordBuilder::default(), EntryKind::Tick);
        }
    }

    /// Whether the whole cluster is short of space and the pause since the last such snapshot is over. If only one node
    /// is short, the log still grows and triggers the usual snapshots.
    fn is_reclaim_urgent(&self, now: Micros) -> bool {
        self.space.shortage.is_some() && self.reclaim.next_at <= now
    }
}
