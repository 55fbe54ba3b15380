//! Operating system limits: full disks and pipes, few descriptors, deleted files that are still open.

use super::{QUEUE, block_on, client_handshake};
use crate::support::{
    Cluster, KillOnDrop, TEST_TIMEOUT, assert_contains, command, single_node_init_arguments,
    stderr_of, stderr_of_failure,
};
use client::Client;
use engine::ids::NodeId;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use std::fs::File;
use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::time::Instant;

/// A node process that the test inspects through the operating system, and whose log output it can redirect.
struct Node(KillOnDrop);

impl Node {
    fn start(command: &mut Command) -> Self {
        Self(KillOnDrop(command.stdin(Stdio::null()).spawn().unwrap()))
    }

    fn is_running(&mut self) -> bool {
        self.0.0.try_wait().unwrap().is_none()
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0.0), signal).unwrap();
    }

    /// Counts deleted files that the node still has open, and that therefore still take space.
    fn deleted_files(&self) -> usize {
        let files = std::fs::read_dir(format!("/proc/{}/fd", self.0.0.id())).unwrap();
        let links = files.filter_map(|file| std::fs::read_link(file.unwrap().path()).ok());
        links.filter(|link| link.to_string_lossy().ends_with("(deleted)")).count()
    }
}

async fn send(client: &Client, bytes: usize) {
    client.queue(QUEUE).send(vec![7; bytes].into(), Default::default()).await.unwrap();
}

#[tokio::test]
async fn nodes_whose_log_cannot_be_written_elect_a_new_leader_and_serve() {
    serve_with_log(|| File::options().write(true).open("/dev/full").unwrap().into()).await;
}

#[tokio::test]
async fn nodes_whose_log_is_not_read_elect_a_new_leader_and_serve() {
    let (_reader, mut full) = std::io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&full, true).unwrap();
    while full.write(&[0; 4_096]).is_ok() {}
    rustix::io::ioctl_fionbio(&full, false).unwrap();
    serve_with_log(|| full.try_clone().unwrap().into()).await;
}

async fn serve_with_log(log: impl Fn() -> Stdio) {
    let cluster = Cluster::init(3);
    let start = |node| {
        Node::start(command(&["start", "--data", &cluster.data(NodeId(node))]).stderr(log()))
    };
    let mut nodes: Vec<Node> = (1..=3).map(start).collect();
    let client = cluster.connect().await;
    send(&client, 1).await;
    let leader = cluster.leader(&client).await;
    drop(nodes.remove(usize::try_from(leader.0).unwrap() - 1));
    send(&client, 1).await;
    assert!(nodes.iter_mut().all(Node::is_running));
}

#[test]
fn a_command_whose_output_cannot_be_written_does_its_work_and_says_so() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data").to_str().unwrap().to_owned();
    let full = File::options().write(true).open("/dev/full").unwrap();
    let output = command(&single_node_init_arguments(&data, "127.0.0.1:7400"))
        .stdout(full)
        .output()
        .unwrap();
    assert_contains(&stderr_of_failure(1, &output), "No space left");
    assert_contains(&stderr_of(&output), "itself succeeded");
    assert!(command(&["inspect", &data]).output().unwrap().status.success());
}

#[test]
fn excess_connections_leave_descriptors_for_the_disk_and_for_a_new_client() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let cluster = Cluster::init(1);
    // The shell's `ulimit -n` sets the hard limit too.
    let mut shell = Command::new("sh");
    shell.args(["-c", "ulimit -n 1024 && exec \"$@\"", "sh", env!("CARGO_BIN_EXE_posthasted")]);
    shell.args(["start", "--segment-bytes-max=19MiB", "--data", &cluster.data(NodeId(1))]);
    let mut node = Node::start(&mut shell);
    block_on(async {
        drop(cluster.connect().await);
        // These connections go silent after the handshake, like clients whose machine has died.
        let idle: Vec<_> =
            (0..1_100).map(|_| client_handshake(&cluster.addresses[0], None)).collect();
        let client = cluster.connect().await;
        for _ in 0..45 {
            send(&client, 1024 * 1024).await;
        }
        assert!(client.admin().status(NodeId(1)).await.unwrap().segments > 2, "files were made");
        drop(idle);
    });
    assert!(node.is_running());
}

#[test]
fn a_restarted_node_frees_the_disk_space_of_its_purged_log() {
    let cluster = Cluster::init(1);
    let data = cluster.data(NodeId(1));
    let flags = ["--segment-bytes-max=19MiB", "--snapshot-log-bytes=1MiB"];
    let start = || Node::start(command(&["start", "--data", &data]).args(flags));
    block_on(async {
        let node = start();
        let client = cluster.connect().await;
        for _ in 0..60 {
            send(&client, 1024 * 1024).await;
        }
        drop(node);
        let node = start();
        client.queue(QUEUE).purge().await.unwrap();
        let begun_at = Instant::now();
        while client.admin().status(NodeId(1)).await.unwrap().segments > 2
            || node.deleted_files() > 0
        {
            let open = node.deleted_files();
            assert!(begun_at.elapsed() < TEST_TIMEOUT, "{open} deleted files are still open");
            send(&client, 100_000).await;
        }
    });
}

#[test]
fn a_node_keeps_running_after_a_reload_signal() {
    let cluster = Cluster::init(1);
    let mut command = command(&["start", "--data", &cluster.data(NodeId(1))]);
    let mut node = Node::start(command.stderr(Stdio::piped()));
    block_on(async {
        let client = cluster.connect().await;
        node.signal(Signal::HUP);
        send(&client, 1).await;
    });
    node.signal(Signal::TERM);
    assert!(node.0.0.wait().unwrap().success());
    let mut log = String::new();
    node.0.0.stderr.take().unwrap().read_to_string(&mut log).unwrap();
    assert_contains(&log, "SIGHUP changes nothing");
    assert!(log.contains(&format!("listening on {}", cluster.addresses[0])), "{log}");
}
