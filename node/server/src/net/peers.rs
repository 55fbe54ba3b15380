//! This node's peers: whom to dial, their send queues, and their health.
//!
//! Follows the newest membership: a dialer for every other member, kept for a while after its removal. Non-members may
//! connect too, since either side's log may lag; a limited number of them are dialled back, for a while, when there is
//! a message for them. Owns the view of the cluster that clients get. Leadership and membership are the engine's
//! decisions. Next: `address_book` for the peers' addresses, `dialer` for the connections.

use crate::config::{GivenAddresses, NodeConfig};
use crate::log;
use crate::net::address_book::{AddressBook, DialledAddresses};
use crate::net::outbound::Outbound;
use crate::task::AbortOnDrop;
use engine::engine::Status;
use engine::ids::{GroupId, NodeId};
use engine::limits::bounds::network as bounds;
use engine::raft::{Membership, Message};
use engine::time::Micros;
use engine::wire::client::{ClusterView, Health, NodeView};
use engine::wire::peer::{PeerMessage, write_message_start, write_peer_message};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Reconnect after sending for this long, plus the allowance for network latency, without receiving anything: after a
/// long partition TCP itself would wait for many seconds before it tries again.
const PEER_RESPONSE_TIMEOUT: Micros = Micros::from_secs(2);
/// A non-member is dialled for this long after the last message to it.
const NON_MEMBER_GRACE: Micros = Micros::from_secs(5);
/// How long a moved node waits for a member to connect before it logs a warning.
const NO_INBOUND_WARNING_AFTER: Micros = Micros::from_secs(10);
/// The first interval at which a moved leader asks peers to confirm its address; doubles each time.
const ADDRESS_CONFIRM_INTERVAL_MIN: Micros = Micros::from_secs(1);

/// The other nodes.
#[derive(Debug)]
pub(crate) struct Peers {
    group: GroupId,
    this_node: NodeId,
    outbound_bytes_max: usize,
    /// Candidate addresses of the members of the newest membership.
    address_book: AddressBook,
    /// The nodes that are dialled.
    peers: BTreeMap<NodeId, Peer>,
    /// The last known addresses of non-members.
    strangers: BTreeMap<NodeId, NonMember>,
    dialers: u64,
    /// Whether it is known that no peer has an `until`, and that each has its `task`. They save a search in every turn.
    are_all_members: bool,
    are_all_started: bool,
    /// A peer counts as reachable if it was heard within this time, plus `allowance`.
    heard_within: Micros,
    /// The time added to timeouts for the network latency to the other voters.
    allowance: Micros,
    begun_at: Micros,
    /// Whether the check for inbound connections is over: a member has connected to this node, or the timeout has
    /// passed.
    is_call_settled: bool,
    /// When to next ask a member to confirm this node's address, and the interval until the attempt after that.
    ask_at: Micros,
    ask_interval: Micros,
}

/// Identifies a dialer, so that events from a replaced one are ignored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct DialerId(u64);

#[derive(Debug)]
struct NonMember {
    address: String,
    seen_at: Micros,
}

#[derive(Debug)]
struct Peer {
    /// Candidate addresses, in the order in which they are tried.
    places: Vec<String>,
    /// A new address that was advertised with this peer's node id while the peer was still connected at its old
    /// address.
    rival: Option<String>,
    outbound: Arc<Outbound>,
    dialer: DialerId,
    /// The dialer's task, once it is started.
    task: Option<AbortOnDrop>,
    /// When to stop dialling this non-member; `None` for a member.
    until: Option<Micros>,
    is_connected: bool,
    heard_at: Option<Micros>,
    /// When the oldest unanswered message was sent.
    unanswered_since: Option<Micros>,
    /// Whether the queue is dropping messages, so that this is logged only once.
    is_overflowing: bool,
}

/// The target of a new dialer.
#[derive(Debug)]
pub(crate) struct DialTarget {
    pub(crate) dialer: DialerId,
    pub(crate) node: NodeId,
    /// Candidate addresses; never empty.
    pub(crate) places: Vec<String>,
    pub(crate) outbound: Arc<Outbound>,
}

