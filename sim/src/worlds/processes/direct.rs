//! Requests that bypass the proxy: a node's status and the contents of its queues.
//!
//! A minimal client with one connection per request. These requests are not in the history. Next: `course`, the caller.

use bytes::{Bytes, BytesMut};
use engine::ids::LogIndex;
use engine::wire::client::{
    Call, Caller, ClientFrame, Greeting, Hello, NodeStatus, write_client_frame,
};
use engine::wire::{Frame, TailCheck, decode, take_frame, write_frame};
use queues::wire::{Answer, ServerFrame, read_server_frame};
use queues::{Query, Reply};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// A node's status; `None` if it does not answer.
pub(super) async fn status(address: &str) -> Option<NodeStatus> {
    match timeout(REQUEST_TIMEOUT, send_request(address, Call::Status, Bytes::new()))
        .await
        .ok()??
    {
        ServerFrame::Status { status, .. } => Some(*status),
        _ => None,
    }
}

/// Performs a stale read on one node, and returns the node's applied index and its reply.
pub(super) async fn query(address: &str, query: &Query) -> Option<(LogIndex, Reply)> {
    let asked = send_request(address, Call::QueryStale, query.encode().into());
    match timeout(REQUEST_TIMEOUT, asked).await.ok()?? {
        ServerFrame::Response { answer: Answer::Stale { at, reply, .. }, .. } => Some((at, reply)),
        _ => None,
    }
}

async fn send_request(address: &str, call: Call, tail: Bytes) -> Option<ServerFrame> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    let mut bytes = BytesMut::new();
    let hello = Hello::new(Caller::Client { cluster: None });
    write_frame(&mut bytes, &hello, &[], TailCheck::Frame);
    let tail = if tail.is_empty() { Vec::new() } else { vec![tail] };
    write_client_frame(&mut bytes, &ClientFrame::Call { request: 1, call }, &tail);
    stream.write_all(&bytes).await.ok()?;
    let mut inbound = BytesMut::new();
    let greeting = next_frame(&mut stream, &mut inbound).await?;
    let Greeting::Welcome(_) = decode("a greeting", &greeting.head).ok()? else { return None };
    loop {
        let frame = next_frame(&mut stream, &mut inbound).await?;
        let (frame, _bodies) = read_server_frame(&frame).ok()?;
        match frame {
            ServerFrame::Response { .. } | ServerFrame::Status { .. } => return Some(frame),
            ServerFrame::View(_) | ServerFrame::Pong(_) => {}
        }
    }
}

async fn next_frame(stream: &mut TcpStream, inbound: &mut BytesMut) -> Option<Frame> {
    loop {
        if let Some(frame) = take_frame(inbound).ok()? {
            return Some(frame);
        }
        if stream.read_buf(inbound).await.ok()? == 0 {
            return None;
        }
    }
}
