//! Many consumers ask for 4 MB each, and some never read it.

use super::{Capped, until};
use bytes::BytesMut;
use client::{Client, NewMessage, ReceiveMode};
use engine::ids::Sequence;
use engine::session::block::BlockBuilder;
use engine::wire::client::{Call, Caller, ClientFrame, Hello, write_client_frame};
use engine::wire::{TailCheck, take_frame, write_frame};
use queues::wire::{Answer, ServerFrame, read_server_frame};
use queues::{Command, SubscriptionSettings};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// Creates the topic `fan` with the queues `fan-0` and so on.
pub(super) async fn create_fan_out(client: &Client, queues: u64) {
    client.topic("fan").create(Default::default()).await.unwrap();
    for queue in (0..queues).map(|number| format!("fan-{number}")) {
        client.queue(&queue).create(Default::default()).await.unwrap();
        client.topic("fan").subscribe(SubscriptionSettings::to_queue(queue)).await.unwrap();
    }
}

pub(super) async fn publish_large(client: &Client, messages: u64) {
    for _ in 0..messages / 16 {
        let batch = vec![(NewMessage::default().body(vec![7; 250_000]), Default::default()); 16];
        client.topic("fan").publish_many(batch).await.unwrap();
    }
}

pub(super) fn hello() -> BytesMut {
    let mut bytes = BytesMut::new();
    write_frame(&mut bytes, &Hello::new(Caller::Client { cluster: None }), &[], TailCheck::Frame);
    bytes
}

pub(super) fn propose(out: &mut BytesMut, request: u64, block: Vec<u8>) {
    write_client_frame(out, &ClientFrame::Call { request, call: Call::Propose }, &[block.into()]);
}

/// Makes four receives on a new connection, and reads none of the responses. `None` if the node is too busy.
pub(super) async fn stall(address: &str, queue: String) -> Option<TcpStream> {
    let (mut stream, mut out, mut input) =
        (TcpStream::connect(address).await.ok()?, hello(), BytesMut::new());
    propose(&mut out, 0, BlockBuilder::open_session());
    stream.write_all(&out.split()).await.ok()?;
    let session = loop {
        match take_frame(&mut input).unwrap().map(|frame| read_server_frame(&frame)) {
            Some(Ok((ServerFrame::Response { answer: Answer::SessionOpened(session), .. }, _))) => {
                break session;
            }
            Some(Ok((ServerFrame::Response { .. }, _))) => return None,
            Some(_) => {}
            None => drop(stream.read_buf(&mut input).await.ok().filter(|count| *count > 0)?),
        }
    };
    let receive = Command::Receive { queue, max: 16, mode: ReceiveMode::Lease { millis: 1_000 } };
    for number in 1..=4 {
        let mut block = BlockBuilder::commands(session, Sequence(number), Sequence(1));
        block.push_with(|out| receive.encode_into(out));
        propose(&mut out, number, block.finish());
    }
    stream.write_all(&out).await.ok().map(|()| stream)
}

async fn consume_beside_stalled_readers(capped: &Capped, stalled: u64) {
    create_fan_out(&capped.client, 200 + stalled).await;
    publish_large(&capped.client, 64).await;
    let (mut clients, mut streams) = (Vec::new(), Vec::new());
    for number in 0..200 {
        clients.push(capped.connect().await.queue(format!("fan-{number}")));
    }
    for number in 200..200 + stalled {
        until("a reader has stalled", async || {
            stall(&capped.leader, format!("fan-{number}"))
                .await
                .map(|it| streams.push(it))
                .is_some()
        })
        .await;
    }
    let each = clients.into_iter().map(|queue| async move {
        let mut taken = 0;
        while taken < 16 {
            let batch = queue.receive(16 - taken, ReceiveMode::Take).await.unwrap();
            assert!(!batch.is_empty());
            taken += batch.len() as u32;
        }
        taken
    });
    assert_eq!(JoinSet::from_iter(each).join_all().await, [16; 200]);
    for number in 0..200 + stalled {
        assert_eq!(
            capped.messages_in(&format!("fan-{number}")).await,
            if number < 200 { 48 } else { 64 }
        );
    }
}

#[tokio::test]
#[ignore = "`.ci/run full` runs it"]
async fn two_hundred_consumers() {
    Capped::survives(async |capped| consume_beside_stalled_readers(capped, 0).await).await;
}

#[tokio::test]
async fn two_hundred_consumers_beside_150_stalled_readers() {
    Capped::survives(async |capped| consume_beside_stalled_readers(capped, 150).await).await;
}
