//! Ends deliveries: decides which leases a [`Settlement`] accepts, and what happens to the message.
//!
//! A *place* is a unique [`Position`]. For a sent message it is the position in the log. A nacked dead letter gets a
//! position within the nack command, which is at least one byte long per message. A dead letter whose lease expired
//! gets a position past the end of the previous entry, because leases expire before an entry's commands run. So later
//! arrivals always have greater places.

use crate::protocol::accounting::RemovalCause;
use crate::protocol::failure::{FailureCause, truncate_reason};
use crate::protocol::job::AttemptOutcome;
use crate::protocol::message::LeaseRef;
use crate::protocol::operation::Settlement;
use crate::protocol::outcome::Settled;
use crate::protocol::request::LeaseSettlements;
use crate::state::State;
use crate::store::extension::Pending;
use crate::store::holds::LeaseOrDelay;
use crate::store::message::{QueueId, Slot};
use alloc::sync::Arc;
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, MessageId, Position};
use engine::limits;
use engine::limits::usage::weight;

/// An offset past the end of any entry's payload.
const OFFSET_PAST_PAYLOAD: u32 = 1 << 31;

const _: () = assert!(limits::RECORD_PAYLOAD_BYTES_MAX < OFFSET_PAST_PAYLOAD as usize);
const _: () = assert!(
    weight::FAILURE_OVERHEAD_BYTES + limits::REASON_BYTES_WHEN_FULL_MAX as u64
        <= weight::LEASE_OR_DELAY_BYTES
);

/// A queue position after all messages of earlier log entries, and before those of the entry at `index`. Dead letters
/// created at the start of that entry are numbered from it.
pub(super) fn queue_position_before_entry(index: LogIndex) -> Position {
    Position { index: LogIndex(index.0.saturating_sub(1)), offset: OFFSET_PAST_PAYLOAD }
}

impl State {
    #[inline(always)]
    pub(super) fn settle(
        &mut self,
        queue: Option<QueueId>,
        leases: &LeaseSettlements<'_>,
        counts_late: bool,
    ) -> Vec<Settled> {
        match leases {
            LeaseSettlements::Alike(all, settlement) => self.settle_each(
                queue,
                || all.iter().map(|lease| (lease, *settlement)),
                counts_late,
            ),
            LeaseSettlements::Each(all) => {
                self.settle_each(queue, || all.iter().copied(), counts_late)
            }
        }
    }

    fn settle_each<I: ExactSizeIterator<Item = (LeaseRef, Settlement)>>(
        &mut self,
        queue: Option<QueueId>,
        all: impl Fn() -> I,
        counts_late: bool,
    ) -> Vec<Settled> {
        let count = all().len() as u64;
        self.messages.work.charge_with_limit(count, count);
        if count > 1 {
            self.leases.prefetch(all().map(|(lease, _)| lease.position));
        }
        let mut results = Vec::with_capacity(count as usize);
        for (lease, settlement) in all() {
            let hold = match counts_late {
                true => self.end_current_or_lapsed_lease(queue, lease, settlement),
                false if settlement.is_extension() && self.is_lease_cancelled(lease) => {
                    Err(Settled::Expired)
                }
                false => self.end_lease(queue, lease).ok_or(Settled::Expired),
            };
            results.push(match hold {
                Ok(hold) => self.apply_settlement(hold, settlement, None),
                Err(settled) => settled,
            });
        }
        results
    }

    /// Releases or rejects leases, also ended ones. A message that becomes a dead letter keeps the reason.
    pub(super) fn settle_with_reason(
        &mut self,
        queue: Option<QueueId>,
        leases: &[LeaseRef],
        settlement: Settlement,
        reason: &str,
    ) -> Vec<Settled> {
        self.messages.work.charge_with_limit(leases.len() as u64, leases.len() as u64);
        let reason = truncate_reason(reason, self.reason_bytes_max());
        let reason = (!reason.is_empty()).then(|| Arc::<str>::from(reason));
        let settle =
            |lease: &LeaseRef| match self.end_current_or_lapsed_lease(queue, *lease, settlement) {
                Ok(hold) => self.apply_settlement(hold, settlement, reason.as_ref()),
                Err(refused) => refused,
            };
        leases.iter().map(settle).collect()
    }

