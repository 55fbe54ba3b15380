//! A node's settings are honoured or refused.

use crate::support::*;
use client::Client;
use client::admin::SettingsChange;
use engine::ids::NodeId;

const COMPLETE: &str = "the edits of cluster-wide settings are complete";
const HOUR_MILLIS: u64 = 3_600_000;

async fn window_hours(client: &Client) -> u64 {
    client.admin().agreement().await.unwrap().agreement.settings.dedup_window_millis / HOUR_MILLIS
}

async fn set_window_hours(client: &Client, hours: u64) {
    let mut change = SettingsChange::default();
    change.dedup_window_millis = Some(hours * HOUR_MILLIS);
    client.admin().change_settings(change).await.unwrap();
}

/// Restarts a node, and waits until it has dealt with its edited flags.
fn edit(cluster: &mut Cluster, node: u64, flags: &[&str]) {
    cluster.kill(NodeId(node));
    cluster.start_node(NodeId(node), flags);
    cluster.process(NodeId(node)).wait_for_line(COMPLETE);
}

#[tokio::test]
async fn an_edited_flag_is_applied_once_by_a_rollout_and_by_its_rollback() {
    let (mut cluster, client) = Cluster::with_client(3, &["--dedup-window=1h"]).await;
    edit(&mut cluster, 1, &["--dedup-window=2h"]);
    assert_eq!(window_hours(&client).await, 2);

    set_window_hours(&client, 5).await;
    edit(&mut cluster, 2, &["--dedup-window=2h"]);
    assert_eq!(window_hours(&client).await, 5, "the rollout has made that edit already");

    // Node 3 still has the first value, which is no edit.
    edit(&mut cluster, 3, &["--dedup-window=1h", "--sessions-max=77"]);
    assert_eq!(client.admin().agreement().await.unwrap().agreement.settings.sessions_max, 77);
    assert_eq!(window_hours(&client).await, 5);

    edit(&mut cluster, 2, &["--dedup-window=1h"]);
    assert_eq!(window_hours(&client).await, 1);
    edit(&mut cluster, 2, &[]);
    assert_eq!(window_hours(&client).await, 1, "a removed flag changes nothing");
}

#[tokio::test]
async fn the_first_start_after_an_upgrade_only_records_the_flags_and_a_hold_delays_no_edit() {
    let hold = "--hold-feature-level=10";
    let mut cluster = Cluster::start(1, &["--dedup-window=1h", hold]);
    let client = cluster.connect().await;
    set_window_hours(&client, 5).await;
    cluster.kill_all();
    // Release 0.1.3 did not write this file.
    std::fs::remove_file(format!("{}/given", cluster.data(NodeId(1)))).unwrap();
    cluster.start_all(&["--dedup-window=2h", hold]);
    edit(&mut cluster, 1, &["--dedup-window=2h", "--sessions-max=77", hold]);
    assert_eq!(window_hours(&client).await, 5);
    edit(&mut cluster, 1, &["--dedup-window=3h", hold]);
    assert_eq!(window_hours(&client).await, 3);
}

#[test]
fn a_setting_that_would_be_ignored_is_refused() {
    let cluster = Cluster::start(1, &[]);
    let (new, addresses) = (cluster.file("new"), free_addresses(3));
    let single = ["single", "--data", &new, "--listen", &addresses[0], "--http", &addresses[1]];
    let join = [
        "join",
        "--data",
        &new,
        "--address",
        &addresses[0],
        "--cluster-address",
        &cluster.addresses[0],
    ];
    let missing = cluster.file("missing");
    for (arguments, variables, refusal) in [
        (single, vec![("POSTHASTE_SESSIONS_MAX", "200000")], "it must be from 1 to 100000"),
        (single, vec![("POSTHASTE_DEDUP_WINDWO", "1h")], "did you mean POSTHASTE_DEDUP_WINDOW?"),
        (single, vec![("POSTHASTE_RESTORE_BACKUP", &*missing)], "asks for a restore"),
        (single, vec![("POSTHASTE_SECRET_FILE", &*missing)], "cannot read"),
        (
            single,
            vec![("POSTHASTE_HTTP", &*addresses[1]), ("POSTHASTE_SQS", &*addresses[2])],
            "are one setting",
        ),
        (
            join,
            vec![("POSTHASTE_CLUSTER", "other")],
            "POSTHASTE_CLUSTER is other, but --cluster-address leads",
        ),
    ] {
        let mut command = command(&arguments);
        command.envs(variables);
        assert_contains(&stderr_of_failure(1, &output_of(command)), refusal);
    }
}
