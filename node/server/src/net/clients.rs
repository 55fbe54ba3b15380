//! The clients of a node: their connections, and the routing of responses to their pending requests.
//!
//! Owns the engine's request tokens and the identity of each client. Never looks into a request. Next: `driver`, which
//! calls this module.

mod backpressure;

use crate::log;
use crate::log_limit::LogLimit;
use crate::net::connection::ConnectionId;
use crate::net::outbound::Outbound;
use crate::net::proposal_room::ProposalReservation;
use crate::net::responses::ResponseMemory;
use crate::text::escape::Escaped;
use bytes::{Bytes, BytesMut};
use engine::access::{Denied, TokenHash, Who};
use engine::api::{AskError, LimitedResource, Rejection, Token};
use engine::ids::UserId;
use engine::limits::bounds::network as bounds;
use engine::limits::memory_budget::MemoryBudget;
use engine::time::Micros;
use engine::wire::access::{Denial, write_denial};
use engine::wire::client::{Greeting, MachineBuild, Refusal, Welcome};
use engine::wire::operator::{AdminResponse, write_admin_response};
use engine::wire::{self, PROTOCOL_LONG_FRAME_KEEPALIVE, TailCheck};
use queues::wire::ServerFrame;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;

/// A client that is silent for this long is disconnected; live clients ping at least once a second. The OS never
/// detects by itself that a remote machine was switched off.
const CLIENT_IDLE_TIMEOUT: Micros = Micros::from_secs(30);
/// At the connection limit, a client without pending calls is evicted after this much silence.
const IDLE_TIMEOUT_AT_CONNECTION_LIMIT: Micros = Micros::from_secs(2);

/// Connected clients and their unanswered calls.
#[derive(Debug)]
pub(crate) struct Clients {
    connections: BTreeMap<ConnectionId, Client>,
    connections_max: usize,
    /// How many clients are unauthenticated.
    strangers: u64,
    /// The earliest time at which a client can reach [`CLIENT_IDLE_TIMEOUT`].
    silent_at: Micros,
    /// The earliest time at which a client can reach [`IDLE_TIMEOUT_AT_CONNECTION_LIMIT`].
    silent_when_full_at: Micros,
    log_limit: LogLimit,
    /// A separate rate limit for login lines, so that they cannot crowd out the lines about refusals.
    login_limit: LogLimit,
    calls: Vec<Slot>,
    /// The indices of the free slots in `calls`.
    vacant: Vec<u32>,
    pub(crate) responses: Arc<ResponseMemory>,
    /// Whether a client that keeps up has had a response put off, since the last search for stalled readers.
    is_starving: bool,
    stall_check_at: Micros,
}

/// The identity under which a client was admitted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ClientIdentity {
    /// An unauthenticated client, on a node that admits those.
    Anybody,
    Administrator,
    /// A user, and how it authenticated.
    User(UserId, AuthMethod),
}

/// How a user authenticated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AuthMethod {
    Token([u8; 32]),
    /// Authenticated with the secret key that is derived from the token with this hash.
    SecretKey(TokenHash),
    /// Authenticated with a client certificate. Holds the checksum of the name in the certificate.
    Certificate(u64),
}

impl ClientIdentity {
    fn to_principal(self) -> Who {
        match self {
            Self::Anybody => Who::Anybody,
            Self::Administrator => Who::Administrator,
            Self::User(id, _) => Who::User(id),
        }
    }
}

/// A client that has sent its hello, and awaits the greeting that completes the handshake.
#[derive(Debug)]
pub(crate) struct PendingClient {
    pub(crate) connection: ConnectionId,
    pub(crate) address: SocketAddr,
    pub(crate) protocol: u16,
    pub(crate) outbound: Arc<Outbound>,
}

#[derive(Debug)]
struct Client {
    standing: ClientIdentity,
    address: SocketAddr,
    protocol: u16,
    outbound: Arc<Outbound>,
    unanswered: usize,
    heard_at: Micros,
}

