//! The calls of `Queue` that use the compact encoding, on real nodes.

use crate::support::{Cluster, TEST_TIMEOUT, assert_contains, until};
use client::compact::{CompactCalls, ReceiveOptions};
use client::{
    CallError, Client, Invalid, NewMessage, NodeId, Order, Precondition, QueueError, QueueSettings,
    ReceiveMode, Rejected, Retention, Settled,
};
use std::time::Duration;

fn message(body: &str) -> NewMessage {
    NewMessage::to("elsewhere").body(body)
}

#[tokio::test]
async fn one_handle_sends_reads_receives_settles_and_removes() {
    let (_cluster, client) = Cluster::with_client(1, &[]).await;
    let orders = client.queue("orders");
    let retention = Retention { max_messages: Some(9), ..Retention::default() };
    orders.set_retention(retention.clone()).await.unwrap();
    let id = client.mint_id();
    let first = orders.enqueue_compact(message("boots")).await.unwrap();
    let second = orders.send(message("a hat").id(id), Default::default()).await.unwrap();
    assert!(first.await.unwrap().receipt.position < second.sent.receipt.position);
    assert_eq!(orders.get(id).await.unwrap().unwrap().message.to, "orders");
    assert_eq!(orders.browse(None, 9).await.unwrap().len(), 2);

    let handle = orders.receive_compact(ReceiveOptions::default()).await.unwrap()[0].handle;
    assert_eq!(orders.extend(&[handle], Duration::from_secs(60)).await.unwrap(), [true]);
    assert_eq!(orders.nack(&[handle], Duration::ZERO).await.unwrap(), [true]);
    assert_eq!(orders.ack(&[handle]).await.unwrap(), [false]);
    let again = orders.receive_compact(ReceiveOptions::default()).await.unwrap().remove(0);
    assert_eq!((again.attempt, &*again.message.body), (2, &b"boots"[..]));
    assert_eq!(orders.ack(&[again.handle]).await.unwrap(), [true]);

    assert_eq!(orders.remove(&[id, id]).await.unwrap(), [true, false]);
    let window = Duration::from_secs(50);
    orders.set_order(Order::SentAt { window }).await.unwrap();
    assert_eq!(client.ordered_queues().await.unwrap()["orders"], window);
    orders.send(message("gloves"), Default::default()).await.unwrap();
    assert_eq!(orders.purge().await.unwrap(), 1);
    assert_eq!(client.list().await.unwrap()[0].retention, retention);
}

#[tokio::test]
async fn a_precondition_is_checked_or_refused_and_never_ignored() {
    let (_cluster, client) = Cluster::with_client(1, &[]).await;
    let missing = client.queue("missing").provided(Precondition::Exists);
    let id = client.mint_id();
    assert_eq!(missing.remove(&[id]).await, Err(QueueError::NoPrecondition { call: "remove" }));
    assert!(matches!(missing.purge().await, Err(QueueError::Refused { .. })));
    assert_eq!(client.list().await.unwrap(), []);
}

#[tokio::test]
async fn ack_refuses_an_expired_lease_that_settle_accepts() {
    let (_cluster, client) = Cluster::with_client(1, &[]).await;
    let orders = client.queue("orders");
    orders.send("boots".into(), Default::default()).await.unwrap();
    let order = orders.receive(1, ReceiveMode::Lease { millis: 1 }).await.unwrap().remove(0);
    let available = async || client.list().await.unwrap()[0].available;
    until("the lease has expired", async || available().await == 1).await;
    assert_eq!(orders.ack(&[order.delivery.handle]).await.unwrap(), [false]);
    assert_eq!(orders.settle(&[order.acknowledgement()]).await.unwrap(), [Settled::Done]);
    assert_eq!(available().await, 0);
}

