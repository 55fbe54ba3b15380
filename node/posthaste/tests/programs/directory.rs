//! Tests of real nodes whose data directories are damaged, inspected, or restored from an older copy.

use crate::Sends;
use crate::support::{
    Cluster, TEST_TIMEOUT, assert_contains, parse_json_lines, run, stderr_of, stderr_of_failure,
    stdout_of_success,
};
use client::Client;
use engine::ids::NodeId;
use engine::limits::VOUCHED_INTERVAL;
use engine::raft::FollowerStatus;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::{Duration, Instant};

/// A long election timeout, so that a busy machine causes no leader change.
const LONG_ELECTION_TIMEOUT_FLAGS: &[&str] = &["--election-timeout", "3s"];

/// Sends `count` messages, and waits until the leader knows that every node has them.
async fn send(client: &Client, leader: NodeId, count: usize) {
    Sends::begin(client, count, count).await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let status = client.admin().status(leader).await.unwrap();
        let has_all = |follower: &FollowerStatus| follower.match_index == status.last_index;
        if status.followers.len() == 2 && status.followers.iter().all(has_all) {
            return;
        }
        assert!(Instant::now() < deadline, "{status:#?}");
    }
}

/// Sends enough messages that some precede the last flush: damage in the last flush would look like a torn write.
async fn send_past_last_flush(client: &Client, leader: NodeId) {
    for _ in 0..3 {
        send(client, leader, 200).await;
    }
}

fn some_follower(leader: NodeId) -> NodeId {
    NodeId(leader.0 % 3 + 1)
}

fn first_segment(data: &str) -> PathBuf {
    Path::new(data).join("0000000000000001.seg")
}

