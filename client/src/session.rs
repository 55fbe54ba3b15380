//! A session's sliding window: which commands are unanswered, and what to send next.
//!
//! Does no I/O and reads no clock. A [`Window`] numbers commands, keeps their blocks (batches) until they are answered,
//! and resends the blocks, in order and with the same sequence numbers, whenever the leader they were sent to is lost
//! (Ongaro's thesis, §6.3). It never lets a command overtake an earlier one: what is sent is always a prefix of what is
//! unanswered. Next: `driver`, which uses the window.
//!
//! ```text
//!   answered, gone |  sent to this leader   |  to be sent      | not yet numbered
//!  ----------------+------------------------+------------------+-----------------> sequence
//!             acked below                 sent               next
//! ```
//!
//! A block is answered as a whole. If it was applied but its answer cannot be delivered, it is split, and its parts are
//! resent to fetch the replies that the session has cached. A command whose caller gave up keeps its sequence number.
//! If its block must be resent, a no-op placeholder replaces the command, so that later commands proceed and no
//! unwanted work is done.

use crate::protocol::MachineProtocol;
use bytes::Bytes;
use engine::access::Denied;
use engine::api::{CommandError, Shortage};
use engine::ids::{Sequence, SessionId};
use engine::limits::COMMANDS_PER_BLOCK_MAX;
use engine::session::block::{Block, BlockBuilder};
use queues::Reply;
use std::collections::VecDeque;

/// The unanswered commands of one session; `T` is a caller.
#[derive(Debug)]
pub(crate) struct Window<T> {
    session: SessionId,
    /// An encoded no-op command, sent in place of a command that was abandoned or refused.
    placeholder: Vec<u8>,
    protocol: &'static dyn MachineProtocol,
    next: Sequence,
    blocks: VecDeque<InFlightBlock<T>>,
    /// The number of leading blocks (command batches) that were sent to the current leader or are answered. A block
    /// beyond them may have been sent too: a previous leader may have answered it, or it may be in flight behind a
    /// block that was split.
    sent: usize,
    /// The most commands in a new block. It falls when a leader finds a block too much work, and then rises slowly.
    commands_per_block_max: usize,
}

#[derive(Debug)]
struct InFlightBlock<T> {
    first: Sequence,
    bytes: Bytes,
    /// One slot per command in the block; empty once the block is answered.
    slots: Vec<Slot<T>>,
    count: u64,
    /// The request number of the block's latest transmission, while an answer is still expected.
    request: Option<u64>,
    transmissions: u32,
}

#[derive(Debug)]
struct Slot<T> {
    caller: Option<T>,
    /// Whether the command was replaced by a no-op.
    placeholder: bool,
    /// Whether the command was cancelled: it is never resent, but its caller still waits for the outcome.
    is_withdrawn: bool,
    /// Why a leader refused the command, if one did.
    refusal: Option<Box<CommandOutcome>>,
}

/// The outcome of a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum CommandOutcome {
    /// The command was applied: its reply, and the message bodies that the reply refers to, in order.
    Applied(Reply, Vec<Bytes>),
    /// The command was refused with this reply, and has no effect.
    Refused(Reply),
    /// A typed state machine refused the command. Its reply, in the frame's tail, says why.
    RefusedByMachine(Reply, Vec<Bytes>),
    /// Refused because disks are nearly full; it has no effect.
    NoSpace(Shortage),
    /// Refused for lack of rights; it has no effect.
    Denied(Denied),
    /// The command was cancelled before any leader applied it.
    Withdrawn,
    /// The command was applied, but its reply is no longer cached.
    Forgotten,
    /// The command was applied, but message bodies are missing from the answer.
    BodiesMissing,
}

/// The effect of a node's response on the window of unanswered commands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ResponseEffect {
    /// Commands were answered.
    Answered,
    /// The window was rewound: commands must be resent.
    Rewound,
    /// The session has expired: call [`Window::expire`].
    Expired,
    /// The response is to an earlier transmission of a batch that has been resent since.
    Stale,
    /// The answer contradicts the protocol.
    Contradiction,
}

/// What became of a command when its session expired.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum OutcomeAtExpiry {
    /// The command was never applied; holds its encoding, to be resent in a new session.
    NeverApplied(Bytes),
    /// The command was refused, and never applied.
    Refused(CommandOutcome),
    /// The command may or may not have been applied.
    Unknown,
}

