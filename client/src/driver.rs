//! The background task of a client: one future that owns the connections, the session, the unsequenced requests and the
//! deadlines.
//!
//! Each turn handles all pending input (frames, calls, timers) and then writes the output, so a batch of any size costs
//! one wake-up, one read and one write, and needs no lock. Commands that queue up while earlier blocks are in flight
//! form the next block; there is no linger timer. The task stops when every handle is dropped and every call is
//! answered.
//! Next: `sequenced` and `waits` for commands, `unsequenced` for requests outside the session, `peers` for the connections.

mod batch_ids;
mod denial;
#[cfg(feature = "sim")]
mod report;
mod sequenced;
mod unsequenced;
mod waits;

use crate::entropy::Entropy;
use crate::handover::{CommandCall, IdempotentRequest, Payload, Route, WaitingCaller, micros};
use crate::leadership::{Leadership, OVERLOAD_RETRY_DELAY, REDIRECT_RETRY_DELAY};
use crate::options::{Cluster, Node, Options};
use crate::pass::Pass;
use crate::peers::{LinkId, PeerEvent, Peers};
use crate::sending_clock::SendTimestampClock;
use crate::session::{CommandOutcome, Window};
use crate::tls::HandshakeFailure;
use crate::withdrawal::Withdrawal;
use bytes::Bytes;
use engine::api::{AskError, Rejection};
use engine::ids::{LogIndex, NodeId};
use engine::state_machine::MachineName;
use engine::time::{Micros, Now};
use engine::wire::client::{ClusterView, NodeView, join_response};
use engine::wire::operator::{self, AdminRequest, AdminResponse};
use queues::wire::{Answer, ServerFrame, read_server_frame};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, Sleep};
use unsequenced::{OutgoingFrame, UnsequencedRequests};
use waits::WaitSessions;

/// After this long without a known leader, requests are sent to the nodes round-robin.
const LEADER_GUESS_DELAY: Duration = Duration::from_millis(60);

/// The part of the background task's state that `Client` handles can read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct DriverStatus {
    pub(crate) cluster: Cluster,
    /// Each failing address with its last error.
    pub(crate) troubles: Vec<(String, String)>,
    /// The members that cannot be talked to, although something answers at their address.
    pub(crate) handshake_failures: Vec<(NodeId, HandshakeFailure)>,
    /// Every address has failed in a way that an immediate retry will not fix.
    pub(crate) is_nobody_there: bool,
    /// A name lookup is pending.
    pub(crate) is_resolving: bool,
    /// The reason, if the cluster denies this client access.
    pub(crate) denial: Option<String>,
    /// The longest round trip to a connected node.
    pub(crate) round_trip: Duration,
}

/// The channel ends through which `Client` handles talk to the background task.
#[derive(Clone, Debug)]
pub(crate) struct DriverChannels {
    pub(crate) commands: mpsc::Sender<CommandCall>,
    pub(crate) asks: mpsc::Sender<IdempotentRequest>,
    /// Notifies the background task that calls were cancelled.
    pub(crate) withdrawals: mpsc::Sender<()>,
    pub(crate) keeps_to_leader: Arc<AtomicBool>,
    pub(crate) published: watch::Receiver<DriverStatus>,
    /// Set once a node has announced that it replicates no queues.
    pub(crate) custom_machine: Arc<OnceLock<MachineName>>,
}

enum Session {
    /// No session is open. `opening` is the id of the open-session request, while one is in flight.
    Closed { opening: Option<u64> },
    /// The session is open; its sliding window tracks the unanswered commands.
    Open(Window<WaitingCaller>),
    /// The close request is being written; `until` is its deadline.
    Closing { until: Instant },
}

