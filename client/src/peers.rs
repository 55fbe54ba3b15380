//! The addresses of a cluster and the connection to each.
//!
//! Keeps a connection open to every known node, so that leader changes are pushed to the client, and redials broken
//! connections with exponential back-off. The addresses of a name are tried in turn, each with a timeout. Detects dead
//! connections with pings; any byte that arrives counts as an answer. Never inspects calls. Next: `driver`, which owns
//! this.

use crate::connection::{Connection, DialError, Handshake, TIMEOUT_EXTRA_ROUND_TRIPS, dial};
use crate::entropy::Entropy;
use crate::options::Options;
use crate::pass::Pass;
use crate::resolver::Resolver;
use crate::tls::HandshakeFailure;
use engine::ids::{ClusterId, NodeId};
use engine::state_machine::MachineName;
use engine::wire::Frame;
use engine::wire::client::{ClientFrame, ClusterView, NodeView, Welcome};
use engine::wire::operator::AdminRequest;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;

/// First pause before an address is dialled again.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// Longest pause before an address is dialled again.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Delay before redialling an address whose node is already connected through another address.
const DUPLICATE_ADDRESS_REDIAL_DELAY: Duration = Duration::from_secs(10);
/// The timeout for connecting and the handshake at each address of a node; the handshake's round trips are added.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The connect timeout after a failed attempt, raised in case the link has high latency. With an even longer timeout,
/// TCP would back off for more than a second between attempts, and a healed partition would be noticed late.
const REDIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection is pinged after this much silence.
const PING_INTERVAL_ACTIVE: Duration = Duration::from_millis(250);
/// Idle time before a ping on a connection that has carried no call, such as one to a follower. A node at its
/// connection limit evicts clients that are idle for twice as long.
const PING_INTERVAL_UNUSED_CONNECTION: Duration = Duration::from_secs(1);
/// Idle time before a ping, for an idle client that connects only to the leader. A node drops a client that is silent
/// for three times as long.
const PING_INTERVAL_IDLE_CLIENT: Duration = Duration::from_secs(10);
/// A connection is dead if it stays silent this long after a ping, plus some round trips.
const PING_TIMEOUT: Duration = Duration::from_millis(750);

/// Identifies an established connection; never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct LinkId(u64);

/// An event on one of the connections.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    /// A handshake with a node has completed.
    Up { welcome: Welcome, machine: Option<MachineName> },
    /// A connection has closed; frames sent on it may or may not have arrived.
    Down { link: LinkId },
    /// A node sent a frame.
    Frame { link: LinkId, node: NodeId, frame: Frame },
}

type DialFuture = Pin<Box<dyn Future<Output = Result<(Connection, Welcome), DialError>> + Send>>;

enum State {
    /// Waiting to be dialled.
    Down { retry_at: Instant },
    /// Deliberately disconnected; dialled again only when needed.
    Parked,
    /// The DNS lookup of the peer's name is in progress.
    Resolving { since: Instant },
    /// Connecting, or in the handshake.
    Dialling(Box<DialAttempt>),
    /// Connected; the handshake is complete.
    Up(Box<Link>),
}

/// Dials the addresses of one name in turn, until a node answers.
struct DialAttempt {
    address: String,
    dialling: DialFuture,
    /// The connect timeout for each address.
    patience: Duration,
    /// The addresses still to try.
    rest: std::vec::IntoIter<String>,
    /// The errors at the addresses already tried.
    troubles: Vec<(String, DialError)>,
}

struct Link {
    id: LinkId,
    connection: Connection,
    /// The negotiated protocol version.
    protocol: u16,
    heard_at: Instant,
    /// The idle time after which this connection is pinged.
    quiet: Duration,
    pinged_at: Option<Instant>,
    /// When the next keepalive ping is due while a large frame is being received.
    keepalive_at: Instant,
}

struct Peer {
    address: String,
    resolver: Resolver,
    /// Whether the user supplied this address; such an address is never removed.
    is_seed: bool,
    /// The id of the node at this address, from the last handshake or from the cluster's member list.
    node: Option<NodeId>,
    state: State,
    backoff: Duration,
    trouble: Option<DialError>,
    /// When the latest dial began.
    dialled_at: Instant,
    /// The start time of the last failed connection attempt.
    troubled_since: Instant,
}