impl<T> Window<T> {
    /// Creates the sliding window of a new session. `placeholder` encodes a command without effect.
    pub(crate) fn new(
        session: SessionId,
        protocol: &'static dyn MachineProtocol,
        placeholder: Vec<u8>,
    ) -> Self {
        let next = Sequence(1);
        let (blocks, commands_per_block_max) = (VecDeque::new(), COMMANDS_PER_BLOCK_MAX);
        Self { session, placeholder, protocol, next, blocks, sent: 0, commands_per_block_max }
    }

    pub(crate) fn session(&self) -> SessionId {
        self.session
    }

    /// The sequence number below which all commands are answered.
    pub(crate) fn acked_below(&self) -> Sequence {
        self.blocks.front().map_or(self.next, |block| block.first)
    }

    /// The count of sequence numbers from the lowest unanswered to the newest. This span is limited, because the node
    /// caches a reply for each.
    pub(crate) fn sequence_window_len(&self) -> usize {
        usize::try_from(self.next.0 - self.acked_below().0).expect("bounded by the window")
    }

    /// The number of unanswered blocks (command batches), sent or not.
    pub(crate) fn unanswered_block_count(&self) -> usize {
        self.blocks.iter().filter(|block| !block.is_answered()).count()
    }

    /// The number of blocks (command batches) in flight: sent, with an answer still expected.
    pub(crate) fn in_flight_block_count(&self) -> usize {
        self.blocks.iter().filter(|block| block.request.is_some()).count()
    }

    /// Whether every block (command batch) was sent to the leader, so that a new one may follow.
    pub(crate) fn is_all_sent(&self) -> bool {
        self.sent == self.blocks.len()
    }

    pub(crate) fn commands_per_block_max(&self) -> usize {
        self.commands_per_block_max
    }

    /// Starts a block for the next commands.
    pub(crate) fn start_block(&self) -> BlockBuilder {
        BlockBuilder::commands(self.session, self.next, self.acked_below())
    }

    /// Adds a block from [`start_block`](Self::start_block), with one caller for each command.
    pub(crate) fn push_block(&mut self, builder: BlockBuilder, callers: Vec<T>) {
        assert_eq!(builder.len(), callers.len());
        assert!(!callers.is_empty());
        let slots: Vec<Slot<T>> = callers
            .into_iter()
            .map(|caller| Slot {
                caller: Some(caller),
                placeholder: false,
                is_withdrawn: false,
                refusal: None,
            })
            .collect();
        let count = slots.len() as u64;
        let first = self.next;
        self.next = Sequence(first.0 + count);
        let bytes = Bytes::from(builder.finish());
        self.blocks.push_back(InFlightBlock {
            first,
            bytes,
            slots,
            count,
            request: None,
            transmissions: 0,
        });
    }

    /// Takes the next block to send and marks it as sent under the number `request`, which must be
    /// greater than all before it.
    pub(crate) fn transmit(&mut self, request: u64) -> Option<Bytes> {
        let is_sent = |block: &InFlightBlock<T>| block.is_answered() || block.request.is_some();
        while self.blocks.get(self.sent).is_some_and(is_sent) {
            self.sent += 1;
        }
        let block = self.blocks.get_mut(self.sent)?;
        if block.transmissions > 0 {
            block.replace_abandoned_commands(&self.placeholder);
        }
        block.request = Some(request);
        block.transmissions += 1;
        self.sent += 1;
        Some(block.bytes.clone())
    }

    /// Whether `request` is the latest transmission of an unanswered block.
    pub(crate) fn is_awaiting_response_to(&self, request: u64) -> bool {
        self.block_index_of_request(request).is_some()
    }

    /// Handles the results of a block.
    pub(crate) fn on_applied(
        &mut self,
        request: u64,
        results: Vec<Result<Reply, CommandError>>,
        bodies: Vec<Bytes>,
        mut ended: impl FnMut(T, CommandOutcome),
    ) -> ResponseEffect {
        let Some(at) = self.block_index_of_request(request) else { return ResponseEffect::Stale };
        let block = &mut self.blocks[at];
        if results.len() as u64 != block.count {
            return ResponseEffect::Contradiction;
        }
        if results.contains(&Err(CommandError::SessionExpired)) {
            return ResponseEffect::Expired;
        }
        for result in &results {
            if let Err(CommandError::SequenceGap { expected }) = result {
                return self.on_sequence_gap(at, *expected);
            }
        }
        self.commands_per_block_max = COMMANDS_PER_BLOCK_MAX.min(self.commands_per_block_max + 1);
        let mut bodies = bodies.into_iter();
        for (slot, result) in std::mem::take(&mut block.slots).into_iter().zip(results) {
            let Ok(reply) = result else {
                slot.end(CommandOutcome::Forgotten, self.protocol, &mut ended);
                continue;
            };
            let wanted = self.protocol.tail_len(&reply);
            let own: Vec<Bytes> = bodies.by_ref().take(wanted).collect();
            let how = if own.len() == wanted {
                CommandOutcome::Applied(reply, own)
            } else {
                CommandOutcome::BodiesMissing
            };
            slot.end(how, self.protocol, &mut ended);
        }
        self.mark_block_answered(at)
    }

