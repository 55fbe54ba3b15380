//! Nodes that a program embeds, with a state machine of its own: over real sockets, with real files.

use super::block_on;
use super::time::time_server;
use crate::support::{
    Cluster, assert_contains, connect_to, free_addresses, options_with_test_timeout, posthaste,
    run, stderr_of_failure, stdout_of_success, until,
};
use bytes::Bytes;
use client::admin::MemberRole;
use client::{Client, MachineClient, MachineError, Options};
use engine::ids::{LogIndex, NodeId, Position};
use engine::state_machine::{BodyRef, CommandContext, RestoreError, StateMachine, read_value};
use engine::wire;
use node::{DataDirectory, RunOptions, SetupError};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_blocking, yield_now};

#[path = "../../../examples/map_service.rs"]
#[allow(dead_code, reason = "its `main` is for people")]
mod map_service;

#[test]
fn the_example_service_survives_the_loss_and_return_of_its_leader() {
    let boots = block_on(map_service::run_three_nodes(&free_addresses(3))).unwrap();
    assert_eq!(boots.as_deref(), Some("black"));
}

/// The command that gets a reply of 4 MiB.
const LONG_REPLY_COMMAND: &[u8] = b"long";

/// Replies with the number of commands so far and a reference to the command's bytes in the log.
#[derive(Default)]
struct Echo(u64);

impl StateMachine for Echo {
    type Reply = (u64, BodyRef, Vec<u8>);

    fn validate(&self, _: &[u8]) -> Result<(), Self::Reply> {
        Ok(())
    }

    fn apply(&mut self, context: CommandContext, command: &[u8]) -> Self::Reply {
        let CommandContext { index, offset, .. } = context;
        self.0 += 1;
        let body = BodyRef { position: Position { index, offset }, len: command.len() as u32 };
        (self.0, body, vec![7; if command == LONG_REPLY_COMMAND { 4 << 20 } else { 0 }])
    }

    fn query(&self, _: &[u8]) -> Self::Reply {
        let position = Position { index: LogIndex(0), offset: 0 };
        (self.0, BodyRef { position, len: 0 }, Vec::new())
    }

    fn bodies((_, body, _): &Self::Reply, bodies: &mut Vec<BodyRef>) {
        bodies.extend((body.len > 0).then_some(*body));
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        wire::encode_into(&self.0, out);
    }

    fn restore(&mut self, mut bytes: &[u8]) -> Result<(), RestoreError> {
        self.0 = read_value(&mut bytes, "a count")?;
        Ok(())
    }

    fn write_reply(reply: &Self::Reply, out: &mut Vec<u8>) {
        wire::encode_into(reply, out);
    }

    fn read_reply(bytes: &mut &[u8]) -> Result<Self::Reply, RestoreError> {
        read_value(bytes, "an echo")
    }
}

fn start(directory: DataDirectory) -> JoinHandle<()> {
    tokio::spawn(async {
        let (config, ports) = directory.into_ports(Box::pin(std::future::pending())).unwrap();
        let mut options = RunOptions::default();
        options.time_servers = vec![time_server(0)];
        node::run_machine_with(config, ports, Echo::default(), options).await.unwrap();
    })
}

fn init(home: &Path, node: NodeId, addresses: &[String]) -> DataDirectory {
    let founders = (1..).map(NodeId).zip(addresses.iter().cloned()).collect();
    DataDirectory::init(&home.join(node.to_string()), "echo", node, founders).unwrap()
}

async fn connect(addresses: &[String]) -> MachineClient<Echo> {
    MachineClient::connect(addresses, options_with_test_timeout()).await.unwrap()
}

#[tokio::test]
async fn nodes_that_die_amid_commands_repeat_none_and_lose_none() {
    let (home, addresses) = (tempfile::tempdir().unwrap(), free_addresses(3));
    let nodes = (1..=3).map(|node| start(init(home.path(), NodeId(node), &addresses)));
    let mut nodes: Vec<_> = nodes.collect();
    let mut client = connect(&addresses).await;
    for count in 1..=200 {
        if count % 20 != 0 {
            assert_eq!(client.command(b"once").await.unwrap().reply.0, count);
            continue;
        }
        let leader = client.leader().unwrap();
        let node = &mut nodes[usize::try_from(leader.0).unwrap() - 1];
        // The leader dies a little later in each round: before the command arrives, while it is written, before the
        // answer is sent.
        let die = async {
            for _ in 0..count / 20 {
                yield_now().await;
            }
            node.abort();
            node.await.unwrap_err();
        };
        let (answer, ()) = tokio::join!(client.command(b"once"), die);
        assert_eq!(answer.unwrap().reply.0, count);
        // A child that another test is just starting may still have a copy of the listener.
        let address = &addresses[usize::try_from(leader.0).unwrap() - 1];
        until("the port is closed", async || std::net::TcpStream::connect(address).is_err()).await;
        let data = home.path().join(leader.to_string());
        nodes[usize::try_from(leader.0).unwrap() - 1] = start(DataDirectory::open(&data).unwrap());
    }
    assert_eq!(client.query(b"").await.unwrap().reply.0, 200);
}

