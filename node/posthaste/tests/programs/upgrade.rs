//! Rolling upgrades from the last release, while clients of both builds use the cluster.

mod builds;
mod commands;
mod measure;
mod restarts;
mod traffic;

use crate::support::{Cluster, free_addresses, output_of, stderr_of, until};
use builds::{Build, RELEASE};
use client::admin::TransferError;
use client::{CallError, Client, Rejected};
use commands::{Shell, exercise_management_commands};
use engine::agreement::LEVEL_MAX;
use engine::ids::NodeId;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use traffic::{ClientKind, Traffic};

/// Flags for frequent snapshots, so that each build starts from snapshots that the other wrote.
const FLAGS: &[&str] = &["--snapshot-log-bytes=1MiB", "--segment-bytes-max=19MiB"];

/// States are compared every 15 s, and a member that is writing a snapshot sits out.
const STATE_CHECK_TIMEOUT: Duration = Duration::from_secs(300);

/// Stops a node, starts `build` on its directory, and waits until it has caught up, as operators do. Then makes it the
/// leader until it has written a snapshot.
async fn restart_node_with_build(
    cluster: &mut Cluster,
    client: &Client,
    node: u64,
    build: &Build,
    flags: &[&str],
) {
    let node = NodeId(node);
    assert!(cluster.process(node).terminate().success());
    cluster.server = build.server.clone();
    cluster.start_node(node, flags);
    let end = client.admin().members().await.unwrap().last_index;
    until("the node has caught up", async || {
        client.admin().members().await.unwrap().member(node).unwrap().match_index >= end
    })
    .await;
    // A transfer has one election timeout, which a node on a busy machine may miss.
    until("the node leads", async || match client.admin().transfer(Some(node)).await {
        Ok(_) => true,
        Err(CallError::Rejected(Rejected::Transfer(TransferError::TimedOut { .. }))) => false,
        Err(error) => panic!("{error:?}"),
    })
    .await;
    until("it has made a snapshot", async || {
        client.admin().status(node).await.unwrap().snapshot_index > end
    })
    .await;
}

#[tokio::test]
#[ignore = "builds the release: `.ci/run upgrades`"]
async fn a_rolling_upgrade_under_load_can_be_rolled_back_until_the_last_node_is_upgraded() {
    let (released, new) = (Build::released(), Build::new());
    let mut cluster = Cluster::init_with_binary(&released.server, free_addresses(3));
    cluster.start_all(FLAGS);
    let client = cluster.connect().await;
    let via = |build: &Build| ClientKind::Posthaste(build.posthaste.clone());
    let ends = [
        (ClientKind::Library, ClientKind::Library),
        (via(&released), via(&new)),
        (via(&new), via(&released)),
    ];
    let traffic = Traffic::begin(&cluster, &ends);
    let there_and_back = [(1, &new), (2, &new), (2, &released), (1, &released)];
    for (node, build) in there_and_back {
        restart_node_with_build(&mut cluster, &client, node, build, FLAGS).await;
    }
    restart_node_with_build(&mut cluster, &client, 1, &new, FLAGS).await;
    assert_states_are_confirmed(&client, &[2, 3]).await;
    for node in 2..=3 {
        restart_node_with_build(&mut cluster, &client, node, &new, FLAGS).await;
    }
    assert_states_are_confirmed(&client, &[1, 2, 3]).await;
    assert_downgrade_fails_after_level_raise(&mut cluster, &client, &released).await;
    traffic.finish(&client).await;
}

#[tokio::test]
#[ignore = "builds the release: `.ci/run upgrades`"]
async fn an_upgrade_with_a_hold_serves_new_clients_and_is_rolled_back_and_then_finalised() {
    let (released, new) = (Build::released(), Build::new());
    let mut cluster = Cluster::init_with_binary(&released.server, free_addresses(3));
    cluster.start_all(FLAGS);
    let client = cluster.connect().await;
    wait_for_level(&client, RELEASE.level).await;
    let via = |build: &Build| ClientKind::Posthaste(build.posthaste.clone());
    let ends = [
        (ClientKind::Library, via(&released)),
        (via(&released), via(&new)),
        (via(&new), ClientKind::Library),
    ];
    let traffic = Traffic::begin(&cluster, &ends);
    let hold = hold_flag();
    let held = &[FLAGS, &[&hold]].concat()[..];
    restart_all_with_build(&mut cluster, &client, &new, held).await;

    // One node of the release applies these commands as they come, and the others find them in a snapshot or the log.
    let (old_shell, new_shell) = (Shell::of(&released, &cluster), Shell::of(&new, &cluster));
    exercise_management_commands(&new_shell, "held");
    restart_node_with_build(&mut cluster, &client, 1, &released, FLAGS).await;
    exercise_management_commands(&new_shell, "mixed");
    let definitions = old_shell.run("export");
    restart_all_with_build(&mut cluster, &client, &released, FLAGS).await;
    assert_states_are_confirmed(&client, &[1, 2, 3]).await;
    assert_eq!(old_shell.run("export"), definitions);

    restart_all_with_build(&mut cluster, &client, &new, held).await;
    restart_all_with_build(&mut cluster, &client, &new, FLAGS).await;
    assert_states_are_confirmed(&client, &[1, 2, 3]).await;
    assert_downgrade_fails_after_level_raise(&mut cluster, &client, &released).await;
    traffic.finish(&client).await;
}

