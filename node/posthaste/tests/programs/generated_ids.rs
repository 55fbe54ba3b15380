//! The ids that clients generate cost memory by the batch, and still deduplicate a retry from another client.

use crate::support::{Cluster, enqueue, stdout_of_success, wait_for_feature_level};
use client::{
    Accepted, Client, NewMessage, Pool, ReceiveMode, SendOptions, Sent, SubscriptionSettings,
};
use engine::ids::NodeId;

const MESSAGES: usize = 600;

async fn remembered(client: &Client) -> usize {
    client.admin().usage().await.unwrap().pool(Pool::Ids).unwrap().used as usize
}

/// A message whose size differs from that of the next.
fn message(number: usize) -> NewMessage {
    number.to_string().repeat(1 + number % 3).into()
}

#[tokio::test]
async fn pipelined_sends_and_publishes_keep_their_receipts_in_ranges_across_a_restart() {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    wait_for_feature_level(&client).await;
    let (plain, urgent, topic) = (client.queue("plain"), client.queue("urgent"), client.topic("t"));
    topic.subscribe(SubscriptionSettings::to_queue("copies")).await.unwrap();
    let mut priority = SendOptions::default();
    priority.priority = 1;
    let mut pending = Vec::new();
    for number in 0..MESSAGES {
        pending.push((
            enqueue(&plain, message(number)).await,
            urgent.enqueue(vec![(message(number), priority.clone())]).await.unwrap(),
            topic.enqueue(vec![(message(number), SendOptions::default())]).await.unwrap(),
        ));
    }
    let mut sent = Vec::new();
    for (plain, urgent, published) in pending {
        let published = published.await.unwrap()[0].accepted;
        sent.push([plain.await.unwrap(), urgent.await.unwrap()[0], published]);
    }
    for (at, name) in ["plain", "urgent", "copies"].into_iter().enumerate() {
        let received = client.queue(name).receive(1_000, ReceiveMode::Take).await.unwrap();
        let ids = Vec::from_iter(received.iter().map(|it| it.delivery.message.id));
        assert_eq!(ids, Vec::from_iter(sent.iter().map(|it| it[at].id)), "{name}");
    }
    let count = remembered(&client).await;
    assert!(count < MESSAGES, "{count} entries for {} ids", 3 * MESSAGES);

    cluster.kill(NodeId(1));
    cluster.start_node(NodeId(1), &[]);
    let other = cluster.connect().await;
    for (at, name) in ["plain", "urgent", "t"].into_iter().enumerate() {
        let first = sent.iter().map(|it| it[at]);
        let again =
            first.clone().map(|it| (NewMessage::default().id(it.id), SendOptions::default()));
        let again = match name {
            "t" => {
                let published = other.topic(name).publish_many(again.collect()).await.unwrap();
                Vec::from_iter(published.iter().map(|it| it.accepted))
            }
            _ => other.queue(name).send_many(again.collect()).await.unwrap(),
        };
        let duplicate = |it: Accepted| Accepted { sent: Sent { duplicate: true, ..it.sent }, ..it };
        assert_eq!(again, Vec::from_iter(first.map(duplicate)), "{name}");
    }
}

#[tokio::test]
async fn lines_from_the_command_line_are_remembered_in_ranges() {
    let (cluster, client) = Cluster::with_client(1, &[]).await;
    wait_for_feature_level(&client).await;
    let (input, count) = (cluster.file("lines"), 10 * MESSAGES);
    std::fs::write(&input, "line\n".repeat(count)).unwrap();
    let mut send = std::process::Command::new(env!("CARGO_BIN_EXE_posthaste"));
    send.args(["--nodes", &cluster.addresses[0], "send", "q", "-"]);
    stdout_of_success(&send.stdin(std::fs::File::open(input).unwrap()).output().unwrap());
    assert_eq!(client.queue("q").purge().await.unwrap(), count as u64);
    let remembered = remembered(&client).await;
    assert!(remembered < count / 2, "{remembered} entries for {count} ids");
}