/// The cluster's refusal to admit this client.
pub(crate) struct AccessDenial<'a> {
    pub(crate) words: &'a str,
    /// When the denied connection attempts began. The denial applies only to calls made up to this time.
    pub(crate) since: Instant,
}

/// All known addresses of the cluster, and their connections.
pub(crate) struct Peers {
    list: Vec<Peer>,
    /// The expected cluster id (configured, or else that of the first node to answer) and the client's credentials.
    handshake: Handshake,
    links_opened: u64,
    frames: Vec<Frame>,
    events: VecDeque<PeerEvent>,
    /// The newest cluster view with a non-empty member list.
    view: ClusterView,
    /// Round-robin counter of `next_round_robin`.
    turns: usize,
    entropy: Arc<Entropy>,
}

impl Peers {
    pub(crate) fn new(
        addresses: &[String],
        options: &Options,
        pass: Option<Arc<Pass>>,
        entropy: Arc<Entropy>,
    ) -> Self {
        let now = Instant::now();
        let mut list: Vec<Peer> = Vec::new();
        for address in addresses {
            if !list.iter().any(|peer| peer.address == *address) {
                list.push(Peer::new(address.clone(), true, None, now));
            }
        }
        Self {
            list,
            handshake: Handshake { cluster: options.cluster, pass, machine: None },
            links_opened: 0,
            frames: Vec::new(),
            events: VecDeque::new(),
            view: ClusterView::default(),
            turns: 0,
            entropy,
        }
    }

    /// Refuses the nodes of other state machines.
    pub(crate) fn for_machine(mut self, machine: Option<MachineName>) -> Self {
        self.handshake.machine = machine;
        self
    }

