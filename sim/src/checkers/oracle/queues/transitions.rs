//! Counts what happens to messages: removals by cause for `audit`, and feature pairs for coverage.

use super::QueueModel;
use super::queue::{HoldState, Queue, QueueNumber, QueuedMessage};
use crate::checkers::coverage::pairs::{Trait, Traits, Transition};
use engine::ids::Position;
use queues::RemovalCause;

impl QueueModel {
    pub(super) fn count_removal(
        &mut self,
        queue: QueueNumber,
        position: Position,
        cause: RemovalCause,
    ) {
        *self.queues[queue].removed.entry(cause.name()).or_default() += 1;
        let transition = match cause {
            RemovalCause::Acknowledged => Transition::Acknowledged,
            RemovalCause::DeadLettered => Transition::DeadLettered,
            RemovalCause::Redriven => Transition::Redriven,
            RemovalCause::Deleted => Transition::Deleted,
            RemovalCause::Purged => Transition::Purged,
            RemovalCause::MaxAge | RemovalCause::TimeToLive => Transition::Expired,
            _ => Transition::Dropped,
        };
        self.note_transition(queue, position, transition);
    }

    pub(super) fn note_transition(
        &mut self,
        queue: QueueNumber,
        position: Position,
        transition: Transition,
    ) {
        let message = self.message(queue, position).expect("the caller found the message");
        self.pairs.add(transition, self.queues[queue].traits_of(message));
    }
}

impl Queue {
    pub(super) fn traits_of(&self, message: &QueuedMessage) -> Traits {
        Traits::of(|it| match it {
            Trait::Priority => message.priority > 0,
            Trait::TimeToLive => message.ttl.is_some(),
            Trait::Copy => message.origin.is_some(),
            Trait::DeadLetter => message.cause.is_some(),
            Trait::Redelivered => message.attempts > 1,
            Trait::Delayed => matches!(message.holder, HoldState::Delay { .. }),
            Trait::Grouped => self.settings.grouped,
            Trait::Paused => self.settings.paused,
            Trait::Quota => self.settings.share_bytes.is_some(),
            Trait::BackOff => self.settings.backoff.is_some(),
            Trait::Redriving => self.redrive_at.is_some(),
        })
    }
}
