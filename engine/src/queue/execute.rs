//! What each command does.
//!
//! Reads no time but the stamps of log entries, and no limit that may differ between nodes.
//! Next: `machine` for the moves of a message between its states, `retention` for `configure`.

use super::dedup::HashedKey;
use super::holds::Hold;
use super::keys::Mask;
use super::machine::Queues;
use super::messages::{SlotNo, State};
use super::protocol::codec::{
    CommandView, Items, Messages as SentMessages, SentView, TAG_TRANSIENT,
};
use super::protocol::command::{Held, ReceiveMode};
use super::protocol::operation::SendOptions;
use super::protocol::operation_codec::{OperationView, TAG_OPERATION};
use super::protocol::outcome::Outcome;
use super::protocol::reply::{Delivered, Invalid, Receipt, Reply, Sent};
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, MessageId, Position};
use crate::limits::{self, bounds};
use crate::state_machine::{CommandContext, StateMachine};
use alloc::vec::Vec;
use hashbrown::hash_table::Entry;

/// What a receive has delivered.
#[derive(Default)]
pub(super) struct Handed {
    pub(super) token: LeaseToken,
    pub(super) until: Hlc,
    pub(super) deliveries: Vec<Delivered>,
    /// The positions of relocated bodies, each with its index among the deliveries.
    pub(super) moved: Vec<(usize, Position)>,
}

