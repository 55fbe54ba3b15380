//! What each operation does to the reference model. Next: `lifecycle` for operations on whole queues.

use super::calls::CallScope;
use super::commands::{encoded_len, length_prefixed_len, varint_len};
use super::queue::{HoldState, QueueNumber, REORDER_PREFIX};
use super::room::Credit;
use super::{IdRetention, QueueModel};
use crate::checkers::coverage::probes::{KEY_AT_DEADLINE, SETTLED_AT_DEADLINE, SETTLED_OVERDUE};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, MessageId, Position};
use engine::limits::usage::LimitReached;
use engine::state_machine::CommandContext;
use queues::{
    Accepted, Action, CallOptions, DropCause, FailureCause, Invalid, LeaseRef, Message, Operation,
    Outcome, OutcomeDetail, Overflow, Precondition, Receipt, Refusal, RemovalCause, Reply,
    SendOptions, Sent, Settled, Settlement,
};

/// The size of an encoded send operation's header, which precedes its message count.
const SEND_HEADER_BYTES: usize = 3;

/// The encoded size of a send's options; each optional value has a one-byte presence flag.
pub(super) fn options_len(options: &SendOptions) -> u32 {
    let group = options.group.as_ref().map_or(0, |group| length_prefixed_len(group.len()));
    let key = options
        .key
        .as_ref()
        .map_or(0, |(key, millis)| length_prefixed_len(key.len()) + varint_len(*millis));
    (varint_len(options.delay_millis) + 1 + group + 1 + key) as u32
}

fn needs_idempotent_calls_level(operation: &Operation) -> bool {
    let is_new = |(_, how): &(LeaseRef, Settlement)| {
        matches!(how, Settlement::Return | Settlement::Remove | Settlement::Hide { .. })
    };
    operation.options != CallOptions::default()
        || matches!(
            operation.action,
            Action::Touch | Action::Nack { .. } | Action::RedriveMessage { .. }
        )
        || matches!(&operation.action, Action::Create(it) | Action::Update(it) if it.non_default_settings_mask() != 0)
        || matches!(&operation.action, Action::Send(all) if all.iter().any(|(_, it)| it.priority > 0 || it.ttl_millis.is_some()))
        || matches!(&operation.action, Action::Settle(all) if all.iter().any(is_new))
}

fn needs_contract(action: &Action) -> bool {
    matches!(action, Action::RedriveAt { .. } | Action::RemoveAt { .. } | Action::Reject { .. })
        || matches!(action, Action::Settle(all) if all.iter().any(|it| it.1 == Settlement::Reject))
}

fn needs_level_10(Operation { action, options, .. }: &Operation) -> bool {
    let set = if let Action::Create(it) | Action::Update(it) = action {
        it.non_default_settings_mask()
    } else {
        0
    };
    (set | options.resets) >> 5 != 0
        || matches!(action, Action::RestoreDropped { .. } | Action::DiscardDropped(_))
}

fn needs_level_11(Operation { action, options, .. }: &Operation) -> bool {
    let is_new =
        |it: Option<DropCause>| matches!(it, Some(DropCause::Missed | DropCause::Cancelled));
    options.consent.is_some()
        || options.resets >> 7 != 0
        || matches!(
            action,
            Action::ReceiveAs { .. }
                | Action::Note(..)
                | Action::Cancel(_)
                | Action::LimitTenant(..)
                | Action::EndSnooze(_)
        )
        || matches!(action, Action::Send(all) if all.iter().any(|it| it.1.track))
        || matches!(action, Action::RestoreDropped { filter, .. } | Action::DiscardDropped(filter) if is_new(filter.cause))
        || matches!(action, Action::Settle(all) if all.iter().any(|it| matches!(it.1, Settlement::Defer { .. } | Settlement::Snooze { .. })))
        || matches!(action, Action::Create(it) | Action::Update(it) if it.overflow == Overflow::DropOldest || it.non_default_settings_mask() >> 7 != 0)
}

