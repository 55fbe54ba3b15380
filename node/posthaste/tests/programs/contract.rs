//! The applications and the checker of the delivery contract, on three real nodes that are all killed, again and again.

use crate::support::{Cluster, TEST_TIMEOUT, until};
use client::Client;
use sim::contract::native::Native;
use sim::contract::{Span, Workload};
use sim::scenario::WorkloadKind::{
    Cleanup, Deadlines, Definitions, Housekeeping, Pipeline, Replay, Schedules, TimeLimits, Workers,
};
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout};

async fn cluster() -> (Cluster, Client) {
    let (cluster, client) = Cluster::with_client(3, &[]).await;
    until("the level has risen", async || client.admin().losses().await.is_ok()).await;
    (cluster, client)
}

/// Runs a workload through outages of these lengths, and returns the number of messages that were owed.
async fn run(
    mut cluster: Cluster,
    client: Client,
    workload: &Workload,
    outage_seconds: &[u64],
) -> u64 {
    let origin_utc_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let native = Native { client, origin: Instant::now(), origin_utc_ms };
    let now = || native.origin.elapsed().as_millis() as u64;
    let (mut running, mut outages) = (pin!(workload.run_natively(&native)), Vec::new());
    for &seconds in outage_seconds {
        timeout(Duration::from_secs(2), &mut running)
            .await
            .expect_err("the applications are still at work");
        cluster.kill_all();
        let from = now();
        timeout(Duration::from_secs(seconds), &mut running).await.expect_err("the cluster is down");
        outages.push(Span { from, to: now() });
        cluster.start_all(&[]);
    }
    timeout(10 * TEST_TIMEOUT, running).await.expect("the queues drain").check(&outages).unwrap()
}

#[tokio::test]
async fn a_pipeline_drains_a_full_cluster_through_outages_with_one_output_for_each_input() {
    let (cluster, client) = cluster().await;
    client.admin().set_state_bytes_max(Some(1 << 20)).await.unwrap();
    let workload = Workload {
        seed: 0,
        applications: vec![Pipeline],
        until_ms: 0,
        batch: 200,
        uses_level_9: true,
        uses_level_10: true,
        has_wrong_clocks: false,
        lease_ms: 1_500,
        quiet_from_ms: u64::MAX,
    };
    // Each input is owed to four queues.
    let inputs = run(cluster, client, &workload, &[2, 2, 2]).await / 4;
    println!("{inputs} inputs");
    assert!(inputs > 10_000, "{inputs} inputs do not fill the cluster");
}

#[tokio::test]
async fn applications_lose_nothing_in_an_outage_that_outlasts_their_time_limits() {
    let (cluster, client) = cluster().await;
    let applications =
        vec![Workers, Replay, TimeLimits, Housekeeping, Cleanup, Deadlines, Definitions, Schedules];
    let workload = Workload {
        seed: 0,
        applications,
        until_ms: 13_000,
        batch: 1,
        uses_level_9: true,
        uses_level_10: true,
        has_wrong_clocks: false,
        lease_ms: 1_500,
        quiet_from_ms: u64::MAX,
    };
    assert!(run(cluster, client, &workload, &[7]).await > 20);
}
