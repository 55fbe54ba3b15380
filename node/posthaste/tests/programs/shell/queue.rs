//! `posthaste queue`, and sends and settlements with options, on a real node.

use super::{ShellOutput, sh};
use crate::support::{Cluster, assert_contains, parse_json_lines, until};
use engine::agreement::LEVEL_OPERATIONS;
use serde_json::{Value, json};

async fn start() -> Cluster {
    let (cluster, client) = Cluster::with_client(1, &[]).await;
    let level = async || client.admin().agreement().await.unwrap().agreement.level;
    until("the level is raised", async || level().await >= LEVEL_OPERATIONS).await;
    cluster
}

async fn run(cluster: &Cluster, code: i32, arguments: &str) -> ShellOutput {
    sh(&cluster.addresses, &format!("posthaste {arguments}")).await.expect_code(code)
}

async fn json(cluster: &Cluster, arguments: &str) -> Value {
    parse_json_lines(&run(cluster, 0, &format!("--json {arguments}")).await.out).remove(0)
}

#[tokio::test]
async fn a_queue_is_created_tagged_paused_and_deleted_and_a_restart_changes_nothing() {
    let mut cluster = start().await;
    let create = "queue create q --grouped --max-age 1h --max-unused 2h --tag a=1";
    assert_eq!(json(&cluster, create).await["created"], true);
    assert_eq!(json(&cluster, create).await["created"], false);
    assert_contains(&run(&cluster, 1, "queue create q").await.err, "other settings");
    run(&cluster, 0, "queue tag q b=2 --remove a && posthaste queue pause q").await;
    sh(&cluster.addresses, "seq 3 | posthaste send q - --group g").await.expect_code(0);
    let before = json(&cluster, "queue show q").await;
    assert_eq!((&before["tags"], &before["available"]), (&json!({"b": "2"}), &json!(3)));
    cluster.kill_all();
    cluster.start_all(&[]);
    assert_eq!(json(&cluster, "queue show q").await, before);
    assert_contains(&run(&cluster, 0, "queue show q").await.out, "when empty and unused for 2h");
    assert_contains(&run(&cluster, 5, "receive q").await.err, "it is paused");
    run(&cluster, 0, "queue resume q").await;
    assert_eq!(json(&cluster, "receive q --lease 1h").await["body"], "1");
    assert_contains(&run(&cluster, 5, "receive q").await.err, "2 are blocked");
    assert_eq!(json(&cluster, "queue delete q").await["removed"], 3);
    assert_contains(&run(&cluster, 5, "queue delete q").await.err, "does not exist");
    run(&cluster, 5, "queues").await;
}

#[tokio::test]
async fn a_send_takes_a_delay_a_key_and_long_headers_and_is_acknowledged_late() {
    let cluster = start().await;
    let first = json(&cluster, "send q later --delay 14d --key k").await;
    let again = json(&cluster, "send q other --key k").await;
    assert_eq!((&again["id"], &again["duplicate"]), (&first["id"], &json!(true)));
    run(&cluster, 1, "send q x --delay 15d").await;
    assert_contains(&run(&cluster, 1, "send q x --group g").await.err, "require a grouped queue");
    let long = "x".repeat(5_000);
    run(&cluster, 0, &format!("send q soon --delay 50ms --header a={long}")).await;
    let received = json(&cluster, "receive q --wait 1m --lease 1ms").await;
    assert!(received["body"] == "soon" && received.to_string().contains(&long));
    until("the lease ends", async || json(&cluster, "queue show q").await["leased"] == 0).await;
    run(&cluster, 5, &format!("ack q {}", received["handle"])).await;
    run(&cluster, 0, &format!("ack q {} --late", received["handle"])).await;
    run(&cluster, 5, "receive q").await;
}

#[tokio::test]
async fn a_redrive_reports_its_progress() {
    let cluster = start().await;
    run(&cluster, 0, "queue create q --max-deliveries 1 --dead-letter dead && posthaste send q x")
        .await;
    let received = json(&cluster, "receive q --lease 1h").await;
    run(&cluster, 0, &format!("nack q {} && posthaste send dead own", received["handle"])).await;
    assert_contains(&run(&cluster, 7, "queue redrive dead").await.err, "1 of 2 messages moved");
    assert_eq!(json(&cluster, "queue redrive dead --to q").await["state"], "completed");
    run(&cluster, 5, "queue redrive dead --cancel").await;
    assert_eq!(json(&cluster, "queue show q").await["available"], 2);
}

#[tokio::test]
async fn an_auto_delete_queue_is_kept_while_a_receiver_waits() {
    let cluster = start().await;
    let wait = "posthaste receive q --wait 8s";
    run(&cluster, 5, &format!("queue create q --max-unused 4s --tag a=1 && {wait}")).await;
    assert_eq!(json(&cluster, "queue show q").await["tags"], json!({"a": "1"}));
}
