//! Posthaste, with the defaults of the server and of the client library.

use super::{BATCH, Consumer, Handler, Message, Producer, QUEUE, System};
use crate::cluster::{Cluster, NODES, output_of};
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use client::{Client, NewMessage, Options, Queue};
use engine::queue::{QueueSettings, ReceiveMode, SendOptions, Settled, Settlement};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tokio::task::JoinSet;

pub struct Posthaste([String; NODES]);

pub async fn start(program: &Path, cluster: &mut Cluster) -> Result<Posthaste> {
    let (system, mut id) = (Posthaste(cluster.addresses()), "new".to_owned());
    for node in 0..NODES {
        let (data, mut init) = (cluster.path(node, "data"), Command::new(program));
        init.args(["init", "--cluster", &id, &format!("--node={}", node + 1), "--data"]).arg(&data);
        let output = output_of(
            init.args((1..).zip(&system.0).map(|(id, address)| format!("--member={id}={address}"))),
        )?;
        id = output.lines().find_map(|it| it.strip_prefix("cluster ")).map_or(id, str::to_owned);
        cluster.spawn(node, Command::new(program).args(["start", "--data"]).arg(data))?;
    }
    cluster
        .retry(async || {
            Ok(system.connect(0).await?.queue(QUEUE).create(QueueSettings::default()).await?)
        })
        .await?;
    Ok(system)
}

impl Posthaste {
    async fn connect(&self, node: usize) -> Result<Client> {
        Ok(Client::connect(&self.0[node..=node], Options::default()).await?)
    }
}

#[async_trait(?Send)]
impl System for Posthaste {
    async fn leader(&self) -> Result<usize> {
        let client = self.connect(0).await?;
        client.queue(QUEUE).describe().await?;
        Ok(client.nodes().leader.context("there is no leader")?.0 as usize - 1)
    }

    async fn count(&self, node: usize) -> Result<u64> {
        Ok(self.connect(node).await?.list().await?.iter().map(|it| it.available).sum())
    }

    async fn producer(&self, node: usize) -> Result<Box<dyn Producer>> {
        Ok(Box::new(self.connect(node).await?.queue(QUEUE)))
    }

    async fn consumer(&self, node: usize) -> Result<Box<dyn Consumer>> {
        Ok(Box::new(Receiver {
            queue: self.connect(node).await?.queue(QUEUE),
            acks: JoinSet::new(),
        }))
    }
}

#[async_trait(?Send)]
impl Producer for Queue {
    async fn send(&self, message: Message) -> Result<()> {
        Queue::send(self, NewMessage::default().body(message.body), SendOptions::default()).await?;
        Ok(())
    }
}

struct Receiver {
    queue: Queue,
    acks: JoinSet<Result<()>>,
}

#[async_trait(?Send)]
impl Consumer for Receiver {
    async fn receive(&mut self, handle: Handler<'_>) -> Result<()> {
        let (queue, lease) = (self.queue.clone(), ReceiveMode::Lease { millis: 30_000 });
        let batch = queue.receive(BATCH as u32, lease).wait(Duration::from_secs(3_600)).await?;
        batch.iter().try_for_each(|it| handle(&it.delivery.message.body))?;
        self.flush().await?;
        let acks =
            Vec::from_iter(batch.iter().map(|it| (it.delivery.handle, Settlement::Acknowledge)));
        self.acks.spawn_local(async move {
            ensure!(
                queue.settle(&acks).await?.iter().all(|it| *it == Settled::Done),
                "a lease has expired"
            );
            Ok(())
        });
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        while let Some(result) = self.acks.join_next().await {
            result??;
        }
        Ok(())
    }
}