/// A slot for a pending call. Its generation is incremented with every use, so that a late response to a cancelled call
/// never reaches the slot's next call.
#[derive(Debug)]
struct Slot {
    generation: u32,
    call: Option<Call>,
    /// The call's reservation from the proposal budget, if the call carries commands.
    share: ProposalReservation,
}

#[derive(Clone, Copy, Debug)]
struct Call {
    connection: ConnectionId,
    /// The client's request number.
    request: u64,
}

fn split_token(token: Token) -> (u32, usize) {
    ((token.0 >> 32) as u32, (token.0 & u64::from(u32::MAX)) as usize)
}

fn make_token(generation: u32, slot: usize) -> Token {
    Token(u64::from(generation) << 32 | slot as u64)
}

impl Clients {
    pub(crate) fn new(connections_max: usize) -> Self {
        Self {
            connections: BTreeMap::new(),
            connections_max,
            strangers: 0,
            silent_at: Micros::ZERO,
            silent_when_full_at: Micros::ZERO,
            log_limit: LogLimit::default(),
            login_limit: LogLimit::default(),
            calls: Vec::new(),
            vacant: Vec::new(),
            responses: Arc::new(ResponseMemory::new(MemoryBudget::of(None))),
            is_starving: false,
            stall_check_at: Micros::ZERO,
        }
    }

    /// Sends a new client its greeting, or refuses it at the connection limit.
    pub(crate) fn on_opened(
        &mut self,
        now: Micros,
        newcomer: PendingClient,
        standing: ClientIdentity,
        welcome: Welcome,
        machine: &MachineBuild,
    ) {
        let PendingClient { connection, address, protocol, outbound } = newcomer;
        let is_full = self.connections.len() >= self.connections_max;
        if bounds::CLIENT_CONNECTIONS_MAX.note_if(is_full) && !self.evict_idle_client(now) {
            let refusal = Refusal::Full { max: self.connections_max as u64 };
            // Rate-limited, because refused clients keep retrying.
            if let Some(suppressed) = self.log_limit.try_admit_line(now) {
                log::warn!(suppressed, "refused the connection from {address}: {refusal}");
            }
            greet(&outbound, &Greeting::Refused(refusal), Bytes::new());
            outbound.finish();
            return;
        }
        greet(&outbound, &Greeting::Welcome(welcome), machine.to_tail(protocol));
        self.strangers += u64::from(standing == ClientIdentity::Anybody);
        let client = Client { standing, address, protocol, outbound, unanswered: 0, heard_at: now };
        self.connections.insert(connection, client);
    }

    /// Sends a new client the reason for its denial, and closes the connection.
    pub(crate) fn deny(&mut self, now: Micros, newcomer: &PendingClient, denial: &Denial) {
        if let Some(suppressed) = self.log_limit.try_admit_line(now) {
            let address = newcomer.address;
            log::warn!(suppressed, "refused the connection from {address}: {}", Escaped(denial));
        }
        let told = newcomer.outbound.append(|out| write_denial(out, denial));
        told.expect("an empty queue takes a frame");
        newcomer.outbound.finish();
    }

    /// The identity under which a client's requests run.
    pub(crate) fn principal(&self, connection: ConnectionId) -> Who {
        self.connections
            .get(&connection)
            .map_or(Who::Anybody, |client| client.standing.to_principal())
    }

    /// The identity and address of the client that waits for the answer to `token`.
    pub(crate) fn caller(&self, token: Token) -> Option<(Who, SocketAddr)> {
        self.client_of(token).map(|client| (client.standing.to_principal(), client.address))
    }

    /// Returns a rejection for a read if its client's send queue is so full that more responses would overflow it and
    /// disconnect the client.
    pub(crate) fn rejection_if_congested(&self, token: Token) -> Option<Rejection> {
        let (used, max) = self.client_of(token)?.outbound.congestion()?;
        Some(Rejection::Full {
            what: LimitedResource::WaitingBytes,
            used: used as u64,
            max: max as u64,
        })
    }

    fn client_of(&self, token: Token) -> Option<&Client> {
        let (generation, slot) = split_token(token);
        let call = self.calls.get(slot).filter(|place| place.generation == generation)?.call?;
        self.connections.get(&call.connection)
    }

