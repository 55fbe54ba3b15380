//! Backups of a running cluster, under load and while the serving node dies, and restores from them.

mod erasure;

use crate::shell::sh;
use crate::support::{
    Cluster, LEASE, TEST_TIMEOUT, acknowledge_all, assert_contains, connect_to, posthaste, run,
    send_all, stderr_of, stderr_of_failure, stdout_of_success,
};
use crate::{QUEUE, Sends, receive_all};
use bytes::Bytes;
use client::admin::{BackupError, BackupProgress};
use client::{Client, NewMessage};
use engine::ids::{LogIndex, MessageId, NodeId};
use queues::backup::{Contents, check};
use std::cell::Cell;
use std::io::{self, Write};
use std::time::Instant;

/// Downloads a backup from a node into memory.
async fn download_backup(client: &Client, node: NodeId) -> Result<Vec<u8>, BackupError> {
    let mut file = Vec::new();
    client.admin().backup(node, |bytes| file.write_all(bytes), |_| ()).await?;
    Ok(file)
}

fn contents(file: &[u8]) -> Contents {
    let mut rest = file;
    let read = |len: usize| {
        let (bytes, after) = rest.split_at(len.min(rest.len()));
        rest = after;
        Ok::<_, io::Error>(Bytes::copy_from_slice(bytes))
    };
    check(read, |_| ()).unwrap()
}

/// Sends, receives and acknowledges in another queue as long as it is polled.
async fn make_traffic(client: &Client) {
    let queue = client.queue("traffic").with_transient_ids();
    loop {
        send_all(&queue, (0..50).map(|at| vec![at; 2_000])).await.unwrap();
        acknowledge_all(&queue, &queue.receive(40, LEASE).await.unwrap()).await;
    }
}

/// Sends `count` messages and consumes the first `taken`. Returns the remaining ids, in order.
async fn send_and_consume(client: &Client, count: usize, taken: u32) -> Vec<MessageId> {
    let sends = Sends::begin(client, count, count).await;
    let queue = client.queue(QUEUE);
    let received = queue.receive(taken, LEASE).await.unwrap();
    assert_eq!(received.len(), taken as usize);
    acknowledge_all(&queue, &received).await;
    sends.promised[received.len()..].iter().map(|(id, _)| *id).collect()
}

/// Sends in another queue until every node has saved a snapshot.
async fn make_snapshots(client: &Client) {
    let start = Instant::now();
    for node in (1..=3).map(NodeId) {
        while client.admin().status(node).await.unwrap().snapshot_index == LogIndex::ZERO {
            client
                .queue("traffic")
                .send(vec![7; 500_000].into(), Default::default())
                .await
                .unwrap();
            assert!(start.elapsed() < TEST_TIMEOUT, "node {node} makes no snapshot");
        }
    }
}

/// Flags for frequent snapshots and log truncation.
const FREQUENT_SNAPSHOT_FLAGS: &[&str] =
    &["--snapshot-log-bytes", "1MiB", "--segment-bytes-max", "19MiB"];

#[tokio::test]
async fn a_restored_cluster_has_everything_acknowledged_before_the_backup() {
    let (cluster, client, leader) = Cluster::with_leader(FREQUENT_SNAPSHOT_FLAGS).await;
    let waiting = send_and_consume(&client, 900, 300).await;
    let follower = (1..=3).map(NodeId).find(|node| *node != leader).unwrap();
    let traffic = cluster.connect().await;
    let file = tokio::select! {
        file = download_backup(&client, follower) => file.unwrap(),
        () = make_traffic(&traffic) => unreachable!("the traffic never ends"),
    };
    let there = contents(&file);
    assert_eq!((there.header.cluster, there.header.node), (cluster.id, follower));
    // Changes after the backup must not appear in the restored cluster.
    receive_all(&client).await;

    let backup = cluster.file("backup");
    std::fs::write(&backup, &file).unwrap();
    let restored = Cluster::restore(&backup, &[]);
    let (data, address) = (restored.data(NodeId(1)), &restored.addresses[0]);
    let again = run(&["restore", &backup, "--data", &data, "--address", address]);
    assert_contains(&stderr_of(&again), "is not empty");
    assert_ne!(restored.id, cluster.id);

    let client = restored.connect().await;
    let known = client
        .queue(QUEUE)
        .send(NewMessage::default().id(waiting[0]), Default::default())
        .await
        .unwrap();
    assert!(known.sent.duplicate, "what was sent before is known");
    let received: Vec<_> = receive_all(&client).await.iter().map(|(id, _)| *id).collect();
    assert_eq!(received, waiting, "each once and in order");
}

