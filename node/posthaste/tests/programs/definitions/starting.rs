//! Nodes that are started with `--definitions`.

use super::{Site, sqs};
use crate::secured::curl;
use crate::support::{
    Cluster, Process, assert_contains, command, connect_to, free_addresses, output_of, run,
    send_all, stderr_of_failure, until,
};
use client::NewMessage;
use engine::ids::NodeId;
use serde_json::json;

fn readiness(address: &str) -> String {
    curl(&[&format!("http://{address}/readyz")])
}

/// Enough queues that a node could answer a request while it is creating them.
fn many_queues() -> String {
    (100..200).map(|number| format!("[queues.q{number}]\n")).collect()
}

#[test]
fn a_single_node_answers_its_first_request_with_the_queues_of_its_file() {
    let (home, addresses) = (tempfile::tempdir().unwrap(), free_addresses(2));
    let file = home.path().join("shop.toml");
    std::fs::write(&file, many_queues() + "[users.shop]").unwrap();
    let mut single = command(&["single", "--listen", &addresses[0], "--http", &addresses[1]]);
    single.env("POSTHASTE_DEFINITIONS", &file).env("TMPDIR", home.path());
    let node = Process::spawn(single);
    node.wait_for_line("line 101: an unsecured cluster has no users, so they are skipped");
    node.wait_for_line("serving SQS and HTTP");
    let listed = sqs(&addresses[1], "ListQueues", json!({}));
    assert_eq!(listed["QueueUrls"].as_array().map(Vec::len), Some(100));
}

#[test]
fn a_wrong_file_is_refused_before_anything_starts() {
    let (home, addresses) = (tempfile::tempdir().unwrap(), free_addresses(2));
    let [file, data] = ["shop.toml", "data"].map(|it| home.path().join(it).display().to_string());
    let members = format!("--member=1={},2={}", addresses[0], addresses[1]);
    let start = ["start", "--cluster=shop", "--node=1", &members];
    let refusal = |command: &[&str]| {
        let told = stderr_of_failure(
            1,
            &run(&[command, &["--data", &data, "--definitions", &file]].concat()),
        );
        assert!(!home.path().join("data").exists());
        told
    };
    assert_contains(&refusal(&start), "cannot read ");
    std::fs::write(&file, "[queues.a]\nmax_age = 'long'").unwrap();
    let single = ["single", "--listen", &addresses[0], "--http", &addresses[1]];
    for command in [&start[..], &single, &["start", "--check"]] {
        assert_contains(&refusal(command), "shop.toml, line 2: max_age: `long` is not a duration");
    }
    std::fs::write(&file, "[users.shop]").unwrap();
    assert_contains(&refusal(&start), "shop.toml, line 1: an unsecured cluster has no users");
}

#[tokio::test]
async fn a_member_skips_and_reports_what_would_drop_messages_and_is_ready() {
    let mut site = Site::open().await;
    send_all(&site.client.queue("orders"), [""; 100]).await.unwrap();
    let text = "queues.orders = { max_messages = 1, overflow = 'drop-oldest' }\nqueues.new = {}";
    assert_contains(&stderr_of_failure(1, &site.apply(text, &[])), "--delete-messages");
    site.cluster.kill_all();
    let (file, metrics) = (site.cluster.file("shop.toml"), free_addresses(1).remove(0));
    site.cluster.start_all(&["--definitions", &file, "--metrics", &metrics]);
    site.cluster.process(NodeId(1)).wait_for_line("not fully applied");
    until("it is ready", async || readiness(&metrics).ends_with(" 200")).await;
    assert_eq!(site.client.queue("orders").describe().await.unwrap().info.available, 100);
    site.client.queue("new").describe().await.unwrap();
    let is_reported = || {
        String::from_utf8(site.run(&["doctor", "--json"]).stdout)
            .unwrap()
            .contains("shop.toml, line 1")
    };
    assert!(is_reported());
    assert_eq!(
        site.apply(text, &["--delete-messages", "--dry-run", "--exit-code"]).status.code(),
        Some(1)
    );
    site.applied(text, &["--delete-messages"]);
    assert!(!is_reported());
}

#[tokio::test]
async fn a_restart_reverts_no_limit_and_no_permission() {
    let mut site = Site::secured().await;
    let file = site.cluster.file("nodes.toml");
    std::fs::write(
        &file,
        "queues.orders.max_messages = 10\ntopics.events = {}\nusers.shop.send = ['orders']",
    )
    .unwrap();
    let restart = |cluster: &mut Cluster| {
        cluster.kill_all();
        cluster.start_all(&["--definitions", &file]);
        cluster.process(NodeId(1)).wait_for_line("definitions applied");
    };
    restart(&mut site.cluster);
    site.applied(
        "queues.orders.max_messages = 100_000\ntopics.events.max_age = '1h'\nusers.shop = {}",
        &[],
    );
    send_all(&site.client.queue("orders"), [""; 1_000]).await.unwrap();
    let before = site.export();
    restart(&mut site.cluster);
    assert_eq!(site.export(), before);
    assert_eq!(site.client.queue("orders").describe().await.unwrap().info.available, 1_000);
}

#[tokio::test]
async fn a_single_node_whose_file_is_refused_exits() {
    let (home, addresses) = (tempfile::tempdir().unwrap(), free_addresses(2));
    let [file, data] = ["shop.toml", "data"].map(|it| home.path().join(it).display().to_string());
    let single = [
        "single",
        "--listen",
        &addresses[0],
        "--http",
        &addresses[1],
        "--data",
        &data,
        "--definitions",
        &file,
    ];
    std::fs::write(&file, "[queues.orders]").unwrap();
    let mut node = Process::start(&single, &[]);
    node.wait_for_line("definitions applied");
    connect_to(&addresses[..1], None)
        .await
        .queue("orders")
        .send(NewMessage::default(), Default::default())
        .await
        .unwrap();
    node.kill();
    std::fs::write(&file, "[queues.orders]\ngrouped = true").unwrap();
    let told = stderr_of_failure(1, &output_of(command(&single)));
    assert_contains(told.lines().last().unwrap(), "line 1: queue `orders`: grouping cannot change");
}
