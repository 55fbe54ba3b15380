//! What counts towards a queue's limits of messages and bytes.
//!
//! Since level 10 only a new message evicts. A stored one that becomes available in a full queue raises the queue's
//! *tolerated* excess instead, which shrinks again as the queue drains. Next: `verbs::retention`, `verbs::admit`.

use super::{Queue, Volume};
use engine::limits::usage::{Pool, PoolUse};

impl Queue {
    /// By how much the available messages exceed the limits.
    fn excess(&self) -> Volume {
        let over = |max: Option<u64>, has: u64| max.map_or(0, |max| has.saturating_sub(max));
        Volume {
            count: over(self.retention.max_messages, self.available),
            bytes: over(self.retention.max_bytes, self.bytes),
        }
    }

    /// Whether a size limit has to drop a message.
    pub(crate) fn is_over_limit(&self) -> bool {
        let Volume { count, bytes } = self.excess();
        (count > self.tolerated.count || bytes > self.tolerated.bytes)
            && !self.meta.rejects_overflow()
    }

    /// Lets a stored message that has just become available exceed the limits.
    pub(crate) fn tolerate(&mut self, len: u32) {
        self.tolerated.add(len);
        self.cap_tolerated();
    }

    /// Lets all available messages exceed the limits.
    pub(crate) fn tolerate_all(&mut self) {
        self.tolerated = self.excess();
    }

    #[inline]
    pub(crate) fn cap_tolerated(&mut self) {
        if self.tolerated != Volume::default() {
            let (excess, before) = (self.excess(), self.tolerated);
            self.tolerated = Volume {
                count: before.count.min(excess.count),
                bytes: before.bytes.min(excess.bytes),
            };
        }
    }

    /// Whether a size limit would drop a new message even if it were alone.
    pub(crate) fn is_too_small_for(&self, len: u32) -> bool {
        self.retention.max_bytes.is_some_and(|max| u64::from(len) > max)
            && !self.meta.rejects_overflow()
    }

    /// The messages that wait for their producer's date or delay. No consumer can free their room.
    pub(crate) fn awaiting_dates(&self) -> Volume {
        let (all, snoozed) = (self.scheduled, self.urgency.snoozed);
        Volume { count: all.count - snoozed.count, bytes: all.bytes - snoozed.bytes }
    }

    /// Whether consumers can free no room: they hold nothing, and get nothing before some date or backoff.
    pub(crate) fn is_stalled(&self) -> bool {
        let ready = self.groups.as_ref().map_or(self.available, |it| it.ready_count());
        let awaits_copies = self.meta.copy_delay_millis() > 0
            && self.delayed > self.awaiting_dates().count + self.urgency.outgoing;
        ready + self.leased == 0 && !awaits_copies
    }

    /// The size limit that is reached even without the scheduled messages, if any.
    pub(crate) fn reached_size_limit(&self) -> Option<PoolUse> {
        let ignored = self.awaiting_dates();
        let (count, bytes) = (self.len() - ignored.count, self.held_bytes - ignored.bytes);
        let count =
            self.retention.max_messages.map(|max| PoolUse::new(Pool::QueueMessages, count, max));
        let bytes = self.retention.max_bytes.map(|max| PoolUse::new(Pool::QueueBytes, bytes, max));
        count.into_iter().chain(bytes).find(PoolUse::is_full)
    }
}
