//! Tests of clock jumps, on real nodes with local time servers: how they are reported, and what the commands do.

use crate::metrics;
use crate::support::{
    Cluster, TEST_TIMEOUT, assert_contains, free_addresses, parse_json_lines, posthaste, run,
    stdout_of_success,
};
use crate::time::{altered_time_server, time_server};
use engine::ids::NodeId;
use serde_json::Value;
use std::time::{Duration, Instant, UNIX_EPOCH};

const MONTH_MS: u64 = 30 * 86_400_000;
const FIRST: NodeId = NodeId(1);

fn run_json(cluster: &Cluster, arguments: &[&str]) -> Vec<Value> {
    let nodes = ["--nodes", &cluster.addresses.join(","), "--timeout", "30s", "--json"];
    parse_json_lines(&stdout_of_success(&posthaste(&[&nodes, arguments].concat())))
}

fn get(address: &str, path: &str) -> String {
    metrics::http_request(address, "GET", path, "Connection: close\r\n").1
}

/// Waits until a finding of `doctor` or its remedy contains `what`.
fn wait_for_doctor_finding(cluster: &Cluster, what: &str) {
    let (start, nodes) = (Instant::now(), cluster.addresses.join(","));
    loop {
        let found =
            String::from_utf8(posthaste(&["doctor", "--json", "--nodes", &nodes]).stdout).unwrap();
        if found.contains(what) {
            return;
        }
        assert!(start.elapsed() < TEST_TIMEOUT, "no {what:?} in {found}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// A cluster with one message in a queue that limits its age.
fn start_cluster_with_one_message(nodes: usize) -> Cluster {
    let mut cluster = Cluster::start(nodes, &[]);
    if nodes > 1 {
        cluster.process(FIRST).wait_for_line("the cluster is now at feature level");
    }
    run_json(&cluster, &["queue", "create", "q", "--max-age", "1h"]);
    run_json(&cluster, &["send", "q", "old"]);
    cluster
}

fn available_count(cluster: &Cluster) -> u64 {
    let queues = run_json(cluster, &["list"]);
    queues.iter().find(|it| it["queue"] == "q").unwrap()["available"].as_u64().unwrap()
}

/// Sends a message to another queue. Returns its timestamp, and the error of its displayed time in minutes.
fn send_and_measure_timestamp_error(cluster: &Cluster) -> (u64, u64) {
    let sent = &run_json(cluster, &["send", "probe", "x"])[0];
    let now = u64::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    (
        sent["stamp"].as_u64().unwrap(),
        sent["stored_at_millis"].as_u64().unwrap().abs_diff(now) / 60_000,
    )
}

#[test]
fn log_time_does_not_jump_to_a_single_time_server_that_all_wall_clocks_contradict() {
    let mut cluster = start_cluster_with_one_message(3);
    cluster.kill_all();
    cluster.start_all(&[&format!("--time-servers={}", time_server(MONTH_MS))]);
    assert_eq!((send_and_measure_timestamp_error(&cluster).1, available_count(&cluster)), (0, 1));
    let dispute = "the only time server is 30 days ahead of the clocks of all nodes";
    wait_for_doctor_finding(&cluster, dispute);
    cluster.process(FIRST).wait_for_line(dispute);
}

#[test]
fn a_time_jump_is_reported_drops_no_message_and_can_be_stepped_back() {
    let (mut cluster, http) = (start_cluster_with_one_message(1), free_addresses(2));
    let liars = format!("--time-servers={},{}", time_server(MONTH_MS), time_server(MONTH_MS));
    cluster.kill_all();
    cluster.start_all(&[&liars, "--metrics", &http[0]]);
    let (wrong, off) = send_and_measure_timestamp_error(&cluster);
    assert!(off > 40_000 && available_count(&cluster) == 1, "{off} minutes");
    assert_contains(&cluster.process(FIRST).wait_for_line("is suspended"), "has jumped by 30 days");
    wait_for_doctor_finding(&cluster, "posthaste time release");
    assert_contains(&get(&http[0], "/metrics"), "\nposthaste_is_holding_back_drops 1\n");

    cluster.kill_all();
    cluster.start_all(&["--http", &http[1]]);
    wait_for_doctor_finding(&cluster, "stamps are 30 days ahead");
    assert_eq!(run_json(&cluster, &["time", "step"])[0]["is_held"], false);
    let (right, off) = send_and_measure_timestamp_error(&cluster);
    assert!(wrong < right && off == 0 && available_count(&cluster) == 1, "{off} minutes");
    run_json(&cluster, &["send", "probe", "x", "--settled"]);
    let shown = run_json(&cluster, &["browse", "probe"]);
    let page: Value = serde_json::from_str(&get(&http[1], "/queues/probe/messages")).unwrap();
    assert_eq!(page["messages"][1]["stored_at_millis"], shown[1]["stored_at_millis"]);
    assert!(shown[1]["stored_at_millis"].as_u64().unwrap() < (right >> 16) - MONTH_MS / 2);
}

#[test]
fn a_restored_cluster_expires_old_messages_only_after_an_operator_confirms() {
    let (start, cluster) = (Instant::now(), start_cluster_with_one_message(1));
    let backup = cluster.file("backup");
    run_json(&cluster, &["backup", &backup]);
    // Choose a maximum age that the message exceeds at the time of the restore, but not yet at the time of the backup.
    let max_age = start.elapsed();
    std::thread::sleep(max_age);
    let restore = ["restore", &backup, "--data", &cluster.file("new"), "--address", "127.0.0.1:1"];
    assert_contains(
        &stdout_of_success(&run(&restore)),
        "`posthaste time release` drops the expired messages",
    );

    let restored = Cluster::restore(&backup, &[]);
    run_json(&restored, &["queue", "set", "q", "--max-age", &format!("{}ms", max_age.as_millis())]);
    wait_for_doctor_finding(&restored, "is suspended");
    assert_eq!(run_json(&restored, &["time"])[0]["is_held"], true);
    assert_eq!(available_count(&restored), 1);
    assert_eq!(run_json(&restored, &["time", "release"])[0]["was_held"], true);
    assert_eq!(available_count(&restored), 0);
}

#[test]
fn unusable_time_servers_are_reported() {
    let denying = altered_time_server(0, |answer| {
        answer[1] = 0;
        answer[12..16].copy_from_slice(b"DENY");
    });
    let unset = altered_time_server(0, |answer| answer[0] |= 0xc0);
    let local =
        altered_time_server(MONTH_MS, |answer| answer[12..16].copy_from_slice(&[127, 127, 1, 1]));
    let mut cluster = Cluster::start(1, &[&format!("--time-servers={denying},{unset},{local}")]);
    assert_eq!(send_and_measure_timestamp_error(&cluster).1, 0);
    wait_for_doctor_finding(&cluster, "number 1 of node 1 denies access");
    wait_for_doctor_finding(&cluster, "number 2 of node 1 is not synchronised");
    wait_for_doctor_finding(&cluster, "number 3 of node 1 serves an unsynchronised local clock");
    // The log lines about the three time servers may appear in any order.
    let lines = [(); 3].map(|()| cluster.process(FIRST).wait_for_line("fix that server")).concat();
    assert_contains(&lines, &format!("{denying} denies access"));
    assert_contains(&lines, &format!("{unset} is not synchronised"));
}

#[test]
fn a_restore_hides_an_expired_message_until_the_operator_keeps_it() {
    let cluster = start_cluster_with_one_message(1);
    let (file, ttl) = (cluster.file("backup"), Duration::from_secs(5));
    run_json(&cluster, &["send", "q", "brief", "--ttl", "5s"]);
    run_json(&cluster, &["backup", &file]);
    std::thread::sleep(ttl);
    let restored = Cluster::restore(&file, &[]);
    assert_eq!(run_json(&restored, &["receive", "q", "--take", "--max", "9"]).len(), 1);
    let listed = posthaste(&["--nodes", &restored.addresses[0], "browse", "q"]);
    assert_contains(&stdout_of_success(&listed), "until expiry resumes");
    run_json(&restored, &["time", "keep"]);
    assert_eq!(
        run_json(&restored, &["receive", "q", "--take", "--wait", "20s"])[0]["body"],
        "brief"
    );
}
