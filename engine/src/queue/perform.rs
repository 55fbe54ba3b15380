//! What each operation does. Next: `catalog`, `redrive` and `send_keys`, which own the state that is new with them.

use super::leases::Hold;
use super::machine::Queues;
use super::messages::State;
use super::order::is_room;
use super::protocol::command::{Held, ReceiveMode};
use super::protocol::operation::{Action, Precondition, Settlement};
use super::protocol::operation_codec::{ActionView, OperationView, Sending};
use super::protocol::outcome::{Accepted, Handout, Outcome, Refusal, Settled};
use super::protocol::reply::{Reply, Sent};
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, Position};
use crate::limits::PREFETCH_MAX;
use crate::state_machine::CommandContext;
use alloc::vec::Vec;

impl Queues {
    /// Applies an operation whose values are within their bounds.
    pub(super) fn perform(
        &mut self,
        context: CommandContext,
        operation: OperationView<'_>,
    ) -> Reply {
        let reply = self.try_perform(context, operation);
        reply.unwrap_or_else(|refusal| Outcome::Refused(refusal).wrapped())
    }

    fn try_perform(
        &mut self,
        context: CommandContext,
        OperationView { action, queue, precondition }: OperationView<'_>,
    ) -> Result<Reply, Refusal> {
        let line = self.admit(queue, precondition)?;
        let existing = line.ok_or(Refusal::NoQueue);
        let action = match action {
            ActionView::Send(all) => return self.send_with_options(context, queue, line, &all),
            ActionView::Other(action) => action,
        };
        let outcome = match action {
            Action::Send(_) => unreachable!("a send is parsed as a view"),
            Action::Receive { max, mode } => return Ok(self.receive_with_times(queue, max, mode)),
            Action::Settle(all) => {
                self.place_next = Position { index: context.index, offset: context.offset };
                let settle = |(held, settlement)| self.settle_one(line, held, settlement);
                Outcome::Settled(all.into_iter().map(settle).collect())
            }
            Action::Purge => Outcome::Removed(self.purge(queue)),
            Action::Create(_) if line.is_some() => return Err(Refusal::Exists),
            Action::Create(settings) => {
                let line = self.find_or_create_line(queue);
                self.update(line, *settings)?
            }
            Action::Update(settings) => self.update(existing?, *settings)?,
            Action::Delete => Outcome::Removed(self.delete_queue(existing?)),
            Action::StartRedrive { to, per_second } => {
                Outcome::Redrive(self.start_redrive(existing?, to, per_second)?)
            }
            Action::CancelRedrive { id } => Outcome::Redrive(self.cancel_redrive(existing?, id)?),
        };
        Ok(outcome.wrapped())
    }

    /// Checks the precondition, and returns the queue's line if the queue exists.
    fn admit(&self, queue: &str, precondition: Precondition) -> Result<Option<u32>, Refusal> {
        if is_room(queue) {
            return Err(Refusal::Reserved);
        }
        let line = self.find_queue(queue);
        match (precondition, line.map(|line| self.lines[line as usize].life.revision)) {
            (Precondition::Exists | Precondition::Revision(_), None) => Err(Refusal::NoQueue),
            (Precondition::Revision(wanted), Some(has)) if wanted != has => Err(Refusal::Changed),
            (Precondition::None | Precondition::Exists | Precondition::Revision(_), _) => Ok(line),
        }
    }

