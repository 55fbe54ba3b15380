//! Bootstrap, leadership and the node's life cycle, on real nodes.

use crate::hosts::{Hosts, impatient, leader_of, transfer_to, until};
use crate::{Change, Sum};
use embed::{Handle, replicate};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

#[tokio::test]
async fn a_majority_that_has_lost_its_directories_acknowledges_nothing() {
    let hosts = Hosts::new();
    let nodes = hosts.three::<Sum<1>>().await;
    nodes[0].command(Change::Add(5)).await.unwrap();
    for node in nodes {
        node.stop().await.unwrap();
    }
    (1..=2).for_each(|node| std::fs::remove_dir_all(hosts.data(node)).unwrap());
    let wiped = [hosts.start::<Sum<1>>(1, 3).await, hosts.start(2, 3).await];
    assert!(impatient(&wiped[0]).command(Change::Add(1)).await.unwrap_err().has_no_effect());

    let survivor = hosts.start::<Sum<1>>(3, 3).await;
    assert!(impatient(&survivor).command(Change::Add(1)).await.unwrap_err().has_no_effect());
    assert!((1..=2).all(|node| !hosts.data(node).join("identity").exists()));
}

#[tokio::test]
async fn an_initial_member_that_has_lost_its_directory_returns_under_a_new_id() {
    let hosts = Hosts::new();
    let mut nodes = hosts.three::<embed::ReplicatedMap<u8, u8>>().await;
    nodes[0].insert(1, 5).await.unwrap();
    nodes.remove(0).stop().await.unwrap();
    std::fs::remove_dir_all(hosts.data(1)).unwrap();
    for _ in 0..2 {
        let node = hosts.start::<embed::ReplicatedMap<u8, u8>>(1, 3).await;
        until("it has caught up", async || node.catch_up().await.is_ok()).await;
        assert_eq!(node.id().0, 4);
        transfer_to(&node).await;
        assert_eq!(node.get(1).await.unwrap().unwrap().value, 5);
        node.stop().await.unwrap();
    }
}

#[tokio::test]
async fn no_two_nodes_report_leadership_in_one_term() {
    let hosts = Hosts::new();
    let nodes = hosts.three::<Sum<1>>().await;
    let client = nodes[0].client().clone();
    let (leaders, mut tasks) = (Arc::new(Mutex::new(BTreeMap::new())), JoinSet::new());
    for node in nodes {
        let (sum, leaders) = (Handle::clone(&node), leaders.clone());
        tasks.spawn(async move { while sum.command(Change::Add(1)).await.is_ok() {} });
        tasks.spawn(async move {
            let mut known = None;
            loop {
                known = node.leadership_changed(known).await;
                if let Some(term) = known {
                    leaders.lock().unwrap().entry(term).or_insert(Vec::new()).push(node.id());
                }
            }
        });
    }
    until("thirty terms have passed", async || {
        drop(client.admin().transfer(None).await);
        leaders.lock().unwrap().len() >= 30
    })
    .await;
    let leaders = leaders.lock().unwrap();
    assert!(leaders.values().all(|nodes| nodes.len() == 1), "{leaders:?}");
}

#[tokio::test]
async fn a_leader_without_a_quorum_reports_no_leadership() {
    let hosts = Hosts::new();
    let mut nodes = hosts.three::<Sum<1>>().await;
    let leader = nodes.remove(leader_of(&nodes).await);
    drop(nodes);
    until("it has stepped down", async || leader.leadership().is_none()).await;
}

#[tokio::test]
async fn a_blocked_application_runtime_costs_no_election() {
    let hosts = Hosts::new();
    let start = |node| {
        let builder = replicate::<Sum<1>>(hosts.data(node)).founder(node, &hosts.addresses[..3]);
        builder.election_timeout(Duration::from_secs(1)).start()
    };
    let nodes = [start(1).await.unwrap(), start(2).await.unwrap(), start(3).await.unwrap()];
    let leader = &nodes[leader_of(&nodes).await];
    let term = leader.leadership();
    let addresses = hosts.addresses[..3].to_vec();
    let other_thread = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(3));
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let client = client::Client::connect(&addresses, Default::default()).await.unwrap();
            Handle::<Sum<1>>::new(client).unwrap().command(Change::Add(1)).await
        })
    });
    assert_eq!((other_thread.join().unwrap(), leader.leadership()), (Ok(1), term));
}

