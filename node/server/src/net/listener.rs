//! The node's single port, for both clients and peers.
//!
//! Owns the accepting side of the handshake: who is admitted and who is refused. The driver sends the greeting, since it
//! knows the leader; refusals that do not depend on the driver's state are sent here. Next: `admitted` for what follows,
//! `engine::wire::client` for the protocol, `dialer` for the other end of a peer connection.

mod admitted;
mod requests;

use crate::config::NodeConfig;
use crate::disk::claims::DirectoryMismatch;
use crate::error::NodeError;
use crate::log;
use crate::log_limit::LogLimit;
use crate::memory::pool::Pool;
use crate::net::connection::{
    AdmittedCaller, ConnectionError, ConnectionId, FrameReader, HANDSHAKE_BYTES_MAX,
    HANDSHAKE_TIMEOUT, HANDSHAKE_TIMEOUT_ERROR, Inbound, InboxBudget,
};
use crate::net::dialer::{BOOTSTRAP_SKEW, DialerContext};
use crate::net::edge::Edge;
use crate::net::handshake_slots::{HandshakeSlots, Slot};
use crate::net::levels::ProtocolLevels;
use crate::net::proposal_room::ProposalBudget;
use crate::net::responses::ResponseMemory;
use crate::security::{PresentedIdentity, PresentedTlsIdentity, Revocation};
use crate::text::escape::Escaped;
use admitted::{Admitted, Connection};
use bytes::BytesMut;
use client::tls::Wire;
use engine::agreement::{LEVEL_MACHINE_VERSIONS, LEVEL_SERVED_MIN};
use engine::ids::NodeId;
use engine::limits::bounds::network as bounds;
use engine::limits::memory_budget::MemoryBudget;
use engine::record::ChecksumSeed;
use engine::state_machine::MachineName;
use engine::storage::Identity;
use engine::time::Micros;
use engine::wire::access::{Credentials, Denial, write_denial};
use engine::wire::client::{
    Caller, DirectoryIds, Greeting, Hello, PEER_ADDRESS_BYTES_MAX, Refusal,
};
use engine::wire::{self, TailCheck};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};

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

/// Binds the socket on the edge that will accept from it.
pub(crate) async fn bind_on(edge: &Edge, address: String) -> Result<TcpListener, NodeError> {
    edge.spawn(async move { bind(&address).await }).await.expect("an edge outlives its node's loop")
}

/// Listens on the first resolved address that can be bound.
#[cfg(not(feature = "sim"))]
async fn listen(address: &str) -> io::Result<TcpListener> {
    use tokio::net::TcpSocket;
    let mut listening = Err(io::Error::other("the host name resolves to no address"));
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
    /// Long frames of clients, from their first bytes until the driver has them.
    uploads: Pool,
    memory: MemoryBudget,
    responses: Arc<ResponseMemory>,
    /// A separate inbox budget for peers, so that a flood of clients cannot block peer traffic.
    peer_room: InboxBudget,
    started: Instant,
    log_limit: Mutex<LogLimit>,
}

/// Accepts connections for ever, and gives each to one of the `edges`.
pub(crate) fn accept_all(
    listener: TcpListener,
    config: &NodeConfig,
    dialling: &DialerContext,
    edges: &[Arc<Edge>],
    handshakes_max: usize,
    memory: MemoryBudget,
    responses: Arc<ResponseMemory>,
) -> impl Future<Output = ()> + use<> {
    let identity = &config.identity;
    let shared = Arc::new(Shared {
        checksum_seed: ChecksumSeed::of(identity.cluster, identity.group),
        node: dialling.clone(),
        outbound_bytes_max: config.connection_outbound_bytes_max,
        heartbeat_interval: Duration::from_micros(config.heartbeat_interval.0),
        client_room: InboxBudget::new(bounds::INBOX_BYTES_MAX.get().min(memory.buffer_bytes())),
        proposal_room: ProposalBudget::new(config.limits.uncommitted_bytes_max),
        peer_room: InboxBudget::new(bounds::INBOX_BYTES_MAX.get().min(memory.buffer_bytes())),
        uploads: Pool::new(bounds::UPLOAD_BYTES_MAX.get().min(memory.buffer_bytes())),
        memory,
        responses,
        started: Instant::now(),
        log_limit: Mutex::default(),
    });
    shared.accept_all(listener, edges.to_vec(), HandshakeSlots::new(handshakes_max))
}

/// The kind of an admitted caller.
enum CallerKind {
    Client,
    Peer { from: NodeId, address: String },
}

impl Shared {
    async fn accept_all(
        self: Arc<Self>,
        listener: TcpListener,
        edges: Vec<Arc<Edge>>,
        handshake_slots: Arc<HandshakeSlots>,
    ) {
        let mut next_connection = ConnectionId(1);
        loop {
            let accepted = listener.accept().await.and_then(|(mut stream, address)| {
                let edge = Edge::least_loaded(&edges);
                edge.adopt(&mut stream).map(|()| (stream, address, edge))
            });
            let (stream, address, edge) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    self.warn(format_args!("cannot accept a connection: {error}"));
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let connection = Connection { id: next_connection, address, edge: edge.clone() };
            next_connection = ConnectionId(connection.id.0 + 1);
            let (shared, slot) = (self.clone(), handshake_slots.acquire());
            edge.spawn(async move {
                match Box::pin(shared.shake_hands(&connection, stream, slot)).await {
                    Ok(Some(admitted)) => shared.serve_on_its_edge(connection, admitted).await,
                    ended => shared.log_end(address, ended.map(drop)),
                }
            });
        }
    }

