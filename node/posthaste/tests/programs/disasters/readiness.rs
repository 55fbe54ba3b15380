//! A node is ready only when it is safe to stop the next one.

use super::*;
use std::io::{Read, Write};
use std::net::TcpStream;

const MEBIBYTES: usize = 60;

fn is_ready(address: &str) -> bool {
    let ask = || {
        let (mut stream, mut answer) = (TcpStream::connect(address)?, String::new());
        write!(stream, "GET /readyz HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
        stream.read_to_string(&mut answer).map(|_| answer)
    };
    ask().is_ok_and(|answer| answer.starts_with("HTTP/1.1 200"))
}

async fn send_large_entries(client: &Client) {
    for _ in 0..MEBIBYTES {
        client.queue("bulk").send(vec![7; 1 << 20].into(), Default::default()).await.unwrap();
    }
}

/// Starts node 3, and kills node 2 as soon as that is ready. Returns what node 3 had on its disk then.
async fn replace_the_next_when_ready(site: &mut Site) -> u64 {
    let metrics = free_addresses(1).remove(0);
    site.start(3, &[&format!("--metrics={metrics}")]);
    until("it is ready", async || is_ready(&metrics)).await;
    site.kill(2);
    let segments = crate::advice::files_with(&site.data(3), "seg");
    let bytes = segments.iter().map(|it| std::fs::read(it).unwrap_or_default());
    bytes.map(|it| it.chunks(4_096).filter(|page| page[0] == 7).count() as u64 * 4_096).sum()
}

#[tokio::test]
async fn a_replacement_is_ready_only_once_it_votes() {
    let mut site = Site::new(&[]);
    send_large_entries(&site.with_messages(0..3).await).await;
    site.detach(3);
    replace_the_next_when_ready(&mut site).await;
    site.detach(2);
    site.start(2, &[]);
    site.assert_has(0..3).await;
}

#[tokio::test]
async fn a_voter_that_lacks_a_few_large_entries_is_not_ready() {
    let mut site = Site::new(&[]);
    let client = site.with_messages(0..3).await;
    site.kill(3);
    send_large_entries(&client).await;
    let mebibytes = replace_the_next_when_ready(&mut site).await >> 20;
    assert!(mebibytes >= MEBIBYTES as u64 - 1, "it was ready with {mebibytes} MiB");
}

#[tokio::test]
async fn a_learner_on_purpose_is_ready_once_it_has_caught_up() {
    let (mut cluster, _client) = Cluster::with_client(1, &[]).await;
    let metrics = free_addresses(1).remove(0);
    cluster.begin_to_join(&["--learner", &format!("--metrics={metrics}")]);
    until("it is ready", async || is_ready(&metrics)).await;
}
