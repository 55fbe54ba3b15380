//! The outgoing connection to one peer: connect, handshake, write, reconnect.
//!
//! A node sends on the connections that it dials and receives on those that it accepts, so the dialer reads its
//! connection only to detect that it has ended. Messages for a node that is not connected are dropped; Raft repeats
//! what matters. Next: `listener` for the other end.

use crate::config::have_same_name;
use crate::disk::claims::DirectoryIdRegistry;
use crate::log;
use crate::net::address_book::DialledAddresses;
use crate::net::connection::{
    ConnectionError, FrameReader, HANDSHAKE_BYTES_MAX, HANDSHAKE_TIMEOUT, HANDSHAKE_TIMEOUT_ERROR,
    Inbound,
};
use crate::net::edge::Edge;
use crate::net::levels::ProtocolLevels;
use crate::net::peers::DialTarget;
use crate::net::window::FlowControlWindow;
use crate::ports::FlowControlPort;
use crate::security::{Revocation, Security, TlsHandshakeError};
use crate::task::AbortOnDrop;
use bytes::{Bytes, BytesMut};
use client::resolver::Resolver;
use client::tls::Wire;
use engine::agreement::LEVEL_SERVED_MIN;
use engine::ids::{GroupId, NodeId};
use engine::state_machine::MachineName;
use engine::storage::Identity;
use engine::wire::access::{Denial, read_denial};
use engine::wire::client::{Caller, DirectoryIds, Greeting, Hello, MachineBuild, Refusal, Welcome};
use engine::wire::peer::ACK_STILL_RECEIVING;
use engine::wire::{self, TailCheck};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

/// The initial members of a cluster decide to bootstrap it within this time of each other.
pub(super) const BOOTSTRAP_SKEW: Duration = Duration::from_secs(1);
/// First and longest timeout per address, if a peer has several candidates; doubles each round.
const ADDRESS_TIMEOUTS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(2)];
/// The connect timeout per socket address. A name may resolve to several, and the first may never answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a peer to acknowledge sent data, not counting the round trips that are added for network latency.
const PEER_ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// Round trips added to the silence timeout, so that TCP can resend a lost segment on a high-latency link.
const ACK_TIMEOUT_ROUND_TRIPS: u32 = 4;
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// The context that all dialers share.
#[derive(Clone, Debug)]
pub(crate) struct DialerContext {
    pub(crate) identity: Identity,
    pub(crate) claims: Arc<DirectoryIdRegistry>,
    pub(crate) levels: Arc<ProtocolLevels>,
    /// The edge of the peers.
    pub(crate) edge: Arc<Edge>,
    pub(crate) window: Option<Arc<dyn FlowControlPort>>,
    pub(crate) seed: u64,
    pub(crate) security: Option<Security>,
    pub(crate) machine: MachineBuild,
}

impl DialerContext {
    /// Adopts the address that new dialers advertise for this node. The driver saves it.
    pub(crate) fn adopt_address(&mut self, address: &str) {
        address.clone_into(&mut self.identity.address);
    }

    /// Dials a peer until the returned task is dropped.
    pub(crate) fn start(&self, callee: DialTarget) -> AbortOnDrop {
        let dialer = Dialer { shared: self.clone(), callee };
        AbortOnDrop(self.edge.spawn(dialer.run()))
    }
}

#[derive(Debug)]
struct Dialer {
    shared: DialerContext,
    callee: DialTarget,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("{0}")]
    Connection(#[from] ConnectionError),
    #[error("no connection within {} ms", .0.as_millis())]
    Timeout(Duration),
    #[error("{0}")]
    Nowhere(String),
    #[error("the peer closed the connection during the handshake")]
    NoGreeting,
    #[error("it refused: {0}")]
    Refused(Refusal),
    #[error("it refused: {0}")]
    Denied(Denial),
    #[error(transparent)]
    NotEncrypted(#[from] TlsHandshakeError),
    #[error("node {node} of cluster {cluster} answered; check the member addresses")]
    Stranger { node: NodeId, cluster: engine::ids::ClusterId },
    #[error(
        "the peer supports only feature level {level}, and the cluster is at level {agreed}; upgrade that node"
    )]
    TooOld { level: u16, agreed: u16 },
    #[error(
        "the peer allows only feature level {level}, and this release serves from level {LEVEL_SERVED_MIN} on; upgrade it, or remove its hold"
    )]
    BelowServedLevel { level: u16 },
    #[error(
        "the peer replicates {theirs}, and this node {own}; start the same program on all members"
    )]
    OtherMachine { theirs: MachineName, own: MachineName },
}

