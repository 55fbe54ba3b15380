//! What each operation does to the reference model. Next: `lifecycle` for those on whole queues.

use super::QueueModel;
use super::commands::{encoded_len, number, text};
use super::queue::{Holder, QueueNumber, ROOM};
use engine::ids::Position;
use engine::queue::{
    Accepted, Action, Held, Invalid, Message, Operation, Outcome, Precondition, Receipt, Refusal,
    Reply, SendOptions, Sent, Settled, Settlement,
};
use engine::state_machine::CommandContext;

/// Bytes of a send operation before the number of its messages.
const SEND_HEADER_BYTES: usize = 3;

/// The size of encoded options; each optional value begins with a byte.
fn options_len(options: &SendOptions) -> u32 {
    let group = options.group.as_ref().map_or(0, |group| text(group.len()));
    let key = options.key.as_ref().map_or(0, |(key, millis)| text(key.len()) + number(*millis));
    (number(options.delay_millis) + 1 + group + 1 + key) as u32
}

impl QueueModel {
    pub(super) fn perform(&mut self, context: CommandContext, operation: &Operation) -> Reply {
        if !self.has_operations() {
            return Reply::Invalid(Invalid::Undecodable);
        }
        self.try_perform(context, operation).unwrap_or_else(Outcome::Refused).to_reply()
    }

    fn try_perform(
        &mut self,
        context: CommandContext,
        operation: &Operation,
    ) -> Result<Outcome, Refusal> {
        let Operation { action, queue: name, precondition, .. } = operation;
        if name.starts_with(ROOM) {
            return Err(Refusal::Reserved);
        }
        let queue = self.numbers.get(name).copied().ok_or(Refusal::NoQueue);
        if *precondition != Precondition::None {
            let revision = Precondition::Revision(self.queues[queue?].revision);
            if ![Precondition::Exists, revision].contains(precondition) {
                return Err(Refusal::Changed);
            }
        }
        Ok(match action {
            Action::Send(all) => {
                let is_grouped = queue.is_ok_and(|queue| self.queues[queue].settings.grouped);
                if !is_grouped && all.iter().any(|(_, options)| options.group.is_some()) {
                    return Err(Refusal::NotGrouped);
                }
                Outcome::Sent(self.send_with_options(context, all))
            }
            Action::Receive { max, mode } => {
                let (token, until, handouts) = self.receive(name, *max, *mode, true);
                Outcome::Received { token, until, handouts }
            }
            Action::Settle(all) => {
                let settle =
                    |&(held, how)| queue.map_or(Settled::Gone, |it| self.settle_one(it, held, how));
                Outcome::Settled(all.iter().map(settle).collect())
            }
            Action::Purge => Outcome::Removed(self.purge(name)),
            Action::Create(_) if queue.is_ok() => return Err(Refusal::Exists),
            Action::Create(settings) => {
                let queue = self.find_or_create(name);
                self.update(queue, settings)?
            }
            Action::Update(settings) => self.update(queue?, settings)?,
            Action::Delete => Outcome::Removed(self.delete(queue?)),
            Action::StartRedrive { to, per_second } => {
                self.start_redrive(queue?, to.clone(), *per_second)?
            }
            Action::CancelRedrive { id } => self.cancel_redrive(queue?, *id)?,
            other => panic!("the reference model does not know {other:?}"),
        })
    }

    fn send_with_options(
        &mut self,
        context: CommandContext,
        all: &[(Message, SendOptions)],
    ) -> Vec<Accepted> {
        let mut offset = context.offset + (SEND_HEADER_BYTES + number(all.len() as u64)) as u32;
        let send = |(message, options): &(Message, SendOptions)| {
            let (position, len) = (Position { index: context.index, offset }, encoded_len(message));
            offset += len + options_len(options);
            let queue = self.find_or_create(&message.to);
            let keys = &mut self.queues[queue].keys;
            keys.retain(|(_, until, ..)| self.now < *until);
            if let Some((key, _)) = &options.key
                && let Some(&(.., id, receipt)) = keys.iter().find(|(known, ..)| known == key)
            {
                return Accepted { id, sent: Sent { receipt, duplicate: true } };
            }
            let receipt = Receipt { position, term: context.term, stamp: self.now };
            let sent = self.send_one(message, receipt, len, options);
            if let (Some((key, millis)), false) = (options.key.clone(), sent.duplicate) {
                let until = self.now.after_millis(millis);
                self.queues[queue].keys.push((key, until, message.id, receipt));
            }
            Accepted { id: message.id, sent }
        };
        all.iter().map(send).collect()
    }

    fn settle_one(&mut self, queue: QueueNumber, held: Held, how: Settlement) -> Settled {
        let Held { position, token } = held;
        let Some(message) = self.message(queue, position) else { return Settled::Gone };
        let counts = match (message.holder, message.lapsed) {
            (Holder::Receiver { token: current, .. }, _) => token == current,
            // No lease of it is known in this queue: it has left and come back.
            (Holder::Nobody, None) => return Settled::Gone,
            (Holder::Nobody | Holder::Delay { .. }, last) => {
                last == Some(token) && !self.queues[queue].settings.grouped
            }
        };
        match how {
            _ if !counts => return Settled::Expired,
            Settlement::Acknowledge => self.remove(queue, position),
            Settlement::Release { delay_millis } => self.release(queue, position, delay_millis),
            Settlement::Extend { lease_millis } => {
                let until = self.now.after_millis(lease_millis);
                self.set_holder(queue, position, Holder::Receiver { token, until });
            }
            other => panic!("the reference model does not know {other:?}"),
        }
        Settled::Done
    }
}
