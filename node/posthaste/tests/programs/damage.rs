//! Disk corruption on real nodes under client load: one member after the other is killed, its files are damaged, and it
//! repairs itself from the others while they serve.
//!
//! `DAMAGE_ROUNDS` sets the number of rounds and `DAMAGE_SEED` the seed; a failure prints both.

use super::{QUEUE, block_on};
use crate::support::{
    Cluster, LEASE, acknowledge_all, connect_to, enqueue, wait_for_feature_level,
};
use client::{Client, NewMessage};
use engine::ids::{MessageId, NodeId, Position};
use engine::wire::client::NodeStatus;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Small segments, so that a few seconds fill several and snapshots replace them.
const FLAGS: [&str; 2] = ["--segment-bytes-max=19MiB", "--snapshot-log-bytes=4MiB"];
/// Default number of rounds: one per member.
const ROUNDS: u64 = 3;
/// How many places in the log are corrupted per round.
const CORRUPTIONS_PER_ROUND: usize = 3;
/// The bytes at the end of the log, padding included, that are never corrupted: damage there cannot be distinguished
/// from a torn write.
const UNCORRUPTED_LOG_TAIL_BYTES: u64 = (128 + 256) * 1_024;
const PAGE_BYTES: u64 = 4_096;
/// Timeout for repair, generous for a busy machine.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(90);

