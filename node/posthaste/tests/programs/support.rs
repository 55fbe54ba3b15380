//! Real node processes for tests: started, watched through their log, and killed at the end.

use client::{Client, Options};
use engine::ids::{ClusterId, NodeId};
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Nothing in these tests takes this long unless it hangs.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

/// The server that is tested.
pub(crate) const SERVER: &str = env!("CARGO_BIN_EXE_posthasted");

/// The server's binary with these arguments.
pub(crate) fn command<S: AsRef<OsStr>>(arguments: &[S]) -> Command {
    command_of(Path::new(SERVER), arguments)
}

/// A server with these arguments.
fn command_of<S: AsRef<OsStr>>(server: &Path, arguments: &[S]) -> Command {
    let mut command = Command::new(server);
    command.args(arguments).env_remove("RUST_LOG").stdin(Stdio::null());
    command
}

/// Runs the binary to its end.
pub(crate) fn run<S: AsRef<OsStr>>(arguments: &[S]) -> Output {
    output_of(command(arguments))
}

/// Runs a program and returns its output; kills it after a timeout.
fn output_of(mut command: Command) -> Output {
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let (pid, (ended, is_ended)) = (Pid::from_child(&child), channel::<()>());
    std::thread::spawn(move || {
        if is_ended.recv_timeout(3 * PATIENCE) == Err(RecvTimeoutError::Timeout) {
            kill_process(pid, Signal::KILL).unwrap();
        }
    });
    let output = child.wait_with_output().unwrap();
    drop(ended);
    output
}

/// Polls until the condition holds; panics after a timeout.
pub(crate) async fn until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !is_so().await {
        assert!(start.elapsed() < 3 * PATIENCE, "timed out waiting until: {what}");
    }
}

/// Runs `posthaste` to its end.
pub(crate) fn posthaste(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_posthaste"));
    command.args(arguments).env_remove("POSTHASTE_NODES").stdin(Stdio::null());
    output_of(command)
}