impl From<std::io::Error> for DialError {
    fn from(error: std::io::Error) -> Self {
        Self::Connection(ConnectionError::Io(error))
    }
}

/// A connection whose handshake is complete.
struct Connected {
    stream: Wire,
    window: FlowControlWindow,
    reached: DialledAddresses,
    /// How long sent data may stay unacknowledged before the connection counts as dead.
    silence_max: Duration,
    revocation: Revocation,
}

impl Dialer {
    /// Connects and reconnects until the node stops.
    async fn run(self) {
        let to = self.callee.node;
        let mut pause =
            Backoff::new(backoff_seed_for(self.shared.seed, self.shared.identity.group, to));
        let mut places: Vec<_> = self.callee.places.iter().cloned().map(Resolver::new).collect();
        let [mut patience, patience_max] = ADDRESS_TIMEOUTS;
        // Log only when the reason for failing changes, not for every attempt.
        let (mut last_failure, started) = (None, Instant::now());
        loop {
            match self.try_candidate_addresses(&mut places, patience).await {
                Ok(connected) => {
                    let address = connected.reached.at.clone();
                    log::info!(peer = to.0, address, "connected");
                    pause.reset();
                    last_failure = None;
                    if !self.serve(connected).await {
                        return;
                    }
                    log::info!(peer = to.0, address, "disconnected");
                }
                Err(error) => {
                    // A member that is still bootstrapping has a provisional id for a moment.
                    let is_early =
                        matches!(error, DialError::Refused(Refusal::WrongCluster { .. }))
                            && started.elapsed() < BOOTSTRAP_SKEW;
                    let failure = Some(error.to_string());
                    if failure != last_failure && !is_early {
                        let address = self.callee.places.join(" or ");
                        log::warn!("cannot reach node {to} at {address}: {error}; retrying");
                        last_failure = failure;
                    }
                }
            }
            patience = patience_max.min(patience * 2);
            tokio::time::sleep(pause.next()).await;
        }
    }

    /// What the driver has to know of a failed attempt at an address.
    fn rejection_in(&self, error: &DialError, at: &str) -> Option<Inbound> {
        let (Identity { cluster, node: own, .. }, peer) = (&self.shared.identity, self.callee.node);
        match *error {
            DialError::BelowServedLevel { level } => Some(Inbound::Announces { node: peer, level }),
            DialError::Refused(Refusal::Forgetful { node }) if node == *own => {
                Some(Inbound::Disowned { by: peer })
            }
            DialError::Refused(Refusal::WrongCluster { here: by, .. })
            | DialError::NotEncrypted(TlsHandshakeError::OtherNode(Some(by)))
                if by != *cluster && have_same_name(by, *cluster) =>
            {
                Some(Inbound::Displaced { peer, at: at.to_owned(), by })
            }
            _ => None,
        }
    }

    /// Tries all candidate addresses. A connection on which the peer advertises a different address is only a fallback.
    async fn try_candidate_addresses(
        &self,
        places: &mut [Resolver],
        patience: Duration,
    ) -> Result<Connected, DialError> {
        let (mut fallback, mut failures, is_only) = (None, Vec::new(), places.len() == 1);
        for (address, place) in self.callee.places.iter().zip(places) {
            let connected = match is_only {
                true => Ok(self.connect(place).await),
                false => tokio::time::timeout(patience, self.connect(place)).await,
            };
            match connected.unwrap_or(Err(DialError::Timeout(patience))) {
                Ok(connected) if connected.reached.is_advertised() => return Ok(connected),
                Ok(connected) => fallback = fallback.or(Some(connected)),
                Err(error) => failures.push((address, error)),
            }
        }
        if let Some(connected) = fallback {
            return Ok(connected);
        }
        for rejection in failures.iter().filter_map(|(at, error)| self.rejection_in(error, at)) {
            let _ = self.shared.edge.inbox.send(rejection).await;
        }
        if is_only {
            return Err(failures.remove(0).1);
        }
        let troubles = Vec::from_iter(failures.iter().map(|(at, error)| format!("{at}: {error}")));
        Err(DialError::Nowhere(troubles.join("; ")))
    }

