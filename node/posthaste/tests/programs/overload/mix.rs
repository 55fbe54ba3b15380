//! A seeded random mix of the costliest legal requests from 1,000 connections.

use super::{Capped, begin_http, http, policies, readers, setting};
use crate::support::send_all;
use bytes::Bytes;
use client::{Client, ReceiveMode};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const CONNECTIONS: u64 = 1_000;
const QUEUES: u64 = 100;
const STALL: Duration = Duration::from_secs(5);
/// After this long a caller gives up on a request that backpressure holds.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Request {
    LargestBody,
    LargestBlock,
    MostMessages,
    LargestReceive,
    LongestReceive,
    Browse,
    ListPolicies,
    StalledReader,
    StalledUpload,
    HttpLargestBody,
    HttpMostMessages,
    HttpPublish,
    HttpReceive,
    HttpListPolicies,
    HttpStalledReader,
}

const WEIGHTS: [(Request, usize); 15] = [
    (Request::LargestBody, 6),
    (Request::LargestBlock, 1),
    (Request::MostMessages, 4),
    (Request::LargestReceive, 6),
    (Request::LongestReceive, 4),
    (Request::Browse, 4),
    (Request::ListPolicies, 4),
    (Request::StalledReader, 4),
    (Request::StalledUpload, 1),
    (Request::HttpLargestBody, 4),
    (Request::HttpMostMessages, 4),
    (Request::HttpPublish, 4),
    (Request::HttpReceive, 4),
    (Request::HttpListPolicies, 4),
    (Request::HttpStalledReader, 2),
];

struct Target {
    native: String,
    http: String,
    body: Bytes,
    batch: String,
    upload: Bytes,
}

impl Target {
    /// Returns the number of messages that were acknowledged for the queue `kept`; `None` if the request was not served.
    async fn request(&self, request: Request, client: &Client, queue: String) -> Option<u64> {
        let send = async |count: usize, body: &Bytes| {
            let messages = vec![body.to_vec(); count];
            let kept = client.queue("kept").with_transient_ids();
            send_all(&kept, messages).await.ok().map(|_| count as u64)
        };
        let call = async |line: &str, body: &[u8], count| {
            http(&self.http, line, body).await.ok().filter(|it| it / 100 == 2).map(|_| count)
        };
        let (lease, receive) = (
            ReceiveMode::Lease { millis: 1_000 },
            format!("POST /queues/{queue}/receive?max=16&lease=1s"),
        );
        let _stalled = match request {
            Request::LargestBody => return send(1, &self.body).await,
            Request::LargestBlock => return send(15, &self.body).await,
            Request::MostMessages => return send(4_096, &Bytes::new()).await,
            Request::LargestReceive => {
                return client.queue(queue).receive(16, lease).await.ok().map(|_| 0);
            }
            Request::LongestReceive => {
                return client.queue("kept").receive(4_096, lease).await.ok().map(|_| 0);
            }
            Request::Browse => {
                return client
                    .reader(client::ReadFrom::Leader)
                    .browse(&queue, None, 4_096)
                    .await
                    .ok()
                    .map(|_| 0);
            }
            Request::ListPolicies => {
                return client.topic("t").subscriptions().await.ok().map(|_| 0);
            }
            Request::HttpLargestBody => {
                return call("POST /queues/kept/messages", &self.body, 1).await;
            }
            Request::HttpMostMessages => {
                return call("POST /queues/kept/batch", self.batch.as_bytes(), 4_096).await;
            }
            Request::HttpPublish => return call("POST /topics/t/messages", br#"{"a":1}"#, 0).await,
            Request::HttpReceive => return call(&receive, b"", 0).await,
            Request::HttpListPolicies => return call("GET /topics/t/subscriptions", b"", 0).await,
            Request::StalledReader => readers::stall(&self.native, queue).await?,
            Request::HttpStalledReader => begin_http(&self.http, &receive, b"").await.ok()?,
            Request::StalledUpload => {
                let mut stream = TcpStream::connect(&self.native).await.ok()?;
                stream
                    .write_all(&self.upload[..self.upload.len() - 1])
                    .await
                    .ok()
                    .map(|()| stream)?
            }
        };
        tokio::time::sleep(STALL).await;
        Some(0)
    }
}

#[test]
#[ignore = "`.ci/run full` runs it"]
fn the_costliest_requests_from_1000_connections() {
    crate::block_on(Capped::survives(async |capped| {
        readers::create_fan_out(&capped.client, QUEUES).await;
        readers::publish_large(&capped.client, 64).await;
        policies::create_topic(&capped.client, "t", 50, 10_800).await;
        let mut upload = readers::hello();
        readers::propose(&mut upload, 1, vec![7; 1 << 20]);
        let at = capped.cluster.addresses.iter().position(|it| *it == capped.leader).unwrap();
        let target = Arc::new(Target {
            native: capped.leader.clone(),
            http: capped.http[at].clone(),
            body: vec![7; 1 << 20].into(),
            batch: serde_json::json!({"messages": vec![serde_json::json!({"body": ""}); 4_096]})
                .to_string(),
            upload: upload.freeze(),
        });
        let mut acknowledged = 0;
        capped.client.queue("kept").create(Default::default()).await.unwrap();
        for (request, _) in WEIGHTS.into_iter().filter(|it| !format!("{it:?}").contains("Stalled"))
        {
            let alone = target.request(request, &capped.client, "fan-0".into()).await;
            acknowledged += alone.unwrap_or_else(|| panic!("{request:?} is not legal"));
        }
        let mut clients = Vec::new();
        for _ in 0..CONNECTIONS {
            clients.push(capped.connect().await.with_timeout(PATIENCE));
        }
        let end = Instant::now() + Duration::from_secs(setting("SECONDS", 20));
        let callers = (setting("SEED", 1) * CONNECTIONS..)
            .zip(clients)
            .map(|(seed, client)| run_caller(target.clone(), client, seed, end));
        let mut served = BTreeMap::<_, (u64, u64)>::new();
        for (request, result) in JoinSet::from_iter(callers).join_all().await.concat() {
            let (done, tried) = served.entry(request).or_default();
            (*done, *tried) = (*done + u64::from(result.is_some()), *tried + 1);
            acknowledged += result.unwrap_or(0);
        }
        println!("served and tried: {served:?}");
        assert!(capped.messages_in("kept").await >= acknowledged);
        for number in 0..QUEUES {
            assert_eq!(capped.messages_in(&format!("fan-{number}")).await, 64);
        }
    }));
}

async fn run_caller(
    target: Arc<Target>,
    client: Client,
    seed: u64,
    end: Instant,
) -> Vec<(Request, Option<u64>)> {
    let (mut rng, mut results) = (Xoshiro256PlusPlus::seed_from_u64(seed), Vec::new());
    // Requests compete for the pools, so each run after the first omits some kinds, and the others get further.
    let (run, mut swarm) =
        (seed / CONNECTIONS, Xoshiro256PlusPlus::seed_from_u64(seed / CONNECTIONS));
    let mut is_enabled = || run == 1 || swarm.random_ratio(2, 3);
    let requests = WEIGHTS
        .map(|(request, weight)| vec![request; if is_enabled() { weight } else { 0 }])
        .concat();
    while Instant::now() < end {
        let request = requests[rng.random_range(0..requests.len())];
        let call = target.request(request, &client, format!("fan-{}", rng.random_range(0..QUEUES)));
        results.push((request, tokio::time::timeout(PATIENCE, call).await.ok().flatten()));
    }
    results
}