#[tokio::test]
async fn all_replies_arrive_with_their_bodies_even_if_they_exceed_one_response() {
    let (home, addresses) = (tempfile::tempdir().unwrap(), free_addresses(1));
    let _node = start(init(home.path(), NodeId(1), &addresses));
    let mut client = connect(&addresses).await;
    let commands: Vec<Vec<u8>> = (1..=9).map(|at| vec![at; usize::from(at) * 1_000]).collect();
    let answers = client.commands(&commands).await.unwrap();
    for ((command, answer), count) in commands.iter().zip(answers).zip(1..) {
        assert_eq!((answer.reply.0, answer.bodies), (count, vec![Bytes::from(command.clone())]));
    }
    // 32 MiB of replies, of which about half fit into one response.
    let answers = client.commands(&[LONG_REPLY_COMMAND; 8]).await.unwrap();
    assert!(answers.iter().all(|answer| answer.reply.2.len() == 4 << 20));
    assert_eq!(
        answers.iter().map(|answer| answer.reply.0).collect::<Vec<_>>(),
        [10, 11, 12, 13, 14, 15, 16, 17]
    );
    let too_many = vec![b"x"; 5_000];
    let error = client.commands(&too_many).await.unwrap_err();
    assert!(matches!(error, MachineError::TooLarge { count: 5_000, .. }), "{error}");
}

#[tokio::test]
async fn a_node_that_joins_gets_the_state_and_votes() {
    let (home, addresses) = (tempfile::tempdir().unwrap(), free_addresses(2));
    let _first = start(init(home.path(), NodeId(1), &addresses[..1]));
    let mut machine = connect(&addresses[..1]).await;
    machine.command(b"before").await.unwrap();

    let client = connect_to(&addresses[..1], None).await;
    let data = home.path().join("joined");
    let join = || DataDirectory::join(&data, &addresses[1], &client);
    let node = join().await.unwrap().identity().node;
    let elsewhere = DataDirectory::join(&data, "127.0.0.1:1", &client).await.unwrap_err();
    assert!(matches!(elsewhere, SetupError::Claims(_)), "{elsewhere}");
    let again = join().await.unwrap();
    assert_eq!(again.identity().node, node, "it has its place");
    let _second = start(again);
    let votes = async || {
        client.admin().members().await.unwrap().member(node).unwrap().role == MemberRole::Voter
    };
    until("it votes", votes).await;
    let knows = async || {
        client.admin().time().await.is_ok_and(|it| it.cluster.is_some_and(|it| it.is_known))
    };
    until("the members know the time from their servers", knows).await;
    assert_eq!(client.admin().transfer(Some(node)).await.unwrap(), node);
    assert_eq!(machine.command(b"after").await.unwrap().reply.0, 2);
}

/// The files of a directory, with their bytes.
fn files_of(data: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
    paths
        .filter(|path| !path.ends_with("lock"))
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect()
}

#[tokio::test]
async fn the_programs_of_the_queues_are_refused_by_another_machine_and_change_nothing() {
    let (home, addresses) = (tempfile::tempdir().unwrap(), free_addresses(2));
    let node = start(init(home.path(), NodeId(1), &addresses[..1]));
    let mut machine = connect(&addresses[..1]).await;
    machine.command(b"one").await.unwrap();
    let path = |name: &str| home.path().join(name).display().to_string();
    let (nodes, other, data, rescued) =
        (addresses[0].clone(), addresses[1].clone(), path("1"), path("rescued"));
    let joined = path("joined");
    let is_refused =
        |output| assert_contains(&stderr_of_failure(1, &output), "a custom state machine");
    let commands = spawn_blocking(move || {
        for command in [
            &["send", "orders", "boots"][..],
            &["receive", "orders"],
            &["list"],
            &["queue", "show", "orders"],
        ] {
            is_refused(posthaste(&[&["--nodes", &nodes], command].concat()));
        }
        is_refused(run(&[
            "join",
            "--data",
            &joined,
            "--address",
            &other,
            "--cluster-address",
            &nodes,
        ]));
    });
    commands.await.unwrap();
    assert_eq!(machine.query(b"").await.unwrap().reply.0, 1);
    let client = connect_to(&addresses[..1], None).await;
    assert_eq!(client.admin().nodes().nodes.len(), 1);

    node.abort();
    node.await.unwrap_err();
    until("the directory is free", async || DataDirectory::open(Path::new(&data)).is_ok()).await;
    let before = files_of(Path::new(&data));
    is_refused(run(&["start", "--data", &data]));
    assert!(files_of(Path::new(&data)) == before);

    let cluster = client.admin().nodes().cluster.unwrap().to_string();
    let recover = [
        "recover-from-lost-quorum",
        "--from",
        &data,
        "--data",
        &rescued,
        "--confirm-cluster",
        &cluster,
    ];
    assert_contains(
        &stdout_of_success(&run(&recover)),
        "Start the program of a custom state machine",
    );
    is_refused(run(&["start", "--data", &rescued]));
}

