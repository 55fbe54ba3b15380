//! etcd: a put of a new key for each message.

use super::{Consumer, Message, Producer, System};
use crate::cluster::{Cluster, NODES};
use anyhow::{Result, bail};
use async_trait::async_trait;
use etcd_client::{Client, GetOptions};
use std::path::Path;
use std::process::Command;

pub struct Etcd([String; NODES]);

pub async fn start(program: &Path, cluster: &mut Cluster) -> Result<Etcd> {
    let system = Etcd(cluster.addresses());
    let peers = cluster.peer_ports.map(|port| format!("http://127.0.0.1:{port}"));
    let members =
        Vec::from_iter(peers.iter().enumerate().map(|(node, url)| format!("n{node}={url}")))
            .join(",");
    for (node, peer) in peers.iter().enumerate() {
        let (url, mut server) = (format!("http://{}", system.0[node]), Command::new(program));
        server.args([
            "--name",
            &format!("n{node}"),
            "--initial-cluster",
            &members,
            "--logger=zap",
            "--log-level=error",
        ]);
        server.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        server.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
        server.arg("--data-dir").arg(cluster.path(node, "data"));
        cluster.spawn(node, &mut server)?;
    }
    for node in 0..NODES {
        cluster.retry(async || system.count(node).await).await?;
    }
    Ok(system)
}

impl Etcd {
    async fn connect(&self, node: usize) -> Result<Client> {
        Ok(Client::connect([&self.0[node]], None).await?)
    }
}

#[async_trait(?Send)]
impl System for Etcd {
    async fn leader(&self) -> Result<usize> {
        for node in 0..NODES {
            let status = self.connect(node).await?.status().await?;
            if status.header().is_some_and(|it| it.member_id() == status.leader()) {
                return Ok(node);
            }
        }
        bail!("there is no leader")
    }

    async fn count(&self, node: usize) -> Result<u64> {
        let all = GetOptions::new().with_all_keys().with_count_only();
        Ok(self.connect(node).await?.get("", Some(all)).await?.count().try_into()?)
    }

    async fn producer(&self, node: usize) -> Result<Box<dyn Producer>> {
        Ok(Box::new(self.connect(node).await?))
    }

    async fn consumer(&self, _: usize) -> Result<Box<dyn Consumer>> {
        bail!("etcd has no consumers")
    }
}

#[async_trait(?Send)]
impl Producer for Client {
    async fn send(&self, Message { number, body }: Message) -> Result<()> {
        self.kv_client().put(number.to_be_bytes(), body, None).await?;
        Ok(())
    }
}
