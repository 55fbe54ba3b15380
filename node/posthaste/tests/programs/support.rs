//! Real node processes for tests: started, watched through their log, and killed at the end.

use client::admin::Cluster as View;
use client::{
    Accepted, Client, NewMessage, Options, Queue, QueueError, ReceiveMode, Received, SendOptions,
    Settled,
};
use engine::agreement::LEVEL_MAX;
use engine::ids::{ClusterId, NodeId};
use rustix::process::{Pid, Signal, kill_process};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read};
use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The timeout of every step in these tests; only a hang should reach it.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A lease of the default length.
pub(crate) const LEASE: ReceiveMode =
    ReceiveMode::Lease { millis: engine::limits::LEASE_MILLIS_DEFAULT };

/// The server that is tested.
pub(crate) const SERVER: &str = env!("CARGO_BIN_EXE_posthasted");

/// The server's binary with these arguments.
pub(crate) fn command<S: AsRef<OsStr>>(arguments: &[S]) -> Command {
    command_of(Path::new(SERVER), arguments)
}

/// A command that runs the binary `server` with these arguments.
fn command_of<S: AsRef<OsStr>>(server: &Path, arguments: &[S]) -> Command {
    let mut command = Command::new(server);
    command.args(arguments).env_remove("RUST_LOG").stdin(Stdio::null());
    command
}

/// Runs the server binary until it exits.
pub(crate) fn run<S: AsRef<OsStr>>(arguments: &[S]) -> Output {
    output_of(command(arguments))
}

