//! The driver's side of the session: opens and closes it, packs waiting commands into blocks (batches), and answers
//! their callers.
//!
//! Receive commands are batched like all others. A batch's response must fit in one frame, but the size of the messages
//! is not known beforehand. So it is estimated from recent receives, and an answer that turns out too large is fetched
//! in parts. Next: `session` for the window, which decides what is sent again.

use super::batch_ids::BatchIds;
use super::{Driver, Session};
use crate::error::{Rejected, Unknown};
use crate::handover::{CommandCall, IdOrigin, Payload, WaitingCaller};
use crate::peers::LinkId;
use crate::protocol::{MachineProtocol, QueueProtocol, TypedProtocol};
use crate::session::{CommandOutcome, OutcomeAtExpiry, ResponseEffect, Window};
use bytes::Bytes;
use engine::api::{Rejection, Response};
use engine::ids::SessionId;
use engine::limits;
use engine::limits::bounds::gateway::ANSWER_BYTES_TARGET;
use engine::limits::bounds::network::{BLOCK_BYTES_TARGET, BLOCK_ITEMS_MAX, BLOCKS_IN_FLIGHT_MAX};
use engine::probes::BATCH_GROWN;
use engine::session::block::{BlockBuilder, LENGTH_BYTES};
use engine::time::Now;
use engine::wire::client::{Call, ClientFrame};
use engine::wire::operator::AdminRequest;
use queues::sequence_id::SequenceId;
use queues::{Action, Command, Invalid, Message, Outcome, Refusal, Reply};
use std::time::Duration;
use tokio::time::Instant;

/// Timeout for closing the session.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);
const LARGE_COMMAND_BYTES: usize = 64 << 10;
/// Under a backlog, a block grows to this multiple of [`BLOCK_BYTES_TARGET`], which fills one log entry.
const BLOCK_GROWTH_MAX: usize = 4;

impl Driver {
    pub(super) fn send_session_requests(&mut self, now: Instant) {
        let unanswered = if let Session::Open(window) = &self.session {
            window.unanswered_block_count()
        } else {
            0
        };
        self.large_commands.drain(..self.large_commands.len().saturating_sub(unanswered));
        let Some(link) = self.leader_link() else { return };
        if !self.waiting.is_empty() {
            self.request_cluster_time_if_due(link);
        }
        match &mut self.session {
            Session::Closed { opening: None } if !self.waiting.is_empty() => {
                let request = self.propose(link, Bytes::from(BlockBuilder::open_session()));
                self.session = Session::Closed { opening: Some(request) };
            }
            Session::Open(window) if self.handles_gone && window.callers().next().is_none() => {
                let goodbye = BlockBuilder::close_session(window.session());
                self.propose(link, Bytes::from(goodbye));
                self.session = Session::Closing { until: now + CLOSE_TIMEOUT };
            }
            Session::Open(_) => self.send_blocks(link),
            Session::Closed { .. } | Session::Closing { .. } => {}
        }
        self.send_waits(now, link);
        if self.handles_gone && self.waiting.is_empty() {
            for session in self.waits.take_idle() {
                self.propose(link, Bytes::from(BlockBuilder::close_session(session)));
                if !matches!(self.session, Session::Open(_)) {
                    self.session = Session::Closing { until: now + CLOSE_TIMEOUT };
                }
            }
        }
    }

    fn send_blocks(&mut self, link: LinkId) {
        let Session::Open(mut window) = self.take_session() else { return };
        loop {
            // Limit the blocks (command batches) in flight, because a node disconnects a client that has too many
            // pending responses. Each part of a split block counts separately.
            while window.in_flight_block_count() < BLOCKS_IN_FLIGHT_MAX.get()
                && let Some(block) = window.transmit(self.requests + 1)
            {
                self.propose(link, block);
            }
            let room =
                self.options.max_commands_in_flight().saturating_sub(window.sequence_window_len());
            if room == 0
                || self.waiting.is_empty()
                || BLOCKS_IN_FLIGHT_MAX.is_reached_by(window.unanswered_block_count())
            {
                break;
            }
            let count_max = room.min(window.commands_per_block_max());
            self.build_block(&mut window, count_max);
        }
        self.session = Session::Open(window);
    }

