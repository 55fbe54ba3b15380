//! The simulated operator: sends requests to the leader, follows redirects, retries, and gives up.
//!
//! Owns one `Deed` (a membership change or a transfer) at a time. Sans-IO, like `client`. Next: `crate::admin`
//! generates the requests.

use super::client::ClientOutput;
use crate::checkers::oracle::{Rule, Violation};
use crate::history::{ChangeAnswer, History};
use crate::scenario::Scenario;
use crate::scenario::tape::{Recorder, TimedAdminAction};
use crate::support::streams::Stream;
use crate::workloads::admin::{Operator, OperatorAction};
use crate::worlds::lockstep::node::{ClientRequest, address};
use engine::api::{Rejection, Response};
use engine::raft::{ChangeError, ChangeRequest, Leave, Membership};
use queues::Reply;
use std::collections::VecDeque;

/// An unanswered request is retried after this many microseconds. A fault-free membership change takes less.
const REQUEST_TIMEOUT_US: u64 = 1_000_000;
/// The pause before a refused request is retried, microseconds.
const PAUSE_US: u64 = 50_000;
/// The operator gives up on a request after this many attempts.
const TRIES_MAX: u32 = 12;

#[derive(Clone, Debug)]
struct PendingChange {
    deed: OperatorAction,
    began_us: u64,
    tries: u32,
    /// The number and send time of the request in flight.
    asked: Option<(u64, u64)>,
    /// When to retry the request, in microseconds.
    again_us: u64,
}

#[derive(Debug)]
pub(super) struct Admin {
    seed: u64,
    operator: Operator,
    /// The operator's requests from the replay tape; `None` if they are generated randomly.
    tape: Option<VecDeque<TimedAdminAction>>,
    recorder: Recorder,
    machines: u64,
    target: u64,
    under_way: Option<PendingChange>,
    next_deed_us: u64,
    next_request: u64,
    is_active: bool,
    /// No request begins after this time.
    until_us: u64,
}

impl Admin {
    /// Creates the simulated cluster operator for a scenario.
    pub(super) fn new(scenario: &Scenario, recorder: &Recorder) -> Self {
        let mut operator = Operator::new(scenario, address);
        let tape = scenario.tape.as_ref();
        let tape = tape.map(|tape| tape.deeds.iter().cloned().collect::<VecDeque<_>>());
        let mut admin = Self {
            seed: scenario.seed,
            machines: scenario.machines(),
            target: 1,
            under_way: None,
            next_deed_us: operator.draw_pause_us(),
            next_request: 1,
            is_active: scenario.admin.pause_ms > 0,
            until_us: scenario.admin.until_ms.map_or(u64::MAX, |it| it.saturating_mul(1_000)),
            operator,
            tape,
            recorder: recorder.clone(),
        };
        admin.schedule_from_tape();
        admin
    }

    /// Schedules the next request from the replay tape, if there is one.
    fn schedule_from_tape(&mut self) {
        if let Some(tape) = &self.tape {
            self.is_active = !tape.is_empty();
            self.next_deed_us = tape.front().map_or(0, |next| next.at_us);
        }
    }

    fn take_next_request(
        &mut self,
        now_us: u64,
        membership: &Membership,
    ) -> Option<OperatorAction> {
        if let Some(tape) = &mut self.tape {
            let next = tape.pop_front();
            self.schedule_from_tape();
            return next.map(|next| next.deed);
        }
        self.next_deed_us = now_us + self.operator.draw_pause_us();
        self.operator.draw(membership)
    }

    /// The random stream for the operator's decisions; each request starts a new one.
    fn decision_stream(&self) -> Stream {
        Stream::decision(self.seed, "operator", [self.next_request])
    }

    /// Starts no new requests, except to leave a joint configuration that only the operator can end.
    pub(super) fn stop(&mut self) {
        self.is_active = false;
    }

    /// Whether a membership change or a leadership transfer is in progress.
    pub(super) fn is_busy(&self) -> bool {
        self.under_way.is_some()
    }

    /// The time at which [`wake`](Self::wake) should next be called.
    pub(super) fn next_wake_us(&self) -> Option<u64> {
        match &self.under_way {
            Some(PendingChange { asked: Some((_, asked_us)), .. }) => {
                Some(asked_us + REQUEST_TIMEOUT_US)
            }
            Some(PendingChange { again_us, .. }) => Some(*again_us),
            None => self.is_active.then_some(self.next_deed_us),
        }
    }

