//! Nodes whose system calls `strace` delays. The `durability` step of CI runs these tests.

use crate::Sends;
use crate::support::{Cluster, wait_for_feature_level, wait_for_view};
use engine::ids::NodeId;
use std::time::Instant;

fn start_with_slow_fsync(cluster: &mut Cluster, node: NodeId, millis: u64) {
    let inject = format!("--inject=fsync,fdatasync:delay_exit={millis}ms");
    // As a daemon, strace leaves the node the direct child, which gets the test's signals.
    let strace = [
        "strace",
        "-D",
        "-f",
        "--seccomp-bpf",
        "-o",
        "/dev/null",
        "--trace=fsync,fdatasync",
        &inject,
    ];
    cluster.start_node_under(node, &strace, &[]);
}

async fn leaders_are_replaced(fsync_millis: u64) {
    let (mut cluster, client) = Cluster::with_client(3, &[]).await;
    for node in (1..=3).map(NodeId) {
        assert!(cluster.process(node).terminate().success());
    }
    (1..=3).for_each(|node| start_with_slow_fsync(&mut cluster, NodeId(node), fsync_millis));
    wait_for_feature_level(&client).await;
    let mut sends = Sends::new(&client);
    for is_killed in [false, true] {
        for _ in 0..4 {
            sends.enqueue(1).await.settle(1).await;
        }
        let (leader, began) = (cluster.leader(&client).await, Instant::now());
        if is_killed {
            cluster.kill(leader);
        } else {
            assert!(cluster.process(leader).terminate().success());
        }
        wait_for_view(&client, |view| view.leader.is_some_and(|it| it != leader)).await;
        sends.enqueue(1).await.settle(1).await;
        println!(
            "fsync {fsync_millis} ms, killed {is_killed}: {:?} until a confirmed send",
            began.elapsed()
        );
        start_with_slow_fsync(&mut cluster, leader, fsync_millis);
    }
    sends.assert_acknowledged_are_delivered(&client).await;
}

#[tokio::test]
#[ignore = "needs strace"]
async fn leaders_are_replaced_with_fsyncs_of_100_ms() {
    leaders_are_replaced(100).await;
}

#[tokio::test]
#[ignore = "needs strace"]
async fn leaders_are_replaced_with_fsyncs_of_300_ms() {
    leaders_are_replaced(300).await;
}

#[tokio::test]
#[ignore = "needs strace"]
async fn leaders_are_replaced_with_fsyncs_of_a_second() {
    leaders_are_replaced(1_000).await;
}
