//! A machine's disk, with its jobs in progress and its pending faults.
//!
//! Owns the order and completion times of jobs, and carries out damage. Never decides whether damage is allowed;
//! `queues::damage` does. Next: `power` for which writes survive a crash.

use super::power::{self, PowerFailures};
use crate::checkers::oracle::durable::Durable;
use crate::hardware::damage::{DamageCause, DamageLocation, Decay};
use crate::hardware::disk::{SimDisk, UnsyncedOutcome};
use crate::scenario::Scenario;
use crate::scenario::tape::{Damage, Recorder};
use crate::support::streams::Stream;
use crate::support::wire::{FifoLink, transfer_time_us};
use crate::worlds::slow_io::SlowIo;
use engine::ids::{LogIndex, NodeId};
use engine::storage::disk::{Disk, DiskOp, Job, JobDone, JobId, Lane};
use engine::storage::{Identity, Store};

/// Chooses where a machine's disk is damaged: as recorded on the replay tape, or else randomly from the seed.
#[derive(Debug)]
pub(super) struct DamagePicker {
    node: u64,
    taped: Vec<Damage>,
    /// The damage attempted so far, in order.
    faults: Vec<DamageCause>,
    recorder: Recorder,
}

impl DamagePicker {
    pub(super) fn new(scenario: &Scenario, node: NodeId, recorder: &Recorder) -> Self {
        let taped = scenario.tape.iter().flat_map(|tape| &tape.damages);
        let taped = taped.filter(|damage| damage.node == node.0).copied().collect();
        Self { node: node.0, taped, faults: Vec::new(), recorder: recorder.clone() }
    }

    /// Counts an attempt to damage the disk, even one that finds no bytes to damage.
    pub(super) fn record_damage_attempt(&mut self, harm: DamageCause) {
        self.faults.push(harm);
    }

    /// Picks the disk location that the latest fault of kind `harm` damages. Consumes random numbers even when
    /// replaying a tape, so that later random choices stay the same.
    fn pick_target(
        &self,
        disk: &mut SimDisk,
        harm: DamageCause,
        stream: &mut Stream,
    ) -> Option<Damage> {
        let drawn = DamageLocation::draw(disk, harm, stream);
        let ordinal = self.faults.iter().filter(|other| **other == harm).count() as u64;
        let is_it = |line: &&Damage| (line.harm, line.ordinal) == (harm, ordinal);
        let taped = self.taped.iter().find(is_it).copied();
        taped.or_else(|| drawn.map(|spot| Damage { node: self.node, harm, ordinal, spot }))
    }

    /// Records damage on the replay tape.
    fn record_on_tape(&self, damage: Damage) {
        self.recorder.note(|tape| tape.damages.push(damage));
    }
}

/// The disk faults that affect upcoming jobs.
#[derive(Default, Debug)]
pub(super) struct Faults {
    /// Disk jobs take this much longer.
    pub(super) slow_us: u64,
    /// A pending power failure: the number of operations of the next write job that precede it, and the downtime in
    /// milliseconds.
    pub(super) crash_after: Option<(u64, u64)>,
    /// Whether the next write job fails.
    pub(super) fails_next_job: bool,
    /// How many more write jobs a pending misdirected-write fault may try to hit before it is dropped.
    pub(super) misdirects: u32,
    /// Whether the next write job is misdirected, that is, lands in the wrong place.
    pub(super) misdirects_next_job: bool,
}

/// The disk of one machine, which persists across restarts of its process.
#[derive(Debug)]
pub(super) struct Drive {
    pub(super) faults: Faults,
    pub(super) slow_io: SlowIo,
    /// Chooses where the disk is damaged.
    pub(super) aim: DamagePicker,
    /// Decides which unsynced writes survive a power failure.
    pub(super) power: PowerFailures,
    /// Whether a fault makes the disk acknowledge syncs without making anything durable.
    pub(super) is_lying: bool,
    /// Whether the disk was ever damaged.
    pub(super) is_struck: bool,
    /// What was durable before each recovery of the damaged disk, which may have lost some of it.
    pub(super) formerly_durable: Vec<Durable>,
    pub(super) durable_index_max: LogIndex,
    /// Whether the node was restarted after convergence to find hidden damage.
    pub(super) is_rechecked: bool,
    pub(super) disk: SimDisk,
    /// The entries that are durable on the disk.
    pub(super) durable: Durable,
    /// The disk's random number stream; replaced whenever the node's process starts or stops.
    pub(super) stream: Stream,
    /// The disk jobs that are under way, in order.
    jobs: Vec<Job>,
    /// When the last queued write job completes.
    write_lane_free_us: u64,
    /// When all queued jobs are complete.
    pub(super) busy_until_us: u64,
    /// Models the disk's read bandwidth.
    reads: FifoLink,
    /// Whether a job was made to fail, or the scenario makes all syncs do nothing.
    has_failed: bool,
}

