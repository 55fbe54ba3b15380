//! NATS JetStream: a file stream with three replicas, a message id on each publish, and a durable pull consumer.

use super::{BATCH, Consumer, Handler, Message, Producer, QUEUE, System};
use crate::cluster::{Cluster, NODES};
use anyhow::{Context as _, Result, ensure};
use async_nats::ConnectOptions;
use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::context::{Context, ContextBuilder};
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::stream::{Config, Stream};
use async_trait::async_trait;
use futures_util::StreamExt;
use serde_json::json;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

pub struct Nats([String; NODES]);

pub async fn start(program: &Path, cluster: &mut Cluster, syncs: bool) -> Result<Nats> {
    let system = Nats(cluster.addresses());
    let routes = cluster.peer_ports.map(|port| format!("nats-route://127.0.0.1:{port}"));
    for (node, address) in system.0.iter().enumerate() {
        let mut config = json!({
            "server_name": node.to_string(),
            "listen": address,
            "jetstream": { "store_dir": cluster.path(node, "data") },
            "cluster": { "name": "bench", "host": "127.0.0.1", "port": cluster.peer_ports[node], "routes": routes },
        });
        if syncs {
            config["jetstream"]["sync_interval"] = "always".into();
        }
        let file = cluster.path(node, "conf");
        std::fs::write(&file, format!("{config:#}"))?;
        cluster.spawn(node, Command::new(program).arg("-c").arg(file))?;
    }
    let create = async || {
        let mut context = system.connect(0).await?;
        // A request before the first election is never answered.
        context.set_timeout(Duration::from_millis(500));
        context
            .create_stream(Config { name: QUEUE.into(), num_replicas: NODES, ..Config::default() })
            .await?;
        system.leader().await
    };
    cluster.retry(create).await?;
    Ok(system)
}

impl Nats {
    async fn connect(&self, node: usize) -> Result<Context> {
        let client = ConnectOptions::new()
            .ignore_discovered_servers()
            .client_capacity(4_096)
            .connect(&self.0[node])
            .await?;
        Ok(ContextBuilder::new()
            .max_ack_inflight(65_536)
            .timeout(Duration::from_secs(30))
            .build(client))
    }

    async fn stream(&self, node: usize) -> Result<Stream> {
        Ok(self.connect(node).await?.get_stream(QUEUE).await?)
    }
}

#[async_trait(?Send)]
impl System for Nats {
    async fn leader(&self) -> Result<usize> {
        let group = self
            .stream(0)
            .await?
            .cached_info()
            .cluster
            .clone()
            .context("the stream is not replicated")?;
        ensure!(
            group.replicas.iter().filter(|it| it.current).count() == NODES - 1,
            "a replica lags"
        );
        Ok(group.leader.context("the stream has no leader")?.parse()?)
    }

    async fn count(&self, node: usize) -> Result<u64> {
        Ok(self.stream(node).await?.cached_info().state.messages)
    }

    async fn producer(&self, node: usize) -> Result<Box<dyn Producer>> {
        Ok(Box::new(self.connect(node).await?))
    }

    async fn consumer(&self, node: usize) -> Result<Box<dyn Consumer>> {
        let config = pull::Config {
            durable_name: Some(QUEUE.into()),
            max_ack_pending: 4_096,
            ..Default::default()
        };
        let consumer = self.stream(node).await?.create_consumer(config).await?;
        let messages = consumer.stream().max_messages_per_batch(BATCH).messages().await?;
        Ok(Box::new(Receiver { consumer, messages }))
    }
}

#[async_trait(?Send)]
impl Producer for Context {
    async fn send(&self, Message { number, body }: Message) -> Result<()> {
        let message = PublishMessage::build().payload(body.into()).message_id(number.to_string());
        self.send_publish(QUEUE, message).await?.await?;
        Ok(())
    }
}

struct Receiver {
    consumer: PullConsumer,
    messages: pull::Stream,
}

#[async_trait(?Send)]
impl Consumer for Receiver {
    async fn receive(&mut self, handle: Handler<'_>) -> Result<()> {
        let message = self.messages.next().await.context("the consumer was closed")??;
        handle(&message.payload)?;
        message.ack().await.map_err(|error| anyhow::anyhow!(error))
    }

    async fn flush(&mut self) -> Result<()> {
        while self.consumer.get_info().await?.num_ack_pending > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }
}
