//! The library, HTTP, the command line and definitions agree on error codes and on the names of settings.

use crate::full::http;
use crate::shell::{ShellOutput, sh};
use crate::support::{Cluster, free_addresses, parse_json_lines, until};
use client::{Client, NewMessage, QueueSettings, SendOptions, Settlement};
use engine::agreement::LEVEL_MAX;
use node::cli::setting_table::{SettingField, SettingTable};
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
            client.admin().agreement().await.unwrap().agreement.level == LEVEL_MAX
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
async fn a_partly_successful_call_does_not_claim_to_have_no_effect() {
    let node = Node::start().await;
    let [first, second] = [(); 2].map(|()| {
        node.http("POST /queues/q/messages", "x");
        node.http("POST /queues/q/receive?lease=1h", "")["messages"][0]["handle"].take()
    });
    let by_http =
        node.http("POST /queues/q/ack", &json!({"handles": [first, "1.0.1"]}).to_string());
    let by_cli = node.cli(&format!("ack q {second} 1.0.1")).await.expect_code(5).err;
    assert_eq!([&by_http["effect"], &parse_json_lines(&by_cli)[0]["effect"]], ["partial"; 2]);
    for verb in ["set", "change"] {
        let command = format!("queue {verb} q --max-messages 5 --order sent-at --window 2h");
        let error = node.cli(&command).await.expect_code(1).err;
        assert_eq!(parse_json_lines(&error)[0]["effect"], "partial");
    }
}

/// Gives each setting whose name does not begin with `except` a distinct value through every interface, reads it back, and removes it.
async fn check_settings<S: SettingTable>(node: &Node, kind: &str, except: &str) {
    let settings = || S::SETTINGS.iter().filter(|it| !it.name.starts_with(except));
    let (mut flags, mut file, mut body) = (Vec::new(), format!("[{kind}s.file]\n"), json!({}));
    let (mut expected, mut unset) = (Vec::new(), String::new());
    for (n, setting) in (1_u64..).zip(settings()) {
        let (value, shown) = match (setting.field)(&mut S::default()) {
            SettingField::Flag(_) => (json!(true), json!(true)),
            SettingField::Duration(_) | SettingField::Delay(_) => {
                (json!(format!("{n}h")), json!(n * 3_600_000))
            }
            SettingField::Size(_) => (json!(format!("{n}MiB")), json!(n << 20)),
            SettingField::Count(_) | SettingField::SmallCount(_) => (json!(n), json!(n)),
            SettingField::Queue(_) => (json!(setting.name), json!(setting.name)),
            SettingField::Overflow(_) => (json!("reject"), json!("reject")),
            SettingField::Rate(_) => (json!(format!("{n}/s")), json!(format!("{n}/s"))),
            SettingField::Backoff(_) => {
                (json!("1s..2s"), json!({"first_ms": 1_000, "max_ms": 2_000}))
            }
        };
        let flag = setting.name.replace('_', "-");
        flags.push(if value == true { format!("--{flag}") } else { format!("--{flag} {value}") });
        unset += &format!(" --unset {flag}");
        file += &format!("{} = {value}\n", setting.name);
        body[setting.name] = value;
        expected.push(shown);
    }
    node.http(&format!("PUT /{kind}s/http"), &body.to_string());
    let mut commands = vec![
        format!("apply - <<END\n{file}END"),
        format!("{kind} create flags {}", flags.join(" ")),
        format!("{kind} create changed"),
        format!("{kind} create default"),
    ];
    commands.extend(flags.iter().map(|flag| format!("{kind} change changed {flag}")));
    for command in commands {
        node.cli(&command).await.expect_code(0);
    }
    let read = async |name| {
        let shown = parse_json_lines(&node.cli(&format!("{kind} show {name}")).await.out).remove(0);
        [shown, node.http(&format!("GET /{kind}s/{name}"), "")]
            .map(|all| Vec::from_iter(settings().map(|it| all[it.json_name].clone())))
    };
    for name in ["http", "file", "flags", "changed"] {
        assert_eq!(read(name).await, [&expected[..]; 2], "{kind} {name}");
    }
    node.cli(&format!("{kind} change changed")).await.expect_code(2);
    node.cli(&format!("{kind} change changed {unset}")).await.expect_code(0);
    assert_eq!(read("changed").await, read("default").await);
}

#[tokio::test]
async fn every_setting_has_one_name_and_can_be_read_back() {
    // Groups and tenants exclude each other.
    check_settings::<QueueSettings>(&Node::start().await, "queue", "tenant_").await;
    let node = Node::start().await;
    check_settings::<QueueSettings>(&node, "queue", "grouped").await;
    check_settings::<client::TopicSettings>(&node, "topic", "-").await;
    let ordered = node.cli("queue change default --order sent-at --window 1s").await;
    assert_eq!(parse_json_lines(&ordered.expect_code(0).out)[0]["order_window_ms"], 1_000);
    node.cli("subscribe default default --wrapped").await.expect_code(0);
    assert!(node.client.topic("default").subscriptions().await.unwrap()[0].settings.wrapped);
}

#[tokio::test]
async fn the_command_line_rejects_messages_and_sends_at_a_date() {
    let node = Node::start().await;
    let date = client::Hlc::from_millis(
        std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 + 300 * 86_400_000,
    );
    for line in [
        "queue create q --max-deliveries 9 --dead-letter dead",
        &format!("send q later --at {}", date.to_rfc3339()),
        "send q 65 --key k",
        "send q 1",
        "work q --until-empty --backoff 1h --reject-on 64,65 -- sh -c 'echo why >&2; exit $(cat)'",
        "send q by-hand",
    ] {
        node.cli(line).await.expect_code(0);
    }
    let handle = &node.http("POST /queues/q/receive", "")["messages"][0]["handle"];
    node.cli(&format!("reject q {handle} --reason because")).await.expect_code(0);
    let waiting = node.client.queue("q").browse(None, 9).await.unwrap();
    assert_eq!((waiting.len(), waiting[0].unavailable_until.unwrap().millis()), (2, date.millis()));
    let table = sh(&node.cluster.addresses, "posthaste browse q").await.out;
    assert!(table.contains(&date.to_rfc3339()[..19]), "{table}");
    let dead = parse_json_lines(&node.cli("browse dead").await.out);
    assert_eq!(
        [&dead[0]["key"], &dead[0]["failure"]["cause"], &dead[1]["failure"]["reason"]],
        ["k", "rejected", "because"]
    );
    assert!(dead[0]["failure"]["reason"].as_str().unwrap().ends_with("why"));
}

#[tokio::test]
async fn a_wrong_field_of_a_json_body_is_named() {
    let node = Node::start().await;
    for (second, cause) in [
        (json!({"body": "b", "priority": "high"}), "messages[1].priority: "),
        (json!({"body": "b", "headers": {"a": "b"}}), "write headers like"),
    ] {
        let body = json!({"messages": [{"body": "a"}, second]});
        let answer = node.http("POST /queues/q/batch", &body.to_string());
        assert!(answer.to_string().contains(cause), "{answer}");
    }
}
