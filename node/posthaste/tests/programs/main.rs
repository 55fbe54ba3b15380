//! Tests with real processes, files and sockets, which the simulator replaces elsewhere. `fake_cluster` tests the
//! client library and the command line against scripted nodes.
//!
//! Nothing here sleeps: tests wait for answers, for lines of a node's log, or for its exit.
#![cfg(not(feature = "sim"))]
#![allow(clippy::unwrap_used, reason = "a test may fail")]

mod advice;
mod allocator;
mod backup;
mod bench;
mod certificates;
mod compact_calls;
mod contract;
mod crowds;
mod damage;
mod dead_letters;
mod definitions;
mod delivery;
mod directory;
mod disasters;
mod disk_reserve;
mod distance;
mod docs;
mod doctor;
mod dropped;
mod embedded;
mod fake_cluster;
mod full;
mod generated_ids;
mod https;
mod intact_copies;
mod interactive;
mod interfaces;
mod jobs;
mod last_write;
mod late_requests;
mod leaps;
mod lost_quorum;
mod machines;
mod map;
mod membership;
mod metrics;
mod moved;
mod offers;
mod overload;
mod ownership;
mod permissions;
mod pipeline;
mod processes;
mod reference;
mod safe_defaults;
mod salvage;
mod secured;
mod senders;
mod server;
mod shell;
mod slow_disks;
mod support;
mod tenants;
mod text;
mod threads;
mod time;
mod topics;
mod upgrade;
mod work;

use bytes::BytesMut;
use client::{CallError, Client, NewMessage, QueueError, Rejected};
use engine::ids::{ClusterId, MessageId, NodeId};
use engine::wire::client::{
    Call, Caller, ClientFrame, Greeting, Health, Hello, Refusal, write_client_frame,
};
use engine::wire::{TailCheck, decode, take_frame, write_frame};
use queues::{Invalid, Receipt};
use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use support::{
    Cluster, LEASE, PendingSend, TEST_TIMEOUT, acknowledge_all, assert_contains, command, enqueue,
    free_addresses, run, single_node_init_arguments, stderr_of_failure, stdout_of_success, until,
    wait_for_feature_level, wait_for_view,
};

const QUEUE: &str = "orders";

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(future)
}

/// Messages that a client sends to [`QUEUE`], and the receipts of those that were acknowledged.
struct Sends {
    client: Client,
    /// The sends that await their answers, oldest first.
    underway: VecDeque<(MessageId, PendingSend)>,
    /// The acknowledged sends, in the order of sending.
    promised: Vec<(MessageId, Receipt)>,
}

impl Sends {
    fn new(client: &Client) -> Self {
        Self { client: client.clone(), underway: VecDeque::new(), promised: Vec::new() }
    }

    /// Enqueues `count` messages, and waits for the answers to the first `settled`. All members must be running.
    async fn begin(client: &Client, count: usize, settled: usize) -> Self {
        // The test may stop a node for good, after which the level could not rise.
        wait_for_feature_level(client).await;
        let mut sends = Self::new(client);
        sends.enqueue(count).await.settle(settled).await;
        sends
    }

    /// Enqueues `count` more messages, which must fit into the client's window.
    async fn enqueue(&mut self, count: usize) -> &mut Self {
        let queue = self.client.queue(QUEUE);
        for number in 0..count {
            let id = self.client.mint_id();
            let message = NewMessage::default().id(id).body(number.to_string());
            self.underway.push_back((id, enqueue(&queue, message).await));
        }
        self
    }

    /// Waits for the answers to the oldest `count` sends.
    async fn settle(&mut self, count: usize) {
        for (id, answer) in self.underway.drain(..count) {
            self.promised.push((id, answer.await.unwrap().sent.receipt));
        }
    }

    /// Waits for all answers. Then asserts that exactly the acknowledged messages are received: once each, in order,
    /// with the same receipts.
    async fn assert_acknowledged_are_delivered(mut self, receiver: &Client) {
        self.settle(self.underway.len()).await;
        let received = receive_all(receiver).await;
        assert_eq!(
            received, self.promised,
            "nothing lost, nothing else, every receipt as promised"
        );
        assert!(received.is_sorted_by(|a, b| a.1.position < b.1.position), "once and in order");
    }
}

/// Receives and acknowledges everything.
async fn receive_all(client: &Client) -> Vec<(MessageId, Receipt)> {
    let (queue, mut received) = (client.queue(QUEUE), Vec::new());
    loop {
        let batch = queue.receive(500, LEASE).await.unwrap();
        if batch.is_empty() {
            return received;
        }
        for id in batch.iter().map(|it| it.delivery.message.id) {
            received.push((id, queue.get(id).await.unwrap().unwrap().receipt));
        }
        acknowledge_all(&queue, &batch).await;
    }
}

#[tokio::test]
async fn acknowledged_messages_survive_kill_9_of_the_leader_amid_sends() {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    let mut sends = Sends::begin(&client, 900, 300).await;
    cluster.kill(leader);
    sends.settle(300).await;
    cluster.start_node(leader, &[]);
    sends.assert_acknowledged_are_delivered(&client).await;
}

