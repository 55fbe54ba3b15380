//! A majority is lost for good, and a survivor's directory becomes a cluster of one.

use crate::support::{
    Cluster, Process, assert_says, cluster_made, complaint, connect_to, failed, run, succeeded,
};
use crate::{QUEUE, Sends};
use client::NewMessage;
use engine::ids::{ClusterId, NodeId};
use std::collections::BTreeMap;
use std::path::Path;

/// Every file of a data directory but the lock.
fn files_of(data: &str) -> BTreeMap<String, Vec<u8>> {
    let entries = std::fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
    let files = entries.filter(|path| path.file_name().unwrap() != "lock");
    files.map(|path| (path.display().to_string(), std::fs::read(&path).unwrap())).collect()
}

#[tokio::test]
async fn everything_acknowledged_is_received_from_a_cluster_of_one_after_a_lost_quorum() {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    let sends = Sends::begin(&client, 500, 500).await;
    for node in (1..=3).map(NodeId).filter(|node| *node != leader) {
        cluster.kill(node);
        std::fs::remove_dir_all(cluster.data(node)).unwrap();
    }
    assert!(cluster.process(leader).terminate().success());

    let (from, new) = (cluster.data(leader), cluster.data(NodeId(9)));
    let before = files_of(&from);
    let mut arguments = vec!["recover-from-lost-quorum", "--from", &from, "--data", &new];
    let text = succeeded(&run(&arguments));
    let (old, other) = (cluster.id.to_string(), ClusterId([7; 16]).to_string());
    assert_says(&text, "Messages may be lost.");
    assert_says(&text, &format!("--confirm-cluster {old}"));
    assert!(!Path::new(&new).exists(), "a report makes nothing");

    arguments.extend(["--confirm-cluster", &other]);
    let complaint_text = failed(1, &run(&arguments));
    assert!(complaint_text.contains(&old) && complaint_text.contains(&other));

    *arguments.last_mut().unwrap() = &old;
    let id = cluster_made(&run(&arguments));
    assert_eq!(files_of(&from), before, "the old directory is as it was");
    assert_ne!(id, cluster.id);
    assert_says(&complaint(&run(&arguments)), "is not empty");

    let process = Process::start(&["start", "--data", &new], &[]);
    process.wait_for_line("log recovered");
    let address = &cluster.addresses[usize::try_from(leader.0).unwrap() - 1];
    let client = connect_to(std::slice::from_ref(address), Some(id)).await;
    let (first, receipt) = sends.promised[0];
    let sent = client.send(NewMessage::to(QUEUE).id(first)).await.unwrap();
    assert_eq!((sent.receipt, sent.duplicate), (receipt, true));
    sends.assert_kept(&client).await;
}
