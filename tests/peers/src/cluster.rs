//! The server processes of one sample, with their loopback ports and their temporary directory.

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs::File;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

pub const NODES: usize = 3;
const READY_TIMEOUT: Duration = Duration::from_secs(180);

/// Dropping it kills the processes and removes their data.
pub struct Cluster {
    pub client_ports: [u16; NODES],
    pub peer_ports: [u16; NODES],
    pub helper_port: u16,
    /// Each with the index of its node; a helper has the index `NODES`.
    processes: Vec<(usize, Child)>,
    directory: TempDir,
}

impl Cluster {
    pub fn new(parent: &Path) -> Result<Self> {
        let directory =
            TempDir::with_prefix_in("peerbench-", parent).context("cannot write to --dir")?;
        let (mut ports, mut listeners) = ([0; 2 * NODES + 1], Vec::new());
        for port in &mut ports {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            *port = listener.local_addr()?.port();
            listeners.push(listener);
        }
        let [a, b, c, d, e, f, helper_port] = ports;
        Ok(Self {
            client_ports: [a, b, c],
            peer_ports: [d, e, f],
            helper_port,
            processes: Vec::new(),
            directory,
        })
    }

    pub fn addresses(&self) -> [String; NODES] {
        self.client_ports.map(|port| format!("127.0.0.1:{port}"))
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn path(&self, node: usize, extension: &str) -> PathBuf {
        self.directory().join(format!("n{node}.{extension}"))
    }

    pub fn pids(&self) -> impl Iterator<Item = u32> {
        self.processes.iter().map(|(_, child)| child.id())
    }

    pub fn spawn(&mut self, node: usize, command: &mut Command) -> Result<()> {
        let log = File::create(self.path(node, "log"))?;
        let child = command
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn();
        self.processes.push((
            node,
            child.with_context(|| format!("cannot start {:?}", command.get_program()))?,
        ));
        Ok(())
    }

    pub fn kill(&mut self, node: usize) {
        for (_, mut child) in self.processes.extract_if(.., |it| it.0 == node) {
            // The id of a process that has been reaped may belong to another by now.
            if matches!(child.try_wait(), Ok(None))
                && kill_process_group(Pid::from_child(&child), Signal::KILL).is_ok()
            {
                let _ = child.wait();
            }
        }
    }

    /// Repeats `attempt` until it succeeds, and fails as soon as a server has exited.
    pub async fn retry<T>(&mut self, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
        let began = Instant::now();
        loop {
            for (node, child) in &mut self.processes {
                if let Some(status) = child.try_wait()? {
                    bail!("server {node} has exited with {status}");
                }
            }
            match attempt().await {
                Err(_) if began.elapsed() < READY_TIMEOUT => {
                    tokio::time::sleep(Duration::from_millis(100)).await
                }
                result => return result,
            }
        }
    }

    /// Keeps earlier writes out of a measurement.
    pub fn sync_disk(&self) -> Result<()> {
        Ok(rustix::fs::syncfs(File::open(self.directory())?)?)
    }

    pub fn print_log_tails(&self) {
        for node in 0..=NODES {
            let log = std::fs::read_to_string(self.path(node, "log")).unwrap_or_default();
            for line in log.lines().skip(log.lines().count().saturating_sub(10)) {
                eprintln!("server {node}: {line}");
            }
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        (0..=NODES).for_each(|node| self.kill(node));
    }
}

/// Runs a short command, and returns its standard output.
pub fn output_of(command: &mut Command) -> Result<String> {
    let output =
        command.output().with_context(|| format!("cannot run {:?}", command.get_program()))?;
    if !output.status.success() {
        bail!("{command:?} has failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8(output.stdout)?)
}