/// Uses only the command line, as an operator does.
#[tokio::test]
async fn a_backup_by_the_command_line_is_verified_and_restored_by_it() {
    let (cluster, client) = Cluster::with_client(3, FREQUENT_SNAPSHOT_FLAGS).await;
    // These snapshots predate the messages sent below.
    make_snapshots(&client).await;
    let waiting = send_and_consume(&client, 300, 100).await;
    let (file, nodes) = (cluster.file("all.posthaste"), cluster.addresses.join(","));
    stdout_of_success(&posthaste(&["--nodes", &nodes, "backup", &file]));
    assert!(!std::path::Path::new(&cluster.file("all.posthaste.tmp")).exists());
    stdout_of_success(&posthaste(&["backup", "--verify", &file]));

    let restored = Cluster::restore(&file, &[]);
    assert_ne!(
        restored.id, cluster.id,
        "clients and nodes of the old cluster have no business there"
    );
    let client = restored.connect().await;
    let received: Vec<_> = receive_all(&client).await.iter().map(|(id, _)| *id).collect();
    assert_eq!(received, waiting, "each once and in order");
}

#[tokio::test]
async fn a_damaged_backup_is_refused_before_anything_is_written() {
    let (cluster, client) = Cluster::with_client(1, &[]).await;
    send_and_consume(&client, 50, 10).await;
    let mut file = download_backup(&client, NodeId(1)).await.unwrap();
    let at = file.len() / 2;
    file[at] ^= 4;
    let (backup, data) = (cluster.file("backup"), cluster.file("data"));
    std::fs::write(&backup, &file).unwrap();
    let refused = run(&["restore", &backup, "--data", &data, "--address", "127.0.0.1:7400"]);
    assert_contains(&stderr_of_failure(1, &refused), "corrupt at byte");
    assert!(!std::path::Path::new(&data).exists());
}

#[tokio::test]
async fn a_backup_is_restored_from_a_pipe_unless_it_is_cut_short() {
    let (cluster, client) = Cluster::with_client(1, &[]).await;
    let waiting = send_and_consume(&client, 50, 10).await;
    let mut restored = Cluster::init(1);
    let (data, address) = (restored.data(NodeId(1)), &restored.addresses[0]);
    let restore = async |filter: &str, file: &str| {
        let restore = format!("posthasted restore {file} --data {data} --address {address}");
        // If `head` closes the pipe early, the error of `backup` would interleave with that of `restore`.
        let line = format!("posthaste backup - 2>/dev/null | {filter} | {restore}");
        sh(&cluster.addresses, &line).await
    };
    std::fs::remove_dir_all(&data).unwrap();
    let refused = restore("head -c 1000", "-").await.expect_code(1);
    assert_contains(&refused.err, "error: standard input: ");
    assert!(!std::path::Path::new(&data).exists());

    for file in ["/dev/stdin", "-"] {
        let _ = std::fs::remove_dir_all(&data);
        assert_contains(&restore("cat", file).await.expect_code(0).out, "Restored 40 messages");
    }
    restored.start_all(&[]);
    let received = receive_all(&connect_to(&restored.addresses, None).await).await;
    assert_eq!(Vec::from_iter(received.iter().map(|(id, _)| *id)), waiting);
}

#[tokio::test]
async fn another_node_serves_the_backup_if_the_first_dies_midway() {
    let mut cluster = Cluster::start(3, FREQUENT_SNAPSHOT_FLAGS);
    let client = cluster.connect().await.with_timeout(std::time::Duration::from_secs(2));
    let leader = cluster.leader(&client).await;
    let waiting = send_and_consume(&client, 900, 100).await;
    let mut others = (1..=3).map(NodeId).filter(|node| *node != leader);
    let (first, second) = (others.next().unwrap(), others.next().unwrap());
    let died = Cell::new(false);
    let kill = |progress| {
        if matches!(progress, BackupProgress::State(..)) && !died.replace(true) {
            cluster.kill(first);
        }
    };
    let failed = client.admin().backup(first, |_| Ok(()), kill).await;
    assert!(matches!(failed, Err(BackupError::Call(_))), "{failed:?}");
    assert!(died.get(), "it died in the middle");

    // Another member can serve the backup, and so can the restarted node.
    cluster.start_node(first, FREQUENT_SNAPSHOT_FLAGS);
    let there = contents(&download_backup(&client, second).await.unwrap());
    assert_eq!(there.messages, waiting.len() as u64);
    let again = contents(&download_backup(&client, first).await.unwrap());
    assert_eq!(again.header.node, first);
    assert_eq!(again.messages, waiting.len() as u64);
}

#[tokio::test]
async fn a_restore_starts_in_its_fencing_epoch() {
    let (cluster, client) = Cluster::with_client(1, &[]).await;
    let (waiting, file) = (send_and_consume(&client, 50, 10).await, cluster.file("backup"));
    std::fs::write(&file, download_backup(&client, NodeId(1)).await.unwrap()).unwrap();
    let restored = Cluster::restore(&file, &["--fencing-epoch", "2"]);
    let client = restored.connect().await;
    let leader = client.admin().members().await.unwrap().leader;
    assert!(client.admin().status(leader).await.unwrap().term.0 > 2_000_000_000_000_000);
    assert_eq!(receive_all(&client).await.len(), waiting.len());
}
