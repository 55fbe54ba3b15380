//! The server's disk interface, implemented on a simulated disk: jobs take simulated time, one operation after another.
//!
//! A job's operations are performed one by one, each after its latency, so that a crash finds the
//! disk between any two of them. The disk itself belongs to the machine and outlives the process.
//! Next: `crate::disk` for what a power failure does to what was not synced.

use super::world::{MachineHandle, kind};
use crate::scenario::{CLUSTER, GROUP};
use crate::support::wire::transfer_time_us;
use crate::worlds::real_nodes::node_index;
use crate::worlds::real_nodes::pause::pause_us;
use bytes::Bytes;
use engine::record::{ChecksumSeed, Record};
use engine::storage::disk::{Disk, DiskError, DiskOp, FileName, Job, JobDone, Lane};
use madsim_tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use node::DiskPort;

/// A node process's handle on its machine's simulated disk.
#[derive(Debug)]
pub(super) struct MachineDisk {
    port: MachineHandle,
    running: Option<JobChannels>,
}

#[derive(Debug)]
struct JobChannels {
    done: UnboundedSender<JobDone>,
    writes: UnboundedSender<Job>,
}

impl MachineDisk {
    pub(super) fn new(port: MachineHandle) -> Self {
        Self { port, running: None }
    }
}

impl DiskPort for MachineDisk {
    type Recovery = MachineHandle;

    fn recovery(&mut self) -> &mut MachineHandle {
        &mut self.port
    }

    fn start(&mut self, done: UnboundedSender<JobDone>) {
        let (writes, jobs) = unbounded_channel();
        drop(madsim_tokio::spawn(self.port.clone().perform_all(jobs, done.clone())));
        self.running = Some(JobChannels { done, writes });
    }

    fn submit(&mut self, job: Job) {
        let running = self.running.as_ref().expect("jobs follow the start");
        self.port.report_records_to_oracle(&job);
        match job.lane {
            // Sending fails only if the process has ended, and then nothing waits for the job.
            Lane::Write => drop(running.writes.send(job)),
            Lane::Read => {
                let (port, done) = (self.port.clone(), running.done.clone());
                drop(madsim_tokio::spawn(async move { port.perform_job(job, &done).await }));
            }
        }
    }
}

impl MachineHandle {
    async fn perform_all(self, mut jobs: UnboundedReceiver<Job>, done: UnboundedSender<JobDone>) {
        while let Some(job) = jobs.recv().await {
            self.perform_job(job, &done).await;
        }
    }

    async fn perform_job(&self, job: Job, done: &UnboundedSender<JobDone>) {
        let mut reads = Vec::new();
        for (at, op) in job.ops.iter().enumerate() {
            pause_us(self.latency_us(job.lane, op)).await;
            match self.perform_with_faults(op) {
                Ok(bytes) if op.brings_bytes() => reads.push(bytes),
                Ok(_) => {}
                Err(error) => return self.report(done, job.failed_at(at, error)),
            }
        }
        self.report(done, JobDone { id: job.id, result: Ok(reads), rest: Vec::new() });
    }

    fn report(&self, done: &UnboundedSender<JobDone>, report: JobDone) {
        let numbers = [report.id.0, u64::from(report.result.is_ok())];
        self.shared.lock().hash_event(kind::DISK, self.node, numbers);
        drop(done.send(report));
    }

    fn latency_us(&self, lane: Lane, op: &DiskOp) -> u64 {
        let world = &mut *self.shared.lock();
        let (now_us, machine) = (world.now_us(), &mut world.machines[node_index(self.node)]);
        let rate = world.physics.read_bytes_per_second;
        let reads_us = match transfer_time_us(machine.disk.bytes_read_by(op), rate) {
            0 => 0,
            busy_us => machine.reads.enqueue_transfer(now_us, busy_us).end - now_us,
        };
        let delay_us = machine.slow_io.delay_us(now_us, lane, op);
        reads_us + delay_us + machine.disk_latency_us(&world.scenario, world.is_healed)
    }

    fn perform_with_faults(&self, op: &DiskOp) -> Result<Bytes, DiskError> {
        let mut world = self.shared.lock();
        let machine = world.machine(self.node);
        let is_change = matches!(op, DiskOp::Write { .. } | DiskOp::Sync { .. });
        if is_change && std::mem::take(&mut machine.fails_next_operation) {
            machine.has_broken_disk = true;
            machine.disk.fail_after(0, false);
        } else if world.misdirect(self.node, op) {
            return Ok(Bytes::new());
        }
        world.machine(self.node).disk.perform(op)
    }

    /// Passes the records of a write to the log-matching oracle.
    fn report_records_to_oracle(&self, job: &Job) {
        let seed = ChecksumSeed::of(CLUSTER, GROUP);
        let mut world = self.shared.lock();
        for op in &job.ops {
            let DiskOp::Write { parts, .. } = op else { continue };
            for part in parts {
                if let Ok(record) = Record::take(seed, &mut part.clone()) {
                    let now_us = world.now_us();
                    let result = world.committed.saw_record(now_us, &record);
                    world.record_if_violation(result);
                }
            }
        }
    }
}

impl Disk for MachineHandle {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError> {
        self.shared.lock().machine(self.node).disk.list()
    }

    fn perform(&mut self, op: &DiskOp) -> Result<Bytes, DiskError> {
        self.shared.lock().machine(self.node).disk.perform(op)
    }
}
