//! A producer and its consumers together at full speed, for long enough to fill a deduplication window.

use super::{MessageSource, WARM_UP, connect_consumers};
use crate::cluster::Cluster;
use crate::counters::{Counters, resident_mib_max};
use crate::sample::{Latencies, Metrics, THROUGHPUT, spread};
use crate::systems::System;
use anyhow::{Context, Result};
use futures_util::TryStreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::time::{sleep, sleep_until};

const SENDS_IN_FLIGHT: usize = 1_024;
/// Together they receive as many messages at once as the producer has in flight.
const CONSUMERS: u16 = 4;
/// The producer waits while this many messages are undelivered, so the rate is one that the consumers keep up with.
const UNDELIVERED_MAX: usize = 8_192;
/// The run is divided into this many intervals, each with its rate and memory.
const INTERVALS: u32 = 30;

/// When each message from the oldest undelivered one on was sent; `None` once it is delivered.
#[derive(Default)]
struct Undelivered {
    first: u64,
    sent_at: VecDeque<Option<Instant>>,
}

impl Undelivered {
    /// `None` for a message that was delivered before.
    fn take(&mut self, number: u64) -> Option<Instant> {
        let sent_at = self.sent_at.get_mut(number.checked_sub(self.first)? as usize)?.take();
        while self.sent_at.front() == Some(&None) {
            self.sent_at.pop_front();
            self.first += 1;
        }
        sent_at
    }
}

pub(super) async fn run(
    system: &dyn System,
    cluster: &Cluster,
    source: &MessageSource,
    duration: Duration,
) -> Result<Metrics> {
    let leader = system.leader().await?;
    let producer = system.producer(leader).await?;
    let mut consumers = connect_consumers(system, leader, CONSUMERS).await?;
    let (undelivered, room) =
        (RefCell::new(Undelivered::default()), Semaphore::new(UNDELIVERED_MAX));
    let latencies = RefCell::new(Latencies::new());
    let callers = FuturesUnordered::from_iter((0..SENDS_IN_FLIGHT).map(async |_| {
        while let Ok(permit) = room.acquire().await {
            permit.forget();
            undelivered.borrow_mut().sent_at.push_back(Some(Instant::now()));
            producer.send(source.next()).await?;
        }
        anyhow::Ok(())
    }));
    let consumers = consumers.iter_mut().map(async |consumer| -> Result<()> {
        let mut handle = |body: &[u8]| {
            let sent_at = undelivered.borrow_mut().take(source.number_of(body)?);
            latencies.borrow_mut().record(sent_at.context("a message came twice")?.elapsed());
            room.add_permits(1);
            Ok(())
        };
        loop {
            consumer.receive(&mut handle).await?;
        }
    });
    let measure = async {
        sleep(WARM_UP).await;
        latencies.replace(Latencies::new());
        let (before, began) = (Counters::read(cluster)?, Instant::now());
        let (mut rates, mut resident, mut last) = (Vec::new(), Vec::new(), (began, 0));
        for interval in 1..=INTERVALS {
            sleep_until((began + duration * interval / INTERVALS).into()).await;
            let now = (Instant::now(), latencies.borrow().count());
            let rate = (now.1 - last.1) as f64 / (now.0 - last.0).as_secs_f64();
            let mib = resident_mib_max(cluster)?;
            if duration.as_secs() >= 60 {
                eprintln!("  {:.0?}: {rate:.0} a second, {mib:.0} MiB", now.0 - began);
            }
            rates.push(rate);
            resident.push(mib);
            last = now;
        }
        let mut metrics = Counters::read(cluster)?.per_message_since(&before, last.1);
        metrics.extend(latencies.borrow().metrics());
        let [slowest, ..] = spread(rates.into_iter()).unwrap_or_default();
        metrics.insert(THROUGHPUT.into(), last.1 as f64 / (last.0 - began).as_secs_f64());
        metrics.insert("slowest_interval_per_s".into(), slowest);
        for (third, mibs) in (1..).zip(resident.chunks(INTERVALS as usize / 3)) {
            let most = mibs.iter().copied().fold(0.0, f64::max);
            metrics.insert(format!("resident_mib_in_third_{third}"), most);
        }
        room.close();
        while !undelivered.borrow().sent_at.is_empty() {
            sleep(Duration::from_millis(10)).await;
        }
        anyhow::Ok(metrics)
    };
    tokio::select! {
        result = async { tokio::try_join!(measure, callers.try_collect::<()>()) } => Ok(result?.0),
        Err(error) = try_join_all(consumers) => Err(error),
    }
}