    /// The block of `request` was applied, but its answer is too large: splits the block into about `parts` parts, to
    /// fetch the replies separately.
    pub(crate) fn on_response_too_large(&mut self, request: u64, parts: usize) -> ResponseEffect {
        let Some(at) = self.block_index_of_request(request) else { return ResponseEffect::Stale };
        // The reply to a single command always fits in one response frame.
        if self.blocks[at].count == 1 {
            ResponseEffect::Contradiction
        } else {
            self.split_block(at, parts.max(2))
        }
    }

    /// The leader refused the block of `request`, because only its first `count` commands are within the work of one
    /// block. Splits it, and resends it and all later blocks, which keeps the order.
    pub(crate) fn on_too_much_work(&mut self, request: u64, count: usize) -> ResponseEffect {
        let Some(at) = self.block_index_of_request(request) else { return ResponseEffect::Stale };
        let (first, commands) = (self.blocks[at].first, self.blocks[at].slots.len());
        if count >= commands {
            return ResponseEffect::Contradiction;
        }
        self.commands_per_block_max = count.div_ceil(2);
        self.split_into_parts(at, commands.div_ceil(count));
        self.rewind_to(first);
        ResponseEffect::Rewound
    }

    /// The block of `request` was applied, but a body of its answer cannot be read. Splits the block in two; repeated
    /// bisection isolates the command that needs this body, so that the others can complete.
    pub(crate) fn on_body_missing(&mut self, request: u64) -> ResponseEffect {
        self.block_index_of_request(request)
            .map_or(ResponseEffect::Stale, |at| self.split_block(at, 2))
    }

    /// Splits an already applied block into smaller ones, which are resent to fetch its replies. Later blocks stay as
    /// they are.
    fn split_block(&mut self, at: usize, parts: usize) -> ResponseEffect {
        if self.blocks[at].slots.iter().all(|slot| slot.caller.is_none()) {
            return self.mark_block_answered(at);
        }
        self.split_into_parts(at, parts);
        ResponseEffect::Rewound
    }

    fn split_into_parts(&mut self, at: usize, parts: usize) {
        let acked_below = self.acked_below();
        let whole = self.blocks.remove(at).expect("the caller has found it");
        let (commands, transmissions) = (whole.commands(), whole.transmissions);
        let (mut first, mut slots) = (whole.first, whole.slots.into_iter());
        for (part, commands) in commands.chunks(commands.len().div_ceil(parts)).enumerate() {
            let mut builder = BlockBuilder::commands(self.session, first, acked_below);
            commands.iter().for_each(|command| builder.push(command));
            let (bytes, count) = (Bytes::from(builder.finish()), commands.len() as u64);
            let slots = slots.by_ref().take(commands.len()).collect();
            let block = InFlightBlock { first, bytes, slots, count, request: None, transmissions };
            self.blocks.insert(at + part, block);
            first = Sequence(first.0 + count);
        }
        self.sent = self.sent.min(at);
    }

    /// Marks a block as answered, and drops the answered blocks at the front of the window.
    fn mark_block_answered(&mut self, at: usize) -> ResponseEffect {
        let block = &mut self.blocks[at];
        (block.slots, block.bytes, block.request) = (Vec::new(), Bytes::new(), None);
        while self.blocks.front().is_some_and(InFlightBlock::is_answered) {
            self.blocks.pop_front();
            // `sent` may already be 0: after the window is rewound for resending, it no longer counts every answered
            // block.
            self.sent = self.sent.saturating_sub(1);
        }
        ResponseEffect::Answered
    }

