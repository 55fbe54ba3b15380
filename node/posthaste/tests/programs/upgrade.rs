//! Rolling upgrades from every release, while clients of both builds use the cluster.

mod builds;
mod commands;
mod measure;
mod traffic;

use crate::block_on;
use crate::secured::{pass_file, run_ok_as_user, secure};
use crate::support::{Cluster, assert_contains, free_addresses, output_of, stderr_of, until};
use builds::Build;
use client::{CallError, Client, Rejected, TransferError};
use engine::agreement::{LEVEL_MAX, LEVEL_STATE_CHECKS};
use engine::ids::NodeId;
use sim::releases::{RELEASES, Release};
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
    let end = client.members().await.unwrap().last_index;
    until("the node has caught up", async || {
        client.members().await.unwrap().member(node).unwrap().match_index >= end
    })
    .await;
    // A transfer has one election timeout, which a node on a busy machine may miss.
    until("the node leads", async || match client.transfer(Some(node)).await {
        Ok(_) => true,
        Err(CallError::Rejected(Rejected::Transfer(TransferError::TimedOut { .. }))) => false,
        Err(error) => panic!("{error:?}"),
    })
    .await;
    until("it has made a snapshot", async || {
        client.status(node).await.unwrap().snapshot_index > end
    })
    .await;
}

#[test]
#[ignore = "builds the releases: `.ci/run upgrades`"]
fn a_rolling_upgrade_under_load_can_be_rolled_back_until_the_last_node_is_upgraded() {
    RELEASES.iter().for_each(upgrade_under_load);
}

fn upgrade_under_load(release: &Release) {
    println!("upgrading from {}", release.commit);
    let (released, new) = (Build::released(release), Build::new());
    block_on(async {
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
        if release.level < 10 {
            let wildcard = client::SubscriptionSettings::to_queue("q")
                .filtered(r#"{"a":[{"wildcard":"*"}]}"#, client::FilterScope::Body);
            assert_eq!(
                client.topic("t").subscribe(wildcard).await,
                Err(client::QueueError::TooOld)
            );
        }
        for node in 1..=3 {
            restart_node_with_build(&mut cluster, &client, node, &new, FLAGS).await;
            if node == 3 || release.level == LEVEL_MAX {
                assert_states_are_confirmed(&client, &[1, 2, 3]).await;
            } else if node == 1 && release.level >= LEVEL_STATE_CHECKS {
                assert_states_are_confirmed(&client, &[2, 3]).await;
            }
        }
        if release.level < LEVEL_MAX {
            assert_downgrade_fails_after_level_raise(&mut cluster, &client, &released).await;
        } else {
            // The feature level has not risen, so even a finished upgrade can be rolled back.
            restart_node_with_build(&mut cluster, &client, 1, &released, FLAGS).await;
        }
        traffic.finish(&client).await;
    });
}

#[tokio::test]
#[ignore = "builds the releases: `.ci/run upgrades`"]
async fn an_upgrade_with_a_hold_serves_on_all_nodes_and_is_rolled_back_and_then_finalised() {
    let release = RELEASES.iter().rfind(|it| it.level < LEVEL_MAX).unwrap();
    let (released, new) = (Build::released(release), Build::new());
    let mut cluster = Cluster::init_with_binary(&released.server, free_addresses(3));
    cluster.start_all(FLAGS);
    let client = cluster.connect().await;
    let via = |build: &Build| ClientKind::Posthaste(build.posthaste.clone());
    let traffic = Traffic::begin(
        &cluster,
        &[(ClientKind::Library, via(&released)), (via(&released), via(&new))],
    );
    let hold = format!("--hold-feature-level={}", release.level);
    let held = &[FLAGS, &[&hold]].concat()[..];
    for (build, flags) in [(&new, held), (&released, FLAGS), (&new, held), (&new, FLAGS)] {
        for node in 1..=3 {
            until("the level is the old one", async || {
                client.agreement().await.unwrap().agreement.level == release.level
            })
            .await;
            restart_node_with_build(&mut cluster, &client, node, build, flags).await;
        }
    }
    assert_states_are_confirmed(&client, &[1, 2, 3]).await;
    assert_downgrade_fails_after_level_raise(&mut cluster, &client, &released).await;
    traffic.finish(&client).await;
}

/// Waits until each of `nodes` has found its state equal to that of a majority. No node may report a divergence.
async fn assert_states_are_confirmed(client: &Client, nodes: &[u64]) {
    let (since, start) = (client.members().await.unwrap().last_index, Instant::now());
    let mut unconfirmed = nodes.to_vec();
    while !unconfirmed.is_empty() {
        assert!(start.elapsed() < STATE_CHECK_TIMEOUT, "no comparison on nodes {unconfirmed:?}");
        for node in 1..=3 {
            let checks = client.state_checks(NodeId(node)).await.unwrap();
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
    until("all members speak the new level", async || {
        client.agreement().await.unwrap().agreement.level == LEVEL_MAX
    })
    .await;
    let node = NodeId(1);
    assert!(cluster.process(node).terminate().success());
    let data = cluster.data(node);
    let mut command = Command::new(&released.server);
    command.args(["start", "--data", &data]).stdin(Stdio::null());
    let old = output_of(command);
    // The released version exits at whichever it reads first: the entry that raises the protocol level, or a record
    // with page checksums.
    let ways_out = ["upgrade this node", "start the build that wrote it"];
    let told = stderr_of(&old);
    assert!(!old.status.success() && ways_out.iter().any(|it| told.contains(it)), "{told}");
    cluster.start_node(node, FLAGS);
}

#[test]
#[ignore = "builds the releases: `.ci/run upgrades`"]
fn a_new_node_joins_a_cluster_of_each_release() {
    for released in RELEASES.iter().map(Build::released) {
        let mut cluster = Cluster::init_with_binary(&released.server, free_addresses(3));
        cluster.start_all(&[]);
        assert_eq!(cluster.join(), NodeId(4));
    }
}

#[test]
#[ignore = "builds the releases: `.ci/run upgrades`"]
fn data_of_the_first_release_can_be_secured_and_old_clients_are_told_to_upgrade() {
    let released = Build::released(&RELEASES[0]);
    let mut cluster = Cluster::init_with_binary(&released.server, free_addresses(1));
    cluster.start_all(&[]);
    let address = cluster.addresses[0].clone();
    let ask = |arguments: &[&str]| {
        let mut command = Command::new(&released.posthaste);
        let nodes = ["--nodes", &address, "--timeout", "5s"];
        command.args(nodes).args(arguments).output().unwrap()
    };
    assert!(ask(&["send", "q", "stored by the release"]).status.success());
    cluster.kill_all();
    secure(&cluster);
    cluster.server = Build::new().server;
    cluster.start_all(&[]);
    assert_contains(
        &run_ok_as_user(&pass_file(&cluster), &["receive", "q"]),
        "stored by the release",
    );
    let told = ask(&["receive", "q"]);
    let complaint = String::from_utf8_lossy(&told.stderr);
    assert_eq!(told.status.code(), Some(4), "{complaint}");
    assert_contains(&complaint, "this node speaks protocols 3 to ");
}
