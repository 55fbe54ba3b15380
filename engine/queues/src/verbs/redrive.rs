//! Redrives: dead letters move back to their queues, or on to another.
//!
//! Owns the rate at which messages move. Each log entry continues at most one redrive, the most overdue one,
//! before the entry's commands run. Next: `settle` for how a moved message gets its position in the new queue.

use crate::protocol::accounting::RemovalCause;
use crate::protocol::failure::FailureCause;
use crate::protocol::outcome::{Redrive, RedriveSkippedMessages, RedriveState, Refusal};
use crate::state::State;
use crate::state::queue::{Queue, QueueKind};
use crate::store::message::{DeadLetter, MessageState, QueueId, Slot};
use crate::store::slab::StateVersion;
use crate::verbs::admit::{Arrival, ROOM_RECHECK_MILLIS};
use alloc::string::String;
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::ids::{MessageId, Position};
use engine::limits::bounds::{MOVES_PER_ENTRY_MAX, REDRIVES_MAX};

/// The pause of a redrive that has just filled its destination.
const REFILL_MILLIS: u64 = 50;

impl State {
    pub(super) fn start_redrive(
        &mut self,
        queue: QueueId,
        to: Option<String>,
        per_second: Option<u32>,
    ) -> Result<Redrive, Refusal> {
        if self.queues[queue].meta.redrive_at.is_some() {
            return Err(Refusal::RedriveRunning);
        }
        if to.as_ref().is_some_and(|to| {
            self.valid_destination(queue, self.queues.find_including_deleted(to)).is_none()
        }) {
            return Err(Refusal::NoDestination);
        }
        let (id, started) = (self.queues.next_serial(), self.now);
        let (total, state) = (self.queues[queue].available, RedriveState::Running);
        let redrive = Redrive { id, to, per_second, started, total, moved: 0, state };
        self.queues.change_meta(queue, |meta| {
            meta.redrives.truncate(REDRIVES_MAX.cap(meta.redrives.len() + 1) - 1);
            meta.redrives.insert(0, redrive.clone());
            meta.redrive_at = Some(started);
        });
        if !self.legacy.redrive_never_skips() {
            let Queue { meta, history, .. } = &mut self.queues[queue];
            (history.redriven, history.skipped_last) = (self.index, None);
            history.skipped.retain(|it| meta.redrives.iter().any(|kept| kept.id == it.redrive));
        }
        Ok(redrive)
    }

    pub(super) fn cancel_redrive(&mut self, queue: QueueId, id: u64) -> Result<Redrive, Refusal> {
        let running = self.queues[queue].meta.running_redrive();
        let running = running.filter(|running| running.id == id).ok_or(Refusal::NoRedrive)?;
        let redrive = Redrive { state: RedriveState::Cancelled, ..running.clone() };
        self.store_redrive_progress(queue, redrive.clone(), None);
        Ok(redrive)
    }

    /// Moves one available message to the queue `to`, or back to the one in which it failed.
    pub(super) fn redrive_message(
        &mut self,
        queue: QueueId,
        id: MessageId,
        position: Option<Position>,
        to: Option<&str>,
    ) -> Result<(), Refusal> {
        self.messages.work.charge_with_limit(1, 1);
        let is_available = |slot: &Slot| self.messages[*slot].state() == MessageState::Available;
        let found = match position {
            Some(position) => self.find_at(queue, id, position),
            None => self.find_first(queue, id, |slot| {
                self.legacy.redrive_stops_at_first_match() || is_available(slot)
            }),
        };
        let slot = found.filter(is_available).ok_or(Refusal::NoMessage)?;
        let to = to.map_or_else(|| self.redrive_origin(slot), |to| self.queues.find(to));
        let to = self.valid_destination(queue, to).ok_or(Refusal::NoDestination)?;
        if self.is_too_large_for(to, slot)
            || !self.has_room(to, Arrival::Backlog { bytes: self.messages[slot].len })
        {
            return Err(Refusal::NoRoom);
        }
        self.move_and_reset_deliveries(slot, to, None);
        Ok(())
    }

    /// Whether a queue's size limit would drop the message even if it were alone there.
    fn is_too_large_for(&self, queue: QueueId, slot: Slot) -> bool {
        !self.legacy.redrive_ignores_size()
            && self.queues[queue].is_too_small_for(self.messages[slot].len)
    }

    /// The queue in which a message last failed, or else the one that it was sent to.
    fn redrive_origin(&self, slot: Slot) -> Option<QueueId> {
        let letter = self.messages.dead_letter_at(StateVersion::Now, slot);
        letter.and_then(|it| it.source()).or_else(|| self.original_queue(slot))
    }

