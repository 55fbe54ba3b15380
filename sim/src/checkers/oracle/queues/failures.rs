//! The reference model of failed deliveries: back-off, reasons, and the redrive of one message.

use super::QueueModel;
use super::queue::{HoldState, QueueNumber, QueuedMessage};
use crate::checkers::coverage::pairs::Transition;
use engine::ids::{MessageId, Position};
use engine::limits::REASON_BYTES_WHEN_FULL_MAX;
use queues::{Failure, FailureCause, LeaseRef, Refusal, RemovalCause, Settled, Settlement};
use std::sync::Arc;

pub(super) fn is_expiry(cause: &FailureCause) -> bool {
    matches!(cause, FailureCause::Expired | FailureCause::HeldBack(_))
}

impl QueueModel {
    /// Ends a delivery that has failed. Without a delay, the queue's back-off applies.
    pub(super) fn fail(
        &mut self,
        queue: QueueNumber,
        position: Position,
        mut delay_millis: u64,
        cause: FailureCause,
    ) {
        let is_timeout = cause == FailureCause::LeaseExpired;
        self.note_transition(
            queue,
            position,
            if is_timeout { Transition::LeaseExpired } else { Transition::Nacked },
        );
        let is_backing_off = self.has_contract() && delay_millis == 0;
        if let (0, Some(backoff)) = (delay_millis, self.queues[queue].settings.backoff) {
            let message = self.message_mut(queue, position);
            let doublings = 1..message.attempts - message.attempts_before;
            delay_millis =
                doublings.fold(backoff.first_millis, |it, _| backoff.max_millis.min(2 * it));
        }
        let is_delayed = delay_millis > 0 && !self.is_at_delivery_limit(queue, position);
        self.release(queue, position, delay_millis, cause);
        if is_delayed {
            self.message_mut(queue, position).is_backing_off = is_backing_off;
            if is_backing_off {
                self.journal_backoff();
            }
        }
    }

    pub(super) fn end_delay(&mut self, queue: QueueNumber, position: Position) {
        let (place, mut cause) = (self.sort_key(position), None);
        self.queues[queue].change_message(place, |it| {
            (cause, it.ttl) = (it.pending_cause.take(), it.pending_ttl.take().or(it.ttl))
        });
        let settings = &self.queues[queue].settings;
        match (cause.unwrap_or(FailureCause::LimitLowered), settings.expired_to.clone()) {
            (cause, Some(to)) if is_expiry(&cause) => self.dead_letter(queue, position, &to, cause),
            (cause, _)
                if !is_expiry(&cause)
                    && (settings.retention.dead_letter.is_some() || !self.has_contract()) =>
            {
                self.release(queue, position, 0, cause)
            }
            _ => {
                self.set_holder(queue, position, HoldState::Nobody);
                self.note_return(queue, position);
            }
        }
    }

    pub(super) fn nack(&mut self, queue: QueueNumber, position: Position, delay_millis: u64) {
        self.fail(queue, position, delay_millis, FailureCause::Nacked { reason: None });
    }

    pub(super) fn fail_with_reason(
        &mut self,
        queue: Option<QueueNumber>,
        leases: &[LeaseRef],
        how: Settlement,
        reason: &str,
    ) -> Vec<Settled> {
        let mut reason = reason.to_owned();
        if self.has_contract()
            && self.backlog_and_expiring_bytes().0 >= self.pools.state_bytes_max / 4 * 5
        {
            reason.clear();
        }
        while self.check_state_size_limit().is_err() && reason.len() > REASON_BYTES_WHEN_FULL_MAX {
            reason.pop();
        }
        let (mut error, is_crowded) = (reason.clone(), queue.is_some_and(|it| self.is_crowded(it)));
        while is_crowded && error.len() > REASON_BYTES_WHEN_FULL_MAX {
            error.pop();
        }
        let error: Option<Arc<str>> = (!error.is_empty()).then(|| error.into());
        let nack = |held: &LeaseRef| {
            let Some(queue) = queue else { return Settled::Gone };
            if let Err(refused) = self.lease_to_settle(queue, *held, how) {
                return refused;
            }
            self.note_settlement(queue, held.position);
            let reason: Option<Arc<str>> = (!reason.is_empty()).then(|| reason.as_str().into());
            match how {
                _ if self.end_attempt(queue, held.position, Some(how), error.clone()) => {}
                Settlement::Release { delay_millis } => {
                    self.fail(queue, held.position, delay_millis, FailureCause::Nacked { reason })
                }
                _ => self.release(queue, held.position, 0, FailureCause::Rejected { reason }),
            }
            self.record_settlement_as_use(queue);
            Settled::Done
        };
        leases.iter().map(nack).collect()
    }

    pub(super) fn redrive_message(
        &mut self,
        from: QueueNumber,
        id: &MessageId,
        to: Option<&str>,
    ) -> Result<(), Refusal> {
        let found = self.find(from, id).and_then(|(queue, position)| self.message(queue, position));
        let other =
            || self.queues[from].available().find(|it| it.name.0 == *id && self.has_contract());
        let message = found
            .filter(|it| it.holder == HoldState::Nobody)
            .or_else(other)
            .ok_or(Refusal::NoMessage)?;
        self.redrive_at(from, message.receipt.position, to)
    }

    /// Whichever of a queue and its reorder buffer has the message with this id and position.
    pub(super) fn find_at(
        &self,
        queue: QueueNumber,
        id: &MessageId,
        position: Position,
    ) -> Result<QueueNumber, Refusal> {
        let mut both = self.rooms.get(&queue).copied().into_iter().chain([queue]);
        both.find(|it| self.message(*it, position).is_some_and(|it| it.name.0 == *id))
            .ok_or(Refusal::NoMessage)
    }

    pub(super) fn redrive_at(
        &mut self,
        from: QueueNumber,
        position: Position,
        to: Option<&str>,
    ) -> Result<(), Refusal> {
        let message = self
            .message(from, position)
            .filter(|it| it.holder == HoldState::Nobody)
            .ok_or(Refusal::NoMessage)?;
        let origin = message.source.or(message.sent_to).map(|queue| &*self.queues[queue].name);
        let to = to.or(origin).and_then(|to| self.destination(from, to));
        let to = to.ok_or(Refusal::NoDestination)?;
        if self.is_too_large(to, message.len) || !self.has_room_for_backlog(to, message.len) {
            return Err(Refusal::NoRoom);
        }
        self.move_to_be_tried_anew(from, message.receipt.position, to);
        Ok(())
    }

    pub(super) fn move_to_be_tried_anew(
        &mut self,
        from: QueueNumber,
        position: Position,
        to: QueueNumber,
    ) {
        self.count_removal(from, position, RemovalCause::Redriven);
        let message = self.message_mut(from, position);
        (message.attempts, message.first_delivered) = (0, None);
        self.move_to_end(from, position, to, None);
        self.adopt(to, position);
    }

    /// Why the message with this id in a queue became a dead letter, in the terms of level 8.
    #[must_use]
    pub fn failure(&self, queue: &str, id: &MessageId) -> Option<Failure> {
        let (queue, position) = self.find(*self.numbers.get(queue)?, id)?;
        let mut failure = self.failure_of(self.message(queue, position)?)?;
        if let FailureCause::Rejected { reason } = failure.cause {
            failure.cause = FailureCause::Nacked { reason };
        }
        Some(failure)
    }

    pub(super) fn failure_of(&self, message: &QueuedMessage) -> Option<Failure> {
        let source = self.queues[message.source?].name.clone();
        Some(Failure::new(source, message.arrival, message.attempts_before, message.cause.clone()?))
    }
}