    /// Tries each socket address that the peer's host name resolves to, until one answers.
    async fn connect(&self, resolver: &mut Resolver) -> Result<Connected, DialError> {
        let mut trouble = DialError::Timeout(CONNECT_TIMEOUT);
        for address in resolver.addresses().await? {
            match self.connect_to(&address, resolver.name()).await {
                Err(
                    error @ (DialError::Timeout(_)
                    | DialError::Connection(_)
                    | DialError::NotEncrypted(_)),
                ) => trouble = error,
                answered => {
                    resolver.prefer(&address);
                    return answered;
                }
            }
        }
        Err(trouble)
    }

    async fn connect_to(&self, address: &str, at: &str) -> Result<Connected, DialError> {
        let begun_at = Instant::now();
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address))
            .await
            .map_err(|_| DialError::Timeout(CONNECT_TIMEOUT))??;
        let connected_in = begun_at.elapsed();
        stream.set_nodelay(true)?;
        let window = FlowControlWindow::new(self.shared.window.clone(), stream.local_addr()?);
        let revocation = Revocation::of_keys(self.shared.security.as_ref());
        let shaken = tokio::time::timeout(HANDSHAKE_TIMEOUT, async {
            let mut stream = match self.encrypt(stream).await {
                // The peer does not use TLS, because it does not have the cluster's secret yet.
                Err(DialError::NotEncrypted(TlsHandshakeError::NoTls { .. }))
                    if self.admits_unauthenticated() =>
                {
                    let stream = TcpStream::connect(address).await?;
                    stream.set_nodelay(true)?;
                    Wire::Plain(stream)
                }
                encrypted => encrypted?,
            };
            let asked_at = Instant::now();
            let welcome = self.shake_hands(&mut stream).await?;
            Ok::<_, DialError>((stream, welcome, asked_at.elapsed()))
        });
        let (stream, (Welcome { protocol: level, view, .. }, machine_version), round_trip) =
            shaken.await.map_err(|_| HANDSHAKE_TIMEOUT_ERROR)??;
        // If the node is stopping, `serve` notices it.
        let node = self.callee.node;
        let _ = self.shared.edge.inbox.send(Inbound::Speaks { node, level, machine_version }).await;
        // Report the round trip of the handshake, not of the TCP connect: a proxy accepts sooner than the node behind
        // it could.
        let _ = self.shared.edge.inbox.send(Inbound::RoundTrip { node, round_trip }).await;
        // This timeout is fixed for the life of the connection, so use the shorter of the two round trips: a slow
        // handshake may mean a busy peer rather than a distant one.
        let silence_max = PEER_ACK_TIMEOUT + round_trip.min(connected_in) * ACK_TIMEOUT_ROUND_TRIPS;
        let place_of = |node| {
            let found = view.nodes.iter().find(|member| member.node == node);
            found.map(|member| member.address.clone())
        };
        let (own, caller) = (place_of(self.callee.node), place_of(self.shared.identity.node));
        let all = view.nodes.into_iter().map(|member| member.address).collect();
        let reached = DialledAddresses { at: at.to_owned(), own, caller, all };
        let revocation = revocation.for_wire(self.shared.security.as_ref(), &stream);
        Ok(Connected { stream, window, reached, silence_max, revocation })
    }

    fn admits_unauthenticated(&self) -> bool {
        self.shared.security.as_ref().is_some_and(Security::is_gradual)
    }

    async fn encrypt(&self, stream: TcpStream) -> Result<Wire, DialError> {
        let Some(security) = &self.shared.security else { return Ok(Wire::Plain(stream)) };
        Ok(security.connect(self.callee.node, stream).await?)
    }

    /// Returns the peer's welcome and the version of its state machine.
    async fn shake_hands(&self, stream: &mut Wire) -> Result<(Welcome, Option<u8>), DialError> {
        let DialerContext { identity, claims, levels, machine, .. } = &self.shared;
        let (cluster, to) = (identity.cluster, self.callee.node);
        let (protocol_min, protocol_max) = (levels.cluster_level(), levels.announced());
        let hello = Hello { protocol_min, protocol_max, ..hello_for_peer(to, identity) };
        let ids = claims.directory_ids_for(to).map(|ids| wire::encode(&ids).into());
        let (greeting, tail) = initiate_handshake(stream, &hello, ids).await?;
        match greeting {
            Greeting::Refused(Refusal::Protocol { max: level, .. }) if level < protocol_min => {
                Err(DialError::TooOld { level, agreed: protocol_min })
            }
            Greeting::Refused(refusal) => Err(DialError::Refused(refusal)),
            Greeting::Welcome(welcome) => {
                let Welcome { cluster: theirs, node, protocol: level, .. } = welcome;
                let agreed = levels.cluster_level();
                if (theirs, node) != (cluster, to) {
                    Err(DialError::Stranger { node, cluster: theirs })
                } else if level < agreed {
                    Err(DialError::TooOld { level, agreed })
                } else if level < LEVEL_SERVED_MIN {
                    Err(DialError::BelowServedLevel { level })
                } else {
                    let theirs =
                        MachineBuild::from_tail(level, &tail).map_err(ConnectionError::from)?;
                    Ok((
                        welcome,
                        theirs.map(|theirs| version_if_same(machine, theirs)).transpose()?,
                    ))
                }
            }
        }
    }

    /// Writes the messages that the driver queues, until the connection is gone; `false` when the node stops.
    async fn serve(&self, connected: Connected) -> bool {
        let Connected { stream, window, reached, silence_max, revocation } = connected;
        let DialTarget { dialer, node: to, ref outbound, .. } = self.callee;
        let dialled = |reached| Inbound::Dialled { dialer, to, reached };
        outbound.reopen();
        if self.shared.edge.inbox.send(dialled(Some(reached))).await.is_err() {
            return false;
        }
        let (mut reader, writer) = tokio::io::split(stream);
        tokio::select! {
            biased;
            () = revocation.wait() => {}
            () = self.shared.edge.wait_until_dropped(outbound) => {}
            () = self.wait_for_end(&mut reader, silence_max) => {}
            _ = outbound.write_to(writer, &window, self.shared.edge.wakes.as_ref()) => {}
        }
        outbound.close();
        self.shared.edge.inbox.send(dialled(None)).await.is_ok()
    }

    /// Waits until the connection has ended, or is half open: sent data has not been answered by a keepalive
    /// ([`ACK_DATA_RECEIVED`](engine::wire::peer::ACK_DATA_RECEIVED)) for `silence_max`. TCP itself would go on for a
    /// quarter of an hour, and a few such connections can cost a cluster its majority.
    async fn wait_for_end(&self, reader: &mut (impl AsyncRead + Unpin), silence_max: Duration) {
        let DialTarget { node, ref outbound, .. } = self.callee;
        let mut signs = [0; 16];
        let mut is_owed = false;
        loop {
            match tokio::time::timeout(silence_max, reader.read(&mut signs)).await {
                Ok(Ok(0) | Err(_)) => return,
                Ok(Ok(count)) => {
                    outbound.take_has_appended_flag();
                    is_owed = false;
                    if signs[..count].contains(&ACK_STILL_RECEIVING) {
                        let _ = self.shared.edge.inbox.send(Inbound::BytesMoving { node }).await;
                    }
                }
                Err(_) if is_owed => return,
                Err(_) => is_owed = outbound.take_has_appended_flag(),
            }
        }
    }
}