    /// The cluster id, once known.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.handshake.cluster
    }

    /// The connection to a node, if it is up.
    pub(crate) fn link_to(&self, node: NodeId) -> Option<LinkId> {
        self.list.iter().find(|peer| peer.node == Some(node) && peer.link().is_some())?.link()
    }

    /// The connected nodes.
    pub(crate) fn connected(&self) -> impl Iterator<Item = NodeId> {
        self.list.iter().filter(|peer| peer.link().is_some()).filter_map(|peer| peer.node)
    }

    /// The next connected node in round-robin order, to try while no leader is known.
    pub(crate) fn next_round_robin(&mut self) -> Option<NodeId> {
        self.turns = self.turns.wrapping_add(1);
        self.connected().nth(self.turns % self.connected().count().max(1))
    }

    /// The longest round trip to a connected node.
    pub(crate) fn round_trip(&self) -> Duration {
        let of = |peer: &Peer| match &peer.state {
            State::Up(link) => Some(link.connection.round_trip()),
            State::Down { .. } | State::Parked | State::Resolving { .. } | State::Dialling(_) => {
                None
            }
        };
        self.list.iter().filter_map(of).max().unwrap_or_default()
    }

    /// The members listed in the newest cluster view.
    pub(crate) fn members(&self) -> &[NodeView] {
        &self.view.nodes
    }

    #[cfg(feature = "sim")]
    pub(crate) fn view(&self) -> &ClusterView {
        &self.view
    }

    /// The connection events that polling has queued, oldest first, for the caller to drain.
    pub(crate) fn events(&mut self) -> &mut VecDeque<PeerEvent> {
        &mut self.events
    }

    /// Queues a frame on a connection. Does nothing if the connection is down: its `Down` event follows.
    pub(crate) fn write(&mut self, link: LinkId, frame: &ClientFrame, tail: &[bytes::Bytes]) {
        let found = self.list.iter_mut().find(|peer| peer.link() == Some(link));
        if let Some(Peer { state: State::Up(link), .. }) = found {
            link.quiet = PING_INTERVAL_ACTIVE;
            link.connection.write(frame, tail);
        }
    }

    /// Whether the node at this link lets receives wait, and is near enough for its offers to be confirmed in time.
    pub(crate) fn takes_offers(&self, link: LinkId) -> bool {
        let round_trip_max = Duration::from_micros(engine::limits::LONG_POLL_HEAD_START.0 / 2);
        self.list.iter().any(|peer| {
            matches!(&peer.state, State::Up(up) if up.id == link
                && up.protocol >= engine::wire::PROTOCOL_OFFERS
                && up.connection.round_trip() <= round_trip_max)
        })
    }

    /// Queues an admin request; false if the node is too old to understand it.
    pub(crate) fn write_admin_request(
        &mut self,
        link: LinkId,
        request: u64,
        question: &AdminRequest,
    ) -> bool {
        let found = self.list.iter_mut().find(|peer| peer.link() == Some(link));
        let Some(Peer { state: State::Up(link), .. }) = found else { return true };
        if link.protocol < question.protocol() {
            return false;
        }
        link.quiet = PING_INTERVAL_ACTIVE;
        link.connection.write_admin_request(request, question);
        true
    }

    /// Whether everything queued on a connection was written, or never will be.
    pub(crate) fn is_flushed(&self, link: LinkId) -> bool {
        self.list.iter().all(|peer| match &peer.state {
            State::Up(up) => up.id != link || up.connection.outbound_bytes() == 0,
            State::Down { .. } | State::Parked | State::Resolving { .. } | State::Dialling(_) => {
                true
            }
        })
    }

    /// Each failing address with its last error.
    pub(crate) fn dial_errors(&self) -> impl Iterator<Item = (String, String)> {
        let of = |peer: &Peer| Some((peer.address.clone(), peer.trouble.as_ref()?.words.clone()));
        self.list.iter().filter_map(of)
    }

    /// The unconnected members at whose address the last handshake failed.
    pub(crate) fn handshake_failures(&self) -> impl Iterator<Item = (NodeId, HandshakeFailure)> {
        self.list.iter().filter_map(|peer| {
            let failure = peer.trouble.as_ref()?.handshake?;
            let member = self.members().iter().find(|member| member.address == peer.address);
            let node = member.map(|member| member.node).or(peer.node)?;
            self.link_to(node).is_none().then_some((node, failure))
        })
    }

    /// Describes why the leader has not answered.
    pub(crate) fn describe_leader_failure(&self, leader: Option<NodeId>) -> String {
        match leader {
            None => "no leader is known".to_owned(),
            Some(leader) if self.link_to(leader).is_some() => {
                format!("the leader, node {leader}, has not responded")
            }
            Some(leader) => format!("the leader, node {leader}, cannot be reached"),
        }
    }

    /// The failing addresses and their errors, as a suffix for an error message.
    pub(crate) fn describe_dial_errors(&self) -> String {
        self.dial_errors().map(|(address, why)| format!("; {address}: {why}")).collect()
    }

    /// Why a node does not answer.
    pub(crate) fn describe_node_failure(&self, node: NodeId) -> String {
        if self.link_to(node).is_some() {
            return format!("node {node} is connected and has not answered");
        }
        let member = self.members().iter().find(|member| member.node == node);
        let address = member.map_or("", |member| &member.address);
        let is_its = |peer: &&Peer| peer.node == Some(node) || peer.address == address;
        let mut words = format!("node {node} cannot be reached");
        for peer in self.list.iter().filter(is_its) {
            if let Some(trouble) = &peer.trouble {
                words.push_str(&format!("; {}: {}", peer.address, trouble.words));
            }
        }
        words
    }

    /// Whether every address has failed in a way that an immediate retry will not fix.
    pub(crate) fn all_failed_permanently(&self) -> bool {
        let is_empty = |peer: &Peer| peer.trouble.as_ref().is_some_and(|t| t.is_nobody_there);
        !self.list.is_empty() && self.list.iter().all(is_empty)
    }

    /// The access denial, if every address has failed and at least half of them denied access. A single denial is not
    /// enough: that address may belong to another cluster.
    pub(crate) fn denial(&self) -> Option<AccessDenial<'_>> {
        let words = self.list.iter().find_map(Peer::denial)?.words;
        let since = self.list.iter().map(|peer| peer.troubled_since).min()?;
        let denials = self.list.iter().filter_map(Peer::denial).count();
        let is_final =
            2 * denials >= self.list.len() && self.list.iter().all(|peer| peer.trouble.is_some());
        is_final.then_some(AccessDenial { words, since })
    }

    /// If every address has failed and most now belong to another cluster, when those connection attempts began.
    pub(crate) fn replaced_since(&self) -> Option<Instant> {
        let mut foreign = 0;
        for peer in &self.list {
            foreign += usize::from(peer.trouble.as_ref()?.is_other_cluster);
        }
        let since = self.list.iter().map(|peer| peer.troubled_since).min();
        since.filter(|_| self.links_opened > 0 && 2 * foreign > self.list.len())
    }

    /// The access denial from `node`, if it refused this client.
    pub(crate) fn access_denial_from_node(&self, node: NodeId) -> Option<AccessDenial<'_>> {
        let mut its = self.list.iter().filter(|peer| peer.node == Some(node));
        its.find_map(Peer::denial).filter(|_| self.link_to(node).is_none())
    }

    /// Whether a name lookup is pending.
    pub(crate) fn is_resolving(&self) -> bool {
        self.list.iter().any(|peer| matches!(peer.state, State::Resolving { .. }))
    }

    /// Adopts a cluster view unless it is outdated, as the views pushed by lagging or removed nodes can be.
    pub(crate) fn on_view(&mut self, view: ClusterView, now: Instant) {
        let age = |view: &ClusterView| (view.term, view.membership_index);
        if !view.nodes.is_empty() && age(&view) >= age(&self.view) {
            self.view = view;
            self.sync_member_addresses(now);
        }
    }

    /// Reconciles the address list with the membership: adds the address of each unconnected member if it is missing,
    /// and drops discovered addresses that belong to no member. Also needed after a connection is lost, when another
    /// address of that node may have to take over.
    pub(crate) fn sync_member_addresses(&mut self, now: Instant) {
        let view = &self.view;
        self.list.retain(|peer| {
            let is_member = || view.nodes.iter().any(|member| member.address == peer.address);
            peer.is_seed || peer.link().is_some() || is_member()
        });
        for member in &view.nodes {
            let is_covered = self.link_to(member.node).is_some()
                || self.list.iter().any(|peer| peer.address == member.address);
            if !is_covered {
                let address = member.address.clone();
                self.list.push(Peer::new(address, false, Some(member.node), now));
            }
        }
    }

    /// Closes all connections but the `leader`'s. Without a leader, dials all nodes for as long as calls are pending.
    pub(crate) fn keep_only_leader_connection(
        &mut self,
        leader: Option<LinkId>,
        has_work: bool,
        now: Instant,
    ) {
        for peer in &mut self.list {
            match &mut peer.state {
                State::Up(link) if Some(link.id) == leader => {
                    link.quiet =
                        if has_work { PING_INTERVAL_ACTIVE } else { PING_INTERVAL_IDLE_CLIENT };
                }
                State::Parked if leader.is_none() && has_work => {
                    peer.state = State::Down { retry_at: now };
                }
                _ if leader.is_none() && has_work => {}
                _ => {
                    self.events.extend(peer.link().map(|link| PeerEvent::Down { link }));
                    peer.state = State::Parked;
                }
            }
        }
    }

    /// Dials, reads and pings, and appends the resulting events to `events`.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, now: Instant) {
        for at in 0..self.list.len() {
            if matches!(&self.list[at].state, State::Down { retry_at } if *retry_at <= now) {
                self.list[at].state = State::Resolving { since: now };
                self.list[at].dialled_at = now;
            }
            self.list[at].poll_resolver(cx, now, &self.entropy, &self.handshake);
            self.poll_dialling(at, cx, now);
            self.poll_link(at, cx, now);
        }
    }

    /// Writes the queued frames of all connections.
    pub(crate) fn poll_write(&mut self, cx: &mut Context<'_>, now: Instant) {
        for peer in &mut self.list {
            let State::Up(link) = &mut peer.state else { continue };
            if let Err(trouble) = link.connection.poll_write(cx) {
                self.events.push_back(PeerEvent::Down { link: link.id });
                peer.fail(trouble.into(), now, &self.entropy);
            }
        }
    }

    /// The latest time at which [`poll`](Self::poll) must be called again.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.list.iter().filter_map(Peer::next_deadline).min()
    }

    /// Closes a connection after a protocol violation.
    pub(crate) fn disconnect(&mut self, link: LinkId, trouble: String, now: Instant) {
        if let Some(peer) = self.list.iter_mut().find(|peer| peer.link() == Some(link)) {
            peer.fail(trouble.into(), now, &self.entropy);
        }
    }

    fn poll_dialling(&mut self, at: usize, cx: &mut Context<'_>, now: Instant) {
        let peer = &mut self.list[at];
        let Some((connection, welcome)) =
            peer.poll_attempt(cx, now, &self.entropy, &self.handshake)
        else {
            return;
        };
        if *self.handshake.cluster.get_or_insert(welcome.cluster) != welcome.cluster {
            // Concurrent connection attempts reached two different clusters: keep the cluster that answered first.
            let trouble = format!("belongs to another cluster, {}", welcome.cluster);
            let trouble = DialError::from(trouble).caused_by(HandshakeFailure::Foreign);
            return peer.fail(trouble, now, &self.entropy);
        }
        peer.node = Some(welcome.node);
        peer.trouble = None;
        peer.backoff = BACKOFF_MIN;
        if self.link_to(welcome.node).is_some() {
            self.list[at].state = State::Down { retry_at: now + DUPLICATE_ADDRESS_REDIAL_DELAY };
            return;
        }
        self.links_opened += 1;
        let id = LinkId(self.links_opened);
        let (protocol, machine) = (welcome.protocol, connection.machine.clone());
        let (quiet, keepalive_at) =
            (PING_INTERVAL_UNUSED_CONNECTION, now + PING_INTERVAL_UNUSED_CONNECTION);
        let link =
            Link { id, connection, protocol, heard_at: now, quiet, pinged_at: None, keepalive_at };
        self.list[at].state = State::Up(Box::new(link));
        self.events.push_back(PeerEvent::Up { welcome, machine });
    }

    fn poll_link(&mut self, at: usize, cx: &mut Context<'_>, now: Instant) {
        let peer = &mut self.list[at];
        let (State::Up(link), Some(node)) = (&mut peer.state, peer.node) else { return };
        let read = link.connection.poll_frames(cx, &mut self.frames);
        if link.connection.take_liveness_flag() {
            link.on_data_received(now);
        }
        let id = link.id;
        let event = |frame| PeerEvent::Frame { link: id, node, frame };
        self.events.extend(self.frames.drain(..).map(event));
        if let Err(trouble) = read.and_then(|()| link.check_health(now)) {
            peer.fail(trouble.into(), now, &self.entropy);
            self.events.push_back(PeerEvent::Down { link: id });
            self.redial_other_addresses_sooner(node, now);
        }
    }

    /// Redials a node's other addresses sooner, after its connection broke.
    fn redial_other_addresses_sooner(&mut self, node: NodeId, now: Instant) {
        for peer in self.list.iter_mut().filter(|peer| peer.node == Some(node)) {
            if let State::Down { retry_at } = &mut peer.state {
                *retry_at = (*retry_at).min(now + BACKOFF_MAX);
            }
        }
    }
}

