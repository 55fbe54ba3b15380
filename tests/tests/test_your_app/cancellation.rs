//! A call that is dropped holds nothing that other callers need.

use client::{NewMessage, NodeId, ReceiveMode, SendOptions};
use madsim_tokio::time::{sleep, timeout};
use sim::app::{ServiceError, Simulation, each_seed};
use std::time::Duration;

/// The first of the seeds in which no node runs an older release.
const NEWEST_BUILD: u64 = 2_000_000_000;
const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_dropped_long_poll_does_not_take_the_wake_up_of_another_consumer() {
    each_seed(0..1, |seed| {
        Simulation::calm(NEWEST_BUILD + seed).run(async |cluster| {
            let [idle, waiting] =
                [cluster.connect().await, cluster.connect().await].map(|it| it.queue("q"));
            idle.create(Default::default()).await?;
            timeout(SECOND, idle.receive(1, ReceiveMode::Take).wait(20 * SECOND))
                .await
                .unwrap_err();
            let send = async {
                sleep(SECOND).await;
                idle.send(NewMessage::default(), SendOptions::default()).await
            };
            let receive = waiting.receive(1, ReceiveMode::Take).wait(20 * SECOND);
            let (sent, received) = madsim_tokio::join!(send, timeout(4 * SECOND, receive));
            assert_eq!(received??[0].delivery.message.id, sent?.id);
            Ok::<_, ServiceError>(())
        })
    });
}

#[test]
fn a_dropped_backup_does_not_block_the_next() {
    each_seed(0..1, |seed| {
        Simulation::calm(NEWEST_BUILD + seed).run(async |cluster| {
            let client = cluster.connect().await;
            client.queue("q").send(NewMessage::default(), SendOptions::default()).await?;
            for millis in 1.. {
                let backup = client.admin().backup(NodeId(1), |_| Ok(()), drop);
                if let Ok(result) = timeout(Duration::from_millis(millis), backup).await {
                    assert!(result.is_ok() && millis > 3, "after {millis} ms: {result:?}");
                    break;
                }
                sleep(Duration::from_millis(20)).await;
            }
            Ok::<_, ServiceError>(())
        })
    });
}
