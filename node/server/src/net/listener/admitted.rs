//! An accepted connection after its handshake: one task, which reads frames for the driver and writes what that queues.
//!
//! Next: `requests` for the reading side of a client, `connection` for the frames, `outbound` for the writes.

use super::Shared;
use crate::net::connection::{AdmittedCaller, ConnectionError, ConnectionId, FrameReader, Inbound};
use crate::net::edge::Edge;
use crate::net::outbound::Outbound;
use crate::net::window::FlowControlWindow;
use crate::security::Revocation;
use bytes::{BufMut, BytesMut};
use client::tls::{ProgressReportingStream, Wire};
use engine::ids::NodeId;
use engine::wire::PROTOCOL_LONG_FRAME_KEEPALIVE;
use engine::wire::peer::{ACK_DATA_RECEIVED, ACK_STILL_RECEIVING, read_peer_message};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until};

/// The shortest interval between keepalives to a peer or client that is sending.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(250);

/// An accepted connection, and the edge that it is on.
pub(super) struct Connection {
    pub(super) id: ConnectionId,
    pub(super) address: SocketAddr,
    pub(super) edge: Arc<Edge>,
}

/// The result of a handshake.
pub(super) struct Admitted {
    pub(super) wire: Wire,
    /// Bytes already read past the hello.
    pub(super) read: BytesMut,
    pub(super) caller: AdmittedCaller,
    pub(super) revocation: Revocation,
}

impl Shared {
    /// Serves a client where it is, and moves a peer to the edge of the peers, where no client can delay it.
    pub(super) async fn serve_on_its_edge(
        self: Arc<Self>,
        connection: Connection,
        mut admitted: Admitted,
    ) {
        let (address, edge) = (connection.address, self.node.edge.clone());
        let is_peer = matches!(admitted.caller, AdmittedCaller::Peer { .. });
        if !is_peer || Arc::ptr_eq(&edge, &connection.edge) {
            return self.log_end(address, self.serve(connection, admitted).await);
        }
        if let Err(error) = edge.adopt(socket_of(&mut admitted.wire)) {
            return self.log_end(address, Err(error.into()));
        }
        let connection = Connection { edge: edge.clone(), ..connection };
        edge.spawn(async move { self.log_end(address, self.serve(connection, admitted).await) });
    }

    async fn serve(
        &self,
        Connection { id: connection, address, edge }: Connection,
        Admitted { wire, read, caller, revocation }: Admitted,
    ) -> Result<(), ConnectionError> {
        let (reader, mut writer) = tokio::io::split(ProgressReportingStream::from(wire));
        let mut reader = FrameReader::with_buffered_bytes(reader, read);
        let peer = match caller {
            AdmittedCaller::Client { .. } => None,
            AdmittedCaller::Peer { from, protocol, .. } => Some((from, protocol)),
        };
        let outbound = Arc::new(match peer {
            None => Outbound::of_client(self.outbound_bytes_max, self.responses.clone()),
            Some(_) => Outbound::open(self.outbound_bytes_max),
        });
        let opened = Inbound::Opened { connection, caller, outbound: outbound.clone() };
        // The driver's inbox is closed when the node stops, so the connection cannot be served.
        if edge.inbox.send(opened).await.is_err() {
            return Ok(());
        }
        let read = async {
            match peer {
                None => self.read_calls(&edge.inbox, connection, &mut reader, &outbound).await,
                Some((from, protocol)) => {
                    self.read_messages(from, protocol, &mut reader, &outbound).await
                }
            }
        };
        let window = FlowControlWindow::new(self.node.window.clone(), address);
        let write = outbound.write_to(&mut writer, &window, edge.wakes.as_ref());
        let ended = tokio::select! {
            biased;
            () = revocation.wait() => Ok(()),
            () = edge.wait_until_dropped(&outbound) => Ok(()),
            ended = read => ended,
            ended = write => ended.map_err(ConnectionError::from),
        };
        outbound.close();
        let closed =
            peer.map_or(Inbound::Closed { connection }, |(from, _)| Inbound::PeerClosed { from });
        let _ = edge.inbox.send(closed).await;
        ended.or_else(|error| if is_disconnect(&error) { Ok(()) } else { Err(error) })
    }

    async fn read_messages(
        &self,
        from: NodeId,
        protocol: u16,
        reader: &mut FrameReader<impl AsyncRead + Unpin>,
        outbound: &Outbound,
    ) -> Result<(), ConnectionError> {
        let Edge { inbox, .. } = &*self.node.edge;
        let acknowledge = |sign| {
            // Ignore overflow: a peer that does not read its keepalives times out by itself.
            let _ = outbound.append(|bytes| bytes.put_u8(sign));
            self.node.edge.wake_writers();
        };
        let mut frames = Vec::new();
        let mut receiving = Throttle::new(self.heartbeat_interval);
        let (mut is_owed, mut due) = (false, pin!(sleep_until(Instant::now())));
        loop {
            let is_more = tokio::select! {
                biased;
                () = &mut due, if is_owed => {
                    acknowledge(ACK_DATA_RECEIVED);
                    is_owed = false;
                    due.as_mut().reset(Instant::now() + KEEPALIVE_INTERVAL);
                    continue;
                }
                is_more = reader.next_frames(&mut frames) => is_more?,
            };
            if !is_more {
                break;
            }
            is_owed = true;
            if reader.is_within_long_frame() && receiving.admit() {
                if protocol >= PROTOCOL_LONG_FRAME_KEEPALIVE {
                    acknowledge(ACK_STILL_RECEIVING);
                }
                let _ = inbox.send(Inbound::BytesMoving { node: from }).await;
            }
            if frames.is_empty() {
                continue;
            }
            let room = self.peer_room.acquire(&frames).await;
            let mut messages = Vec::with_capacity(frames.len());
            for frame in frames.drain(..) {
                messages.push(read_peer_message(
                    self.checksum_seed,
                    self.node.identity.group,
                    &frame,
                )?);
            }
            if inbox.send(Inbound::Messages { from, messages, room }).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// A rate limiter that allows at most one event per interval.
pub(super) struct Throttle {
    interval: Duration,
    next_at: Instant,
}

impl Throttle {
    pub(super) fn new(interval: Duration) -> Self {
        Self { interval, next_at: Instant::now() }
    }

    pub(super) fn admit(&mut self) -> bool {
        let now = Instant::now();
        let is_due = now >= self.next_at;
        if is_due {
            self.next_at = now + self.interval;
        }
        is_due
    }
}

fn socket_of(wire: &mut Wire) -> &mut TcpStream {
    match wire {
        Wire::Plain(socket) => socket,
        Wire::Looked(buffered) => buffered.get_mut(),
        Wire::Encrypted(stream) => stream.get_mut().0.get_mut(),
    }
}

/// Whether the error is an ordinary disconnect by the other side.
fn is_disconnect(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::Io(error) => matches!(
            error.kind(),
            io::ErrorKind::ConnectionReset
                | io::ErrorKind::BrokenPipe
                | io::ErrorKind::ConnectionAborted
                // Many clients close TLS without a `close_notify`.
                | io::ErrorKind::UnexpectedEof
        ),
        ConnectionError::Wire(_)
        | ConnectionError::LongHello { .. }
        | ConnectionError::Silent { .. }
        | ConnectionError::StalledUpload { .. } => false,
    }
}