#[tokio::test]
#[ignore = "builds the release: `.ci/run upgrades`"]
async fn a_cluster_that_is_held_below_level_10_stops_a_new_node_until_the_advice_is_followed() {
    let (released, new, hold) = (Build::released(), Build::new(), "--hold-feature-level=9");
    let mut cluster = Cluster::init_with_binary(&released.server, free_addresses(3));
    cluster.start_all(&[hold]);
    let client = cluster.connect().await;
    wait_for_level(&client, 9).await;
    let queue = client.queue("q");
    queue.send("boots".into(), Default::default()).await.unwrap();

    cluster.kill(NodeId(1));
    let refused = crate::support::run(&["start", "--data", &cluster.data(NodeId(1))]);
    assert!(stderr_of(&refused).contains("allows only feature level 9, and this"), "{refused:?}");
    cluster.start_node(NodeId(1), &[]);
    let doctor = crate::support::posthaste(&["--nodes", &cluster.addresses[0], "doctor"]);
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("needs level 10"), "{doctor:?}");
    queue.send("a hat".into(), Default::default()).await.unwrap();
    assert_eq!(client.admin().agreement().await.unwrap().agreement.level, 9);

    // Node 3 stays down.
    cluster.kill_all();
    cluster.server = new.server;
    [1, 2].into_iter().for_each(|node| cluster.start_node(NodeId(node), &[]));
    assert_eq!(queue.browse(None, 9).await.unwrap().len(), 2);
    assert_eq!(client.admin().agreement().await.unwrap().agreement.level, RELEASE.level);
    cluster.start_node(NodeId(3), &[]);
    wait_for_level(&client, LEVEL_MAX).await;
}

/// The feature level must be the release's until the last restart.
async fn restart_all_with_build(
    cluster: &mut Cluster,
    client: &Client,
    build: &Build,
    flags: &[&str],
) {
    for node in 1..=3 {
        assert_eq!(client.admin().agreement().await.unwrap().agreement.level, RELEASE.level);
        restart_node_with_build(cluster, client, node, build, flags).await;
    }
}

async fn wait_for_level(client: &Client, level: u16) {
    until("the cluster is at the feature level", async || {
        client.admin().agreement().await.is_ok_and(|it| it.agreement.level == level)
    })
    .await;
}

fn hold_flag() -> String {
    format!("--hold-feature-level={}", RELEASE.level)
}

/// Waits until each of `nodes` has found its state equal to that of a majority. No node may report a divergence.
async fn assert_states_are_confirmed(client: &Client, nodes: &[u64]) {
    let (since, start) = (client.admin().members().await.unwrap().last_index, Instant::now());
    let mut unconfirmed = nodes.to_vec();
    while !unconfirmed.is_empty() {
        assert!(start.elapsed() < STATE_CHECK_TIMEOUT, "no comparison on nodes {unconfirmed:?}");
        for node in 1..=3 {
            let checks = client.admin().state_checks(NodeId(node)).await.unwrap();
            assert!(
                checks.diverged.is_empty() && checks.disputed_at.is_none(),
                "{node}: {checks:?}"
            );
            unconfirmed.retain(|it| *it != node || checks.confirmed_at <= since);
        }
    }
}

