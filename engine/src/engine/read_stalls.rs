//! Notices disk reads that hang instead of failing. The member is then unfit to lead.
//!
//! Next: `raft::transfer` for what a leader does about it, and `fetches` for the responses that wait meanwhile.

use super::Engine;
use crate::disk_latency::DiskLatency;
use crate::state_machine::StateMachine;
use crate::time::{Micros, Now};

/// One read may be of several megabytes, so it gets at least this long.
const READ_TIMEOUT_MIN: Micros = Micros::from_secs(1);

#[derive(Default, Debug)]
pub(super) struct ReadMonitor {
    /// Since when reads have been in flight without one completing.
    waiting_since: Option<Micros>,
    pub(super) latency: DiskLatency,
}

impl<S: StateMachine> Engine<S> {
    /// At the end of a turn: some read job is in flight.
    pub(crate) fn note_reads_in_flight(&mut self, now: Now) {
        self.read_monitor.waiting_since.get_or_insert(now.monotonic);
    }

    pub(crate) fn note_read_completed(&mut self, now: Now) {
        if let Some(since) = self.read_monitor.waiting_since.take() {
            self.read_monitor.latency.record(now.monotonic.since(since));
        }
    }

    pub(super) fn are_reads_stalled(&self, now: Now) -> bool {
        let ReadMonitor { waiting_since, latency } = &self.read_monitor;
        let timeout = self.twice_election_timeout().max(READ_TIMEOUT_MIN) + latency.allowance();
        waiting_since.is_some_and(|since| now.monotonic.since(since) >= timeout)
    }
}