pub(crate) struct Driver {
    options: Options,
    entropy: Arc<Entropy>,
    commands: mpsc::Receiver<CommandCall>,
    asks_intake: mpsc::Receiver<IdempotentRequest>,
    withdrawals: mpsc::Receiver<()>,
    keeps_to_leader: Arc<AtomicBool>,
    published: watch::Sender<DriverStatus>,
    custom_machine: Arc<OnceLock<MachineName>>,
    peers: Peers,
    leadership: Leadership,
    /// The connection last used for command batches and other requests to the leader.
    target: Option<LinkId>,
    /// Commands that have no sequence number yet.
    waiting: VecDeque<CommandCall>,
    session: Session,
    waits: WaitSessions,
    /// The expected body bytes of one receive, estimated from recent receives.
    receive_bytes: usize,
    /// For each unanswered block, the tokens of its large commands; see [`Withdrawal::hold`].
    large_commands: VecDeque<Vec<Withdrawal>>,
    asks: UnsequencedRequests,
    clock: SendTimestampClock,
    /// The origin of monotonic time for `clock`.
    started_at: Instant,
    requests: u64,
    /// End of the back-off after a refusal. Until then only requests for a specific node are sent.
    paused_until: Option<Instant>,
    /// Why the latest response lacked message bodies, if it did; quoted in timeout errors.
    body_trouble: Option<String>,
    /// While no leader is known: when to try an arbitrary node instead.
    guess_at: Option<Instant>,
    /// Round-robin counter for reads that any node may answer.
    round_robin: usize,
    /// The earliest time at which any pending call can time out.
    next_overdue: Option<Instant>,
    sleep: Option<Pin<Box<Sleep>>>,
    intake: Vec<CommandCall>,
    needs_publish: bool,
    /// Whether any node has answered since the client was created.
    has_answer: bool,
    handles_gone: bool,
    #[cfg(feature = "sim")]
    number: u64,
}

impl Driver {
    pub(crate) fn new(
        addresses: &[String],
        options: Options,
        pass: Option<Arc<Pass>>,
        entropy: Arc<Entropy>,
        machine: Option<MachineName>,
    ) -> (Self, DriverChannels) {
        let (commands_in, commands) = mpsc::channel(options.max_commands_in_flight());
        let (asks_in, asks_intake) = mpsc::channel(options.max_commands_in_flight());
        let (published, published_out) = watch::channel(DriverStatus::default());
        let (withdrawals_in, withdrawals) = mpsc::channel(1);
        let ports = DriverChannels {
            commands: commands_in,
            asks: asks_in,
            withdrawals: withdrawals_in,
            keeps_to_leader: Arc::default(),
            published: published_out,
            custom_machine: Arc::new(machine.clone().map(OnceLock::from).unwrap_or_default()),
        };
        let driver = Self {
            peers: Peers::new(addresses, &options, pass, Arc::clone(&entropy)).for_machine(machine),
            options,
            entropy,
            commands,
            asks_intake,
            withdrawals,
            keeps_to_leader: ports.keeps_to_leader.clone(),
            published,
            custom_machine: ports.custom_machine.clone(),
            leadership: Leadership::default(),
            target: None,
            waiting: VecDeque::new(),
            session: Session::Closed { opening: None },
            waits: WaitSessions::default(),
            receive_bytes: 0,
            large_commands: VecDeque::new(),
            asks: UnsequencedRequests::default(),
            clock: SendTimestampClock::default(),
            started_at: Instant::now(),
            requests: 0,
            paused_until: None,
            body_trouble: None,
            guess_at: None,
            round_robin: 0,
            next_overdue: None,
            sleep: None,
            intake: Vec::new(),
            needs_publish: false,
            has_answer: false,
            handles_gone: false,
            #[cfg(feature = "sim")]
            number: crate::beliefs::next_client_number(),
        };
        (driver, ports)
    }

    fn run_event_loop_turn(&mut self, cx: &mut Context<'_>, now: Instant) {
        self.peers.poll(cx, now);
        while let Some(event) = self.peers.events().pop_front() {
            self.on_event(now, event);
        }
        self.receive_new_calls(cx, now);
        self.fail_timed_out(now);
        if self.keeps_to_leader.load(Ordering::Relaxed) {
            let leader = self.leadership.leader().and_then(|leader| self.peers.link_to(leader));
            self.peers.keep_only_leader_connection(leader, self.is_work_left(), now);
        }
        self.switch_to_leader_connection(now);
        self.end_unwanted_waits();
        if self.paused_until.is_none_or(|until| until <= now) {
            self.paused_until = None;
            self.send_session_requests(now);
        }
        self.send_unsequenced(now);
        self.fail_as_denied(now);
        self.fail_if_cluster_is_replaced();
        self.peers.poll_write(cx, now);
        if !self.peers.events().is_empty() {
            cx.waker().wake_by_ref();
        }
        self.publish_status();
    }

