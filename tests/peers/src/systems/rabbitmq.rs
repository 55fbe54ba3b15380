//! RabbitMQ 4: a quorum queue with publisher confirms.

use super::{BATCH, Consumer, Handler, Message, Producer, QUEUE, System};
use crate::cluster::{Cluster, NODES, output_of};
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::stream::ReadyChunks;
use lapin::options::{BasicAckOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Connection};
use std::path::Path;
use std::process::Command;

/// One batch is in transit while another is handled.
const PREFETCH: u16 = 2 * BATCH as u16;
const LOOPBACK_ONLY: &str = "-kernel inet_dist_use_interface {127,0,0,1}";

pub struct RabbitMq([String; NODES]);

pub fn version(program: &Path) -> Result<String> {
    let cluster = &mut Cluster::new(&std::env::temp_dir())?;
    start_epmd(cluster)?;
    output_of(command(cluster, &program.with_file_name("rabbitmqctl"), 0).arg("version"))
}

/// Without its own name server, any command of RabbitMQ would leave one running.
fn start_epmd(cluster: &mut Cluster) -> Result<()> {
    // A temporary file is private, as Erlang requires of its cookie, and its name is random.
    let cookie = tempfile::Builder::new().rand_bytes(24).tempfile_in(cluster.directory())?;
    std::fs::write(&cookie, cookie.path().file_name().unwrap_or_default().as_encoded_bytes())?;
    cookie.persist(cluster.directory().join(".erlang.cookie"))?;
    cluster.spawn(NODES, &mut command(cluster, Path::new("epmd"), NODES))
}

fn command(cluster: &Cluster, program: &Path, node: usize) -> Command {
    let mut command = Command::new(program);
    command
        .env("HOME", cluster.directory())
        .env("ERL_EPMD_ADDRESS", "127.0.0.1")
        .env("ERL_EPMD_PORT", cluster.helper_port.to_string())
        .env("RABBITMQ_CTL_ERL_ARGS", LOOPBACK_ONLY)
        .env("RABBITMQ_NODENAME", format!("n{node}@localhost"))
        .env("RABBITMQ_CONF_ENV_FILE", "/dev/null");
    command
}

pub async fn start(program: &Path, cluster: &mut Cluster) -> Result<RabbitMq> {
    let home = cluster.directory().to_owned();
    let members = (0..NODES)
        .map(|it| format!("cluster_formation.classic_config.nodes.{it} = n{it}@localhost\n"));
    let config = format!(
        "cluster_formation.peer_discovery_backend = classic_config\n{}",
        String::from_iter(members)
    );
    std::fs::write(home.join("rabbitmq.conf"), config)?;
    start_epmd(cluster)?;
    for node in 0..NODES {
        let mut server = command(cluster, program, node);
        server
            // With this, the script replaces itself with the Erlang VM, whose counters are wanted.
            .env("RUNNING_UNDER_SYSTEMD", "true")
            .env("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1")
            .env("RABBITMQ_NODE_PORT", cluster.client_ports[node].to_string())
            .env("RABBITMQ_DIST_PORT", cluster.peer_ports[node].to_string())
            .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", LOOPBACK_ONLY)
            .env("RABBITMQ_CONFIG_FILE", home.join("rabbitmq.conf"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", cluster.path(node, "plugins"))
            .env("RABBITMQ_MNESIA_BASE", cluster.path(node, "data"))
            .env("RABBITMQ_LOG_BASE", cluster.path(node, "logs"));
        cluster.spawn(node, &mut server)?;
    }
    let system = RabbitMq(cluster.addresses());
    for node in 0..NODES {
        cluster.retry(async || system.connect(node).await).await?;
    }
    system.count(0).await?;
    // A queue silently gets fewer replicas if a node has not joined yet.
    let members = output_of(command(cluster, &program.with_file_name("rabbitmqctl"), 0).args([
        "-q",
        "list_queues",
        "members",
    ]))?;
    ensure!(members.matches("@localhost").count() == NODES, "the queue lacks a replica: {members}");
    Ok(system)
}

struct Session {
    channel: Channel,
    _connection: Connection,
}

impl RabbitMq {
    async fn connect(&self, node: usize) -> Result<Session> {
        let connection = Connection::connect(
            &format!("amqp://guest:guest@{}/%2f", self.0[node]),
            Default::default(),
        )
        .await?;
        Ok(Session { channel: connection.create_channel().await?, _connection: connection })
    }
}

#[async_trait(?Send)]
impl System for RabbitMq {
    /// A new queue is led by the node that declared it.
    async fn leader(&self) -> Result<usize> {
        Ok(0)
    }

    /// Declares the queue, which is how AMQP asks for its length.
    async fn count(&self, node: usize) -> Result<u64> {
        let mut arguments = FieldTable::default();
        arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
        let options = QueueDeclareOptions { durable: true, ..Default::default() };
        Ok(self
            .connect(node)
            .await?
            .channel
            .queue_declare(QUEUE.into(), options, arguments)
            .await?
            .message_count()
            .into())
    }

    async fn producer(&self, node: usize) -> Result<Box<dyn Producer>> {
        let session = self.connect(node).await?;
        session.channel.confirm_select(Default::default()).await?;
        Ok(Box::new(session))
    }

    async fn consumer(&self, node: usize) -> Result<Box<dyn Consumer>> {
        let session = self.connect(node).await?;
        session.channel.basic_qos(PREFETCH, Default::default()).await?;
        let messages = session
            .channel
            .basic_consume(QUEUE.into(), QUEUE.into(), Default::default(), Default::default())
            .await?;
        Ok(Box::new(Receiver { batches: messages.ready_chunks(BATCH), session }))
    }
}

#[async_trait(?Send)]
impl Producer for Session {
    async fn send(&self, message: Message) -> Result<()> {
        let persistent = BasicProperties::default().with_delivery_mode(2);
        let publish = self.channel.basic_publish(
            "".into(),
            QUEUE.into(),
            Default::default(),
            &message.body,
            persistent,
        );
        ensure!(publish.await?.await?.is_ack(), "RabbitMQ has refused a message");
        Ok(())
    }
}

struct Receiver {
    batches: ReadyChunks<lapin::Consumer>,
    session: Session,
}

#[async_trait(?Send)]
impl Consumer for Receiver {
    async fn receive(&mut self, handle: Handler<'_>) -> Result<()> {
        let mut last = 0;
        for delivery in self.batches.next().await.context("the consumer was closed")? {
            let delivery = delivery?;
            handle(&delivery.data)?;
            last = delivery.delivery_tag;
        }
        Ok(self.session.channel.basic_ack(last, BasicAckOptions { multiple: true }).await?)
    }

    /// AMQP does not confirm acknowledgements, but a channel handles its requests in order.
    async fn flush(&mut self) -> Result<()> {
        Ok(self.session.channel.basic_qos(PREFETCH, Default::default()).await?)
    }
}