impl Queues {
    /// Parses and validates a command. All bounds except `body_bytes_max` are fixed, and the same on every node.
    pub(super) fn parse(command: &[u8], body_bytes_max: u32) -> Result<CommandView<'_>, Invalid> {
        let command = CommandView::parse(command, body_bytes_max)?;
        command.check()?;
        Ok(command)
    }

    /// Like [`parse`](Self::parse), for an operation.
    pub(super) fn parse_operation(
        command: &[u8],
        body_bytes_max: u32,
    ) -> Result<OperationView<'_>, Invalid> {
        let operation = OperationView::parse(command).ok_or(Invalid::Undecodable)?;
        operation.check(body_bytes_max)?;
        Ok(operation)
    }

    // Not inlined, so that the reply is built in place. A copy within `apply` would stall until all earlier stores had
    // reached the cache.
    #[inline(never)]
    pub(super) fn execute(&mut self, context: CommandContext, command: &[u8]) -> Reply {
        let is_transient = command.first() == Some(&TAG_TRANSIENT);
        if is_transient && !self.has_calls {
            return Reply::Invalid(Invalid::Undecodable);
        }
        // The absolute bound: nodes may be configured with different lower ones.
        let command = match Self::parse(command, limits::BODY_BYTES_MAX) {
            Ok(command) => command,
            Err(_) if self.has_operations && command.first() == Some(&TAG_OPERATION) => {
                let operation = OperationView::parse(command)
                    .filter(|operation| self.has_calls || !operation.needs_calls())
                    .ok_or(Invalid::Undecodable)
                    .and_then(|it| it.check(limits::BODY_BYTES_MAX).map(|()| it));
                return operation.map_or_else(Reply::Invalid, |it| self.perform(context, it));
            }
            Err(invalid) => return Reply::Invalid(invalid),
        };
        let now = context.log_time;
        match command {
            CommandView::Send(sent) => self.send(context, &sent, is_transient),
            CommandView::Receive { queue, max, mode } => self.receive(queue, max, mode),
            CommandView::Acknowledge { queue, held } => {
                self.settle(now, queue, held, |queues, hold| {
                    queues.remove_withheld(hold.slot);
                })
            }
            CommandView::Nack { queue, held, delay_millis } => {
                let CommandContext { index, offset, .. } = context;
                self.place_next = Position { index, offset };
                self.settle(now, queue, held, |queues, hold| queues.nack(now, hold, delay_millis))
            }
            CommandView::Extend { queue, held, lease_millis } => {
                let until = now.after_millis(lease_millis);
                self.settle(now, queue, held, |queues, hold| {
                    queues.leases.insert(Hold { until, ..hold });
                })
            }
            CommandView::Delete { queue, ids } => self.delete(queue, ids),
            CommandView::Purge { queue } => Reply::Purged(self.purge(queue)),
            CommandView::Configure { queue, retention } => self.configure(queue, retention),
        }
    }

    fn send(
        &mut self,
        context: CommandContext,
        sent: &SentMessages<'_>,
        is_transient: bool,
    ) -> Reply {
        if let Err(full) =
            self.admit_send(sent.iter().map(|sent| (sent, None)), false, is_transient)
        {
            return Outcome::Full(full).wrapped();
        }
        // The usual send is read once.
        if sent.count == 1
            && let Some(sent) = sent.first()
        {
            return Reply::SentOne(self.send_one(context, sent, None, is_transient));
        }
        let mut replies = Vec::with_capacity(sent.count);
        let mut upcoming = sent.iter().map(|sent| (sent.id(), sent.to));
        for sent in sent.iter() {
            if replies.len() % limits::PREFETCH_MAX == 0 {
                self.prefetch_sends(&mut upcoming);
            }
            replies.push(self.send_one(context, sent, None, is_transient));
        }
        Reply::SentMany(replies)
    }

    pub(super) fn send_one(
        &mut self,
        context: CommandContext,
        sent: SentView<'_>,
        options: Option<&SendOptions>,
        is_transient: bool,
    ) -> Sent {
        self.messages.work.allow(1);
        if !self.is_tidy() {
            self.free_for_send(&sent);
        }
        if let Some(known) = self.find_repeated(&sent) {
            return Sent { receipt: self.messages.receipt(known), duplicate: true };
        }
        // While ids are global, a duplicate send must not create its queue.
        let line = self.keys.per_queue().is_some().then(|| self.line_of_send(sent.to));
        let mask = line.map_or(Mask::NONE, |line| self.lines[line as usize].mask);
        let key = mask.key(sent.id());
        let vacant = match self.dedup.entry(&self.messages, HashedKey::new(key)) {
            Entry::Vacant(vacant) => vacant,
            Entry::Occupied(known) => {
                return Sent { receipt: self.messages.receipt(*known.get()), duplicate: true };
            }
        };
        let fits = "a payload is far shorter than 4 GiB";
        let offset = context.offset.checked_add(sent.offset).expect(fits);
        let number = self.messages.insert(context, offset, sent.len, key);
        vacant.insert(number);
        let line = line.unwrap_or_else(|| self.line_of_send(sent.to));
        self.message_count += 1;
        let CommandContext { term, index, log_time: stamp, offset: _ } = context;
        self.enqueue(line, number, &sent, options);
        if is_transient {
            let wait = &mut self.messages[number];
            wait.set_remembered(false);
            self.lines[wait.queue as usize].past_window += 1;
        } else {
            self.dedup.remember(number);
        }
        let receipt = Receipt { position: Position { index, offset }, term, stamp };
        Sent { receipt, duplicate: false }
    }

    /// Puts a message that was just sent into its queue, or that queue's waiting room.
    #[inline(always)]
    fn enqueue(
        &mut self,
        line: u32,
        number: SlotNo,
        sent: &SentView<'_>,
        options: Option<&SendOptions>,
    ) {
        self.touch(line);
        self.accounts.mark(line);
        if let Some(group) = options.and_then(|options| options.group.as_deref()) {
            self.name_group(number, group);
        }
        if let Some(options) = options.filter(|options| options.delay_millis > 0) {
            self.lines[line as usize].push(&mut self.messages, number, line, sent.len);
            self.delay(number, self.now.after_millis(options.delay_millis));
        } else if let Some(room) = self.open_room(line) {
            self.delay_in_room(self.now, number, room, sent.len, sent.sent_at);
        } else {
            self.lines[line as usize].push(&mut self.messages, number, line, sent.len);
            self.update_group(line, number);
            self.wake(line);
            self.schedule_drop(line);
        }
    }

    /// Delays a message that was just appended to a line.
    pub(super) fn delay(&mut self, number: SlotNo, until: Hlc) {
        self.withhold(number);
        self.set_state(number, State::Delayed);
        let position = self.messages.position(number);
        self.leases.insert(Hold { position, until, token: LeaseToken::ZERO, slot: number });
    }

    fn receive(&mut self, queue: &str, max: u32, mode: ReceiveMode) -> Reply {
        let Handed { token, until, deliveries, moved } = self.hand_out(queue, max, mode, |_, _| ());
        Reply::Received { token, until, deliveries }.with_moved(&moved)
    }

    /// Delivers up to `max` messages, and shows each to `before_delivery`.
    #[inline]
    pub(super) fn hand_out(
        &mut self,
        queue: &str,
        max: u32,
        mode: ReceiveMode,
        mut before_delivery: impl FnMut(&mut Self, SlotNo),
    ) -> Handed {
        let Some(line) = self.find_line(queue) else { return Handed::default() };
        self.touch(line);
        let count = self.lines[line as usize].ready_count().min(u64::from(max));
        if count == 0 {
            return Handed::default();
        }
        let (token, until) = match mode {
            ReceiveMode::Take => (LeaseToken::ZERO, Hlc::ZERO),
            ReceiveMode::Lease { millis } => {
                self.token_last = self.token_last.next();
                (self.token_last, self.now.after_millis(millis))
            }
        };
        let mut deliveries = Vec::with_capacity(count as usize);
        let mut moved = Vec::new();
        let (mut bytes, mut last) = (0, None);
        while let Some(number) = self.next_to_deliver(line, &mut last) {
            let wait = &self.messages[number];
            bytes += wait.len as usize;
            let is_full =
                bounds::DELIVERY_BYTES_TARGET.is_exceeded_by(bytes) && !deliveries.is_empty();
            if is_full || deliveries.len() == max as usize {
                break;
            }
            if wait.is_moved() {
                let place = self.messages.moved_to(number);
                moved.extend(place.map(|place| (deliveries.len(), place)));
            }
            self.messages.work.allow(1);
            before_delivery(self, number);
            deliveries.push(self.deliver(line, number, mode, token, until));
        }
        let returned = &mut self.lines[line as usize].history.returned;
        *returned = returned.saturating_sub(deliveries.len() as u64);
        Handed { token, until, deliveries, moved }
    }

    #[inline(always)]
    fn deliver(
        &mut self,
        line: u32,
        number: SlotNo,
        mode: ReceiveMode,
        token: LeaseToken,
        until: Hlc,
    ) -> Delivered {
        self.lines[line as usize].withhold(&self.messages, number);
        let before = if self.lines[line as usize].has_letters {
            self.messages.deliveries_before(number)
        } else {
            0
        };
        match mode {
            ReceiveMode::Take => {
                let (mut wait, position) = self.remove_withheld(number);
                wait.count_attempt();
                let attempt = before.saturating_add(wait.attempts());
                Delivered { position, len: wait.len, attempt }
            }
            ReceiveMode::Lease { .. } => {
                let position = self.messages.position(number);
                let wait = &mut self.messages[number];
                wait.count_attempt();
                let attempt = before.saturating_add(wait.attempts());
                let delivered = Delivered { position, len: wait.len, attempt };
                if self.has_calls {
                    self.messages.begin_lease(number);
                }
                self.messages.set_lapsed(number, LeaseToken::ZERO);
                self.set_state(number, State::Leased);
                self.leases.insert(Hold { position, until, token, slot: number });
                delivered
            }
        }
    }

    /// Ends each lease that is current, unexpired and in `queue`, and passes it to `then`.
    fn settle(
        &mut self,
        now: Hlc,
        queue: &str,
        held: Items<'_, Held>,
        mut then: impl FnMut(&mut Self, Hold),
    ) -> Reply {
        let line = self.find_line(queue);
        if held.iter().nth(1).is_some() {
            self.leases.prefetch(held.iter().map(|held| held.position));
        }
        let each = held.iter().map(|held| {
            self.messages.work.charge_rationed(1, 1);
            let Some(hold) = self.end_lease(line, held, now) else { return false };
            self.touch_by_settling(hold.slot);
            then(self, hold);
            true
        });
        Reply::Settled(each.collect())
    }

    /// Ends the lease that `held` names, if it is current, unexpired and in `line`.
    #[inline]
    pub(super) fn end_lease(&mut self, line: Option<u32>, held: Held, now: Hlc) -> Option<Hold> {
        if !self.detached.is_empty() && self.is_detached(self.leases.find(held.position)?.slot) {
            return None;
        }
        self.leases.settle(held, now, |hold| Some(self.messages[hold.slot].queue) == line)
    }

    pub(super) fn nack(&mut self, now: Hlc, hold: Hold, delay_millis: u64) {
        self.lapse(hold);
        // A delay postpones the next delivery, so it does not apply after the last.
        if delay_millis == 0 || self.is_spent(hold.slot) {
            return self.end_delivery(now, hold.slot);
        }
        self.set_state(hold.slot, State::Delayed);
        let until = now.after_millis(delay_millis);
        self.leases.insert(Hold { until, token: LeaseToken::ZERO, ..hold });
    }

    fn delete(&mut self, queue: &str, ids: Items<'_, MessageId>) -> Reply {
        let line = self.find_line(queue);
        let delete = |id| {
            self.messages.work.charge_rationed(1, 1);
            self.find_in_line(line, id).map(|it| self.remove_message(it)).is_some()
        };
        Reply::Deleted(ids.iter().map(delete).collect())
    }
}