impl Link {
    fn on_data_received(&mut self, now: Instant) {
        self.heard_at = now;
        self.pinged_at = None;
        // Also ping while a large response is arriving: the idle timer does not fire then, but a node drops a client
        // that sends nothing.
        if self.connection.has_partial_frame() && now >= self.keepalive_at {
            self.keepalive_at = now + PING_INTERVAL_UNUSED_CONNECTION;
            self.connection.write(&ClientFrame::Ping(self.id.0), &[]);
        }
    }

    fn ping_timeout(&self) -> Duration {
        PING_TIMEOUT + self.connection.round_trip() * TIMEOUT_EXTRA_ROUND_TRIPS
    }

    fn check_health(&mut self, now: Instant) -> Result<(), String> {
        match self.pinged_at {
            Some(pinged_at) if now >= pinged_at + self.ping_timeout() => {
                Err(format!("no response for {} ms", (now - self.heard_at).as_millis()))
            }
            None if now >= self.heard_at + self.quiet => {
                self.pinged_at = Some(now);
                self.connection.write(&ClientFrame::Ping(self.id.0), &[]);
                Ok(())
            }
            Some(_) | None => Ok(()),
        }
    }
}

impl Peer {
    fn new(address: String, is_seed: bool, node: Option<NodeId>, now: Instant) -> Self {
        let state = State::Down { retry_at: now };
        let resolver = Resolver::new(address.clone());
        Self {
            address,
            resolver,
            is_seed,
            node,
            state,
            backoff: BACKOFF_MIN,
            trouble: None,
            dialled_at: now,
            troubled_since: now,
        }
    }

