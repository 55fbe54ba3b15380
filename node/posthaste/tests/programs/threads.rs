//! Nodes with edge threads, whatever the cores of the machine that runs the tests.

use crate::Sends;
use crate::secured::{connect, secure};
use crate::support::{Cluster, Process};
use std::fs;

const THREADS: [&str; 2] = ["--threads", "2"];

fn edges_of(process: &Process) -> Vec<String> {
    let tasks = fs::read_dir(format!("/proc/{}/task", process.id())).unwrap();
    let names = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("comm")).ok());
    let mut edges: Vec<_> = names.filter(|name| name.starts_with("edge")).collect();
    edges.sort();
    edges
}

#[tokio::test]
async fn a_secured_cluster_with_edges_loses_nothing_when_its_leaders_are_killed_and_stopped() {
    let mut cluster = Cluster::init(3);
    secure(&cluster);
    cluster.start_all(&THREADS);
    let (client, receiver) = (connect(&cluster).await, connect(&cluster).await);
    let mut sends = Sends::begin(&client, 900, 300).await;
    let leader = cluster.leader(&client).await;
    assert_eq!(edges_of(cluster.process(leader)), ["edge-0\n", "edge-1\n", "edge-peers\n"]);
    cluster.kill(leader);
    sends.settle(600).await;
    cluster.start_node(leader, &["--threads", "0"]);
    assert_eq!(edges_of(cluster.process(leader)), [""; 0]);

    sends.enqueue(600).await.settle(100).await;
    let leader = cluster.leader(&client).await;
    assert!(cluster.process(leader).terminate().success());
    sends.assert_acknowledged_are_delivered(&receiver).await;
}
