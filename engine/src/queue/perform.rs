//! What each operation does. Next: `catalog`, `redrive`, `settle`, `send_keys`, `calls` and `as_of`.

use super::as_of::Pausing;
use super::machine::Queues;
use super::messages::SlotNo;
use super::order::is_room;
use super::protocol::command::ReceiveMode;
use super::protocol::operation::{Action, CallOptions, Precondition};
use super::protocol::operation_codec::{ActionView, OperationView, Sending};
use super::protocol::outcome::{Accepted, Detail, Handout, Outcome, Refusal};
use super::protocol::reply::{Reply, Sent};
use crate::hlc::Hlc;
use crate::ids::Position;
use crate::limits::PREFETCH_MAX;
use crate::state_machine::CommandContext;
use crate::usage::Full;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Why an operation has no effect.
enum Refused {
    ByQueue(Refusal),
    Full(Box<Full>),
}

impl From<Refusal> for Refused {
    fn from(refusal: Refusal) -> Self {
        Self::ByQueue(refusal)
    }
}

impl From<Box<Full>> for Refused {
    fn from(full: Box<Full>) -> Self {
        Self::Full(full)
    }
}

impl Queues {
    /// Applies an operation whose values are within their bounds.
    pub(super) fn perform(
        &mut self,
        context: CommandContext,
        operation: OperationView<'_>,
    ) -> Reply {
        self.try_perform(context, operation).unwrap_or_else(|refused| match refused {
            Refused::ByQueue(refusal) => Outcome::Refused(refusal).wrapped(),
            Refused::Full(full) => Outcome::Full(full).wrapped(),
        })
    }

    fn try_perform(
        &mut self,
        context: CommandContext,
        OperationView { action, queue, precondition, options }: OperationView<'_>,
    ) -> Result<Reply, Refused> {
        let position = Position { index: context.index, offset: context.offset };
        let action = match action {
            ActionView::Send(all) => {
                let line = self.admit(queue, precondition)?;
                return self.send_with_options(context, queue, line, &all);
            }
            ActionView::Other(Action::Receive { max, mode }) => {
                self.admit(queue, precondition)?;
                return self.receive_with_times(position, queue, (max, mode), options);
            }
            ActionView::Other(action) => action,
        };
        let key = options.once.map(|call| self.call_key(queue, call));
        key.map_or(Ok(()), |key| self.refuse_repeated(key))?;
        // No caller can know of this entry or a later one, and everything so far is within such a bound.
        let as_of = options.as_of.filter(|as_of| *as_of < context.index);
        as_of.map_or(Ok(()), |as_of| self.refuse_outdated(queue, &action, as_of))?;
        let line = self.admit(queue, precondition)?;
        key.map_or(Ok(()), |_| self.admit_call(&action))?;
        let existing = line.ok_or(Refusal::NoQueue);
        self.place_next = position;
        let outcome = match action {
            Action::Send(_) | Action::Receive { .. } => unreachable!("both are done above"),
            Action::Settle(all) => {
                self.messages.work.charge_rationed(all.len() as u64, all.len() as u64);
                let settle = |(held, settlement)| self.settle_one(line, held, settlement);
                Outcome::Settled(all.into_iter().map(settle).collect())
            }
            Action::Purge => Outcome::Removed(match line.zip(as_of) {
                Some((line, as_of)) => self.purge_as_of(line, as_of),
                None => self.purge(queue),
            }),
            Action::Create(_) if line.is_some() => return Err(Refusal::Exists.into()),
            Action::Create(settings) => {
                self.admit_settings(queue, &settings)?;
                let line = self.find_or_create_line(queue);
                self.update(line, *settings, false)?
            }
            Action::Update(settings) => {
                let line = existing?;
                self.admit_settings(queue, &settings)?;
                self.update(line, *settings, options.clears_share)?
            }
            Action::Delete => Outcome::Removed(self.delete_queue(existing?)),
            Action::StartRedrive { to, per_second } => {
                Outcome::Redrive(self.start_redrive(existing?, to, per_second)?)
            }
            Action::CancelRedrive { id } => Outcome::Redrive(self.cancel_redrive(existing?, id)?),
            Action::Touch => {
                self.touch(existing?);
                Outcome::Done
            }
        };
        if let Some(key) = key.filter(|_| self.pausing != Pausing::Paused) {
            self.remember_call(key, position, &outcome);
        }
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
    ) -> Result<Reply, Refused> {
        let is_grouped = line.is_some_and(|line| self.lines[line as usize].groups.is_some());
        if !is_grouped && all.iter().any(|sending| sending.options.group.is_some()) {
            return Err(Refusal::NotGrouped.into());
        }
        let has_keys = all.iter().any(|sending| sending.options.key.is_some());
        self.admit_send(all.iter().map(|it| (it.sent, Some(&it.options))), has_keys, false)?;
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
        if let Some((id, receipt)) = key.and_then(|(key, _)| self.find_key(line, key)) {
            return Accepted { id, sent: Sent { receipt, duplicate: true } };
        }
        let (id, sent) = (sent.id(), self.send_one(context, *sent, Some(options), false));
        if let Some(key) = key.filter(|_| !sent.duplicate) {
            self.remember_key(line, key, id, sent.receipt);
        }
        Accepted { id, sent }
    }