/// Runs a program and returns its output; kills it after a timeout.
pub(crate) fn output_of(mut command: Command) -> Output {
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let (pid, (ended, is_ended)) = (Pid::from_child(&child), channel::<()>());
    std::thread::spawn(move || {
        if is_ended.recv_timeout(3 * TEST_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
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
        assert!(start.elapsed() < 3 * TEST_TIMEOUT, "timed out waiting until: {what}");
    }
}

/// Runs `posthaste` until it exits.
pub(crate) fn posthaste(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_posthaste"));
    command.args(arguments).env_remove("POSTHASTE_NODES").stdin(Stdio::null());
    output_of(command)
}

/// What a process that ended wrote to standard error.
pub(crate) fn stderr_of(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

/// The standard output of a process that must have succeeded.
#[track_caller]
pub(crate) fn stdout_of_success(output: &Output) -> String {
    assert!(output.status.success(), "{}", stderr_of(output));
    String::from_utf8(output.stdout.clone()).unwrap()
}

/// The standard error of a process that must have ended with this code.
#[track_caller]
pub(crate) fn stderr_of_failure(code: i32, output: &Output) -> String {
    assert_eq!(output.status.code(), Some(code), "{}", stderr_of(output));
    stderr_of(output)
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in: {text}");
}

/// The JSON object on each line.
pub(crate) fn parse_json_lines(lines: &str) -> Vec<serde_json::Value> {
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Parses the id of a newly created cluster from a command's output.
pub(crate) fn created_cluster_id(output: &Output) -> ClusterId {
    let text = stdout_of_success(output);
    let id = text.lines().find_map(|line| line.strip_prefix("cluster ")).unwrap();
    ClusterId(uuid::Uuid::parse_str(id).unwrap().into_bytes())
}

/// The `init` arguments that create a single-node cluster.
pub(crate) fn single_node_init_arguments(data: &str, address: &str) -> Vec<String> {
    let member = format!("--member=1={address}");
    ["init", "--data", data, "--cluster", "new", "--node", "1", &member].map(str::to_owned).to_vec()
}

pub(crate) fn options_with_test_timeout() -> Options {
    Options { timeout: TEST_TIMEOUT, ..Options::default() }
}

pub(crate) async fn connect_to(addresses: &[String], cluster: Option<ClusterId>) -> Client {
    Client::connect(addresses, Options { cluster, ..options_with_test_timeout() }).await.unwrap()
}

/// Waits until the client's view of its cluster meets the condition.
pub(crate) async fn wait_for_view(client: &Client, is_so: impl Fn(&View) -> bool) -> View {
    let mut view = client.admin().nodes();
    while !is_so(&view) {
        view = tokio::time::timeout(TEST_TIMEOUT, client.admin().nodes_changed(&view))
            .await
            .unwrap()
            .unwrap();
    }
    view
}

/// Waits until the cluster is at this build's feature level.
pub(crate) async fn wait_for_feature_level(client: &Client) {
    let is_current =
        async || client.admin().agreement().await.is_ok_and(|it| it.agreement.level == LEVEL_MAX);
    until("the feature level has risen", is_current).await;
}

/// Sends messages atomically, without options.
pub(crate) async fn send_all(
    queue: &Queue,
    messages: impl IntoIterator<Item = impl Into<NewMessage>>,
) -> Result<Vec<Accepted>, QueueError> {
    let batch = messages.into_iter().map(|it| (it.into(), SendOptions::default())).collect();
    queue.send_many(batch).await
}

/// Queues a send without options, and returns the future of its result.
pub(crate) async fn enqueue(queue: &Queue, message: NewMessage) -> PendingSend {
    let answer = queue.enqueue(vec![(message, SendOptions::default())]).await.unwrap();
    Box::pin(async move { Ok(answer.await?[0]) })
}

pub(crate) type PendingSend = Pin<Box<dyn Future<Output = Result<Accepted, QueueError>> + Send>>;

/// Acknowledges deliveries, and asserts that each acknowledgement takes effect.
pub(crate) async fn acknowledge_all(queue: &Queue, received: &[Received]) {
    let settlements = Vec::from_iter(received.iter().map(Received::acknowledgement));
    assert_eq!(queue.settle(&settlements).await.unwrap(), vec![Settled::Done; received.len()]);
}

pub(crate) use node::launcher::KillOnDrop;

/// A running program, and the lines that it prints.
pub(crate) struct Process {
    child: KillOnDrop,
    lines: Receiver<String>,
    /// Lines that came before the log was recovered, and that no test has read yet.
    early_lines: RefCell<VecDeque<String>>,
}

impl Process {
    pub(crate) fn start<S: AsRef<OsStr>>(arguments: &[S], flags: &[&str]) -> Self {
        let mut command = command(arguments);
        command.args(flags);
        Self::spawn(command)
    }

    pub(crate) fn spawn(mut command: Command) -> Self {
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let log = child.stderr.take().unwrap();
        Self::watch(child, log)
    }

    /// Starts `posthasted cluster`, which reports its status on standard output.
    pub(crate) fn start_local_cluster(flags: &[&str]) -> Self {
        let mut child = command(&["cluster"]).args(flags).stdout(Stdio::piped()).spawn().unwrap();
        let told = child.stdout.take().unwrap();
        Self::watch(child, told)
    }

    fn watch(child: Child, log: impl Read + Send + 'static) -> Self {
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(log).lines().map_while(Result::ok) {
                eprintln!("{line}");
                let _ = sender.send(line);
            }
        });
        Self { child: KillOnDrop(child), lines, early_lines: RefCell::default() }
    }

    /// Waits for a line of the log that contains `what`.
    pub(crate) fn wait_for_line(&self, what: &str) -> String {
        self.read_lines_up_to(what).pop_back().expect("the last one matches")
    }

    /// Waits until the node has recovered its log. Tasks that only need the other nodes may have ended by then.
    fn wait_for_recovery(&self) {
        let mut lines = self.read_lines_up_to("log recovered");
        lines.pop_back();
        self.early_lines.replace(lines);
    }

    fn read_lines_up_to(&self, what: &str) -> VecDeque<String> {
        let (start, mut lines) = (Instant::now(), VecDeque::new());
        loop {
            // Bound the total wait too, as other lines may keep arriving.
            let left = (3 * TEST_TIMEOUT).saturating_sub(start.elapsed());
            let early = self.early_lines.borrow_mut().pop_front();
            let line = early.map_or_else(|| self.lines.recv_timeout(left.min(TEST_TIMEOUT)), Ok);
            let line = line.unwrap_or_else(|_| panic!("no line with {what:?} in the node's log"));
            let is_it = line.contains(what);
            lines.push_back(line);
            if is_it {
                return lines;
            }
        }
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.0.id()
    }

    pub(crate) fn kill(&mut self) {
        self.child.0.kill().unwrap();
        self.child.0.wait().unwrap();
    }

    /// Waits for the process to exit.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        self.child.0.wait().unwrap()
    }

    pub(crate) fn terminate(&mut self) -> ExitStatus {
        kill_process(Pid::from_child(&self.child.0), Signal::TERM).unwrap();
        self.child.0.wait().unwrap()
    }
}

/// A cluster on this machine.
pub(crate) struct Cluster {
    pub(crate) id: ClusterId,
    pub(crate) addresses: Vec<String>,
    /// The server binary for nodes that are started from now on.
    pub(crate) server: PathBuf,
    /// The number of founding nodes.
    founders: usize,
    processes: Vec<Option<Process>>,
    home: TempDir,
}

impl Cluster {
    /// Initialises nodes on free ports by the command line, and starts none.
    pub(crate) fn init(count: usize) -> Self {
        Self::init_at(free_addresses(count))
    }

    pub(crate) fn init_at(addresses: Vec<String>) -> Self {
        Self::init_with_binary(Path::new(SERVER), addresses)
    }

    /// Initialises nodes with the given server binary, which may be of another version.
    pub(crate) fn init_with_binary(server: &Path, addresses: Vec<String>) -> Self {
        let mut cluster = Self::empty(server, addresses);
        cluster.id = cluster.init_node(NodeId(1), "new");
        for node in 2..=cluster.founders as u64 {
            cluster.init_node(NodeId(node), &cluster.id.to_string());
        }
        cluster
    }

    /// A cluster whose nodes have addresses but no data directories yet.
    fn empty(server: &Path, addresses: Vec<String>) -> Self {
        let (server, home) = (server.to_owned(), tempfile::tempdir().unwrap());
        let processes = addresses.iter().map(|_| None).collect();
        Self {
            id: ClusterId([0; 16]),
            founders: addresses.len(),
            addresses,
            server,
            processes,
            home,
        }
    }

    /// Makes a cluster of one node out of a backup, and waits until it leads. This harness addresses it as node 1.
    pub(crate) fn restore(backup: &str, flags: &[&str]) -> Self {
        let mut cluster = Self::empty(Path::new(SERVER), free_addresses(1));
        let data = cluster.data(NodeId(1));
        let restore = ["restore", backup, "--data", &data, "--address", &cluster.addresses[0]];
        cluster.id = created_cluster_id(&run(&[&restore, flags].concat()));
        cluster.start_all(&[]);
        cluster.process(NodeId(1)).wait_for_line("role=\"leader\"");
        cluster
    }

    /// Initialises a founding node through the command line, and returns the cluster's id.
    pub(crate) fn init_node(&self, node: NodeId, cluster: &str) -> ClusterId {
        let (data, node) = (self.data(node), node.to_string());
        let mut init = command_of(&self.server, &["init", "--data", &data, "--cluster", cluster]);
        init.args(["--node", &node]).args(member_flags(&self.addresses[..self.founders]));
        let output = output_of(init);
        assert!(
            stdout_of_success(&output).starts_with("cluster "),
            "scripts read the id from the first line"
        );
        created_cluster_id(&output)
    }

    pub(crate) fn start(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::init(count);
        cluster.start_all(flags);
        cluster
    }

    /// A running cluster at this build's feature level, and a client of it.
    pub(crate) async fn with_client(count: usize, flags: &[&str]) -> (Self, Client) {
        let cluster = Self::start(count, flags);
        let client = cluster.connect().await;
        wait_for_feature_level(&client).await;
        (cluster, client)
    }

    /// Three running nodes, a client, and their leader.
    pub(crate) async fn with_leader(flags: &[&str]) -> (Self, Client, NodeId) {
        let (cluster, client) = Self::with_client(3, flags).await;
        let leader = cluster.leader(&client).await;
        (cluster, client, leader)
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
        process.wait_for_recovery();
        *self.process_slot(node) = Some(process);
    }

    /// Starts a node that aborts if its heap and stacks exceed `bytes`.
    pub(crate) fn start_node_with_memory_limit(
        &mut self,
        node: NodeId,
        bytes: u64,
        flags: &[&str],
    ) {
        let script = format!("ulimit -d {} && exec \"$0\" \"$@\"", bytes >> 10);
        self.start_node_under(node, &["sh", "-c", &script], flags);
    }

    /// Starts a node through a command that executes its further arguments.
    pub(crate) fn start_node_under(&mut self, node: NodeId, wrapper: &[&str], flags: &[&str]) {
        let mut command = command_of(Path::new(wrapper[0]), &wrapper[1..]);
        command.arg(&self.server).args(["start", "--data", &self.data(node)]).args(flags);
        let process = Process::spawn(command);
        process.wait_for_recovery();
        *self.process_slot(node) = Some(process);
    }

    /// Starts a node that was removed, and waits until it says so.
    pub(crate) fn restart_removed(&mut self, node: NodeId) {
        let process = Process::start(&["start", "--data", &self.data(node)], &[]);
        process.wait_for_line("REMOVED from the cluster, by entry");
        *self.process_slot(node) = Some(process);
    }

    /// Starts `join` for a new node, and waits until it has been added as a member.
    pub(crate) fn begin_to_join(&mut self, flags: &[&str]) -> NodeId {
        let node = self.add_node_slot(free_addresses(1).remove(0));
        self.join_again(node, flags);
        node
    }

    pub(crate) fn add_node_slot(&mut self, address: String) -> NodeId {
        self.addresses.push(address);
        self.processes.push(None);
        NodeId(self.addresses.len() as u64)
    }

    /// A new node joins at this address, and has become a voter when this returns.
    pub(crate) fn join_at(&mut self, address: String) -> NodeId {
        let node = self.add_node_slot(address);
        self.join_again(node, &[]);
        self.process(node).wait_for_line(&format!("promoted: node {node} "));
        node
    }

    /// Runs `join` with the address and directory of `old`, and waits until the node is promoted to the voter `new`.
    pub(crate) fn join_as(&mut self, old: NodeId, new: NodeId) {
        let process = Process::start(&self.join_arguments(old), &[]);
        process.wait_for_line(&format!("promoted: node {new} "));
        *self.process_slot(old) = Some(process);
    }

    /// Runs `join` for this node, keeping its directory.
    pub(crate) fn join_again(&mut self, node: NodeId, flags: &[&str]) {
        let process = Process::start(&self.join_arguments(node), flags);
        process.wait_for_line(&format!("log recovered node={node} "));
        *self.process_slot(node) = Some(process);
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
        self.process_slot(node).take().unwrap().kill();
    }

    /// Kills all nodes at once: none is waited for before the last is killed.
    pub(crate) fn kill_all(&mut self) {
        for process in self.processes.iter_mut().flatten() {
            process.child.0.kill().unwrap();
        }
        self.processes.iter_mut().for_each(|process| *process = None);
    }

    pub(crate) fn process(&mut self, node: NodeId) -> &mut Process {
        self.process_slot(node).as_mut().unwrap()
    }

    fn process_slot(&mut self, node: NodeId) -> &mut Option<Process> {
        &mut self.processes[usize::try_from(node.0).unwrap() - 1]
    }

    pub(crate) fn data(&self, node: NodeId) -> String {
        self.file(&node.to_string())
    }

    /// The path of a file that is deleted with the cluster.
    pub(crate) fn file(&self, name: &str) -> String {
        self.home.path().join(name).display().to_string()
    }

    pub(crate) async fn connect(&self) -> Client {
        connect_to(&self.addresses, Some(self.id)).await
    }

    /// Waits for a leader, and returns its node id.
    pub(crate) async fn leader(&self, client: &Client) -> NodeId {
        wait_for_view(client, |view| view.leader.is_some()).await.leader.unwrap()
    }
}

/// The `--member` flags for these addresses.
pub(crate) fn member_flags(addresses: &[String]) -> Vec<String> {
    (1..).zip(addresses).map(|(node, address)| format!("--member={node}={address}")).collect()
}

/// The addresses of [`free_listeners`], for a process to bind.
pub(crate) fn free_addresses(count: usize) -> Vec<String> {
    free_listeners(count).iter().map(|it| it.local_addr().unwrap().to_string()).collect()
}

/// Listeners on free ports, none of them given out twice: a test may stop its nodes for a while, and another must not
/// take their ports then.
pub(crate) fn free_listeners(count: usize) -> Vec<TcpListener> {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let (mut unused, mut listeners) = (UNUSED.lock().unwrap(), Vec::new());
    while listeners.len() < count {
        match unused.next() {
            Some(port) => listeners.extend(TcpListener::bind(("127.0.0.1", port)).ok()),
            None => *unused = reserve_ports(),
        }
    }
    listeners
}

/// Reserves a block of ports against other test processes, until this one exits. The lock is a UDP socket on the
/// block's first port. All blocks lie below the ports of `posthasted cluster`, which lie below the ephemeral ports.
fn reserve_ports() -> Range<u16> {
    const PORTS: Range<u16> = 10_000..20_000;
    const BLOCK_PORTS: u16 = 100;
    let blocks = PORTS.step_by(BLOCK_PORTS.into());
    // Start at a random block, since the nodes of a run that was killed may still be there.
    let (count, skipped) = (blocks.len(), getrandom::u32().unwrap() as usize % blocks.len());
    let lock = |first| Some((first, UdpSocket::bind(("127.0.0.1", first)).ok()?));
    let (first, socket) =
        blocks.cycle().skip(skipped).take(count).find_map(lock).expect("a free block of ports");
    std::mem::forget(socket);
    first..first + BLOCK_PORTS
}