    /// Starts or retries a request if one is due. `membership` is the newest committed one.
    pub(super) fn wake(
        &mut self,
        now_us: u64,
        membership: &Membership,
        wishes: &mut Vec<ClientOutput>,
    ) {
        self.is_active &= now_us < self.until_us;
        let is_due = self.under_way.is_none() && self.is_active && self.next_deed_us <= now_us;
        if is_due && let Some(deed) = self.take_next_request(now_us, membership) {
            let line = TimedAdminAction { at_us: now_us, deed: deed.clone() };
            self.recorder.note(|tape| tape.deeds.push(line));
            self.begin(now_us, deed);
        }
        let elsewhere = self.decision_stream().between(1, self.machines);
        let Some(under_way) = &mut self.under_way else { return };
        if let Some((_, asked_us)) = under_way.asked
            && asked_us + REQUEST_TIMEOUT_US <= now_us
        {
            under_way.asked = None;
            under_way.again_us = now_us;
            self.target = elsewhere;
        }
        self.send_pending_request(now_us, wishes);
    }

    /// After the fault phase, asks to leave a joint membership that only an operator's request can end.
    pub(super) fn finish(&mut self, now_us: u64, membership: &Membership) {
        if self.under_way.is_none()
            && membership.is_joint()
            && membership.leave() == Leave::Explicit
        {
            self.begin(now_us, OperatorAction::Change(ChangeRequest::Leave));
        }
    }

    fn begin(&mut self, now_us: u64, deed: OperatorAction) {
        self.under_way =
            Some(PendingChange { deed, began_us: now_us, tries: 0, asked: None, again_us: now_us });
    }

    fn send_pending_request(&mut self, now_us: u64, wishes: &mut Vec<ClientOutput>) {
        let Some(under_way) = &mut self.under_way else { return };
        if under_way.asked.is_some() || under_way.again_us > now_us {
            return;
        }
        if under_way.tries == TRIES_MAX {
            self.under_way = None;
            return;
        }
        under_way.tries += 1;
        let request = self.next_request;
        self.next_request += 1;
        under_way.asked = Some((request, now_us));
        let call = ClientRequest::Deed(under_way.deed.clone());
        wishes.push(ClientOutput::Send { to: self.target, request, call });
    }

    /// Handles the response to the operator's request `number`.
    ///
    /// # Errors
    /// The response is not valid for an operator's request.
    pub(super) fn handle_response(
        &mut self,
        now_us: u64,
        number: u64,
        response: Response<Reply>,
        history: &mut History,
    ) -> Result<(), Violation> {
        let Some(under_way) = &mut self.under_way else { return Ok(()) };
        if under_way.asked.is_none_or(|(request, _)| request != number) {
            return Ok(());
        }
        under_way.asked = None;
        let asked_us = under_way.began_us;
        match response {
            Response::Changed { index, membership } => {
                let membership = *membership;
                history.changes.push(ChangeAnswer { asked_us, at_us: now_us, index, membership });
                self.under_way = None;
            }
            Response::Transferred { leader } => {
                self.target = leader.0;
                self.under_way = None;
            }
            Response::Rejected(Rejection::NotLeader { leader }) | Response::Unknown { leader } => {
                let known = leader.map(|leader| leader.0).filter(|leader| *leader <= self.machines);
                self.try_again(now_us, known);
            }
            Response::Rejected(Rejection::Transferring { to }) => {
                self.try_again(now_us, Some(to.0).filter(|to| *to <= self.machines));
            }
            Response::Rejected(Rejection::Full { .. } | Rejection::ShuttingDown) => {
                self.try_again(now_us, None);
            }
            Response::Rejected(Rejection::Change(error)) => self.on_refusal(now_us, &error),
            Response::Rejected(Rejection::Transfer(_)) => self.under_way = None,
            response => {
                let explanation = format!("the operator got {response:?}");
                return Err(Violation::new(Rule::Integrity, now_us, explanation));
            }
        }
        Ok(())
    }

    fn try_again(&mut self, now_us: u64, leader: Option<u64>) {
        self.target = leader.unwrap_or_else(|| self.decision_stream().between(1, self.machines));
        if let Some(under_way) = &mut self.under_way {
            under_way.again_us = now_us + PAUSE_US;
        }
    }

    /// Handles a refused membership change. Usually retries if the error is transient, sometimes cancels the pending
    /// change, and otherwise gives up.
    fn on_refusal(&mut self, now_us: u64, error: &ChangeError) {
        let may_pass = matches!(
            error,
            ChangeError::Pending { .. }
                | ChangeError::LeaderTooNew
                | ChangeError::NotCaughtUp { .. }
        );
        if !may_pass {
            self.under_way = None;
        } else if !self.decision_stream().one_in(4) {
            self.try_again(now_us, Some(self.target));
        } else if matches!(error, ChangeError::Pending { .. }) {
            self.begin(now_us, OperatorAction::Change(ChangeRequest::Cancel));
        } else {
            self.under_way = None;
        }
    }
}
