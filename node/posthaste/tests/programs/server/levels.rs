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

#[tokio::test]
async fn a_hold_below_level_10_stops_a_start_unless_the_data_is_past_it() {
    let (mut cluster, too_low) = (Cluster::init(1), "--hold-feature-level=9");
    let refusal =
        stderr_of_failure(1, &run(&["start", "--data", &cluster.data(NodeId(1)), too_low]));
    assert_contains(&refusal, "serves only from feature level 10 on; remove any lower hold");

    for hold in ["--hold-feature-level=10", too_low] {
        cluster.start_all(&[hold]);
        let client = cluster.connect().await;
        client.queue("q").send("boots".into(), Default::default()).await.unwrap();
        assert_eq!(client.admin().agreement().await.unwrap().agreement.level, 10);
        cluster.kill_all();
    }
}