pub(super) fn is_extension(how: Settlement) -> bool {
    matches!(how, Settlement::Extend { .. } | Settlement::Hide { millis: 1.. })
}

fn is_receive(action: &Action) -> bool {
    matches!(action, Action::Receive { .. } | Action::ReceiveAs { .. })
}

/// The outcome of an operation that has no effect.
pub(super) struct Refused(pub(super) Outcome);

impl From<Refusal> for Refused {
    fn from(refusal: Refusal) -> Self {
        Self(Outcome::Refused(refusal))
    }
}

impl From<LimitReached> for Refused {
    fn from(full: LimitReached) -> Self {
        Self(Outcome::Full(Box::new(full)))
    }
}

impl QueueModel {
    pub(super) fn perform(&mut self, context: CommandContext, operation: &Operation) -> Reply {
        let Operation { action, queue: name, options, .. } = operation;
        if !self.level_supports_operations()
            || !self.level_supports_idempotent_calls() && needs_idempotent_calls_level(operation)
            || !self.has_contract() && needs_contract(action)
            || !self.keeps_dropped() && needs_level_10(operation)
            || !self.has_safe_defaults() && needs_level_11(operation)
        {
            return Reply::Invalid(Invalid::Undecodable);
        }
        if self.has_too_far_a_date(action) {
            return Outcome::Refused(Refusal::DateTooFar).to_reply();
        }
        let mut details = Vec::new();
        let call = options.once.filter(|_| !is_receive(action));
        let call = call.map(|call| (CallScope::Queue(name.clone()), call));
        let outcome = self.once(call, |model| model.try_perform(context, operation, &mut details));
        details.retain(|_| options.is_detailed);
        outcome.to_reply_with_details(&details)
    }

