//! The effect of a crash on the disk: how far running jobs get, and which unsynced writes survive a power failure.
//!
//! Owns the count of a machine's power failures, and takes their outcomes from the replay tape or the seed. Never
//! decides that the power fails; `faults` does. Next: [`SimDisk::crash_with`] for the effect on files.

use crate::hardware::disk::{CrashMode, SimDisk};
use crate::scenario::Scenario;
use crate::scenario::tape::{Crash, Recorder};
use crate::support::streams::Stream;
use engine::ids::NodeId;
use engine::storage::disk::{Disk, Job};

/// Simulates the effect of a machine's power failures on its disk.
#[derive(Debug)]
pub(super) struct PowerFailures {
    node: u64,
    /// Whether a power failure may tear a write.
    is_torn: bool,
    taped: Vec<Crash>,
    failures: u64,
    recorder: Recorder,
}

impl PowerFailures {
    pub(super) fn new(scenario: &Scenario, node: NodeId, recorder: &Recorder) -> Self {
        let taped = scenario.tape.iter().flat_map(|tape| &tape.crashes);
        let taped = taped.filter(|crash| crash.node == node.0).cloned().collect();
        let is_torn = scenario.disk.torn_writes;
        Self { node: node.0, is_torn, taped, failures: 0, recorder: recorder.clone() }
    }

    /// Counts an attempted power failure, even one that is then not carried out.
    pub(super) fn count_failure_attempt(&mut self) {
        self.failures += 1;
    }

    /// Applies a power failure to the disk while these write jobs are in progress.
    pub(super) fn apply_power_failure(
        &self,
        disk: &mut SimDisk,
        jobs: &[Job],
        stream: &mut Stream,
    ) {
        let mut crash = match self.taped.iter().find(|line| line.ordinal == self.failures) {
            Some(line) => {
                // Consume random numbers even when replaying a tape, so that later random choices stay the same.
                self.draw_crash(&mut disk.clone(), jobs, stream);
                self.replay_crash(line, disk, jobs)
            }
            None => self.draw_crash(disk, jobs, stream),
        };
        let mut fates = crash.fates.iter().cloned();
        disk.crash_with(|_, _| fates.next().expect("one for each operation"));
        if !crash.done.is_empty() || !crash.fates.is_empty() {
            self.recorder.note(|tape| {
                crash.shorten();
                tape.crashes.push(crash);
            });
        }
    }

    /// Performs a random prefix of each job, and randomly decides whether each unsynced operation is kept, lost or
    /// torn.
    fn draw_crash(&self, disk: &mut SimDisk, jobs: &[Job], stream: &mut Stream) -> Crash {
        let done = partially_perform_jobs(disk, jobs, stream);
        let is_random = self.is_torn && !stream.one_in(4);
        let mode = if is_random { CrashMode::Random } else { CrashMode::LoseAll };
        let fates = disk.draw_fates(mode, stream.rng());
        Crash { node: self.node, ordinal: self.failures, done, fates }
    }

    /// Replays a power failure from the replay tape: performs the recorded prefix of each job, and returns the recorded
    /// outcomes of the unsynced operations.
    fn replay_crash(&self, line: &Crash, disk: &mut SimDisk, jobs: &[Job]) -> Crash {
        let counts = line.done.iter().copied().chain(std::iter::repeat(0));
        let done = jobs.iter().zip(counts);
        let done = done.map(|(job, count)| perform_job_prefix(disk, job, count)).collect();
        let fates = (0..disk.pending().len()).map(|at| line.fate(at)).collect();
        Crash { node: self.node, ordinal: self.failures, done, fates }
    }
}

/// Performs a random prefix of each interrupted write job, and returns the lengths of the prefixes.
pub(super) fn partially_perform_jobs(
    disk: &mut SimDisk,
    jobs: &[Job],
    stream: &mut Stream,
) -> Vec<u64> {
    let count = |job: &Job| stream.below(job.ops.len() + 1) as u64;
    let counts: Vec<u64> = jobs.iter().map(count).collect();
    jobs.iter().zip(counts).map(|(job, count)| perform_job_prefix(disk, job, count)).collect()
}

/// Performs up to `count` operations of a job, and returns `count` capped at the job's length. An error ends the job
/// silently, because the process is gone.
pub(super) fn perform_job_prefix(disk: &mut SimDisk, job: &Job, count: u64) -> u64 {
    let count = usize::try_from(count).unwrap_or(usize::MAX).min(job.ops.len());
    let _ = job.ops[..count].iter().try_for_each(|op| disk.perform(op).map(drop));
    count as u64
}