    /// The access token with which this client authenticated as a user, if any.
    pub(crate) fn presented_token(&self, connection: ConnectionId) -> Option<[u8; 32]> {
        let standing = self.connections.get(&connection)?.standing;
        if let ClientIdentity::User(_, AuthMethod::Token(token)) = standing {
            Some(token)
        } else {
            None
        }
    }

    /// Logs a denied request.
    pub(crate) fn log_denied(&mut self, now: Micros, token: Token, denied: &Denied) {
        let Some((_, address)) = self.caller(token) else { return };
        if let Some(suppressed) = self.log_limit.try_admit_line(now) {
            tracing::warn!(target: "audit", suppressed, "denied to the client at {address}: {}", Escaped(denied));
        }
    }

    /// Writes a login to the audit log.
    pub(crate) fn audit_login(&mut self, now: Micros, connection: ConnectionId, user: &str) {
        let Some(client) = self.connections.get(&connection) else { return };
        if let Some(suppressed) = self.login_limit.try_admit_line(now) {
            tracing::info!(target: "audit", suppressed, "{user} connected from {}", client.address);
        }
    }

    /// Writes a client's change to the audit log, without a rate limit.
    pub(crate) fn audit(&self, connection: ConnectionId, deed: &impl Display) {
        let Some(client) = self.connections.get(&connection) else { return };
        tracing::info!(target: "audit", suppressed = 0, "{} from {}", Escaped(deed), client.address);
    }

    /// The number of unauthenticated clients.
    pub(crate) fn unauthenticated_count(&self) -> u64 {
        self.strangers
    }

    /// The addresses of unauthenticated clients.
    pub(crate) fn unauthenticated_addresses(&self) -> Vec<String> {
        let strangers =
            self.connections.values().filter(|it| it.standing == ClientIdentity::Anybody);
        strangers.map(|client| client.address.to_string()).collect()
    }

    /// Disconnects the clients for which `may_stay` is false.
    pub(crate) fn disconnect_unless(&self, may_stay: impl Fn(ClientIdentity) -> bool) {
        let gone = self.connections.values().filter(|client| !may_stay(client.standing));
        gone.for_each(|client| {
            tracing::info!(target: "audit", "disconnected the client at {}: its access was revoked", client.address);
            client.outbound.abort();
        });
    }

    /// Records traffic from a client, pings included.
    pub(crate) fn on_heard(&mut self, now: Micros, connection: ConnectionId) {
        if let Some(client) = self.connections.get_mut(&connection) {
            client.heard_at = now;
        }
    }

    /// Sends an unsolicited pong to a client whose long frame is still arriving, since its pings wait behind the frame.
    pub(crate) fn on_upload_progress(&mut self, now: Micros, connection: ConnectionId) {
        let Some(client) = self.connections.get_mut(&connection) else { return };
        client.heard_at = now;
        if client.protocol >= PROTOCOL_LONG_FRAME_KEEPALIVE {
            client.append(|out| write(out, &ServerFrame::Pong(0)));
        }
    }

    /// Disconnects silent clients. Their tasks report the close as usual.
    pub(crate) fn expire(&mut self, now: Micros) {
        self.disconnect_stalled_readers(now);
        if now < self.silent_at {
            return;
        }
        let mut ended = 0;
        let mut oldest = now;
        for client in self.connections.values_mut() {
            if now.since(client.heard_at) >= CLIENT_IDLE_TIMEOUT {
                client.outbound.abort();
                client.heard_at = now;
                ended += 1;
            }
            oldest = oldest.min(client.heard_at);
        }
        self.silent_at = oldest + CLIENT_IDLE_TIMEOUT;
        if ended > 0 {
            let seconds = CLIENT_IDLE_TIMEOUT.as_millis() / 1_000;
            log::info!("closed the connections of {ended} clients after {seconds} s of inactivity");
        }
    }

