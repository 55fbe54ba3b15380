//! Copy-on-write for the queues' headers, so that a snapshot or digest begins in constant time.

use crate::legacy::Legacy;
use crate::protocol::accounting::TopicRouting;
use crate::protocol::settings::Retention;
use crate::state::meta::{Namespace, QueueHistory, QueueMeta};
use crate::state::pacing::{Overrides, Pace};
use crate::state::queue::{Queue, Volume};
use crate::state::removals::Removals;
use crate::state::subscribers::{Subscriber, TopicCounters};
use crate::store::message::{NO_SLOT, Slot};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use core::ops::Range;
use engine::agreement::LEVEL_IDEMPOTENT_CALLS;

/// A queue's header fields as of the start of the snapshot.
#[derive(Debug)]
pub(crate) struct QueueHeader {
    pub(crate) name: Arc<str>,
    pub(crate) namespace: Namespace,
    /// The counters and subscriptions of a topic that exists.
    pub(crate) topic: Option<(TopicCounters, Arc<BTreeMap<u64, Subscriber>>)>,
    pub(crate) meta: QueueMeta,
    /// The queue's past events; `None` below cluster level 8.
    pub(crate) history: Option<QueueHistory>,
    pub(crate) first: Slot,
    pub(crate) has_dead_letters: bool,
    /// The number of the queue's messages outside the dedup window that are still to be written.
    pub(crate) unremembered: u64,
    pub(crate) gone: u64,
    pub(crate) dropped: u64,
    pub(crate) dead_lettered: u64,
    pub(crate) retention: Retention,
    pub(crate) removals: Removals,
    pub(crate) routing: TopicRouting,
    pub(crate) tolerated: Volume,
    pub(crate) pace: Pace,
    pub(crate) overrides: Overrides,
}

impl QueueHeader {
    pub(crate) fn from_queue(queue: &Queue, legacy: Legacy) -> Self {
        Self {
            name: queue.name.clone(),
            namespace: queue.namespace(),
            topic: queue.topic.as_ref().map(|topic| (topic.counters, topic.subscribers.clone())),
            meta: queue.meta.clone(),
            history: legacy.has_level(LEVEL_IDEMPOTENT_CALLS).then(|| queue.history.clone()),
            first: queue.first().unwrap_or(NO_SLOT),
            has_dead_letters: queue.has_dead_letters,
            unremembered: queue.unremembered,
            gone: queue.sent_total - queue.len(),
            dropped: queue.dropped_total,
            dead_lettered: queue.dead_lettered_total,
            retention: queue.retention().clone(),
            removals: queue.removals,
            routing: queue.routing,
            tolerated: queue.tolerated,
            pace: queue.pace,
            overrides: queue.overrides.clone(),
        }
    }
}

#[derive(Default, Debug)]
pub(super) struct Frozen {
    /// The ids whose headers the snapshot has yet to take.
    pending: Range<usize>,
    /// The original headers of those that have changed.
    saved: BTreeMap<usize, QueueHeader>,
    legacy: Legacy,
}

impl Frozen {
    /// Must precede every change to a queue.
    #[inline]
    pub(super) fn save(&mut self, index: usize, queue: &Queue) {
        if self.pending.contains(&index) {
            self.save_pending(index, queue);
        }
    }

    #[cold]
    fn save_pending(&mut self, index: usize, queue: &Queue) {
        self.saved.entry(index).or_insert_with(|| QueueHeader::from_queue(queue, self.legacy));
    }

    pub(super) fn new(queues: usize, legacy: Legacy) -> Self {
        Self { pending: 0..queues, saved: BTreeMap::new(), legacy }
    }

    pub(super) fn take_next<'a>(
        &mut self,
        current: impl FnOnce(usize) -> &'a Queue,
    ) -> Option<QueueHeader> {
        let index = self.pending.next()?;
        self.saved
            .remove(&index)
            .or_else(|| Some(QueueHeader::from_queue(current(index), self.legacy)))
    }
}