/// Changes a byte in the first third of a node's log, where it is sure to hit a record.
fn damage(data: &str) {
    let path = first_segment(data);
    let mut bytes = fs::read(&path).unwrap();
    let body = b"123";
    let at = bytes.windows(body.len()).position(|part| part == body).unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[tokio::test]
async fn damage_found_at_startup_and_its_repair_are_reported_in_the_log_and_the_status() {
    let (mut cluster, client, leader) = Cluster::with_leader(LONG_ELECTION_TIMEOUT_FLAGS).await;
    let node = some_follower(leader);
    send_past_last_flush(&client, leader).await;
    cluster.kill(node);
    damage(&cluster.data(node));
    let path = first_segment(&cluster.data(node));
    let mut bytes = fs::read(&path).unwrap();
    bytes.extend([7; 104]);
    fs::write(&path, bytes).unwrap();

    cluster.start_node(node, LONG_ELECTION_TIMEOUT_FLAGS);
    let process = cluster.process(node);
    assert_contains(&process.wait_for_line("truncated the log"), "torn_bytes=104");
    process.wait_for_line("disk corruption in 0000000000000001.seg at byte ");
    process.wait_for_line("places=1");
    process.wait_for_line("repair is finished");
    let status = client.admin().status(node).await.unwrap();
    let wear = status.wear;
    assert_eq!((wear.torn_bytes, wear.damaged_at_start, status.missing), (104, 1, 0));
    assert!(wear.repaired > 0, "{wear:?}");
}

fn stdout_text(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

#[tokio::test]
async fn inspect_fails_on_a_damaged_directory_only_when_asked_to_verify() {
    let (mut cluster, client, leader) = Cluster::with_leader(LONG_ELECTION_TIMEOUT_FLAGS).await;
    let node = some_follower(leader);
    send_past_last_flush(&client, leader).await;
    let data = cluster.data(node);
    let refused = run(&["inspect", &data]);
    assert_eq!(refused.status.code(), Some(1), "its node runs");
    assert_contains(&stderr_of(&refused), "is in use by");

    cluster.kill(node);
    let whole = run(&["inspect", "--verify", &data]);
    assert!(whole.status.success(), "{}", stdout_text(&whole));
    for part in [&cluster.id.to_string(), "0000000000000001: ", "No corruption found."] {
        assert!(stdout_text(&whole).contains(part), "{part}: {}", stdout_text(&whole));
    }

    damage(&data);
    let before = fs::read(first_segment(&data)).unwrap();
    let (shown, verified) = (run(&["inspect", &data]), run(&["inspect", "--verify", &data]));
    assert_eq!((shown.status.code(), verified.status.code()), (Some(0), Some(1)));
    assert!(stdout_text(&shown).contains("corrupt       0000000000000001.seg at byte"));
    assert_eq!(stdout_text(&shown), stdout_text(&verified));
    let json = stdout_text(&run(&["inspect", "--json", &data]));
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["is_damaged"], true);
    assert_eq!(json["damaged"].as_array().unwrap().len(), 1);
    assert_eq!(fs::read(first_segment(&data)).unwrap(), before, "nothing is written");
}

#[tokio::test]
async fn inspect_lists_every_record_and_marks_damaged_ones() {
    let (mut cluster, client, leader) = Cluster::with_leader(LONG_ELECTION_TIMEOUT_FLAGS).await;
    let node = some_follower(leader);
    send_past_last_flush(&client, leader).await;
    let last_index = client.admin().status(leader).await.unwrap().last_index;
    let data = cluster.data(node);
    cluster.kill(node);
    let records = |flags: &[&str]| {
        stdout_of_success(&run(&[&["inspect", &data, "--records"], flags].concat()))
    };
    let list = || parse_json_lines(&records(&["--json"]));
    let whole = list();
    // Tick entries, which only advance time, may have been appended after `last_index`.
    assert!(whole.len() as u64 >= last_index.0, "{whole:#?}");
    assert!((1..).zip(&whole).all(|(index, record)| record["index"] == index), "{whole:#?}");
    assert!(whole.iter().all(|record| record["state"] == "appended"));
    assert!(whole.iter().any(|record| record["kind"] == "commands"));

    damage(&data);
    let found = list();
    let struck = found.iter().position(|record| record["state"] == "damaged").unwrap();
    for field in ["segment", "offset", "bytes"] {
        assert_eq!(found[struck][field], whole[struck][field]);
    }
    assert_eq!((&found[..struck], &found[struck + 1..]), (&whole[..struck], &whole[struck + 1..]));
    let shown = records(&["--segment", "1"]);
    let shown: Vec<&str> = shown.lines().collect();
    assert_eq!(shown.len(), whole.len() + 1, "a line each, below the titles");
    assert!(shown[struck + 1].contains("corrupt: a record of flush"), "{}", shown[struck + 1]);
    let missing = run(&["inspect", &data, "--records", "--segment", "ff"]);
    assert!(stderr_of(&missing).contains("00000000000000ff.seg is missing"));
}

/// Flips a bit in the middle of a file.
fn flip_middle_bit(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[tokio::test]
async fn a_flipped_bit_in_an_identity_file_is_detected_and_affects_no_other_node() {
    let (mut cluster, client, leader) = Cluster::with_leader(LONG_ELECTION_TIMEOUT_FLAGS).await;
    let node = some_follower(leader);
    send(&client, leader, 10).await;
    let data = cluster.data(node);
    for name in ["known", "claim"] {
        cluster.kill(node);
        flip_middle_bit(&Path::new(&data).join(name));
        let verified = run(&["inspect", "--verify", &data]);
        assert_eq!(verified.status.code(), Some(1));
        let told = format!("{data}/{name} is corrupt");
        assert!(stdout_text(&verified).contains(&told), "{}", stdout_text(&verified));
        if name == "known" {
            cluster.start_node(node, LONG_ELECTION_TIMEOUT_FLAGS);
            send(&client, leader, 10).await;
        }
    }
    assert_contains(
        &stderr_of_failure(1, &run(&["start", "--data", &data])),
        "restore it from a copy",
    );
}

/// A saved copy of a data directory, used later to roll the directory back.
struct StaleDirectoryCopy(Vec<(PathBuf, Vec<u8>)>);

impl StaleDirectoryCopy {
    /// Copies the directory of a follower, and lets the follower run on until the copy is known to be out of date.
    async fn make(cluster: &mut Cluster, client: &Client, leader: NodeId, node: NodeId) -> Self {
        send(client, leader, 10).await;
        cluster.kill(node);
        let paths = fs::read_dir(cluster.data(node)).unwrap().map(|entry| entry.unwrap().path());
        let files = paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect();
        cluster.start_node(node, LONG_ELECTION_TIMEOUT_FLAGS);
        // By this deadline the leader has broadcast each member's acknowledged log index to all members.
        let told_by = Instant::now() + 2 * Duration::from_micros(VOUCHED_INTERVAL.0);
        while Instant::now() < told_by {
            send(client, leader, 10).await;
        }
        Self(files)
    }

    fn restore_into(&self, data: &str) {
        fs::remove_dir_all(data).unwrap();
        fs::create_dir(data).unwrap();
        self.0.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    }
}

fn assert_stops_on_an_older_copy(cluster: &mut Cluster, node: NodeId) {
    let process = cluster.process(node);
    let told = process.wait_for_line("stale data directory");
    let remedy = format!("remove node {node} from the cluster");
    assert_contains(&told, &remedy);
    assert_eq!(process.wait().code(), Some(1));
}

#[tokio::test]
async fn a_node_on_an_older_copy_of_its_directory_stops_and_says_what_to_do() {
    let (mut cluster, client, leader) = Cluster::with_leader(LONG_ELECTION_TIMEOUT_FLAGS).await;
    let node = some_follower(leader);
    let older = StaleDirectoryCopy::make(&mut cluster, &client, leader, node).await;
    cluster.kill(node);
    let next = NodeId(6 - leader.0 - node.0);
    assert_eq!(client.admin().transfer(Some(next)).await.unwrap(), next);
    older.restore_into(&cluster.data(node));
    cluster.start_node(node, LONG_ELECTION_TIMEOUT_FLAGS);
    assert_stops_on_an_older_copy(&mut cluster, node);
}

#[tokio::test]
async fn a_stale_directory_copy_is_detected_even_after_all_nodes_were_stopped() {
    let (mut cluster, client, leader) = Cluster::with_leader(LONG_ELECTION_TIMEOUT_FLAGS).await;
    let node = some_follower(leader);
    let older = StaleDirectoryCopy::make(&mut cluster, &client, leader, node).await;
    let all = (1..=3).map(NodeId);
    all.clone().for_each(|node| assert!(cluster.process(node).terminate().success()));
    older.restore_into(&cluster.data(node));
    all.for_each(|node| cluster.start_node(node, LONG_ELECTION_TIMEOUT_FLAGS));
    assert_stops_on_an_older_copy(&mut cluster, node);
}

#[tokio::test]
async fn a_stale_directory_copy_is_detected_even_after_all_nodes_were_killed() {
    let (mut cluster, client, leader) = Cluster::with_leader(LONG_ELECTION_TIMEOUT_FLAGS).await;
    let node = some_follower(leader);
    let older = StaleDirectoryCopy::make(&mut cluster, &client, leader, node).await;
    let saved = || {
        [leader, NodeId(6 - leader.0 - node.0)]
            .map(|it| fs::read(format!("{}/vouched", cluster.data(it))).ok())
    };
    let before = saved();
    crate::support::until("both others have saved the log positions", async || {
        client.queue("q").send(client::NewMessage::default(), Default::default()).await.unwrap();
        saved().iter().zip(&before).all(|(now, before)| now != before)
    })
    .await;
    cluster.kill_all();
    older.restore_into(&cluster.data(node));
    cluster.start_all(LONG_ELECTION_TIMEOUT_FLAGS);
    assert_stops_on_an_older_copy(&mut cluster, node);
}