#[tokio::test]
async fn another_machine_is_refused_by_the_nodes_and_directories_of_the_queues() {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    let error = MachineClient::<Echo>::connect(&cluster.addresses, options_with_test_timeout())
        .await
        .unwrap_err();
    assert_contains(&error.denied().unwrap(), "replicates Posthaste's queues");
    assert_eq!(client.custom_machine(), None);
    cluster.kill_all();
    let directory = DataDirectory::open(Path::new(&cluster.data(NodeId(1)))).unwrap();
    let (config, ports) = directory.into_ports(Box::pin(async {})).unwrap();
    let error = node::run_machine(config, ports, Echo::default()).await.unwrap_err();
    assert_contains(&error.to_string(), "belongs to Posthaste's queues");
}

#[tokio::test]
async fn the_queue_client_reports_the_status_of_custom_state_machine_nodes() {
    let (home, addresses) = (tempfile::tempdir().unwrap(), free_addresses(1));
    let _node = start(init(home.path(), NodeId(1), &addresses));
    connect(&addresses).await.command(b"one").await.unwrap();
    let client = Client::connect(&addresses, Options::default()).await.unwrap();
    let status = client.admin().status(NodeId(1)).await.unwrap();
    assert_eq!((status.role.as_str(), status.messages, status.queues), ("leader", 0, 0));
    assert_eq!(client.admin().members().await.unwrap().leader, NodeId(1));
}

#[tokio::test]
async fn the_backup_of_a_machine_that_leaves_bodies_in_the_log_is_refused() {
    let (home, addresses) = (tempfile::tempdir().unwrap(), free_addresses(1));
    let _node = start(init(home.path(), NodeId(1), &addresses));
    let mut machine = connect(&addresses).await;
    let client = connect_to(&addresses, None).await;
    let backup = || client.admin().backup(NodeId(1), |_| Ok(()), drop);
    machine.command(b"").await.unwrap();
    backup().await.unwrap();
    machine.command(b"a body").await.unwrap();
    assert_contains(&backup().await.unwrap_err().to_string(), "keeps data in the log");
}

/// A machine with a name, whose snapshot is its number.
struct Numbered(u8);

impl StateMachine for Numbered {
    type Reply = ();
    const NAME: Option<&str> = Some("numbered");

    fn validate(&self, _: &[u8]) -> Result<(), ()> {
        Ok(())
    }

    fn apply(&mut self, _: CommandContext, _: &[u8]) {}

    fn query(&self, _: &[u8]) {}

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.push(self.0);
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> {
        Ok(())
    }

    fn write_reply((): &(), _: &mut Vec<u8>) {}

    fn read_reply(_: &mut &[u8]) -> Result<(), RestoreError> {
        Ok(())
    }
}

#[tokio::test]
async fn the_doctor_names_a_member_whose_state_has_diverged_and_no_program_of_the_queues() {
    let (home, addresses) = (tempfile::tempdir().unwrap(), free_addresses(3));
    let [_first, _second, third] = [(1, 0), (2, 0), (3, 1)].map(|(node, number)| {
        let (config, ports) = init(home.path(), NodeId(node), &addresses)
            .into_ports(Box::pin(std::future::pending()))
            .unwrap();
        tokio::spawn(node::run_machine(config, ports, Numbered(number)))
    });
    tokio::time::timeout(Duration::from_secs(60), third).await.unwrap().unwrap().unwrap_err();
    connect_to(&addresses[..1], None).await.admin().members().await.unwrap();
    let output = spawn_blocking(move || posthaste(&["--nodes", &addresses[0], "doctor", "--json"]))
        .await
        .unwrap();
    let findings = String::from_utf8(output.stdout).unwrap();
    assert_contains(&findings, "the state of node 3 has diverged");
    assert!(
        !output.status.success()
            && !findings.contains("posthasted")
            && !findings.contains("queues"),
        "{findings}"
    );
}