    fn on_event(&mut self, now: Instant, event: PeerEvent) {
        match event {
            PeerEvent::Up { welcome, machine } => {
                if let Some(machine) = machine.filter(|it| *it != MachineName::Queues) {
                    self.custom_machine.get_or_init(|| machine);
                }
                self.has_answer = true;
                self.on_view(now, welcome.view);
            }
            PeerEvent::Down { link } => self.on_connection_closed(now, link),
            PeerEvent::Frame { node, frame, .. } if operator::is_admin_response(&frame) => {
                // An unreadable answer is ignored; its request stays pending.
                if let Ok((request, told)) = operator::read_admin_response(&frame) {
                    let time = if let AdminResponse::Now(time) = &told { *time } else { None };
                    if self.clock.on_admin_response(
                        self.now(),
                        request,
                        time.map(|time| time.claim),
                    ) {
                        return;
                    }
                    if let AdminResponse::Refused(AskError::Rejected(rejection)) = &told {
                        self.on_rejection(now, node, rejection);
                    }
                    self.asks.on_admin_response(now, request, told);
                }
            }
            PeerEvent::Frame { link, node, frame } => {
                let taken = read_server_frame(&frame).map_err(|error| error.to_string());
                let taken =
                    taken.and_then(|(frame, bodies)| self.on_frame(now, link, node, frame, bodies));
                if let Err(trouble) = taken {
                    self.peers.disconnect(link, trouble, now);
                    self.on_connection_closed(now, link);
                }
            }
        }
    }

    fn on_connection_closed(&mut self, now: Instant, link: LinkId) {
        self.needs_publish = true;
        self.body_trouble = None;
        self.asks.on_connection_lost(link);
        if self.target == Some(link) {
            self.clear_leader_connection(now);
        }
        self.peers.sync_member_addresses(now);
    }

    fn on_view(&mut self, now: Instant, view: ClusterView) {
        self.needs_publish = true;
        let before = self.leadership.leader();
        self.leadership.on_view(&view);
        if self.leadership.leader() != before {
            let (leader, term) = (self.leadership.leader(), self.leadership.term());
            tracing::debug!(?leader, %term, "leader changed");
        }
        self.peers.on_view(view, now);
    }

    fn on_served_by_leader(&mut self, node: NodeId) {
        self.leadership.on_served(node);
        self.needs_publish |= self.published.borrow().cluster.leader != self.leadership.leader();
    }

    /// Updates the presumed leader and the retry delay after a node has rejected a request.
    fn on_rejection(&mut self, now: Instant, node: NodeId, rejection: &Rejection) {
        if let Some(pause) = self.leadership.on_rejection(node, rejection) {
            self.paused_until = Some(now + self.entropy.jittered(pause));
        }
    }

    fn on_frame(
        &mut self,
        now: Instant,
        link: LinkId,
        node: NodeId,
        frame: ServerFrame,
        bodies: Vec<Bytes>,
    ) -> Result<(), String> {
        match frame {
            ServerFrame::View(view) => self.on_view(now, view),
            ServerFrame::Pong(_) => {}
            ServerFrame::Status { request, status } => {
                let leader = status.leader;
                if !self.asks.on_status(now, request, *status) {
                    self.leadership.on_not_leader(node, leader);
                }
            }
            ServerFrame::Response { request, answer, .. } => {
                self.observe_answer(now, node, &answer);
                if let Some(route) = self.asks.route_if_raw(request) {
                    if route == Route::Leader
                        && matches!(answer, Answer::Answer { .. } | Answer::Invalid { .. })
                    {
                        self.on_served_by_leader(node);
                    }
                    // The caller may ask for the leader as soon as it has the answer.
                    self.publish_status();
                    self.asks.on_raw_answer(request, answer, bodies);
                    return Ok(());
                }
                if let Answer::Invalid { command, reply } = &answer
                    && self.custom_machine.get().is_some()
                    && self.target == Some(link)
                {
                    let refusal = CommandOutcome::RefusedByMachine(reply.clone(), bodies);
                    return self.on_refusal_by_machine(request, *command as usize, refusal);
                }
                let response = join_response(answer, bodies);
                if self.asks.is_sent(request) {
                    self.asks.on_response(now, node, request, response);
                } else if self.target == Some(link)
                    && let Some(response) = self.waits.on_response(now, request, response)
                {
                    self.on_session_response(request, response)?;
                }
            }
        }
        Ok(())
    }

