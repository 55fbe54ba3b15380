//! Topics on real nodes, through the library and the command line: order, disk, backups and rights.

use crate::secured::{connect, pass_file, start_secured};
use crate::support::{
    Cluster, assert_contains, parse_json_lines, posthaste, stderr_of_failure, stdout_of_success,
    until,
};
use client::{
    Client, FilterScope, NewMessage, QueueError, ReceiveMode, Refusal, SeekTo, SendOptions,
    SubscriptionSettings, TopicSettings,
};
use engine::ids::NodeId;
use engine::limits::COMMAND_WORK_MAX;
use std::process::Output;

fn numbered(number: usize) -> Vec<(NewMessage, SendOptions)> {
    vec![(
        NewMessage::default().body(number.to_string()).header("kind", "paid"),
        SendOptions::default(),
    )]
}

async fn take_numbers(client: &Client, queue: &str) -> Vec<usize> {
    let all = client.queue(queue).receive(4_096, ReceiveMode::Take).await.unwrap();
    all.iter()
        .map(|it| str::from_utf8(&it.delivery.message.body).unwrap().parse().unwrap())
        .collect()
}

async fn subscribe_queues(client: &Client, topic: &str, count: usize) {
    let subscribing = (0..count).map(|number| {
        let topic = client.topic(topic);
        tokio::spawn(async move {
            topic.subscribe(SubscriptionSettings::to_queue(number.to_string())).await
        })
    });
    for subscribed in Vec::from_iter(subscribing) {
        subscribed.await.unwrap().unwrap();
    }
}

/// A node whose members have agreed on the level of topics.
async fn start(nodes: usize) -> (Cluster, Client) {
    let (cluster, client) = Cluster::with_client(nodes, &[]).await;
    until("topics work", async || client.topics().await.is_ok()).await;
    (cluster, client)
}

#[tokio::test]
async fn pipelined_publishes_keep_their_order_when_they_are_too_much_work_for_one_block() {
    let (_cluster, client) = start(1).await;
    subscribe_queues(&client, "wide", 512).await;
    let (topic, mut pending) = (client.topic("wide"), Vec::new());
    for number in 0..400 {
        pending.push(topic.enqueue(numbered(number)).await.unwrap());
    }
    for published in pending {
        assert_eq!(published.await.unwrap()[0].copies, 512);
    }
    assert_eq!(take_numbers(&client, "511").await, Vec::from_iter(0..400));
    let too_many = (0..=COMMAND_WORK_MAX as usize / 1_024).flat_map(numbered).collect();
    let refused = QueueError::Aborted(Refusal::TooMuchWork { max: COMMAND_WORK_MAX });
    assert_eq!(topic.publish_many(too_many).await, Err(refused));
    assert!(take_numbers(&client, "511").await.is_empty());
}