    /// Disconnects the client that has been idle longest, if it seems to be dead.
    fn evict_idle_client(&mut self, now: Micros) -> bool {
        if now < self.silent_when_full_at {
            return false;
        }
        let idle = self.connections.iter().filter(|(_, client)| client.unanswered == 0);
        let oldest = idle.min_by_key(|(_, client)| client.heard_at);
        let (connection, heard_at) =
            oldest.map_or((None, now), |(it, client)| (Some(*it), client.heard_at));
        if now.since(heard_at) < IDLE_TIMEOUT_AT_CONNECTION_LIMIT {
            self.silent_when_full_at = heard_at + IDLE_TIMEOUT_AT_CONNECTION_LIMIT;
            return false;
        }
        let client = connection.and_then(|connection| self.remove(connection));
        client.expect("a silent client was found above").outbound.abort();
        true
    }

    fn remove(&mut self, connection: ConnectionId) -> Option<Client> {
        let client = self.connections.remove(&connection)?;
        self.strangers -= u64::from(client.standing == ClientIdentity::Anybody);
        Some(client)
    }

    /// Removes a client, and appends the tokens of its unanswered calls to `forgotten`.
    pub(crate) fn on_closed(&mut self, connection: ConnectionId, forgotten: &mut Vec<Token>) {
        let Some(client) = self.remove(connection) else { return };
        if client.unanswered == 0 {
            return;
        }
        for slot in 0..self.calls.len() {
            if self.calls[slot].call.is_some_and(|call| call.connection == connection) {
                let token = make_token(self.calls[slot].generation, slot);
                self.free_slot(slot);
                forgotten.push(token);
            }
        }
        assert_eq!(forgotten.len(), client.unanswered);
    }

    /// Ends a client's call without an answer, and returns its token if it was still pending.
    pub(crate) fn forget(&mut self, connection: ConnectionId, request: u64) -> Option<Token> {
        let token = self.token_of(connection, request)?;
        self.end_call(token).map(|_| token)
    }

    /// The token of a pending call.
    pub(crate) fn token_of(&self, connection: ConnectionId, request: u64) -> Option<Token> {
        let is_meant = |call: Call| (call.connection, call.request) == (connection, request);
        let slot = self.calls.iter().position(|place| place.call.is_some_and(is_meant))?;
        Some(make_token(self.calls[slot].generation, slot))
    }

    /// Allocates the request token for a new call; `None` if the connection is gone already.
    pub(crate) fn on_call(&mut self, connection: ConnectionId, request: u64) -> Option<Token> {
        self.connections.get_mut(&connection)?.unanswered += 1;
        let slot = self.vacant.pop().map_or(self.calls.len(), |slot| slot as usize);
        if slot == self.calls.len() {
            self.calls.push(Slot {
                generation: 0,
                call: None,
                share: ProposalReservation::default(),
            });
        }
        let place = &mut self.calls[slot];
        assert!(place.call.is_none());
        place.call = Some(Call { connection, request });
        Some(make_token(place.generation, slot))
    }

    /// Keeps the reservation `share` of the proposal budget until the call with this new `token` ends.
    pub(crate) fn hold_reservation(&mut self, token: Token, share: ProposalReservation) {
        self.calls[split_token(token).1].share = share;
    }

    /// Answers the call of `token`, unless it was cancelled. Both writers get the client's request number. `put_off`
    /// is used if there is no memory for the response.
    pub(crate) fn respond(
        &mut self,
        token: Token,
        write: impl FnOnce(&mut BytesMut, u64),
        put_off: impl FnOnce(&mut BytesMut, u64),
    ) {
        let budget = self.response_budget();
        if let Some((request, client)) = self.end_call(token)
            && !client.try_append(budget, |out| write(out, request))
        {
            client.append(|out| put_off(out, request));
            self.is_starving |= client.keeps_up();
        }
    }

    /// Frees the slot of `token`, and returns its request number and client; `None` if the call was cancelled.
    fn end_call(&mut self, token: Token) -> Option<(u64, &Client)> {
        let (generation, slot) = split_token(token);
        let place = self.calls.get(slot)?;
        let call = place.call.filter(|_| place.generation == generation)?;
        self.free_slot(slot);
        let client = self.connections.get_mut(&call.connection).expect("a call has a client");
        client.unanswered -= 1;
        Some((call.request, client))
    }

