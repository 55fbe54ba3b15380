//! `send`, `receive` and `settle` can do all that the calls of the first release can.

use client::{NewMessage, QueueError, ReceiveMode, SendOptions};
use sim::app::{Simulation, each_seed};
use sim::scenario::Scenario;
use std::time::Duration;

/// The first of the seeds in which no node runs an older release.
const NEWEST_BUILD: u64 = 2_000_000_000;

#[test]
fn a_send_needs_a_newer_feature_level_only_for_its_options_or_large_headers() {
    let text = "seed = 2000000000\nnodes = 1\nfaults_ms = 1000\nhealing_ms = 20000\n\
                faults = [{ at_ms = 0, fault = \"old_build\", node = 1, level = 1, starts = 9 }]";
    each_seed(0..1, |_| {
        Simulation::of(Scenario::parse(text).unwrap()).run(|cluster| async move {
            let queue = cluster.connect().await.queue("q");
            let with_header = |bytes| NewMessage::default().header("k", "v".repeat(bytes));
            let id = queue.send(with_header(1_023), SendOptions::default()).await?.id;
            assert!(queue.get(id).await?.is_some());
            for (bytes, delay) in [(1_024, 0), (1, 1)] {
                let sent =
                    queue.send(with_header(bytes), SendOptions::default().delayed(delay)).await;
                assert_eq!(sent, Err(QueueError::TooOld));
            }
            Ok::<_, QueueError>(())
        })
    });
}

#[test]
fn a_generated_id_is_forgotten_only_on_request() {
    each_seed(0..1, |seed| {
        Simulation::calm(NEWEST_BUILD + seed).run(|cluster| async move {
            let client = cluster.connect().await;
            let transient = client.queue("q").with_transient_ids();
            // The client asks for the feature level after this many ids.
            transient.send_many(vec![Default::default(); 1_024]).await?;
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
