//! Real nodes when things go wrong: slow code, failing stores, diverged states; and backups, metrics and health.

use crate::hosts::{Hosts, until};
use crate::store::{Command, Store};
use crate::{Change, Sum};
use embed::{
    CommandContext, Handle, LocalError, Machine, OnDisk, ReplicatedMap, Secret, StartError,
    replicate,
};
use engine::raft;
use serde::{Deserialize, Serialize, Serializer};
use std::cell::Cell;
use std::fs;
use std::time::Duration;

type Disk = OnDisk<Store>;

/// Longer than any election timeout.
const SLOW: Duration = Duration::from_millis(1_500);

/// A machine that is slow in all that it does.
#[derive(Default, Deserialize)]
struct Snail;

impl Serialize for Snail {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        std::thread::sleep(SLOW);
        serializer.serialize_unit()
    }
}

impl Machine for Snail {
    const NAME: &str = "snail";
    type Command = ();
    type Query = ();
    type Reply = u8;

    fn apply(&mut self, _: CommandContext, (): ()) -> u8 {
        self.query(())
    }

    fn query(&self, (): ()) -> u8 {
        std::thread::sleep(SLOW);
        7
    }
}

/// All three nodes share this thread, so none would hear a heartbeat while a machine ran on it.
#[tokio::test]
async fn slow_commands_queries_and_snapshots_cost_no_election() {
    let hosts = Hosts::new();
    let nodes =
        [hosts.start::<Snail>(1, 3).await, hosts.start(2, 3).await, hosts.start(3, 3).await];
    let snail = &nodes[0];
    snail.client().admin().members().await.unwrap();
    let term = async || snail.client().admin().status(snail.id()).await.unwrap().term;
    // The other two may have elected a leader without this node.
    while term().await.0 == 0 {
        tokio::task::yield_now().await;
    }
    let before = term().await;
    assert_eq!((snail.command(()).await, snail.query(()).await), (Ok(7), Ok(7)));
    snail.backup(hosts.home.path().join("backup")).await.unwrap();
    assert_eq!(term().await, before);
}

/// A number that can be changed behind the log's back, as faulty memory would.
#[derive(Default, Serialize, Deserialize)]
struct Fragile(Cell<u64>);

impl Machine for Fragile {
    const NAME: &str = "fragile";
    type Command = u64;
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, _: CommandContext, divisor: u64) -> u64 {
        self.0.replace(100 / divisor)
    }

    fn query(&self, (): ()) -> u64 {
        self.0.get()
    }
}

#[tokio::test]
async fn a_member_whose_state_differs_is_named_and_never_answers_again() {
    let hosts = Hosts::new();
    let mut nodes =
        vec![hosts.start::<Fragile>(1, 3).await, hosts.start(2, 3).await, hosts.start(3, 3).await];
    nodes[0].command(4).await.unwrap();
    let leader = nodes[0].client().admin().members().await.unwrap().leader;
    let odd = nodes.remove(leader.0 as usize - 1);
    odd.read(|it| it.0.set(26)).await.unwrap();
    let witness = &nodes[0];
    let named =
        async || witness.client().admin().state_checks(witness.id()).await.unwrap().diverged;
    until("it is named, without any traffic", async || !named().await.is_empty()).await;
    assert_eq!(named().await[0].0, leader);
    until("it has stopped", async || odd.read(|_| ()).await == Err(LocalError::Stopped)).await;
    assert_eq!(Handle::clone(&odd).query(()).await, Ok(25));
    assert!(witness.monitor().metrics().await.unwrap().contains("posthaste_diverged_members 1"));

    let expected = format!("the state of node {leader} has DIVERGED");
    let error = odd.serve().await.to_string();
    assert!(error.starts_with(&format!("the node has stopped: {expected}")), "{error}");
    let error = replicate::<Fragile>(hosts.data(leader.0)).start().await.unwrap_err().to_string();
    assert!(error.starts_with(&expected), "{error}");
    let removal =
        raft::Change { steps: vec![raft::Step::Remove(leader)], ..raft::Change::default() };
    witness.client().admin().change_membership(raft::ChangeRequest::Change(removal)).await.unwrap();
    until("it is forgotten", async || named().await.is_empty()).await;
}

#[tokio::test]
async fn members_without_a_majority_for_any_state_are_not_ready() {
    let hosts = Hosts::new();
    let nodes = hosts.three::<Fragile>().await;
    for (value, node) in (1..).zip(&nodes) {
        node.read(move |it| it.0.set(value)).await.unwrap();
    }
    for node in &nodes {
        let why = async || node.monitor().readiness().await.err().map(|it| it.to_string());
        until("it says so", async || why().await.is_some_and(|it| it.contains("no majority")))
            .await;
    }
    crate::hosts::transfer_to(&nodes[0]).await;
    let steps = nodes[1..].iter().map(|it| raft::Step::Remove(it.id())).collect();
    let removal = raft::ChangeRequest::Change(raft::Change { steps, ..raft::Change::default() });
    nodes[0].client().admin().change_membership(removal).await.unwrap();
    until("the one that is left is ready", async || nodes[0].monitor().readiness().await.is_ok())
        .await;
    assert_eq!(nodes[0].query(()).await, Ok(1));
}