    fn try_perform(
        &mut self,
        context: CommandContext,
        operation: &Operation,
        details: &mut Vec<OutcomeDetail>,
    ) -> Result<Outcome, Refused> {
        let Operation { action, queue: name, precondition, options, .. } = operation;
        let as_of = options.as_of.filter(|as_of| *as_of < context.index);
        as_of.map_or(Ok(()), |as_of| self.refuse_outdated_call(name, action, as_of))?;
        if name.starts_with(REORDER_PREFIX) {
            return Err(Refusal::Reserved.into());
        }
        let queue = self.numbers.get(name).copied().ok_or(Refusal::NoQueue);
        if *precondition != Precondition::None {
            self.check_revision(queue?, *precondition)?;
        }
        self.check_consent(operation)?;
        if options.once.is_some() && !is_receive(action) {
            self.admit_call(matches!(action, Action::Purge | Action::Delete))?;
        }
        Ok(match action {
            Action::Send(all) => {
                all.iter().try_for_each(|(_, options)| self.check_grouping(queue.ok(), options))?;
                all.iter()
                    .try_for_each(|(_, options)| self.check_deliverable(queue.ok(), options))?;
                all.iter().try_for_each(|(message, _)| self.check_tenant(message, false))?;
                all.iter().try_for_each(|(message, options)| {
                    self.admit_message(
                        message,
                        options,
                        IdRetention::DedupWindow,
                        &Credit::default(),
                    )
                })?;
                Outcome::Sent(self.send_with_options(context, all))
            }
            Action::Receive { max, mode } => {
                let outcome;
                (outcome, *details) =
                    self.receive_idempotently(name, (*max, *mode), options.once)?;
                outcome
            }
            Action::ReceiveAs { max, mode, worker } => {
                self.worker = Some(worker.as_str().into());
                let received = self.receive_idempotently(name, (*max, *mode), options.once);
                self.worker = None;
                let outcome;
                (outcome, *details) = received?;
                outcome
            }
            Action::Note(held, note) => Outcome::Settled(vec![
                queue.map_or(Settled::Gone, |it| self.add_note(it, *held, note)),
            ]),
            Action::Cancel(job) => self.cancel(name, job, as_of)?,
            Action::LimitTenant(tenant, limits) => {
                self.limit_tenant(queue?, tenant, *limits)?;
                Outcome::Done
            }
            Action::EndSnooze(tenant) => {
                self.set_snooze(queue?, tenant.as_deref(), Hlc::ZERO);
                Outcome::Done
            }
            Action::Settle(all) => {
                let settle =
                    |&(held, how)| queue.map_or(Settled::Gone, |it| self.settle_one(it, held, how));
                Outcome::Settled(all.iter().map(settle).collect())
            }
            Action::Nack { leases, delay_millis, reason } => {
                let how = Settlement::Release { delay_millis: *delay_millis };
                Outcome::Settled(self.fail_with_reason(queue.ok(), leases, how, reason))
            }
            Action::Reject { leases, reason } => Outcome::Settled(self.fail_with_reason(
                queue.ok(),
                leases,
                Settlement::Reject,
                reason,
            )),
            Action::RedriveMessage { id, to } => {
                self.redrive_message(queue?, id, to.as_deref())?;
                Outcome::Done
            }
            Action::RedriveAt { id, position, to } => {
                self.find_at(queue?, id, *position)?;
                self.redrive_at(queue?, *position, to.as_deref())?;
                Outcome::Done
            }
            Action::RemoveAt { id, position } => {
                self.remove(self.find_at(queue?, id, *position)?, *position, RemovalCause::Deleted);
                Outcome::Done
            }
            Action::RestoreDropped { filter, places } => {
                self.take_dropped(name, **filter, Some((queue?, places.len())))
            }
            Action::DiscardDropped(filter) => self.take_dropped(name, **filter, None),
            Action::Purge => Outcome::Removed(match as_of {
                Some(as_of) => {
                    self.dropped.purge(name, as_of);
                    queue.map_or(0, |queue| self.purge_as_of(queue, as_of))
                }
                None => self.purge(name),
            }),
            Action::Create(it) | Action::Update(it)
                if it.expired_to.as_ref().is_some_and(|to| to.starts_with(REORDER_PREFIX)) =>
            {
                return Err(Refusal::Reserved.into());
            }
            Action::Create(_) if queue.is_ok() => return Err(Refusal::Exists.into()),
            Action::Create(settings) => {
                super::lifecycle::check_tenant_limits(settings)?;
                self.check_state_size_limit()?;
                let queue = self.find_or_create(name);
                self.update(queue, settings)?
            }
            Action::Update(settings) => {
                self.admit_update(queue?, settings)?;
                let mut settings = settings.clone();
                let old = &self.queues[queue?].settings;
                // Keep the old value of each optional (tagged) setting that the update neither sets nor resets.
                let named = settings.non_default_settings_mask() | options.resets;
                let tags =
                    (0..u32::BITS).filter(|tag| old.non_default_settings_mask() >> tag & 1 == 1);
                let kept = tags
                    .zip(old.non_default_tagged_settings())
                    .filter(|(tag, _)| named >> tag & 1 == 0);
                kept.for_each(|(_, setting)| settings.set(setting));
                self.update(queue?, &settings)?
            }
            Action::Delete => {
                let (count, _) = self.delete(queue?);
                self.dropped.purge(name, self.index);
                Outcome::Removed(count)
            }
            Action::StartRedrive { to, per_second } => {
                self.start_redrive(queue?, to.clone(), *per_second)?
            }
            Action::CancelRedrive { id } => self.cancel_redrive(queue?, *id)?,
            Action::Touch => {
                self.queues[queue?].touch_as_receiver(self.now);
                Outcome::Done
            }
            other => panic!("the reference model does not know {other:?}"),
        })
    }

    fn send_with_options(
        &mut self,
        context: CommandContext,
        all: &[(Message, SendOptions)],
    ) -> Vec<Accepted> {
        let mut offset = context.offset + (SEND_HEADER_BYTES + varint_len(all.len() as u64)) as u32;
        let send = |(message, options): &(Message, SendOptions)| {
            let position = Position { index: context.index, offset };
            offset += encoded_len(message) + options_len(options);
            self.send_with_key(
                message,
                options,
                Receipt { position, term: context.term, stamp: self.now },
            )
        };
        all.iter().map(send).collect()
    }

