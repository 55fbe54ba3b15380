//! A client that overloads a gateway. Its own requests are not checked; other clients must still be served.

use super::context::{Context, Phase};
use super::http::{Connection, Request};
use crate::scenario::Scenario;
use crate::support::streams::Stream;
use crate::worlds::real_nodes::pause::pause_us;
use std::io;

const QUEUE: &str = "/queues/bulk";
/// Message body size; four such messages fill one page of a browse response.
const BODY_BYTES: usize = 1_000_000;
/// The number of concurrent browses. Together their answers far exceed the 64 MiB that a node keeps for one connection.
const CONCURRENT_BROWSES: usize = 24;
const STALLED_UPLOADS: usize = 12;
/// How long connections stay stalled, in microseconds.
const STALL_US: u64 = 3_000_000;

/// In some seeds, overloads one node once with large reads or stalled uploads.
pub(super) async fn generate_load(context: Context) {
    let stream = &mut Stream::new(context.seed, "greedy caller");
    let (reads, stalls) = (Scenario::has_overloading_client(context.seed), stream.one_in(6));
    if !reads && !stalls {
        return;
    }
    context.wait_for_phase(Phase::Working).await;
    context.lock().has_greedy_caller = true;
    let node = stream.between(1, context.machines);
    // A connection error only ends that kind of load early, so it is ignored.
    if reads {
        let _ = browse(&context, node, stream).await;
    }
    if stalls {
        let _ = stall_uploads(&context, node, stream).await;
    }
}

fn request(
    context: &Context,
    node: u64,
    method: &'static str,
    path: &str,
    body: String,
) -> Request {
    Request::new(method, format!("{QUEUE}{path}"), body)
        .with_host_of(node)
        .with_bearer_token(context.pass.as_deref())
}

async fn open(context: &Context, node: u64, count: usize) -> io::Result<Vec<Connection>> {
    let mut connections = Vec::new();
    for _ in 0..count {
        connections.push(Connection::open(node, context.pass.as_deref()).await?);
    }
    Ok(connections)
}

/// Asks for many pages of large messages at once, and reads only some of the answers.
async fn browse(context: &Context, node: u64, stream: &mut Stream) -> io::Result<()> {
    let mut connections = open(context, node, CONCURRENT_BROWSES).await?;
    let send = request(context, node, "POST", "/messages", "x".repeat(BODY_BYTES));
    for _ in 0..4 {
        connections[0].exchange(&send).await?;
    }
    // With `body_max` the gateway still fetches whole bodies, but need not encode them as JSON.
    let browse = request(context, node, "GET", "/messages?body_max=100", String::new()).encode();
    for connection in &mut connections {
        connection.write(&browse).await?;
    }
    for connection in &mut connections[..stream.below(CONCURRENT_BROWSES) + 1] {
        connection.read().await?;
    }
    connections[0].exchange(&request(context, node, "DELETE", "", String::new())).await.map(drop)
}

/// Begins uploads, and stalls each at a random byte.
async fn stall_uploads(context: &Context, node: u64, stream: &mut Stream) -> io::Result<()> {
    let mut connections = open(context, node, STALLED_UPLOADS).await?;
    let upload = request(context, node, "POST", "/messages", "x".repeat(20_000)).encode();
    for connection in &mut connections {
        connection.write(&upload[..stream.skewed(0, upload.len() as u64 - 1) as usize]).await?;
    }
    pause_us(STALL_US).await;
    Ok(())
}