    /// Updates the presumed leader and the retry delay.
    fn observe_answer(&mut self, now: Instant, node: NodeId, answer: &Answer) {
        self.body_trouble = None;
        match answer {
            Answer::Applied { .. } | Answer::SessionOpened(_) | Answer::Changed { .. } => {
                self.on_served_by_leader(node)
            }
            Answer::Rejected(rejection) => self.on_rejection(now, node, rejection),
            // The node still leads, and had no memory for the response.
            Answer::Unknown { leader } if *leader == Some(node) => {
                self.paused_until = Some(now + self.entropy.jittered(OVERLOAD_RETRY_DELAY));
            }
            Answer::Unknown { leader } => self.leadership.on_not_leader(node, *leader),
            Answer::BodyMissing { entry, is_lost } => {
                self.on_body_missing(now, node, *entry, *is_lost)
            }
            _ => {}
        }
    }

    /// Handles a call that took effect, but whose response lacks a message body that the node cannot read. The call is
    /// retried until its deadline.
    fn on_body_missing(&mut self, now: Instant, node: NodeId, entry: LogIndex, is_lost: bool) {
        self.body_trouble = Some(if is_lost {
            format!("message data lost: no node has log entry {entry}")
        } else {
            format!(
                "node {node} is still fetching log entry {entry}, which contains a requested message"
            )
        });
        self.paused_until = Some(now + self.entropy.jittered(REDIRECT_RETRY_DELAY));
    }

    fn receive_new_calls(&mut self, cx: &mut Context<'_>, now: Instant) {
        while self.withdrawals.poll_recv(cx) == Poll::Ready(Some(())) {
            self.next_overdue = Some(now);
        }
        let mut commands_gone = false;
        while !commands_gone && self.waiting.len() < self.options.max_commands_in_flight() {
            let room = self.options.max_commands_in_flight() - self.waiting.len();
            match self.commands.poll_recv_many(cx, &mut self.intake, room) {
                Poll::Pending => break,
                Poll::Ready(taken) => commands_gone = taken == 0,
            }
            for call in self.intake.drain(..) {
                let end = if call.caller.is_withdrawn() { now } else { call.caller.deadline };
                self.next_overdue = Some(earlier_deadline(self.next_overdue, end));
                match call.payload {
                    Payload::Waiting(command, wait) => self.waits.add(command, wait, call.caller),
                    _ => self.waiting.push_back(call),
                }
            }
        }
        let mut asks_gone = false;
        while self.asks.waiting_request_count() < self.options.max_commands_in_flight() {
            match self.asks_intake.poll_recv(cx) {
                Poll::Pending => break,
                Poll::Ready(None) => {
                    asks_gone = true;
                    break;
                }
                Poll::Ready(Some(call)) => {
                    let end =
                        if call.is_timed_out_or_cancelled(now) { now } else { call.deadline() };
                    self.next_overdue = Some(earlier_deadline(self.next_overdue, end));
                    self.asks.push(call);
                }
            }
        }
        self.handles_gone = commands_gone && asks_gone;
    }

