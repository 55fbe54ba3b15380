//! Tests on real nodes that a poison message ends up in the dead-letter queue.

use crate::support::Cluster;
use client::{NewMessage, ReceiveOptions};
use engine::queue::{ReceiveMode, Retention};
use std::time::Duration;

#[tokio::test]
async fn a_message_that_nobody_can_handle_ends_in_the_dead_letter_queue_and_survives_kill_9() {
    let (mut cluster, client) = Cluster::with_client(3, &[]).await;
    let dead_letter = Some("orders.dead".to_owned());
    let retention = Retention { max_deliveries: Some(2), dead_letter, ..Retention::default() };
    client.configure("orders", retention.clone()).await.unwrap();
    let id = client.mint_id();
    client.send(NewMessage::to("orders").id(id).body("poison")).await.unwrap();

    // The first receiver nacks the message; the second lets its lease expire.
    let first = client.receive("orders", ReceiveOptions::default()).await.unwrap();
    let held = client.nack("orders", &[first[0].handle], Duration::ZERO).await.unwrap();
    assert_eq!(held, [true]);
    let mode = ReceiveMode::Lease { millis: 50 };
    let options = ReceiveOptions { mode, ..ReceiveOptions::default() };
    assert_eq!(client.receive("orders", options).await.unwrap()[0].attempt, 2);

    // Nobody sends anything: the waiting receive is woken by the lease's expiry alone.
    let wait = Duration::from_secs(20);
    let options = ReceiveOptions { wait, ..ReceiveOptions::default() };
    let dead = client.receive("orders.dead", options).await.unwrap();
    assert_eq!((dead[0].message.id, &*dead[0].message.to), (id, "orders"));
    assert_eq!((dead[0].attempt, &*dead[0].message.body), (3, &b"poison"[..]));

    cluster.kill_all();
    cluster.start_all(&[]);
    let queues = client.list().await.unwrap();
    let counts = queues.iter().map(|queue| (queue.leased, queue.dead_lettered_total));
    assert_eq!(counts.collect::<Vec<_>>(), [(0, 1), (1, 0)]);
    assert_eq!(queues[0].retention, retention);
    assert_eq!(client.ack("orders.dead", &[dead[0].handle]).await.unwrap(), [true]);
}