/// The version of a peer's state machine, if it is this node's machine. Either build may be the one that names it.
fn version_if_same(own: &MachineBuild, theirs: MachineBuild) -> Result<u8, DialError> {
    if own.name.accepts(&theirs.name) || theirs.name.accepts(&own.name) {
        return Ok(theirs.version);
    }
    Err(DialError::OtherMachine { theirs: theirs.name, own: own.name.clone() })
}

/// The first handshake message (hello) that the node of `identity` sends when it dials peer `to`.
fn hello_for_peer(to: NodeId, identity: &Identity) -> Hello {
    let Identity { cluster, group, node: from, .. } = *identity;
    Hello::new(Caller::Peer { cluster, group, from, to, address: identity.address.clone() })
}

/// Makes a connection for one handshake with `to`, in which the node of `identity` sends `ids`.
pub(crate) async fn call_once(
    (identity, security): (&Identity, Option<&Security>),
    (to, address): (NodeId, &str),
    ids: Option<DirectoryIds>,
) -> Result<(Greeting, Bytes), DialError> {
    let stream = TcpStream::connect(address).await?;
    let mut stream = match security {
        Some(security) => security.connect(to, stream).await?,
        None => Wire::Plain(stream),
    };
    let ids = ids.map(|ids| wire::encode(&ids).into());
    initiate_handshake(&mut stream, &hello_for_peer(to, identity), ids).await
}

