//! A cluster of real node processes on this machine, for `cluster` and `demo`.
//!
//! Owns the child processes, none of which outlives this process. They are killed on drop, and if this process dies
//! abruptly, they stop when their standard input closes. Next: `cluster`, `demo`.

use super::start::env_var_names;
use super::{Failure, data};
use crate::disk::FileDisk;
use crate::launcher::{KillOnDrop, free_ports};
use crate::security::Secret;
use client::{Client, Options};
use engine::ids::{ClusterId, NodeId};
use engine::storage::Identity;
use rustix::process::Signal;
use server::bootstrap::{GROUP, generate_cluster_id};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// A node that has not stopped this long after the signal is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the processes are polled.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Where the data directories are.
pub(super) enum DataRoot {
    /// A temporary directory, removed on exit.
    Temporary(TempDir),
    /// A directory that the user named, kept on exit.
    Given(PathBuf),
}

impl DataRoot {
    /// The given directory, or else a temporary one.
    fn new(given: Option<PathBuf>) -> Result<Self, Failure> {
        if let Some(given) = given {
            return Ok(Self::Given(given));
        }
        let home = tempfile::Builder::new().prefix("posthaste-").tempdir();
        let home = home.map_err(|error| format!("cannot make a temporary directory: {error}"))?;
        Ok(Self::Temporary(home))
    }

    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Temporary(home) => home.path(),
            Self::Given(home) => home,
        }
    }

    /// Prevents a temporary directory from being removed on exit, and returns the path.
    pub(super) fn persist(self) -> PathBuf {
        match self {
            Self::Temporary(home) => home.keep(),
            Self::Given(home) => home,
        }
    }
}

/// The processes of a cluster. `members` comes before `home`, so that on drop the processes are killed before their
/// directory is removed.
pub(super) struct Nodes {
    pub(super) members: Vec<Member>,
    pub(super) cluster: ClusterId,
    pub(super) home: DataRoot,
}

/// One node of the local cluster, whose process may or may not be running.
pub(super) struct Member {
    pub(super) node: NodeId,
    pub(super) address: String,
    pub(super) data: PathBuf,
    /// The address of its HTTP listener.
    pub(super) http: Option<String>,
    /// The program that it runs, if not this one.
    pub(super) program: Option<PathBuf>,
    /// Variables to set in its environment.
    pub(super) environment: Vec<(String, String)>,
    process: Option<KillOnDrop>,
}

impl Nodes {
    /// Initialises `count` nodes in `home` on the loopback interface, from `first_port` on or on free ports, or
    /// reuses the nodes already there. Without a `home`, they get a temporary one.
    pub(super) fn prepare(
        home: Option<PathBuf>,
        count: u64,
        first_port: Option<u16>,
    ) -> Result<Self, Failure> {
        let home = DataRoot::new(home)?;
        let first = data_directory_of(home.path(), NodeId(1));
        let existing = if first.exists() { Some(data::open(&first)?.1) } else { None };
        let identity = match existing {
            Some(identity) if identity.members.len() as u64 == count => {
                check_port(&identity, first_port)?;
                identity
            }
            Some(identity) => {
                let (home, found) = (home.path().display(), identity.members.len());
                let hint = format!("give --nodes {found}, or another --data");
                return Err(format!("{home} holds a cluster of {found} nodes; {hint}").into());
            }
            None => initialise(home.path(), count, first_port)?,
        };
        let members = identity.members.iter().map(|(node, address)| Member {
            node: *node,
            address: address.clone(),
            data: data_directory_of(home.path(), *node),
            http: None,
            program: None,
            environment: Vec::new(),
            process: None,
        });
        Ok(Self { members: members.collect(), cluster: identity.cluster, home })
    }

    /// Secures the cluster, unless it is secured already.
    pub(super) fn ensure_cluster_secret(&self) -> Result<(), Failure> {
        let known = self.members.first().map(|first| Secret::of(&first.data)).transpose()?;
        let secret = known.flatten().map_or_else(Secret::mint, Ok)?;
        Ok(self.members.iter().try_for_each(|member| secret.keep(&member.data))?)
    }

    /// Gives every node an HTTP listener, from `first_port` on or on free ports.
    pub(super) fn listen_for_http(&mut self, first_port: Option<u16>) -> Result<(), Failure> {
        // Bind the nodes' own ports during the search: the nodes are not running yet, so those ports would look free.
        let _held: Vec<_> = self.addresses().iter().map(TcpListener::bind).collect();
        let count = self.members.len() as u64;
        let ports = match first_port {
            Some(first) => ports_from(first, count, "--sqs port")?,
            None => free_ports(count)?,
        };
        for (member, port) in self.members.iter_mut().zip(ports) {
            member.http = Some(format!("127.0.0.1:{port}"));
        }
        Ok(())
    }

    pub(super) fn start_all(&mut self) -> Result<(), Failure> {
        self.members.iter_mut().try_for_each(Member::start)
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.members.iter().map(|member| member.address.clone()).collect()
    }

    /// The member with this number, which must exist.
    pub(super) fn member(&mut self, node: NodeId) -> &mut Member {
        let found = self.members.iter_mut().find(|member| member.node == node);
        found.expect("a cluster names its members only")
    }

    /// Describes the first process that exited unexpectedly, with the end of its log.
    pub(super) fn describe_unexpected_exit(&mut self) -> Option<String> {
        self.members.iter_mut().find_map(Member::describe_unexpected_exit)
    }

