//! A backup has the messages that can still be read, and nothing of the others.

use crate::support::{Cluster, posthaste, stdout_of_success, until};
use client::{Client, NewMessage, ReceiveMode, ScheduleSettings, SendOptions};
use std::collections::BTreeSet;

/// A message whose body and header are marked with `name`.
fn marked(name: &str) -> NewMessage {
    NewMessage::default().body(format!("<body {name}>")).header("mark", format!("<header {name}>"))
}

/// The distinct marks of this kind in a file.
fn marks(file: &str, kind: &str) -> Vec<String> {
    let text = String::from_utf8_lossy(&std::fs::read(file).unwrap()).into_owned();
    let start = format!("<{kind} ");
    let found = text.split(&start).skip(1).map(|rest| rest.split_once('>').unwrap().0.to_owned());
    BTreeSet::from_iter(found).into_iter().collect()
}

fn back_up(cluster: &Cluster) -> String {
    let file = cluster.file("backup");
    stdout_of_success(&posthaste(&["--nodes", &cluster.addresses[0], "backup", &file]));
    stdout_of_success(&posthaste(&["backup", "--verify", &file]));
    file
}

async fn bodies(client: &Client, queue: &str) -> Vec<String> {
    let all = client.queue(queue).browse(None, 100).await.unwrap();
    all.iter().map(|it| String::from_utf8_lossy(&it.message.body).into_owned()).collect()
}

#[tokio::test]
async fn a_backup_has_nothing_of_the_removed_messages_of_a_batch() {
    let (cluster, client) = Cluster::with_client(1, &[]).await;
    let (plain, keyed) = (client.queue("plain"), client.queue("keyed"));
    // Large enough for checksums of pages.
    let padded = |at| marked(&format!("plain {at}")).header("pad", "p".repeat(900));
    plain
        .send_many((0..100).map(|at| (padded(at), SendOptions::default())).collect())
        .await
        .unwrap();
    let with_key = |at| {
        (marked(&format!("keyed {at}")), SendOptions::default().keyed(format!("<key {at}>"), 1))
    };
    let ids = keyed.send_many(vec![with_key(0), with_key(1)]).await.unwrap();
    let transaction = [with_key(2), with_key(3)]
        .into_iter()
        .fold(client.transaction(), |all, it| all.send_with("keyed", it.0, it.1));
    let more = transaction.commit().await.unwrap();
    keyed.remove(&[ids[1].id, more[0].accepted.id]).await.unwrap();
    // The state has each key until its window of 1 ms has ended.
    tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    // The session keeps the reply to this last command.
    assert_eq!(plain.receive(99, ReceiveMode::Take).await.unwrap().len(), 99);

    let file = back_up(&cluster);
    for kind in ["body", "header"] {
        assert_eq!(marks(&file, kind), ["keyed 0", "keyed 3", "plain 99"]);
    }
    assert_eq!(marks(&file, "key"), ["0", "3"]);
    let restored = Cluster::restore(&file, &[]);
    let client = restored.connect().await;
    assert_eq!(bodies(&client, "plain").await, ["<body plain 99>"]);
    assert_eq!(bodies(&client, "keyed").await, ["<body keyed 0>", "<body keyed 3>"]);
}

#[tokio::test]
async fn a_backup_keeps_copies_dead_letters_ticks_and_retained_and_dropped_messages() {
    let (cluster, client) = Cluster::with_client(1, &[]).await;
    let run = |cluster: &Cluster, line: &str| {
        let words = ["--nodes", &cluster.addresses[0]].into_iter().chain(line.split(' '));
        stdout_of_success(&posthaste(&Vec::from_iter(words)))
    };
    run(&cluster, "topic create kept --max-messages 1");
    run(&cluster, "subscribe copies news");
    run(&cluster, "queue create small --max-messages 1 --overflow drop-oldest");
    run(&cluster, "queue create jobs --max-deliveries 1 --dead-letter dead");
    let mut transaction = client.transaction().send("jobs", marked("dead"));
    for name in ["1", "2"] {
        transaction = transaction
            .publish("kept", marked(&format!("retained {name}")))
            .publish("news", marked(&format!("copy {name}")))
            .publish("void", marked("unroutable"))
            .send("small", marked(&format!("small {name}")));
    }
    run(&cluster, "topic create void");
    transaction.commit().await.unwrap();
    client.queue("copies").receive(1, ReceiveMode::Take).await.unwrap();
    client.queue("jobs").receive(1, ReceiveMode::Lease { millis: 1 }).await.unwrap();
    for (queue, body) in [("ticks", "<body tick>"), ("purged", "<body old tick>")] {
        let settings = ScheduleSettings::new("* * * * * *").body(body);
        client.queue(queue).schedule("s").set(settings).await.unwrap();
    }
    until("both have ticked", async || bodies(&client, "purged").await.len() > 1).await;
    for queue in ["ticks", "purged"] {
        client.queue(queue).schedule("s").delete().await.unwrap();
    }
    client.queue("purged").purge().await.unwrap();

    let file = back_up(&cluster);
    assert_eq!(
        marks(&file, "body"),
        ["copy 2", "dead", "retained 2", "small 1", "small 2", "tick"]
    );
    let restored = Cluster::restore(&file, &[]);
    for (line, body) in [
        ("browse copies", "copy 2"),
        ("browse dead", "dead"),
        ("topic browse kept", "retained 2"),
        ("dropped list small --bodies", "small 1"),
        ("browse ticks", "tick"),
    ] {
        assert!(run(&restored, line).contains(&format!("<body {body}>")), "{line}");
    }
}
