//! `posthaste map` on embedded nodes.

use crate::delivery;
use crate::shell::sh;
use crate::support::{assert_contains, free_addresses, until};
use embed::{Data, Node, ReplicatedMap, replicate};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tempfile::TempDir;

const HOUR: Duration = Duration::from_secs(3_600);

async fn start<K: Data + Ord, V: Data>() -> (Node<ReplicatedMap<K, V>>, Vec<String>, TempDir) {
    let (nodes, home) = (free_addresses(1), tempfile::tempdir().unwrap());
    let map: Node<ReplicatedMap<K, V>> =
        replicate(home.path()).founder(1, &nodes).start().await.unwrap();
    map.scan(.., 0).await.unwrap();
    (map, nodes, home)
}

/// These fields of each record that the command prints.
async fn fields(nodes: &[String], command: &str, names: [&str; 2]) -> Value {
    let out = sh(nodes, &format!("posthaste map {command} --json")).await.expect_code(0).out;
    out.lines().map(|line| names.map(|it| line.parse::<Value>().unwrap()[it].take())).collect()
}

#[tokio::test]
async fn an_operator_reads_keys_and_hands_a_lock_to_its_waiter() {
    let (map, nodes, _home) = start::<String, String>().await;
    map.insert("motd".into(), "a \"b\"\n\u{1b}".into()).await.unwrap();
    let holder = map.lock("jobs/a".into(), "first".into(), HOUR).await.unwrap();
    let _lease = map.grant_lease("shop".into(), HOUR).await.unwrap();
    let operate = async {
        until("the second waits", async || map.leases(..).await.unwrap().len() == 3).await;
        assert_eq!(fields(&nodes, "list jobs/", ["key", "lease"]).await, json!([["jobs/a", 2]]));
        assert_eq!(fields(&nodes, "leases s", ["kind", "lease"]).await, json!([["plain", 3]]));
        assert_eq!(
            fields(&nodes, "locks", ["kind", "value"]).await,
            json!([["holder", "first"], ["waiter", "second"]])
        );
        for (command, code, text) in [
            ("get motd", 0, r#""a \"b\"\n\u001b""#),
            ("list --max 1", 0, "raise --max"),
            ("locks", 0, "waiter"),
            ("get absent", 5, r#"no key "absent""#),
            ("get 7 --json-key", 1, "keys of another type"),
            ("get { --json-key", 2, "not JSON"),
            ("watch --after 99", 1, "only at revision 4"),
            ("revoke shop 2", 5, "has no lease 2"),
            ("revoke jobs/a 2", 0, "revoked lease 2"),
        ] {
            let ran = sh(&nodes, &format!("posthaste map {command} 2>&1")).await;
            assert_contains(&ran.expect_code(code).out, text);
        }
    };
    let watch = fields(&nodes, "watch jobs/ --after 2 --max 2", ["removed", "value"]);
    let (waiter, changes, ..) = tokio::join!(
        map.lock("jobs/a".into(), "second".into(), HOUR),
        watch,
        operate,
        holder.lost()
    );
    assert_eq!((waiter.unwrap().token(), changes), (4, json!([[true, null], [null, "second"]])));
}

#[tokio::test]
async fn keys_that_json_cannot_express_are_listed_in_pages_and_read_back() {
    let (map, nodes, _home) = start::<BTreeMap<i8, u128>, String>().await;
    for number in [-1, 1] {
        map.insert([(number, 255)].into(), "x".repeat(600_000)).await.unwrap();
    }
    let key = |number| json!({"$pairs": [[number, {"$hex": format!("{:032x}", 255)}]]});
    assert_eq!(
        fields(&nodes, "list", ["key", "revision"]).await,
        json!([[key(-1), 1], [key(1), 2]])
    );
    let get = format!("get --json-key '{}'", key(1));
    assert_eq!(fields(&nodes, &get, ["revision", "lease"]).await, json!([[2, null]]));
}

#[tokio::test]
async fn a_cluster_of_queues_is_refused() {
    delivery::Node::start().await.run("! p map list", &["and no map"]).await;
}
