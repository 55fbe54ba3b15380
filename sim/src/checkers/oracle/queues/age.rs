//! The ages of the reference model's messages, and which message a limit drops next.

use super::QueueModel;
use super::queue::{HoldState, QueueNumber};
use engine::hlc::Hlc;
use engine::ids::Position;
use queues::Retention;

impl QueueModel {
    /// Finds the message that a retention limit will drop next from a queue. Returns ((due time, tie-breaking sort
    /// key), the message's sort key).
    pub(super) fn next_drop_from(&self, queue: QueueNumber) -> Option<((Hlc, Position), Position)> {
        let queue = &self.queues[queue];
        let Retention { max_age_millis, .. } = queue.settings.retention;
        let is_too_full = queue.must_evict();
        let mut available = queue.messages.iter().filter(|(_, it)| it.holder == HoldState::Nobody);
        let first = *available.next().filter(|_| is_too_full || max_age_millis.is_some())?.0;
        let birth = |place: Position| {
            let message = &queue.messages[&place];
            (message.arrival.max(message.age_from), place)
        };
        let may_age = |(_, place): &(Hlc, Position)| {
            is_too_full || !self.is_age_suspended(&queue.messages[place])
        };
        let oldest = if !self.level_supports_idempotent_calls()
            || queue.settings.grouped && is_too_full
        {
            birth(first)
        } else if queue.settings.grouped {
            queue.ready.iter().map(|(_, place)| birth(*place)).filter(may_age).min()?
        } else if !may_age(&(queue.messages[&first].arrival, first)) {
            available.map(|(place, _)| *place).chain([first]).map(birth).filter(may_age).min()?
        } else {
            // A message's age starts no earlier than its arrival, and arrivals are in order, so the search can stop
            // early.
            let mut oldest = birth(first);
            while let Some((place, _)) = available.next().filter(|(_, it)| it.arrival < oldest.0) {
                oldest = Some(birth(*place)).filter(may_age).map_or(oldest, |it| it.min(oldest));
            }
            oldest
        };
        if is_too_full {
            return Some(((Hlc::ZERO, first), oldest.1));
        }
        let (mut since, mut place) = oldest.max(queue.resumed);
        if since < self.leaps.ages_from {
            (since, place) = (self.leaps.ages_from, *queue.messages.keys().next()?);
        }
        let is_aging = !(self.level_supports_idempotent_calls() && queue.settings.paused);
        let due = since.after_millis(max_age_millis?);
        let grace = (self.leaps.grace_end(due, max_age_millis?), *queue.messages.keys().next()?);
        is_aging.then_some((grace.max((due, place)), oldest.1))
    }

    /// Call before a message is leased, delayed or made available. May reset the age that retention limits use, both
    /// for this message and for the next message in its group.
    pub(super) fn update_ages_on_availability_change(
        &mut self,
        queue: QueueNumber,
        position: Position,
        new: HoldState,
    ) {
        if !self.level_supports_idempotent_calls() {
            return;
        }
        let (now, max_age) = (self.now, self.queues[queue].settings.retention.max_age_millis);
        let message = self.message_mut(queue, position);
        let birth = message.arrival.max(message.age_from);
        let is_too_old = max_age.is_some_and(|max| birth.after_millis(max) <= now);
        let is_from_first =
            new == HoldState::Nobody && (message.counted_deliveries() <= 1 || message.is_excused);
        let restarts = matches!(message.holder, HoldState::Delay { .. }) && !message.is_backing_off
            || is_from_first && is_too_old;
        if restarts && !message.is_snoozed {
            message.age_from = now;
        }
        if new == HoldState::Nobody {
            self.restart_age_of_next_in_group(queue, position);
        }
    }

    /// Call before a message is removed or released. The next message of its group was blocked by it, so that message's
    /// age is counted from no earlier than when the block ended.
    pub(super) fn restart_age_of_next_in_group(&mut self, queue: QueueNumber, position: Position) {
        if !self.level_supports_idempotent_calls() || !self.queues[queue].settings.grouped {
            return;
        }
        let place = self.sort_key(position);
        let mut messages = self.queues[queue].messages.range_mut(place..).map(|(_, it)| it);
        let message = messages.next().expect("the caller found the message");
        let at = if message.holder == HoldState::Nobody { message.age_from } else { self.now };
        if let Some(next) = messages.find(|other| other.group == message.group) {
            next.age_from = next.age_from.max(at);
        }
    }
}