impl Peers {
    pub(crate) fn new(config: &NodeConfig, given: &GivenAddresses, now: Micros) -> Self {
        let (this_node, own) = (config.identity.node, config.identity.address.clone());
        Self {
            group: config.identity.group,
            this_node,
            outbound_bytes_max: config.connection_outbound_bytes_max,
            address_book: AddressBook::new(this_node, own, given.clone()),
            peers: BTreeMap::new(),
            strangers: BTreeMap::new(),
            dialers: 0,
            are_all_members: true,
            are_all_started: true,
            heard_within: config.election_timeout + config.election_timeout,
            allowance: Micros::ZERO,
            begun_at: now,
            is_call_settled: false,
            ask_at: now + ADDRESS_CONFIRM_INTERVAL_MIN,
            ask_interval: ADDRESS_CONFIRM_INTERVAL_MIN,
        }
    }

    /// This node's advertised address.
    pub(crate) fn own_address(&self) -> &str {
        self.address_book.own_address()
    }

    /// Sets the time that the network latency to the other voters adds to the election timeout.
    pub(crate) fn set_latency_allowance(&mut self, allowance: Micros) {
        self.allowance = allowance;
    }

    /// Updates the dialers after a change of membership.
    pub(crate) fn on_membership(&mut self, now: Micros, membership: &Membership) {
        let is_own_new = self.address_book.on_membership(now, membership);
        self.dial_members(is_own_new);
        let mut departed = Vec::new();
        for (node, peer) in &mut self.peers {
            if !self.address_book.is_member(*node) && peer.until.is_none() {
                peer.until = Some(now + NON_MEMBER_GRACE);
                self.are_all_members = false;
                departed.push((*node, peer.places[0].clone()));
            }
        }
        for (node, address) in departed {
            self.remember_non_member(now, node, address);
        }
    }

    fn dial_members(&mut self, is_anew: bool) {
        for node in self.address_book.members().collect::<Vec<_>>() {
            self.strangers.remove(&node);
            if node != self.this_node {
                self.dial_member(node, is_anew);
            }
        }
    }

    /// Dials a member. Keeps its existing dialer unless there is a new candidate address or `is_anew` is set.
    fn dial_member(&mut self, node: NodeId, is_anew: bool) {
        let places = self.address_book.candidate_addresses(node);
        if places.is_empty() {
            return;
        }
        if let Some(peer) = self.peers.get_mut(&node) {
            let is_tried = |place: &String| peer.places.contains(place);
            if !is_anew && places.iter().all(is_tried) {
                peer.until = None;
                return;
            }
        }
        self.register_dialer(node, places, None);
    }

    /// Records the address that a connecting node advertises.
    pub(crate) fn on_peer_connected(&mut self, now: Micros, from: NodeId, address: String) {
        if from == self.this_node || address.is_empty() {
            return;
        }
        if !self.address_book.is_member(from) {
            return self.remember_non_member(now, from, address);
        }
        self.is_call_settled = true;
        let peer = self.peers.get(&from);
        let is_new = peer.is_some_and(|peer| !peer.places.contains(&address));
        let is_connected = peer.is_some_and(|peer| peer.is_connected);
        self.address_book.on_peer_connected(from, address.clone());
        self.dial_member(from, false);
        if let Some(peer) = self.peers.get_mut(&from).filter(|_| is_new && is_connected) {
            peer.rival = Some(address);
        }
    }

    pub(crate) fn remember_non_member(&mut self, now: Micros, node: NodeId, address: String) {
        self.strangers.insert(node, NonMember { address, seen_at: now });
        if bounds::STRANGERS_MAX.is_exceeded_by(self.strangers.len()) {
            let oldest = self.strangers.iter().min_by_key(|(_, stranger)| stranger.seen_at);
            let oldest = oldest.map(|(node, _)| *node).expect("the map is not empty");
            self.strangers.remove(&oldest);
        }
    }

    /// Registers a dialer for a node, replacing any earlier one.
    fn register_dialer(&mut self, node: NodeId, places: Vec<String>, until: Option<Micros>) {
        self.dialers += 1;
        self.are_all_started = false;
        self.are_all_members &= until.is_none();
        let peer = Peer {
            places,
            rival: None,
            outbound: Arc::new(Outbound::closed(self.outbound_bytes_max)),
            dialer: DialerId(self.dialers),
            task: None,
            until,
            is_connected: false,
            heard_at: self.peers.get(&node).and_then(|peer| peer.heard_at),
            unanswered_since: None,
            is_overflowing: false,
        };
        self.peers.insert(node, peer);
    }

    /// Starts the dialers that do not run yet.
    pub(crate) fn start_dialers(&mut self, mut start: impl FnMut(DialTarget) -> AbortOnDrop) {
        if std::mem::replace(&mut self.are_all_started, true) {
            return;
        }
        for (node, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.task.is_none()) {
            peer.task = Some(start(DialTarget {
                dialer: peer.dialer,
                node: *node,
                places: peer.places.clone(),
                outbound: peer.outbound.clone(),
            }));
        }
    }