#[tokio::test]
async fn acknowledged_messages_survive_kill_9_of_all_nodes_at_once_amid_sends() {
    let (mut cluster, client) = Cluster::with_client(3, &[]).await;
    let sends = Sends::begin(&client, 1_000, 300).await;
    cluster.kill_all();
    cluster.start_all(&[]);
    sends.assert_acknowledged_are_delivered(&client).await;
}

#[tokio::test]
async fn an_id_sent_again_after_a_restart_of_everything_gets_its_first_receipt() {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    let message = NewMessage::default().id(client.mint_id());
    let first = client.queue(QUEUE).send(message.clone(), Default::default()).await.unwrap().sent;
    cluster.kill_all();
    cluster.start_all(&[]);
    let again =
        cluster.connect().await.queue(QUEUE).send(message, Default::default()).await.unwrap().sent;
    assert_eq!((again.receipt, again.duplicate), (first.receipt, true));
}

/// Performs the client handshake for `cluster`, and returns the connection and the node's reply.
fn client_handshake(address: &str, cluster: Option<ClusterId>) -> (TcpStream, Greeting) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(TEST_TIMEOUT)).unwrap();
    let mut bytes = BytesMut::new();
    write_frame(&mut bytes, &Hello::new(Caller::Client { cluster }), &[], TailCheck::Frame);
    stream.write_all(&bytes).unwrap();
    bytes.clear();
    loop {
        let mut piece = [0; 4_096];
        let count = stream.read(&mut piece).unwrap();
        assert_ne!(count, 0, "a greeting comes before the end");
        bytes.extend_from_slice(&piece[..count]);
        if let Some(frame) = take_frame(&mut bytes).unwrap() {
            return (stream, decode("a greeting", &frame.head).unwrap());
        }
    }
}

#[test]
fn a_client_of_another_cluster_is_refused_with_both_cluster_ids() {
    let mut cluster = Cluster::start(1, &[]);
    let wanted = ClusterId([7; 16]);
    let (mut stream, greeting) = client_handshake(&cluster.addresses[0], Some(wanted));
    let refusal = Refusal::WrongCluster { here: cluster.id, wanted };
    assert_eq!(greeting, Greeting::Refused(refusal.clone()));
    assert_eq!(stream.read(&mut [0; 1]).unwrap(), 0, "and closed");
    cluster.process(NodeId(1)).wait_for_line(&refusal.to_string());
}

#[test]
fn a_client_over_the_connection_limit_is_refused_until_another_disconnects() {
    let cluster = Cluster::start(1, &["--client-connections-max", "1"]);
    let (first, greeting) = client_handshake(&cluster.addresses[0], None);
    assert!(matches!(greeting, Greeting::Welcome(_)), "{greeting:?}");
    let (_, greeting) = client_handshake(&cluster.addresses[0], None);
    assert_eq!(greeting, Greeting::Refused(Refusal::Full { max: 1 }));
    drop(first);
    // The node notices the closed connection a moment later.
    let hello = || client_handshake(&cluster.addresses[0], Some(cluster.id)).1;
    block_on(until("there is room", async || matches!(hello(), Greeting::Welcome(_))));
}

#[test]
fn a_member_of_another_cluster_is_refused_and_both_sides_say_so() {
    let addresses = free_addresses(2);
    let mut here = Cluster::init_at(addresses.clone());
    let mut other = Cluster::init_at(addresses);
    here.start_node(NodeId(1), &[]);
    other.start_node(NodeId(2), &[]);
    let refusal = format!("this node belongs to cluster {}", other.id);
    here.process(NodeId(1)).wait_for_line(&refusal);
    other.process(NodeId(2)).wait_for_line("refused the connection from");
}

#[test]
fn a_node_on_a_taken_port_refuses_to_start_and_says_what_to_do() {
    let cluster = Cluster::init(1);
    let _taken = TcpListener::bind(&cluster.addresses[0]).unwrap();
    let complaint = stderr_of_failure(1, &run(&["start", "--data", &cluster.data(NodeId(1))]));
    let expected = format!("cannot listen on {}: the port is already in use", cluster.addresses[0]);
    assert_contains(&complaint, &expected);
    assert_contains(&complaint, "--listen");
}

#[test]
fn a_second_process_on_a_directory_and_a_second_init_are_refused() {
    let cluster = Cluster::start(1, &[]);
    let data = cluster.data(NodeId(1));
    assert_contains(
        &stderr_of_failure(1, &run(&["start", "--data", &data])),
        "is in use by process",
    );
    drop(cluster);

    let cluster = Cluster::init(1);
    let output = run(&single_node_init_arguments(&cluster.data(NodeId(1)), &cluster.addresses[0]));
    assert_contains(&stderr_of_failure(1, &output), "choose an empty directory");
}

/// The client has the view of whichever node reported last, which may be the node in question.
const ALIVE: &[Health] = &[Health::Reachable, Health::Itself];

