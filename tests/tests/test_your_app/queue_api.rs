//! Generated ids, and receives that are cancelled.

use client::{NewMessage, QueueError, ReceiveMode, SendOptions};
use sim::app::{Simulation, each_seed};
use std::time::Duration;

/// The first of the seeds in which no node runs an older release.
const NEWEST_BUILD: u64 = 2_000_000_000;

#[test]
fn a_generated_id_is_forgotten_only_on_request() {
    each_seed(0..1, |seed| {
        Simulation::calm(NEWEST_BUILD + seed).run(|cluster| async move {
            let client = cluster.connect().await;
            let transient = client.queue("q").with_transient_ids();
            for (queue, is_remembered) in [(transient, false), (client.queue("q"), true)] {
                let id = queue.send(NewMessage::default(), SendOptions::default()).await?.id;
                queue.remove(&[id]).await?;
                let again =
                    queue.send(NewMessage::default().id(id), SendOptions::default()).await?;
                assert_eq!(again.sent.duplicate, is_remembered);
            }
            Ok::<_, QueueError>(())
        })
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_long_poll_that_is_dropped_at_any_time_loses_no_message() {
    each_seed(0..3, |seed| {
        Simulation::calm(NEWEST_BUILD + seed).run(|cluster| async move {
            let queue = cluster.connect().await.queue("q");
            let delayed =
                (0..20).map(|it| (NewMessage::default(), SendOptions::default().delayed(20 * it)));
            let sent = queue.send_many(delayed.collect()).await?;
            let mut ids = Vec::new();
            for step in 0..2_000 {
                let receive = queue.receive(1, ReceiveMode::Take).wait(Duration::from_secs(20));
                if let Ok(received) =
                    madsim_tokio::time::timeout(Duration::from_millis(1 + step % 3), receive).await
                {
                    ids.push(received?[0].delivery.message.id);
                }
            }
            assert_eq!(ids, Vec::from_iter(sent.iter().map(|it| it.id)));
            Ok::<_, QueueError>(())
        })
    });
}