    /// Batches queued commands, in order, into one block.
    fn build_block(&mut self, window: &mut Window<WaitingCaller>, count_max: usize) {
        assert!(window.is_all_sent());
        let now = self.now();
        let mut builder = window.start_block();
        let bytes: usize = self.waiting.iter().take(count_max).map(|call| call.bytes_max).sum();
        let extra_bytes = extra_block_bytes(self.waiting.iter().take(count_max));
        builder.reserve(
            bytes
                .min(BLOCK_BYTES_TARGET.get() + extra_bytes)
                .max(self.waiting.front().map_or(0, |call| call.bytes_max)),
        );
        let mut ids = self.plan_ids(count_max, BLOCK_BYTES_TARGET.get() + extra_bytes);
        let mut callers = Vec::with_capacity(count_max.min(self.waiting.len()));
        let (mut items, mut receives, mut large) = (0, 0, Vec::new());
        while callers.len() < count_max
            && let Some(call) = self.waiting.front()
        {
            let bytes = builder.bytes_len() + call.bytes_max;
            let is_full = !builder.is_empty()
                && (BLOCK_BYTES_TARGET.is_exceeded_by(bytes.saturating_sub(extra_bytes))
                    || BLOCK_ITEMS_MAX.is_exceeded_by(items + call.reply_items)
                    || call.caller.is_receiver
                        && receives > 0
                        && ANSWER_BYTES_TARGET.is_exceeded_by((receives + 1) * self.receive_bytes));
            if is_full {
                break;
            }
            BATCH_GROWN
                .hit_if(extra_bytes > 0 && !builder.is_empty() && bytes > BLOCK_BYTES_TARGET.get());
            let Some(call) = self.waiting.pop_front() else { break };
            let CommandCall { payload, caller, reply_items, bytes_max } = call;
            large.extend(
                caller.withdrawal.as_ref().filter(|_| bytes_max > LARGE_COMMAND_BYTES).cloned(),
            );
            items += reply_items;
            receives += usize::from(caller.is_receiver);
            builder.push_with(|out| self.encode(payload, &mut ids, now, out));
            callers.push(caller);
        }
        window.push_block(builder, callers);
        self.large_commands.push_back(large);
    }

    /// Draws the sequences for a block of at most `count_max` commands and about `bytes_max` bytes.
    fn plan_ids(&self, count_max: usize, bytes_max: usize) -> BatchIds {
        let mut bytes = 0;
        let calls = self.waiting.iter().take(count_max).take_while(|call| {
            // `bytes_max` overstates a small command, by less than this factor.
            let fits = bytes <= 4 * bytes_max;
            bytes += call.bytes_max;
            fits
        });
        BatchIds::new(calls.flat_map(|it| it.payload.generated_id_destinations()), &self.entropy)
    }

    /// Encodes a command, with the final ids and timestamps of its messages.
    fn encode(&mut self, payload: Payload, ids: &mut BatchIds, now: Now, out: &mut Vec<u8>) {
        let Self { clock, entropy, .. } = self;
        let mut id_and_time = |message: &Message, origin| {
            let id = (origin == IdOrigin::Generated).then(|| ids.take(&message.to, 1, entropy));
            (id.flatten().map_or(message.id, SequenceId::encode), clock.stamp(now))
        };
        match payload {
            Payload::Encoded(command) | Payload::Waiting(command, _) => {
                out.extend_from_slice(&command)
            }
            Payload::Unstamped(mut operation, origin) => {
                if let Action::Send(messages) = &mut operation.action {
                    messages
                        .iter_mut()
                        .for_each(|(m, _)| (m.id, m.sent_at) = id_and_time(m, origin));
                }
                operation.encode_into(out);
            }
            Payload::Transaction(steps, origin) => {
                steps.encode_with_ids_and_times(|it| id_and_time(it, origin), out);
            }
            Payload::Generated { mut messages, first_id } => {
                let first = ids.take(&messages[0].to, messages.len(), entropy);
                for (steps, message) in messages.iter_mut().enumerate() {
                    message.id = first.map_or(message.id, |it| it.plus(steps).encode());
                    message.sent_at = clock.stamp(now);
                }
                first.into_iter().for_each(|first| _ = first_id.set(first));
                Command::Send { messages }.encode_into(out);
            }
            Payload::Transient(mut messages) => {
                messages.iter_mut().for_each(|m| m.sent_at = clock.stamp(now));
                Command::encode_send_with_transient_ids(&messages, out);
            }
            Payload::Fresh(mut command) => {
                if let Command::Send { messages } = &mut command {
                    messages.iter_mut().for_each(|m| m.sent_at = clock.stamp(now));
                }
                command.encode_into(out);
            }
        }
    }

    /// Piggybacks a request for the cluster time on a call, if a refresh is due and the node's build supports it.
    fn request_cluster_time_if_due(&mut self, link: LinkId) {
        let now = self.now();
        if self.clock.is_refresh_due(now) {
            self.requests += 1;
            self.peers.write_admin_request(link, self.requests, &AdminRequest::Now);
            self.clock.on_time_requested(now, self.requests);
        }
    }

    fn propose(&mut self, link: LinkId, block: Bytes) -> u64 {
        self.requests += 1;
        let call = ClientFrame::Call { request: self.requests, call: Call::Propose };
        self.peers.write(link, &call, &[block]);
        self.requests
    }

