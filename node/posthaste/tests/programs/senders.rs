//! Verified senders, in clusters that were secured later or from the start.

use crate::block_on;
use crate::secured::{
    as_user, connect, curl, done, pass_file, refusal, secure_node, start_secured,
};
use crate::support::{Cluster, assert_says, free_addresses, parse_json_lines, until};
use client::NewMessage;
use engine::ids::NodeId;
use serde_json::Value;
use std::time::Duration;

/// Whether the sender of each message in `q` is verified, oldest first.
fn verified(pass: &str) -> Vec<bool> {
    let told = done(pass, &["--json", "browse", "q", "--max", "500"]);
    parse_json_lines(&told).iter().map(|message| message["verified"].as_bool().unwrap()).collect()
}

#[test]
fn a_sender_is_known_since_strangers_were_sent_away_and_no_longer_than_that() {
    let mut cluster = Cluster::start(1, &[]);
    let admin = pass_file(&cluster);
    block_on(async {
        let stranger = cluster.connect().await;
        assert!(cluster.process(NodeId(1)).terminate().success());
        secure_node(&cluster, 1, &["--gradually"]);
        cluster.start_all(&[]);
        stranger.send(NewMessage::to("q").from("admin")).await.unwrap();
    });
    assert_eq!(verified(&admin), [false]);
    done(&admin, &["security", "require", "--anyway"]);
    done(&admin, &["send", "q", "from whom it says"]);
    assert_eq!(verified(&admin), [false, true]);
    done(&admin, &["security", "relax"]);
    assert_eq!(verified(&admin), [false, false]);
}

#[test]
fn a_cluster_that_was_secured_from_the_start_knows_all_senders_and_so_do_its_backups() {
    let cluster = start_secured(3);
    let admin = pass_file(&cluster);
    block_on(async {
        let client = connect(&cluster).await;
        let is_known = async || client.verified_senders().await.unwrap().since.is_some();
        until("senders are known", is_known).await;
    });
    done(&admin, &["send", "q", "one pair of boots"]);
    let received = done(&admin, &["--json", "receive", "q"]);
    assert_says(&received, "\"verified\":true");
    let message: Value = serde_json::from_str(&received).unwrap();
    assert_says(&done(&admin, &["get", "q", message["id"].as_str().unwrap()]), "admin, verified");

    let backup = cluster.file("backup");
    done(&admin, &["backup", &backup]);
    let restored = Cluster::restore(&backup, &[]);
    assert_says(&refusal(&["--nodes", &restored.addresses[0], "list"]), "clients need a pass");
}

#[test]
fn who_purges_and_configures_is_noted_and_who_has_no_pass_is_counted() {
    let mut cluster = Cluster::init(1);
    secure_node(&cluster, 1, &["--gradually"]);
    let address = free_addresses(1).remove(0);
    cluster.start_all(&["--metrics", &address]);
    let admin = pass_file(&cluster);
    done(&admin, &["send", "q", "x"]);
    done(&admin, &["queue", "set", "q", "--max-messages", "5"]);
    done(&admin, &["purge", "q"]);
    let shop = cluster.file("shop");
    let node = cluster.process(NodeId(1));
    node.wait_for_line("admin configures \"q\" from 127.0.0.1:");
    node.wait_for_line("admin purges \"q\" from 127.0.0.1:");
    // A denied command must not be logged as done.
    done(&admin, &["user", "add", "shop", "--send", "q", "--out", &shop]);
    assert!(!as_user(&shop, &["purge", "q"]).status.success());
    node.wait_for_line("shop comes in from 127.0.0.1:");
    assert_says(&node.wait_for_line("shop"), "denied to the client at 127.0.0.1:");

    let authority = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(authority.path(), done(&admin, &["pass", "authority"])).unwrap();
    let token = format!("Authorization: Bearer {}", done(&admin, &["pass", "token"]).trim());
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
