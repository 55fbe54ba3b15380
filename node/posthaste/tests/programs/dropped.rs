//! Dropped messages and rejecting size limits, through the library and the programs.

use crate::delivery::Node;
use crate::secured::{as_user, connect, curl, pass_file, run_ok_as_user, start_secured};
use crate::support::*;
use client::{DropCause, DroppedFilter, NodeId, Overflow, ReceiveMode};
use std::ops::ControlFlow;
use std::time::Duration;

#[tokio::test]
async fn the_library_pages_through_dropped_messages_and_a_restore_waits_for_room() {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    let (queue, all) = (client.queue("q"), DroppedFilter::default());
    let body = |number: u32| number.to_string().into_bytes();
    send_all(&queue, (0..3_000).map(body)).await.unwrap();
    let sent = send_all(&queue, (3_000..6_000).map(body)).await.unwrap();
    queue
        .update(|it| (it.retention.max_messages, it.overflow) = (Some(1_500), Overflow::DropOldest))
        .await
        .unwrap();
    until("the excess is dropped", async || client.dropped_status().await.unwrap().kept == 4_500)
        .await;
    cluster.kill_all();
    cluster.start_all(&[]);

    let first = queue.dropped(all, 2).await.unwrap();
    let third = &queue.dropped(first.rest.unwrap(), 1).await.unwrap().messages[0];
    assert_eq!((third.info.cause, &third.message.body), (DropCause::SizeLimit, &body(2)));
    // One request does not search this far.
    let mut last = all;
    last.id = Some(sent[1_499].id);
    assert_eq!(queue.dropped(last, 1).await.unwrap().messages[0].message.body, body(4_499));
    assert_eq!(queue.discard_dropped(last).await, Ok(1));

    let blocked = queue.restore_dropped_with(all, |_| ControlFlow::Break(())).await.unwrap();
    assert_eq!((blocked.count, blocked.is_blocked), (0, true));
    let consume = async {
        let mut bodies = Vec::new();
        while bodies.len() < 5_999 {
            let some = queue.receive(1_000, ReceiveMode::Take).wait(TEST_TIMEOUT).await.unwrap();
            assert!(!some.is_empty());
            bodies.extend(some.into_iter().map(|it| it.delivery.message.body));
        }
        bodies
    };
    let (restored, bodies) = tokio::join!(queue.restore_dropped(blocked.rest.unwrap()), consume);
    assert_eq!((restored, queue.restore_dropped(all).await), (Ok(4_499), Ok(0)));
    assert!(bodies.into_iter().eq((4_500..6_000).chain(0..4_499).map(body)));
    client.set_keep_dropped(Duration::MAX).await.unwrap_err();
}

