//! Extra snapshots that give disk space back.
//!
//! The store drops dead entries only after a snapshot, and snapshots usually follow the growth of the log. But a purge
//! adds almost nothing to the log, and neither does a cluster that refuses sends because its disks are full.
//!
//! Owns the two rules for those cases. Never deletes anything. Next: `snapshots` for the usual schedule, `referenced`
//! for which entries are dead.

use super::Engine;
use crate::ids::LogIndex;
use crate::state_machine::StateMachine;
use crate::time::Micros;

/// During a shortage snapshots are this far apart, plus the time that one takes at `SHORTAGE_BYTES_PER_US`.
const SHORTAGE_PAUSE: Micros = Micros::from_secs(1);
/// 16 MB a second.
const SHORTAGE_BYTES_PER_US: u64 = 16;

impl<S: StateMachine> Engine<S> {
    /// Requests a snapshot if that would free enough space. To be called a few times a second; `archived_bytes` gives
    /// the size of an archived entry.
    pub(crate) fn reclaim_space(&mut self, now: Micros, archived_bytes: impl Fn(LogIndex) -> u64) {
        let snapshot_bytes = self.snapshots.newest_bytes();
        let covered = self.raft.snapshot().map_or(LogIndex::ZERO, |meta| meta.last.index);
        // A snapshot that does not fit would hold up all other writes.
        let is_possible = self.snapshots.is_idle() && self.space.fits(snapshot_bytes);
        if !is_possible || self.applied_index <= covered {
            return;
        }
        self.note_body_changes();
        // Each byte dies once, so this rule at most doubles the cost of snapshots.
        let is_worth_it =
            self.live.dead_bytes(archived_bytes) >= self.snapshots.interval_bytes(&self.limits);
        let is_urgent = self.space.shortage.is_some() && self.reclaim_at <= now;
        if is_worth_it || is_urgent {
            self.snapshots.want(self.applied_index);
            self.reclaim_at = now + SHORTAGE_PAUSE + Micros(snapshot_bytes / SHORTAGE_BYTES_PER_US);
        }
    }
}
