//! Counts every message that leaves a queue or does not reach one, by its cause.
//!
//! `transition` and `purge` cannot unlink a message without naming a cause, and the invariant
//! `each_removal_has_a_cause` holds the sum. Next: `state::removals` and `state::losses`.

use crate::protocol::accounting::{LossCause, QueueFlow, RemovalCause};
use crate::protocol::reorder::public_name;
use crate::state::State;
use crate::state::queue::Queue;
use crate::store::message::QueueId;

impl State {
    #[inline(always)]
    pub(super) fn count_removals(&mut self, id: QueueId, cause: RemovalCause, count: u64) {
        let queue = &mut self.queues[id];
        queue.removals.add(cause, count);
        if cause == RemovalCause::Acknowledged && !self.legacy.deliveries_are_uncounted() {
            queue.history.acknowledged_total += count;
        } else if cause == RemovalCause::DeadLettered {
            queue.dead_lettered_total += count;
        } else if let Some(loss) = cause.as_loss() {
            queue.dropped_total += count;
            // A topic's subscribers have their own copies.
            if !queue.is_topic() {
                self.record_loss(id, loss, count);
            }
        }
    }

    pub(super) fn count_misses(&mut self, topic: QueueId, subscription: u64, count: u64) {
        if count > 0 {
            self.queues[topic].topic_mut().count_misses(subscription, count);
            self.record_loss(topic, LossCause::Missed, count);
        }
    }

    #[inline(never)]
    pub(super) fn record_loss(&mut self, id: QueueId, cause: LossCause, count: u64) {
        if !self.legacy.losses_are_unreported() {
            let Queue { name, routing, .. } = &mut self.queues[id];
            routing.unroutable_total += if cause == LossCause::Unroutable { count } else { 0 };
            routing.fallback_total += if cause == LossCause::Fallback { count } else { 0 };
            self.losses.record(cause, public_name(name), count, self.timeline.utc(self.now));
        }
    }

    /// The balance of a queue and its reorder buffer, as if they were one.
    pub(crate) fn flow(&self, id: QueueId) -> QueueFlow {
        let both = || self.queues.queue_and_reorder_buffer(id).map(|id| &self.queues[id]);
        // A buffer passes its messages on as dead letters.
        let passed_on = both().skip(1).map(|it| it.dead_lettered_total).sum::<u64>();
        let removed = |cause| match cause {
            RemovalCause::DeadLettered => self.queues[id].removals.of(cause),
            _ => both().map(|it| it.removals.of(cause)).sum(),
        };
        let oldest = both().filter_map(Queue::first).map(|it| self.messages.enqueued_at(it)).min();
        QueueFlow {
            entered: both().map(|it| it.sent_total).sum::<u64>() - passed_on,
            held: both().map(Queue::len).sum(),
            held_bytes: both().map(|it| it.held_bytes).sum(),
            oldest: oldest.map(|stamp| self.timeline.utc(stamp)),
            removed: RemovalCause::ALL.map(|cause| (cause, removed(cause))).into(),
        }
    }
}
