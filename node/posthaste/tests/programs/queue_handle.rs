//! The calls of `Queue` that have no options, on a real node.
#![deny(deprecated)]

use crate::support::Cluster;
use client::{NewMessage, Order, Precondition, QueueError, ReceiveOptions, Retention};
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
    let first = orders.start_push(message("boots")).await.unwrap();
    let second = orders.push(message("a hat").id(id)).await.unwrap();
    assert!(first.await.unwrap().receipt.position < second.receipt.position);
    assert_eq!(orders.get(id).await.unwrap().unwrap().message.to, "orders");
    assert_eq!(orders.browse(None, 9).await.unwrap().len(), 2);

    let handle = orders.pull(ReceiveOptions::default()).await.unwrap()[0].handle;
    assert_eq!(orders.extend(&[handle], Duration::from_secs(60)).await.unwrap(), [true]);
    assert_eq!(orders.nack(&[handle], Duration::ZERO).await.unwrap(), [true]);
    assert_eq!(orders.ack(&[handle]).await.unwrap(), [false]);
    let again = orders.pull(ReceiveOptions::default()).await.unwrap().remove(0);
    assert_eq!((again.attempt, &*again.message.body), (2, &b"boots"[..]));
    assert_eq!(orders.ack(&[again.handle]).await.unwrap(), [true]);

    assert_eq!(orders.remove(&[id, id]).await.unwrap(), [true, false]);
    let window = Duration::from_secs(50);
    orders.set_order(Order::SentAt { window }).await.unwrap();
    assert_eq!(client.ordered_queues().await.unwrap()["orders"], window);
    orders.push(message("gloves")).await.unwrap();
    assert_eq!(orders.purge().await.unwrap(), 1);
    assert_eq!(client.list().await.unwrap()[0].retention, retention);
}

#[tokio::test]
async fn a_precondition_is_checked_or_refused_and_never_ignored() {
    let (_cluster, client) = Cluster::with_client(1, &[]).await;
    let missing = client.queue("missing").provided(Precondition::Exists);
    assert_eq!(
        missing.push(message("boots")).await,
        Err(QueueError::NoPrecondition { call: "push" })
    );
    assert!(matches!(missing.purge().await, Err(QueueError::Refused { .. })));
    assert_eq!(client.list().await.unwrap(), []);
}
