//! Tests recovery from permanent quorum loss: a surviving node's data directory becomes a single-node cluster.

use crate::advice::{bodies, confirm_and_start, drain, finding, follow, send_each, wait_for_all};
use crate::support::{
    Cluster, Process, assert_contains, connect_to, created_cluster_id, posthaste, run, stderr_of,
    stderr_of_failure, stdout_of_success,
};
use crate::{QUEUE, Sends};
use client::NewMessage;
use engine::ids::{ClusterId, NodeId};
use engine::storage::disk::FileName;
use std::collections::BTreeMap;
use std::path::Path;

/// Every file of a data directory but the lock.
pub(crate) fn files_of(data: &str) -> BTreeMap<String, Vec<u8>> {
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
    let text = stdout_of_success(&run(&arguments));
    let (old, other) = (cluster.id.to_string(), ClusterId([7; 16]).to_string());
    assert_contains(&text, "Messages may be lost.");
    assert_contains(&text, &format!("--confirm-cluster {old}"));
    assert!(!Path::new(&new).exists(), "a report makes nothing");

    arguments.extend(["--confirm-cluster", &other]);
    let complaint_text = stderr_of_failure(1, &run(&arguments));
    assert!(complaint_text.contains(&old) && complaint_text.contains(&other));

    *arguments.last_mut().unwrap() = &old;
    let id = created_cluster_id(&run(&arguments));
    assert_eq!(files_of(&from), before, "the old directory is as it was");
    assert_ne!(id, cluster.id);
    assert_contains(&stderr_of(&run(&arguments)), "is not empty");

    let process = Process::start(&["start", "--data", &new], &[]);
    process.wait_for_line("log recovered");
    let address = &cluster.addresses[usize::try_from(leader.0).unwrap() - 1];
    let client = connect_to(std::slice::from_ref(address), Some(id)).await;
    let (first, receipt) = sends.promised[0];
    let sent = client
        .queue(QUEUE)
        .send(NewMessage::default().id(first), Default::default())
        .await
        .unwrap()
        .sent;
    assert_eq!((sent.receipt, sent.duplicate), (receipt, true));
    sends.assert_acknowledged_are_delivered(&client).await;
}

const UNCONSUMED_BODY: &str = "a body that waits";
const CONSUMED_BODY: &str = "a body that was consumed";

/// A stopped node with a full, archived log segment that contains the bodies `UNCONSUMED_BODY` and `CONSUMED_BODY`.
async fn stopped_node_with_archived_segment() -> Cluster {
    let flags = ["--segment-bytes-max=19MiB", "--snapshot-log-bytes=1MiB"];
    let (mut cluster, client) = Cluster::with_client(1, &flags).await;
    client.queue(QUEUE).send(UNCONSUMED_BODY.into(), Default::default()).await.unwrap();
    client.queue("consumed").send(CONSUMED_BODY.into(), Default::default()).await.unwrap();
    client.queue("consumed").purge().await.unwrap();
    while client.admin().status(NodeId(1)).await.unwrap().segments < 4 {
        client.queue("bulk").send(vec![7; 1 << 20].into(), Default::default()).await.unwrap();
    }
    assert!(cluster.process(NodeId(1)).terminate().success());
    cluster
}

fn damage(segment: &Path, body: &str) {
    let mut bytes = std::fs::read(segment).unwrap();
    let at = bytes.windows(body.len()).position(|it| it == body.as_bytes()).unwrap();
    bytes[at] ^= 1;
    std::fs::write(segment, bytes).unwrap();
}

#[tokio::test]
async fn quorum_recovery_ignores_damaged_consumed_bodies_and_reports_unconsumed_ones() {
    let cluster = stopped_node_with_archived_segment().await;
    let (from, confirmed) = (cluster.data(NodeId(1)), format!("--confirm-cluster={}", cluster.id));
    let rescue = |new| {
        let new = cluster.data(NodeId(new));
        run(&["recover-from-lost-quorum", "--from", &from, "--data", &new, &confirmed])
    };
    let segment = Path::new(&from).join(FileName::Segment(1).to_string());
    damage(&segment, CONSUMED_BODY);
    let rescued = rescue(7);
    assert!(!stdout_of_success(&rescued).contains("missing"));
    let _node = Process::start(&["start", "--data", &cluster.data(NodeId(7))], &[]);
    connect_to(&cluster.addresses, Some(created_cluster_id(&rescued))).await;
    let received = posthaste(&["--nodes", &cluster.addresses[0], "receive", QUEUE]);
    assert_contains(&stdout_of_success(&received), UNCONSUMED_BODY);

    damage(&segment, UNCONSUMED_BODY);
    assert_contains(&stderr_of(&rescue(8)), "cannot read entry");
    // Without its index the segment is scanned, and the damaged entry never enters the archive.
    std::fs::remove_file(segment.with_extension("idx")).unwrap();
    assert_contains(&stdout_of_success(&rescue(9)), "Bodies are missing here: 1 of the entries");
}

#[tokio::test]
async fn the_doctor_leads_to_a_recovery_when_three_nodes_of_five_are_dead() {
    let (mut cluster, client) = Cluster::with_client(5, &[]).await;
    send_each(&client, 0..10).await;
    wait_for_all(&cluster, &client).await;
    (3..=5).for_each(|node| cluster.kill(NodeId(node)));
    let (advice, all) = finding(&cluster, "only 2 of 5 voters").await;
    assert!(!all.contains("members replace"), "{all}");
    cluster.kill_all();
    let (from, new, name) =
        (cluster.data(NodeId(1)), cluster.file("new"), "recover-from-lost-quorum");
    let report = stdout_of_success(&follow(&advice, name, &[("DIR", &from), ("NEWDIR", &new)]));
    let (_node, client) = confirm_and_start(&report, name).await;
    assert_eq!(drain(&client, QUEUE).await, bodies(0..10));
}
