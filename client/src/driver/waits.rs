//! Receives that wait at the leader, which may then add them to the entry of a send.
//!
//! Such a receive has its sequence number while it waits, and would hold up later commands. So each has a session of
//! its own, from a small pool. If none is free or anything is unusual, the receive is declined, and its caller takes the
//! ordinary way. What was leased for a caller that has gone is given back.
//! Next: `engine::engine::offers` for the leader's side, `queue::receive` for the caller's.

use super::Driver;
use super::unsequenced::is_transient;
use crate::handover::{WaitingCaller, micros};
use crate::peers::LinkId;
use crate::protocol::{MachineProtocol, QueueProtocol};
use crate::wait::{NO_MESSAGES, Progress, Wait};
use bytes::Bytes;
use engine::api::Response;
use engine::ids::{Sequence, SessionId};
use engine::limits::bounds::network::WAIT_SESSIONS_MAX;
use engine::probes::WAIT_GIVEN_BACK;
use engine::session::block::BlockBuilder;
use engine::wire::client::{Call, ClientFrame};
use queues::Reply;
use std::sync::Arc;
use tokio::time::Instant;

#[derive(Default, Debug)]
pub(super) struct WaitSessions(Vec<WaitSession>);

#[derive(Default, Debug)]
struct WaitSession {
    /// Its id and its next sequence number, once it is open.
    open: Option<(SessionId, Sequence)>,
    receive: Option<WaitingReceive>,
    /// The request in flight, which opens the session or carries the receive.
    request: Option<u64>,
}

#[derive(Debug)]
struct WaitingReceive {
    command: Bytes,
    caller: Option<WaitingCaller>,
    wait: Arc<Wait>,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// No transmission but the one in flight can take effect.
    Waiting,
    /// The leader was asked to end the wait.
    Ending,
    /// The connection was lost during the wait. Proposing the block tells whether it was applied.
    Interrupted,
    /// The block has stopped waiting, and is proposed until it is answered.
    Proposed,
    /// The command gives the messages back.
    Returning,
}

impl WaitingReceive {
    fn is_wanted(&self) -> bool {
        !self.wait.is_dropped() && self.caller.as_ref().is_some_and(|it| !it.is_withdrawn())
    }

    fn is_waiting(&self) -> bool {
        matches!(self.stage, Stage::Waiting | Stage::Ending)
    }

    fn stop_waiting(&mut self, now: Instant, stage: Stage) {
        if self.is_waiting() {
            self.stage = stage;
            self.wait.set(Progress::Waited(now));
        }
    }

    fn release_caller(&mut self) {
        self.caller.take().into_iter().for_each(|it| it.end(Ok((NO_MESSAGES, Vec::new()))));
    }
}

impl WaitSession {
    /// Ends the receive without messages.
    fn end(&mut self, progress: Progress) {
        if let Some(mut receive) = self.receive.take() {
            receive.wait.set(progress);
            receive.release_caller();
        }
    }

    fn is_receive_in_flight(&self) -> bool {
        self.open.is_some() && self.request.is_some()
    }

    fn on_response(&mut self, now: Instant, response: Response<Reply>) {
        self.request = None;
        let (Some((_, next)), Some(receive)) = (&mut self.open, &mut self.receive) else {
            return match response {
                Response::SessionOpened(id) => self.open = Some((id, Sequence(1))),
                Response::Rejected(why) if is_transient(&why) => {}
                Response::Unknown { .. } => {}
                _ => self.end(Progress::Declined),
            };
        };
        match response {
            Response::Ready | Response::Unknown { .. } | Response::BodyMissing { .. } => {
                receive.stop_waiting(now, Stage::Proposed);
            }
            Response::Rejected(why) if is_transient(&why) => {}
            Response::TimedOut if receive.is_waiting() => self.end(Progress::Waited(now)),
            Response::Applied { mut results, bodies, .. } if matches!(&results[..], [Ok(reply)] if reply.body_count() == bodies.len()) =>
            {
                *next = next.next();
                self.on_applied(results.remove(0).expect("matched above"), bodies);
            }
            Response::Invalid { .. } | Response::Rejected(_) if receive.is_waiting() => {
                self.end(Progress::Declined);
            }
            // The session has expired, or the leader has undone its offer, or the sequence number is in doubt.
            _ => {
                self.open = None;
                self.end(Progress::Declined);
            }
        }
    }

    fn on_applied(&mut self, reply: Reply, bodies: Vec<Bytes>) {
        let Some(mut receive) = self.receive.take() else { return };
        if receive.is_waiting() {
            receive.wait.set(Progress::AppliedAtOnce);
        }
        if QueueProtocol.is_no_op_reply(&reply, &bodies) {
            return receive.release_caller();
        }
        let unwanted = match receive.caller.take() {
            Some(caller) => caller.hand_over((reply, bodies)).err().map(|it| it.0),
            None => Some(reply),
        };
        if let Some(command) = unwanted.and_then(|it| it.return_command(&receive.command)) {
            WAIT_GIVEN_BACK.hit();
            let (command, stage) = (command.into(), Stage::Returning);
            self.receive = Some(WaitingReceive { command, stage, ..receive });
        }
    }
}

