//! The TCP proxy that carries all traffic between nodes, and between clients and nodes.
//!
//! A node's advertised address belongs to the proxy. A peer identifies itself in its first frame, so one listener
//! serves all peers. Each client has its own address for each node and is refused at the advertised one, so that it
//! cannot bypass its links. Bytes are delayed or dropped, but never changed.
//! Next: `links` for the delays and cuts, `tap` for the recording of client traffic.

use super::links::Links;
use super::tap::{ConnectionTap, Recorder};
use crate::scenario::Scenario;
use crate::scenario::cuts::Endpoint;
use crate::worlds::real_nodes::lock;
use bytes::{Bytes, BytesMut};
use engine::wire::client::{Caller, Hello};
use engine::wire::{decode, take_frame};
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

/// Maximum size of a chunk that the proxy reads and forwards at once.
const CHUNK_BYTES_MAX: usize = 64 * 1024;
/// Limit on chunks in flight on one link; the sender waits at the limit.
const CHUNKS_IN_FLIGHT_MAX: usize = 256;
/// Timeout for the first frame (the hello) of an incoming connection.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// After one end closes, the other has this long to close too.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The state shared by all proxied connections.
#[derive(Clone, Debug)]
pub(super) struct Proxy {
    pub(super) links: Arc<Links>,
    /// Records the clients' requests and responses.
    pub(super) recorder: Arc<Mutex<Recorder>>,
}

impl Proxy {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let links = Arc::new(Links::new(scenario.seed, &scenario.network));
        Self { links, recorder: Arc::new(Mutex::new(Recorder::new())) }
    }

    /// Opens a port in front of each of the nodes at `targets`, for one client or else for all peers. Returns the
    /// addresses of these ports.
    pub(super) async fn listen(
        &self,
        client: Option<u64>,
        targets: &[String],
    ) -> Result<Vec<String>, String> {
        let refused = |error: io::Error| format!("cannot listen on 127.0.0.1: {error}");
        let mut addresses = Vec::new();
        for (node, target) in (1..).zip(targets) {
            let listener = TcpListener::bind(("127.0.0.1", 0)).await.map_err(refused)?;
            addresses.push(listener.local_addr().map_err(refused)?.to_string());
            let (proxy, target) = (self.clone(), target.clone());
            tokio::spawn(async move {
                while let Ok((near, _)) = listener.accept().await {
                    tokio::spawn(proxy.clone().connect(near, client, node, target.clone()));
                }
            });
        }
        Ok(addresses)
    }

    /// Proxies one connection until it closes.
    async fn connect(self, mut near: TcpStream, client: Option<u64>, node: u64, target: String) {
        let (from, first) = match client {
            Some(client) => (Endpoint::Client(client), Bytes::new()),
            None => match timeout(HELLO_TIMEOUT, read_hello(&mut near)).await {
                Ok(Some((peer, first))) => (Endpoint::Node(peer), first),
                Ok(None) | Err(_) => return,
            },
        };
        let to = Endpoint::Node(node);
        let before = self.links.reset_count(from, to);
        // While the link is cut, the caller must not learn whether the target is listening.
        self.links.wait_until_uncut(from, to).await;
        let Ok(mut far) = TcpStream::connect(target).await else { return };
        if near.set_nodelay(true).is_err() || far.set_nodelay(true).is_err() {
            return;
        }
        let tap = client.map(|client| Mutex::new(ConnectionTap::new(self.recorder, client, node)));
        let is_reset = {
            let (near_reader, near_writer) = near.split();
            let (far_reader, far_writer) = far.split();
            let ask = |bytes: &[u8]| tap.iter().for_each(|tap| lock(tap).on_client_bytes(bytes));
            let answer = |bytes: &[u8]| tap.iter().for_each(|tap| lock(tap).on_node_bytes(bytes));
            let there = forward(&self.links, from, to, near_reader, far_writer, first, ask);
            let back =
                forward(&self.links, to, from, far_reader, near_writer, Bytes::new(), answer);
            let (mut there, mut back) = (pin!(there), pin!(back));
            tokio::select! {
                () = self.links.until_reset(from, to, before) => true,
                () = async {
                    tokio::select! {
                        () = &mut there => drop(timeout(CLOSE_TIMEOUT, back).await),
                        () = &mut back => drop(timeout(CLOSE_TIMEOUT, there).await),
                    }
                } => false,
            }
        };
        if is_reset {
            // With zero linger, dropping a socket sends a reset. On failure it closes normally.
            let _ = (near.set_zero_linger(), far.set_zero_linger());
        }
    }
}

/// Reads a peer's hello. Returns its node id and all bytes read so far; `None` for a client.
async fn read_hello(stream: &mut TcpStream) -> Option<(u64, Bytes)> {
    let mut bytes = BytesMut::new();
    loop {
        if stream.read_buf(&mut bytes).await.ok()? == 0 {
            return None;
        }
        let Some(frame) = take_frame(&mut bytes.clone()).ok()? else { continue };
        let hello: Hello = decode("a hello", &frame.head).ok()?;
        return match hello.caller {
            Caller::Peer { from, .. } => Some((from.0, bytes.freeze())),
            Caller::Client { .. } => None,
        };
    }
}

/// Forwards bytes in one direction until the stream ends or either side disconnects. Calls `note` with each chunk just
/// before it is delivered.
async fn forward(
    links: &Links,
    from: Endpoint,
    to: Endpoint,
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    first: Bytes,
    note: impl Fn(&[u8]),
) {
    let (sender, mut pieces) = mpsc::channel::<(Instant, Bytes)>(CHUNKS_IN_FLIGHT_MAX);
    let read = async move {
        let mut piece = BytesMut::from(&first[..]);
        loop {
            if !piece.is_empty()
                && sender.send((links.draw_arrival_time(from, to), piece.freeze())).await.is_err()
            {
                return;
            }
            piece = BytesMut::with_capacity(CHUNK_BYTES_MAX);
            // A read error is passed on to the other end as a normal close.
            match reader.read_buf(&mut piece).await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }
    };
    let write = async move {
        while let Some((due, piece)) = pieces.recv().await {
            sleep_until(due).await;
            links.wait_until_uncut(from, to).await;
            // A request is recorded before the node can see it, and a response after the node has sent it.
            note(&piece);
            if writer.write_all(&piece).await.is_err() {
                return;
            }
        }
        links.wait_until_uncut(from, to).await;
        // Ignore the error: it means that the receiver has already disconnected.
        let _ = writer.shutdown().await;
    };
    let (mut read, mut write) = (pin!(read), pin!(write));
    tokio::select! {
        () = &mut read => write.await,
        () = &mut write => {}
    }
}