    pub(super) fn check_revision(
        &self,
        queue: QueueNumber,
        wanted: Precondition,
    ) -> Result<(), Refusal> {
        match wanted {
            Precondition::Revision(it) if it != self.queues[queue].revision => {
                Err(Refusal::Changed)
            }
            _ => Ok(()),
        }
    }

    /// Only a grouped queue takes groups, and only another one priorities.
    pub(super) fn check_grouping(
        &self,
        queue: Option<QueueNumber>,
        options: &SendOptions,
    ) -> Result<(), Refusal> {
        match queue.is_some_and(|queue| self.queues[queue].settings.grouped) {
            false if options.group.is_some() => Err(Refusal::NotGrouped),
            true if options.priority > 0 => Err(Refusal::PriorityInGroups),
            _ => Ok(()),
        }
    }

    pub(super) fn delay_of_send(&self, queue: Option<QueueNumber>, options: &SendOptions) -> u64 {
        let seconds = queue.and_then(|it| self.queues[it].settings.attributes.get("DelaySeconds"));
        let seconds =
            seconds.filter(|_| self.has_safe_defaults()).and_then(|it| it.parse::<u64>().ok());
        match (options.delay_millis, options.deliver_at_millis, seconds) {
            (0, None, Some(seconds @ ..=900)) => seconds * 1_000,
            (own, ..) => own.max(self.millis_until_date(options)),
        }
    }

    pub(super) fn check_deliverable(
        &self,
        queue: Option<QueueNumber>,
        options: &SendOptions,
    ) -> Result<(), Refusal> {
        let is_caught = queue.is_some_and(|it| self.queues[it].settings.expired_to.is_some());
        let is_in_time =
            options.ttl_millis.is_none_or(|ttl| self.delay_of_send(queue, options) < ttl);
        if is_in_time || is_caught || !self.has_contract() {
            Ok(())
        } else {
            Err(Refusal::ExpiresBeforeDue)
        }
    }

    pub(super) fn send_with_key(
        &mut self,
        message: &Message,
        options: &SendOptions,
        receipt: Receipt,
    ) -> Accepted {
        let queue = self.find_or_create(&message.to);
        if options.key.is_some() {
            self.key_scope(queue);
        }
        if let Some(earlier) = self.find_key(queue, options) {
            return earlier;
        }
        let len = encoded_len(message);
        let sent = self.send_one(message, receipt, len, options, IdRetention::DedupWindow);
        if !sent.duplicate {
            self.store_key(queue, options, message.id, receipt);
        }
        Accepted { id: message.id, sent }
    }

    /// The result of a send whose deduplication key the queue or topic knows.
    pub(super) fn find_key(&self, queue: QueueNumber, options: &SendOptions) -> Option<Accepted> {
        let ((key, _), mut keys) = (options.key.as_ref()?, self.queues[queue].keys.iter());
        KEY_AT_DEADLINE.hit_if(keys.clone().any(|it| it.0 == *key && it.1 == self.now));
        let &(.., id, receipt) =
            keys.find(|it| it.0 == *key && self.is_key_in_effect(it.1, it.3.position))?;
        Some(Accepted { id, sent: Sent { receipt, duplicate: true } })
    }

    pub(super) fn store_key(
        &mut self,
        queue: QueueNumber,
        options: &SendOptions,
        id: MessageId,
        receipt: Receipt,
    ) {
        let Some((key, millis)) = options.key.clone() else { return };
        let until = self.now.after_millis(millis);
        self.count_key(queue, &key, (until, receipt.position));
        self.queues[queue].keys.retain(|it| it.0 != key);
        self.queues[queue].keys.push((key, until, id, receipt));
    }