impl WaitSessions {
    pub(super) fn add(&mut self, command: Bytes, wait: Arc<Wait>, caller: WaitingCaller) {
        let mut receive =
            WaitingReceive { command, caller: Some(caller), wait, stage: Stage::Waiting };
        let idle = self.0.iter_mut().filter(|it| it.receive.is_none());
        if let Some(session) = idle.min_by_key(|it| it.open.is_none()) {
            session.receive = Some(receive);
        } else if WAIT_SESSIONS_MAX.is_reached_by(self.0.len()) {
            receive.release_caller();
        } else {
            self.0.push(WaitSession { receive: Some(receive), ..WaitSession::default() });
        }
    }

    pub(super) fn callers(&self) -> impl Iterator<Item = &WaitingCaller> {
        self.0.iter().filter_map(|it| it.receive.as_ref()?.caller.as_ref())
    }

    /// Whether a receive has a caller, or may still have to be given back.
    pub(super) fn is_busy(&self) -> bool {
        self.0.iter().any(|it| it.receive.is_some())
    }

    /// Removes callers. `end` is also told whether the receive may have stopped waiting.
    pub(super) fn remove_callers(
        &mut self,
        is_over: impl Fn(&WaitingCaller) -> bool,
        end: impl Fn(WaitingCaller, bool),
    ) {
        for session in &mut self.0 {
            let is_in_flight = session.is_receive_in_flight();
            let Some(receive) = &mut session.receive else { continue };
            if let Some(caller) = receive.caller.take_if(|it| is_over(it)) {
                end(caller, is_in_flight || receive.stage == Stage::Proposed);
            }
        }
    }

    /// Takes the response if it is for one of these sessions.
    pub(super) fn on_response(
        &mut self,
        now: Instant,
        request: u64,
        response: Response<Reply>,
    ) -> Option<Response<Reply>> {
        let Some(session) = self.0.iter_mut().find(|it| it.request == Some(request)) else {
            return Some(response);
        };
        session.on_response(now, response);
        None
    }

    /// The requests in flight will not be answered.
    pub(super) fn interrupt(&mut self, now: Instant) {
        for session in &mut self.0 {
            if session.is_receive_in_flight() {
                session.receive.iter_mut().for_each(|it| it.stop_waiting(now, Stage::Interrupted));
            }
            session.request = None;
        }
    }

    /// Gives up the idle sessions, so that they can be closed.
    pub(super) fn take_idle(&mut self) -> Vec<SessionId> {
        let idle = self.0.extract_if(.., |it| it.receive.is_none());
        idle.filter_map(|it| Some(it.open?.0)).collect()
    }
}

impl Driver {
    /// Ends the waits that nobody wants any more. It precedes new commands, which must not feed them.
    pub(super) fn end_unwanted_waits(&mut self) {
        for session in &mut self.waits.0 {
            let in_flight = session.request.filter(|_| session.is_receive_in_flight());
            let Some(receive) = session.receive.as_mut().filter(|it| !it.is_wanted()) else {
                continue;
            };
            match (in_flight.zip(self.target), receive.stage) {
                (Some((request, link)), Stage::Waiting) => {
                    receive.stage = Stage::Ending;
                    self.peers.write(
                        link,
                        &ClientFrame::Call { request, call: Call::EndWait },
                        &[],
                    );
                }
                (Some(_), _) => {}
                (None, Stage::Waiting | Stage::Ending) => session.end(Progress::Declined),
                // The answer for a dropped receive may go to a later one.
                (None, _) if receive.caller.as_ref().is_some_and(|it| !it.is_withdrawn()) => {}
                (None, _) => receive.release_caller(),
            }
        }
    }

    pub(super) fn send_waits(&mut self, now: Instant, link: LinkId) {
        for session in self.waits.0.iter_mut().filter(|it| it.request.is_none()) {
            let Some(receive) = &session.receive else { continue };
            if receive.is_waiting() && !(receive.is_wanted() && self.peers.takes_offers(link)) {
                session.end(Progress::Declined);
                continue;
            }
            let (call, block) = match session.open {
                None => (Call::Propose, BlockBuilder::open_session()),
                Some((id, next)) => {
                    let mut block = BlockBuilder::commands(id, next, next);
                    match receive.is_wanted() || receive.stage == Stage::Returning {
                        true => block.push(&receive.command),
                        false => block.push(&QueueProtocol.no_op(&self.entropy)),
                    }
                    let timeout = micros(receive.wait.until.saturating_duration_since(now));
                    match receive.is_waiting() {
                        true => (Call::ProposeWhenReady { timeout }, block.finish()),
                        false => (Call::Propose, block.finish()),
                    }
                }
            };
            self.requests += 1;
            session.request = Some(self.requests);
            let frame = ClientFrame::Call { request: self.requests, call };
            self.peers.write(link, &frame, &[block.into()]);
        }
    }
}
