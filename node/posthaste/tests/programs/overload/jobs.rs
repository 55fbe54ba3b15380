//! The records of completed jobs yield to live messages.

use super::Capped;
use crate::shell::sh;
use crate::support::{LEASE, acknowledge_all, assert_contains};
use client::{NewMessage, SendOptions};

const JOBS: u64 = 1_000_000;
const BATCH: u64 = 1_000;

#[tokio::test]
#[ignore = "`.ci/run full` runs it"]
async fn a_million_jobs_that_complete_as_they_arrive_cause_no_rejection() {
    Capped::survives(async |Capped { client, cluster, .. }| {
        let queue = client.queue("q");
        for batch in 0..JOBS / BATCH {
            let job = (NewMessage::default().body("invoice"), SendOptions::default().tracked());
            let sent = queue.send_many(vec![job; BATCH as usize]).await;
            sent.unwrap_or_else(|error| panic!("batch {batch}: {error}"));
            acknowledge_all(&queue, &queue.receive(BATCH as u32, LEASE).await.unwrap()).await;
        }
        let it = queue.completed_jobs().await.unwrap();
        println!("{it:?}");
        assert!(it.kept > 10_000 && it.kept + it.evicted == JOBS);
        let shown =
            sh(&cluster.addresses, "posthaste queue show q; posthaste doctor || true").await.out;
        assert_contains(&shown, "they reach back to");
        assert_contains(&shown, "the records of completed jobs in queue `q` reach back");
    })
    .await;
}