    /// Settles a leased message whose lease record was just removed.
    #[inline(always)]
    fn apply_settlement(
        &mut self,
        hold: LeaseOrDelay,
        settlement: Settlement,
        reason: Option<&Arc<str>>,
    ) -> Settled {
        if !self.legacy.settling_is_no_use() {
            // A settlement counts as use of the queue: its receiver may be about to ask for the next message.
            let queue = self.messages[hold.slot].queue;
            self.queues.touch_by_receiver(queue, self.now);
        }
        match settlement {
            Settlement::Snooze { delay_millis, holds_tenant: true } => {
                self.snooze_tenant(hold.slot, self.now.after_millis(delay_millis));
            }
            Settlement::Return | Settlement::Defer { .. } => self.refund_delivery(hold.slot),
            _ => {}
        }
        if self.is_job_at_home(hold.slot) && self.settle_job(hold.slot, settlement, reason) {
            return Settled::Done;
        }
        let nacked = || FailureCause::Nacked { reason: reason.cloned() };
        match settlement {
            Settlement::Acknowledge | Settlement::Remove => {
                self.remove_hidden(hold.slot, RemovalCause::Acknowledged);
            }
            Settlement::Release { delay_millis } => self.release(hold, delay_millis, nacked()),
            Settlement::Hide { millis: 0 } => self.release(hold, 0, nacked()),
            Settlement::Extend { lease_millis } | Settlement::Hide { millis: lease_millis } => {
                self.leases
                    .insert(LeaseOrDelay { until: self.now.after_millis(lease_millis), ..hold });
            }
            Settlement::Return => self.undo_delivery(hold.slot),
            Settlement::Reject => {
                self.dead_letter(hold.slot, FailureCause::Rejected { reason: reason.cloned() })
            }
            Settlement::Defer { delay_millis } => self.defer(hold, delay_millis),
            Settlement::Snooze { delay_millis, .. } => self.snooze(hold, delay_millis),
        }
        Settled::Done
    }

    fn is_lease_cancelled(&self, lease: LeaseRef) -> bool {
        self.leases.find(lease.position).is_some_and(|it| self.is_cancelling(it.slot))
    }

    /// Ends a lease if it is current, unexpired and in `queue`.
    #[inline(always)]
    fn end_lease(&mut self, queue: Option<QueueId>, lease: LeaseRef) -> Option<LeaseOrDelay> {
        if !self.detached.is_empty() && self.is_detached(self.leases.find(lease.position)?.slot) {
            return None;
        }
        self.leases.settle(lease, self.now, |hold| Some(self.messages[hold.slot].queue) == queue)
    }

    /// Like [`end_lease`](Self::end_lease), but also accepts an ended or earlier lease where this kind of settlement
    /// allows it.
    #[inline(never)]
    fn end_current_or_lapsed_lease(
        &mut self,
        queue: Option<QueueId>,
        lease: LeaseRef,
        settlement: Settlement,
    ) -> Result<LeaseOrDelay, Settled> {
        let (slot, token) = self.find_settled(queue, lease, settlement)?;
        if let Some(hold) = self.end_lease(queue, LeaseRef { token, ..lease }) {
            return Ok(hold);
        }
        self.resume_lease(slot);
        Ok(LeaseOrDelay { position: lease.position, until: self.now, token, slot })
    }

    /// The message that a settlement would settle, and the token of its last lease. Changes nothing.
    pub(super) fn find_settled(
        &self,
        queue: Option<QueueId>,
        lease: LeaseRef,
        settlement: Settlement,
    ) -> Result<(Slot, LeaseToken), Settled> {
        let (slot, last) = self.find_last_lease(queue, lease.position)?;
        let is_grouped = self.queues[self.messages[slot].queue].groups.is_some();
        let token = match settlement {
            _ if settlement.is_extension()
                && (self.is_cancelling(slot) || self.exceeds_concurrency(slot, [0; 2])) =>
            {
                return Err(Settled::Expired);
            }
            Settlement::Remove | Settlement::Hide { .. } if !is_grouped => last,
            Settlement::Return | Settlement::Defer { .. } if self.messages.extras(slot).is_seen => {
                return Err(Settled::Expired);
            }
            _ => lease.token,
        };
        let is_current = || {
            self.leases
                .find(lease.position)
                .is_some_and(|it| it.token == token && it.until > self.now)
        };
        if token != last || token == LeaseToken::ZERO || is_grouped && !is_current() {
            return Err(Settled::Expired);
        }
        Ok((slot, token))
    }

    /// Applies a settlement that [`find_settled`](Self::find_settled) has accepted.
    pub(super) fn settle_checked(
        &mut self,
        queue: Option<QueueId>,
        lease: LeaseRef,
        settlement: Settlement,
    ) {
        let hold = self.end_current_or_lapsed_lease(queue, lease, settlement);
        self.apply_settlement(
            hold.expect("settlements of other messages do not end this lease"),
            settlement,
            None,
        );
    }

    /// Finds the message at `position` in `queue`, if it is leased, delayed, or available again after a lease. Returns
    /// its slot and the token of its last lease in that queue, or zero if it had none.
    fn find_last_lease(
        &self,
        queue: Option<QueueId>,
        position: Position,
    ) -> Result<(Slot, LeaseToken), Settled> {
        let hold = self.leases.find(position);
        let slot = hold.map(|hold| hold.slot).or_else(|| self.messages.find_lapsed_lease(position));
        let slot = slot.filter(|slot| self.is_in_queue(*slot, queue)).ok_or(Settled::Gone)?;
        // An expired lease may still have its record, if more leases expired at once than one log entry processes.
        let held = hold.map_or(LeaseToken::ZERO, |hold| hold.token);
        Ok((slot, held.max(self.messages.extras(slot).lapsed)))
    }