#[tokio::test]
async fn a_node_starts_right_after_it_was_dropped() {
    let hosts = Hosts::new();
    for sum in 1..=5 {
        assert_eq!(hosts.start::<Sum<1>>(1, 1).await.command(Change::Add(1)).await, Ok(sum));
    }
}

#[tokio::test]
async fn a_cluster_whose_addresses_have_all_changed_meets_again() {
    let (hosts, moved) = (Hosts::new(), Hosts::new().addresses);
    let nodes = hosts.three::<Sum<1>>().await;
    nodes[0].command(Change::Add(5)).await.unwrap();
    for node in nodes {
        node.stop().await.unwrap();
    }
    let mut nodes = Vec::new();
    for (node, address) in (1..=3).zip(&moved) {
        let builder =
            replicate::<Sum<1>>(hosts.data(node)).founder(node, &moved[..3]).listen(address);
        nodes.push(timeout(Duration::from_secs(60), builder.start()).await.unwrap().unwrap());
    }
    until("it answers", async || nodes[2].query(()).await == Ok(5)).await;
}

#[tokio::test]
async fn a_shared_node_is_monitored_by_one_task_and_shut_down_by_another() {
    let hosts = Hosts::new();
    let node = Arc::new(hosts.start::<Sum<1>>(1, 1).await);
    node.leadership_changed(None).await;
    timeout(Duration::from_millis(10), node.stopped()).await.unwrap_err();
    assert_eq!(node.command(Change::Add(1)).await, Ok(1));
    let shared = node.clone();
    let monitor = tokio::spawn(async move { shared.stopped().await });
    assert_eq!(
        (node.shutdown().await, monitor.await.unwrap(), node.leadership()),
        (Ok(()), Ok(()), None)
    );
    assert_eq!(hosts.start::<Sum<1>>(1, 1).await.query(()).await, Ok(1));
    assert_eq!(
        hosts.start::<Sum<1>>(2, 3).await.shutdown().await,
        Ok(()),
        "also while it bootstraps"
    );
}

#[tokio::test]
async fn the_settings_of_a_builder_take_effect_or_are_refused() {
    let hosts = Hosts::new();
    let node = |number| replicate::<embed::ReplicatedList<String>>(hosts.data(number));
    for invalid in [
        node(1).threads(65),
        node(1).read_leases(0),
        node(1).memory_bytes(1),
        node(1).snapshot_log_bytes(1),
        node(1).stall_timeout(Duration::ZERO),
        node(1).address("host"),
    ] {
        assert!(matches!(invalid.start().await, Err(embed::StartError::Setting { .. })));
    }
    let first = node(1).founder(1, &hosts.addresses[..1]).priority(7).threads(2).read_leases(500);
    let first = first.memory_bytes(1 << 30).snapshot_log_bytes(1 << 20).start().await.unwrap();
    first.push_back("x".repeat(2 << 20)).await.unwrap();
    let status = async || first.client().admin().status(first.id()).await.unwrap();
    until("it has a snapshot", async || status().await.snapshot_index.0 > 0).await;
    let limit = first
        .client()
        .admin()
        .usage()
        .await
        .unwrap()
        .pool(engine::limits::usage::Pool::State)
        .unwrap()
        .max;
    assert_eq!((status().await.priority, limit), (7, 1 << 28));

    let learner = node(2)
        .joining(&hosts.addresses[1], &hosts.addresses[..1])
        .learner()
        .start()
        .await
        .unwrap();
    learner.catch_up().await.unwrap();
    learner.stop().await.unwrap();
    let moved = node(2).address(&hosts.addresses[2]).start().await.unwrap();
    let member = async || {
        first.client().admin().members().await.unwrap().member(moved.id()).unwrap().clone()
    };
    until("it has moved", async || member().await.address == hosts.addresses[2]).await;
    assert_eq!(member().await.role, client::admin::MemberRole::Learner);
}