    fn on_sequence_gap(&mut self, at: usize, expected: Sequence) -> ResponseEffect {
        // The sequence number that the leader expects must lie between the start of the window and the failed block.
        // Any other value contradicts this session's history.
        if expected < self.acked_below() || expected >= self.blocks[at].first {
            return ResponseEffect::Contradiction;
        }
        self.rewind_to(expected);
        ResponseEffect::Rewound
    }

    /// Marks the block sent as `request`, and all later ones, for resending: it was refused or has an unknown outcome.
    pub(crate) fn rewind_to_request(&mut self, request: u64) -> ResponseEffect {
        let Some(at) = self.block_index_of_request(request) else { return ResponseEffect::Stale };
        self.rewind_to(self.blocks[at].first);
        ResponseEffect::Rewound
    }

    /// Marks all unanswered blocks for resending, after the leader is lost.
    pub(crate) fn rewind(&mut self) {
        self.rewind_to(Sequence::ZERO);
    }

    /// Handles the leader's refusal of the block sent as `request`, whose command at index `command` is invalid. A
    /// no-op placeholder replaces that command. The caller is answered once the placeholder is applied, which proves
    /// that no earlier leader applied the command.
    pub(crate) fn on_invalid_command(
        &mut self,
        request: u64,
        command: usize,
        refusal: Reply,
    ) -> ResponseEffect {
        self.on_refused(request, command, CommandOutcome::Refused(refusal))
    }

    /// Like `on_invalid_command`, for a command that was refused for lack of rights. An earlier transmission may have
    /// been permitted and applied; then the caller gets that reply.
    pub(crate) fn on_denied(&mut self, request: u64, denied: Denied) -> ResponseEffect {
        let command = denied.command.map_or(usize::MAX, |command| command as usize);
        self.on_refused(request, command, CommandOutcome::Denied(denied))
    }

    pub(crate) fn on_refused(
        &mut self,
        request: u64,
        command: usize,
        refusal: CommandOutcome,
    ) -> ResponseEffect {
        let Some(at) = self.block_index_of_request(request) else { return ResponseEffect::Stale };
        let block = &mut self.blocks[at];
        let Some(slot) = block.slots.get_mut(command) else { return ResponseEffect::Contradiction };
        if slot.placeholder {
            return ResponseEffect::Contradiction;
        }
        slot.placeholder = true;
        slot.refusal = Some(Box::new(refusal));
        block.rebuild_with_placeholders(&self.placeholder);
        self.rewind_to(self.blocks[at].first);
        ResponseEffect::Rewound
    }

    /// Handles the leader's refusal of the block sent as `request` for lack of disk space. From that block on, no-op
    /// placeholders replace the commands that need disk space, as in [`on_invalid_command`](Self::on_invalid_command),
    /// so that later commands, which may free space, can proceed.
    pub(crate) fn on_disk_space_refusal(
        &mut self,
        request: u64,
        shortage: &Shortage,
    ) -> ResponseEffect {
        let Some(at) = self.block_index_of_request(request) else { return ResponseEffect::Stale };
        let first = self.blocks[at].first;
        for block in self.blocks.range_mut(at..) {
            let commands = block.commands();
            for (slot, command) in block.slots.iter_mut().zip(commands) {
                if !slot.placeholder && self.protocol.needs_disk_space(&command) {
                    slot.placeholder = true;
                    slot.refusal = Some(Box::new(CommandOutcome::NoSpace(shortage.clone())));
                }
            }
            if !block.is_answered() {
                block.rebuild_with_placeholders(&self.placeholder);
            }
        }
        self.rewind_to(first);
        ResponseEffect::Rewound
    }

    /// Removes the callers that match `is_over` and passes them to `ended`. Their commands stay in the window.
    pub(crate) fn remove_callers(
        &mut self,
        mut is_over: impl FnMut(&T) -> bool,
        mut ended: impl FnMut(T),
    ) {
        for slot in self.blocks.iter_mut().flat_map(|block| &mut block.slots) {
            if let Some(caller) = slot.caller.take_if(|caller| is_over(caller)) {
                ended(caller);
            }
        }
    }

    /// Never sends the commands of these callers again. The callers keep waiting, to learn whether an earlier
    /// transmission was applied.
    pub(crate) fn withdraw(&mut self, is_withdrawn: impl Fn(&T) -> bool) {
        for slot in self.blocks.iter_mut().flat_map(|block| &mut block.slots) {
            slot.is_withdrawn |= slot.caller.as_ref().is_some_and(&is_withdrawn);
        }
    }

