//! Measures how a rolling upgrade affects clients under the full load of `posthaste bench`:
//!
//! ```sh
//! cargo test --release --test programs upgrade::measure -- --ignored --nocapture
//! ```

use super::builds::Build;
use super::restart_node_with_build;
use super::traffic::{ClientKind, Traffic};
use crate::block_on;
use crate::support::{Cluster, free_addresses};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

/// Messages per `bench` run. One batch is received while the next is sent.
const BATCH: u64 = 200_000;
/// Flags that make each node take a snapshot about once per second.
const FLAGS: &[&str] = &["--snapshot-log-bytes=64MiB"];

#[test]
#[ignore = "takes minutes, and measures"]
fn an_upgrade_under_full_load_loses_nothing() {
    let UpgradeStats { sent, lost, doubled, gap_max, elapsed } =
        block_on(upgrade(&Build::released()));
    println!(
        "{sent} messages in {elapsed:.1?}, {lost} lost, {doubled} doubled, longest gap {gap_max:.1?}"
    );
    assert_eq!((lost, doubled), (0, 0));
}

/// What clients measured during one upgrade.
struct UpgradeStats {
    sent: u64,
    lost: u64,
    doubled: u64,
    /// Longest time without an answer, for a client with a few messages under way.
    gap_max: Duration,
    elapsed: Duration,
}

async fn upgrade(released: &Build) -> UpgradeStats {
    let (new, mut cluster) =
        (Build::new(), Cluster::init_with_binary(&released.server, free_addresses(3)));
    cluster.start_all(FLAGS);
    let client = cluster.connect().await;
    let is_over = Arc::new(AtomicBool::new(false));
    let load = {
        let (nodes, is_over) = (cluster.addresses.join(","), is_over.clone());
        let programs = [released.posthaste.clone(), new.posthaste.clone()];
        std::thread::spawn(move || bench(&programs, &nodes, &is_over))
    };
    let probe = Traffic::begin(&cluster, &[(ClientKind::Library, ClientKind::Library)]);
    let start = Instant::now();
    for node in 1..=3 {
        restart_node_with_build(&mut cluster, &client, node, &new, FLAGS).await;
    }
    let elapsed = start.elapsed();
    let gap_max = probe.finish(&client).await;
    is_over.store(true, Ordering::Relaxed);
    let (sent, received) = load.join().unwrap();
    let queues = client.list().await.unwrap();
    // As many messages were received as sent, so any that remain are duplicates.
    let doubled = queues.iter().map(|queue| queue.available + queue.leased).sum();
    UpgradeStats { sent, lost: sent - received, doubled, gap_max, elapsed }
}

/// Sends batches with the first program and receives finished batches with the second. Returns both message counts.
fn bench([sender, receiver]: &[PathBuf; 2], nodes: &str, is_over: &AtomicBool) -> (u64, u64) {
    let run = |program: &Path, what: &str, batch: u64, messages: u64| {
        let (prefix, messages) =
            (format!("--prefix=batch-{batch}"), format!("--messages={messages}"));
        let mut command = Command::new(program);
        command.args(["bench", what, "--json", "--nodes", nodes, &prefix, &messages]);
        let output = command.stdin(Stdio::null()).stderr(Stdio::inherit()).output().unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["errors"], 0, "{report}");
        report["messages"].as_u64().unwrap()
    };
    let (sent, batches) = channel();
    std::thread::scope(|threads| {
        threads.spawn(move || {
            for batch in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                sent.send((batch, run(sender, "send", batch, BATCH))).unwrap();
            }
        });
        batches.into_iter().fold((0, 0), |(sent, received), (batch, messages)| {
            (sent + messages, received + run(receiver, "receive", batch, messages))
        })
    })
}