#[tokio::test]
async fn a_panic_of_the_machine_stops_its_node_with_the_reason_and_one_of_a_reader_does_not() {
    let hosts = Hosts::new();
    let node = std::sync::Arc::new(hosts.start::<Fragile>(1, 1).await);
    let reader = node.clone();
    assert!(
        tokio::spawn(async move { reader.read(|_| panic!("a reader's")).await })
            .await
            .unwrap_err()
            .is_panic()
    );
    assert_eq!(node.command(4).await, Ok(0));
    let handle = Handle::clone(&node);
    let _call = tokio::spawn(async move { handle.command(0).await });
    assert!(node.stopped().await.is_err() && node.leadership().is_none());
    let error = std::sync::Arc::into_inner(node).unwrap().serve().await.to_string();
    assert!(
        error.contains("the state machine has failed at entry") && error.contains("divide by zero"),
        "{error}"
    );
}

#[tokio::test]
async fn a_store_is_not_replayed_at_a_restart_and_is_built_again_if_it_is_lost() {
    let hosts = Hosts::new();
    let node = hosts.start::<Disk>(1, 1).await;
    for key in 0..20 {
        node.command(Command::Put(key.to_string(), "old".into())).await.unwrap();
    }
    node.backup(hosts.home.path().join("backup")).await.unwrap();
    node.command(Command::Remove("7".into())).await.unwrap();
    drop(node);
    let restart = async || {
        until("the directory is free", async || {
            server::DataDirectory::open(&hosts.data(1)).is_ok()
        })
        .await;
        let node = hosts.start::<Disk>(1, 1).await;
        assert_eq!(
            (node.query("7".into()).await, node.query("8".into()).await),
            (Ok(None), Ok(Some("old".into())))
        );
        let writes = node.read(|store| store.writes).await.unwrap();
        node.stop().await.unwrap();
        writes
    };
    assert!(restart().await <= 1, "only what came after the last checkpoint");
    fs::write(hosts.data(1).join("state/store"), "no database").unwrap();
    let error = replicate::<Disk>(hosts.data(1)).start().await.unwrap_err();
    assert!(matches!(error, StartError::Store { .. }), "{error}");
    fs::remove_dir_all(hosts.data(1).join("state")).unwrap();
    assert_eq!(restart().await, 21, "the snapshot's records, and the command after it");
}

#[tokio::test]
async fn a_backup_becomes_a_new_cluster_of_the_same_machine_and_as_secured() {
    let (hosts, secret) = (Hosts::new(), Secret::mint().unwrap());
    let old = replicate::<Sum<1>>(hosts.data(1))
        .secret(secret.clone())
        .founder(1, &hosts.addresses[..1])
        .start()
        .await
        .unwrap();
    old.command(Change::Add(5)).await.unwrap();
    let (file, damaged) = (hosts.home.path().join("backup"), hosts.home.path().join("damaged"));
    old.backup(&file).await.unwrap();
    old.command(Change::Add(1)).await.unwrap();
    assert!(old.backup(&file).await.unwrap_err().to_string().contains("already exists"));

    let (data, address, bytes) = (hosts.data(2), &hosts.addresses[1], fs::read(&file).unwrap());
    let refusal = |error: StartError, why: &str| {
        assert!(error.to_string().contains(why) && !data.exists(), "{error}")
    };
    refusal(
        replicate::<Sum<1>>(&data).restoring(address, &file).start().await.unwrap_err(),
        "give a secret",
    );
    let other = replicate::<ReplicatedMap<u8, String>>(&data)
        .secret(secret.clone())
        .restoring(address, &file);
    refusal(other.start().await.unwrap_err(), "contains the state machine `sum`");
    let restore =
        |file| replicate::<Sum<1>>(&data).secret(secret.clone()).restoring(address, file).start();
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 4;
        for copy in [&bytes[..at], &flipped] {
            fs::write(&damaged, copy).unwrap();
            refusal(restore(&damaged).await.unwrap_err(), "backup");
        }
    }

    let restored = restore(&file).await.unwrap();
    assert_eq!(restored.command(Change::Add(2)).await, Ok(7));
    let joining = replicate::<Sum<1>>(hosts.data(3))
        .secret(secret)
        .joining(&hosts.addresses[2], &hosts.addresses[1..2]);
    let joined = joining.start().await.unwrap();
    until("it has the state", async || joined.read(|sum| sum.0).await == Ok(7)).await;
}

#[tokio::test]
async fn a_node_is_ready_only_with_a_leader_and_has_metrics_without_queues() {
    let hosts = Hosts::new();
    let first = hosts.start::<Sum<1>>(1, 2).await;
    let monitor = first.monitor().clone();
    assert!(monitor.readiness().await.unwrap_err().to_string().contains("knows no leader"));
    let _second = hosts.start::<Sum<1>>(2, 2).await;
    first.command(Change::Add(1)).await.unwrap();
    until("it is ready", async || monitor.readiness().await.is_ok()).await;
    let page = monitor.metrics().await.unwrap();
    assert!(
        page.contains("\nposthaste_has_leader 1\n") && !page.contains("\nposthaste_messages "),
        "{page}"
    );
    assert!(!page.contains("\nposthaste_flushes_total 0\n"), "{page}");
    first.stop().await.unwrap();
    assert_eq!(monitor.readiness().await.unwrap_err().to_string(), "the node has stopped");
}

#[tokio::test]
async fn an_election_timeout_is_taken_or_refused_before_anything_is_written() {
    let hosts = Hosts::new();
    let node = |millis| {
        replicate::<Sum<1>>(hosts.data(1))
            .founder(1, &hosts.addresses[..1])
            .election_timeout(Duration::from_millis(millis))
    };
    assert!(
        matches!(node(0).start().await, Err(StartError::ElectionTimeout(_)))
            && !hosts.data(1).exists()
    );
    let page = node(400).start().await.unwrap().monitor().metrics().await.unwrap();
    assert!(page.contains("\nposthaste_election_timeout_microseconds 400000\n"), "{page}");
}