    pub(super) fn on_session_response(
        &mut self,
        request: u64,
        response: Response<Reply>,
    ) -> Result<(), String> {
        if matches!(&self.session, Session::Closed { opening: Some(own) } if *own == request) {
            return self.on_session_opened(response);
        }
        let Session::Open(window) = &mut self.session else { return Ok(()) };
        // Ignore late responses: to a read that has already ended, or to a batch that has been resent since.
        if !window.is_awaiting_response_to(request) {
            return Ok(());
        }
        let progress = match response {
            Response::Applied { results, bodies, .. } => {
                let mut largest = None;
                let progress = window.on_applied(request, results, bodies, |caller, ended| {
                    if caller.is_receiver
                        && let CommandOutcome::Applied(_, bodies) = &ended
                    {
                        largest = largest.max(Some(bodies.iter().map(Bytes::len).sum::<usize>()));
                    }
                    answer_command(caller, ended);
                });
                if let Some(largest) = largest {
                    // The estimated size of a receive rises at once, but falls by at most half per answer, so that one
                    // small answer among large ones does not reset it.
                    self.receive_bytes = largest.max(self.receive_bytes / 2);
                }
                progress
            }
            Response::Invalid { command, reply }
                if command > 0 && Outcome::of(&reply) == Some(Outcome::Refused(Refusal::Busy)) =>
            {
                window.on_too_much_work(request, command as usize)
            }
            Response::Invalid { command, reply } => {
                window.on_invalid_command(request, command as usize, reply)
            }
            Response::Rejected(ref rejection @ Rejection::Malformed { ref reason }) => {
                match rejection.as_denial().filter(|denied| denied.command.is_some()) {
                    Some(denied) => window.on_denied(request, denied),
                    None => return self.on_malformed_batch_error(request, reason),
                }
            }
            Response::Rejected(Rejection::NoSpace(shortage)) => {
                window.on_disk_space_refusal(request, &shortage)
            }
            Response::TooLarge { bytes, .. } => {
                let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
                window.on_response_too_large(request, bytes.div_ceil(ANSWER_BYTES_TARGET.get()))
            }
            Response::BodyMissing { .. } => window.on_body_missing(request),
            Response::Rejected(_) | Response::Unknown { .. } => window.rewind_to_request(request),
            Response::SessionOpened(_)
            | Response::SessionClosed
            | Response::Answer { .. }
            | Response::Stale { .. }
            | Response::Changed { .. }
            | Response::Transferred { .. }
            | Response::Backup { .. }
            | Response::Ready
            | Response::TimedOut => ResponseEffect::Contradiction,
        };
        self.on_window_changed(request, progress)
    }

    pub(super) fn on_refusal_by_machine(
        &mut self,
        request: u64,
        command: usize,
        refusal: CommandOutcome,
    ) -> Result<(), String> {
        let Session::Open(window) = &mut self.session else { return Ok(()) };
        let progress = window.on_refused(request, command, refusal);
        self.on_window_changed(request, progress)
    }

    fn on_window_changed(&mut self, request: u64, progress: ResponseEffect) -> Result<(), String> {
        match progress {
            ResponseEffect::Answered | ResponseEffect::Rewound | ResponseEffect::Stale => Ok(()),
            ResponseEffect::Expired => {
                self.expire_session(Some(request));
                Ok(())
            }
            ResponseEffect::Contradiction => {
                self.expire_session(None);
                Err(format!("protocol violation in the response to request {request}"))
            }
        }
    }

    fn on_session_opened(&mut self, response: Response<Reply>) -> Result<(), String> {
        self.session = Session::Closed { opening: None };
        match response {
            Response::SessionOpened(session) if session != SessionId::ZERO => {
                let protocol: &dyn MachineProtocol = match self.custom_machine.get() {
                    Some(_) => &TypedProtocol,
                    None => &QueueProtocol,
                };
                self.session =
                    Session::Open(Window::new(session, protocol, protocol.no_op(&self.entropy)));
                Ok(())
            }
            Response::Rejected(_) | Response::Unknown { .. } => Ok(()),
            other => Err(format!("unexpected response when opening a session: {other:?}")),
        }
    }

    /// Handles a node's report that it cannot parse a block; that transmission had no effect. The faulty command is
    /// unknown, so the whole session is dropped.
    fn on_malformed_batch_error(&mut self, request: u64, reason: &str) -> Result<(), String> {
        let Session::Open(window) = self.take_session() else { return Ok(()) };
        window.expire(Some(request), |caller, fate| match fate {
            OutcomeAtExpiry::NeverApplied(_) => {
                caller.end(Err(Rejected::of_malformed(reason.to_owned()).into()));
            }
            OutcomeAtExpiry::Refused(ended) => answer_command(caller, ended),
            OutcomeAtExpiry::Unknown => caller.end(Err(Unknown::SessionExpired.into())),
        });
        Ok(())
    }

