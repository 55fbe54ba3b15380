//! Tests that one command line serves for a node's first start and all later ones, as in a systemd unit or a container.

use crate::support::{
    LEASE, Process, assert_contains, connect_to, free_addresses, posthaste, run, stderr_of,
    stderr_of_failure, stdout_of_success, wait_for_feature_level,
};
use client::Client;
use node::security::Secret;
use std::path::Path;
use tempfile::TempDir;

const QUEUE: &str = "orders";

/// Machines that are all configured alike. Only the node number differs, since all run on one host here.
struct Machines {
    addresses: Vec<String>,
    home: TempDir,
    /// Extra flags for all nodes.
    flags: Vec<String>,
}

impl Machines {
    fn new() -> Self {
        Self { addresses: free_addresses(3), home: tempfile::tempdir().unwrap(), flags: Vec::new() }
    }

    fn data(&self, node: usize) -> String {
        self.home.path().join(format!("n {node}")).to_str().unwrap().to_owned()
    }

    fn arguments(&self, node: usize) -> Vec<String> {
        let members = self.addresses.iter().enumerate();
        let members: Vec<_> =
            members.map(|(at, address)| format!("{}={address}", at + 1)).collect();
        let (data, members, node) = (self.data(node), members.join(","), node.to_string());
        ["start", "--data", &data, "--cluster", "orders", "--member", &members, "--node", &node]
            .map(str::to_owned)
            .to_vec()
    }

    fn start(&self, node: usize) -> Process {
        Process::start(&[self.arguments(node), self.flags.clone()].concat(), &[])
    }

    /// Starts all nodes and waits until they know each other: only from then on does wiping a node lose state that the
    /// others rely on.
    fn start_all(&self) -> Vec<Process> {
        let nodes: Vec<_> = (1..=3).map(|node| self.start(node)).collect();
        for node in &nodes {
            node.wait_for_line("log recovered");
            (1..nodes.len()).for_each(|_| _ = node.wait_for_line(" connected peer="));
        }
        nodes
    }

    async fn connect(&self) -> Client {
        connect_to(&self.addresses, None).await
    }

    fn wipe(&self, node: usize) {
        std::fs::remove_dir_all(self.data(node)).unwrap();
    }
}

/// Asserts that the node refuses to recreate its directory, names the remedy and exits.
fn assert_refuses_to_start(node: &mut Process) {
    node.wait_for_line("has lost its data directory");
    node.wait_for_line("members remove");
    node.wait_for_line("posthasted join");
    assert_eq!(node.wait().code(), Some(1));
}

#[tokio::test]
async fn one_command_line_initialises_nodes_on_first_start_and_restarts_them_later() {
    let machines = Machines::new();
    let mut first = machines.start(1);
    first.wait_for_line("waiting for node 2");
    assert!(!Path::new(&machines.data(1)).join("identity").exists(), "not without the others");
    first.kill();

    let nodes = machines.start_all();
    machines.connect().await.queue(QUEUE).send("boots".into(), Default::default()).await.unwrap();
    drop(nodes);
    let _nodes = machines.start_all();
    let client = machines.connect().await;
    wait_for_feature_level(&client).await;
    let received = client.queue(QUEUE).receive(1, LEASE).await;
    assert_eq!(received.unwrap().len(), 1);
}

#[tokio::test]
async fn a_wiped_founder_is_not_reinitialised_and_rejoins_as_a_new_node() {
    let machines = Machines::new();
    let mut nodes = machines.start_all();
    machines.connect().await.queue(QUEUE).send("boots".into(), Default::default()).await.unwrap();
    nodes[0].kill();
    machines.wipe(1);
    for _ in 0..2 {
        assert_refuses_to_start(&mut machines.start(1));
        assert!(!Path::new(&machines.data(1)).join("identity").exists(), "nothing was made");
    }

    let others = machines.addresses[1..].join(",");
    stdout_of_success(&posthaste(&["--nodes", &others, "members", "remove", "1"]));
    let (data, address) = (machines.data(1), &machines.addresses[0]);
    let join = ["join", "--data", &data, "--address", address, "--cluster-address", &others];
    let mut joined = Process::start(&join, &[]);
    joined.wait_for_line("promoted: node 4 ");
    joined.kill();
    // The node restarts with its original command line, although it has rejoined as node 4.
    machines.start(1).wait_for_line("log recovered node=4 ");
}

