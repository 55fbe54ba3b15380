//! Times the catch-up of a follower that has missed a whole backlog, and then a restart of all nodes with that backlog.

use super::{MessageSource, check_stored, send_backlog};
use crate::cluster::{Cluster, NODES};
use crate::counters::resident_mib_max;
use crate::sample::Metrics;
use crate::systems::System;
use anyhow::{Context, Result};
use std::time::Instant;

pub(super) async fn run(
    system: &dyn System,
    cluster: &mut Cluster,
    source: &MessageSource,
    messages: u64,
) -> Result<Metrics> {
    let nodes = system.restartable().context("this system's nodes cannot be restarted")?;
    let leader = system.leader().await?;
    let follower = (leader + 1) % NODES;
    cluster.kill(follower);
    send_backlog(system, leader, source, messages).await?;

    let began = Instant::now();
    nodes.start_node(cluster, follower)?;
    cluster.retry(async || nodes.check_caught_up(follower, leader)).await?;
    let catch_up = began.elapsed();

    (0..NODES).for_each(|node| cluster.kill(node));
    let began = Instant::now();
    (0..NODES).try_for_each(|node| nodes.start_node(cluster, node))?;
    cluster.retry(async || system.producer(leader).await?.send(source.next()).await).await?;
    let restart = began.elapsed();

    check_stored(system, cluster, leader, messages + 1).await?;
    Ok(Metrics::from([
        ("catch_up_s".into(), catch_up.as_secs_f64()),
        ("restart_s".into(), restart.as_secs_f64()),
        ("resident_mib".into(), resident_mib_max(cluster)?),
    ]))
}
