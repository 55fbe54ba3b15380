//! A flag, parameter or key that would have no effect is refused.

use super::{run, sh};
use crate::fake_cluster::FakeCluster;
use crate::secured::curl;
use crate::support::{Cluster, assert_contains, free_addresses};

const ID: &str = "8590d130-3b5b-4025-9360-d9fcb5734fc5";

#[tokio::test]
async fn a_flag_that_another_one_overrides_is_refused() {
    let cluster = FakeCluster::start().await;
    run(&cluster, &format!("posthaste send q boots --id {ID}")).await.expect_code(0);
    for (arguments, named) in [
        ("receive q --follow --max 1 --wait 1s", "--wait"),
        ("--json receive q --raw", "--raw"),
        (&format!("--json get q {ID} --raw"), "--raw"),
        ("subscribe a b --to-topic --wrapped", "--wrapped"),
        ("publish t x --subject a --header posthaste:subject=b", "two subjects"),
    ] {
        assert_contains(
            &run(&cluster, &format!("posthaste {arguments}")).await.expect_code(2).err,
            named,
        );
    }
}

#[tokio::test]
async fn http_refuses_what_it_would_ignore_and_names_the_field_of_a_bare_number() {
    let http = free_addresses(1).remove(0);
    let (_cluster, _client) = Cluster::with_client(1, &["--http", &http]).await;
    let call = |method, path: &str, body| {
        curl(&["-X", method, "--data", body, &format!("http://{http}/queues/q{path}")])
    };
    assert!(call("POST", &format!("/messages?id={ID}&ttl=1.5h&ttl=1.5h"), "x").ends_with(" 200"));
    for (method, path, body, named) in [
        ("POST", "/messages?delay=1h&delay=0s", "x", "`delay` has two values"),
        ("POST", "/dropped/discard?cause=ttl&cause=rejected", "", "`cause` has two values"),
        ("DELETE", &format!("/messages/{ID}"), r#"{"position":"1.0"}"#, "takes no body"),
        ("GET", "/messages", r#"{"max":1}"#, "takes no body"),
        ("PATCH", "", r#"{"max_age":"1h","max_age":"2h"}"#, "max_age: it is given twice"),
        (
            "POST",
            "/batch",
            r#"{"messages":[{"body":"","ttl":3600}]}"#,
            "ttl: `3600` is not a duration",
        ),
        (
            "PUT",
            "/schedules/s",
            r#"{"cron":"@daily","catch_up":60}"#,
            "catch_up: `60` is not a duration",
        ),
    ] {
        let answer = call(method, path, body);
        assert!(answer.contains(named) && answer.ends_with(" 400"), "{path}: {answer}");
    }
}

#[tokio::test]
async fn a_delay_of_zero_overrides_the_delay_of_the_queue() {
    let http = free_addresses(1).remove(0);
    let (cluster, client) = Cluster::with_client(1, &["--http", &http]).await;
    let line = "printf '[queues.q.sqs]\\nDelaySeconds = 600' | posthaste apply - && posthaste send q x --delay 0s && \
         posthaste queue create g --grouped && posthaste send g x --group a --delay 0s";
    sh(&cluster.addresses, line).await.expect_code(0);
    assert!(
        curl(&["--data", "x", &format!("http://{http}/queues/q/messages?delay=0s")])
            .ends_with(" 200")
    );
    assert_eq!(client.queue("q").describe().await.unwrap().info.available, 2);
}
