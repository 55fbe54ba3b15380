//! Logs are shortened or corrupted while another node has an intact copy.

use crate::QUEUE;
use crate::advice::*;
use crate::support::*;
use engine::ids::{LogPosition, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Debug)]
enum LastSegment {
    Truncated,
    Emptied,
    Deleted,
    Stale,
}

/// The position that a node's file `vouched` has for the node itself.
fn saved_position(cluster: &Cluster, node: NodeId) -> Option<LogPosition> {
    let bytes = std::fs::read(format!("{}/vouched", cluster.data(node))).ok()?;
    engine::wire::decode::<BTreeMap<NodeId, _>>("positions", &bytes[12..]).unwrap().remove(&node)
}

/// All nodes have message 0, and two acknowledge 100 more. All are killed, and the follower loses the 100. Returns the
/// intact node, the shortened one, and the one that was down.
async fn shorten_a_log(how: LastSegment) -> (Cluster, [NodeId; 3]) {
    let (mut cluster, client) = Cluster::with_client(3, &["--segment-bytes-max=19MiB"]).await;
    // No node starts without any segment.
    while how == LastSegment::Deleted
        && (1..=3).any(|it| files_with(&cluster.data(NodeId(it)), "seg").len() < 2)
    {
        client.queue("bulk").send(vec![7; 1 << 20].into(), Default::default()).await.unwrap();
    }
    send_each(&client, 0..1).await;
    wait_for_all(&cluster, &client).await;
    let intact = cluster.leader(&client).await;
    let [shortened, behind] = [0, 1].map(|step| NodeId((intact.0 + step) % 3 + 1));
    cluster.kill(behind);
    let data = cluster.data(shortened);
    let segment = files_with(&data, "seg").pop().unwrap();
    let stale = std::fs::read(&segment).unwrap();
    send_each(&client, 1..101).await;
    let last = client.admin().status(intact).await.unwrap().commit_index;
    until("the follower has saved its position", async || {
        tokio::time::sleep(Duration::from_millis(50)).await;
        saved_position(&cluster, shortened).is_some_and(|it| it.index >= last)
    })
    .await;
    cluster.kill_all();
    match how {
        LastSegment::Truncated => change_segment(&data, &body(0), |bytes, at| bytes.truncate(at)),
        LastSegment::Emptied => std::fs::write(segment, []).unwrap(),
        LastSegment::Deleted => std::fs::remove_file(segment).unwrap(),
        LastSegment::Stale => std::fs::write(segment, stale).unwrap(),
    }
    (cluster, [intact, shortened, behind])
}

async fn no_leader_is_elected_without_the_intact_copy(how: LastSegment) {
    let (mut cluster, [intact, shortened, behind]) = shorten_a_log(how).await;
    assert_contains(&failed_verification(&cluster.data(shortened)), "had acknowledged entry");
    [shortened, behind].into_iter().for_each(|node| cluster.start_node(node, &[]));
    let client = cluster.connect().await;
    let answer = client.with_timeout(Duration::from_secs(3)).list().await;
    assert!(answer.is_err(), "a leader was elected without acknowledged messages");
    let (advice, _) = finding(&cluster, &format!("node {shortened} lacks entry")).await;
    assert_contains(&advice, &format!("-> start node {intact}"));
    cluster.start_node(intact, &[]);
    assert_eq!(drain(&client, QUEUE).await, bodies(0..101));
}

#[tokio::test]
async fn a_truncated_last_segment_loses_nothing() {
    no_leader_is_elected_without_the_intact_copy(LastSegment::Truncated).await;
}

#[tokio::test]
#[ignore = "takes 15 s; `.ci/run full` runs it"]
async fn an_emptied_last_segment_loses_nothing() {
    no_leader_is_elected_without_the_intact_copy(LastSegment::Emptied).await;
}

#[tokio::test]
#[ignore = "takes 15 s; `.ci/run full` runs it"]
async fn a_deleted_last_segment_loses_nothing() {
    no_leader_is_elected_without_the_intact_copy(LastSegment::Deleted).await;
}

#[tokio::test]
#[ignore = "takes 15 s; `.ci/run full` runs it"]
async fn a_stale_last_segment_loses_nothing() {
    no_leader_is_elected_without_the_intact_copy(LastSegment::Stale).await;
}

#[tokio::test]
async fn the_node_with_the_only_copy_reports_the_conflict_and_its_messages_can_be_recovered() {
    let (mut cluster, [intact, shortened, behind]) = shorten_a_log(LastSegment::Truncated).await;
    std::fs::remove_file(format!("{}/vouched", cluster.data(shortened))).unwrap();
    [shortened, behind].into_iter().for_each(|node| cluster.start_node(node, &[]));
    send_each(&cluster.connect().await, 200..230).await;

    let (from, new) = (cluster.data(intact), cluster.file("new"));
    let log = stderr_of_failure(1, &run(&["start", "--data", &from]));
    for part in
        ["committed entries conflict", "keep this data directory", "recover-from-lost-quorum"]
    {
        assert_contains(&log, part);
    }
    for wrong in ["stale data directory", "on a majority", "disk failed", "start the node again"] {
        assert!(!log.contains(wrong), "{log}");
    }
    for node in [shortened, behind] {
        cluster.kill(node);
        cluster.start_node(node, &[]);
    }
    let (advice, _) = finding(&cluster, "has lost acknowledged data").await;
    assert!(advice.starts_with("now: "), "{advice}");
    let address = free_addresses(1).remove(0);
    let values = [("DIR", &*from), ("NEWDIR", &*new), ("HOST:PORT", &*address)];
    let report = stdout_of_success(&follow(&advice, "recover-from-lost-quorum", &values));
    let (_node, client) = confirm_and_start(&report, "recover-from-lost-quorum").await;
    assert_eq!(drain(&client, QUEUE).await, bodies(0..101));

    let nodes = format!("--nodes={}", cluster.addresses.join(","));
    cluster.connect().await.admin().members().await.unwrap();
    stdout_of_success(&posthaste(&[&nodes, "doctor", "--dismiss-losses"]));
    stderr_of_failure(1, &run(&["start", "--data", &from]));
    stdout_of_success(&posthaste(&[&nodes, "doctor"]));
}

#[tokio::test]
async fn a_different_corrupt_entry_on_each_node_is_repaired_without_an_operator() {
    let (mut cluster, client) = Cluster::with_client(3, &[]).await;
    send_each(&client, 1..11).await;
    wait_for_all(&cluster, &client).await;
    stop_all(&mut cluster);
    (1..=3).for_each(|node| flip_bit_in(&cluster.data(NodeId(node)), &body(2 * node as usize)));
    cluster.start_all(&[]);
    assert_eq!(drain(&cluster.connect().await, QUEUE).await, bodies(1..11));
}