    /// Fails the calls whose deadline has passed, or that were cancelled.
    fn fail_timed_out(&mut self, now: Instant) {
        if self.next_overdue.is_none_or(|at| at > now) {
            return;
        }
        let trouble = self.timeout_reason();
        for call in std::mem::take(&mut self.waiting) {
            if call.caller.deadline <= now || call.caller.is_withdrawn() {
                call.caller.reject_as_timed_out(&trouble);
            } else {
                self.waiting.push_back(call);
            }
        }
        self.asks.fail_timed_out(now, |route| match route {
            Route::Node(node) => self.peers.describe_node_failure(node),
            Route::Leader | Route::Anybody => trouble.clone(),
        });
        self.waits.remove_callers(
            |caller| caller.deadline <= now,
            |caller, may_be_applied| match may_be_applied {
                true => caller.fail_with_unknown_outcome(&trouble),
                false => caller.reject_as_timed_out(&trouble),
            },
        );
        let waiting = self.waiting.iter().map(|call| &call.caller).chain(self.waits.callers());
        let waiting = waiting.map(|caller| caller.deadline);
        let mut next = waiting.chain(self.asks.deadlines()).min();
        if let Session::Open(window) = &mut self.session {
            let is_over = |caller: &WaitingCaller| {
                caller.deadline <= now || caller.is_withdrawn() && !caller.is_receiver
            };
            window.remove_callers(is_over, |caller| caller.fail_with_unknown_outcome(&trouble));
            window.withdraw(WaitingCaller::is_withdrawn);
            next = window.callers().map(|caller| caller.deadline).chain(next).min();
        }
        self.next_overdue = next;
        // Any missing message body was reported in the timeout errors above, so forget it. If the body is still
        // missing, the next response records that again.
        self.body_trouble = None;
    }

    /// The likely reason why calls are unanswered, for error messages.
    fn timeout_reason(&self) -> String {
        let trouble = match &self.body_trouble {
            Some(body_trouble) => body_trouble.clone(),
            None => self.peers.describe_leader_failure(self.leadership.leader()),
        };
        trouble + &self.peers.describe_dial_errors()
    }

    fn clear_leader_connection(&mut self, now: Instant) {
        self.target = None;
        self.waits.interrupt(now);
        match &mut self.session {
            Session::Open(window) => window.rewind(),
            Session::Closed { opening } => *opening = None,
            Session::Closing { .. } => {}
        }
    }

    fn leader_link(&self) -> Option<LinkId> {
        self.peers.link_to(self.leadership.presumed_leader()?)
    }

    /// Switches to the leader's connection. If no leader is known for a while, tries the nodes round-robin.
    fn switch_to_leader_connection(&mut self, now: Instant) {
        let is_lost = self.leadership.leader().is_none() && self.leader_link().is_none();
        if is_lost && self.is_work_left() {
            let guess_at = *self
                .guess_at
                .get_or_insert_with(|| now + self.entropy.jittered(LEADER_GUESS_DELAY));
            if guess_at <= now {
                self.guess_at = None;
                if let Some(node) = self.peers.next_round_robin() {
                    self.leadership.set_leader_guess(node);
                }
            }
        } else {
            self.guess_at = None;
        }
        // Stay with the previous connection until a leader is reachable: its node may still answer requests in flight.
        if let Some(link) = self.leader_link()
            && self.target != Some(link)
        {
            self.clear_leader_connection(now);
            self.asks.on_leader_change(link);
            self.target = Some(link);
        }
    }

    fn send_unsequenced(&mut self, now: Instant) {
        let (candidate, leader) = (self.leadership.presumed_leader(), self.leadership.leader());
        let ready = self.paused_until.is_none();
        let (peers, round_robin) = (&mut self.peers, &mut self.round_robin);
        let link_to = |peers: &Peers, node| Some((node, peers.link_to(node)?));
        self.asks.send(now, leader, &mut self.requests, |route| match route {
            Route::Node(node) => link_to(peers, node),
            Route::Leader => link_to(peers, candidate.filter(|_| ready)?),
            Route::Anybody if ready => {
                // Round-robin over the other nodes, to offload the leader.
                let others: Vec<NodeId> =
                    peers.connected().filter(|node| Some(*node) != leader).collect();
                *round_robin = round_robin.wrapping_add(1);
                let node = others.get(*round_robin % others.len().max(1)).copied();
                link_to(peers, node.or(leader)?)
            }
            Route::Anybody => None,
        });
        for (link, outgoing) in self.asks.take_outbound() {
            match outgoing {
                OutgoingFrame::Frame(frame, tail) => peers.write(link, &frame, &[tail]),
                // A node too old to support cancellation keeps the watch (long poll) open until it times out.
                OutgoingFrame::Unwatch(request) => {
                    peers.write_admin_request(link, request, &AdminRequest::Unwatch { request });
                }
                OutgoingFrame::Question(node, request, question) => {
                    if !peers.write_admin_request(link, request, &question) {
                        self.asks.on_unsupported_by_node(node, request);
                    }
                }
            }
        }
    }