    /// Fails if a process has exited unexpectedly.
    pub(super) fn check(&mut self) -> Result<(), Failure> {
        self.describe_unexpected_exit().map_or(Ok(()), |words| Err(words.into()))
    }

    /// Connects, and waits until there is a leader; fails if a node's process exits.
    pub(super) async fn wait_for_leader(&mut self) -> Result<(Client, NodeId), Failure> {
        let options = Options {
            timeout: Duration::from_secs(30),
            connect_timeout: Duration::from_secs(10),
            cluster: Some(self.cluster),
            ..Options::default()
        };
        let (first, addresses) = (self.members[0].data.clone(), self.addresses());
        let found = async {
            let client = data::connect(&first, &addresses, options).await?;
            let mut view = client.admin().nodes();
            loop {
                if let Some(leader) = view.leader {
                    return Ok((client, leader));
                }
                view = client.admin().nodes_changed(&view).await?;
            }
        };
        tokio::select! {
            biased;
            found = found => found,
            failure = async {
                loop {
                    self.check()?;
                    tokio::time::sleep(CHECK_INTERVAL).await;
                }
            } => failure,
        }
    }

    /// Sends SIGTERM to all nodes, and waits for them.
    pub(super) fn stop_all(&mut self) {
        self.members.iter().flat_map(|it| &it.process).for_each(|it| it.signal(Signal::TERM));
        let deadline = Instant::now() + STOP_TIMEOUT;
        for member in &mut self.members {
            while member.is_running() && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(5));
            }
            member.kill();
        }
    }
}

impl Member {
    /// Starts the process; what it writes goes to its log file.
    pub(super) fn start(&mut self) -> Result<(), Failure> {
        assert!(self.process.is_none(), "one process a node");
        let failed = |error| format!("cannot start node {}: {error}", self.node);

        let program =
            self.program.clone().map_or_else(std::env::current_exe, Ok).map_err(failed)?;
        let mut command = Command::new(program);
        for variable in env_var_names() {
            // Remove settings from the child's environment, where they would apply to every node alike.
            command.env_remove(variable);
        }
        command
            .envs(self.environment.iter().cloned())
            .arg("start")
            .arg("--data")
            .arg(&self.data)
            .args(self.http.iter().flat_map(|address| ["--http", address]))
            .args(["--http-stop-delay", "0s"]);
        let process = KillOnDrop::start_node(&mut command, &self.log_path()).map_err(failed)?;
        self.process = Some(process);
        Ok(())
    }

    pub(super) fn log_path(&self) -> PathBuf {
        self.data.with_extension("log")
    }

    pub(super) fn process_id(&self) -> Option<u32> {
        self.process.as_ref().map(|it| it.0.id())
    }

    /// Sends SIGKILL, and waits until the process has exited.
    pub(super) fn kill(&mut self) {
        self.process = None;
    }

    fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|it| matches!(it.0.try_wait(), Ok(None)))
    }

    /// If the process exited unexpectedly, returns its exit status and the last lines of its log.
    fn describe_unexpected_exit(&mut self) -> Option<String> {
        let log = self.log_path();
        self.process.as_mut()?.exit_report(self.node.0, &log).inspect(|_| self.process = None)
    }
}

fn data_directory_of(home: &Path, node: NodeId) -> PathBuf {
    home.join(format!("node-{node}"))
}

/// Fails if the requested port differs from the one that the cluster was created with.
fn check_port(identity: &Identity, first_port: Option<u16>) -> Result<(), Failure> {
    let Some(port) = first_port else { return Ok(()) };
    let own = &identity.address;
    if own.ends_with(&format!(":{port}")) {
        return Ok(());
    }
    let hint = "leave out --port, or give another --data";
    Err(format!("the first node there has the address {own} and not port {port}; {hint}").into())
}

fn initialise(home: &Path, count: u64, first_port: Option<u16>) -> Result<Identity, Failure> {
    let ports = match first_port {
        Some(first) => ports_from(first, count, "--port")?,
        None => free_ports(count)?,
    };
    let addresses = ports.iter().map(|port| format!("127.0.0.1:{port}"));
    let members: Vec<_> = (1..).map(NodeId).zip(addresses).collect();
    let cluster = generate_cluster_id(&members)?;
    let identity = |node| Identity::founder(cluster, GROUP, node, members.clone());
    // Create node 1's directory last: its presence shows that all the cluster's directories exist.
    for node in (1..=count).rev().map(NodeId) {
        let data = data_directory_of(home, node);
        data::format(&mut FileDisk::create(&data)?, &data, &identity(node))?;
    }
    Ok(identity(NodeId(1)))
}

/// `count` consecutive ports from `first`, if all are free. `flag` is where `first` came from.
fn ports_from(first: u16, count: u64, flag: &str) -> Result<Vec<u16>, Failure> {
    let ports: Vec<u16> = (first..=u16::MAX).zip(0..count).map(|(port, _)| port).collect();
    if (ports.len() as u64) < count {
        let highest = u64::from(u16::MAX) + 1 - count;
        return Err(format!("{count} nodes need a {flag} of at most {highest}").into());
    }
    for port in &ports {
        TcpListener::bind(("127.0.0.1", *port)).map_err(|error| {
            format!("cannot use port {port} of 127.0.0.1: {error}; give another {flag}")
        })?;
    }
    Ok(ports)
}
