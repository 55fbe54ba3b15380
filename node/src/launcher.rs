//! Child processes and their ports, for local clusters, the simulator's world of processes, and tests.

use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Lines of a failed node's log that are shown.
const LOG_TAIL_LINES: usize = 8;
/// Ports for local clusters. They are below the ephemeral range, so that no outgoing connection takes a node's port
/// while the node restarts.
const PORTS: std::ops::Range<u16> = 20_000..32_000;
/// Ports tried before giving up.
const PORT_ATTEMPTS_MAX: usize = 1_000;

/// A child process that is killed when this is dropped.
#[derive(Debug)]
pub struct KillOnDrop(pub Child);

impl KillOnDrop {
    /// Runs a command `start`, with its log appended to a file. The node also stops if this process dies abruptly.
    pub fn start_node(command: &mut Command, log: &Path) -> io::Result<Self> {
        let log = File::options().create(true).append(true).open(log)?;
        command
            .arg("--stop-with-parent")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .map(Self)
    }

    /// Does nothing if the process has exited.
    pub fn signal(&self, signal: Signal) {
        let _ = kill_process(Pid::from_child(&self.0), signal);
    }

    /// If the process of `node` has exited: its exit status, and the last lines of its log.
    pub fn exit_report(&mut self, node: u64, log: &Path) -> Option<String> {
        let status = self.0.try_wait().ok().flatten()?;
        let log = fs::read_to_string(log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let last = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n  ");
        Some(format!("node {node} exited with {status}; its last output:\n  {last}"))
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // Errors mean that the process has exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Finds free ports. Each stays bound until all are found, so that they differ.
pub fn free_ports(count: u64) -> Result<Vec<u16>, String> {
    let mut held = Vec::new();
    for _ in 0..PORT_ATTEMPTS_MAX {
        if held.len() as u64 == count {
            break;
        }
        let entropy =
            getrandom::u32().map_err(|error| format!("cannot choose a random port: {error}"))?;
        let width = u32::from(PORTS.end - PORTS.start);
        let port = PORTS.start + u16::try_from(entropy % width).expect("less than the width");
        held.extend(TcpListener::bind(("127.0.0.1", port)).ok().map(|listener| (port, listener)));
    }
    if (held.len() as u64) < count {
        let (first, last) = (PORTS.start, PORTS.end - 1);
        return Err(format!("cannot find {count} free ports on 127.0.0.1 from {first} to {last}"));
    }
    Ok(held.into_iter().map(|(port, _)| port).collect())
}
