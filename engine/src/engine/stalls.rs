//! Observes the waits that make this member unfit to lead when they [stall](crate::time::stall): for reads, for
//! applying, and for a machine that works beside the loop. Raft observes its writes itself.
//!
//! Next: `raft::transfer` for what a leader does about it, and `fetches` for the responses that wait meanwhile.

use super::Engine;
use crate::ids::LogIndex;
use crate::probes::Probe;
use crate::state_machine::StateMachine;
use crate::time::stall::{DiskLatency, SERVICE_PATIENCE, Wait, Work};
use crate::time::{Micros, Now};

#[derive(Default, Debug)]
pub(super) struct StallMonitor {
    reads: Wait<()>,
    read_latency: DiskLatency,
    /// How many bytes of entries were being read at the end of the last turn with reads.
    entry_bytes: u64,
    applying: Wait<LogIndex>,
    worker: Wait<u64>,
    worker_observed_at: Micros,
    pub(super) is_worker_stalled: bool,
}

impl StallMonitor {
    /// Once a turn: `job` is what a detached machine is working on, and `patience` is its own.
    pub(super) fn observe_worker(&mut self, job: Option<u64>, patience: Micros, now: Micros) {
        // A longer time between two turns is a pause of the whole process.
        self.worker.excuse(now.since(self.worker_observed_at) - SERVICE_PATIENCE);
        self.worker.observe(job, now);
        self.worker_observed_at = now;
        self.is_worker_stalled = self.worker.has_lasted(patience, now);
    }
}

impl<S: StateMachine> Engine<S> {
    /// At the end of a turn: some read job is in flight.
    pub(crate) fn note_reads_in_flight(&mut self, now: Now, entry_bytes: u64) {
        self.stalls.entry_bytes = entry_bytes;
        self.stalls.reads.observe(Some(()), now.monotonic);
    }

    pub(crate) fn note_read_completed(&mut self, now: Now) {
        if let Some(latency) = self.stalls.reads.end(now.monotonic) {
            self.stalls.read_latency.record(latency);
        }
    }

    pub(super) fn are_reads_stalled(&self, now: Now) -> bool {
        self.stalls.reads.has_lasted(self.patience(Work::Read), now.monotonic)
    }

    /// Observes the applied index, and returns whether applying has stalled.
    pub(super) fn watch_applying(&mut self, now: Now) -> bool {
        // An entry that takes many turns to apply is not a stall: another leader would need just as long. Nor is
        // the wait for a machine that works beside the loop.
        let is_working = self.is_entry_partly_applied()
            || self.machine.detached().is_some() && self.snapshots.is_preparing;
        let is_waiting = !is_working && self.applied_index < self.raft.commit_index();
        self.stalls.applying.observe(is_waiting.then_some(self.applied_index), now.monotonic);
        self.probe_long_applying(now);
        let awaited_bytes = if self.is_fetching_for_apply() { self.stalls.entry_bytes } else { 0 };
        let patience = self.patience(Work::Apply { awaited_bytes });
        self.stalls.applying.has_lasted(patience, now.monotonic) || self.stalls.is_worker_stalled
    }

    fn patience(&self, work: Work) -> Micros {
        work.patience(self.raft.election_timeout(), &self.stalls.read_latency)
    }

    fn probe_long_applying(&self, now: Now) {
        let (is_leader, long) = (self.raft.is_leader(), self.twice_election_timeout());
        if let Some(entry) = self.partly_applied_entry().filter(|_| is_leader) {
            let age = self.log_time(now).since(Micros::from_millis(entry.hlc().millis()));
            Probe("a leader is still applying an entry two election timeouts after its timestamp")
                .hit_if(age >= long);
        }
        let waits =
            self.is_fetching_for_apply() && self.stalls.reads.has_lasted(long, now.monotonic);
        Probe("a leader waits for two election timeouts to read an entry to apply")
            .hit_if(is_leader && waits);
    }
}
