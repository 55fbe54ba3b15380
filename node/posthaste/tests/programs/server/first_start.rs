//! Tests that one command line serves for a node's first start and all later ones, as in a systemd unit or a container.

use crate::support::{
    LEASE, Process, assert_contains, connect_to, free_addresses, posthaste, run, stderr_of,
    stderr_of_failure, stdout_of_success, until, wait_for_feature_level,
};
use client::{Client, NodeId};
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

async fn wait_for_voters(client: &Client, expected: &[u64]) {
    until("the voters are as expected", async || {
        client.admin().members().await.is_ok_and(|it| {
            it.under_way().is_none()
                && it.membership.voters().map(|node| node.0).eq(expected.iter().copied())
        })
    })
    .await;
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
async fn a_wiped_node_replaces_its_former_self_with_or_without_the_operator() {
    let machines = Machines::new();
    let (mut nodes, client) = (machines.start_all(), machines.connect().await);
    client.queue(QUEUE).send("boots".into(), Default::default()).await.unwrap();
    let (all, address) = (machines.addresses.join(","), &*machines.addresses[0]);
    let members = |command: &[&str]| posthaste(&[&["--nodes", &all, "members"], command].concat());
    assert_contains(
        &stderr_of_failure(2, &members(&["replace", "1", address])),
        "node 1 is running",
    );
    for (id, command) in [(4, &[][..]), (5, &["remove", "4"]), (6, &["replace", "5", address])] {
        nodes[0].kill();
        machines.wipe(1);
        until("the command succeeds", async || members(command).status.success()).await;
        nodes[0] = machines.start(1);
        wait_for_voters(&client, &[2, 3, id]).await;
    }
    assert_eq!(client.queue(QUEUE).receive(1, LEASE).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_longer_list_adds_members_although_it_gives_the_id_of_a_replacement_to_another_host() {
    let (mut machines, addresses) = (Machines::new(), free_addresses(5));
    machines.addresses = addresses[..3].to_vec();
    let (mut nodes, client) = (machines.start_all(), machines.connect().await);
    nodes[2].kill();
    machines.wipe(3);
    nodes[2] = machines.start(3);
    wait_for_voters(&client, &[1, 2, 4]).await;
    machines.addresses = addresses;
    drop(nodes);
    let _nodes = Vec::from_iter((1..=5).map(|node| machines.start(node)));
    wait_for_voters(&client, &[1, 2, 4, 5, 6]).await;
    until("node 4 leads", async || client.admin().transfer(Some(NodeId(4))).await.is_ok()).await;
    assert_eq!(client.admin().nodes().nodes[2].address, machines.addresses[2]);
}

#[tokio::test]
async fn empty_nodes_join_a_restored_one_and_an_interrupted_restore_is_repeated() {
    let mut machines = Machines::new();
    let mut nodes = machines.start_all();
    machines.connect().await.queue(QUEUE).send("boots".into(), Default::default()).await.unwrap();
    let backup = machines.home.path().join("backup").to_str().unwrap().to_owned();
    stdout_of_success(&posthaste(&["--nodes", &machines.addresses[0], "backup", &backup]));
    for is_interrupted in [false, true] {
        nodes.clear();
        (1..=3).for_each(|node| machines.wipe(node));
        let data = machines.data(1);
        stdout_of_success(&run(&[
            "restore",
            &backup,
            "--data",
            &data,
            "--address",
            &machines.addresses[0],
        ]));
        if is_interrupted {
            machines.flags = vec![format!("--restore-backup={backup}")];
            ["identity", "claim"]
                .map(|name| std::fs::remove_file(format!("{data}/{name}")))
                .into_iter()
                .for_each(Result::unwrap);
            assert_eq!(
                machines.start(1).wait().code(),
                Some(1),
                "files of unknown origin are kept"
            );
            std::fs::write(format!("{data}/restoring"), "").unwrap();
        }
        nodes.extend((1..=3).map(|node| machines.start(node)));
        let client = machines.connect().await;
        wait_for_voters(&client, &[4, 5, 6]).await;
        assert_eq!(client.queue(QUEUE).browse(None, 9).await.unwrap().len(), 1);
    }
    // The restore setting is still there, and the first member still has the file.
    nodes[0].kill();
    machines.wipe(1);
    nodes[0] = machines.start(1);
    wait_for_voters(&machines.connect().await, &[5, 6, 7]).await;
}

#[tokio::test]
async fn one_member_with_a_hold_keeps_the_feature_level_from_rising() {
    let mut machines = Machines::new();
    machines.flags = vec!["--hold-feature-level=10".to_owned()];
    let [held, second, third] = [1, 2, 3].map(|node| machines.start(node));
    let client = machines.connect().await;
    client.queue(QUEUE).send("boots".into(), Default::default()).await.unwrap();
    drop((second, third));
    let _others = [2, 3].map(|node| Process::start(&machines.arguments(node), &[]));
    for node in [1, 2].map(NodeId) {
        until("it leads", async || client.admin().transfer(Some(node)).await.is_ok()).await;
        client.queue(QUEUE).send("boots".into(), Default::default()).await.unwrap();
        let status = client.admin().agreement().await.unwrap();
        assert_eq!((status.agreement.level, status.members[0].level), (10, Some(10)));
    }
    drop(held);
    let released = Process::start(&machines.arguments(1), &[]);
    wait_for_feature_level(&client).await;
    drop(released);
    machines.wipe(1);
    let late = machines.start(1);
    late.wait_for_line("cannot hold feature level 10");
    wait_for_voters(&client, &[2, 3, 4]).await;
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
    machines
        .start(1)
        .wait_for_line("node 1 has lost its data directory, and is replaced by node 4");
}

#[test]
fn a_wiped_majority_of_founders_waits_for_the_intact_one_instead_of_founding_a_new_cluster() {
    let machines = Machines::new();
    drop(machines.start_all());
    machines.wipe(1);
    machines.wipe(2);
    // The two wiped nodes are a majority, and could found a new cluster without the third.
    let wiped = [machines.start(1), machines.start(2)];
    for node in &wiped {
        node.wait_for_line("waiting for node 3");
    }
    let _third = machines.start(3);
    for (number, node) in (1..).zip(&wiped) {
        node.wait_for_line("has no reachable leader to admit this node");
        assert!(!Path::new(&machines.data(number)).join("identity").exists());
    }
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

    // The others have accepted this directory id.
    put_back(&early);
    let _others = [machines.start(2), machines.start(3)];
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
