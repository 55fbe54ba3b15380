//! The proxy that everything passes through.
//!
//! A node's advertised address belongs to the proxy. A peer identifies itself in its first frame, so one listener
//! serves all peers. Each client has its own address for each node and is refused at the advertised one, so that it
//! cannot bypass its links. Bytes are delayed or dropped, but never changed.
//! Next: `links` for the delays and cuts, `tap` for the recording of client traffic.

use super::links::{End, Links};
use super::tap::{Conversation, Recorder};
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

/// Bytes of one piece, at most.
const PIECE_BYTES_MAX: usize = 64 * 1024;
/// Limit on pieces in flight on one link; the sender waits at the limit.
const PIECES_MAX: usize = 256;
/// Timeout for a caller's hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// After one end closes, the other has this long to close too.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// What all connections share.
#[derive(Clone, Debug)]
pub(super) struct Proxy {
    pub(super) links: Arc<Links>,
    /// Where the clients' conversations are noted.
    pub(super) recorder: Arc<Mutex<Recorder>>,
}

/// A port of the loopback interface, and its address.
pub(super) async fn listen() -> Result<(TcpListener, String), String> {
    let refused = |error: io::Error| format!("cannot listen on 127.0.0.1: {error}");
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.map_err(refused)?;
    let address = listener.local_addr().map_err(refused)?.to_string();
    Ok((listener, address))
}

impl Proxy {
    /// Forwards connections from peers to `node`, which listens at `target`.
    pub(super) fn serve_nodes(&self, listener: TcpListener, node: u64, target: String) {
        let proxy = self.clone();
        drop(tokio::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let (proxy, target) = (proxy.clone(), target.clone());
                drop(tokio::spawn(async move {
                    let introduced = timeout(HELLO_TIMEOUT, read_hello(&mut near)).await;
                    if let Ok(Some((from, first))) = introduced {
                        let ends = (End::Node(from), End::Node(node));
                        proxy.connect(near, &target, ends, first).await;
                    }
                }));
            }
        }));
    }

    /// Forwards a client's connections to `node`, which listens at `target`.
    pub(super) fn serve_client(
        &self,
        listener: TcpListener,
        client: u64,
        node: u64,
        target: String,
    ) {
        let proxy = self.clone();
        drop(tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let (proxy, target) = (proxy.clone(), target.clone());
                let ends = (End::Client(client), End::Node(node));
                drop(tokio::spawn(async move {
                    proxy.connect(near, &target, ends, Bytes::new()).await;
                }));
            }
        }));
    }

    /// One connection from its beginning to its end.
    async fn connect(&self, mut near: TcpStream, target: &str, ends: (End, End), first: Bytes) {
        let (from, to) = ends;
        let before = self.links.resets(from, to);
        // While the link is cut, the caller must not learn whether the target is listening.
        self.links.works(from, to).await;
        let Ok(mut far) = TcpStream::connect(target).await else { return };
        if near.set_nodelay(true).is_err() || far.set_nodelay(true).is_err() {
            return;
        }
        let conversation = match ends {
            (End::Client(client), End::Node(node)) => {
                let recorder = Arc::clone(&self.recorder);
                Some(Mutex::new(Conversation::new(recorder, client, node)))
            }
            _ => None,
        };
        let is_reset = {
            let (near_reader, near_writer) = near.split();
            let (far_reader, far_writer) = far.split();
            let ask = |bytes: &[u8]| {
                if let Some(conversation) = &conversation {
                    conversation.lock().expect("the lock is not poisoned").asked(bytes);
                }
            };
            let answer = |bytes: &[u8]| {
                if let Some(conversation) = &conversation {
                    conversation.lock().expect("the lock is not poisoned").answered(bytes);
                }
            };
            let there = pass(&self.links, (from, to), near_reader, far_writer, first, ask);
            let back = pass(&self.links, (to, from), far_reader, near_writer, Bytes::new(), answer);
            let (mut there, mut back) = (pin!(there), pin!(back));
            tokio::select! {
                () = self.links.is_reset(from, to, before) => true,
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

/// Passes bytes on in one direction until there are no more or one end is gone; `note` sees them as
/// they come out of the link.
async fn pass(
    links: &Links,
    (from, to): (End, End),
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    first: Bytes,
    note: impl Fn(&[u8]),
) {
    let (sender, mut pieces) = mpsc::channel::<(Instant, Bytes)>(PIECES_MAX);
    let read = async move {
        let mut piece = BytesMut::from(&first[..]);
        loop {
            if !piece.is_empty()
                && sender.send((links.due(from, to), piece.freeze())).await.is_err()
            {
                return;
            }
            piece = BytesMut::with_capacity(PIECE_BYTES_MAX);
            // The other end sees a read error as a normal close.
            match reader.read_buf(&mut piece).await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }
    };
    let write = async move {
        while let Some((due, piece)) = pieces.recv().await {
            sleep_until(due).await;
            links.works(from, to).await;
            // A request is recorded before the node can see it, and a response after the node has sent it.
            note(&piece);
            if writer.write_all(&piece).await.is_err() {
                return;
            }
        }
        links.works(from, to).await;
        // Fails if the end is gone already.
        let _ = writer.shutdown().await;
    };
    let (mut read, mut write) = (pin!(read), pin!(write));
    tokio::select! {
        () = &mut read => write.await,
        () = &mut write => {}
    }
}