/// What a process that ended wrote to standard error.
pub(crate) fn complaint(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

/// A running node.
pub(crate) struct Process {
    child: Child,
    lines: Receiver<String>,
}

impl Process {
    pub(crate) fn start<S: AsRef<OsStr>>(arguments: &[S], flags: &[&str]) -> Self {
        let mut command = command(arguments);
        command.args(flags);
        Self::spawn(command)
    }

    pub(crate) fn spawn(mut command: Command) -> Self {
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let log = BufReader::new(child.stderr.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in log.lines().map_while(Result::ok) {
                eprintln!("{line}");
                let _ = sender.send(line);
            }
        });
        Self { child, lines }
    }

    /// Waits for a line of the log that contains `what`.
    pub(crate) fn wait_for_line(&self, what: &str) -> String {
        let start = Instant::now();
        loop {
            // Bound the total wait too, as other lines may keep arriving.
            let left = (3 * PATIENCE).saturating_sub(start.elapsed());
            let line = self.lines.recv_timeout(left.min(PATIENCE));
            let line = line.unwrap_or_else(|_| panic!("no line with {what:?} in the node's log"));
            if line.contains(what) {
                return line;
            }
        }
    }

    pub(crate) fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Waits for the process to exit.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        self.child.wait().unwrap()
    }

    pub(crate) fn terminate(&mut self) -> ExitStatus {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        self.child.wait().unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A cluster on this machine.
pub(crate) struct Cluster {
    pub(crate) id: ClusterId,
    pub(crate) addresses: Vec<String>,
    /// The program of nodes that are started from now on.
    pub(crate) server: PathBuf,
    /// The number of founding nodes.
    founders: usize,
    processes: Vec<Option<Process>>,
    home: TempDir,
}

impl Cluster {
    /// Initialises nodes on free ports by the command line, and starts none.
    pub(crate) fn init(count: usize) -> Self {
        let addresses = free_addresses(count);
        Self::init_at(addresses)
    }

    pub(crate) fn init_at(addresses: Vec<String>) -> Self {
        Self::init_by(Path::new(SERVER), addresses)
    }

    /// Initialises nodes of another build.
    pub(crate) fn init_by(server: &Path, addresses: Vec<String>) -> Self {
        let (server, home) = (server.to_owned(), tempfile::tempdir().unwrap());
        let founders = addresses.len();
        let processes = addresses.iter().map(|_| None).collect();
        let id = ClusterId([0; 16]);
        let mut cluster = Self { id, addresses, server, founders, processes, home };
        let mut id = "new".to_owned();
        for node in 1..=founders as u64 {
            id = cluster.init_node(NodeId(node), &id);
        }
        cluster.id = ClusterId(uuid::Uuid::parse_str(&id).unwrap().into_bytes());
        cluster
    }

    /// Initialises a founder by the command line, and returns the cluster's id.
    pub(crate) fn init_node(&self, node: NodeId, cluster: &str) -> String {
        let (data, node) = (self.data(node), node.to_string());
        let mut arguments = ["init", "--data", &data, "--cluster", cluster, "--node", &node]
            .map(str::to_owned)
            .to_vec();
        let founders = self.addresses[..self.founders].iter().enumerate();
        arguments.extend(founders.map(|(at, address)| format!("--member={}={address}", at + 1)));
        let output = command_of(&self.server, &arguments).output().unwrap();
        assert!(output.status.success(), "{}", complaint(&output));
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines().next().unwrap().strip_prefix("cluster ").unwrap().to_owned()
    }

    pub(crate) fn start(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::init(count);
        cluster.start_all(flags);
        cluster
    }

    pub(crate) fn start_all(&mut self, flags: &[&str]) {
        for node in 1..=self.addresses.len() as u64 {
            self.start_node(NodeId(node), flags);
        }
    }

    pub(crate) fn start_node(&mut self, node: NodeId, flags: &[&str]) {
        let mut command = command_of(&self.server, &["start", "--data", &self.data(node)]);
        command.args(flags);
        let process = Process::spawn(command);
        process.wait_for_line("log recovered");
        *self.place(node) = Some(process);
    }

    /// Starts a node that was removed, and waits until it says so.
    pub(crate) fn restart_removed(&mut self, node: NodeId) {
        let process = Process::start(&["start", "--data", &self.data(node)], &[]);
        process.wait_for_line("REMOVED from the cluster, by entry");
        *self.place(node) = Some(process);
    }

    /// Starts `join` for a new node, and waits until it has its place.
    pub(crate) fn begin_to_join(&mut self, flags: &[&str]) -> NodeId {
        let node = self.make_room(free_addresses(1).remove(0));
        self.join_again(node, flags);
        node
    }

    pub(crate) fn make_room(&mut self, address: String) -> NodeId {
        self.addresses.push(address);
        self.processes.push(None);
        NodeId(self.addresses.len() as u64)
    }

    /// A new node joins at this address, and has become a voter when this returns.
    pub(crate) fn join_at(&mut self, address: String) -> NodeId {
        let node = self.make_room(address);
        self.join_again(node, &[]);
        self.process(node).wait_for_line(&format!("promoted: node {node} "));
        node
    }

    /// The machine of `old` joins with its address and directory, and has become the voter `new` when
    /// this returns.
    pub(crate) fn join_as(&mut self, old: NodeId, new: NodeId) {
        let process = Process::start(&self.join_arguments(old), &[]);
        process.wait_for_line(&format!("promoted: node {new} "));
        *self.place(old) = Some(process);
    }

    /// Runs `join` for this node, keeping its directory.
    pub(crate) fn join_again(&mut self, node: NodeId, flags: &[&str]) {
        let process = Process::start(&self.join_arguments(node), flags);
        process.wait_for_line(&format!("log recovered node={node} "));
        *self.place(node) = Some(process);
    }

    /// A new node joins, and has become a voter when this returns.
    pub(crate) fn join(&mut self) -> NodeId {
        self.join_at(free_addresses(1).remove(0))
    }

    /// The arguments of `posthasted join` for a node.
    pub(crate) fn join_arguments(&self, node: NodeId) -> Vec<String> {
        let at = usize::try_from(node.0).unwrap() - 1;
        let mut arguments = ["join", "--data", &self.data(node), "--address", &self.addresses[at]]
            .map(str::to_owned)
            .to_vec();
        let (before, after) = (&self.addresses[..at], &self.addresses[at + 1..]);
        for address in before.iter().chain(after) {
            arguments.extend(["--cluster-address".to_owned(), address.clone()]);
        }
        arguments
    }

    pub(crate) fn kill(&mut self, node: NodeId) {
        self.place(node).take().unwrap().kill();
    }

    /// All at once: none is waited for before the last is killed.
    pub(crate) fn kill_all(&mut self) {
        for process in self.processes.iter_mut().flatten() {
            process.child.kill().unwrap();
        }
        self.processes.iter_mut().for_each(|process| *process = None);
    }

    pub(crate) fn process(&mut self, node: NodeId) -> &mut Process {
        self.place(node).as_mut().unwrap()
    }

    fn place(&mut self, node: NodeId) -> &mut Option<Process> {
        &mut self.processes[usize::try_from(node.0).unwrap() - 1]
    }

    pub(crate) fn data(&self, node: NodeId) -> String {
        let data: PathBuf = self.home.path().join(node.to_string());
        data.to_str().unwrap().to_owned()
    }

    pub(crate) async fn connect(&self) -> Client {
        let options = Options { cluster: Some(self.id), timeout: PATIENCE, ..Options::default() };
        Client::connect(&self.addresses, options).await.unwrap()
    }

    /// Waits for a leader, and says which node it is.
    pub(crate) async fn leader(&self, client: &Client) -> NodeId {
        let mut view = client.nodes();
        while view.leader.is_none() {
            view =
                tokio::time::timeout(PATIENCE, client.nodes_changed(&view)).await.unwrap().unwrap();
        }
        view.leader.unwrap()
    }
}

/// Free ports, none of them given out twice: a test may stop its nodes for a while, and another must not take their
/// ports then. They lie below those of `posthasted cluster`, which lie below those of outgoing connections.
pub(crate) fn free_addresses(count: usize) -> Vec<String> {
    const PORTS: std::ops::Range<usize> = 10_000..20_000;
    // Tests of another checkout may run, too.
    static FIRST: LazyLock<usize> = LazyLock::new(|| getrandom::u32().unwrap() as usize);
    static GIVEN_OUT: AtomicUsize = AtomicUsize::new(0);
    let mut held = Vec::new();
    while held.len() < count {
        let ordinal = FIRST.wrapping_add(GIVEN_OUT.fetch_add(1, Ordering::Relaxed));
        let port = u16::try_from(PORTS.start + ordinal % PORTS.len()).unwrap();
        held.extend(TcpListener::bind(("127.0.0.1", port)).ok());
    }
    held.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect()
}