impl Drive {
    /// A disk with a freshly made data directory.
    pub(super) fn new(
        scenario: &Scenario,
        id: NodeId,
        identity: &Identity,
        recorder: &Recorder,
    ) -> Self {
        let mut disk = SimDisk::new();
        Store::format(&mut disk, identity).expect("an empty disk without faults");
        disk.set_sync_lying(scenario.disk.lying_sync);
        Self {
            faults: Faults::default(),
            slow_io: SlowIo::default(),
            aim: DamagePicker::new(scenario, id, recorder),
            power: PowerFailures::new(scenario, id, recorder),
            is_lying: false,
            is_struck: false,
            durable_index_max: LogIndex::ZERO,
            formerly_durable: Vec::new(),
            is_rechecked: false,
            disk,
            durable: Durable::default(),
            stream: Stream::of(scenario.seed, "node", id.0),
            jobs: Vec::new(),
            write_lane_free_us: 0,
            busy_until_us: 0,
            reads: FifoLink::default(),
            has_failed: scenario.disk.lying_sync,
        }
    }

    /// Aborts the disk jobs of a process that has ended. Added latency and pending misdirected writes stay in effect.
    pub(super) fn stop(&mut self, is_power_lost: bool) {
        let writes: Vec<Job> = self.jobs.drain(..).filter(|job| job.lane == Lane::Write).collect();
        if is_power_lost {
            self.power.apply_power_failure(&mut self.disk, &writes, &mut self.stream);
        } else {
            power::partially_perform_jobs(&mut self.disk, &writes, &mut self.stream);
        }
        let Faults { slow_us, misdirects, .. } = self.faults;
        self.faults = Faults { slow_us, misdirects, ..Faults::default() };
        (self.write_lane_free_us, self.busy_until_us) = (0, 0);
        self.reads = FifoLink::default();
    }

    /// Ends all active and pending faults.
    pub(super) fn clear_faults(&mut self) {
        self.disk.set_room(None);
        self.disk.mend();
        // The job that was to fail may have ended earlier, on a full disk.
        let was_pending = self.disk.cancel_failure();
        engine::probes::Probe("an injected disk error is still pending when the faults end")
            .hit_if(was_pending);
        self.faults = Faults::default();
        if self.is_lying {
            self.set_syncs_ignored(false);
        }
    }

    /// How long a job's reads take, including the wait for earlier reads. A rate of 0 means unlimited.
    pub(super) fn read_latency_us(&mut self, now_us: u64, job: &Job, bytes_per_second: u64) -> u64 {
        let bytes = job.ops.iter().map(|op| self.disk.bytes_read_by(op)).sum();
        match transfer_time_us(bytes, bytes_per_second) {
            0 => 0,
            busy_us => self.reads.enqueue_transfer(now_us, busy_us).end - now_us,
        }
    }

    /// Queues a disk job and returns its completion time. Write jobs complete in submission order.
    pub(super) fn submit(&mut self, now_us: u64, latency_us: u64, job: Job) -> u64 {
        let mut done_us = match job.lane {
            Lane::Write => self.write_lane_free_us.max(now_us),
            Lane::Read => now_us,
        };
        job.ops.iter().for_each(|op| done_us += self.slow_io.delay_us(done_us, job.lane, op));
        done_us += latency_us + self.faults.slow_us;
        if job.lane == Lane::Write {
            self.write_lane_free_us = done_us;
        }
        self.busy_until_us = self.busy_until_us.max(done_us);
        self.jobs.push(job);
        done_us
    }

    fn index_of_job(&self, id: JobId) -> Option<usize> {
        self.jobs.iter().position(|job| job.id == id)
    }

