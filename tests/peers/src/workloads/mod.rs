//! The loads, which are the same for every system.

mod delivery;
mod failover;
mod recovery;
mod sustained;
mod throughput;

use crate::cluster::Cluster;
use crate::jitter::JitterMeter;
use crate::sample::Metrics;
use crate::systems::{Consumer, Kind, Message, System};
use anyhow::{Context, Result, bail, ensure};
use futures_util::TryStreamExt;
use std::cell::Cell;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
pub use throughput::Shape;

const WARM_UP: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub enum Workload {
    Send { shape: Shape, duration: Duration },
    Receive { messages: u64 },
    Delivery { rate: u64, consumers: u16, duration: Duration },
    Sustained { duration: Duration },
    Failover,
    Recovery { messages: u64 },
}

impl Workload {
    pub fn check_support(self, kind: Kind) -> Result<()> {
        match (self, kind) {
            (Self::Receive { .. } | Self::Delivery { .. } | Self::Sustained { .. }, Kind::Etcd) => {
                bail!("etcd has no consumers; remove it from --systems")
            }
            (Self::Failover, Kind::Valkey) => bail!(
                "Valkey runs without Sentinel, and elects no leader; remove it from --systems"
            ),
            (Self::Recovery { .. }, kind) if !matches!(kind, Kind::Posthaste) => {
                bail!("only Posthaste's nodes can be restarted; give --systems posthaste")
            }
            _ => Ok(()),
        }
    }

    /// The measured time, or zero if it depends on the system.
    pub fn duration(self) -> Duration {
        match self {
            Self::Send { duration, .. }
            | Self::Delivery { duration, .. }
            | Self::Sustained { duration } => duration,
            Self::Receive { .. } | Self::Failover | Self::Recovery { .. } => Duration::ZERO,
        }
    }

    pub async fn run(
        self,
        system: &dyn System,
        cluster: &mut Cluster,
        body_bytes: usize,
    ) -> Result<Metrics> {
        let source = &MessageSource::new(body_bytes);
        match self {
            Self::Send { shape, duration } => {
                throughput::send(system, cluster, source, shape, duration).await
            }
            Self::Receive { messages } => {
                throughput::receive(system, cluster, source, messages).await
            }
            Self::Delivery { rate, consumers, duration } => {
                with_diagnostics(system, delivery::run(system, source, rate, consumers, duration))
                    .await
            }
            Self::Sustained { duration } => {
                with_diagnostics(system, sustained::run(system, cluster, source, duration)).await
            }
            Self::Failover => failover::run(system, cluster, source).await,
            Self::Recovery { messages } => recovery::run(system, cluster, source, messages).await,
        }
    }
}

async fn send_backlog(
    system: &dyn System,
    node: usize,
    source: &MessageSource,
    messages: u64,
) -> Result<()> {
    let producer = system.producer(node).await?;
    let backlog = futures_util::stream::iter((0..messages).map(Ok));
    backlog.try_for_each_concurrent(1_024, |_| producer.send(source.next())).await
}

async fn connect_consumers(
    system: &dyn System,
    node: usize,
    count: u16,
) -> Result<Vec<Box<dyn Consumer>>> {
    let mut consumers = Vec::new();
    for _ in 0..count {
        consumers.push(system.consumer(node).await?);
    }
    Ok(consumers)
}

/// Adds the machine's jitter during a load, and by how much the system's own counters have grown.
async fn with_diagnostics(
    system: &dyn System,
    load: impl Future<Output = Result<Metrics>>,
) -> Result<Metrics> {
    let (before, jitter) = (system.diagnostics()?, JitterMeter::start());
    let mut metrics = load.await?;
    metrics.extend(jitter.finish());
    for (name, after) in system.diagnostics()? {
        let growth = after - before.get(&name).unwrap_or(&0.0);
        metrics.insert(name, growth);
    }
    Ok(metrics)
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Send { shape, .. } => {
                write!(f, "send, {} x {}", shape.connections, shape.in_flight)
            }
            Self::Receive { messages } => write!(f, "receive {messages}"),
            Self::Delivery { rate, consumers: 1, .. } => write!(f, "delivery, {rate} a second"),
            Self::Delivery { rate, consumers, .. } => {
                write!(f, "delivery, {rate} a second to {consumers} consumers")
            }
            Self::Sustained { duration } => {
                write!(f, "sustained for {}", humantime::format_duration(*duration))
            }
            Self::Failover => f.write_str("failover"),
            Self::Recovery { messages } => write!(f, "recovery of {messages}"),
        }
    }
}

/// Numbers messages from 0. A body is its number, followed by random bytes.
struct MessageSource {
    template: Vec<u8>,
    count: Cell<u64>,
}

impl MessageSource {
    fn new(body_bytes: usize) -> Self {
        let random = RandomState::new();
        Self {
            template: (0..body_bytes).map(|it| random.hash_one(it) as u8).collect(),
            count: Cell::new(0),
        }
    }

    fn next(&self) -> Message {
        let (number, mut body) = (self.count.replace(self.count.get() + 1), self.template.clone());
        body[..8].copy_from_slice(&number.to_le_bytes());
        Message { number, body }
    }

    fn number_of(&self, body: &[u8]) -> Result<u64> {
        let parts = body.split_first_chunk().filter(|(_, rest)| **rest == self.template[8..]);
        let number = parts.map(|(number, _)| u64::from_le_bytes(*number));
        number
            .filter(|it| *it < self.count.get())
            .context("a consumer has received a body that was not sent")
    }
}

/// Retries, because a system's count may lag.
async fn check_stored(
    system: &dyn System,
    cluster: &mut Cluster,
    node: usize,
    confirmed: u64,
) -> Result<()> {
    let check = async || {
        let stored = system.count(node).await?;
        ensure!(
            stored >= confirmed,
            "{confirmed} sends were confirmed, but only {stored} messages are stored"
        );
        Ok(())
    };
    cluster.retry(check).await
}
