//! A flood of dropped messages yields to live messages, and to the few dropped messages of another queue.

use super::Capped;
use crate::support::{LEASE, send_all};
use client::admin::SettingsChange;
use client::{DroppedFilter, QueueSettings, Settlement};

const FLOOD: u64 = 1_000_000;
const BATCH: u64 = 500;
/// The flood is about twice the size of the disk.
const BODY_BYTES: usize = 500;
const SMALL_DISK: [&str; 3] =
    ["--data-bytes-max=256MiB", "--reserve-bytes=40MiB", "--segment-bytes-max=19MiB"];

#[tokio::test]
#[ignore = "`.ci/run full` runs it"]
async fn a_million_drops_cause_no_rejection_and_spare_the_ten_of_another_queue() {
    Capped::survives_with(&SMALL_DISK, async |Capped { client, .. }| {
        // The ids of a million messages would fill the state, however those had left their queue.
        let mut change = SettingsChange::default();
        change.dedup_window_millis = Some(1_000);
        client.admin().change_settings(change).await.unwrap();

        let (few, flood) = (client.queue("few"), client.queue("flood"));
        let bodies = Vec::from_iter((0..10).map(|number| vec![number; BODY_BYTES]));
        send_all(&few, bodies.clone()).await.unwrap();
        for it in few.receive(10, LEASE).await.unwrap() {
            few.settle(&[(it.delivery.handle, Settlement::Reject)]).await.unwrap();
        }

        let mut settings = QueueSettings::default();
        settings.retention.max_messages = Some(BATCH);
        settings.overflow = client::Overflow::DropOldest;
        flood.create(settings).await.unwrap();
        for batch in 0..=FLOOD / BATCH {
            let sent = send_all(&flood, (0..BATCH).map(|_| vec![7; BODY_BYTES])).await;
            sent.unwrap_or_else(|error| panic!("batch {batch}: {error}"));
        }
        assert_eq!(flood.describe().await.unwrap().info.dropped_total, FLOOD);
        let status = client.dropped_status().await.unwrap();
        println!("{status:?}");
        assert!(status.kept > 10 && status.totals.evicted > 0);
        assert_eq!(status.kept + status.totals.evicted, FLOOD + 10);

        assert_eq!(few.restore_dropped(DroppedFilter::default()).await, Ok(10));
        let restored = few.receive(10, LEASE).await.unwrap();
        assert!(restored.iter().map(|it| &it.delivery.message.body).eq(&bodies));
    })
    .await;
}