    /// The callers that still wait.
    pub(crate) fn callers(&self) -> impl Iterator<Item = &T> {
        self.blocks.iter().flat_map(|block| &block.slots).filter_map(|slot| slot.caller.as_ref())
    }

    /// Resolves all commands after the answer to `request` reported the session expired. Expiry is final, so that block
    /// and later ones were not applied unless they were transmitted before `request`. The outcome of all other commands
    /// is unknown.
    pub(crate) fn expire(self, request: Option<u64>, mut ended: impl FnMut(T, OutcomeAtExpiry)) {
        let dead_from =
            request.and_then(|request| self.block_index_of_request(request)).unwrap_or(usize::MAX);
        for (at, block) in self.blocks.into_iter().enumerate() {
            let is_late = block.transmissions == 1 && block.request >= request;
            let never_applied = at >= dead_from && (block.transmissions == 0 || is_late);
            let commands = block.commands();
            for (slot, command) in block.slots.into_iter().zip(commands) {
                let Some(caller) = slot.caller else { continue };
                let fate = match slot.refusal {
                    Some(refusal) if never_applied => OutcomeAtExpiry::Refused(*refusal),
                    None if never_applied => OutcomeAtExpiry::NeverApplied(command),
                    Some(_) | None => OutcomeAtExpiry::Unknown,
                };
                ended(caller, fate);
            }
        }
    }

    fn rewind_to(&mut self, sequence: Sequence) {
        let at = self.blocks.partition_point(|block| block.first.0 + block.count <= sequence.0);
        self.sent = self.sent.min(at);
        for block in self.blocks.range_mut(at..) {
            block.request = None;
        }
    }

    fn block_index_of_request(&self, request: u64) -> Option<usize> {
        self.blocks.iter().position(|block| block.request == Some(request))
    }
}

#[cfg(feature = "sim")]
impl<T> Window<T> {
    pub(crate) fn belief(&self) -> crate::beliefs::SessionBelief<'_> {
        let blocks = self.blocks.iter().map(|block| crate::beliefs::BlockBelief {
            first: block.first,
            count: block.count,
            bytes: (!block.is_answered()).then_some(&block.bytes[..]),
            is_in_flight: block.request.is_some(),
            transmissions: block.transmissions,
        });
        let (id, acked_below, blocks) = (self.session, self.acked_below(), blocks.collect());
        crate::beliefs::SessionBelief { id, acked_below, next: self.next, sent: self.sent, blocks }
    }
}

impl<T> InFlightBlock<T> {
    fn is_answered(&self) -> bool {
        self.slots.is_empty()
    }

    fn replace_abandoned_commands(&mut self, placeholder: &[u8]) {
        let mut changed = false;
        for slot in self.slots.iter_mut().filter(|slot| !slot.placeholder) {
            if slot.caller.is_none() || slot.is_withdrawn {
                slot.placeholder = true;
                slot.refusal = Some(Box::new(CommandOutcome::Withdrawn));
                changed = true;
            }
        }
        if changed {
            self.rebuild_with_placeholders(placeholder);
        }
    }

    fn rebuild_with_placeholders(&mut self, placeholder: &[u8]) {
        let block = Block::parse(&self.bytes).expect("built by a block builder");
        let mut builder = BlockBuilder::commands(block.session, self.first, block.acked_below);
        for (slot, (_, command)) in self.slots.iter().zip(block.commands()) {
            builder.push(if slot.placeholder { placeholder } else { command });
        }
        self.bytes = Bytes::from(builder.finish());
    }

    fn commands(&self) -> Vec<Bytes> {
        if self.is_answered() {
            return Vec::new();
        }
        let block = Block::parse(&self.bytes).expect("built by a block builder");
        block.commands().map(|(_, command)| self.bytes.slice_ref(command)).collect()
    }
}

impl<T> Slot<T> {
    fn end(
        self,
        how: CommandOutcome,
        protocol: &dyn MachineProtocol,
        ended: &mut impl FnMut(T, CommandOutcome),
    ) {
        let Some(caller) = self.caller else { return };
        // Any reply but that to the no-op belongs to the original command, applied from an earlier transmission.
        let has_no_effect = || matches!(&how, CommandOutcome::Applied(reply, tail) if protocol.is_no_op_reply(reply, tail));
        match self.refusal {
            Some(refusal) if has_no_effect() => ended(caller, *refusal),
            Some(_) | None => ended(caller, how),
        }
    }
}

#[cfg(test)]
#[path = "session_tests.rs"]
mod tests;