    fn log_end(&self, address: SocketAddr, ended: Result<(), ConnectionError>) {
        if let Err(error) = ended {
            self.warn(format_args!("closed the connection from {address}: {error}"));
        }
    }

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

    /// Does the handshake up to the greeting; `None` if the caller has left or was turned away.
    async fn shake_hands(
        &self,
        &Connection { address, ref edge, .. }: &Connection,
        stream: TcpStream,
        slot: Slot,
    ) -> Result<Option<Admitted>, ConnectionError> {
        stream.set_nodelay(true)?;
        let revocation = Revocation::of_keys(self.node.security.as_ref());
        let met = tokio::select! {
            biased;
            met = self.accept_hello(stream) => met?,
            () = slot.wait_until_evicted() => return Ok(None),
        };
        let Some((mut wire, shown, introduction)) = met else { return Ok(None) };
        let DecodedHello { hello, acquaintance, credentials, read } = introduction;
        let claimed = match &self.node.security {
            Some(security) => {
                security.authenticate_caller(&hello.caller, &shown, credentials.as_ref())
            }
            None => Ok(PresentedIdentity::Nobody),
        };
        let claimed = match claimed {
            Ok(claimed) => claimed,
            Err(denial) => return self.deny(&mut wire, address, &denial).await.map(|()| None),
        };
        let DialerContext { identity, claims, levels, machine, .. } = &self.node;
        let mut admitted = check_client_reads_names(&machine.name, &hello)
            .and_then(|()| admit(identity, levels, &hello));
        if let Ok((_, CallerKind::Peer { from, .. })) = admitted {
            let verdict = tokio::select! {
                biased;
                verdict = claims.verify_peer(from, acquaintance) => verdict,
                () = slot.wait_until_evicted() => return Ok(None),
            };
            if let Err(who) = verdict {
                if who == DirectoryMismatch::Callee {
                    let _ = edge.inbox.send(Inbound::Disowned { by: from }).await;
                }
                let node = if who == DirectoryMismatch::Caller { from } else { identity.node };
                admitted = Err(Refusal::Forgetful { node });
            }
        }
        let (protocol, admission) = match admitted {
            Ok(admitted) => admitted,
            Err(refusal) => {
                match (&refusal, &hello.caller) {
                    (Refusal::NotAMember { caller, .. }, Caller::Peer { address, .. })
                        if *caller == identity.node =>
                    {
                        let address = Escaped(address);
                        self.warn(format_args!("refused a copy of this node, started at {address}"));
                    }
                    (Refusal::Protocol { .. }, &Caller::Peer { cluster, from: node, .. })
                        if cluster == identity.cluster && hello.protocol_max < LEVEL_SERVED_MIN =>
                    {
                        let level = hello.protocol_max;
                        self.warn(format_args!("refused node {node}: it allows only feature level {level}; upgrade it, or remove its hold"));
                        let _ = edge.inbox.send(Inbound::Announces { node, level }).await;
                    }
                    (Refusal::Forgetful { .. }, Caller::Peer { from, .. }) => self.warn(format_args!(
                        "refused node {from} at {address}: it and this node do not know each other by the same data \
                         directories"
                    )),
                    // An initial member that is still bootstrapping has a provisional id for a moment.
                    (Refusal::WrongCluster { .. }, Caller::Peer { from, address, .. })
                        if self.started.elapsed() < BOOTSTRAP_SKEW
                            && identity.members.iter().any(|it| (&it.0, &it.1) == (from, address)) => {}
                    _ => self.warn(format_args!("refused the connection from {address}: {refusal}")),
                }
                return refuse(&mut wire, refusal).await.map(|()| None);
            }
        };
        if let CallerKind::Peer { from: node, .. } = admission
            && levels.is_limited_by_hold(protocol)
        {
            let level = hello.protocol_max.min(levels.max);
            let _ = edge.inbox.send(Inbound::Announces { node, level }).await;
        }
        let caller = match admission {
            CallerKind::Client => AdmittedCaller::Client { address, protocol, claimed },
            CallerKind::Peer { from, address } => AdmittedCaller::Peer { from, address, protocol },
        };
        let revocation = revocation.for_wire(self.node.security.as_ref(), &wire);
        Ok(Some(Admitted { wire, read, caller, revocation }))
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
    levels: &ProtocolLevels,
    hello: &Hello,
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
            let protocol = levels.apply_hold(hello, protocol);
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
        admit(&identity(), &ProtocolLevels::default(), &Hello::new(caller)).err()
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
        let admitted = admit(&identity(), &ProtocolLevels::default(), &hello);
        assert_eq!(admitted.err(), Some(expected));
    }
}
