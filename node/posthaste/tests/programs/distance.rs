//! Nodes and clients behind links with high latency and low bandwidth.

use crate::support::{
    Cluster, LEASE, assert_contains, free_addresses, posthaste, wait_for_feature_level,
};
use engine::ids::NodeId;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

/// The delay that the proxy adds to each forwarded chunk, whatever its size. A round trip takes 60 ms or more, and a
/// megabyte two seconds.
const CHUNK_DELAY: Duration = Duration::from_millis(30);
const CHUNK_BYTES: usize = 16 * 1024;

fn forward_slowly(mut from: TcpStream, mut to: TcpStream) {
    let mut piece = vec![0; CHUNK_BYTES];
    while let Ok(count @ 1..) = from.read(&mut piece) {
        thread::sleep(CHUNK_DELAY);
        if to.write_all(&piece[..count]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}

fn relay(listener: &TcpListener, node: &str) {
    for caller in listener.incoming().map_while(Result::ok) {
        let Ok(node) = TcpStream::connect(node) else { continue };
        for (from, to) in [(&caller, &node), (&node, &caller)] {
            let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
            to.set_nodelay(true).unwrap();
            thread::spawn(move || forward_slowly(from, to));
        }
    }
}

/// Starts three nodes, each behind a proxy that slows all traffic to it.
fn start_cluster_with_slow_links(flags: &[&str]) -> Cluster {
    let relays = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = relays.iter().map(|relay| relay.local_addr().unwrap().to_string());
    let mut cluster = Cluster::init_at(addresses.collect());
    for ((listener, listen), node) in relays.into_iter().zip(free_addresses(3)).zip(1..) {
        cluster.start_node(NodeId(node), &[&["--listen", &listen], flags].concat());
        thread::spawn(move || relay(&listener, &listen));
    }
    cluster
}

#[tokio::test]
async fn a_large_message_replicates_over_slow_links_with_default_settings() {
    let cluster = start_cluster_with_slow_links(&[]);
    let client = cluster.connect().await;
    client.queue("large").send(vec![7; 1_000_000].into(), Default::default()).await.unwrap();
    wait_for_feature_level(&client).await;
    let received = client.queue("large").receive(1, LEASE).await.unwrap();
    assert_eq!(received[0].delivery.message.body.len(), 1_000_000);

    let status = client.timeout_status(NodeId(1)).await.unwrap();
    assert!(status.is_adaptive && status.election_timeout.as_millis() >= 450, "{status:?}");
}

#[test]
fn a_configured_election_timeout_that_is_too_short_is_kept_and_reported() {
    let mut cluster = start_cluster_with_slow_links(&["--election-timeout", "150ms"]);
    cluster
        .process(NodeId(1))
        .wait_for_line("election_timeout is set to 150ms, which is too short");
    let doctor = posthaste(&["--nodes", &cluster.addresses.join(","), "doctor"]);
    let findings = String::from_utf8(doctor.stdout).unwrap();
    assert_contains(&findings, "has election_timeout set to 150ms, too short for its round trip");
}
