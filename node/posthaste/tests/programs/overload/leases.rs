//! The messages of a full cluster become heavier: by leases, as dead letters, and in a grouped queue.

use super::{Capped, readers, until};
use client::{NewMessage, Queue, QueueError, ReceiveMode};
use engine::limits::usage::Pool;
use queues::{QueueSettings, SendOptions, Settlement};

const HOUR: ReceiveMode = ReceiveMode::Lease { millis: 3_600_000 };
const BATCH: usize = 4_000;

/// Stores batches until the cluster is full, and returns the number of messages.
async fn fill<T>(
    store: impl AsyncFn(Vec<(NewMessage, SendOptions)>) -> Result<T, QueueError>,
) -> usize {
    let mut stored = 0;
    loop {
        match store(vec![(NewMessage::default().body([7; 16]), SendOptions::default()); BATCH])
            .await
        {
            Ok(_) => stored += BATCH,
            Err(QueueError::Full(_)) => return stored,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Drains a queue, and acknowledges only when no more can be leased. Returns the number of messages.
async fn hoard(queue: Queue) -> usize {
    let (mut held, mut acknowledged) = (Vec::new(), 0);
    loop {
        match queue.receive(BATCH as u32, HOUR).await {
            Ok(batch) if !batch.is_empty() => {
                held.extend(batch.iter().map(|it| (it.delivery.handle, Settlement::Acknowledge)));
                continue;
            }
            Ok(_) if held.is_empty() => return acknowledged,
            Ok(_) => {}
            Err(QueueError::Full(full)) => {
                assert!(full.usage.pool == Pool::Leases && !held.is_empty(), "{full}")
            }
            Err(error) => panic!("{error}"),
        }
        for batch in std::mem::take(&mut held).chunks(BATCH) {
            acknowledged += queue.settle(batch).await.unwrap().len();
        }
    }
}

#[tokio::test]
#[ignore = "`.ci/run full` runs it"]
async fn plain_messages_are_leased() {
    Capped::survives(async |capped| {
        let queue = capped.client.queue("q");
        queue.create(QueueSettings::default()).await.unwrap();
        let sent = fill(async |batch| queue.send_many(batch).await).await;
        assert_eq!(hoard(queue).await, sent);
    })
    .await;
}

#[tokio::test]
#[ignore = "`.ci/run full` runs it"]
async fn copies_are_leased() {
    Capped::survives(async |Capped { client, .. }| {
        readers::create_fan_out(client, 1).await;
        let sent = fill(async |batch| client.topic("fan").publish_many(batch).await).await;
        assert_eq!(hoard(client.queue("fan-0")).await, sent);
    })
    .await;
}

#[tokio::test]
#[ignore = "`.ci/run full` runs it"]
async fn dead_letters_with_long_reasons_are_leased() {
    Capped::survives(async |Capped { client, .. }| {
        let (queue, mut settings) = (client.queue("q"), QueueSettings::default());
        (settings.retention.max_deliveries, settings.retention.dead_letter) =
            (Some(1), Some("dead".into()));
        queue.create(settings).await.unwrap();
        let sent = fill(async |batch| queue.send_many(batch).await).await;
        while let batch @ [_, ..] = &queue.receive(BATCH as u32, HOUR).await.unwrap()[..] {
            let release = Settlement::Release { delay_millis: 0 };
            let each = Vec::from_iter(batch.iter().map(|it| (it.delivery.handle, release)));
            queue.settle(&each).reason(&"x".repeat(512)).await.unwrap();
        }
        assert_eq!(hoard(client.queue("dead")).await, sent);
    })
    .await;
}

#[tokio::test]
#[ignore = "`.ci/run full` runs it"]
async fn messages_expire_into_a_grouped_queue() {
    Capped::survives(async |capped| {
        let ([queue, expired], mut settings) =
            (["q", "expired"].map(|it| capped.client.queue(it)), QueueSettings::default());
        queue.create(settings.clone()).await.unwrap();
        settings.grouped = true;
        expired.create(settings).await.unwrap();
        let sent = fill(async |batch| queue.send_many(batch).await).await;
        queue
            .update(|it| {
                (it.expired_to, it.retention.max_age_millis) = (Some("expired".into()), Some(1))
            })
            .await
            .unwrap();
        until("all have expired", async || capped.messages_in("q").await == 0).await;
        assert_eq!(hoard(expired).await, sent);
    })
    .await;
}