/// Waits until the client's cluster view shows `node` in one of these states.
async fn wait_for_health(client: &Client, node: NodeId, states: &[Health]) {
    let is_so = |seen: &client::admin::Node| seen.node == node && states.contains(&seen.health);
    wait_for_view(client, |view| view.nodes.iter().any(is_so)).await;
}

#[tokio::test]
async fn clients_are_told_that_a_node_is_gone_and_that_it_is_back() {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    let follower = (1..=3).map(NodeId).find(|node| *node != leader).unwrap();
    wait_for_health(&client, follower, ALIVE).await;
    cluster.kill(follower);
    wait_for_health(&client, follower, &[Health::Unreachable]).await;
    cluster.start_node(follower, &[]);
    wait_for_health(&client, follower, ALIVE).await;
}

#[tokio::test]
async fn garbage_on_the_port_is_logged_and_disturbs_no_client() {
    let (mut cluster, client, leader) = Cluster::with_leader(&[]).await;
    let address = cluster.addresses[usize::try_from(leader.0).unwrap() - 1].clone();
    for garbage in [b"GET / HTTP/1.1\r\nHost: example\r\n\r\n".as_slice(), &[0; 64], &[255; 64]] {
        let mut stranger = TcpStream::connect(&address).unwrap();
        stranger.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        stranger.write_all(garbage).unwrap();
        // The node must close the connection, cleanly or by a reset, without answering.
        let answer = stranger.read(&mut [0; 1]);
        assert!(!matches!(answer, Ok(1)), "{answer:?}");
        cluster.process(leader).wait_for_line("closed the connection from");
    }
    let sends = Sends::begin(&client, 100, 100).await;
    assert_eq!(cluster.leader(&client).await, leader);
    sends.assert_acknowledged_are_delivered(&client).await;
}

#[test]
fn a_client_that_never_reads_is_cut_off() {
    let mut cluster = Cluster::start(1, &["--connection-outbound-bytes-max", "1MiB"]);
    let (mut stream, _) = client_handshake(&cluster.addresses[0], None);
    let mut bytes = BytesMut::new();
    for request in 0..100 {
        write_client_frame(&mut bytes, &ClientFrame::Call { request, call: Call::Status }, &[]);
    }
    // The kernel's socket buffers absorb some megabytes before responses queue up in the node.
    while stream.write_all(&bytes).is_ok() {}
    cluster.process(NodeId(1)).wait_for_line("disconnected the slow client");
}

#[tokio::test]
async fn a_client_that_reads_is_not_cut_off_however_much_it_asks_for_at_once() {
    let (_cluster, client) =
        Cluster::with_client(1, &["--connection-outbound-bytes-max", "1MiB"]).await;
    client.queue(QUEUE).send(vec![7; 300_000].into(), Default::default()).await.unwrap();
    let browse =
        |client: Client| tokio::spawn(async move { client.queue(QUEUE).browse(None, 1).await });
    for page in Vec::from_iter((0..40).map(|_| browse(client.clone()))) {
        assert_eq!(page.await.unwrap().unwrap()[0].message.body.len(), 300_000);
    }
}

#[test]
fn a_node_exits_successfully_on_sigterm_or_when_its_parent_exits() {
    let mut cluster = Cluster::start(1, &[]);
    assert!(cluster.process(NodeId(1)).terminate().success());
    // The node's standard input is at EOF from the start, which `--stop-with-parent` treats as the parent's exit.
    let data = cluster.data(NodeId(1));
    let status = command(&["start", "--data", &data, "--stop-with-parent"]).status().unwrap();
    assert!(status.success());
}

#[tokio::test]
async fn an_oversized_body_is_rejected_with_its_size_and_the_limit() {
    let (_cluster, client) = Cluster::with_client(1, &["--body-bytes-max", "1KiB"]).await;
    let id = client.mint_id();
    let (queue, message) = (client.queue(QUEUE), NewMessage::default().id(id));
    let largest = message.clone().id(client.mint_id()).body(vec![0; 1_024]);
    queue.send(largest, Default::default()).await.unwrap();
    let error = queue.send(message.body(vec![0; 1_025]), Default::default()).await.unwrap_err();
    let expected = Rejected::Invalid(Invalid::Body { id, bytes: 1_025, max: 1_024 });
    assert_eq!(error, QueueError::Call(CallError::Rejected(expected)));
}

#[test]
fn the_demo_loses_repeats_and_reorders_nothing_and_says_so_in_json() {
    let text = stdout_of_success(&run(&["demo", "--messages", "3000", "--json"]));
    let summary: serde_json::Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    let counts = |keys: [&str; 3]| keys.map(|key| summary[key].as_u64().unwrap());
    assert_eq!(summary["nodes"], 3, "{summary}");
    assert_eq!(counts(["sent", "acked", "received"]), [3_000; 3], "{summary}");
    assert_eq!(counts(["lost", "duplicated", "out_of_order"]), [0; 3], "{summary}");
    assert!(summary["failover_ms"].as_u64().unwrap() > 0, "{summary}");
    assert!(summary["elapsed_s"].as_f64().unwrap() > 0.0, "{summary}");
}
