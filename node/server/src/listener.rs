//! The node's single port, for both clients and peers.
//!
//! Owns the accepting side of the handshake: who is admitted and who is refused. Each connection is one task, which
//! reads and writes. The driver sends the greeting, since it knows the leader; refusals that do not depend on the
//! driver's state are sent here. Next: `engine::wire::client` for the protocol, `dialer` for the other end of a peer
//! connection.

use crate::claims::{DirectoryIdRegistry, DirectoryMismatch};
use crate::config::NodeConfig;
use crate::connection::{
    AdmittedCaller, ConnectionError, ConnectionId, DecodedFrame, FrameReader, HANDSHAKE_BYTES_MAX,
    HANDSHAKE_TIMEOUT, HANDSHAKE_TIMEOUT_ERROR, Inbound, InboxBudget,
};
use crate::dialer::DialerContext;
use crate::error::NodeError;
use crate::handshake_slots::{HandshakeSlots, Slot};
use crate::levels::ProtocolLevels;
use crate::log;
use crate::log_limit::LogLimit;
use crate::outbound::Outbound;
use crate::proposal_room::{ProposalBudget, ProposalReservation};
use crate::security::{PresentedIdentity, PresentedTlsIdentity};
use crate::window::FlowControlWindow;
use bytes::{BufMut, BytesMut};
use client::tls::{ProgressReportingStream, Wire};
use engine::agreement::LEVEL_MACHINE_VERSIONS;
use engine::ids::NodeId;
use engine::limits::bounds::network as bounds;
use engine::record::ChecksumSeed;
use engine::state_machine::MachineName;
use engine::storage::Identity;
use engine::time::Micros;
use engine::wire::access::{Credentials, Denial, write_denial};
use engine::wire::client::{
    Caller, DirectoryIds, Greeting, Hello, PEER_ADDRESS_BYTES_MAX, Refusal,
};
use engine::wire::peer::{ACK_DATA_RECEIVED, ACK_STILL_RECEIVING, read_peer_message};
use engine::wire::{self, PROTOCOL_LONG_FRAME_KEEPALIVE, TailCheck};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until, timeout};

/// The shortest interval between keepalives to a peer or client that is sending.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after `accept` fails, as it does when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The listen backlog, capped by `somaxconn`. All clients of a failed node reconnect at once, and peers wait in the
/// same backlog. A caller that finds it full retries only after a second.
#[cfg(not(feature = "sim"))]
const BACKLOG_MAX: u32 = 4_096;

pub(crate) async fn bind(address: &str) -> Result<TcpListener, NodeError> {
    listen(address).await.map_err(|error| {
        let address = address.to_owned();
        match error.kind() {
            io::ErrorKind::AddrInUse => NodeError::AddressInUse { address },
            _ => NodeError::Listen { address, error },
        }
    })
}

/// Listens on the first resolved address that can be bound.
#[cfg(not(feature = "sim"))]
async fn listen(address: &str) -> io::Result<TcpListener> {
    use tokio::net::TcpSocket;
    let mut listening = Err(io::Error::other("its name has no address"));
    for address in tokio::net::lookup_host(address).await? {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // A restarted node need not wait for its old connections to leave TIME_WAIT.
        socket.set_reuseaddr(true)?;
        listening = socket.bind(address).and_then(|()| socket.listen(BACKLOG_MAX));
        if listening.is_ok() {
            break;
        }
    }
    listening
}

#[cfg(feature = "sim")]
async fn listen(address: &str) -> io::Result<TcpListener> {
    TcpListener::bind(address).await
}

/// The state shared by all connection tasks.
#[derive(Debug)]
struct Shared {
    node: DialerContext,
    checksum_seed: ChecksumSeed,
    outbound_bytes_max: usize,
    heartbeat_interval: Duration,
    client_room: InboxBudget,
    proposal_room: ProposalBudget,
    /// A separate inbox budget for peers, so that a flood of clients cannot block peer traffic.
    peer_room: InboxBudget,
    started: Instant,
    log_limit: Mutex<LogLimit>,
}