    fn send_with_options(
        &mut self,
        context: CommandContext,
        queue: &str,
        line: Option<u32>,
        all: &[Sending<'_>],
    ) -> Result<Reply, Refusal> {
        let is_grouped = line.is_some_and(|line| self.lines[line as usize].groups.is_some());
        if !is_grouped && all.iter().any(|sending| sending.options.group.is_some()) {
            return Err(Refusal::NotGrouped);
        }
        let line = self.line_of_send(queue.as_bytes());
        let mut accepted = Vec::with_capacity(all.len());
        for some in all.chunks(PREFETCH_MAX) {
            self.prefetch_sends(some.iter().map(|sending| (sending.sent.id(), sending.sent.to)));
            accepted.extend(some.iter().map(|it| self.send_unless_key_is_known(context, line, it)));
        }
        Ok(Outcome::Sent(accepted).wrapped())
    }

    fn send_unless_key_is_known(
        &mut self,
        context: CommandContext,
        line: u32,
        Sending { sent, options, .. }: &Sending<'_>,
    ) -> Accepted {
        let key = options.key.as_ref().map(|(key, millis)| (self.scoped_key(line, key), *millis));
        if let Some((id, receipt)) = key.and_then(|(key, _)| self.send_keys.find(key, self.now)) {
            return Accepted { id, sent: Sent { receipt, duplicate: true } };
        }
        let (id, sent) = (sent.id(), self.send_one(context, *sent, Some(options)));
        if let Some((key, window_millis)) = key.filter(|_| !sent.duplicate) {
            self.send_keys.remember(key, id, sent.receipt, window_millis);
        }
        Accepted { id, sent }
    }

    fn receive_with_times(&mut self, queue: &str, max: u32, mode: ReceiveMode) -> Reply {
        let mut times = Vec::new();
        let handed = self.hand_out(queue, max, mode, |Self { messages, now, .. }, number| {
            if messages.extras(number).first_delivered == Hlc::ZERO {
                messages.change_extras(number, |extras| extras.first_delivered = *now);
            }
            times.push((messages.stamp(number), messages.extras(number).first_delivered));
        });
        let handout =
            |(delivered, (stamp, first_delivered))| Handout { delivered, stamp, first_delivered };
        let handouts = handed.deliveries.into_iter().zip(times).map(handout).collect();
        let outcome = Outcome::Received { token: handed.token, until: handed.until, handouts };
        outcome.wrapped().with_moved(&handed.moved)
    }

    fn settle_one(&mut self, line: Option<u32>, held: Held, settlement: Settlement) -> Settled {
        let hold = match self.reclaim(line, held) {
            Ok(hold) => hold,
            Err(settled) => return settled,
        };
        match settlement {
            Settlement::Acknowledge => drop(self.remove_withheld(hold.slot)),
            Settlement::Release { delay_millis } => self.nack(self.now, hold, delay_millis),
            Settlement::Extend { lease_millis } => {
                self.leases.insert(Hold { until: self.now.after_millis(lease_millis), ..hold });
            }
        }
        Settled::Done
    }

    /// If the lease that `held` names still counts, leaves its message leased and without a hold, for the caller to settle.
    fn reclaim(&mut self, line: Option<u32>, held: Held) -> Result<Hold, Settled> {
        let Held { position, token } = held;
        let of_queue = |slot| Some(self.messages[slot].queue) == line;
        if let Some(hold) = self.leases.settle(held, self.now, |hold| of_queue(hold.slot)) {
            return Ok(hold);
        }
        let hold = self.leases.find(position).copied();
        let slot = hold.map(|hold| hold.slot).or_else(|| self.messages.find_lapsed(position));
        let slot = slot.filter(|slot| of_queue(*slot)).ok_or(Settled::Gone)?;
        // A lease may be over and still have its hold, if more expired at once than one entry handles.
        let overdue = hold.map_or(LeaseToken::ZERO, |hold| hold.token);
        let last = overdue.max(self.messages.extras(slot).lapsed);
        let is_grouped = self.lines[self.messages[slot].queue as usize].groups.is_some();
        if token != last || token == LeaseToken::ZERO || is_grouped {
            return Err(Settled::Expired);
        }
        self.withhold(slot);
        self.messages.set_lapsed(slot, LeaseToken::ZERO);
        self.set_state(slot, State::Leased);
        Ok(Hold { position, until: self.now, token, slot })
    }
}
