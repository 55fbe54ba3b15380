//! One request at a time, retried with the current leader until it is answered.
//!
//! Runs only while a caller awaits an answer, so it needs no task of its own. Never inspects the request.
//! Next: `peers` for the connections, `leadership` for whom to ask.

use crate::entropy::Entropy;
use crate::error::{ConnectError, entropy_unavailable_error, mark_access_denied_attempts};
use crate::leadership::{Leadership, REDIRECT_RETRY_DELAY};
use crate::options::Options;
use crate::pass::Pass;
use crate::peers::{LinkId, PeerEvent, Peers};
use bytes::Bytes;
use engine::ids::NodeId;
use engine::state_machine::MachineName;
use engine::wire::client::{
    Answer, Call, ClientFrame, ClusterView, ServerFrame, read_server_frame,
};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The outcome of a request.
pub(super) struct RequestOutcome {
    /// The answer, if one came in time, and its bodies.
    pub(super) answer: Option<(Answer, Vec<Bytes>)>,
    /// Whether the outcome is unknown: an attempt may have taken effect without being answered.
    pub(super) is_doubtful: bool,
}

/// A request in flight.
#[derive(Clone, Copy)]
struct InFlightCall {
    link: LinkId,
    request: u64,
}

/// A `MachineClient`'s connections to all nodes, and its presumed leader.
pub(super) struct LeaderRequester {
    peers: Peers,
    entropy: Arc<Entropy>,
    leadership: Leadership,
    requests: u64,
}

impl LeaderRequester {
    pub(super) async fn begin(
        addresses: &[String],
        options: &Options,
        pass: Option<Pass>,
        machine: MachineName,
    ) -> Result<Self, ConnectError> {
        let begun = Instant::now();
        let entropy = Arc::new(Entropy::new(options.seed).map_err(entropy_unavailable_error)?);
        let peers = Peers::new(addresses, options, pass.map(Arc::new), Arc::clone(&entropy))
            .for_machine(machine);
        let mut conversation =
            Self { peers, entropy, leadership: Leadership::default(), requests: 0 };
        let until = begun + options.connect_timeout;
        while conversation.peers.connected().next().is_none() {
            let denial = conversation.peers.denial();
            if denial.is_some() || Instant::now() >= until {
                let mut attempts: Vec<_> = conversation.peers.dial_errors().collect();
                denial.inspect(|denial| mark_access_denied_attempts(&mut attempts, denial.words));
                return Err(ConnectError { waited: begun.elapsed(), attempts });
            }
            conversation.poll_connections(until).await;
            conversation.handle_events(&mut None);
        }
        Ok(conversation)
    }

    /// Retries until an answer arrives or `until` passes. `tail` is the payload: an encoded command batch or query.
    pub(super) async fn ask(
        &mut self,
        call: &Call,
        tail: &Bytes,
        until: Instant,
    ) -> RequestOutcome {
        let mut sent = None;
        let mut is_doubtful = false;
        let mut paused_until = Instant::now();
        // Connections may have closed since the last request.
        self.poll_connections(paused_until).await;
        loop {
            let was_sent = sent.is_some();
            let answer = self.handle_events(&mut sent);
            is_doubtful |= was_sent && sent.is_none() && answer.is_none();
            let now = Instant::now();
            if let Some((node, answer, bodies)) = answer {
                let Some(pause) = self.on_answer(node, &answer) else {
                    return RequestOutcome { answer: Some((answer, bodies)), is_doubtful };
                };
                is_doubtful |= !matches!(answer, Answer::Rejected(_));
                paused_until = now + self.entropy.jittered(pause);
            }
            if now >= until {
                return RequestOutcome { answer: None, is_doubtful: is_doubtful || sent.is_some() };
            }
            if sent.is_none() && paused_until <= now {
                sent = self.send(call, tail);
            }
            let is_paused = sent.is_none() && paused_until > now;
            self.poll_connections(if is_paused { until.min(paused_until) } else { until }).await;
        }
    }