    /// Answers the call of `token` with an error.
    pub(crate) fn refuse(&mut self, token: Token, error: AskError) {
        if let Some((request, client)) = self.end_call(token) {
            client.append(|out| write_admin_response(out, request, &AdminResponse::Refused(error)));
        }
    }

    /// Answers an admin request that was handled at once, without a request token.
    pub(crate) fn send_admin_response(
        &self,
        connection: ConnectionId,
        request: u64,
        told: &AdminResponse,
    ) {
        if let Some(client) = self.connections.get(&connection) {
            let budget = self.response_budget();
            if !client.try_append(budget, |out| write_admin_response(out, request, told)) {
                client.append(|out| {
                    write_admin_response(
                        out,
                        request,
                        &AdminResponse::Refused(budget.rejection().into()),
                    )
                });
            }
        }
    }

    /// Sends a client a frame that is not the answer to a pending call.
    pub(crate) fn send(&self, connection: ConnectionId, frame: &ServerFrame) {
        if let Some(client) = self.connections.get(&connection) {
            client.append(|out| write(out, frame));
        }
    }

    /// Sends a frame to every client.
    pub(crate) fn broadcast(&self, frame: &ServerFrame) {
        if self.connections.is_empty() {
            return;
        }
        let mut bytes = BytesMut::new();
        write(&mut bytes, frame);
        for client in self.connections.values() {
            client.append(|out| out.extend_from_slice(&bytes));
        }
    }

    fn free_slot(&mut self, slot: usize) {
        let place = &mut self.calls[slot];
        (place.call, place.share) = Default::default();
        place.generation = place.generation.wrapping_add(1);
        self.vacant.push(u32::try_from(slot).expect("fewer calls than the engine's bound"));
    }
}

impl Client {
    fn append(&self, write: impl FnOnce(&mut BytesMut)) {
        if let Err(overflow) = self.outbound.append(write) {
            // The client's pending calls are dropped when the connection's task reports the end.
            let (address, waiting) = (self.address, overflow.waiting);
            log::warn!(
                "disconnected the slow client at {address}: {waiting} bytes of responses are unread"
            );
            self.outbound.abort();
        }
    }
}

/// Sends the greeting: the server's handshake reply, and the first frame on a connection.
pub(crate) fn greet(outbound: &Outbound, greeting: &Greeting, tail: Bytes) {
    outbound
        .append(|out| wire::write_frame(out, greeting, &[tail], TailCheck::Frame))
        .expect("an empty queue takes a frame");
}