#[tokio::test]
async fn pipelined_publishes_keep_their_order_when_the_filter_policies_change() {
    let (cluster, client) = start(1).await;
    let (topic, other, mut pending) = (client.topic("orders"), cluster.connect().await, Vec::new());
    topic.subscribe(SubscriptionSettings::to_queue("all")).await.unwrap();
    for number in 0..900 {
        if number % 300 == 100 {
            let paid = SubscriptionSettings::to_queue(format!("from-{number}"));
            let paid = paid.filtered(r#"{"kind": ["paid"]}"#, FilterScope::Attributes);
            other.topic("orders").subscribe(paid).await.unwrap();
        }
        pending.push(topic.enqueue(numbered(number)).await.unwrap());
        tokio::task::yield_now().await;
    }
    for published in pending {
        published.await.unwrap();
    }
    assert_eq!(take_numbers(&client, "all").await, Vec::from_iter(0..900));
    assert!(take_numbers(&client, "from-700").await.ends_with(&Vec::from_iter(700..900)));
}

#[tokio::test]
async fn a_message_to_ten_queues_takes_the_disk_of_one() {
    let (_cluster, client) = start(1).await;
    let log_bytes = async || client.admin().status(NodeId(1)).await.unwrap().log_bytes;
    let message =
        || vec![(NewMessage::default().body(vec![7; 10_000]), SendOptions::default()); 100];
    subscribe_queues(&client, "ten", 10).await;
    let before = log_bytes().await;
    for _ in 0..10 {
        client.queue("one").send_many(message()).await.unwrap();
    }
    let between = log_bytes().await;
    for _ in 0..10 {
        client.topic("ten").publish_many(message()).await.unwrap();
    }
    let (one, ten) = (between - before, log_bytes().await - between);
    eprintln!("{one} bytes for one queue, {ten} for ten");
    assert!(one > 9_000_000 && ten * 10 <= one * 12, "{one} bytes for one queue, {ten} for ten");
}

#[tokio::test]
async fn a_restored_backup_has_the_topics_the_copies_and_what_can_be_replayed() {
    let (cluster, client) = start(1).await;
    let (topic, mut settings) = (client.topic("orders"), TopicSettings::default());
    settings.max_messages = Some(100);
    topic.create(settings).await.unwrap();
    subscribe_queues(&client, "orders", 2).await;
    topic.publish_many((0..5).flat_map(numbered).collect()).await.unwrap();
    assert_eq!(take_numbers(&client, "0").await.len(), 5);
    let file = cluster.file("backup");
    stdout_of_success(&posthaste(&["--nodes", &cluster.addresses[0], "backup", &file]));

    let restored = Cluster::restore(&file, &[]);
    let client = restored.connect().await;
    let topic = client.topic("orders");
    topic.publish_many(numbered(5)).await.unwrap();
    topic.subscribe_from(SubscriptionSettings::to_queue("late"), SeekTo::Start).await.unwrap();
    until("the replay ends", async || topic.describe().await.unwrap().info.replaying == 0).await;
    assert_eq!(take_numbers(&client, "0").await, [5]);
    for queue in ["1", "late"] {
        assert_eq!(take_numbers(&client, queue).await, [0, 1, 2, 3, 4, 5]);
    }
}

fn run(global: &[&str], line: &str) -> Output {
    posthaste(&[global, &Vec::from_iter(line.split(' '))].concat())
}

#[tokio::test]
async fn the_command_line_routes_prioritises_and_acknowledges_with_a_send() {
    let (cluster, _client) = start(1).await;
    let run = |line: &str| run(&["--json", "--nodes", &cluster.addresses[0]], line);
    let json = |line: &str| parse_json_lines(&stdout_of_success(&run(line)));
    assert_contains(
        &stderr_of_failure(5, &run("publish orders boots")),
        "topic `orders`: the topic does not exist",
    );
    assert_contains(
        &stderr_of_failure(1, &run("subscribe billing orders --match eu.d*")),
        "word 2 of the pattern",
    );
    assert_eq!(json("subscribe billing orders --match eu.# --where kind=paid")[0]["created"], true);
    assert_eq!(json("publish orders hats --subject us --header kind=paid")[0]["copies"], 0);
    assert_eq!(json("publish orders socks --subject eu --header kind=open")[0]["copies"], 0);
    assert_eq!(json("publish orders gloves --subject eu --header kind=paid")[0]["copies"], 1);
    json("publish orders boots --subject eu.de --header kind=paid --priority 9 --ttl 1h");
    let got = json("receive billing").remove(0);
    assert_eq!([&got["body"], &got["queue"], &got["topic"]], ["boots", "billing", "orders"]);
    let with_ack = format!("send invoices boots --ack billing:{}", got["handle"].as_str().unwrap());
    json(&with_ack);
    assert_contains(&stderr_of_failure(5, &run(&with_ack)), "the lease of settlement 1 is lost");
    assert_eq!(json("browse invoices").len(), 1);
    let shown = json("topic show orders").remove(0);
    assert_eq!(
        [&shown["published_total"], &shown["copies_total"], &shown["fullest_queue"]["messages"]],
        [4, 2, 1]
    );
    assert_contains(
        &stderr_of_failure(1, &run("seek billing orders --from start")),
        "the topic retains no messages",
    );

    assert_eq!(
        json("queue change billing --expired-to late --copy-delay 1ms")[0]["expired_to"],
        "late"
    );
    let changed = json("queue change billing --unset copy-delay").remove(0);
    assert_eq!((&changed["copy_delay_ms"], &changed["expired_to"]), (&0.into(), &"late".into()));
    json("send billing scarf --ttl 1ms");
    until("it has expired", async || run("browse late").status.success()).await;
    assert_eq!(json("unsubscribe billing orders")[0]["removed"], true);
    stderr_of_failure(5, &run("unsubscribe billing orders"));
}

#[tokio::test]
async fn publishing_needs_the_topic_alone_and_subscribing_also_the_queue() {
    let cluster = start_secured(1);
    let client = connect(&cluster).await;
    until("topics work", async || client.topics().await.is_ok()).await;
    let (admin, shop, billing) =
        (pass_file(&cluster), cluster.file("shop"), cluster.file("billing"));
    let by = |pass: &str, line: &str| run(&["--pass", pass], line);
    stdout_of_success(&by(
        &admin,
        &format!("user add shop --publish orders --send orders.dead --out {shop}"),
    ));
    stdout_of_success(&by(
        &admin,
        &format!("user add billing --subscribe orders --manage bills* --out {billing}"),
    ));
    assert_contains(
        &stdout_of_success(&by(&shop, "whoami")),
        "send to orders.dead; publish to orders",
    );
    stdout_of_success(&by(&billing, "subscribe bills orders"));
    assert_contains(&stdout_of_success(&by(&shop, "publish orders boots")), "1 copy");
    let denials = [
        (&shop, "send orders boots", "may not send to `orders`, only orders.dead"),
        (
            &shop,
            "publish orders.dead boots",
            "may not publish to the topic `orders.dead`, only orders",
        ),
        (&shop, "publish orders boots --from billing", "`shop` may not send as"),
        (&shop, "publish orders boots --ack bills:1.2.3", "may not receive from `bills`"),
        (&shop, "subscribe mine orders", "may not subscribe to the topic `orders`"),
        (&shop, "topic browse orders", "may not browse the topic"),
        (&billing, "subscribe theirs orders", "may not manage `theirs`"),
        (&billing, "subscribe bills orders --outlive --fallback theirs", "may not manage `theirs`"),
        (&billing, "subscribe bills orders --to-topic", "may not manage the topic `bills`"),
        (&billing, "queue change bills --expired-to theirs", "may not manage `theirs`"),
        (&billing, "topic delete orders", "may not manage the topic `orders`"),
        (&billing, "topics", "--observe"),
    ];
    for (pass, line, words) in denials {
        assert_contains(&stderr_of_failure(1, &by(pass, line)), words);
    }
}
