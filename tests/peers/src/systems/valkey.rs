//! Valkey: a stream on a primary with two replicas, `appendfsync always`, and `WAIT` for one replica.

use super::{BATCH, Consumer, Handler, Message, Producer, QUEUE, System};
use crate::cluster::{Cluster, NODES};
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use redis::aio::MultiplexedConnection;
use redis::cmd;
use redis::streams::StreamReadReply;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

const PIPELINE_MAX: usize = 1_024;

pub struct Valkey([String; NODES]);

pub async fn start(program: &Path, cluster: &mut Cluster) -> Result<Valkey> {
    let ports = cluster.client_ports.map(|it| it.to_string());
    for (node, port) in ports.iter().enumerate() {
        let (data, mut server) = (cluster.path(node, "data"), Command::new(program));
        std::fs::create_dir(&data)?;
        server.args(["--bind", "127.0.0.1", "--port", port, "--save", "", "--dir"]).arg(data);
        server.args("--appendonly yes --appendfsync always --auto-aof-rewrite-percentage 0 --repl-diskless-sync-delay 0".split(' '));
        if node > 0 {
            server.args(["--replicaof", "127.0.0.1", &ports[0]]);
        }
        cluster.spawn(node, &mut server)?;
    }
    let system = Valkey(cluster.addresses());
    let connect = async || {
        let mut connection = system.connect(0).await?;
        let info: String = cmd("INFO").arg("replication").query_async(&mut connection).await?;
        ensure!(info.matches("state=online").count() == NODES - 1, "a replica is not online");
        Ok(connection)
    };
    let mut connection = cluster.retry(connect).await?;
    cmd("XGROUP")
        .arg(&["CREATE", QUEUE, "group", "0", "MKSTREAM"])
        .exec_async(&mut connection)
        .await?;
    cmd("WAIT").arg(NODES - 1).arg(0).exec_async(&mut connection).await?;
    Ok(system)
}

impl Valkey {
    async fn connect(&self, node: usize) -> Result<MultiplexedConnection> {
        let client = redis::Client::open(format!("redis://{}/", self.0[node]))?;
        let mut connection = client.get_multiplexed_async_connection().await?;
        connection.set_response_timeout(Duration::from_secs(30));
        Ok(connection)
    }
}

#[async_trait(?Send)]
impl System for Valkey {
    async fn leader(&self) -> Result<usize> {
        Ok(0)
    }

    async fn count(&self, node: usize) -> Result<u64> {
        Ok(cmd("XLEN").arg(QUEUE).query_async(&mut self.connect(node).await?).await?)
    }

    /// `WAIT` blocks its connection, so all waiting sends share one.
    async fn producer(&self, node: usize) -> Result<Box<dyn Producer>> {
        let (mut connection, (sender, mut waiting)) =
            (self.connect(node).await?, mpsc::channel::<Request>(PIPELINE_MAX));
        tokio::task::spawn_local(async move {
            let mut batch = Vec::new();
            while waiting.recv_many(&mut batch, PIPELINE_MAX).await > 0 {
                let mut pipeline = redis::pipe();
                for (message, _) in &batch {
                    pipeline.cmd("XADD").arg(&[QUEUE, "*", "body"]).arg(&message.body);
                }
                let result = pipeline.cmd("WAIT").arg(1).arg(0).exec_async(&mut connection).await;
                batch.drain(..).for_each(|(_, reply)| drop(reply.send(result.clone())));
            }
        });
        Ok(Box::new(sender))
    }

    async fn consumer(&self, node: usize) -> Result<Box<dyn Consumer>> {
        Ok(Box::new(self.connect(node).await?))
    }
}

type Request = (Message, oneshot::Sender<redis::RedisResult<()>>);

#[async_trait(?Send)]
impl Producer for mpsc::Sender<Request> {
    async fn send(&self, message: Message) -> Result<()> {
        let (reply, result) = oneshot::channel();
        self.reserve().await?.send((message, reply));
        Ok(result.await??)
    }
}

#[async_trait(?Send)]
impl Consumer for MultiplexedConnection {
    async fn receive(&mut self, handle: Handler<'_>) -> Result<()> {
        let (mut read, mut ack) = (cmd("XREADGROUP"), cmd("XACK"));
        read.arg(&["GROUP", "group", "consumer", "BLOCK", "0", "COUNT"])
            .arg(BATCH)
            .arg(&["STREAMS", QUEUE, ">"]);
        ack.arg(&[QUEUE, "group"]);
        for entry in
            read.query_async::<StreamReadReply>(self).await?.keys.iter().flat_map(|it| &it.ids)
        {
            handle(&entry.get::<Vec<u8>>("body").context("an entry has no body")?)?;
            ack.arg(&entry.id);
        }
        Ok(ack.exec_async(self).await?)
    }

    async fn flush(&mut self) -> Result<()> {
        Ok(())
    }
}