fn write(out: &mut BytesMut, frame: &ServerFrame) {
    wire::write_frame(out, frame, &[], TailCheck::Frame);
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use engine::api::Response;
    use engine::wire::client::{ClusterView, write_response};

    fn address() -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], 4_000))
    }

    fn welcome() -> Welcome {
        Welcome {
            protocol: 1,
            cluster: engine::ids::ClusterId([1; 16]),
            node: engine::ids::NodeId(1),
            view: ClusterView::default(),
        }
    }

    fn connect(clients: &mut Clients, connection: u64) -> Arc<Outbound> {
        come(clients, at(0), connection)
    }

    fn come(clients: &mut Clients, now: Micros, connection: u64) -> Arc<Outbound> {
        let outbound = Arc::new(Outbound::open(1_000));
        let (connection, address) = (ConnectionId(connection), address());
        let newcomer =
            PendingClient { connection, address, protocol: 1, outbound: outbound.clone() };
        clients.on_opened(now, newcomer, ClientIdentity::Anybody, welcome(), &MachineBuild::QUEUES);
        outbound
    }

    fn say_ready(out: &mut BytesMut, request: u64) {
        write_response::<()>(out, request, Response::Ready);
    }

    fn at(seconds: u64) -> Micros {
        Micros::from_secs(seconds)
    }

    #[test]
    fn a_client_that_was_silent_for_thirty_seconds_is_gone_and_one_that_pings_is_not() {
        let mut clients = Clients::new(10);
        let gone = connect(&mut clients, 1);
        let there = connect(&mut clients, 2);
        for second in 0..30 {
            clients.on_heard(at(second), ConnectionId(2));
            clients.expire(at(second));
            assert!(gone.is_open(), "after {second} s");
        }
        clients.expire(at(30));
        assert_eq!((gone.is_open(), there.is_open()), (false, true));
        clients.expire(at(59));
        assert!(!there.is_open());
    }

    #[test]
    fn an_uploading_client_stays_connected_and_gets_pongs_if_it_expects_them() {
        for (protocol, is_told) in
            [(PROTOCOL_LONG_FRAME_KEEPALIVE - 1, false), (PROTOCOL_LONG_FRAME_KEEPALIVE, true)]
        {
            let mut clients = Clients::new(1);
            let outbound = connect(&mut clients, 1);
            clients.connections.get_mut(&ConnectionId(1)).unwrap().protocol = protocol;
            outbound.take_has_appended_flag();
            clients.on_upload_progress(at(29), ConnectionId(1));
            clients.expire(at(30));
            assert_eq!((outbound.is_open(), outbound.take_has_appended_flag()), (true, is_told));
        }
    }

    #[test]
    fn at_the_connection_limit_an_idle_client_without_pending_calls_is_evicted() {
        let mut clients = Clients::new(2);
        let (silent, waiting) = (connect(&mut clients, 1), connect(&mut clients, 2));
        clients.on_call(ConnectionId(2), 1).unwrap();
        let mut come = |second, connection| come(&mut clients, at(second), connection).is_open();
        assert!(!come(1, 3), "it may be there");
        assert!(come(2, 4));
        assert_eq!((silent.is_open(), waiting.is_open()), (false, true));
        assert!(!come(3, 5), "the new one is there, and the other one waits for an answer");
    }

    #[test]
    fn a_client_over_the_connection_limit_is_refused_and_disconnected() {
        let mut clients = Clients::new(1);
        assert!(connect(&mut clients, 1).is_open());
        assert!(!connect(&mut clients, 2).is_open());
        assert_eq!(clients.on_call(ConnectionId(2), 1), None);
        clients.on_closed(ConnectionId(1), &mut Vec::new());
        assert!(connect(&mut clients, 3).is_open());
    }

    #[test]
    fn closing_a_client_returns_exactly_its_pending_calls() {
        let mut clients = Clients::new(10);
        connect(&mut clients, 1);
        connect(&mut clients, 2);
        let first = clients.on_call(ConnectionId(1), 70).unwrap();
        let answered = clients.on_call(ConnectionId(1), 71).unwrap();
        let others = clients.on_call(ConnectionId(2), 70).unwrap();
        clients.respond(answered, say_ready, say_ready);
        let mut forgotten = Vec::new();
        clients.on_closed(ConnectionId(1), &mut forgotten);
        assert_eq!(forgotten, [first]);
        assert_ne!(first, others);
    }

    #[test]
    fn a_late_answer_to_a_forgotten_call_reaches_nobody() {
        let mut clients = Clients::new(10);
        connect(&mut clients, 1);
        connect(&mut clients, 2);
        let late = clients.on_call(ConnectionId(1), 1).unwrap();
        clients.on_closed(ConnectionId(1), &mut Vec::new());
        let next = clients.on_call(ConnectionId(2), 1).unwrap();
        assert_eq!(split_token(late).1, split_token(next).1, "the slot is used again");
        clients.respond(late, say_ready, say_ready);
        assert_eq!(clients.connections[&ConnectionId(2)].unanswered, 1);
        clients.respond(next, say_ready, say_ready);
        assert_eq!(clients.connections[&ConnectionId(2)].unanswered, 0);
    }

    #[test]
    fn a_client_that_never_reads_is_disconnected() {
        let mut clients = Clients::new(10);
        let outbound = connect(&mut clients, 1);
        for request in 0..1_000 {
            clients.send(ConnectionId(1), &ServerFrame::Pong(request));
        }
        assert!(!outbound.is_open());
    }
}
