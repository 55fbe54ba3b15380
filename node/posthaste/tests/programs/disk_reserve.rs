//! A producer at full speed is refused before it has used up the disk reserve.

use super::support::*;
use client::{CallError, Client, NewMessage, QueueError, ReceiveMode, Rejected};
use std::os::unix::fs::PermissionsExt;
use tokio::task::JoinSet;

/// The leader waits for two election timeouts before it declares a shortage, and no send may pass meanwhile.
const SLOW_ELECTIONS: &str = "--election-timeout=1s";

async fn send(client: &Client) -> Result<(), QueueError> {
    client.queue("big").send(vec![7; 1 << 20].into(), Default::default()).await.map(drop)
}

async fn fill_and_purge(cluster: &Cluster) {
    wait_for_feature_level(&cluster.connect().await).await;
    let mut producers = JoinSet::new();
    for _ in 0..16 {
        let client = cluster.connect().await;
        producers.spawn(async move {
            loop {
                if let Err(error) = send(&client).await {
                    return error;
                }
            }
        });
    }
    for error in producers.join_all().await {
        let is_short = matches!(error, QueueError::Call(CallError::Rejected(Rejected::NoSpace(_))));
        assert!(is_short, "{error}");
        assert_contains(&error.to_string(), "low on disk space");
    }
    let client = cluster.connect().await;
    let room = client.admin().status(cluster.leader(&client).await).await.unwrap().room;
    println!("{room:?}");
    assert!(room.free_bytes.unwrap() > room.reserve_bytes / 2, "{room:?}");
    let input =
        client.queue("big").receive(1, ReceiveMode::Lease { millis: 60_000 }).await.unwrap();
    client.transaction().send("out", NewMessage::default()).commit().await.unwrap_err();
    client.transaction().ack(&input[0]).send("out", NewMessage::default()).commit().await.unwrap();
    assert!(client.queue("big").purge().await.unwrap() > 0);
    until("sends are accepted again", async || send(&client).await.is_ok()).await;
}

#[tokio::test]
async fn half_of_the_reserve_is_left_when_a_quota_refuses_a_producer() {
    let flags = [
        SLOW_ELECTIONS,
        "--data-bytes-max=128MiB",
        "--reserve-bytes=40MiB",
        "--segment-bytes-max=19MiB",
    ];
    fill_and_purge(&Cluster::start(3, &flags)).await;
}

#[tokio::test]
#[ignore = "needs mount namespaces; `.ci/run full` runs it"]
async fn a_purge_works_after_a_producer_has_filled_a_small_tmpfs() {
    let script =
        r#"cd "$3" && mount -t tmpfs -o size=640m tmpfs "$3" && cp -a . "$3" && exec "$0" "$@""#;
    for nodes in [1, 3] {
        let mut cluster = Cluster::init(nodes);
        cluster.server = cluster.file("on-tmpfs").into();
        std::fs::write(
            &cluster.server,
            format!("#!/bin/sh\nexec unshare -rm sh -c '{script}' '{SERVER}' \"$@\"\n"),
        )
        .unwrap();
        std::fs::set_permissions(&cluster.server, PermissionsExt::from_mode(0o755)).unwrap();
        cluster.start_all(&[SLOW_ELECTIONS]);
        fill_and_purge(&cluster).await;
    }
}