    /// The leader, if known.
    pub(super) fn leader(&self) -> Option<NodeId> {
        self.leadership.leader()
    }

    /// The likely reason why a request is unanswered, for error messages.
    pub(super) fn timeout_reason(&self) -> String {
        self.peers.describe_leader_failure(self.leader()) + &self.peers.describe_dial_errors()
    }

    /// Sends to the leader, or to the nodes round-robin if no leader is known.
    fn send(&mut self, call: &Call, tail: &Bytes) -> Option<InFlightCall> {
        if self.leadership.presumed_leader().is_none() {
            self.leadership.set_leader_guess(self.peers.next_round_robin()?);
        }
        let link = self.peers.link_to(self.leadership.presumed_leader()?)?;
        self.requests += 1;
        let request = self.requests;
        let frame = ClientFrame::Call { request, call: call.clone() };
        self.peers.write(link, &frame, std::slice::from_ref(tail));
        Some(InFlightCall { link, request })
    }

    /// Updates the presumed leader. Returns the pause before a retry; `None` if this answer is final.
    fn on_answer(&mut self, node: NodeId, answer: &Answer) -> Option<Duration> {
        match answer {
            Answer::Rejected(rejection) => self.leadership.on_rejection(node, rejection),
            Answer::Unknown { leader } => {
                self.leadership.on_not_leader(node, *leader);
                Some(REDIRECT_RETRY_DELAY)
            }
            Answer::BodyMissing { is_lost: false, .. } => Some(REDIRECT_RETRY_DELAY),
            _ => {
                self.leadership.on_served(node);
                None
            }
        }
    }

    /// Polls the connections until an event occurs, a timer is due or `until` passes.
    async fn poll_connections(&mut self, until: Instant) {
        let peers = &mut self.peers;
        let wake_at = peers.next_deadline().map_or(until, |deadline| deadline.min(until));
        let was_denied = peers.denial().is_some();
        let worked = poll_fn(|cx| {
            let now = Instant::now();
            peers.poll(cx, now);
            peers.poll_write(cx, now);
            // Polling the connections may have moved their next deadline before `wake_at`; if so, return at once.
            let is_late = peers.next_deadline().is_some_and(|deadline| deadline < wake_at);
            let is_newly_denied = !was_denied && peers.denial().is_some();
            if peers.events().is_empty() && !is_late && !is_newly_denied {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        });
        tokio::select! {
            biased;
            () = worked => {}
            () = sleep_until(wake_at) => {}
        }
    }

    /// Handles pending events. Clears `sent` if it was answered or its connection was lost. Returns the answer, if any,
    /// with its node and bodies.
    fn handle_events(
        &mut self,
        sent: &mut Option<InFlightCall>,
    ) -> Option<(NodeId, Answer, Vec<Bytes>)> {
        let mut found = None;
        while let Some(event) = self.peers.events().pop_front() {
            match event {
                PeerEvent::Up { welcome, .. } => self.on_view(welcome.view),
                PeerEvent::Down { link } => self.on_connection_closed(link, sent),
                PeerEvent::Frame { link, node, frame } => match read_server_frame(&frame) {
                    Ok((ServerFrame::View(view), _)) => self.on_view(view),
                    Ok((ServerFrame::Response { request, answer, .. }, bodies)) => {
                        if sent.take_if(|sent| sent.request == request).is_some() {
                            found = Some((node, answer, bodies));
                        }
                    }
                    Ok((ServerFrame::Status { .. } | ServerFrame::Pong(_), _)) => {}
                    Err(error) => {
                        self.peers.disconnect(link, error.to_string(), Instant::now());
                        self.on_connection_closed(link, sent);
                    }
                },
            }
        }
        found
    }

    fn on_connection_closed(&mut self, link: LinkId, sent: &mut Option<InFlightCall>) {
        sent.take_if(|sent| sent.link == link);
        self.peers.sync_member_addresses(Instant::now());
    }

    fn on_view(&mut self, view: ClusterView) {
        self.leadership.on_view(&view);
        self.peers.on_view(view, Instant::now());
    }
}