    /// Reads this machine's clocks.
    fn now(&self) -> Now {
        Now {
            monotonic: micros(self.started_at.elapsed()),
            wall: Micros::from_millis((self.options.now_millis)()),
            wall_error: Micros::ZERO,
        }
    }

    fn is_work_left(&self) -> bool {
        let in_session = match &self.session {
            Session::Open(window) => window.callers().next().is_some(),
            Session::Closed { .. } => false,
            Session::Closing { .. } => true,
        };
        in_session || self.has_requests() || self.waits.is_busy()
    }

    /// Whether a caller waits, apart from those in the window.
    fn has_requests(&self) -> bool {
        !self.waiting.is_empty() || !self.asks.is_empty() || self.waits.callers().next().is_some()
    }

    fn is_finished(&self, now: Instant) -> bool {
        if !self.handles_gone || self.has_requests() {
            return false;
        }
        match &self.session {
            Session::Closed { .. } => true,
            // Without a leader the session cannot be closed; it will expire.
            Session::Open(window) => {
                window.callers().next().is_none() && self.leader_link().is_none()
            }
            Session::Closing { until } => {
                now >= *until || self.target.is_none_or(|link| self.peers.is_flushed(link))
            }
        }
    }

    fn publish_status(&mut self) {
        let published = self.published.borrow();
        let is_connecting = published.cluster.cluster.is_none();
        // A failed dial is no event, so it does not set `needs_publish`.
        let has_new_failure =
            !self.peers.handshake_failures().eq(published.handshake_failures.iter().copied());
        drop(published);
        if !std::mem::take(&mut self.needs_publish) && !is_connecting && !has_new_failure {
            return;
        }
        let leader = self.leadership.leader();
        let node = |member: &NodeView| Node {
            node: member.node,
            address: member.address.clone(),
            leader: leader == Some(member.node),
            connected: self.peers.link_to(member.node).is_some(),
            health: member.health,
        };
        let mut nodes: Vec<Node> = self.peers.members().iter().map(node).collect();
        nodes.sort_by_key(|node| node.node);
        let news = DriverStatus {
            cluster: Cluster {
                // Even if the options name the cluster id, report it only once a node has answered.
                cluster: self.peers.cluster().filter(|_| self.has_answer),
                leader,
                term: self.leadership.term(),
                nodes,
            },
            troubles: self.peers.dial_errors().collect(),
            handshake_failures: self.peers.handshake_failures().collect(),
            is_nobody_there: self.peers.all_failed_permanently(),
            is_resolving: self.peers.is_resolving(),
            denial: self.peers.denial().map(|denial| denial.words.to_owned()),
            round_trip: self.peers.round_trip(),
        };
        if *self.published.borrow() != news {
            self.published.send_replace(news);
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        // While requests are left the driver cannot finish, and a deadline that has passed would wake it without end.
        let closing = match &self.session {
            Session::Closing { until } if !self.has_requests() => Some(*until),
            Session::Closing { .. } | Session::Open(_) | Session::Closed { .. } => None,
        };
        let release = self.asks.next_retry_time();
        let own = [self.paused_until, self.guess_at, self.next_overdue, closing, release];
        own.into_iter().flatten().chain(self.peers.next_deadline()).min()
    }

    /// Arms the timer for the next deadline.
    fn arm_timer(&mut self, cx: &mut Context<'_>) {
        let Some(deadline) = self.next_deadline() else { return };
        let sleep = match &mut self.sleep {
            // An armed timer keeps its waker. An occasional early wake-up is cheaper than resetting the timer on every
            // turn.
            Some(sleep) if sleep.deadline() <= deadline && !sleep.is_elapsed() => return,
            Some(sleep) => {
                sleep.as_mut().reset(deadline);
                sleep
            }
            None => self.sleep.insert(Box::pin(tokio::time::sleep_until(deadline))),
        };
        if sleep.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let now = Instant::now();
        self.run_event_loop_turn(cx, now);
        #[cfg(feature = "sim")]
        self.report_beliefs(now);
        if self.is_finished(now) {
            return Poll::Ready(());
        }
        self.arm_timer(cx);
        Poll::Pending
    }
}

fn earlier_deadline(known: Option<Instant>, other: Instant) -> Instant {
    known.map_or(other, |known| known.min(other))
}
