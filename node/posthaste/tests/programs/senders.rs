//! Verified senders, in clusters that were secured later or from the start.

use crate::block_on;
use crate::secured::{
    as_user, connect, curl, pass_file, run_expecting_refusal, run_ok_as_user, secure_node,
    start_secured,
};
use crate::support::{Cluster, assert_contains, free_addresses, parse_json_lines, until};
use client::NewMessage;
use engine::ids::NodeId;
use serde_json::Value;
use std::time::Duration;

/// Whether the sender of each message in `q` is verified, oldest first.
fn sender_verified_flags(pass: &str) -> Vec<bool> {
    let told = run_ok_as_user(pass, &["--json", "browse", "q", "--max", "500"]);
    parse_json_lines(&told).iter().map(|message| message["verified"].as_bool().unwrap()).collect()
}

#[test]
fn senders_count_as_verified_only_while_authentication_is_required() {
    let mut cluster = Cluster::start(1, &[]);
    let admin = pass_file(&cluster);
    block_on(async {
        let stranger = cluster.connect().await;
        assert!(cluster.process(NodeId(1)).terminate().success());
        secure_node(&cluster, 1, &["--gradually"]);
        cluster.start_all(&[]);
        stranger
            .queue("q")
            .send(NewMessage::default().from("admin"), Default::default())
            .await
            .unwrap();
    });
    assert_eq!(sender_verified_flags(&admin), [false]);
    run_ok_as_user(&admin, &["security", "require", "--anyway"]);
    run_ok_as_user(&admin, &["send", "q", "from whom it says"]);
    assert_eq!(sender_verified_flags(&admin), [false, true]);
    run_ok_as_user(&admin, &["security", "relax"]);
    assert_eq!(sender_verified_flags(&admin), [false, false]);
}

#[test]
fn all_senders_are_verified_in_a_cluster_secured_from_the_start_and_in_its_backups() {
    let cluster = start_secured(3);
    let admin = pass_file(&cluster);
    block_on(async {
        let client = connect(&cluster).await;
        let is_known = async || client.verified_senders().await.unwrap().since.is_some();
        until("senders are known", is_known).await;
    });
    run_ok_as_user(&admin, &["send", "q", "one pair of boots"]);
    let received = run_ok_as_user(&admin, &["--json", "receive", "q"]);
    assert_contains(&received, "\"verified\":true");
    let message: Value = serde_json::from_str(&received).unwrap();
    assert_contains(
        &run_ok_as_user(&admin, &["get", "q", message["id"].as_str().unwrap()]),
        "admin, verified",
    );

    let backup = cluster.file("backup");
    run_ok_as_user(&admin, &["backup", &backup]);
    let restored = Cluster::restore(&backup, &[]);
    assert_contains(
        &run_expecting_refusal(&["--nodes", &restored.addresses[0], "list"]),
        "clients need a credentials file",
    );
}

#[test]
fn purges_and_configuration_changes_are_audited_and_anonymous_clients_are_counted() {
    let mut cluster = Cluster::init(1);
    secure_node(&cluster, 1, &["--gradually"]);
    let address = free_addresses(1).remove(0);
    cluster.start_all(&["--metrics", &address]);
    let admin = pass_file(&cluster);
    run_ok_as_user(&admin, &["send", "q", "x"]);
    run_ok_as_user(&admin, &["queue", "set", "q", "--max-messages", "5"]);
    run_ok_as_user(&admin, &["purge", "q"]);
    as_user(&admin, &["delete", "q", "00000000-0000-0000-0000-000000000001"]);
    let shop = cluster.file("shop");
    let node = cluster.process(NodeId(1));
    node.wait_for_line("admin configures \"q\" from 127.0.0.1:");
    node.wait_for_line("admin purges \"q\" from 127.0.0.1:");
    node.wait_for_line("admin deletes ");
    // A denied command must not be logged as done.
    run_ok_as_user(&admin, &["user", "add", "shop", "--send", "q", "--out", &shop]);
    assert!(!as_user(&shop, &["purge", "q"]).status.success());
    node.wait_for_line("shop connected from 127.0.0.1:");
    assert_contains(&node.wait_for_line("shop"), "denied to the client at 127.0.0.1:");

    let authority = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(authority.path(), run_ok_as_user(&admin, &["pass", "authority"])).unwrap();
    let token =
        format!("Authorization: Bearer {}", run_ok_as_user(&admin, &["pass", "token"]).trim());
    let url = format!("https://localhost:{}/metrics", address.rsplit_once(':').unwrap().1);
    let file = authority.path().to_str().unwrap();
    let count = async |count: u64| {
        let wanted = format!("posthaste_unidentified_clients {count}\n");
        let page = || curl(&["--cacert", file, "--header", &token, &url]);
        until(&wanted, async || page().contains(&wanted)).await;
    };
    block_on(async {
        count(0).await;
        let stranger = cluster.connect().await;
        count(1).await;
        stranger.close(Duration::from_secs(1)).await;
        count(0).await;
    });
}