#[tokio::test]
async fn pipelined_sends_survive_kill_9_of_all_nodes() {
    let mut cluster = Cluster::init(3);
    (1..=2).for_each(|node| cluster.start_node(NodeId(node), &[]));
    let (client, mut in_flight, mut stored) = (cluster.connect().await, Vec::new(), Vec::new());
    for number in 0..600 {
        let message = NewMessage::to("q").body(number.to_string());
        in_flight.push(client.queue("q").enqueue_compact(message).await.unwrap());
    }
    for (number, answer) in in_flight.into_iter().enumerate() {
        if number == 200 {
            cluster.kill_all();
            cluster.start_all(&[]);
        }
        stored.push(answer.await.unwrap().receipt.position);
    }
    let all = ReceiveOptions { max: 4_096, ..ReceiveOptions::default() };
    let deliveries = client.queue("q").receive_compact(all).await.unwrap();
    let handles = Vec::from_iter(deliveries.iter().map(|it| it.handle));
    assert_eq!(Vec::from_iter(handles.iter().map(|it| it.0.position)), stored);
    assert!(stored.is_sorted());
    assert_eq!(client.queue("q").ack(&handles).await.unwrap(), [true; 600]);
}

#[tokio::test]
async fn a_nack_and_an_expired_lease_make_a_dead_letter_whose_lease_survives_kill_9() {
    let (mut cluster, client) = Cluster::with_client(3, &[]).await;
    let dead_letter = Some("dead".to_owned());
    let retention = Retention { max_deliveries: Some(2), dead_letter, ..Retention::default() };
    client.queue("q").set_retention(retention).await.unwrap();
    client.queue("q").send(NewMessage::to("q").body("poison"), Default::default()).await.unwrap();
    let first = client.queue("q").receive_compact(ReceiveOptions::default()).await.unwrap();
    assert_eq!(client.queue("q").nack(&[first[0].handle], Duration::ZERO).await.unwrap(), [true]);
    let brief = ReceiveOptions { mode: ReceiveMode::Lease { millis: 50 }, ..Default::default() };
    assert_eq!(client.queue("q").receive_compact(brief).await.unwrap()[0].attempt, 2);

    let waiting = ReceiveOptions { wait: TEST_TIMEOUT, ..ReceiveOptions::default() };
    let dead = client.queue("dead").receive_compact(waiting).await.unwrap().remove(0);
    assert_eq!((dead.attempt, &*dead.message.body), (3, &b"poison"[..]));
    cluster.kill_all();
    cluster.start_all(&[]);
    assert_eq!(client.queue("dead").ack(&[dead.handle]).await.unwrap(), [true]);
}

#[tokio::test]
async fn concurrent_receives_get_their_messages_even_if_those_exceed_one_response() {
    let (_cluster, client) = Cluster::with_client(1, &[]).await;
    for number in 0..24 {
        client
            .queue("q")
            .send(NewMessage::to("q").body(vec![number; 1 << 20]), Default::default())
            .await
            .unwrap();
    }
    let receive = |client: Client| {
        tokio::spawn(
            async move { client.queue("q").receive_compact(ReceiveOptions::default()).await },
        )
    };
    for (number, receive) in (0..).zip([(); 24].map(|()| receive(client.clone()))) {
        let delivery = receive.await.unwrap().unwrap().remove(0);
        assert_eq!((delivery.message.body[0], delivery.attempt), (number, 1));
    }
}

#[tokio::test]
async fn an_oversized_body_and_a_full_queue_are_rejections_with_their_reasons() {
    let (_cluster, client) = Cluster::with_client(1, &["--body-bytes-max", "1KiB"]).await;
    let id = client.mint_id();
    let error =
        client.send_many(vec![NewMessage::to("q").id(id).body(vec![0; 1_025])]).await.unwrap_err();
    let expected = Rejected::Invalid(Invalid::Body { id, bytes: 1_025, max: 1_024 });
    assert_eq!(error, CallError::Rejected(expected));

    let mut settings = QueueSettings::default();
    settings.share_bytes = Some(1_024);
    client.queue("q").create(settings).await.unwrap();
    let error = client.send_many(vec![NewMessage::to("q")]).await.unwrap_err();
    assert!(
        matches!(error, CallError::Rejected(Rejected::Full(_))) && error.full().is_some(),
        "{error}"
    );
    assert_contains(&error.to_string(), "queue `q` is full");
    assert_contains(error.remedy(), "raise its memory quota");
}
