//! Notices disk reads that hang instead of failing. The member is then unfit to lead.
//!
//! Next: `raft::transfer` for what a leader does about it, and `fetches` for the responses that wait meanwhile.

use super::Engine;
use crate::raft::disk_latency::DiskLatency;
use crate::state_machine::StateMachine;
use crate::time::{Micros, Now};

/// One read may be of several megabytes, so it gets at least this long.
const READ_TIMEOUT_MIN: Micros = Micros::from_secs(1);
/// The throughput of a disk that is slow, but not stalled.
const SLOW_READ_BYTES_PER_MILLI: u64 = 1_000;

#[derive(Default, Debug)]
pub(super) struct ReadMonitor {
    /// Since when reads have been in flight without one completing.
    waiting_since: Option<Micros>,
    /// How many bytes of entries were being read at the end of the last turn with reads.
    entry_bytes: u64,
    latency: DiskLatency,
}

impl<S: StateMachine> Engine<S> {
    /// At the end of a turn: some read job is in flight.
    pub(crate) fn note_reads_in_flight(&mut self, now: Now, entry_bytes: u64) {
        self.read_monitor.entry_bytes = entry_bytes;
        self.read_monitor.waiting_since.get_or_insert(now.monotonic);
    }

    pub(crate) fn note_read_completed(&mut self, now: Now) {
        if let Some(since) = self.read_monitor.waiting_since.take() {
            self.read_monitor.latency.record(now.monotonic.since(since));
        }
    }

    pub(super) fn are_reads_stalled(&self, now: Now) -> bool {
        self.read_wait(now) >= self.read_timeout()
    }

    /// How long reads have been in flight without one completing.
    pub(super) fn read_wait(&self, now: Now) -> Micros {
        self.read_monitor.waiting_since.map_or(Micros::ZERO, |since| now.monotonic.since(since))
    }

    fn read_timeout(&self) -> Micros {
        self.twice_election_timeout().max(READ_TIMEOUT_MIN) + self.read_monitor.latency.allowance()
    }

    /// How long applying may make no progress. If it waits for large reads, it gets up to as long as any other read.
    pub(super) fn apply_timeout(&self) -> Micros {
        let ReadMonitor { entry_bytes, latency, .. } = &self.read_monitor;
        let awaited_bytes = if self.is_fetching_for_apply() { *entry_bytes } else { 0 };
        let transfer = Micros::from_millis(awaited_bytes / SLOW_READ_BYTES_PER_MILLI);
        (self.twice_election_timeout() + latency.allowance() + transfer).min(self.read_timeout())
    }
}