fn env_var_or(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// A body derived from its message id.
fn body_of(id: MessageId, len: usize) -> Vec<u8> {
    id.0.iter().cycle().take(len).copied().collect()
}

/// The acknowledged sends and the deliveries that the load-generating client recorded.
#[derive(Default)]
struct ClientHistory {
    promised: BTreeMap<MessageId, Position>,
    received: Vec<(MessageId, Position)>,
}

impl ClientHistory {
    /// Sends some messages and records their log positions.
    async fn send(&mut self, client: &Client, rng: &mut Xoshiro256PlusPlus) {
        let (queue, mut underway) = (client.queue(QUEUE), Vec::new());
        for _ in 0..24 {
            let (id, len) = (client.mint_id(), rng.random_range(0..4_000));
            let message = NewMessage::default().id(id).body(body_of(id, len));
            underway.push((id, enqueue(&queue, message).await));
        }
        for (id, answer) in underway {
            let sent = answer.await.unwrap().sent;
            assert_eq!(self.promised.insert(id, sent.receipt.position), None);
        }
    }

    /// Receives, verifies and acknowledges up to `max` messages. Returns whether there were any.
    async fn receive(&mut self, client: &Client, max: usize) -> bool {
        let queue = client.queue(QUEUE);
        let batch = queue.receive(max as u32, LEASE).await.unwrap();
        for delivery in batch.iter().map(|it| &it.delivery) {
            let (id, body) = (delivery.message.id, &delivery.message.body);
            assert_eq!(*body, body_of(id, body.len()), "{id} has other bytes");
            self.received.push((id, delivery.handle.0.position));
        }
        if batch.is_empty() {
            return false;
        }
        acknowledge_all(&queue, &batch).await;
        true
    }
}

/// Sends and receives in a thread of its own until it is told to stop; more is sent than received.
fn spawn_load(
    cluster: &Cluster,
    seed: u64,
    is_over: &Arc<AtomicBool>,
) -> JoinHandle<ClientHistory> {
    let (addresses, id) = (cluster.addresses.clone(), cluster.id);
    let is_over = is_over.clone();
    std::thread::spawn(move || {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut seen = ClientHistory::default();
        block_on(async {
            let client = connect_to(&addresses, Some(id)).await;
            while !is_over.load(Ordering::Relaxed) {
                seen.send(&client, &mut rng).await;
                seen.receive(&client, rng.random_range(1..24)).await;
            }
            while seen.receive(&client, 500).await {}
        });
        seen
    })
}

/// The segments and snapshots of a stopped node, each with its length, in order.
fn files(data: &str) -> Vec<(PathBuf, u64)> {
    let entries = std::fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
    let is_of_log =
        |path: &PathBuf| path.extension().is_some_and(|end| end == "seg" || end == "snap");
    let mut files: Vec<PathBuf> = entries.filter(is_of_log).collect();
    files.sort();
    let len = |path: &PathBuf| path.metadata().unwrap().len();
    files.into_iter().map(|path| (path.clone(), len(&path))).collect()
}

/// Flips a bit in the node's `known` file, which holds the ids of its peers' data directories.
fn corrupt_known_peers_file(data: &str, rng: &mut Xoshiro256PlusPlus) -> String {
    let path = Path::new(data).join("known");
    let mut bytes = std::fs::read(&path).unwrap();
    let at = rng.random_range(0..bytes.len());
    bytes[at] ^= 1 << rng.random_range(0..8);
    std::fs::write(&path, bytes).unwrap();
    format!("known: a bit flips in byte {at}")
}

/// Corrupts a random segment or snapshot, and returns a description of the damage.
fn corrupt_random_file(data: &str, rng: &mut Xoshiro256PlusPlus) -> String {
    let mut files = files(data);
    let last = files.iter_mut().rfind(|(path, _)| path.extension().is_some_and(|end| end == "seg"));
    let (unsealed, end) = last.expect("there is a segment");
    let unsealed = unsealed.clone();
    *end = end.saturating_sub(UNCORRUPTED_LOG_TAIL_BYTES);
    files.retain(|(_, end)| *end > 0);
    let Some((path, end)) = files.get(rng.random_range(0..files.len().max(1))).cloned() else {
        return "nothing: all of it is too new".to_owned();
    };
    let at = rng.random_range(0..end);
    let mut bytes = std::fs::read(&path).unwrap();
    let start = usize::try_from(at).unwrap();
    let what = match rng.random_range(0..3) {
        0 if path != unsealed => {
            bytes.truncate(start);
            "cut at"
        }
        1 => {
            let page = usize::try_from(at / PAGE_BYTES * PAGE_BYTES).unwrap();
            let page_end = (page + 4_096).min(bytes.len());
            bytes[page..page_end].fill(0);
            "a page of zeros around"
        }
        _ => {
            bytes[start] ^= 1 << rng.random_range(0..8);
            "a bit flips in"
        }
    };
    std::fs::write(&path, bytes).unwrap();
    format!("{}: {what} byte {at} of {end}", Path::new(&path).file_name().unwrap().display())
}

/// Waits until a node reports no missing entries and has applied everything committed so far.
async fn wait_until_repaired(client: &Client, node: NodeId) {
    let committed = |statuses: &[NodeStatus]| statuses.iter().map(|one| one.commit_index).max();
    let mut others = Vec::new();
    for other in (1..=3).map(NodeId) {
        others.extend(client.admin().status(other).await);
    }
    let due = committed(&others).expect("somebody serves");
    let deadline = Instant::now() + REPAIR_TIMEOUT;
    loop {
        let status = client.admin().status(node).await;
        let is_whole = status.as_ref().is_ok_and(|status| {
            status.missing == 0 && status.lost == 0 && status.is_fit && status.applied_index >= due
        });
        if is_whole {
            return;
        }
        assert!(Instant::now() < deadline, "node {node} does not become whole: {status:#?}");
        let view = client.admin().nodes();
        let _ =
            tokio::time::timeout(Duration::from_millis(50), client.admin().nodes_changed(&view))
                .await;
    }
}

#[test]
fn members_whose_files_are_corrupted_in_turn_repair_themselves_and_lose_nothing() {
    let (rounds, seed) = (env_var_or("DAMAGE_ROUNDS", ROUNDS), env_var_or("DAMAGE_SEED", 1));
    eprintln!("DAMAGE_ROUNDS={rounds} DAMAGE_SEED={seed}");
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut cluster = Cluster::start(3, &FLAGS);
    block_on(async { wait_for_feature_level(&cluster.connect().await).await });
    let is_over = Arc::new(AtomicBool::new(false));
    let load = spawn_load(&cluster, seed, &is_over);
    let mut wounds = Vec::new();
    block_on(async {
        let client = cluster.connect().await;
        for round in 0..rounds {
            let node = NodeId(1 + (round + seed) % 3);
            // Ensures that both other nodes have every committed entry before this node's files are damaged.
            send_filler_messages(&client).await;
            cluster.kill(node);
            send_filler_messages(&client).await;
            let data = cluster.data(node);
            let mut struck = vec![corrupt_known_peers_file(&data, &mut rng)];
            struck.extend((0..CORRUPTIONS_PER_ROUND).map(|_| corrupt_random_file(&data, &mut rng)));
            for wound in struck {
                let wound = format!("node {node}, {wound}");
                eprintln!("{wound}");
                wounds.push(wound);
            }
            cluster.start_node(node, &FLAGS);
            wait_until_repaired(&client, node).await;
        }
        for node in (1..=3).map(NodeId) {
            wait_until_repaired(&client, node).await;
        }
    });
    is_over.store(true, Ordering::Relaxed);
    let ClientHistory { promised, received } = load.join().expect("every call was answered");
    let as_map: BTreeMap<_, _> = received.iter().copied().collect();
    assert_eq!(as_map.len(), received.len(), "nothing twice: {wounds:#?}");
    assert_eq!(as_map, promised, "nothing lost and nothing else: {wounds:#?}");
    assert!(received.is_sorted_by_key(|(_, position)| *position), "in order: {wounds:#?}");
    eprintln!("{} messages, {} wounds, 0 lost, 0 twice", received.len(), wounds.len());
}

/// Sends filler messages to a separate queue that is never consumed, and waits for their acknowledgements.
async fn send_filler_messages(client: &Client) {
    let (queue, mut underway) = (client.queue("ballast").with_transient_ids(), Vec::new());
    for _ in 0..400 {
        underway.push(enqueue(&queue, vec![7; 16_000].into()).await);
    }
    for answer in underway {
        answer.await.unwrap();
    }
}
