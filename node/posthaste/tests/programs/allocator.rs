//! How the programs set up their allocator.
#![cfg(target_os = "linux")]

use crate::support::{Cluster, assert_contains, free_addresses, posthaste, stdout_of_success};
use engine::ids::NodeId;
use node::cli::platform::IS_PORTABLE;

fn huge_page_setting(status_file: &str) -> String {
    let status = std::fs::read_to_string(status_file).unwrap();
    status.lines().find(|line| line.starts_with("THP_enabled:")).unwrap().to_owned()
}

#[test]
fn a_node_disables_huge_pages() {
    let mut cluster = Cluster::start(1, &[]);
    let status_file = format!("/proc/{}/status", cluster.process(NodeId(1)).id());
    let inherited = huge_page_setting("/proc/self/status");
    assert_eq!(
        huge_page_setting(&status_file),
        if IS_PORTABLE { &inherited } else { "THP_enabled:\t0" }
    );
}

#[test]
fn the_programs_of_a_worker_keep_their_huge_pages() {
    let cluster = Cluster::start(1, &[]);
    let nodes = format!("--nodes={}", cluster.addresses[0]);
    stdout_of_success(&posthaste(&[&nodes, "send", "jobs", "one"]));
    let job = "cat /proc/self/status; kill $PPID";
    let status = stdout_of_success(&posthaste(&[&nodes, "work", "jobs", "--", "sh", "-c", job]));
    assert_contains(&status, &huge_page_setting("/proc/self/status"));
}

#[tokio::test]
async fn a_limit_just_above_the_size_of_an_arena_leaves_room_for_threads() {
    for mib in [140, 1_030, 1_040] {
        let mut cluster = Cluster::init(1);
        cluster.start_node_with_memory_limit(NodeId(1), mib << 20, &["--threads", "8"]);
        cluster
            .connect()
            .await
            .queue("q")
            .send(client::NewMessage::default(), Default::default())
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn a_higher_limit_on_the_address_space_never_stops_a_start() {
    let (mut cluster, ports) = (Cluster::init(1), free_addresses(2));
    let flags = ["--threads", "8", "--http", &ports[0], "--metrics", &ports[1]];
    for mib in [320, 384, 512, 1_056, 1_088, 1_152, 1_184, 1_216] {
        let script = format!("ulimit -v {} && exec \"$0\" \"$@\"", mib << 10);
        cluster.start_node_under(NodeId(1), &["sh", "-c", &script], &flags);
        let queue = cluster.connect().await.queue("q");
        queue.send(client::NewMessage::default(), Default::default()).await.unwrap();
        cluster.kill_all();
    }
}