#[tokio::test]
async fn the_command_line_lists_restores_and_discards_and_the_metrics_count_it() {
    let node = Node::start().await;
    let id = node.client.mint_id();
    let script = format!(
        "p queue create q --max-messages 1 --overflow drop-oldest --max-deliveries 1; p send q hat --id {id}
        for body in a b c boots; do p send q $body; done; p nack q $(p receive q | cut -f1) --reason torn"
    );
    node.run(&script, &[]).await;
    #[rustfmt::skip]
    let steps: &[(&str, &[&str])] = &[
        ("doctor", &["`posthaste dropped restore q --cause max_deliveries`"]),
        ("dropped list", &["kept       5", " q "]),
        ("dropped list --cause ttl", &["exit 2"]),
        ("dropped list q --max 1", &[&id.to_string(), "size_limit", "1 of 5"]),
        ("dropped list q --cause max_deliveries --bodies", &["torn", "boots"]),
        ("dropped list q --json --bodies", &[r#""attempts":1,"body":"boots""#, r#""reason":"torn""#]),
        ("dropped list q --json | grep boots", &["exit 1"]),
        ("dropped list q --until 1h", &["none matches", "exit 5"]),
        ("dropped discard q --cause typo", &["idle_queue", "exit 2"]),
        ("dropped discard q --since 2200-01-01T00:00:00Z", &["discarded 0"]),
        (&format!("dropped discard q --id {id} --json"), &[r#""discarded":1"#]),
        ("dropped restore q --cause max_deliveries --since 2h", &["restored 1"]),
        ("dropped restore q --wait 0s", &["is full", "exit 1"]),
        ("receive q --take", &["boots"]),
        ("dropped restore q --wait 0s", &["only 1 restored", "exit 7"]),
    ];
    for (command, expected) in steps {
        node.run(&format!("p {command} || echo exit $?"), expected).await;
    }
    let shows = async |line: &str| {
        let url = format!("http://{}/metrics", node.metrics);
        until(line, async || curl(&[&url]).contains(&format!("\nposthaste_{line}\n"))).await;
    };
    shows("queue_restorable_messages{queue=\"q\"} 2").await;
    node.run("p settings set keep_dropped=0s --json", &[r#""keep_dropped","value":"0s""#]).await;
    for line in ["kept_messages 0", "restored_total 2", "deleted_total 1", "expired_total 2"] {
        shows(&format!("dropped_{line}")).await;
    }
    node.run("! p doctor | grep 'dropped restore'", &[]).await;
}

#[tokio::test]
async fn a_restore_into_an_abandoned_queue_says_to_create_it() {
    let node = Node::start().await;
    node.run("p send q hat", &[]).await;
    let queue = node.client.queue("q");
    queue.update(|it| it.abandon_after_millis = Some(1)).await.unwrap();
    until("it is deleted", async || queue.describe().await.is_err()).await;
    node.run("p doctor", &["dropped restore q --cause idle_queue"]).await;
    node.run("p dropped restore q || echo exit $?", &["create it, and", "exit 5"]).await;
    node.run("p queue create q; p dropped restore q; p receive q", &["restored 1", "hat"]).await;
}

#[tokio::test]
async fn every_interface_names_the_size_limit_that_rejects_a_send() {
    for limit in ["--max-messages", "--max-bytes"] {
        let node = Node::start().await;
        node.run("p queue create q --overflow reject", &[]).await;
        let script = format!("p queue change q {limit} 1; p subscribe q t; p send q hat");
        node.run(&script, &["overflow    reject"]).await;
        for send in [
            "! p send q x",
            "! p publish t x",
            "http /queues/q/messages -d x | grep quota_exceeded",
            r#"sqs SendMessage '{"QueueUrl":"http://localhost/000000000000/q","MessageBody":"x"}'"#,
            "sns Publish -d Message=x -d TopicArn=arn:aws:sns:us-east-1:000000000000:t",
        ] {
            node.run(send, &["queue `q` is full", limit]).await;
        }
    }
}

#[tokio::test]
async fn a_blocked_schedule_names_the_size_limit() {
    let node = Node::start().await;
    node.run("p queue create q --max-messages 1 --overflow reject; p send q hat", &[]).await;
    let schedule = node.client.queue("q").schedule("s");
    schedule.set(client::ScheduleSettings::new("* * * * * *")).await.unwrap();
    until("it is blocked", async || schedule.describe().await.unwrap().error.is_some()).await;
    let error = schedule.describe().await.unwrap().error.unwrap();
    assert_contains(&error.to_string(), "1 of 1 messages");
}

#[tokio::test]
async fn apply_needs_consent_only_for_what_drops_or_discards_messages() {
    let node = Node::start().await;
    node.run("seq 3 | p send q -", &[]).await;
    for (file, flags, expected) in [
        ("queues.q = {max_messages = 1, overflow = 'reject', keep_dropped = '1d'}", "", "exit 0"),
        ("queues.q = {max_messages = 1, overflow = 'drop-oldest'}", "", "`max_messages` may drop"),
        ("queues.q = {max_messages = 1, overflow = 'drop-oldest'}", "--delete-messages", "exit 0"),
        ("queues.q = {keep_dropped = '1d'}", "", "2 messages that could be restored; `posthaste"),
        ("settings.keep_dropped = '1d'", "", "2 messages that could be restored; `posthaste"),
        ("queues.q = {keep_dropped = '9d'}", "", "exit 0"),
        ("settings.keep_dropped = '1d'", "", "exit 0"),
        ("queues.q = {}", "", "--delete-messages` allows"),
        ("queues.q = {}", "--delete-messages", "exit 0"),
    ] {
        let script = format!("set +e; echo \"{file}\" | p apply - {flags}; echo exit $?");
        node.run(&script, &[expected]).await;
    }
}

#[tokio::test]
async fn each_command_needs_its_permission_and_changes_are_audited() {
    let mut cluster = start_secured(1);
    wait_for_feature_level(&connect(&cluster).await).await;
    let (admin, user) = (pass_file(&cluster), cluster.file("user"));
    let words = |line: &'static str| Vec::from_iter(line.split(' '));
    for line in [
        "queue create q --max-bytes 1 --overflow drop-oldest",
        "send q hat",
        "queue change q --unset max-bytes",
    ] {
        run_ok_as_user(&admin, &words(line));
    }
    run_ok_as_user(&admin, &["user", "add", "u", "--observe", "--out", &user]);
    let commands = [
        "dropped list",
        "dropped list q --since 1h",
        "dropped restore q --since 1h",
        "dropped discard q",
        "settings set keep_dropped=1h",
    ];
    for (grant, allowed) in [
        ("user set u --observe --send q --receive q --browse other --manage other", 0..1),
        ("user set u --browse q", 1..2),
        ("user set u --manage q", 2..4),
    ] {
        run_ok_as_user(&admin, &words(grant));
        for (at, command) in commands.into_iter().enumerate() {
            let output = as_user(&user, &words(command));
            match allowed.contains(&at) {
                true => drop(stdout_of_success(&output)),
                false => assert_contains(&stderr_of_failure(1, &output), "may not"),
            }
        }
    }
    run_ok_as_user(&admin, &words(commands[4]));
    for line in [
        "u restores dropped messages of \"q\"",
        "u discards dropped messages of \"q\"",
        "admin sets keep_dropped to 1h",
    ] {
        cluster.process(NodeId(1)).wait_for_line(line);
    }
}