    /// Continues the most overdue redrive, if any is due.
    pub(super) fn continue_redrive(&mut self) {
        let Some(queue) = self.queues.most_overdue_redrive(self.now) else { return };
        let mut redrive = self.queues[queue].meta.redrives[0].clone();
        let mut budget = redrive.per_second.unwrap_or(u32::MAX).min(MOVES_PER_ENTRY_MAX.get());
        let named = redrive.to.as_deref().map(|to| self.queues.find_including_deleted(to));
        let skipped = self.queues[queue].history.skipped.first();
        let mut skipped = skipped.filter(|it| it.redrive == redrive.id).map_or(0, |it| it.count);
        let mut upcoming = self.next_to_redrive(queue, budget as usize + 1).into_iter();
        let (moved_before, mut pause_millis) = (redrive.moved, 0);
        redrive.state = loop {
            let is_due = redrive.moved.saturating_add(skipped) < redrive.total;
            let Some(slot) = upcoming.next().filter(|_| is_due) else {
                break if skipped == 0 { RedriveState::Completed } else { RedriveState::Failed };
            };
            if budget == 0 {
                MOVES_PER_ENTRY_MAX.note_if(redrive.per_second.is_none());
                break RedriveState::Running;
            }
            budget -= 1;
            let source = self.redrive_origin(slot);
            let to = self.valid_destination(queue, named.unwrap_or(source));
            if let Some(to) = to.filter(|to| !self.is_too_large_for(*to, slot)) {
                if !self.has_room(to, Arrival::Backlog { bytes: self.messages[slot].len }) {
                    pause_millis = if redrive.moved > moved_before {
                        REFILL_MILLIS
                    } else {
                        ROOM_RECHECK_MILLIS
                    };
                    break RedriveState::Running;
                }
                self.move_and_reset_deliveries(slot, to, None);
                redrive.moved += 1;
            } else if !self.legacy.redrive_never_skips() && (named.is_none() || to.is_some()) {
                self.record_skipped_message(queue, redrive.id, slot, to.or(source));
                skipped += 1;
            } else {
                break RedriveState::Failed;
            }
        };
        let next_at = self.now.after_millis(redrive.per_second.map_or(pause_millis, |_| 1_000));
        let next_at = (redrive.state == RedriveState::Running).then_some(next_at);
        self.store_redrive_progress(queue, redrive, next_at);
    }

    /// Returns `to` if it is a valid redrive destination: an existing queue other than `from`, and not a reorder
    /// buffer.
    fn valid_destination(&self, from: QueueId, to: Option<QueueId>) -> Option<QueueId> {
        let queue = &self.queues[to?];
        to.filter(|to| *to != from && !queue.meta.is_deleted && queue.kind == QueueKind::Ordinary)
    }

    /// Moves an available message to the queue `to`, and resets its delivery count to 0.
    pub(super) fn move_and_reset_deliveries(
        &mut self,
        slot: Slot,
        to: QueueId,
        failure: Option<FailureCause>,
    ) {
        let sent_to = self.original_queue(slot);
        self.prepare_state_change(slot);
        self.messages.change_extras(slot, |extras| extras.first_delivered = Hlc::ZERO);
        let source = self
            .messages
            .dead_letter_at(StateVersion::Now, slot)
            .and_then(|letter| letter.source());
        let letter =
            DeadLetter::new(self.place_next, 0, self.now, sent_to).with_source_queue(source);
        let is_dead_letter = failure.is_some();
        self.move_hidden_message(slot, to, letter, failure, RemovalCause::Redriven);
        if !is_dead_letter {
            self.adopt_job(slot);
        }
    }

    /// Records that a redrive skips a message, because its `source` queue was deleted or is too small, or it has none.
    fn record_skipped_message(
        &mut self,
        queue: QueueId,
        redrive: u64,
        slot: Slot,
        source: Option<QueueId>,
    ) {
        let source = source.map(|source| &self.queues[source]);
        let gone = source.filter(|it| it.meta.is_deleted).map(|it| it.name.clone());
        let history = &mut self.queues[queue].history;
        if history.skipped.first().is_none_or(|it| it.redrive != redrive) {
            history.skipped.insert(0, RedriveSkippedMessages::new(redrive));
        }
        let skipped = &mut history.skipped[0];
        skipped.count += 1;
        skipped.source = skipped.source.take().or_else(|| gone.as_deref().map(Into::into));
        history.skipped_last = Some(self.messages.queue_position(slot));
    }

    /// The next `count` available messages to redrive, starting after the last message that the redrive skipped.
    fn next_to_redrive(&self, queue: QueueId, count: usize) -> Vec<Slot> {
        let queue = &self.queues[queue];
        let later = queue.available_after(&self.messages, queue.history.skipped_last);
        let found: Vec<_> = later.take(count).collect();
        self.messages.work.add_allowance(found.len() as u64 + 1);
        found
    }

    fn store_redrive_progress(&mut self, queue: QueueId, redrive: Redrive, next_at: Option<Hlc>) {
        self.queues
            .change_meta(queue, |meta| (meta.redrives[0], meta.redrive_at) = (redrive, next_at));
    }
}
