//! Files of a data directory that are linked, unreadable or missing.

use crate::QUEUE;
use crate::advice::*;
use crate::support::*;
use engine::ids::NodeId;
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

async fn stopped_node_with_three_messages() -> (Cluster, String) {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    send_each(&client, 0..3).await;
    stop_all(&mut cluster);
    let data = cluster.data(NodeId(1));
    (cluster, data)
}

#[tokio::test]
async fn a_linked_segment_is_refused_by_a_start_and_read_in_full_by_the_tools() {
    let (mut cluster, data) = stopped_node_with_three_messages().await;
    let (segment, moved) = (files_with(&data, "seg").remove(0), cluster.file("elsewhere"));
    fs::rename(&segment, &moved).and_then(|()| symlink(&moved, &segment)).unwrap();
    let before = fs::read(&moved).unwrap();

    let report = failed_verification(&data);
    assert_contains(&report, "it is a symbolic link");
    assert_contains(&report, &format!(": {} bytes", before.len()));
    let salvage = run(&["salvage", "--from", &data, "--data", &cluster.file("new")]);
    assert_contains(&stdout_of_success(&salvage), "saved         3 message(s)");
    let refusal = stderr_of_failure(1, &run(&["start", "--data", &data]));
    assert_contains(&refusal, "move the file itself back, or move and link the whole directory");
    assert_eq!(fs::read(&moved).unwrap(), before);

    let whole = cluster.file("whole");
    fs::rename(&moved, &segment).unwrap();
    fs::rename(&data, &whole).and_then(|()| symlink(&whole, &data)).unwrap();
    cluster.start_all(&[]);
    assert_eq!(drain(&cluster.connect().await, QUEUE).await, bodies(0..3));
}

#[tokio::test]
async fn salvage_reports_a_file_whose_link_leads_nowhere_and_saves_the_rest() {
    let (cluster, data) = stopped_node_with_three_messages().await;
    let vote = format!("{data}/vote");
    fs::remove_file(&vote).and_then(|()| symlink(cluster.file("unmounted"), &vote)).unwrap();
    let report =
        stdout_of_success(&run(&["salvage", "--from", &data, "--data", &cluster.file("new")]));
    assert_contains(&report, &format!("lost          file {vote}"));
    let (_node, client) = confirm_and_start(&report, "salvage").await;
    assert_eq!(drain(&client, QUEUE).await, bodies(0..3));
}

#[tokio::test]
#[ignore = "needs strace"]
async fn salvage_reports_an_unreadable_inode_and_saves_the_rest() {
    let (cluster, data) = stopped_node_with_three_messages().await;
    let mut salvage = Command::new("strace");
    salvage.args(["-f", "-o", "/dev/null", "-P", "vote", "--inject=%%stat:error=EUCLEAN", SERVER]);
    salvage.args(["salvage", "--json", "--from", &data, "--data", &cluster.file("new")]);
    let report: serde_json::Value =
        serde_json::from_str(&stdout_of_success(&output_of(salvage))).unwrap();
    assert_eq!(report["lost_files"], serde_json::json!([format!("{data}/vote")]));
    assert_eq!(report["messages"], 3);
}

#[tokio::test]
async fn a_missing_directory_id_is_reported_once_the_node_has_run() {
    let unused = Cluster::init(1);
    stdout_of_success(&run(&["inspect", "--verify", &unused.data(NodeId(1))]));
    let (_cluster, data) = stopped_node_with_three_messages().await;
    fs::remove_file(format!("{data}/claim")).unwrap();
    assert_contains(&failed_verification(&data), &format!("{data}/claim: it is missing"));
}
