//! Many calls at once: receives are batched, and senders that outrun the cluster get backpressure instead of errors.

use crate::support::{Cluster, LEASE, free_addresses, send_all, until};
use crate::{QUEUE, client_handshake};
use bytes::{Bytes, BytesMut};
use client::{Client, Delivery, NewMessage, Queue, Received};
use engine::ids::{NodeId, Sequence, SessionId};
use engine::session::block::BlockBuilder;
use engine::wire::client::{Call, ClientFrame, write_client_frame};
use engine::wire::take_frame;
use queues::fixtures;
use queues::wire::{Answer, ServerFrame, read_server_frame};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

/// Makes `count` receives of one message at the same instant, and checks that each message comes once, in order.
async fn receive_concurrently(client: &Client, count: u8) {
    let receive = |queue: Queue| tokio::spawn(async move { queue.receive(1, LEASE).await });
    let receives = Vec::from_iter((0..count).map(|_| receive(client.queue(QUEUE))));
    for (number, receive) in (0..).zip(receives) {
        let [Received { delivery: Delivery { message, attempt, .. }, .. }] =
            &receive.await.unwrap().unwrap()[..]
        else {
            panic!("receive {number} has not got one message")
        };
        assert_eq!((message.body[0], *attempt), (number, 1));
    }
}

#[tokio::test]
async fn concurrent_receives_of_one_client_are_batched_into_few_log_entries() {
    let (_cluster, client) = Cluster::with_client(1, &[]).await;
    send_all(&client.queue(QUEUE), (0..240).map(|number| vec![number])).await.unwrap();
    let before = client.admin().status(NodeId(1)).await.unwrap().last_index;
    receive_concurrently(&client, 240).await;
    let entries = client.admin().status(NodeId(1)).await.unwrap().last_index.0 - before.0;
    assert!(entries < 20, "{entries}; with four receives in flight it would be 60");
}

#[tokio::test]
async fn batched_receives_get_their_messages_even_if_those_exceed_one_response() {
    let (_cluster, client) = Cluster::with_client(1, &[]).await;
    for number in 0..24 {
        client.queue(QUEUE).send(vec![number; 1 << 20].into(), Default::default()).await.unwrap();
    }
    receive_concurrently(&client, 24).await;
}

/// Sends `count` pipelined proposals, each with a body of `body_bytes` bytes, and returns the responses.
fn flood(address: &str, count: u64, body_bytes: usize) -> Vec<Answer> {
    // This session id does not exist, which the node detects only when it applies the batch.
    let mut block = BlockBuilder::commands(SessionId(1 << 40), Sequence(1), Sequence(1));
    block.push(&fixtures::encode(&fixtures::send(QUEUE, 0..1, body_bytes)));
    let (block, mut bytes) = ([Bytes::from(block.finish())], BytesMut::new());
    for request in 0..count {
        write_client_frame(&mut bytes, &ClientFrame::Call { request, call: Call::Propose }, &block);
    }
    let (mut stream, _) = client_handshake(address, None);
    stream.write_all(&bytes.split()).unwrap();
    let mut answers = Vec::new();
    while answers.len() < count as usize {
        let mut piece = [0; 4_096];
        let read = stream.read(&mut piece).unwrap();
        assert_ne!(read, 0, "the node has closed the connection");
        bytes.extend_from_slice(&piece[..read]);
        while let Some(frame) = take_frame(&mut bytes).unwrap() {
            if let (ServerFrame::Response { answer, .. }, _) = read_server_frame(&frame).unwrap() {
                answers.push(answer);
            }
        }
    }
    answers
}

#[tokio::test]
async fn a_flood_of_large_batches_gets_backpressure_and_no_batch_is_refused() {
    let (cluster, client) = Cluster::with_client(1, &["--uncommitted-bytes-max", "1MiB"]).await;
    client.queue(QUEUE).send(NewMessage::default(), Default::default()).await.unwrap();
    let address = &cluster.addresses[0];
    std::thread::scope(|scope| {
        let sizes = [300_000; 16].into_iter().chain([10]);
        let senders = sizes.map(|bytes| scope.spawn(move || flood(address, 6, bytes)));
        for answer in Vec::from_iter(senders).into_iter().flat_map(|it| it.join().unwrap()) {
            assert!(matches!(answer, Answer::Applied { .. }), "{answer:?}");
        }
    });
}

/// Posts to a plain HTTP listener, and returns the JSON of a successful answer.
fn post(address: &str, path: &str, body: &[u8]) -> Option<serde_json::Value> {
    let mut stream = TcpStream::connect(address).ok()?;
    let length = body.len();
    let head =
        format!("POST {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all(&[head.as_bytes(), body].concat()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, json) = answer.split_once("\r\n\r\n")?;
    serde_json::from_str(json).ok().filter(|_| head[9..].starts_with('2'))
}

#[tokio::test]
async fn http_receives_deliver_unexpectedly_large_messages_exactly_once() {
    let address = &free_addresses(1)[0];
    let (_cluster, client) = Cluster::with_client(1, &["--http", address]).await;
    let receive = || {
        let answer = post(address, "/queues/orders/receive?wait=1s&lease=1h", b"")?;
        answer["messages"].get(0).cloned()
    };
    client.queue(QUEUE).send("small".into(), Default::default()).await.unwrap();
    until("the listener serves", async || receive().is_some()).await;
    // JSON escaping can make each body six times as large, so only a dozen responses fit into memory at once.
    for _ in 0..48 {
        client.queue(QUEUE).send(vec![b'<'; 500_000].into(), Default::default()).await.unwrap();
    }
    let ids = std::thread::scope(|scope| {
        let receivers = [(); 48].map(|()| scope.spawn(|| (0..30).find_map(|_| receive())));
        BTreeSet::from(receivers.map(|receiver| {
            let message = receiver.join().unwrap().expect("there is a message for each");
            assert_eq!(message["attempts"], 1);
            message["id"].to_string()
        }))
    });
    assert_eq!(ids.len(), 48);
}

#[tokio::test]
async fn large_http_sends_have_a_session_of_their_own_so_that_small_ones_do_not_queue_behind_them()
{
    let address = &free_addresses(1)[0];
    let (_cluster, client) = Cluster::with_client(1, &["--http", address]).await;
    let mut sessions = Vec::new();
    for bytes in [10, 100_000, 10, 100_000] {
        let send = async || post(address, "/queues/orders/messages", &vec![b'x'; bytes]).is_some();
        until("the listener serves", send).await;
        sessions.push(client.admin().status(NodeId(1)).await.unwrap().sessions);
    }
    assert_eq!(sessions[1..], [sessions[0] + 1; 3]);
}