    /// Restores a leased message, whose lease record was just removed, to its state before the delivery.
    fn undo_delivery(&mut self, slot: Slot) {
        self.uncount_delivery(slot);
        self.make_available(slot);
    }

    fn defer(&mut self, hold: LeaseOrDelay, delay_millis: u64) {
        self.uncount_delivery(hold.slot);
        self.messages.change_extras(hold.slot, |extras| extras.is_backing_off = false);
        let until = self.now.after_millis(delay_millis);
        self.start_lease_or_delay(LeaseOrDelay { until, token: LeaseToken::ZERO, ..hold });
    }

    /// The message has reached an application, so no earlier handle becomes valid again.
    #[inline(never)]
    fn snooze(&mut self, hold @ LeaseOrDelay { slot, .. }: LeaseOrDelay, delay_millis: u64) {
        self.messages.change_extras(slot, |extras| extras.previous = LeaseToken::ZERO);
        self.defer(hold, delay_millis);
        self.change_extension(slot, |all| all.set_pending(slot, Some(Arc::new(Pending::Snooze))));
    }

    fn uncount_delivery(&mut self, slot: Slot) {
        let attempts = self.messages[slot].attempts();
        self.messages[slot].set_attempts(attempts - 1);
        let is_undelivered = self.messages.deliveries(slot) == 0;
        let previous = self.messages.extras(slot).previous;
        self.messages.set_lapsed_lease(slot, previous);
        self.messages.change_extras(slot, |extras| {
            // It is unknown whether the receive that granted the previous lease was retried, so assume that it was.
            (extras.previous, extras.is_seen) = (LeaseToken::ZERO, previous != LeaseToken::ZERO);
            extras.excused = (extras.excused - u32::from(core::mem::take(&mut extras.is_excused)))
                .min(attempts - 1);
            if is_undelivered {
                extras.first_delivered = Hlc::ZERO;
            }
        });
    }

    /// Ends a delivery that has failed. Without a delay of its own, the message waits for its queue's back-off.
    fn release(&mut self, hold: LeaseOrDelay, delay_millis: u64, cause: FailureCause) {
        self.record_lapsed_lease(hold);
        let message = &self.messages[hold.slot];
        let backoff = self.queues[message.queue].meta.backoff().filter(|_| delay_millis == 0);
        let delay_millis = backoff.map_or(delay_millis, |it| it.millis_after(message.attempts()));
        // Ignore the delay if the message has no deliveries left: there is no next delivery to postpone.
        if delay_millis == 0 || self.has_no_delivery_left(hold.slot) {
            return self.end_delivery(hold.slot, cause);
        }
        let is_backing_off = !self.legacy.backoff_restarts_age() && backoff.is_some();
        self.messages.change_extras(hold.slot, |extras| extras.is_backing_off = is_backing_off);
        self.start_lease_or_delay(LeaseOrDelay {
            until: self.now.after_millis(delay_millis),
            token: LeaseToken::ZERO,
            ..hold
        });
    }

    /// Ends a lease or delay whose time is over. If a forward jump of log time ended the lease, the message is not
    /// dropped even if it has no deliveries left.
    pub(super) fn expire(&mut self, hold: LeaseOrDelay) {
        if hold.token == LeaseToken::ZERO {
            return self.end_delay(hold.slot);
        }
        if self.outage.excuses(hold.token) {
            self.messages.excuse_delivery(hold.slot);
        }
        let is_leapt = self.timeline.leap().is_some_and(|leap| hold.until <= leap.to);
        let queue = &mut self.queues[self.messages[hold.slot].queue];
        queue.history.expired_leases_total += u64::from(!self.legacy.deliveries_are_uncounted());
        let would_drop = queue.dead_letter.is_none();
        if self.is_job_at_home(hold.slot)
            && self.end_attempt(hold.slot, AttemptOutcome::LeaseExpired, None)
        {
            return;
        }
        if is_leapt && would_drop {
            self.record_lapsed_lease(hold);
            self.make_available(hold.slot);
        } else {
            self.release(hold, 0, FailureCause::LeaseExpired);
        }
    }

    /// Records the token of a lease that ended unacknowledged, so that it can still be settled.
    fn record_lapsed_lease(&mut self, hold: LeaseOrDelay) {
        if !self.legacy.expired_leases_are_final() {
            self.messages.set_lapsed_lease(hold.slot, hold.token);
        }
    }

    /// Removes messages by id, whatever their state. Returns, for each id, whether a message was found.
    pub(super) fn remove_by_id(
        &mut self,
        queue: Option<QueueId>,
        ids: impl Iterator<Item = MessageId>,
    ) -> Vec<bool> {
        let remove = |id| {
            self.messages.work.charge_with_limit(1, 1);
            queue
                .and_then(|queue| self.find_by_id(queue, id))
                .map(|slot| self.remove(slot, RemovalCause::Deleted))
                .is_some()
        };
        ids.map(remove).collect()
    }
}
