//! Nodes whose system calls `strace` delays. The `durability` step of CI runs these tests.

use crate::advice::{bodies, drain, finding, send_each};
use crate::doctor::doctor_until;
use crate::metrics::{get, wait_for_body_prefix};
use crate::support::{
    Cluster, Process, assert_contains, enqueue, free_addresses, wait_for_feature_level,
    wait_for_view,
};
use crate::{QUEUE, Sends};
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

/// Delays the fsyncs of a running node until the result is dropped.
fn delay_fsyncs(cluster: &mut Cluster, node: NodeId, millis: u64) -> Process {
    let mut strace = std::process::Command::new("strace");
    strace.args(["-f", "-o", "/dev/null", "--trace=fsync,fdatasync"]);
    strace.arg(format!("--inject=fsync,fdatasync:delay_exit={millis}ms"));
    strace.arg(format!("--attach={}", cluster.process(node).id()));
    let strace = Process::spawn(strace);
    strace.wait_for_line("attached");
    strace
}

#[tokio::test]
#[ignore = "needs strace"]
async fn the_doctor_the_readiness_probe_and_the_log_name_the_hanging_disk_of_a_former_leader() {
    let (mut cluster, metrics) = (Cluster::init(3), free_addresses(3));
    (1..).zip(&metrics).for_each(|(node, at)| cluster.start_node(NodeId(node), &["--metrics", at]));
    let client = cluster.connect().await;
    wait_for_feature_level(&client).await;
    let leader = cluster.leader(&client).await;
    let (hang, probe) =
        (delay_fsyncs(&mut cluster, leader, 100_000), &metrics[leader.0 as usize - 1]);
    send_each(&client, 0..1).await;
    wait_for_view(&client, |view| view.leader.is_some_and(|it| it != leader)).await;
    finding(&cluster, &format!("soon: the disk of node {leader} is stalled")).await;
    wait_for_body_prefix(probe, "/readyz", "not ready: the node's disk is stalled");
    cluster.process(leader).wait_for_line("disk is stalled");
    drop(hang);
    wait_for_body_prefix(probe, "/readyz", "ready");
    assert_eq!(drain(&client, QUEUE).await, bodies(0..1));
}

#[tokio::test]
#[ignore = "needs strace"]
async fn the_doctor_names_the_disks_that_hold_up_an_election_while_all_nodes_run() {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    send_each(&client, 0..1).await;
    let delays =
        [0, 1].map(|step| delay_fsyncs(&mut cluster, NodeId((leader.0 + step) % 3 + 1), 20_000));
    cluster.kill(leader);
    cluster.start_node(leader, &[]);
    let (advice, all) = finding(&cluster, "the election waits for the disk").await;
    assert_contains(&advice, "now: there is no leader");
    assert!(!all.contains("start more nodes") && !all.contains("members replace"), "{all}");
    drop(delays);
    assert_eq!(drain(&client, QUEUE).await, bodies(0..1));
}

#[tokio::test]
#[ignore = "needs strace"]
async fn slow_commits_are_attributed_to_the_disks_of_the_nodes_that_are_slow() {
    let (mut cluster, metrics) = (Cluster::init(3), free_addresses(3));
    for (node, at) in (1..).zip(&metrics) {
        cluster.start_node(NodeId(node), &["--metrics", at, "--election-timeout", "2s"]);
    }
    let client = cluster.connect().await;
    wait_for_feature_level(&client).await;
    let leader = cluster.leader(&client).await;
    let followers = [0, 1].map(|step| NodeId((leader.0 + step) % 3 + 1));
    let slow = |node: NodeId, cause: &str| -> u64 {
        let name = format!(r#"posthaste_slow_commit_duration_seconds_count{{cause="{cause}"}} "#);
        let page = get(&metrics[node.0 as usize - 1], "/metrics").1;
        page.lines().find_map(|it| it.strip_prefix(&name)).unwrap().parse().unwrap()
    };
    let counts = || [slow(leader, "network"), slow(followers[0], "disk"), slow(leader, "disk")];

    let (before, _delays) = (counts(), followers.map(|it| delay_fsyncs(&mut cluster, it, 200)));
    send_each(&client, 0..10).await;
    let (between, _delay) = (counts(), delay_fsyncs(&mut cluster, leader, 200));
    send_each(&client, 10..20).await;
    assert!(between[0] > before[0] + 5 && between[1] > before[1] + 5, "{before:?}, {between:?}");
    assert!(counts()[2] > between[2] + 5, "{between:?}, {:?}", counts());
}

#[tokio::test]
#[ignore = "needs strace"]
async fn the_doctor_fails_when_hanging_disks_leave_no_quorum() {
    for is_one_down in [false, true] {
        let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
        let [first, second] = [0, 1].map(|step| NodeId((leader.0 + step) % 3 + 1));
        let hanging = if is_one_down { vec![first] } else { vec![leader, first, second] };
        if is_one_down {
            cluster.kill(second);
        }
        let _hangs =
            Vec::from_iter(hanging.iter().map(|it| delay_fsyncs(&mut cluster, *it, 100_000)));
        let _sending = enqueue(&client.queue(QUEUE), Default::default()).await;
        let nodes = format!("--nodes={}", cluster.addresses.join(","));
        let (code, found) = doctor_until(&[&nodes], |it| it.contains("now: ")).await;
        assert_eq!(code, 1);
        assert_contains(&found, "no quorum can write");
    }
}
