//! Delivery dates in the reference model. A date is a delay that, from level 11 on, stays at its UTC time when log time is
//! corrected.

use super::QueueModel;
use super::queue::{HoldState, QueuedMessage};
use engine::hlc::Hlc;
use engine::limits::DATE_AHEAD_MILLIS_MAX;
use queues::{Action, SendOptions};

impl QueueModel {
    /// How far the date of a send is ahead; 0 if it has passed, or there is none.
    pub(super) fn millis_until_date(&self, options: &SendOptions) -> u64 {
        let utc = self.now.millis().saturating_sub(self.leaps.ahead_millis);
        options.deliver_at_millis.unwrap_or(0).saturating_sub(utc)
    }

    pub(super) fn has_too_far_a_date(&self, action: &Action) -> bool {
        matches!(action, Action::Send(all)
            if all.iter().any(|(_, it)| self.millis_until_date(it) > DATE_AHEAD_MILLIS_MAX))
    }

    /// The date of a send, if that ends its delay.
    pub(super) fn binding_date(&self, options: &SendOptions) -> Option<Hlc> {
        let is_binding = self.millis_until_date(options) >= options.delay_millis;
        options
            .deliver_at_millis
            .filter(|_| is_binding && self.has_safe_defaults())
            .map(Hlc::from_millis)
    }

    /// Log time was `before` milliseconds ahead of UTC, and has been corrected.
    pub(super) fn move_dates(&mut self, before: u64) {
        let now = self.leaps.ahead_millis;
        let moved = |it: &QueuedMessage, end: Option<Hlc>| {
            let date = it.date.filter(|date| end == Some(date.after_millis(before)))?;
            Some((date.after_millis(before), date.after_millis(now)))
        };
        for (number, queue) in self.queues.iter_mut().enumerate() {
            for message in queue.messages.values_mut().filter(|it| it.is_scheduled()) {
                if let Some((old, until)) = moved(message, message.holder.held_until()) {
                    self.deadlines.remove(&(old, message.receipt.position, number));
                    self.deadlines.insert((until, message.receipt.position, number));
                    message.holder = HoldState::Delay { until };
                }
            }
        }
        for message in self.dropped.messages_mut() {
            if let Some((_, until)) = moved(message, message.dropped_due) {
                message.dropped_due = Some(until);
            }
        }
    }
}