/// Accepts connections for ever.
pub(crate) async fn accept_all(
    listener: TcpListener,
    config: &NodeConfig,
    dialling: &DialerContext,
    handshakes_max: usize,
) {
    let identity = &config.identity;
    let shared = Arc::new(Shared {
        checksum_seed: ChecksumSeed::of(identity.cluster, identity.group),
        node: dialling.clone(),
        outbound_bytes_max: config.connection_outbound_bytes_max,
        heartbeat_interval: Duration::from_micros(config.heartbeat_interval.0),
        client_room: InboxBudget::new(bounds::INBOX_BYTES_MAX.get()),
        proposal_room: ProposalBudget::new(config.limits.uncommitted_bytes_max),
        peer_room: InboxBudget::new(bounds::INBOX_BYTES_MAX.get()),
        started: Instant::now(),
        log_limit: Mutex::default(),
    });
    let handshake_slots = HandshakeSlots::new(handshakes_max);
    let mut next_connection = ConnectionId(1);
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                shared.warn(format_args!("cannot accept a connection: {error}"));
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let connection = next_connection;
        next_connection = ConnectionId(connection.0 + 1);
        let (shared, slot) = (shared.clone(), handshake_slots.acquire());
        tokio::spawn(async move {
            if let Err(error) = shared.serve(connection, stream, address, slot).await {
                shared.warn(format_args!("closed the connection from {address}: {error}"));
            }
        });
    }
}

/// The kind of an admitted caller.
enum CallerKind {
    Client,
    Peer { from: NodeId, address: String },
}

impl Shared {
    fn warn(&self, what: std::fmt::Arguments<'_>) {
        let elapsed = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
        let lock = self.log_limit.lock();
        // Release the lock before logging: a subscriber may panic.
        let admitted =
            lock.expect("nothing panics while it holds this lock").try_admit_line(Micros(elapsed));
        match admitted {
            Some(0) => log::warn!("{what}"),
            Some(suppressed) => log::warn!(suppressed, "{what}"),
            None => {}
        }
    }

    async fn serve(
        &self,
        connection: ConnectionId,
        stream: TcpStream,
        address: SocketAddr,
        slot: Slot,
    ) -> Result<(), ConnectionError> {
        stream.set_nodelay(true)?;
        let met = tokio::select! {
            biased;
            met = self.accept_hello(stream) => met?,
            () = slot.wait_until_evicted() => return Ok(()),
        };
        let Some((wire, shown, introduction)) = met else { return Ok(()) };
        let DecodedHello { hello, acquaintance, credentials, read } = introduction;
        let (reader, mut writer) = tokio::io::split(ProgressReportingStream::from(wire));
        let mut reader = FrameReader::with_buffered_bytes(reader, read);
        let claimed = match &self.node.security {
            Some(security) => {
                security.authenticate_caller(&hello.caller, &shown, credentials.as_ref())
            }
            None => Ok(PresentedIdentity::Nobody),
        };
        let claimed = match claimed {
            Ok(claimed) => claimed,
            Err(denial) => return self.deny(&mut writer, address, &denial).await,
        };
        let DialerContext { identity, claims, levels, machine, .. } = &self.node;
        let admitted = check_client_reads_names(&machine.name, &hello)
            .and_then(|()| admit(identity, claims, levels, &hello, acquaintance));
        let (protocol, admission) = match admitted {
            Ok(admitted) => admitted,
            Err(refusal) => {
                self.warn(format_args!("refused the connection from {address}: {refusal}"));
                if let (Refusal::Forgetful { node }, Caller::Peer { from, .. }) =
                    (&refusal, &hello.caller)
                    && *node == self.node.identity.node
                {
                    let _ = self.node.inbox.send(Inbound::Disowned { by: *from }).await;
                }
                return refuse(&mut writer, refusal).await;
            }
        };
        drop(slot);
        let (caller, peer) = match admission {
            CallerKind::Client => (AdmittedCaller::Client { address, protocol, claimed }, None),
            CallerKind::Peer { from, address } => {
                (AdmittedCaller::Peer { from, address, protocol }, Some(from))
            }
        };
        let outbound = Arc::new(Outbound::open(self.outbound_bytes_max));
        let opened = Inbound::Opened { connection, caller, outbound: outbound.clone() };
        // The driver's inbox is closed when the node stops, so the connection cannot be served.
        if self.node.inbox.send(opened).await.is_err() {
            return Ok(());
        }
        let read = async {
            match peer {
                None => self.read_calls(connection, &mut reader).await,
                Some(from) => self.read_messages(from, protocol, &mut reader, &outbound).await,
            }
        };
        let window = FlowControlWindow::new(self.node.window.clone(), address);
        let ended = tokio::select! {
            biased;
            () = outbound.wait_until_aborted() => Ok(()),
            () = self.node.inbox.closed() => Ok(()),
            ended = read => ended,
            ended = outbound.write_to(&mut writer, &window) => ended.map_err(ConnectionError::from),
        };
        outbound.close();
        let closed =
            peer.map_or(Inbound::Closed { connection }, |from| Inbound::PeerClosed { from });
        let _ = self.node.inbox.send(closed).await;
        ended.or_else(|error| if is_disconnect(&error) { Ok(()) } else { Err(error) })
    }