    /// Stops dialling non-members whose grace period is over.
    pub(crate) fn expire(&mut self, now: Micros) {
        if !self.are_all_members {
            self.peers.retain(|_, peer| peer.until.is_none_or(|until| until > now));
            self.are_all_members = self.next_expiry().is_none();
        }
    }

    /// The next time at which [`expire`](Self::expire) has a dialer to stop.
    pub(crate) fn next_expiry(&self) -> Option<Micros> {
        if self.are_all_members {
            return None;
        }
        self.peers.values().filter_map(|peer| peer.until).min()
    }

    /// Queues a message, or drops it if the node is disconnected, too far behind, or unknown. Starts dialling a known
    /// node that has no dialer. Responses also go out on the connection that this node dialled.
    pub(crate) fn send(&mut self, now: Micros, to: NodeId, message: &Message) {
        let (group, silence_max) = (self.group, PEER_RESPONSE_TIMEOUT + self.allowance);
        let Some(peer) = self.peers.get_mut(&to) else { return self.dial_non_member(now, to) };
        if peer.until.is_some() {
            peer.until = Some(now + NON_MEMBER_GRACE);
        }
        if !peer.is_connected {
            return;
        }
        let silent_since = *peer.unanswered_since.get_or_insert(now);
        if peer.until.is_none() && now.since(silent_since) > silence_max {
            log::warn!("no response from node {to} for {silence_max}; reconnecting");
            peer.is_connected = false;
            peer.outbound.abort();
            return;
        }
        let queued =
            peer.outbound.append_with_shared(|out| write_message_start(out, group, message));
        match queued {
            Ok(()) => peer.is_overflowing = false,
            Err(overflow) => {
                if !peer.is_overflowing {
                    let waiting = overflow.waiting;
                    log::warn!("node {to} is too slow; {waiting} bytes are queued for it");
                }
                peer.is_overflowing = true;
            }
        }
    }

    /// Starts or prolongs the dialling of a non-member.
    pub(crate) fn keep_dialling(&mut self, now: Micros, to: NodeId) {
        match self.peers.get_mut(&to) {
            Some(peer) => peer.until = peer.until.map(|_| now + NON_MEMBER_GRACE),
            None => self.dial_non_member(now, to),
        }
    }

    /// Sends a message that is not worth a new connection.
    pub(crate) fn send_if_connected(&self, to: NodeId, message: &PeerMessage) {
        if self.is_connected(to) {
            self.send_unchecked(to, message);
        }
    }

    /// Sends a message to all connected members.
    pub(crate) fn broadcast(&self, message: &PeerMessage) {
        for peer in self.peers.values().filter(|peer| peer.is_connected && peer.until.is_none()) {
            let _ = peer.outbound.append(|out| write_peer_message(out, self.group, message));
        }
    }

    /// Sends a message on a connection that the driver may not know to be up.
    pub(crate) fn send_unchecked(&self, to: NodeId, message: &PeerMessage) {
        if let Some(peer) = self.peers.get(&to) {
            let _ = peer.outbound.append(|out| write_peer_message(out, self.group, message));
        }
    }

    fn dial_non_member(&mut self, now: Micros, to: NodeId) {
        let called = self.peers.values().filter(|peer| peer.until.is_some()).count();
        if bounds::STRANGERS_MAX.is_reached_by(called) {
            return;
        }
        if let Some(stranger) = self.strangers.get_mut(&to) {
            stranger.seen_at = now;
            let address = stranger.address.clone();
            self.register_dialer(to, vec![address], Some(now + NON_MEMBER_GRACE));
        }
    }