    /// Ends the session. Commands that were certainly not applied are queued for the next session.
    fn expire_session(&mut self, request: Option<u64>) {
        let Session::Open(window) = self.take_session() else { return };
        tracing::debug!(target: "client::driver", session = %window.session(), "session expired");
        let mut again = Vec::new();
        window.expire(request, |caller, fate| match fate {
            OutcomeAtExpiry::NeverApplied(_) if caller.is_withdrawn() => {
                answer_command(caller, CommandOutcome::Withdrawn)
            }
            OutcomeAtExpiry::NeverApplied(command) => again.push(CommandCall {
                bytes_max: LENGTH_BYTES + command.len(),
                // The command's kind is no longer known, so assume a large reply.
                reply_items: limits::MESSAGES_PER_RECEIVE_MAX,
                payload: Payload::Encoded(command),
                caller,
            }),
            OutcomeAtExpiry::Refused(ended) => answer_command(caller, ended),
            OutcomeAtExpiry::Unknown => caller.end(Err(Unknown::SessionExpired.into())),
        });
        for call in again.into_iter().rev() {
            self.waiting.push_front(call);
        }
    }

    fn take_session(&mut self) -> Session {
        std::mem::replace(&mut self.session, Session::Closed { opening: None })
    }
}

/// By how much the next block may exceed [`BLOCK_BYTES_TARGET`]. It takes up to half of the backlog, so that the
/// transfer of one block still overlaps with the sync of another.
///
/// Cancellable calls are excluded: once cancelled, the small ones in a block count against no memory pool of the gateway.
fn extra_block_bytes<'a>(waiting: impl Iterator<Item = &'a CommandCall>) -> usize {
    let backlog = waiting.take_while(|call| call.caller.withdrawal.is_none());
    let bytes: usize = backlog.map(|call| call.bytes_max).sum();
    let target = BLOCK_BYTES_TARGET.get();
    (bytes / 2).clamp(target, BLOCK_GROWTH_MAX * target) - target
}

fn answer_command(caller: WaitingCaller, ended: CommandOutcome) {
    let answer = match ended {
        CommandOutcome::Applied(Reply::Invalid(invalid), _)
        | CommandOutcome::Refused(Reply::Invalid(invalid)) => {
            Err(Rejected::Invalid(invalid).into())
        }
        CommandOutcome::Applied(reply, bodies)
        | CommandOutcome::RefusedByMachine(reply, bodies) => Ok((reply, bodies)),
        CommandOutcome::Refused(reply) if Outcome::of(&reply).is_some() => Ok((reply, Vec::new())),
        CommandOutcome::Refused(_) => Err(Rejected::Invalid(Invalid::Undecodable).into()),
        CommandOutcome::NoSpace(shortage) => Err(Rejected::NoSpace(shortage).into()),
        CommandOutcome::Denied(denied) => Err(Rejected::Denied { reason: denied.reason }.into()),
        CommandOutcome::Withdrawn => return caller.reject_as_timed_out("the call was cancelled"),
        CommandOutcome::Forgotten => Err(Unknown::ReplyForgotten.into()),
        CommandOutcome::BodiesMissing => {
            let reason = "message bodies are missing".to_owned();
            Err(Unknown::Reply { reason }.into())
        }
    };
    caller.end(answer);
}

#[cfg(all(test, not(feature = "sim")))]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use crate::entropy::Entropy;
    use crate::{Options, Withdrawal};
    use std::sync::Arc;

    /// How many of `backlog` commands of 60,000 bytes go into the first block.
    fn first_block_len(backlog: usize, withdrawal: Option<Withdrawal>) -> usize {
        let entropy = Arc::new(Entropy::new(Some(1)).unwrap());
        let mut window = Window::new(SessionId(1), &QueueProtocol, QueueProtocol.no_op(&entropy));
        let (mut driver, _channels) = Driver::new(&[], Options::default(), None, entropy, None);
        driver.waiting.extend((0..backlog).map(|_| CommandCall {
            payload: Payload::Encoded(vec![0; 60_000].into()),
            bytes_max: LENGTH_BYTES + 60_000,
            reply_items: 1,
            caller: WaitingCaller::new(Duration::ZERO, withdrawal.clone()).0,
        }));
        driver.build_block(&mut window, backlog);
        window.callers().count()
    }

    #[test]
    fn blocks_grow_with_the_backlog_up_to_one_mebibyte() {
        let lengths = [1, 4, 8, 21, 64, 500].map(|backlog| first_block_len(backlog, None));
        assert_eq!(lengths, [1, 4, 4, 10, 17, 17]);
    }

    #[test]
    fn cancellable_calls_do_not_enlarge_a_block() {
        assert_eq!(first_block_len(64, Some(Withdrawal::default())), 4);
    }
}