    /// Negotiates TLS and reads the hello; `None` if the caller has disconnected.
    async fn accept_hello(
        &self,
        stream: TcpStream,
    ) -> Result<Option<(Wire, PresentedTlsIdentity, DecodedHello)>, ConnectionError> {
        let (mut wire, shown) = match &self.node.security {
            Some(security) => timeout(HANDSHAKE_TIMEOUT, security.accept(stream))
                .await
                .map_err(|_| HANDSHAKE_TIMEOUT_ERROR)??,
            None => (Wire::Plain(stream), PresentedTlsIdentity::Nobody),
        };
        let introduction = read_hello(&mut wire).await?;
        Ok(introduction.map(|introduction| (wire, shown, introduction)))
    }

    async fn deny(
        &self,
        writer: &mut (impl AsyncWrite + Unpin),
        address: SocketAddr,
        denial: &Denial,
    ) -> Result<(), ConnectionError> {
        self.warn(format_args!("refused the connection from {address}: {denial}"));
        if let Some(security) = &self.node.security {
            security.counters().count_refusal(denial);
        }
        let mut bytes = BytesMut::new();
        write_denial(&mut bytes, denial);
        writer.write_all(&bytes).await?;
        Ok(writer.shutdown().await?)
    }

    async fn read_calls(
        &self,
        connection: ConnectionId,
        reader: &mut FrameReader<impl AsyncRead + Unpin>,
    ) -> Result<(), ConnectionError> {
        let mut frames = Vec::new();
        let mut uploading = Throttle::new(KEEPALIVE_INTERVAL);
        let mut waiting_told_at = Instant::now();
        while reader.next_frames(&mut frames).await? {
            if reader.is_within_long_frame() && uploading.admit() {
                // If the node is stopping, the connection ends anyway.
                let _ = self.node.inbox.send(Inbound::Uploading { connection }).await;
            }
            if frames.is_empty() {
                continue;
            }
            let bytes = frames.iter().map(|frame| frame.tail.len()).sum();
            let share = match self.proposal_room.try_take(bytes) {
                Some(share) => share,
                None => {
                    self.wait_for_proposal_budget(connection, bytes, &mut waiting_told_at).await
                }
            };
            let room = self.client_room.acquire(&frames).await;
            let calls: Result<Vec<_>, _> = frames.drain(..).map(DecodedFrame::read).collect();
            let calls = Inbound::Calls { connection, calls: calls?, room, share };
            if self.node.inbox.send(calls).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Waits until a client's commands fit into the byte budget for pending proposals. The client's pings are not read
    /// meanwhile, so both ends need other keepalives.
    async fn wait_for_proposal_budget(
        &self,
        connection: ConnectionId,
        bytes: usize,
        told_at: &mut Instant,
    ) -> ProposalReservation {
        let mut share = pin!(self.proposal_room.reserve(bytes));
        loop {
            tokio::select! {
                biased;
                share = &mut share => return share,
                () = sleep_until(*told_at + KEEPALIVE_INTERVAL) => *told_at = Instant::now(),
            }
            // If the node is stopping, the connection ends anyway.
            let _ = self.node.inbox.send(Inbound::HeldBack { connection }).await;
        }
    }

    async fn read_messages(
        &self,
        from: NodeId,
        protocol: u16,
        reader: &mut FrameReader<impl AsyncRead + Unpin>,
        outbound: &Outbound,
    ) -> Result<(), ConnectionError> {
        let mut frames = Vec::new();
        let mut receiving = Throttle::new(self.heartbeat_interval);
        let (mut is_owed, mut due) = (false, pin!(sleep_until(Instant::now())));
        loop {
            let is_more = tokio::select! {
                biased;
                () = &mut due, if is_owed => {
                    // Ignore overflow: a peer that does not read its keepalives times out by itself.
                    let _ = outbound.append(|bytes| bytes.put_u8(ACK_DATA_RECEIVED));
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
                    let _ = outbound.append(|bytes| bytes.put_u8(ACK_STILL_RECEIVING));
                }
                let _ = self.node.inbox.send(Inbound::BytesMoving { node: from }).await;
            }
            if frames.is_empty() {
                continue;
            }
            let room = self.peer_room.acquire(&frames).await;
            let messages: Result<Vec<_>, _> = frames
                .drain(..)
                .map(|frame| {
                    read_peer_message(self.checksum_seed, self.node.identity.group, &frame)
                })
                .collect();
            let messages = Inbound::Messages { from, messages: messages?, room };
            if self.node.inbox.send(messages).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// A rate limiter that allows at most one event per interval.
struct Throttle {
    interval: Duration,
    next_at: Instant,
}

impl Throttle {
    fn new(interval: Duration) -> Self {
        Self { interval, next_at: Instant::now() }
    }

    fn admit(&mut self) -> bool {
        let now = Instant::now();
        let is_due = now >= self.next_at;
        if is_due {
            self.next_at = now + self.interval;
        }
        is_due
    }
}

/// A caller's decoded first frame.
struct DecodedHello {
    hello: Hello,
    /// The data directory ids in the handshake; sent only by peers.
    acquaintance: Option<DirectoryIds>,
    /// The user name and token; sent only by clients.
    credentials: Option<Credentials>,
    /// Bytes already read past the hello.
    read: BytesMut,
}

async fn read_hello(stream: &mut Wire) -> Result<Option<DecodedHello>, ConnectionError> {
    let mut reader = FrameReader::new(stream);
    let frame = timeout(HANDSHAKE_TIMEOUT, reader.first_frame(HANDSHAKE_BYTES_MAX))
        .await
        .map_err(|_| HANDSHAKE_TIMEOUT_ERROR)??;
    let Some(frame) = frame else { return Ok(None) };
    let hello: Hello = wire::decode("a hello", &frame.head)?;
    let (mut acquaintance, mut credentials) = (None, None);
    match hello.caller {
        _ if frame.tail.is_empty() => {}
        Caller::Peer { .. } => acquaintance = Some(wire::decode("an acquaintance", &frame.tail)?),
        Caller::Client { .. } => credentials = Some(wire::decode("credentials", &frame.tail)?),
    }
    let read = reader.into_unread_bytes();
    Ok(Some(DecodedHello { hello, acquaintance, credentials, read }))
}

/// Keeps older clients away from a named state machine: they cannot tell that it is not theirs.
fn check_client_reads_names(machine: &MachineName, hello: &Hello) -> Result<(), Refusal> {
    match (machine, &hello.caller) {
        (MachineName::Named(_), Caller::Client { .. })
            if hello.protocol_max < LEVEL_MACHINE_VERSIONS =>
        {
            Err(Refusal::Protocol { min: LEVEL_MACHINE_VERSIONS, max: wire::PROTOCOL_MAX })
        }
        _ => Ok(()),
    }
}

/// Validates a hello. Returns the protocol version and the kind of the caller, or a refusal. Membership is not checked:
/// this node's log may lag, and a removed peer must learn of its removal.
fn admit(
    identity: &Identity,
    claims: &DirectoryIdRegistry,
    levels: &ProtocolLevels,
    hello: &Hello,
    acquaintance: Option<DirectoryIds>,
) -> Result<(u16, CallerKind), Refusal> {
    let right_cluster = |wanted| {
        let here = identity.cluster;
        if wanted == here { Ok(()) } else { Err(Refusal::WrongCluster { here, wanted }) }
    };
    match &hello.caller {
        Caller::Client { cluster } => {
            let protocol = levels.negotiate_with_client(hello)?;
            cluster.map_or(Ok(()), right_cluster)?;
            Ok((protocol, CallerKind::Client))
        }
        Caller::Peer { cluster, group, from, to, address } => {
            let protocol = levels.negotiate_with_peer(hello)?;
            right_cluster(*cluster)?;
            if *to != identity.node {
                return Err(Refusal::WrongNode { here: identity.node, wanted: *to });
            }
            let is_other = *group == identity.group && *from != identity.node;
            if !is_other || *from == NodeId::ZERO || address.len() > PEER_ADDRESS_BYTES_MAX {
                return Err(Refusal::NotAMember { caller: *from, cluster: *cluster });
            }
            claims.meet(*from, acquaintance).map_err(|who| match who {
                DirectoryMismatch::Caller => Refusal::Forgetful { node: *from },
                DirectoryMismatch::Callee => Refusal::Forgetful { node: identity.node },
            })?;
            Ok((protocol, CallerKind::Peer { from: *from, address: address.clone() }))
        }
    }
}

/// Sends a refusal in place of the greeting.
pub(crate) async fn refuse(
    writer: &mut (impl AsyncWrite + Unpin),
    refusal: Refusal,
) -> Result<(), ConnectionError> {
    let mut bytes = BytesMut::new();
    wire::write_frame(&mut bytes, &Greeting::Refused(refusal), &[], TailCheck::Frame);
    writer.write_all(&bytes).await?;
    writer.flush().await?;
    Ok(())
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
        | ConnectionError::Silent { .. } => false,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use engine::ids::{ClusterId, GroupId};

    const CLUSTER: ClusterId = ClusterId([1; 16]);
    const OTHER_CLUSTER: ClusterId = ClusterId([2; 16]);

    fn identity() -> Identity {
        let members = (1..=3).map(|node| (NodeId(node), format!("10.0.0.{node}:7100"))).collect();
        Identity::founder(CLUSTER, GroupId(0), NodeId(2), members)
    }

    fn refusal_of(caller: Caller) -> Option<Refusal> {
        admit(
            &identity(),
            &DirectoryIdRegistry::default(),
            &ProtocolLevels::default(),
            &Hello::new(caller),
            None,
        )
        .err()
    }

    fn peer(cluster: ClusterId, from: u64, to: u64) -> Caller {
        let (from, to, address) = (NodeId(from), NodeId(to), "10.0.0.9:7100".to_owned());
        Caller::Peer { cluster, group: GroupId(0), from, to, address }
    }

    #[test]
    fn clients_of_this_cluster_or_of_any_may_stay_and_others_may_not() {
        assert_eq!(refusal_of(Caller::Client { cluster: None }), None);
        assert_eq!(refusal_of(Caller::Client { cluster: Some(CLUSTER) }), None);
        assert_eq!(
            refusal_of(Caller::Client { cluster: Some(OTHER_CLUSTER) }),
            Some(Refusal::WrongCluster { here: CLUSTER, wanted: OTHER_CLUSTER })
        );
    }

    #[test]
    fn a_peer_must_be_another_node_of_this_cluster_and_address_this_node() {
        assert_eq!(refusal_of(peer(CLUSTER, 1, 2)), None);
        assert_eq!(refusal_of(peer(CLUSTER, 4, 2)), None, "this log may lag behind");
        assert_eq!(
            refusal_of(peer(OTHER_CLUSTER, 1, 2)),
            Some(Refusal::WrongCluster { here: CLUSTER, wanted: OTHER_CLUSTER })
        );
        assert_eq!(
            refusal_of(peer(CLUSTER, 1, 3)),
            Some(Refusal::WrongNode { here: NodeId(2), wanted: NodeId(3) })
        );
        for caller in [0, 2] {
            assert_eq!(
                refusal_of(peer(CLUSTER, caller, 2)),
                Some(Refusal::NotAMember { caller: NodeId(caller), cluster: CLUSTER })
            );
        }
        let (from, to) = (NodeId(1), NodeId(2));
        let wrong_group =
            Caller::Peer { cluster: CLUSTER, group: GroupId(1), from, to, address: String::new() };
        let long_address = Caller::Peer {
            cluster: CLUSTER,
            group: GroupId(0),
            from,
            to,
            address: "a".repeat(PEER_ADDRESS_BYTES_MAX + 1),
        };
        for caller in [wrong_group, long_address] {
            let expected = Refusal::NotAMember { caller: from, cluster: CLUSTER };
            assert_eq!(refusal_of(caller), Some(expected));
        }
    }

    #[test]
    fn a_caller_without_a_common_protocol_is_told_the_range() {
        let mut hello = Hello::new(Caller::Client { cluster: None });
        hello.protocol_min = wire::PROTOCOL_MAX + 1;
        hello.protocol_max = wire::PROTOCOL_MAX + 2;
        let expected = Refusal::Protocol { min: wire::PROTOCOL_MIN, max: wire::PROTOCOL_MAX };
        let admitted = admit(
            &identity(),
            &DirectoryIdRegistry::default(),
            &ProtocolLevels::default(),
            &hello,
            None,
        );
        assert_eq!(admitted.err(), Some(expected));
    }
}
