//! No node serves below feature level 10.

use crate::support::*;
use client::{NodeId, Overflow, QueueSettings, SendOptions};
use engine::agreement::LEVEL_MAX;
use std::time::Duration;

#[tokio::test]
async fn a_new_cluster_with_an_initial_member_down_has_every_feature() {
    let mut cluster = Cluster::init(3);
    [1, 2].into_iter().for_each(|node| cluster.start_node(NodeId(node), &[]));
    let client = cluster.connect().await;
    let (queue, mut settings) = (client.queue("q"), QueueSettings::default());
    (settings.retention.max_messages, settings.overflow) = (Some(1), Overflow::DropOldest);
    queue.create(settings).await.unwrap();
    for body in ["dropped", "kept"] {
        queue
            .send(body.into(), SendOptions::default().ttl(Duration::from_secs(3_600)))
            .await
            .unwrap();
    }
    assert_eq!(queue.dropped(Default::default(), 9).await.unwrap().messages.len(), 1);
    assert_eq!(client.admin().agreement().await.unwrap().agreement.level, LEVEL_MAX);

    cluster.start_node(NodeId(3), &[]);
    cluster.process(NodeId(3)).wait_for_line(&format!("now at feature level {LEVEL_MAX}"));
}

#[test]
fn a_hold_below_level_10_fails_the_check_and_stops_a_start() {
    let cluster = Cluster::init(1);
    let start = ["start", "--data", &cluster.data(NodeId(1)), "--hold-feature-level=9"];
    for more in [&["--check"][..], &[]] {
        let refusal = stderr_of_failure(1, &run(&[&start, more].concat()));
        assert_contains(&refusal, "serves from level 10 on; remove the hold from all nodes");
    }
}

#[tokio::test]
async fn a_leader_with_a_hold_does_not_blame_the_other_members() {
    let mut cluster = Cluster::start(3, &["--hold-feature-level=10"]);
    let client = cluster.connect().await;
    client.queue("q").send("boots".into(), Default::default()).await.unwrap();
    for node in [1, 3].map(NodeId) {
        cluster.kill(node);
        cluster.start_node(node, &[]);
    }
    until("only the leader is blamed", async || {
        let is_leader = client.admin().transfer(Some(NodeId(2))).await.is_ok();
        let status = client.admin().agreement().await.unwrap();
        is_leader && status.holding_back().map(|it| it.node).eq([NodeId(2)])
    })
    .await;
}
