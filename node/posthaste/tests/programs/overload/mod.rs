//! Three nodes with a hard memory limit, under the costliest legal loads: they stay ready and lose nothing.
//!
//! The limit is RLIMIT_DATA, at which a node aborts. `OVERLOAD_MIB`, `OVERLOAD_THREADS` and `OVERLOAD_SEED` choose the
//! run; `.ci/run overload` goes through the sizes.

mod dropped;
mod jobs;
mod leases;
mod mix;
mod policies;
mod readers;

use super::Sends;
use super::support::*;
use client::Client;
use engine::ids::NodeId;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(format!("OVERLOAD_{name}")).map_or(default, |it| it.parse().unwrap())
}

struct Capped {
    cluster: Cluster,
    client: Client,
    http: Vec<String>,
    probes: Vec<String>,
    /// The leader's native address.
    leader: String,
}

impl Capped {
    async fn start(more_flags: &[&str]) -> Self {
        node::cli::platform::raise_open_file_limit().unwrap();
        let (mut cluster, http, probes) = (Cluster::init(3), free_addresses(3), free_addresses(3));
        let threads = setting("THREADS", 4).to_string();
        for (node, (http, probes)) in (1..).zip(http.iter().zip(&probes)) {
            // The nodes and their load may share two cores.
            let flags = [
                "--election-timeout=2s",
                "--threads",
                &threads,
                "--sqs",
                http,
                "--metrics",
                probes,
            ];
            let flags = [&flags[..], more_flags].concat();
            cluster.start_node_with_memory_limit(NodeId(node), setting("MIB", 256) << 20, &flags);
        }
        let client = cluster.connect().await.with_timeout(3 * TEST_TIMEOUT);
        let leader = cluster.addresses[cluster.leader(&client).await.0 as usize - 1].clone();
        (1..=3).for_each(|node| {
            drop(cluster.process(NodeId(node)).wait_for_line("the cluster is now at feature level"))
        });
        let capped = Self { cluster, client, http, probes, leader };
        until("all nodes are ready", async || capped.readiness().await == [200; 3]).await;
        capped
    }

    async fn readiness(&self) -> Vec<u16> {
        let mut statuses = Vec::new();
        for address in &self.probes {
            statuses.push(http(address, "GET /readyz", b"").await.expect("the node runs"));
        }
        statuses
    }

    /// A client with a single connection.
    async fn connect(&self) -> Client {
        let client = connect_to(std::slice::from_ref(&self.leader), None).await;
        client.connect_only_to_leader();
        client.with_timeout(6 * TEST_TIMEOUT)
    }

    /// Runs a load, and probes the nodes meanwhile.
    async fn survives(load: impl AsyncFnOnce(&Self)) {
        Self::survives_with(&[], load).await;
    }

    async fn survives_with(flags: &[&str], load: impl AsyncFnOnce(&Self)) {
        let mut capped = Self::start(flags).await;
        let witnesses = Sends::begin(&capped.client, 100, 100).await;
        let probing = async {
            loop {
                tokio::time::sleep(Duration::from_millis(250)).await;
                assert_eq!(capped.readiness().await, [200; 3]);
            }
        };
        tokio::select! {
            () = load(&capped) => {}
            () = probing => {}
        }
        witnesses.assert_acknowledged_are_delivered(&capped.client).await;
        assert_eq!(capped.readiness().await, [200; 3]);
        let mut mib = |field: &str| {
            [1, 2, 3].map(|node| {
                let status = std::fs::read_to_string(format!(
                    "/proc/{}/status",
                    capped.cluster.process(NodeId(node)).id()
                ))
                .unwrap_or_default();
                let kib = status.split_whitespace().skip_while(|word| *word != field).nth(1);
                kib.map_or(0, |kib| kib.parse::<u64>().unwrap() >> 10)
            })
        };
        println!("peak resident MiB {:?}, mapped {:?}", mib("VmHWM:"), mib("VmData:"));
    }

    async fn messages_in(&self, queue: &str) -> u64 {
        let info = self.client.queue(queue).describe().await.unwrap().info;
        info.available + info.leased + info.delayed
    }
}

/// Sends a request, and returns the connection with the response unread.
async fn begin_http(address: &str, line: &str, body: &[u8]) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address).await?;
    let head = format!(
        "{line} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body).await?;
    Ok(stream)
}

/// Makes a request, and returns its status.
async fn http(address: &str, line: &str, body: &[u8]) -> std::io::Result<u16> {
    let (mut stream, mut start) = (begin_http(address, line, body).await?, [0; 12]);
    stream.read_exact(&mut start).await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    Ok(String::from_utf8_lossy(&start[9..]).parse().unwrap())
}