/// Once every node runs the new build, the cluster raises its protocol level, and the released version can no longer
/// start.
async fn assert_downgrade_fails_after_level_raise(
    cluster: &mut Cluster,
    client: &Client,
    released: &Build,
) {
    wait_for_level(client, LEVEL_MAX).await;
    let node = NodeId(1);
    assert!(cluster.process(node).terminate().success());
    let data = cluster.data(node);
    let mut command = Command::new(&released.server);
    command.args(["start", "--data", &data]).stdin(Stdio::null());
    let old = output_of(command);
    // It exits at whichever it reads first: the entry that raises the level, or a newer snapshot.
    let told = stderr_of(&old);
    assert!(!old.status.success() && told.contains("upgrade"), "{told}");
    cluster.start_node(node, FLAGS);
}

#[test]
#[ignore = "builds the release: `.ci/run upgrades`"]
fn a_new_node_joins_a_cluster_of_the_release() {
    let mut cluster = Cluster::init_with_binary(&Build::released().server, free_addresses(3));
    cluster.start_all(&[]);
    assert_eq!(cluster.join(), NodeId(4));
}

#[tokio::test]
#[ignore = "builds the release: `.ci/run upgrades`"]
async fn a_stale_member_below_level_10_stops_no_node_that_lags_behind_the_raise() {
    let (released, hold) = (Build::released(), ["--hold-feature-level=9"]);
    let mut cluster = Cluster::init_with_binary(&released.server, free_addresses(5));
    cluster.start_all(&hold);
    let client = cluster.connect().await;
    wait_for_level(&client, 9).await;
    cluster.kill_all();
    cluster.server = Build::new().server;
    (1..=3).for_each(|node| cluster.start_node(NodeId(node), &[]));
    wait_for_level(&client, RELEASE.level).await;

    // The stale member meets the lagging one first.
    (1..=3).for_each(|node| cluster.kill(NodeId(node)));
    cluster.server = released.server;
    cluster.start_node(NodeId(5), &hold);
    cluster.server = Build::new().server;
    cluster.start_node(NodeId(4), &[]);
    cluster.process(NodeId(4)).wait_for_line("the peer allows only feature level 9");
    (1..=3).for_each(|node| cluster.start_node(NodeId(node), &[]));
    cluster.process(NodeId(4)).wait_for_line("now at feature level 10");
}

#[tokio::test]
#[ignore = "builds the release: `.ci/run upgrades`"]
async fn a_member_below_level_10_that_has_stopped_holds_nothing_up() {
    let mut cluster = Cluster::init_with_binary(&Build::released().server, free_addresses(3));
    cluster.start_all(&["--hold-feature-level=9"]);
    let client = cluster.connect().await;
    wait_for_level(&client, 9).await;
    [1, 2].into_iter().for_each(|node| cluster.kill(NodeId(node)));
    cluster.server = Build::new().server;
    cluster.start_node(NodeId(1), &[]);
    cluster.process(NodeId(1)).wait_for_line("allows only feature level 9");
    cluster.kill(NodeId(3));
    // Node 1, which has heard of the hold, is to lead.
    cluster.start_node(NodeId(2), &["--election-timeout=10s"]);
    cluster.process(NodeId(1)).wait_for_line("now at feature level 10");
}

#[tokio::test]
#[ignore = "builds the release: `.ci/run upgrades`"]
async fn an_empty_node_stops_in_a_cluster_that_is_held_below_level_10() {
    let mut cluster = Cluster::init_with_binary(&Build::released().server, free_addresses(1));
    cluster.start_all(&["--hold-feature-level=9"]);
    wait_for_level(&cluster.connect().await, 9).await;
    cluster.server = Build::new().server;
    let node = cluster.begin_to_join(&[]);
    cluster.process(node).wait_for_line("allows only feature level 9, and this release");
    assert!(!cluster.process(node).wait().success());
}

#[tokio::test]
#[ignore = "builds the release: `.ci/run upgrades`"]
async fn a_node_with_definitions_becomes_ready_under_an_old_leader_below_level_10() {
    let mut cluster = Cluster::init_with_binary(&Build::released().server, free_addresses(5));
    // Node 5 keeps the cluster at level 1.
    (1..=3).for_each(|node| cluster.start_node(NodeId(node), &[]));
    cluster.leader(&cluster.connect().await).await;
    let (file, probe) = (cluster.file("shop.toml"), free_addresses(1).remove(0));
    std::fs::write(&file, "queues.orders.max_messages = 2").unwrap();
    cluster.server = Build::new().server;
    cluster.start_node(NodeId(4), &["--definitions", &file, "--metrics", &probe]);
    crate::metrics::wait_for_body_prefix(&probe, "/readyz", "ready");
}