    fn denial(&self) -> Option<AccessDenial<'_>> {
        let trouble = self.trouble.as_ref().filter(|trouble| trouble.is_denial)?;
        Some(AccessDenial { words: &trouble.words, since: self.troubled_since })
    }

    /// Begins to dial once the addresses are known.
    fn poll_resolver(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        entropy: &Entropy,
        handshake: &Handshake,
    ) {
        let State::Resolving { since } = self.state else { return };
        match self.resolver.poll(cx, now, since) {
            Poll::Pending => {}
            Poll::Ready(Ok(addresses)) => {
                let patience = if self.trouble.is_some() { REDIAL_TIMEOUT } else { DIAL_TIMEOUT };
                match DialAttempt::dial_next_address(
                    addresses.into_iter(),
                    Vec::new(),
                    patience,
                    handshake,
                ) {
                    Ok(attempt) => self.state = State::Dialling(Box::new(attempt)),
                    Err(trouble) => self.fail(trouble, now, entropy),
                }
            }
            Poll::Ready(Err(error)) => {
                let words = format!("cannot resolve the host name: {error}");
                self.fail(DialError::permanent(words), now, entropy);
            }
        }
    }

    /// Drives the dial attempt; returns the connection once a node answers.
    fn poll_attempt(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        entropy: &Entropy,
        handshake: &Handshake,
    ) -> Option<(Connection, Welcome)> {
        loop {
            let State::Dialling(attempt) = &mut self.state else { return None };
            let trouble = match attempt.dialling.as_mut().poll(cx) {
                Poll::Ready(Ok(dialled)) => {
                    self.resolver.prefer(&attempt.address);
                    return Some(dialled);
                }
                Poll::Ready(Err(trouble)) => trouble,
                Poll::Pending => return None,
            };
            let DialAttempt { address, rest, troubles, patience, .. } = &mut **attempt;
            let mut troubles = std::mem::take(troubles);
            troubles.push((std::mem::take(address), trouble));
            match DialAttempt::dial_next_address(
                std::mem::take(rest),
                troubles,
                *patience,
                handshake,
            ) {
                Ok(next) => **attempt = next,
                Err(trouble) => {
                    self.fail(trouble, now, entropy);
                    return None;
                }
            }
        }
    }

    fn link(&self) -> Option<LinkId> {
        match &self.state {
            State::Up(link) => Some(link.id),
            State::Down { .. } | State::Parked | State::Resolving { .. } | State::Dialling(_) => {
                None
            }
        }
    }

    fn fail(&mut self, trouble: DialError, now: Instant, entropy: &Entropy) {
        tracing::debug!(address = self.address, trouble = trouble.words, "connection failed");
        (self.trouble, self.troubled_since) = (Some(trouble), self.dialled_at);
        self.state = State::Down { retry_at: now + entropy.jittered(self.backoff) };
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }

    fn next_deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Down { retry_at } => Some(*retry_at),
            // A connection attempt has its own timer, and a deliberately disconnected (parked) peer needs none.
            State::Parked | State::Dialling(_) => None,
            State::Resolving { since } => self.resolver.next_deadline(*since),
            State::Up(link) => Some(match link.pinged_at {
                Some(pinged_at) => pinged_at + link.ping_timeout(),
                None => link.heard_at + link.quiet,
            }),
        }
    }
}