    /// Applies the receive at `position` in the log.
    fn receive_with_times(
        &mut self,
        position: Position,
        queue: &str,
        (max, mode): (u32, ReceiveMode),
        options: CallOptions,
    ) -> Result<Reply, Refused> {
        let key = options.once.map(|call| self.call_key(queue, call));
        let mut noted = Noted::default();
        let handed = if let ReceiveMode::Lease { millis } = mode
            && let Some((key, line)) = key.and_then(|key| Some((key, self.find_queue(queue)?)))
            && let Some(holds) = self.holds_of_receive(key, line)
        {
            self.touch(line);
            noted.is_repeated = true;
            holds.iter().for_each(|hold| noted.note(self, hold.slot));
            self.hand_out_again(&holds, self.now.after_millis(millis))
        } else {
            if key.is_some() && mode != ReceiveMode::Take {
                self.admit_receive()?;
            }
            let handed = self.hand_out(queue, max, mode, |queues, it| noted.note(queues, it));
            key.into_iter().for_each(|key| self.remember_receive(key, position, &handed));
            handed
        };
        let details = if options.is_detailed { noted.details() } else { Vec::new() };
        let handout =
            |(delivered, (stamp, first_delivered))| Handout { delivered, stamp, first_delivered };
        let handouts = handed.deliveries.into_iter().zip(noted.times).map(handout).collect();
        let outcome = Outcome::Received { token: handed.token, until: handed.until, handouts };
        Ok(outcome.wrapped_with(&details).with_moved(&handed.moved))
    }
}

/// What a receive tells of its messages, noted before their delivery: a taken message is gone after it.
#[derive(Default)]
struct Noted {
    /// The stamp and the first delivery of each.
    times: Vec<(Hlc, Hlc)>,
    /// The indexes of the dead letters, by the queue in which they failed.
    sources: BTreeMap<Arc<str>, Vec<u32>>,
    is_repeated: bool,
}

impl Noted {
    fn note(&mut self, queues: &mut Queues, number: SlotNo) {
        if let Some(source) = queues.source(number) {
            let name = queues.lines[source as usize].name.clone();
            self.sources.entry(name).or_default().push(self.times.len() as u32);
        }
        let Queues { messages, now, .. } = queues;
        if messages.extras(number).first_delivered == Hlc::ZERO {
            messages.change_extras(number, |extras| extras.first_delivered = *now);
        }
        self.times.push((messages.stamp(number), messages.extras(number).first_delivered));
    }

    fn details(&mut self) -> Vec<Detail> {
        let sources = core::mem::take(&mut self.sources).into_iter();
        let sources =
            sources.map(|(name, handouts)| Detail::Source { queue: (*name).into(), handouts });
        self.is_repeated.then_some(Detail::Repeated).into_iter().chain(sources).collect()
    }
}