#[test]
fn secured_founders_reject_unsecured_peers_and_still_detect_a_wiped_directory() {
    let mut machines = Machines::new();
    let secret = machines.home.path().join("given").to_str().unwrap().to_owned();
    std::fs::write(&secret, &*Secret::mint().unwrap().line()).unwrap();
    machines.flags = vec!["--secret-file".to_owned(), secret];
    let secured = machines.start(1);
    let open = Process::start(&machines.arguments(2), &[]);
    secured.wait_for_line("the peer does not use TLS; give it the cluster secret");
    open.wait_for_line("nodes need the cluster secret");
    drop((secured, open));

    let mut nodes = machines.start_all();
    nodes[0].kill();
    machines.wipe(1);
    assert_refuses_to_start(&mut machines.start(1));
}

#[test]
fn a_wiped_majority_of_founders_waits_for_the_intact_one_instead_of_founding_a_new_cluster() {
    let machines = Machines::new();
    drop(machines.start_all());
    machines.wipe(1);
    machines.wipe(2);
    // The two wiped nodes are a majority, and could found a new cluster without the third.
    let mut wiped = [machines.start(1), machines.start(2)];
    for node in &wiped {
        node.wait_for_line("waiting for node 3");
    }
    let _third = machines.start(3);
    wiped.iter_mut().for_each(assert_refuses_to_start);
}

/// A data directory that contains only the `claim` file (the directory id) has two possible causes: an interrupted
/// first start, or an established node that lost its other files.
#[test]
fn an_interrupted_first_start_resumes_but_a_node_that_lost_its_identity_is_not_reinitialised() {
    let machines = Machines::new();
    let claim = Path::new(&machines.data(1)).join("claim");
    let mut first = machines.start(1);
    first.wait_for_line("waiting for node 2");
    first.kill();
    let early = std::fs::read(&claim).unwrap();
    drop(machines.start_all());
    let late = std::fs::read(&claim).unwrap();

    let put_back = |bytes: &[u8]| {
        machines.wipe(1);
        std::fs::create_dir(machines.data(1)).unwrap();
        std::fs::write(&claim, bytes).unwrap();
    };
    put_back(&late);
    let mut lost = machines.start(1);
    lost.wait_for_line("the identity file is missing");
    assert_eq!(lost.wait().code(), Some(1));

    // Node 3 is down, but node 2 remembers this directory id.
    put_back(&early);
    let _second = machines.start(2);
    machines.start(1).wait_for_line("log recovered node=1 ");
}

#[test]
fn a_misconfigured_first_start_is_refused_with_a_remedy() {
    let machines = Machines::new();
    let refusal = |arguments: &[&str]| {
        let data = machines.data(9);
        stderr_of_failure(1, &run(&[&["start", "--data", &data], arguments].concat()))
    };
    let list = "1=127.0.0.1:7400,2=127.0.0.1:7401";
    assert_contains(&refusal(&["--cluster", "orders"]), "both --cluster NAME and a --member");
    let told = refusal(&["--cluster", "orders", "--member", list]);
    assert_contains(&told, "select one with --node N");
    let told = refusal(&["--cluster", "orders", "--member", "1=127.0.0.1:7400"]);
    assert_contains(&told, "`start` does not bootstrap a single-node cluster");
    assert_eq!(refusal(&["--cluster", "orders", "--member", "1=127.0.0.1:7400", "--check"]), told);
    assert!(told.contains("init --data '") && told.contains("n 9' --cluster new"), "{told}");
    assert!(!Path::new(&machines.data(9)).exists(), "nothing was made");

    drop(machines.start_all());
    let arguments = machines.arguments(1).into_iter().map(|it| it.replace("orders", "bills"));
    assert_contains(&stderr_of(&run(&arguments.collect::<Vec<_>>())), "that is not bills");
}