/// The caller's side of the handshake: sends the hello, and reads the greeting and its tail.
async fn initiate_handshake(
    stream: &mut Wire,
    hello: &Hello,
    tail: Option<Bytes>,
) -> Result<(Greeting, Bytes), DialError> {
    let mut bytes = BytesMut::new();
    wire::write_frame(&mut bytes, hello, tail.as_slice(), TailCheck::Frame);
    stream.write_all(&bytes).await?;
    stream.flush().await?;
    let mut reader = FrameReader::new(stream);
    let frame = reader.first_frame(HANDSHAKE_BYTES_MAX).await?.ok_or(DialError::NoGreeting)?;
    let greeting = wire::decode("a greeting", &frame.head).map_err(ConnectionError::from)?;
    if let (Greeting::Refused(_), Some(denial)) = (&greeting, read_denial(&frame)) {
        return Err(DialError::Denied(denial));
    }
    Ok((greeting, frame.tail))
}

/// How long to wait before the next attempt: doubling, jittered so that members which start together
/// do not stay in step, from 10 ms to 500 ms.
#[derive(Debug)]
struct Backoff {
    next: Duration,
    rng: Xoshiro256PlusPlus,
}

impl Backoff {
    fn new(seed: u64) -> Self {
        Self { next: BACKOFF_MIN, rng: Xoshiro256PlusPlus::seed_from_u64(seed) }
    }

    fn reset(&mut self) {
        self.next = BACKOFF_MIN;
    }

    fn next(&mut self) -> Duration {
        let longest = self.next;
        self.next = (longest * 2).min(BACKOFF_MAX);
        longest.mul_f64(self.rng.random_range(0.5..=1.0))
    }
}

/// The random seed for the dialer that connects to `to`, so that each dialer has different jitter.
fn backoff_seed_for(seed: u64, group: GroupId, to: NodeId) -> u64 {
    seed ^ (to.0.wrapping_add(1)).wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ u64::from(group.0)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_their_bound_and_begin_again_after_a_success() {
        let mut pause = Backoff::new(1);
        let mut longest = BACKOFF_MIN;
        for _ in 0..20 {
            let drawn = pause.next();
            assert!(drawn <= longest && drawn >= longest / 2, "{drawn:?} of {longest:?}");
            longest = (longest * 2).min(BACKOFF_MAX);
        }
        assert_eq!(longest, BACKOFF_MAX);
        pause.reset();
        assert!(pause.next() <= BACKOFF_MIN);
    }

    #[test]
    fn the_same_seed_gives_the_same_backoff_delays() {
        let draw = |seed| {
            let mut pause = Backoff::new(seed);
            [pause.next(), pause.next(), pause.next()]
        };
        assert_eq!(draw(5), draw(5));
        assert_ne!(draw(5), draw(6));
    }
}
