//! Which messages the reference model removes for a limit or a time to live, and in which order. Next: `age` for the
//! limits of one queue.

use super::QueueModel;
use super::queue::{QueueNumber, QueuedMessage};
use crate::checkers::coverage::probes::EXPIRED_AT_DEADLINE;
use engine::hlc::Hlc;
use engine::ids::Position;
use queues::{DropCause, FailureCause};

/// Why a message is due.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cause {
    Size,
    Age,
    TimeToLive,
}

/// The message that a queue removes next.
#[derive(Clone, Copy, Debug)]
struct DueMessage {
    /// When it is due, and a sort key that breaks ties.
    at: (Hlc, Position),
    queue: QueueNumber,
    place: Position,
    cause: Cause,
}

impl QueueModel {
    /// When a limit or a time to live will next remove a message, if no further command arrives.
    #[must_use]
    pub fn next_drop(&self) -> Option<Hlc> {
        self.next_due().map(|due| due.at.0)
    }

    /// Whether the current log entry has dropped as many messages as one may.
    #[must_use]
    pub const fn is_out_of_drops(&self) -> bool {
        self.drops_left == 0
    }

    fn next_due(&self) -> Option<DueMessage> {
        let each = self.limited.iter().filter_map(|queue| self.next_due_in(*queue));
        let first = each
            .min_by_key(|it| (it.at, self.queues[it.queue].is_topic, &self.queues[it.queue].name));
        first.filter(|due| self.has_contract() || !self.leaps.postpones_expiry(due.at.0))
    }

    fn next_due_in(&self, queue: QueueNumber) -> Option<DueMessage> {
        let by_limit = self.next_drop_from(queue).map(|(at, place)| {
            let cause = if at.0 == Hlc::ZERO { Cause::Size } else { Cause::Age };
            DueMessage { at, queue, place, cause }
        });
        let mut ends = self.queues[queue].expiring.iter();
        let ending =
            ends.find(|(_, place)| !self.is_ttl_ignored(&self.queues[queue].messages[place]));
        let by_ttl =
            ending.map(|&at| DueMessage { at, queue, place: at.1, cause: Cause::TimeToLive });
        by_ttl.into_iter().chain(by_limit).min_by_key(|due| due.at)
    }

    /// Whether a message's time to live has ended, so that nobody may get it.
    pub(super) fn has_expired(&self, message: &QueuedMessage) -> bool {
        message.ttl.is_some_and(|(end, _)| end <= self.now && !self.is_ttl_ignored(message))
            && self.renewed_ttl(message).is_none()
    }

    /// A message's time to live as it began anew after a leap of log time, unless that is over too.
    fn renewed_ttl(&self, message: &QueuedMessage) -> Option<(Hlc, u64)> {
        let ((_, millis), from) = (message.ttl?, self.leaps.ttl_restart(message.ttl?));
        let end = from.after_millis(millis);
        (from != Hlc::ZERO && self.now < end).then_some((end, millis))
    }

    /// Removes the messages that are due, most overdue first, until the limit on drops per log entry is reached. Unless
    /// it `may_move`, it stops at the first that has to go to another queue.
    pub(super) fn drop_messages_over_limits(&mut self, may_move: bool) {
        while self.drops_left > 0
            && let Some(due) = self.next_due().filter(|due| due.at.0 <= self.now)
        {
            let DueMessage { at: (at, _), queue, place, cause } = due;
            let (settings, message) =
                (&self.queues[queue].settings, &self.queues[queue].messages[&place]);
            let millis = match cause {
                Cause::Size => None,
                Cause::Age => settings.retention.max_age_millis,
                Cause::TimeToLive => message.ttl.map(|(_, millis)| millis),
            };
            let (position, to) =
                (message.receipt.position, millis.and(settings.expired_to.clone()));
            if (to.is_some() || self.has_contract() && self.is_replayed(queue)) && !may_move {
                return;
            }
            let renewed = self.renewed_ttl(message).filter(|_| cause == Cause::TimeToLive);
            let is_held = cause == Cause::TimeToLive
                && message.ttl.is_some_and(|(end, millis)| self.is_expiry_suspended(end, millis));
            let held_back = self.message_held_by(queue, message).map(FailureCause::HeldBack);
            self.drops_left -= 1;
            if renewed.is_some() {
                self.queues[queue].change_message(place, |message| message.ttl = renewed);
                self.reveal_if_hidden(queue, position);
            } else if is_held {
                self.hide_expired(queue, position);
            } else {
                millis.into_iter().for_each(|millis| self.note_expiry(queue, at, millis));
                if self.queues[queue].is_topic {
                    self.note_missed_by_replays(queue, place);
                }
                EXPIRED_AT_DEADLINE.hit_if(at == self.now);
                match (to, cause) {
                    (Some(to), _) => self.dead_letter(
                        queue,
                        position,
                        &to,
                        held_back.unwrap_or(FailureCause::Expired),
                    ),
                    (None, Cause::Size) => {
                        self.drop_message(queue, position, DropCause::SizeLimit, None)
                    }
                    (None, Cause::Age) => {
                        self.drop_message(queue, position, DropCause::MaxAge, held_back)
                    }
                    (None, Cause::TimeToLive) => {
                        self.drop_message(queue, position, DropCause::TimeToLive, held_back)
                    }
                }
            }
        }
    }
}