    /// Performs all operations of a job at its completion time. The process cannot observe when a write really happens,
    /// so a crash before that time can be simulated as a crash before or during the job.
    pub(super) fn perform(&mut self, id: JobId) -> Option<JobDone> {
        let job = self.jobs.remove(self.index_of_job(id)?);
        let has_write = job.ops.iter().any(|op| matches!(op, DiskOp::Write { .. }));
        if job.lane == Lane::Write && has_write && std::mem::take(&mut self.faults.fails_next_job) {
            self.has_failed = true;
            self.disk.fail_after(self.stream.below(job.ops.len()) as u64, false);
        }
        let is_misdirected =
            job.lane == Lane::Write && std::mem::take(&mut self.faults.misdirects_next_job);
        let done = if is_misdirected {
            self.perform_misdirected(&job)
        } else {
            job.perform(&mut self.disk)
        };
        if job.lane == Lane::Write && done.result.is_ok() {
            self.durable.synced();
        }
        Some(done)
    }

    /// If the power is to fail during this job, performs its first operations and returns the outage in milliseconds.
    pub(super) fn interrupt_job(&mut self, id: JobId) -> Option<u64> {
        let (count, for_ms) = self.faults.crash_after?;
        let place = self.index_of_job(id).filter(|place| self.jobs[*place].lane == Lane::Write)?;
        power::perform_job_prefix(&mut self.disk, &self.jobs.remove(place), count);
        Some(for_ms)
    }

    /// Performs a job, but sends its last write to a wrong disk offset.
    fn perform_misdirected(&mut self, job: &Job) -> JobDone {
        let last = job.ops.iter().rposition(|op| matches!(op, DiskOp::Write { .. }));
        for (at, op) in job.ops.iter().enumerate() {
            let is_misdirected = Some(at) == last && self.try_misdirect_write(op);
            if !is_misdirected && let Err(error) = self.disk.perform(op) {
                return job.failed_at(at, error);
            }
        }
        JobDone { id: job.id, result: Ok(Vec::new()), rest: Vec::new() }
    }

    /// Tries to send a write to a wrong disk offset, and returns whether it did.
    fn try_misdirect_write(&mut self, op: &DiskOp) -> bool {
        let damage = self.aim.pick_target(&mut self.disk, DamageCause::Misdirect, &mut self.stream);
        let struck = damage.filter(|it| it.spot.misdirect(&mut self.disk, op).is_some());
        struck.map(|damage| self.aim.record_on_tape(damage)).is_some()
    }

    /// Whether a fault has ever made the disk fail.
    pub(super) fn has_ever_failed(&self) -> bool {
        self.has_failed || self.is_struck
    }

    /// Damages durable bytes and describes where; `None` if there is no suitable file.
    pub(super) fn corrupt_durable_bytes(&mut self, how: Decay) -> Option<String> {
        let damage =
            self.aim.pick_target(&mut self.disk, DamageCause::Decay(how), &mut self.stream)?;
        let what = damage.spot.decay(&mut self.disk, how)?;
        self.aim.record_on_tape(damage);
        Some(what)
    }

    /// The disk as [`corrupt_durable_bytes`](Self::corrupt_durable_bytes) would leave it.
    pub(super) fn preview_corruption(&self, how: Decay) -> SimDisk {
        let (mut disk, mut stream) = (self.disk.clone(), self.stream.clone());
        if let Some(damage) = self.aim.pick_target(&mut disk, DamageCause::Decay(how), &mut stream)
        {
            damage.spot.decay(&mut disk, how);
        }
        disk
    }

    /// Replaces the disk with an empty one.
    pub(super) fn wipe_disk(&mut self) {
        self.disk.vanish();
        self.disk.set_sync_lying(self.is_lying);
    }

    /// Sets whether syncs do nothing. When syncs work again, all earlier writes become durable.
    pub(super) fn set_syncs_ignored(&mut self, is_lying: bool) {
        self.is_lying = is_lying;
        if !is_lying {
            self.disk.crash_with(|_, _| UnsyncedOutcome::Kept);
        }
        self.disk.set_sync_lying(is_lying);
    }

    /// Whether a write job has been submitted and has not completed yet.
    pub(super) fn is_about_to_write(&self) -> bool {
        self.jobs.iter().any(|job| job.lane == Lane::Write)
    }
}
