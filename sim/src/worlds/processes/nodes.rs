//! The processes of a cluster: initialised, started, killed, stopped and continued.
//!
//! Owns their data directories and logs. Ports are below the ephemeral range, so that no outgoing connection takes a
//! killed node's port. Next: `faults`, which controls the processes; `judge`, which reads their directories.

use crate::scenario::{GROUP, Scenario};
use crate::worlds::real_nodes::node_index;
use engine::ids::{ClusterId, NodeId};
use engine::limits::Limits;
use engine::record::Record;
use engine::storage::disk::JobId;
use engine::storage::{Identity, Store};
use node::DiskPort;
use node::disk::FileDisk;
use node::launcher::{KillOnDrop, free_ports};
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The size of each read of a node's Raft log, in bytes.
const READ_BYTES: usize = 1024 * 1024;

/// A node and its process.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) node: u64,
    /// Where the process listens, behind the proxy.
    pub(super) address: String,
    data: PathBuf,
    binary: PathBuf,
    flags: Vec<String>,
    process: Option<KillOnDrop>,
    /// The number of times that the node's process was started.
    pub(super) lives: u64,
}

pub(super) fn free_addresses(count: u64) -> Result<Vec<String>, String> {
    Ok(free_ports(count)?.iter().map(|port| format!("127.0.0.1:{port}")).collect())
}

/// Generates a cluster id from the founders and their advertised addresses.
pub(super) fn generate_cluster_id(founders: &[(NodeId, String)]) -> Result<ClusterId, String> {
    let mut random = [0; 8];
    getrandom::fill(&mut random)
        .map_err(|error| format!("the system gives no entropy for a cluster id: {error}"))?;
    Ok(ClusterId::mint(random, GROUP, founders))
}

impl Member {
    /// Makes a node's data directory in `home`. The node will listen at `address`; its peers use the proxy address
    /// listed in `identity`.
    pub(super) fn create_data_directory(
        home: &Path,
        binary: &Path,
        identity: &Identity,
        address: String,
        scenario: &Scenario,
    ) -> Result<Self, String> {
        let node = identity.node.0;
        let data = home.join(format!("node-{node}"));
        let failed =
            |error: &dyn std::fmt::Display| format!("cannot initialise node {node}: {error}");
        let mut disk = FileDisk::create(&data).map_err(|error| failed(&error))?;
        Store::format(disk.recovery(), identity).map_err(|error| failed(&error))?;
        let (binary, flags) = (binary.to_owned(), flags(scenario, node));
        Ok(Self { node, address, data, binary, flags, process: None, lives: 0 })
    }

    fn log_file_path(&self) -> PathBuf {
        self.data.with_extension("log")
    }

    /// Whether there is a process, running or stopped.
    pub(super) fn is_alive(&self) -> bool {
        self.process.is_some()
    }

    /// Starts the process, unless there is one; what it writes goes to its log file.
    pub(super) fn start(&mut self) -> Result<(), String> {
        if self.is_alive() {
            return Ok(());
        }
        let failed = |error| {
            format!("cannot start node {} with {}: {error}", self.node, self.binary.display())
        };

        let mut command = Command::new(&self.binary);
        command
            .args(["start", "--listen", &self.address])
            .args(&self.flags)
            .arg("--data")
            .arg(&self.data)
            .env_remove("RUST_LOG");
        let process =
            KillOnDrop::start_node(&mut command, &self.log_file_path()).map_err(failed)?;
        self.process = Some(process);
        self.lives += 1;
        Ok(())
    }

    /// Sends SIGKILL, which also kills a stopped process, and waits until the process is gone.
    pub(super) fn kill(&mut self) {
        self.process = None;
    }

    /// Sends SIGSTOP, which has no effect if the process is already stopped.
    pub(super) fn pause(&self) {
        self.signal(Signal::STOP);
    }

    /// Sends SIGCONT, which has no effect if the process is running.
    pub(super) fn resume(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        self.process.iter().for_each(|it| it.signal(signal));
    }

    /// If the process has exited without being killed, returns its exit status and the last lines of its log file.
    pub(super) fn exit_report(&mut self) -> Option<String> {
        let log = self.log_file_path();
        self.process.as_mut()?.exit_report(self.node, &log).inspect(|_| self.process = None)
    }

    /// Reads all records of the node's log, from the first entry on. The process must not be running.
    pub(super) fn records(&self) -> Result<Vec<Record>, String> {
        assert!(!self.is_alive(), "a live process locks its directory");
        let failed =
            |error: &dyn std::fmt::Display| format!("cannot read {}: {error}", self.data.display());
        let mut disk = FileDisk::open(&self.data).map_err(|error| failed(&error))?;
        let disk = disk.recovery();
        let identity = Store::read_identity(disk).map_err(|error| failed(&error))?;
        let (cluster, group, node) = (identity.cluster, identity.group, identity.node);
        let (store, recovered) = Store::open(disk, cluster, group, node, &Limits::default())
            .map_err(|error| failed(&error))?;
        let mut records = Vec::new();
        let end = recovered.last_index.next();
        let mut next = recovered.base.index.next();
        while next < end {
            let planned = store.plan_read(next, end, READ_BYTES, JobId(0));
            let (job, plan) = planned.ok_or_else(|| failed(&format!("entry {next} is missing")))?;
            let reads = job.perform(disk).result.map_err(|error| failed(&error))?;
            records.extend(plan.decode(store.record_seed(), &reads).map_err(|it| failed(&it))?);
            next = plan.end();
        }
        Ok(records)
    }
}

/// The scenario's dedup window, clamped to the range that a real node accepts.
pub(super) fn dedup_window_millis(scenario: &Scenario) -> u64 {
    scenario.engine.dedup_window_millis.clamp(1_000, 7 * 86_400_000)
}

/// The scenario's settings as flags of `node start`, clamped to the ranges that it accepts. Snapshots are off, because
/// the oracles need the whole log.
fn flags(scenario: &Scenario, node: u64) -> Vec<String> {
    const MIB: usize = 1024 * 1024;
    let engine = &scenario.engine;
    let election_ms = engine.election_timeout_ms.clamp(100, 60_000);
    let heartbeat_ms = engine.heartbeat_interval_ms.clamp(1, election_ms / 4);
    let flag = |name: &str, value: String| format!("--{name}={value}");
    let mut flags = vec![
        flag("election-timeout", format!("{election_ms}ms")),
        flag("heartbeat-interval", format!("{heartbeat_ms}ms")),
        flag("dedup-window", format!("{}ms", dedup_window_millis(scenario))),
        flag("body-bytes-max", engine.body_bytes_max.to_string()),
        flag("batch-bytes-target", engine.batch_bytes_target.to_string()),
        flag("inflight-entries-max", engine.inflight_entries_max.to_string()),
        flag("inflight-bytes-max", engine.inflight_bytes_max.max(MIB).to_string()),
        flag("uncommitted-bytes-max", engine.uncommitted_bytes_max.max(MIB).to_string()),
        flag("sessions-max", engine.sessions_max.to_string()),
        flag("waiting-requests-max", engine.waiting_requests_max.to_string()),
        flag("snapshot-log-bytes", "1024GiB".to_owned()),
        flag("reserve-bytes", "1MiB".to_owned()),
    ];
    if let Some(ppm) = engine.lease_drift_ppm {
        flags.push(flag("read-leases", format!("{}ppm", ppm.clamp(1, 100_000))));
    }
    let priority = engine.priorities.iter().cycle().nth(node_index(node));
    flags.extend(priority.map(|priority| flag("priority", priority.to_string())));
    flags
}
