//! Real nodes that are restarted, replaced, moved and copied report no state that they have not reached.

use crate::hosts::{Hosts, leader_of, until};
use crate::{Change, Sum};
use embed::{Node, replicate};

type Total = Sum<1>;

async fn stop_all(nodes: Vec<Node<Total>>) {
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

async fn wait_until_ready(node: &Node<Total>) {
    until("it is ready", async || node.monitor().readiness().await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_reads_all_commands_of_earlier_terms() {
    const COMMANDS: u64 = 40_000;
    let hosts = Hosts::new();
    let nodes = hosts.three::<Total>().await;
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..200 {
        let handle = (*nodes[0]).clone();
        calls.spawn(async move {
            for _ in 0..COMMANDS / 200 {
                handle.command(Change::Add(1)).await.unwrap();
            }
        });
    }
    calls.join_all().await;
    stop_all(nodes).await;
    let mut reads = tokio::task::JoinSet::new();
    for number in 1..=3 {
        let node = hosts.start::<Total>(number, 3).await;
        reads.spawn(async move {
            node.leadership_changed(None).await;
            node.read(|sum| sum.0).await.unwrap()
        });
    }
    assert_eq!(reads.join_next().await.unwrap().unwrap(), COMMANDS);
}

#[tokio::test]
async fn a_replacement_is_ready_once_it_votes_and_then_moves_with_the_others() {
    let (hosts, elsewhere) = (Hosts::new(), Hosts::new());
    let mut nodes = hosts.three::<Total>().await;
    nodes[0].command(Change::Add(7)).await.unwrap();
    nodes.pop().unwrap().shutdown().await.unwrap();
    std::fs::remove_dir_all(hosts.data(3)).unwrap();
    nodes.push(hosts.start(3, 3).await);
    wait_until_ready(&nodes[2]).await;
    let members = nodes[0].client().admin().members().await.unwrap().membership;
    assert!(members.is_voter(nodes[2].id()) && !members.is_joint(), "{members:?}");

    stop_all(nodes).await;
    let moved = Hosts { addresses: elsewhere.addresses, ..hosts };
    let nodes = moved.three::<Total>().await;
    for node in &nodes {
        wait_until_ready(node).await;
    }
    assert_eq!(nodes[leader_of(&nodes).await].read(|sum| sum.0).await.unwrap(), 7);
}

#[tokio::test]
async fn a_copy_of_a_running_node_does_not_run() {
    let (hosts, elsewhere) = (Hosts::new(), Hosts::new());
    let _nodes = hosts.three::<Total>().await;
    let mut copy = std::process::Command::new("cp");
    assert!(copy.arg("-a").args([hosts.data(1), elsewhere.data(1)]).status().unwrap().success());
    let started =
        replicate::<Total>(elsewhere.data(1)).founder(1, &elsewhere.addresses[..3]).start();
    let error = match started.await {
        Ok(node) => node.stopped().await.unwrap_err().to_string(),
        Err(error) => error.to_string(),
    };
    assert!(error.contains("this data directory is a copy"), "{error}");
}
