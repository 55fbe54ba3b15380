//! Kills the leader under a steady load from a client of another node.
//!
//! Sends begin at fixed intervals, whatever became of earlier ones. So the gap ends when the system has recovered, and
//! not when a client's retry timer fires.

use super::{MessageSource, WARM_UP, check_stored};
use crate::cluster::{Cluster, NODES};
use crate::sample::Metrics;
use crate::systems::System;
use anyhow::Result;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::time::{Duration, Instant};
use tokio::time::{interval, timeout};

const SEND_INTERVAL: Duration = Duration::from_millis(4);
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
const CONFIRMED_AFTER_KILL: u64 = 500;

pub(super) async fn run(
    system: &dyn System,
    cluster: &mut Cluster,
    source: &MessageSource,
) -> Result<Metrics> {
    let leader = system.leader().await?;
    let survivor = (leader + 1) % NODES;
    let producer = system.producer(survivor).await?;
    let (mut ticks, mut sends) = (interval(SEND_INTERVAL), FuturesUnordered::new());
    let (began, mut latest, mut gap) = (Instant::now(), Instant::now(), Duration::ZERO);
    let (mut confirmed, mut failed, mut goal) = (0, 0_u32, None);
    while goal != Some(confirmed) {
        tokio::select! {
            _ = ticks.tick() => sends.push(timeout(SEND_TIMEOUT, producer.send(source.next()))),
            Some(result) = sends.next() => if matches!(result, Ok(Ok(()))) {
                (confirmed, gap, latest) = (confirmed + 1, gap.max(latest.elapsed()), Instant::now());
                if goal.is_none() && began.elapsed() > WARM_UP {
                    cluster.kill(leader);
                    (goal, gap) = (Some(confirmed + CONFIRMED_AFTER_KILL), Duration::ZERO);
                }
            } else {
                failed += 1;
            },
        }
    }
    check_stored(system, cluster, survivor, confirmed).await?;
    Ok([("gap_ms".into(), gap.as_secs_f64() * 1e3), ("failed_sends".into(), failed.into())].into())
}
