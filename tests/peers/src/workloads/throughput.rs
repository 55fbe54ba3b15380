//! Closed-loop loads: a caller makes its next call when the last one has returned.

use super::{MessageSource, WARM_UP, check_stored, send_backlog};
use crate::cluster::Cluster;
use crate::counters::Counters;
use crate::sample::{Latencies, Metrics, THROUGHPUT};
use crate::systems::System;
use anyhow::{Context, Result, ensure};
use futures_util::TryStreamExt;
use futures_util::stream::FuturesUnordered;
use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};
use tokio::time::sleep;

#[derive(Clone, Copy)]
pub struct Shape {
    pub connections: usize,
    pub in_flight: usize,
}

impl std::str::FromStr for Shape {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let number = |text: &str| text.parse().ok().filter(|it| (1..=1_024).contains(it));
        let shape = text
            .split_once('x')
            .and_then(|(a, b)| Some(Self { connections: number(a)?, in_flight: number(b)? }));
        shape.context("expected two numbers from 1 to 1024, as in 16x64")
    }
}

pub(super) async fn send(
    system: &dyn System,
    cluster: &mut Cluster,
    source: &MessageSource,
    shape: Shape,
    duration: Duration,
) -> Result<Metrics> {
    let (leader, mut producers) = (system.leader().await?, Vec::new());
    for _ in 0..shape.connections {
        producers.push(system.producer(leader).await?);
    }
    let (latencies, is_over) = (RefCell::new(Latencies::new()), Cell::new(false));
    let callers = producers.iter().flat_map(|it| std::iter::repeat_n(it, shape.in_flight));
    let callers = FuturesUnordered::from_iter(callers.map(async |producer| {
        while !is_over.get() {
            let began = Instant::now();
            producer.send(source.next()).await?;
            latencies.borrow_mut().record(began.elapsed());
        }
        anyhow::Ok(())
    }));
    let measure = async {
        sleep(WARM_UP).await;
        latencies.replace(Latencies::new());
        let (before, began) = (Counters::read(cluster)?, Instant::now());
        sleep(duration).await;
        is_over.set(true);
        let latencies = latencies.borrow();
        let mut metrics = summarise(cluster, &before, began, latencies.count())?;
        metrics.extend(latencies.metrics());
        Ok(metrics)
    };
    let (metrics, ()) = tokio::try_join!(measure, callers.try_collect::<()>())?;
    check_stored(system, cluster, leader, source.count.get()).await?;
    Ok(metrics)
}

pub(super) async fn receive(
    system: &dyn System,
    cluster: &Cluster,
    source: &MessageSource,
    messages: u64,
) -> Result<Metrics> {
    let leader = system.leader().await?;
    send_backlog(system, leader, source, messages).await?;
    cluster.sync_disk()?;
    let mut consumer = system.consumer(leader).await?;
    let (mut is_missing, mut missing) = (vec![true; messages as usize], messages);
    let (before, began) = (Counters::read(cluster)?, Instant::now());
    while missing > 0 {
        let mut handle = |body: &[u8]| {
            missing -= u64::from(std::mem::take(&mut is_missing[source.number_of(body)? as usize]));
            Ok(())
        };
        consumer.receive(&mut handle).await?;
    }
    consumer.flush().await?;
    summarise(cluster, &before, began, messages)
}

fn summarise(
    cluster: &Cluster,
    before: &Counters,
    began: Instant,
    messages: u64,
) -> Result<Metrics> {
    let elapsed = began.elapsed();
    ensure!(messages > 0, "no send was confirmed in {elapsed:.1?}; raise --for");
    let mut metrics = Counters::read(cluster)?.per_message_since(before, messages);
    metrics.insert(THROUGHPUT.into(), messages as f64 / elapsed.as_secs_f64());
    Ok(metrics)
}