    /// Whether the outgoing connection to the node is established.
    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_connected)
    }

    /// Records that a peer is alive: a message came from it, or the transfer of a long message made progress.
    pub(crate) fn on_heard(&mut self, now: Micros, from: NodeId) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.heard_at = Some(now);
            peer.unanswered_since = None;
        }
    }

    /// A dialer has connected, or has lost its connection (`reached` is `None`).
    pub(crate) fn on_dialled(
        &mut self,
        now: Micros,
        dialer: DialerId,
        to: NodeId,
        reached: Option<DialledAddresses>,
    ) {
        let Some(peer) = self.peers.get_mut(&to).filter(|peer| peer.dialer == dialer) else {
            return;
        };
        peer.is_connected = reached.is_some();
        peer.unanswered_since = None;
        peer.is_overflowing = false;
        let Some(reached) = reached else {
            // The candidate addresses may have changed since the dialer started.
            if peer.until.is_none() && self.address_book.candidate_addresses(to) != peer.places {
                self.dial_member(to, true);
            }
            return;
        };
        let (at, is_advertised) = (&reached.at, reached.own.as_ref() == Some(&reached.at));
        if let Some(rival) = peer.rival.take().filter(|rival| rival != at && is_advertised) {
            log::warn!(
                "node {to} runs TWICE: at {at}, and as another process at {rival}, which is not contacted. Stop the \
                 one that runs on a copy of the data directory, and keep the copy until the cluster is verified"
            );
        }
        let shunned = self.shunned_addresses().len();
        self.address_book.on_dial_succeeded(now, to, &reached);
        if self.shunned_addresses().len() < shunned {
            self.dial_members(false);
        }
    }

    pub(crate) fn shunned_addresses(&self) -> &BTreeSet<String> {
        self.address_book.shunned()
    }

    /// On the leader, returns the members whose confirmed address differs from the membership, so that it can be
    /// corrected. Also warns if this node has moved and no member connects to it.
    pub(crate) fn check_addresses(
        &mut self,
        now: Micros,
        is_leader: bool,
    ) -> Vec<(NodeId, String)> {
        let is_misplaced = self.address_book.has_own_address_changed();
        if !self.is_call_settled && now.since(self.begun_at) >= NO_INBOUND_WARNING_AFTER {
            self.is_call_settled = true;
            if is_misplaced {
                self.warn_no_inbound_connection();
            }
        }
        if !is_leader {
            return Vec::new();
        }
        if now >= self.ask_at && self.address_book.is_own_address_unconfirmed() {
            self.confirm_own_address(now);
        }
        let is_connected = |node| self.is_connected(node);
        self.address_book.moved_members(now, is_connected)
    }

    /// Reconnects to a member, a different one each time, because its handshake reply contains the address at which it
    /// reaches this node.
    fn confirm_own_address(&mut self, now: Micros) {
        self.ask_at = now + self.ask_interval;
        self.ask_interval = self.ask_interval + self.ask_interval;
        let connected = self.peers.iter().filter(|(_, peer)| peer.is_connected);
        let longest = connected.min_by_key(|(_, peer)| peer.dialer).map(|(node, _)| *node);
        if let Some(node) = longest {
            self.dial_member(node, true);
        }
    }

    fn warn_no_inbound_connection(&self) {
        let (node, own) = (self.this_node, self.own_address());
        let registered = self.address_book.registered_address(node).unwrap_or_default();
        log::warn!(
            "no other member has connected to this node for ten seconds. Its address is {own}, but node {node} is \
             registered at {registered}. Check that they can reach {own}. If they have moved too, start this node \
             with their new addresses, --member N=HOST:PORT. If they run an older release, run `posthaste members \
             move {node} {own}`. If node {node} is running at {registered}, this is a copy of its data directory: \
             stop it"
        );
    }

    /// Lists this node in a view for a peer, which confirms addresses by it. A node that has just joined may not have
    /// the membership with itself yet.
    pub(crate) fn add_own_address(&self, view: &mut ClusterView) {
        if !view.nodes.iter().any(|it| it.node == self.this_node) {
            let address = self.own_address().to_owned();
            view.nodes.push(NodeView { node: self.this_node, address, health: Health::Itself });
        }
    }

    /// The cluster as this node sees it. Leader and followers exchange messages constantly, so silence between them
    /// means unreachable. Between two followers an open connection is enough.
    pub(crate) fn view(&self, now: Micros, status: &Status) -> ClusterView {
        let heard_within = self.heard_within + self.allowance;
        let health = |node: NodeId| {
            if node == self.this_node {
                return Health::Itself;
            }
            let Some(peer) = self.peers.get(&node) else { return Health::Unreachable };
            let is_heard = peer.heard_at.is_some_and(|at| now.since(at) <= heard_within);
            let should_be_heard =
                status.leader == Some(self.this_node) || status.leader == Some(node);
            if is_heard || peer.is_connected && !should_be_heard {
                Health::Reachable
            } else {
                Health::Unreachable
            }
        };
        let nodes = self.address_book.members().map(|node| NodeView {
            node,
            address: self.address_book.address_for_clients(node).to_owned(),
            health: health(node),
        });
        ClusterView {
            leader: status.leader,
            term: status.term,
            membership_index: status.membership_index,
            nodes: nodes.collect(),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
#[path = "peers_tests.rs"]
mod tests;
