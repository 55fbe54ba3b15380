//! The size limits of the reference model. Since level 10 only new messages evict, or they are rejected instead.

use super::QueueModel;
use super::queue::{HoldState, Queue, QueueNumber};
use engine::ids::Position;
use engine::limits::usage::{Pool, PoolUse, weight};
use queues::{Overflow, Retention};

impl Queue {
    fn excess(&self) -> (u64, u64) {
        let Retention { max_messages, max_bytes, .. } = self.settings.retention;
        (
            self.counts.available.saturating_sub(max_messages.unwrap_or(u64::MAX)),
            self.counts.bytes.saturating_sub(max_bytes.unwrap_or(u64::MAX)),
        )
    }

    pub(super) fn rejects(&self) -> bool {
        self.settings.overflow == Overflow::Reject
    }

    pub(super) fn must_evict(&self) -> bool {
        let (count, bytes) = self.excess();
        !self.rejects() && (count > self.tolerated.0 || bytes > self.tolerated.1)
    }

    pub(super) fn cap_tolerated(&mut self) {
        let (count, bytes) = self.excess();
        self.tolerated = (self.tolerated.0.min(count), self.tolerated.1.min(bytes));
    }

    /// A lowered limit is enforced in full.
    pub(super) fn set_retention(&mut self, new: &Retention) {
        let old = std::mem::replace(&mut self.settings.retention, new.clone());
        if [(new.max_messages, old.max_messages), (new.max_bytes, old.max_bytes)]
            .iter()
            .any(|it| it.0.is_some() && it.0 < it.1)
        {
            self.tolerated = (0, 0);
        }
    }

    pub(super) fn reached_size_limit(&self) -> Option<PoolUse> {
        let (Retention { max_messages, max_bytes, .. }, scheduled) =
            (&self.settings.retention, self.counts.scheduled);
        let bytes =
            || self.messages.values().map(|it| u64::from(it.len)).sum::<u64>() - scheduled.1;
        [
            max_messages.map(|max| {
                PoolUse::new(Pool::QueueMessages, self.messages.len() as u64 - scheduled.0, max)
            }),
            max_bytes.map(|max| PoolUse::new(Pool::QueueBytes, bytes(), max)),
        ]
        .into_iter()
        .flatten()
        .find(|it| it.used >= it.max)
    }

    pub(super) fn message_weight(&self) -> u64 {
        weight::MESSAGE_BYTES
            + u64::from(self.settings.grouped) * weight::GROUPED_MESSAGE_EXTRA_BYTES
    }
}

impl QueueModel {
    pub(super) fn tolerate(&mut self, queue: QueueNumber, len: u32) {
        if self.keeps_dropped() {
            let queue = &mut self.queues[queue];
            queue.tolerated = (queue.tolerated.0 + 1, queue.tolerated.1 + u64::from(len));
            queue.cap_tolerated();
        }
    }

    /// A message is available again after a lease or delay.
    pub(super) fn note_return(&mut self, queue: QueueNumber, position: Position) {
        self.queues[queue].returned += 1;
        let len = self.message_mut(queue, position).len;
        self.tolerate(queue, len);
    }

    pub(super) fn note_new_message(&mut self, queue: QueueNumber, position: Position) {
        let message = self.message(queue, position).expect("it was just stored");
        if self.keeps_dropped() && self.is_too_large(queue, message.len) {
            self.oversized.push((queue, position));
        } else if message.holder != HoldState::Nobody {
            self.note_future_arrival(queue, message.len);
        }
    }

    pub(super) fn note_future_arrival(&mut self, queue: QueueNumber, len: u32) {
        if !self.is_too_large(queue, len) {
            let tolerated = &mut self.queues[queue].tolerated;
            *tolerated = (tolerated.0.saturating_sub(1), tolerated.1.saturating_sub(len.into()));
        }
    }

    /// The number and size of the messages for whose room nothing waits.
    pub(super) fn undrainable(&self, queue: QueueNumber) -> (u64, u64) {
        if self.keeps_dropped() { self.queues[queue].counts.scheduled } else { (0, 0) }
    }

    /// Whether a queue has nothing for consumers, and less than twice its quota.
    pub(super) fn is_stalled(&self, queue: QueueNumber) -> bool {
        let it @ Queue { counts, settings, .. } = &self.queues[queue];
        let outgoing =
            || it.messages.values().filter(|it| it.pending_cause.is_some()).count() as u64;
        self.keeps_dropped()
            && counts.leased == 0
            && (counts.available == 0 || settings.grouped && it.ready.is_empty())
            && (settings.copy_delay_millis == 0
                || counts.delayed <= counts.scheduled.0 + outgoing())
            && settings
                .share_bytes
                .is_none_or(|max| it.messages.len() as u64 * it.message_weight() / 2 < max)
    }
}
