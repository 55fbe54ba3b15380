//! The library, HTTP, the command line and definitions agree on error codes and on the names of settings.

use crate::full::http;
use crate::shell::{ShellOutput, sh};
use crate::support::{Cluster, free_addresses, parse_json_lines, until};
use client::{Client, NewMessage, QueueSettings, SendOptions, Settlement};
use engine::agreement::LEVEL_MAX;
use serde_json::{Value, json};

struct Node {
    cluster: Cluster,
    client: Client,
    http: String,
}

impl Node {
    async fn start() -> Self {
        let http = free_addresses(1).remove(0);
        let (cluster, client) = Cluster::with_client(1, &["--http", &http]).await;
        until("the level is raised", async || {
            client.agreement().await.unwrap().agreement.level == LEVEL_MAX
        })
        .await;
        Self { cluster, client, http }
    }

    fn http(&self, line: &str, body: &str) -> Value {
        serde_json::from_str(http(&self.http, line, "", body).split_once("\r\n\r\n").unwrap().1)
            .unwrap()
    }

    async fn cli(&self, arguments: &str) -> ShellOutput {
        sh(&self.cluster.addresses, &format!("posthaste --json {arguments}")).await
    }
}

#[tokio::test]
async fn an_error_has_the_same_code_in_every_interface() {
    let node = Node::start().await;
    node.cli("queue create q && posthaste queue create full --share 1").await.expect_code(0);
    let (client, plain) = (&node.client, SendOptions::default);
    let send = async |queue, bytes, options| {
        client.queue(queue).send(NewMessage::default().body(vec![0; bytes]), options).await.err()
    };
    let (large, file) = ("x".repeat(2 << 20), node.cluster.file("large"));
    std::fs::write(&file, &large).unwrap();
    let stale_ack =
        client.transaction().settle("q", "1.0.1".parse().unwrap(), Settlement::Acknowledge);
    #[rustfmt::skip]
    let cases = [
        ("not_found", client.queue("none").describe().await.err(), "GET /queues/none", "", "queue show none"),
        ("already_exists", client.queue("q").create(QueueSettings::default()).await.err(), "PUT /queues/q", "", "queue create q --grouped"),
        ("quota_exceeded", send("full", 1, plain()).await, "POST /queues/full/messages", "x", "send full x"),
        ("too_large", send("q", large.len(), plain()).await, "POST /queues/q/messages", &large, &format!("send q --file {file}")),
        ("invalid_argument", send("q", 1, plain().delayed(1 << 40)).await, "POST /queues/q/messages?delay=15d", "x", "send q x --delay 15d"),
        ("failed_precondition", send("q", 1, plain().in_group("g")).await, "POST /queues/q/messages?group=g", "x", "send q x --group g"),
        ("lease_lost", stale_ack.commit().await.err(), "POST /queues/q/ack?handle=1.0.1", "", "ack q 1.0.1"),
    ];
    for (code, error, request, body, command) in cases {
        assert_eq!(error.expect(code).kind().code(), code);
        for it in
            [node.http(request, body), parse_json_lines(&node.cli(command).await.err).remove(0)]
        {
            let fields = json!([it["code"], it["effect"], it["retryable"]]);
            assert_eq!(fields, json!([code, "none", code == "quota_exceeded"]), "{it}");
        }
    }
    let released = client.send_many(vec![NewMessage::to("full")]).await.unwrap_err();
    assert_eq!(released.kind().code(), "quota_exceeded");
}

#[tokio::test]
async fn a_partly_successful_settlement_does_not_claim_to_have_no_effect() {
    let node = Node::start().await;
    let [first, second] = [(); 2].map(|()| {
        node.http("POST /queues/q/messages", "x");
        node.http("POST /queues/q/receive?lease=1h", "")["messages"][0]["handle"].take()
    });
    let by_http =
        node.http("POST /queues/q/ack", &json!({"handles": [first, "1.0.1"]}).to_string());
    let by_cli = node.cli(&format!("ack q {second} 1.0.1")).await.expect_code(5).err;
    assert_eq!([&by_http["effect"], &parse_json_lines(&by_cli)[0]["effect"]], ["partial"; 2]);
}