    /// The token of the lease that a settlement applies to, or why it does not count.
    pub(super) fn lease_to_settle(
        &self,
        queue: QueueNumber,
        held: LeaseRef,
        how: Settlement,
    ) -> Result<LeaseToken, Settled> {
        let message = self.message(queue, held.position).ok_or(Settled::Gone)?;
        let is_grouped = self.queues[queue].settings.grouped;
        let last = match (message.holder, message.lapsed) {
            // An overdue lease may still wait for its turn to be ended.
            (HoldState::Receiver { token, until }, _) => {
                SETTLED_AT_DEADLINE.hit_if(until == self.now);
                SETTLED_OVERDUE.hit_if(until < self.now);
                (!is_grouped || self.now < until).then_some(token)
            }
            // The message has no known lease in this queue, so it must have left the queue and come back.
            (HoldState::Nobody, None) => return Err(Settled::Gone),
            (HoldState::Nobody | HoldState::Delay { .. }, last) => last.filter(|_| !is_grouped),
        };
        let takes_any = !is_grouped && matches!(how, Settlement::Remove | Settlement::Hide { .. });
        let is_too_late =
            matches!(how, Settlement::Return | Settlement::Defer { .. }) && message.is_seen;
        let may_not_extend = || {
            self.is_cancelling(queue, held.position)
                || self.exceeds_concurrency(queue, held.position, &[])
        };
        let is_too_late = is_too_late || is_extension(how) && may_not_extend();
        last.filter(|last| (takes_any || *last == held.token) && !is_too_late)
            .ok_or(Settled::Expired)
    }

    pub(super) fn settle_one(
        &mut self,
        queue: QueueNumber,
        held: LeaseRef,
        how: Settlement,
    ) -> Settled {
        let position = held.position;
        let token = match self.lease_to_settle(queue, held, how) {
            Ok(token) => token,
            Err(refused) => return refused,
        };
        self.note_settlement(queue, position);
        if let Settlement::Snooze { delay_millis, holds_tenant: true } = how {
            self.snooze_tenant(queue, position, self.now.after_millis(delay_millis));
        }
        if let Settlement::Return | Settlement::Defer { .. } = how {
            self.refund(queue, position);
        }
        match how {
            _ if self.end_attempt(queue, position, Some(how), None) => {}
            Settlement::Acknowledge | Settlement::Remove => {
                self.remove(queue, position, RemovalCause::Acknowledged)
            }
            Settlement::Release { delay_millis } => self.nack(queue, position, delay_millis),
            Settlement::Hide { millis: 0 } => self.nack(queue, position, 0),
            Settlement::Extend { lease_millis } | Settlement::Hide { millis: lease_millis } => {
                let until = self.now.after_millis(lease_millis);
                self.set_holder(queue, position, HoldState::Receiver { token, until });
            }
            Settlement::Reject => {
                self.release(queue, position, 0, FailureCause::Rejected { reason: None })
            }
            Settlement::Return | Settlement::Defer { .. } | Settlement::Snooze { .. } => {
                let is_snooze = matches!(how, Settlement::Snooze { .. });
                let place = self.sort_key(position);
                self.queues[queue].change_message(place, |it| it.attempts -= 1);
                let message = self.message_mut(queue, position);
                message.excused -= u32::from(core::mem::take(&mut message.is_excused));
                message.excused = message.excused.min(message.attempts - message.attempts_before);
                message.first_delivered = message.first_delivered.filter(|_| message.attempts > 0);
                message.lapsed = message.previous.take().filter(|_| !is_snooze);
                message.is_seen = message.lapsed.is_some();
                if let Settlement::Defer { delay_millis }
                | Settlement::Snooze { delay_millis, .. } = how
                {
                    message.is_backing_off = false;
                    let until = self.now.after_millis(delay_millis);
                    self.set_holder(queue, position, HoldState::Delay { until });
                    self.queues[queue].change_message(place, |it| it.is_snoozed = is_snooze);
                } else {
                    self.set_holder(queue, position, HoldState::Nobody);
                    self.note_return(queue, position);
                }
            }
            other => panic!("the reference model does not know {other:?}"),
        }
        self.record_settlement_as_use(queue);
        Settled::Done
    }
}