impl DialAttempt {
    /// Dials the first address of `rest`. If none is left, returns the combined errors.
    fn dial_next_address(
        mut rest: std::vec::IntoIter<String>,
        troubles: Vec<(String, DialError)>,
        patience: Duration,
        handshake: &Handshake,
    ) -> Result<Self, DialError> {
        let Some(address) = rest.next() else { return Err(combine_dial_errors(troubles)) };
        let dialling = Box::pin(dial(address.clone(), handshake.clone(), patience));
        Ok(Self { address, dialling, patience, rest, troubles })
    }
}

fn combine_dial_errors(mut troubles: Vec<(String, DialError)>) -> DialError {
    if troubles.len() == 1 {
        return troubles.remove(0).1;
    }
    // Report only the access denial: the errors at the name's other addresses would not help.
    if let Some(at) = troubles.iter().position(|(_, trouble)| trouble.is_denial) {
        return troubles.swap_remove(at).1;
    }
    let is_nobody_there = troubles.iter().all(|(_, trouble)| trouble.is_nobody_there);
    let words: Vec<String> =
        troubles.iter().map(|(address, trouble)| format!("{address}: {}", trouble.words)).collect();
    let handshake = troubles.iter().find_map(|(_, trouble)| trouble.handshake);
    let is_other_cluster = troubles.iter().any(|(_, trouble)| trouble.is_other_cluster);
    DialError {
        words: words.join(", "),
        is_nobody_there,
        is_denial: false,
        is_other_cluster,
        handshake,
    }
}

