//! Posthaste, with the defaults of the server and of the client library, and with metrics.

use super::{BATCH, Consumer, Handler, Message, Producer, QUEUE, Restartable, System};
use crate::cluster::{Cluster, NODES, output_of};
use crate::sample::Metrics;
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use client::{Client, NewMessage, Options, Queue};
use queues::{QueueSettings, ReceiveMode, SendOptions, Settled, Settlement};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tokio::task::JoinSet;

pub struct Posthaste {
    program: PathBuf,
    addresses: [String; NODES],
    metrics: [String; NODES],
}

pub async fn start(program: &Path, cluster: &mut Cluster) -> Result<Posthaste> {
    let metrics = cluster.peer_ports.map(|port| format!("127.0.0.1:{port}"));
    let system = Posthaste { program: program.into(), addresses: cluster.addresses(), metrics };
    let mut id = "new".to_owned();
    for node in 0..NODES {
        let (data, mut init) = (cluster.path(node, "data"), Command::new(program));
        init.args(["init", "--cluster", &id, &format!("--node={}", node + 1), "--data"]).arg(&data);
        let output = output_of(init.args(
            (1..).zip(&system.addresses).map(|(id, address)| format!("--member={id}={address}")),
        ))?;
        id = output.lines().find_map(|it| it.strip_prefix("cluster ")).map_or(id, str::to_owned);
        system.start_node(cluster, node)?;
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
        Ok(Client::connect(&self.addresses[node..=node], Options::default()).await?)
    }
}

#[async_trait(?Send)]
impl System for Posthaste {
    async fn leader(&self) -> Result<usize> {
        let client = self.connect(0).await?;
        client.queue(QUEUE).describe().await?;
        Ok(client.admin().nodes().leader.context("there is no leader")?.0 as usize - 1)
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

    /// The term, and the leader's slow commits. An older server reports only the term.
    fn diagnostics(&self) -> Result<Metrics> {
        let pages: Vec<_> = self.metrics.iter().map(|it| scrape(it)).collect::<Result<_>>()?;
        let leader = pages.iter().find(|it| it.get("posthaste_is_leader") == Some(&1.0));
        let page = leader.context("there is no leader")?;
        let mut all = vec![("elections".to_owned(), page.get("posthaste_term").copied())];
        all.push(("commits".into(), page.get("posthaste_commit_duration_seconds_count").copied()));
        for cause in ["loop", "scheduling", "disk", "network"] {
            let within = |seconds| {
                let name = "posthaste_slow_commit_duration_seconds_bucket";
                page.get(&format!(r#"{name}{{le="{seconds}",cause="{cause}"}}"#))
            };
            for (millis, seconds) in [(10, "0.01"), (100, "0.1")] {
                let count = within("+Inf").zip(within(seconds)).map(|(all, faster)| all - faster);
                all.push((format!("commits_over_{millis}_ms_by_{cause}"), count));
            }
        }
        Ok(all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect())
    }

    fn restartable(&self) -> Option<&dyn Restartable> {
        Some(self)
    }
}

impl Restartable for Posthaste {
    fn start_node(&self, cluster: &mut Cluster, node: usize) -> Result<()> {
        let start = ["start", "--metrics", &self.metrics[node], "--data"];
        let data = cluster.path(node, "data");
        cluster.spawn(node, Command::new(&self.program).args(start).arg(data))
    }

    fn check_caught_up(&self, node: usize, other: usize) -> Result<()> {
        let (goal, page) = (scrape(&self.metrics[other])?, scrape(&self.metrics[node])?);
        let applied = |page: &Metrics| {
            page.get("posthaste_applied_index").copied().context("a node is starting")
        };
        ensure!(applied(&page)? >= applied(&goal)?, "server {node} has not applied all entries");
        // A snapshot has no message bodies; they are fetched afterwards.
        ensure!(
            page.get("posthaste_missing_entries") == Some(&0.0),
            "server {node} lacks message bodies"
        );
        Ok(())
    }
}

/// A node's metrics, by their names with labels.
fn scrape(address: &str) -> Result<Metrics> {
    let (mut stream, mut page) = (TcpStream::connect(address)?, String::new());
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    write!(stream, "GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    stream.read_to_string(&mut page)?;
    let samples = page.lines().filter_map(|line| line.rsplit_once(' '));
    Ok(samples.filter_map(|(name, value)| Some((name.into(), value.parse().ok()?))).collect())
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
