//! What commands do about the flags that they are not given.

use crate::delivery::Node;
use crate::support::{Cluster, until, wait_for_feature_level};
use client::{Overflow, QueueSettings};

#[tokio::test]
async fn a_new_size_limit_rejects_through_every_interface() {
    let node = Node::start().await;
    for (queue, script) in [
        ("a", "p queue create a --max-messages 10; p queue create a --max-messages 10"),
        ("b", "p queue set b --max-messages 10"),
        ("c", "p queue create c; p queue change c --max-messages 10"),
        ("d", r#"http /queues/d -X PUT -d '{"max_messages":10}'"#),
        ("e", "echo 'queues.e.max_messages = 10' > f; p apply f; p apply f --dry-run --exit-code"),
    ] {
        let send = format!("seq 10 | p send {queue} -; ! p send {queue} hat; p queue show {queue}");
        node.run(&format!("{script}; {send}"), &["is full", "overflow    reject", "dropped     0"])
            .await;
    }
}

#[tokio::test]
async fn a_queue_keeps_its_policy_unless_a_command_names_another() {
    let node = Node::start().await;
    node.run("p queue create q --overflow drop-oldest", &[]).await;
    for script in [
        "p queue change q --max-messages 1",
        "p queue create q --max-messages 1",
        "p queue set q --max-messages 2",
        "echo 'queues.q.max_messages = 3' | p apply -",
        r#"http /queues/q -X PATCH -d '{"max_bytes":9000}'"#,
        "p export > f; p queue delete q; p apply f",
    ] {
        node.run(&format!("{script}; p queue show q"), &["overflow    drop-oldest"]).await;
    }
    node.run("p queue change q --unset overflow", &["overflow    reject"]).await;
}

#[tokio::test]
async fn an_omitted_flag_removes_no_message_and_no_dead_letter_queue() {
    let node = Node::start().await;
    let script = "p topic create t --max-age 1h; p publish t hat; p queue create q --max-deliveries 3 --dead-letter d";
    node.run(script, &[]).await;
    for (command, kept, check, gone) in [
        ("topic set t", "retained       1", "topic show t", "retained       0"),
        ("queue set q --max-age 48h", "then to d", "queue show q", "3 deliveries\n"),
    ] {
        node.run(&format!("p {command} 2> error || echo exit $?; p {check}"), &["exit 1", kept])
            .await;
        let follow_advice = r"$(grep -o 'posthaste [^`]*--unset[^`]*' error)";
        node.run(&format!("{follow_advice}; p {check}; p {command}"), &[gone]).await;
    }
}

#[tokio::test]
async fn a_purge_says_how_many_dropped_messages_it_removes() {
    let node = Node::start().await;
    node.run("p queue create q --max-messages 1 --overflow drop-oldest; p subscribe q t", &[])
        .await;
    for purge in ["purge q", "seek q t --from now --purge", "queue delete q"] {
        node.run(&format!("p send q 1; p send q 2; p {purge}"), &["1 dropped message(s)"]).await;
    }
}

#[tokio::test]
async fn a_change_says_how_many_dropped_or_retained_messages_it_ends() {
    let node = Node::start().await;
    node.run("p subscribe q t --outlive; p topic set t --max-age 1h; p publish t hat", &[]).await;
    for (command, expected) in [
        ("queue create q --keep-dropped 2h", "1 dropped message(s) are now destroyed 2h after"),
        ("queue change q --keep-dropped 1h", "1 dropped message(s) are now destroyed 1h after"),
        ("topic change t --unset max-age", "1 retained message(s) were removed"),
        ("topic set t --max-age 1h; p publish t hat; p topic delete t", "1 retained message(s)"),
    ] {
        node.run(&format!("p {command}"), &[expected]).await;
    }
}

#[tokio::test]
async fn a_policy_that_no_command_has_stored_ends_with_its_limit() {
    let mut cluster = Cluster::start(1, &["--hold-feature-level=10"]);
    let client = cluster.connect().await;
    until("the level is 10", async || {
        client.admin().agreement().await.unwrap().agreement.level == 10
    })
    .await;
    let (queue, mut settings) = (client.queue("q"), QueueSettings::default());
    (settings.retention.max_messages, settings.overflow) = (Some(2), Overflow::DropOldest);
    queue.create(settings).await.unwrap();
    cluster.kill_all();
    cluster.start_all(&[]);
    wait_for_feature_level(&client).await;
    for (limit, policy) in
        [(Some(3), Overflow::DropOldest), (None, Overflow::Unset), (Some(1), Overflow::Reject)]
    {
        queue.update(|it| it.retention.max_messages = limit).await.unwrap();
        assert_eq!(queue.describe().await.unwrap().settings.overflow, policy);
    }
}

#[tokio::test]
async fn a_missed_copy_does_not_keep_its_queue_from_being_created() {
    let script = "p subscribe q t --outlive; p publish t hat; echo 'queues.q.keep_dropped = \"1h\"' | p apply -";
    Node::start()
        .await
        .run(&format!("{script}; p dropped restore q; p receive q"), &["hat", "dropped before"])
        .await;
}

#[tokio::test]
async fn a_dry_run_refuses_a_new_queue_that_would_end_its_missed_copies() {
    let script = "p subscribe q t --outlive; p publish t hat
        echo 'queues.q.keep_dropped = \"0s\"' > f; ! p apply f --dry-run";
    Node::start().await.run(script, &["discards up to 1 message"]).await;
}

#[tokio::test]
async fn a_file_that_omits_the_dead_letter_queue_of_a_backlog_needs_consent() {
    let script = "p queue create q --max-deliveries 1 --dead-letter dead; p send q hat
        echo 'queues.q.max_deliveries = 1' > f; p apply f || p apply f --delete-messages";
    Node::start().await.run(script, &["removal of `dead_letter`", "allow that with"]).await;
}

#[tokio::test]
async fn a_delay_of_zero_replaces_that_of_the_queue() {
    let node = Node::start().await;
    let (queue, plain) = (node.client.queue("q"), client::SendOptions::default);
    let mut settings = QueueSettings::default();
    settings.attributes.insert("DelaySeconds".into(), "600".into());
    queue.create(settings).await.unwrap();
    queue.send("boots".into(), plain()).await.unwrap();
    queue.send("a hat".into(), plain().delayed(0)).await.unwrap();
    node.run("p receive q", &["a hat"]).await;
}

#[tokio::test]
async fn ticks_do_not_wait_for_the_delay_of_their_queue() {
    let script = "echo 'queues.q.sqs.DelaySeconds = 600' | p apply -
        p schedule add s hat --queue q --cron '* * * * * *' --ttl 1m; p receive q --wait 20s";
    Node::start().await.run(script, &["hat"]).await;
}

#[tokio::test]
async fn pruning_spares_dropped_messages() {
    let node = Node::start().await;
    let script = "p queue create old --max-bytes 1 --overflow drop-oldest; p send old hat; echo 'queues.q = {}' > f";
    node.run(script, &[]).await;
    node.run("! p apply f --prune; p dropped list old", &["--delete-messages", "size_limit"]).await;
    node.run("p apply f --prune --delete-messages", &["delete queue `old`"]).await;
}

#[tokio::test]
async fn pruning_spares_a_message_that_arrives_after_the_plan() {
    let node = Node::start().await;
    node.run("p queue create old; p topic create old --max-age 1h", &[]).await;
    let file = node::definitions::Definitions::parse(b"queues.q = {}").unwrap();
    let mut options = node::definitions::PlanOptions::default();
    options.prune = true;
    let plan = node::definitions::plan(&node.client, &file, options).await.unwrap();
    node.run("p send old hat; p publish old hat", &[]).await;
    for deletion in &plan.changes[1..3] {
        let error = deletion.perform(&node.client).await.unwrap_err().to_string();
        assert!(error.contains("--delete-messages"), "{error}");
    }
    node.run("p browse old; p topic browse old", &["hat"]).await;
}

#[tokio::test]
async fn doctor_says_how_to_restore_a_missed_copy() {
    let node = Node::start().await;
    let advice = "`posthaste dropped restore QUEUE --cause missed`";
    node.run("p subscribe q t --outlive; p publish t hat; p doctor || true", &[advice]).await;
    node.run("p queue create q; p dropped restore q --cause missed; p receive q", &["hat"]).await;
}

#[tokio::test]
async fn doctor_and_the_metrics_name_the_queue_and_the_number_of_evicted_messages() {
    let node = Node::start().await;
    let script =
        "p settings set state_bytes_max=1MiB; p queue create q --max-bytes 1 --overflow drop-oldest
        seq 2000 | p send q - > /dev/null; p send other hat";
    node.run(script, &[]).await;
    let count = node.client.dropped_status().await.unwrap().totals.evicted;
    assert!(count > 1_000);
    node.run("p doctor || true", &[&format!("queue `q` lost {count} message(s) for good")]).await;
    let metric = format!(r#"posthaste_queue_evicted_messages{{queue="q"}} {count}"#);
    let url = format!("http://{}/metrics", node.metrics);
    until("the metric has it", async || crate::secured::curl(&[&url]).contains(&metric)).await;
}

#[tokio::test]
async fn flags_that_contradict_each_other_are_refused() {
    let node = Node::start().await;
    node.run("p queue create q; p topic create t", &[]).await;
    for (command, expected) in [
        ("queue set q --window 5s", "needs --order sent-at"),
        ("queue change q --order log --window 5s", "needs --order sent-at"),
        ("queue change q --max-age 1h --unset max-age", "both set and unset"),
        ("topic change t --max-age 1h --unset max-age", "both set and unset"),
        ("queue tag q a=1 --remove a", "both set and removed"),
    ] {
        node.run(&format!("p {command} || echo exit $?"), &[expected, "exit 2"]).await;
    }
}