#[cfg(all(test, not(feature = "sim")))]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use engine::ids::Term;
    use engine::wire::client::{Greeting, Welcome};
    use engine::wire::{TailCheck, write_frame};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// Completes the handshake with the first client that connects.
    async fn greet(listener: TcpListener) {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_u8().await.unwrap();
        let view = ClusterView { term: Term(1), ..ClusterView::default() };
        let welcome = Welcome { protocol: 1, cluster: ClusterId([7; 16]), node: NodeId(1), view };
        let mut bytes = bytes::BytesMut::new();
        write_frame(&mut bytes, &Greeting::Welcome(welcome), &[], TailCheck::Frame);
        stream.write_all(&bytes).await.unwrap();
        std::future::pending().await
    }

    #[tokio::test]
    async fn an_address_that_is_silent_does_not_hide_the_next_one_of_the_same_name() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let known = [silent.local_addr().unwrap(), node.local_addr().unwrap()];
        tokio::spawn(greet(node));

        let entropy = Entropy::new(Some(1)).unwrap();
        let name = ["node-1:7400".to_owned()];
        let mut peers = Peers::new(&name, &Options::default(), None, Arc::new(entropy));
        peers.list[0].resolver =
            Resolver::with_cached_addresses(known.iter().map(ToString::to_string).collect());
        while peers.events.is_empty() {
            assert_eq!(peers.dial_errors().next(), None);
            let deadline = peers.next_deadline().unwrap_or(Instant::now() + DIAL_TIMEOUT);
            let something = std::future::poll_fn(|cx| {
                peers.poll(cx, Instant::now());
                if peers.events.is_empty() { Poll::Pending } else { Poll::Ready(()) }
            });
            let _in_time = tokio::time::timeout_at(deadline, something).await;
        }
        assert!(matches!(peers.events[0], PeerEvent::Up { .. }), "{:?}", peers.events);

        // A connection is pinged less often until the first call is sent on it.
        let unused = peers.next_deadline().unwrap();
        peers.write(LinkId(1), &ClientFrame::Ping(0), &[]);
        assert_eq!(
            unused - peers.next_deadline().unwrap(),
            PING_INTERVAL_UNUSED_CONNECTION - PING_INTERVAL_ACTIVE
        );
    }
}
